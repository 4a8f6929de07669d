"""Runs inside a task's image: does once what the genesis Job, a validator and a trainer do, and measures it.

Usage: python -m flobc.ops.task_image.trial TASK [DATA-DIRECTORY]

The last line on stdout is a :class:`Measurement` as JSON. After an error, the exit code is 2, and the last line on
stderr says what is wrong.
"""

import dataclasses
import importlib
import json
import resource
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import redirect_stdout, suppress
from dataclasses import dataclass
from pathlib import Path

from flobc.config.shard_assignment import ShardAssignment
from flobc.errors import FlobcError, describe_origin
from flobc.host.process_memory import get_max_memory
from flobc.learning.learners.port import Workload
from flobc.preparation.genesis_builder import build_genesis
from flobc.preparation.node_learners import open_trainers, open_validator
from flobc.preparation.resolve import resolve
from flobc.protocol.parameter_fields import CodecName
from flobc.protocol.params import AUTO

_SERVICES = ("flobc_trainer.service", "flobc_validator.service", "flobc_validator.scoring_worker")


@dataclass(frozen=True)
class Measurement:
    """What a task needs with one party's data. The memory numbers are peaks of the process's resident memory.

    Attributes:
        code: The digest of the task's code, in hexadecimal.
        parameters: The number of values that updates contain.
        frozen: The number of the model's other values.
        services_bytes: The memory after importing the services.
        genesis_bytes: The memory after creating a genesis.
        training_bytes: The memory after scoring and training.
        tmp_bytes: The size of the temporary folder at the end.
        training_s: How long one round of training took.
        codec: The task's default for ``--codec``.
        computed_bytes: The size of the computed frozen tensors that a chain stores.
    """

    code: str
    parameters: int
    frozen: int
    services_bytes: int
    genesis_bytes: int
    training_bytes: int
    tmp_bytes: int
    training_s: float
    codec: CodecName = AUTO
    computed_bytes: int = 0


def measure_task(name: str, data: Path | None) -> Measurement:
    """Create a genesis, score the first model, and train it for one round. The task's errors pass through.

    The steps run in the order of their usual need for memory, because the peak of a process never falls.
    """
    for service in _SERVICES:  # fails if the task's packages broke a service
        importlib.import_module(service)
    services_bytes = get_max_memory()

    settings, workload = resolve({"task": name, "data_dir": data}, purpose="system")
    genesis, first_model = build_genesis(settings, workload, (), ())
    genesis_bytes = _measure_peak(workload)

    single_shard = ShardAssignment(0, 1, "iid", settings.seed, data)
    open_validator(workload, single_shard, 1).evaluate(first_model)
    trainer = open_trainers(workload, single_shard).trainers[0]
    start_s = time.monotonic()
    trainer.fit(first_model, workload.default_settings, settings.seed)

    return Measurement(
        code=genesis.code.hex(),
        codec=settings.params.codec,
        parameters=genesis.model.size,
        frozen=genesis.model.count("frozen"),
        computed_bytes=4 * genesis.model.stored_size,  # a coordinate has 4 bytes
        services_bytes=services_bytes,
        genesis_bytes=genesis_bytes,
        training_bytes=_measure_peak(workload),
        training_s=time.monotonic() - start_s,
        tmp_bytes=_count_bytes(Path(tempfile.gettempdir())),
    )


def _measure_peak(workload: Workload) -> int:
    if workload.is_repeatable:
        return get_max_memory()
    workload.close()  # its loops run in other processes, and the system reports only on children that have ended
    return get_max_memory() + get_max_memory(resource.RUSAGE_CHILDREN)


def _count_bytes(folder: Path) -> int:
    size_bytes = 0
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError):  # a library's thread has deleted it
            size_bytes += path.lstat().st_size
    return size_bytes


def main(arguments: Sequence[str]) -> int:
    """Print the measurement, and return the exit code."""
    try:
        with redirect_stdout(sys.stderr):
            measurement = measure_task(arguments[0], Path(arguments[1]) if arguments[1:] else None)
    except Exception as error:  # a user's task may raise any exception
        sentence = str(error) if isinstance(error, FlobcError) else describe_origin(error)
        print("\n" + " ".join(sentence.split()), file=sys.stderr)
        return 2
    print("\n" + json.dumps(dataclasses.asdict(measurement)))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
