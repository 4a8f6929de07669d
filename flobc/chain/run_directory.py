"""Create and read the directory of a run, and open its stores.

::

    DIR/settings.json   the run's settings        DIR/log       every consensus record, in order
    DIR/genesis         block 0                   DIR/blocks/   certified blocks
    DIR/payloads/       every update's chunks     DIR/models/   the newest models
    DIR/seals/          each validator's last seal             DIR/rounds.jsonl  test results per round
    DIR/residuals/      what the codec left out of each trainer's last update
    DIR/sketches/       each validator's sketches of recent vectors, for the contribution statement
    DIR/nodes.key       the secret behind all nodes' keys, unless the data is a shipped public set
    DIR/noise.key       the secret behind all noise that trainers add to their updates
    DIR/encoding.json   how own data is encoded   DIR/sites.json  the last results at each site
    DIR/masks.json      a few test images of a segmentation, with their masks
    DIR/code/           a copy of the task's code                  DIR/parts.json  what has trained and tested
    DIR/local/          what each trainer keeps for itself, if the task has such a state
    DIR/task.json       what a task that was given as an object computed when the run began
    DIR/site_nodes.json the name, trainer and validator of each site, if the run has sites
    DIR/machines.txt    processor and package versions of each machine that worked on the run
"""

import dataclasses
import functools
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.atomic_files import make_private, read_regular, remove_unfinished, write_atomically
from flobc.adapters.filesystem.key_files import create_key_file, load_key_file
from flobc.adapters.filesystem.record_log import FileLog
from flobc.adapters.filesystem.stores import FileBlocks, FileModels, FilePayloads, FileSeals, list_block_heights
from flobc.adapters.filesystem.text_files import load_json_lines
from flobc.adapters.memory_stores import MemoryBlocks, MemoryLog, MemoryModels, MemoryPayloads, MemorySeals
from flobc.chain.genesis_file import DecodeGenesis
from flobc.chain.round_observers import TestReport
from flobc.chain.seeded_keys import KEY_SEED_FILE
from flobc.config.run_parameters import ResolvedSettings
from flobc.errors import DataError, RemoteProtocolError, UsageError
from flobc.learning.task_api.train_settings import TrainSettings, list_train_settings
from flobc.old_formats.layouts import decode_stored_genesis
from flobc.ports.stores import BlockStore, ModelStore, PayloadStore, RecordLog, SealStore
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import Genesis, decode_genesis
from flobc.protocol.identity import Identity
from flobc.protocol.params import ChainParams, omit_agreements
from flobc.protocol.versions import describe_format, find_release, omit_format, read_format

MARKER = "settings.json"
_FORMAT = "flobc-run"
TESTS = "rounds.jsonl"
MACHINES = "machines.txt"
SITE_NODES = "site_nodes.json"
NOISE = "noise.key"
CODE = "code"
PARTS = "parts.json"
SCENARIO = "scenario.yaml"
"""Name of the file that describes the simulation. Only simulations have this file."""
_MAX_TEXT_BYTES = 1 << 28
"""Maximum size of a file with settings, test results or a genesis. Larger files are not read."""
HALF_MADE = (
    ".genesis.",
    f".{MARKER}.",
    f".{SITE_NODES}.",
    SITE_NODES,
    "genesis",
    "lock",
    f".{KEY_SEED_FILE}.",
    KEY_SEED_FILE,
)
"""If the creation of a run's directory is interrupted, it contains only files whose names start like this."""


def is_run_directory(root: Path) -> bool:
    """Return whether the directory contains a run."""
    return (root / MARKER).is_file() and (root / "genesis").is_file()


def validate_no_simulation(root: Path) -> None:
    """Check that the run is not a simulation, because simulations cannot be continued.

    Raises:
        UsageError: The directory has a scenario.
    """
    if (root / SCENARIO).exists():
        raise UsageError(
            f"The run in {root} is a simulation and cannot be continued, because its network, faults and lying "
            "validators are not part of the chain. Repeat it with flobc run --scenario, or choose another --dir."
        )


def validate_room(root: Path) -> None:
    """Check that a new run can be created in a directory.

    The directory must be missing or empty, or contain only parts of a run whose creation was interrupted.

    Raises:
        UsageError: It contains anything else.
    """
    if root.exists() and not all(item.name.startswith(HALF_MADE) for item in root.iterdir()):
        raise UsageError(f"The directory {root} is not empty and holds no run; choose another --dir.")


def validate_room_for_system(root: Path) -> None:
    """Check that a new chain of services can be created in a directory, which may hold keys.

    Raises:
        UsageError: The directory holds a chain, or unrelated files.
    """
    if is_run_directory(root):
        raise UsageError(
            f"The directory {root} already holds a chain, which is never overwritten; choose another --dir."
        )
    if not (root / "nodes").exists():
        validate_room(root)


def create_run_directory(root: Path, settings: ResolvedSettings, genesis: Genesis) -> None:
    """Write the settings and the genesis of a new run.

    Args:
        root: A directory that ``validate_room`` accepts.
        settings: What a resumed run reads again.
        genesis: Block 0 of the run's chain.

    Raises:
        UsageError: The directory contains anything else.
    """
    validate_room(root)
    save_genesis_and_settings(root, settings, genesis)


def save_genesis_and_settings(root: Path, settings: ResolvedSettings, genesis: Genesis) -> None:
    """Write the genesis, then the settings. A directory without settings does not count as a run.

    Args:
        root: The directory, which is not checked for other files.
        settings: What a resumed run or system reads again.
        genesis: Block 0 of its chain.
    """
    write_atomically(root / "genesis", [encode(genesis)])
    save_settings(root, settings)


def save_settings(root: Path, settings: ResolvedSettings) -> None:
    """Write the run's settings. A resumed run reads them again."""
    data = {**describe_format(_FORMAT), **settings_to_json(settings), "sources": dict(settings.sources)}
    write_atomically(root / MARKER, [json.dumps(data, indent=2, sort_keys=True).encode()])


def open_noise_key(root: Path) -> Identity:
    """Return the run's key for the noise of updates, and create it if there is none."""
    path = root / NOISE
    unfinished = root / f".{NOISE}.part"
    if not path.exists():
        unfinished.unlink(missing_ok=True)
        create_key_file(unfinished)
        unfinished.rename(path)
    return load_key_file(path)


def load_height(root: Path) -> int:
    """Return the newest certified block's height without reading any block; 0 if there is none."""
    return max(list_block_heights(root / "blocks"), default=0)


def append_test(root: Path, report: TestReport) -> None:
    """Append the result of a model's test."""
    line = {"height": report.height, **report.values}
    with (root / TESTS).open("a") as file:
        file.write(json.dumps(line) + "\n")


def record_machine(root: Path, description: str) -> None:
    """Add a machine's description to the run, unless it is already there.

    It is not part of the chain. It helps to repeat a run, because results can differ between versions and processors.
    """
    recorded_machines = (read_regular(root / MACHINES, _MAX_TEXT_BYTES) or b"").decode(errors="replace").splitlines()
    if description not in recorded_machines:
        write_atomically(root / MACHINES, [f"{line}\n".encode() for line in (*recorded_machines, description)])


def load_tests(root: Path) -> dict[int, TestReport]:
    """Return the run's test results by height. An incomplete line, left by a killed process, is skipped."""

    def read(data: Any) -> TestReport:
        height = int(data.pop("height"))
        loss = float(data.pop("loss"))
        return TestReport(height, loss, {name: float(value) for name, value in data.items()})

    return {report.height: report for report in load_json_lines(root / TESTS, read)}


def load_genesis(root: Path) -> Genesis:
    """Return the genesis of a run or a system that this release can continue.

    Raises:
        DataError: There is no run, or the genesis is damaged or has another protocol version.
    """
    return _load_genesis(root, decode_genesis)


def load_stored_genesis(root: Path) -> Genesis:
    """Return the genesis of a run or a system that is only read. It may have an earlier protocol version.

    Raises:
        DataError: There is no run, or the genesis is damaged or has a version that this release cannot read.
    """
    return _load_genesis(root, decode_stored_genesis)


def _load_genesis(root: Path, decode: DecodeGenesis) -> Genesis:
    if not is_run_directory(root):
        raise DataError(f"There is no run in {root}; start one with: flobc run --dir {root}")
    try:
        return decode(read_regular(root / "genesis", _MAX_TEXT_BYTES) or b"", str(root), read_release(root))
    except (RemoteProtocolError, OSError) as error:
        raise DataError(f"The genesis in {root} is damaged ({error}); restore it from a copy or an export.") from error


def read_release(root: Path) -> str | None:
    """Check the format of a run's or a system's settings, and return the release of FLoBC that wrote them.

    The result is None if the file cannot be read or names no release.

    Raises:
        VersionError: The settings have a later version of the format.
        DataError: They have another format.
    """
    try:
        data = json.loads(read_regular(root / MARKER, _MAX_TEXT_BYTES) or b"")
    except OSError, ValueError, RecursionError, DataError:  # only commands that need the settings complain
        return None

    read_format(_FORMAT, data, str(root / MARKER))
    return find_release(data)


def settings_to_json(settings: ResolvedSettings) -> dict[str, Any]:
    """Return the settings as JSON data, without the chain's parameters. Those are stored in the genesis."""
    data = {item.name: getattr(settings, item.name) for item in dataclasses.fields(settings)}
    del data["params"], data["sources"]

    data["training"] = list_train_settings(settings.training)
    data |= {name: list(value) for name, value in data.items() if isinstance(value, tuple)}
    data["data_directory"] = None if settings.data_directory is None else str(settings.data_directory)
    del data["start_from"]
    if settings.start_from is not None:
        data["start_from"] = str(settings.start_from)
    return data


def load_settings(root: Path, params: ChainParams) -> ResolvedSettings:
    """Return a run's settings.

    Raises:
        DataError: The file is damaged.
    """
    path = root / MARKER
    read_release(root)  # refuses a later version of the format

    try:
        return settings_from_json(omit_format(json.loads(read_regular(path, _MAX_TEXT_BYTES) or b"")), params)
    except (OSError, ValueError, TypeError, KeyError, RecursionError, UsageError) as error:
        raise DataError(f"The settings file {path} is damaged ({error}); restore it from a copy.") from error


def settings_from_json(data: Any, params: ChainParams) -> ResolvedSettings:
    """Return the settings that ``settings_to_json`` gave.

    Raises:
        TypeError: A value has the wrong type, or a key is unknown.
        KeyError: The training settings are missing.
        UsageError: A value is out of its range.
    """
    if not isinstance(data, dict):
        raise TypeError(f"expected an object, found {type(data).__name__}")

    values: dict[str, Any] = {name: tuple(value) if isinstance(value, list) else value for name, value in data.items()}
    for name, value in values.items():
        if isinstance(value, tuple) and not all(isinstance(item, str) for item in value):
            raise TypeError(f"{name}: expected strings")
        if name in ("training", "sources") and not isinstance(value, dict):
            raise TypeError(f"{name}: expected an object")

    for name in ("data_directory", "start_from"):
        values[name] = None if values.get(name) is None else Path(values[name])
    values["training"] = TrainSettings(**data["training"])
    params = omit_agreements(params)  # settings have no keys; they name trainers by number or site
    return ResolvedSettings(**values, params=params)


@dataclass(frozen=True)
class Stores:
    """A chain's log and stores.

    Attributes:
        log: Every consensus record, in order.
        payloads: The chunks of each update.
        models: The newest models, by digest.
        blocks: The certified blocks.
        seals: Each validator's last seal.
        open_sketches: Opens the store in which the validator with this number keeps its sketches.
        keep_payloads: Whether payloads stay after their round, so that models can be recomputed.
        record_test: Stores the result of a model's test.
        noise_key: The key from which all training noise is derived. The trainers' keys may follow from the seed,
            which others can guess (PRIV-14). It is None in simulations and with ``--task-noise seeded``.
        open_residuals: Opens the store of residuals of the trainer with this number.
        state_directory: Where trainers keep their own states. It is None for a run in memory.
    """

    log: RecordLog
    payloads: PayloadStore
    models: ModelStore
    blocks: BlockStore
    seals: SealStore
    open_sketches: Callable[[int], ModelStore]
    keep_payloads: bool = True
    record_test: Callable[[TestReport], None] = lambda _: None
    noise_key: Identity | None = None
    open_residuals: Callable[[int], ModelStore] = lambda _: MemoryModels()
    state_directory: Path | None = None


def build_memory_stores(genesis: Genesis, *, keep_payloads: bool = True) -> Stores:
    """Return empty stores in memory."""
    return Stores(
        log=MemoryLog(),
        payloads=MemoryPayloads(),
        models=MemoryModels(),
        blocks=MemoryBlocks(build_initial_state(genesis).head_digest),
        seals=MemorySeals(),
        open_sketches=functools.cache(lambda _: MemoryModels()),  # they last if a validator restarts
        keep_payloads=keep_payloads,
    )


def open_residual_files(root: Path, trainer: int) -> ModelStore:
    """Return the store of one trainer's residuals below a directory."""
    return FileModels(make_private(root / "residuals") / str(trainer), fsync=False)


@contextmanager
def open_file_stores(root: Path, genesis: Genesis) -> Iterator[Stores]:
    """Context manager: open the stores of the run in ``root``. The caller must have locked the directory.

    Raises:
        DataError: The log or a block is damaged.
    """
    folders = [root / name for name in (".", "payloads", "models", "blocks", "seals")]
    for folder in folders:
        remove_unfinished(folder)

    head = build_initial_state(genesis).head_digest
    log = FileLog(root / "log")
    try:
        yield Stores(
            log=log,
            payloads=FilePayloads(make_private(root / "payloads")),
            models=FileModels(root / "models"),
            blocks=FileBlocks(root / "blocks", head),
            seals=FileSeals(root / "seals", log.sync),
            record_test=functools.partial(append_test, root),
            open_residuals=functools.partial(open_residual_files, root),
            open_sketches=lambda validator: FileModels(make_private(root / "sketches") / str(validator)),
            state_directory=root / "local",
        )
    finally:
        log.sync()
        log.close()
        for folder in (*folders, *root.glob("residuals/*"), *root.glob("sketches/*")):
            remove_unfinished(folder)  # the stores keep deleted files for reuse while they are open
