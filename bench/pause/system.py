"""Start the services, and measure some of their rounds from outside.

All systems share one broker, which saves its start and lets Java compile it once. Each has its own Redis.
"""

import itertools
import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from bench.support.delayed_link import DelayedLink, Distance
from bench.support.processes import iterate_all, marking, read_peak_bytes, read_written_bytes, select_family
from bench.support.system_usage import measure_usage
from flobc.adapters.detached_processes import DetachedProcess, LocalServer
from flobc.chain.local_system_directory import get_process
from flobc.chain.validator_journal import CHECKPOINT_ROUNDS
from flobc.ops.local.free_ports import find_free_addresses
from flobc.ops.local.launcher import HOST
from flobc.ops.local.redis import start_redis

TASKS = Path(__file__).with_name("tasks")
WAIT_LIMIT_S = 600
_POLL_S = 0.02


@dataclass(frozen=True)
class Setup:
    """What a measurement gets from the command.

    Attributes:
        kafka: The shared broker.
        folder: For the services' files. It is on a disk, because Linux does not count writes to a ``tmpfs``.
        rounds: How many rounds to measure; None for the measurement's own number.
    """

    kafka: LocalServer
    folder: Path
    rounds: int | None


@dataclass(frozen=True)
class System:
    """A chain with one ledger and the default rules, apart from its ``options``.

    Attributes:
        task: The value of ``--task``. A file's name is relative to ``tasks/``.
        trainers: The number of trainers.
        validators: The number of validators.
        options: Further options of ``flobc up``.
        rounds: How many rounds are measured at least.
        warm_up_rounds: How many rounds before them are not.
        environment: Further variables of the services.
        model_bytes: The size of the model, if it is so large that validators may store it only now and then.
    """

    task: str
    trainers: int
    validators: int
    options: str
    rounds: int
    warm_up_rounds: int = 1
    environment: Mapping[str, str] = field(default_factory=dict)
    model_bytes: int = 0


class Training(NamedTuple):
    """When one training of a trainer began and ended."""

    started_s: float
    ended_s: float


@dataclass(frozen=True)
class Services:
    """A running system: its directory, and its processes with Kafka and Redis, by names such as ``trainer-0``."""

    root: Path
    processes: Mapping[str, DetachedProcess]

    def list_certified_s(self) -> dict[int, float]:
        """Return when the first validator saw each block certified, by height."""
        return self.list_marks_s("validator-0", "certified")

    def list_marks_s(self, name: str, stage: str) -> dict[int, float]:
        """Return when a node passed a stage of each round, by height."""
        lines = read_whole_lines(self.processes[name].log)
        marks = [json.loads(line) for line in lines if "flobc.ports.telemetry" in line and f'"{stage}"' in line]
        return {mark["height"]: datetime.fromisoformat(mark["time"]).timestamp() for mark in marks}

    def list_trainings(self, trainer: int) -> list[Training]:
        """Return the trainings that a trainer has finished, if its task logs them."""
        lines = read_whole_lines(self.root / "nodes" / f"trainer-{trainer}" / "trainings")
        return [Training(*map(float, line.split())) for line in lines]

    def wait_until(self, is_reached: Callable[[], bool]) -> None:
        """Return when the condition holds. Exit if a process ends, or if it takes too long."""
        deadline_s = time.monotonic() + WAIT_LIMIT_S
        while not is_reached():
            for name, process in self.processes.items():
                if process.pid is None:
                    raise SystemExit(f"{name} has ended:\n{process.log.read_text(errors='replace')[-2000:]}")
            if time.monotonic() > deadline_s:
                raise SystemExit(f"The system made too little progress in {WAIT_LIMIT_S} s.")
            time.sleep(_POLL_S)

    def wait_for_height(self, height: int) -> None:
        self.wait_until(lambda: max(self.list_certified_s(), default=0) >= height)

    def measure_cpu_s(self) -> dict[str, float]:
        """Return the CPU time that each role has used so far."""
        usage = measure_usage({name: process.pid for name, process in self.processes.items()})
        return {role: each.cpu_s for role, each in usage.items()}

    def add_up(self, name: str, read: Callable[[int], int]) -> int:
        """Return the sum of a number over a service and its workers. ``read`` gets a process id."""
        return sum(read(each.pid) for each in select_family(list(iterate_all()), self.processes[name].pid or 0))


def read_whole_lines(path: Path) -> list[str]:
    """Return the lines that another process has finished writing."""
    return path.read_text(errors="replace").split("\n")[:-1] if path.exists() else []


def list_chain_options(system: System) -> list[str]:
    """Return the options of ``flobc ops genesis`` for a system."""
    task = f"{TASKS}/{system.task}" if ".py:" in system.task else system.task
    options = [*system.options.split(), "--task", task, "--round-timeout", f"{WAIT_LIMIT_S}s"]
    options += ["--trainers", str(system.trainers), "--validators", str(system.validators)]
    return options


@contextmanager
def running_services(system: System, setup: Setup, distance: Distance | None = None) -> Iterator[Services]:
    """Context manager: run a new chain. At the end, its services are killed, and its files deleted.

    With a ``distance``, the clients of each gRPC server reach it over a delayed link.
    """
    with ExitStack() as cleanup:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir=setup.folder)))
        redis = start_redis(folder / "redis")
        cleanup.callback(redis.stop, 0)

        listeners = find_free_addresses(HOST, 1 + system.validators)
        ledger, *validators = listeners
        addresses = {
            "kafka": setup.kafka.address,
            "redis": redis.address,
            "ledgers": [ledger],
            "validators": validators,
        }

        links = {}
        if distance is not None:
            for listener in listeners:
                link = cleanup.enter_context(closing(DelayedLink(listener, distance)))
                links[listener] = link.address

        root = folder / "chain"
        script = Path(__file__).with_name("start_services.py")
        command = [sys.executable, "-P", str(script), str(root), json.dumps(addresses), json.dumps(links)]
        command += list_chain_options(system)

        variables = {
            "FLOBC_LOG_LEVEL": "DEBUG",  # only the debug log says when a block is certified
            "OMP_NUM_THREADS": "1",
        }
        environment = cleanup.enter_context(marking({**variables, **system.environment}))
        if subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=False).returncode:
            raise SystemExit("The services did not start; the message above says why.")

        counts = {"trainer": system.trainers, "validator": system.validators, "ledger": 1}
        nodes = [get_process(root, role, index) for role, count in counts.items() for index in range(count)]
        yield Services(root, {"kafka": setup.kafka, "redis": redis, **{node.name: node for node in nodes}})


def measure_rounds(system: System, setup: Setup) -> dict[str, float]:
    """Return what a round costs, from one certified block to the next.

    Times are medians over the rounds. CPU time and writes are means, so that rare work counts too. ``pause_s`` is the
    time between two trainings of a trainer, if the task logs them.
    """
    rounds = setup.rounds or system.rounds
    first = system.warm_up_rounds

    with running_services(system, setup) as services:
        services.wait_for_height(first)
        cpu_before_s = services.measure_cpu_s()
        written_before_bytes = services.add_up("validator-0", read_written_bytes)

        # If validators do not store the model in each round, the mean needs a whole period between two checkpoints.
        services.wait_for_height(first + rounds)
        written_bytes = services.add_up("validator-0", read_written_bytes) - written_before_bytes
        if setup.rounds is None and written_bytes < rounds * system.model_bytes:
            rounds = CHECKPOINT_ROUNDS
        last = first + rounds

        services.wait_for_height(last)
        cpu_s = {role: (used_s - cpu_before_s[role]) / rounds for role, used_s in services.measure_cpu_s().items()}
        written_bytes = services.add_up("validator-0", read_written_bytes) - written_before_bytes
        peak_bytes = services.add_up("validator-0", read_peak_bytes)

        certified_s = services.list_certified_s()
        pauses_s = measure_pauses_s(services, system.trainers, first, last)

    times_s = [at_s for height, at_s in certified_s.items() if first <= height <= last]
    results = {"block_s": statistics.median(later - earlier for earlier, later in itertools.pairwise(times_s))}
    if pauses_s:
        results["pause_s"] = statistics.median(pauses_s)

    return results | {
        "cpu_s": sum(cpu_s.values()),
        **{f"{role}_cpu_s": used_s for role, used_s in cpu_s.items()},
        "validator_peak_mib": peak_bytes / 2**20,
        "validator_written_mb": written_bytes / rounds / 1e6,
    }


def measure_pauses_s(services: Services, num_trainers: int, first: int, last: int) -> list[float]:
    """Return the pauses between each trainer's trainings ``first`` to ``last``, counted from 0, if the task logs them.

    This waits for the end of training ``last``, which follows the block at that height.
    """
    trainers = [trainer for trainer in range(num_trainers) if services.list_trainings(trainer)]
    services.wait_until(lambda: all(len(services.list_trainings(trainer)) > last for trainer in trainers))

    pauses_s = []
    for trainer in trainers:
        trainings = services.list_trainings(trainer)[first : last + 1]
        pauses_s += [later.started_s - earlier.ended_s for earlier, later in itertools.pairwise(trainings)]
    return pauses_s


def measure_training(system: System, setup: Setup) -> dict[str, float]:
    """Return how long the first trainer trains, and what share of its time that is.

    A round lasts from the end of one training to the end of the next here, so no further block is waited for.
    """
    first = system.warm_up_rounds
    last = first + (setup.rounds or system.rounds)
    with running_services(system, setup) as services:
        services.wait_until(lambda: len(services.list_trainings(0)) >= last)
        last_warm_up, *trainings = services.list_trainings(0)[first - 1 : last]

    durations_s = [training.ended_s - training.started_s for training in trainings]
    total_s = trainings[-1].ended_s - last_warm_up.ended_s
    return {
        "training_s": statistics.median(durations_s),
        "training_percent": 100 * sum(durations_s) / total_s,
    }
