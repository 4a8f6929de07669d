"""Read the directory of a system: its processes, their addresses, and which of them are running."""

import dataclasses
import json
import math
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from flobc.adapters.detached_processes import DetachedProcess
from flobc.adapters.filesystem.atomic_files import read_regular, write_atomically
from flobc.adapters.filesystem.decryption_key_store import StoredSecrets
from flobc.adapters.filesystem.key_files import load_key_file
from flobc.adapters.filesystem.stores import FileModels, FilePayloads, FileSeals
from flobc.chain.run_directory import load_genesis, load_settings, read_release
from flobc.chain.validator_journal import ValidatorModels
from flobc.errors import DataError, RemoteProtocolError, UsageError
from flobc.host.documents import read_document
from flobc.ports.stores import Payload
from flobc.protocol.best_model import BestModel, Plateau
from flobc.protocol.encoding import decode, encode
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.identity import Identity

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector

MARKER = "system.json"
ARCHIVE = "archive"
"""Folder with the blocks that the ledgers have archived, if they keep only the newest."""
_BEST_HEADERS = "best/headers"
_BEST_MODELS = "best/models"
_MAX_HEADERS_BYTES = 1 << 28
VALIDATORS = "validators"
"""File with the validators' addresses, one in each line. Services read it while they run."""
SHARDS_FILE = "shards.json"
"""File with the number of training examples in each shard. It is absent if only the task knows them."""
PLATEAU_FILE = "plateau"
"""File in a validator's data directory that says for how long the monitored median has not improved."""
ROLES = ("ledger", "validator", "trainer", "explorer", "tracker")
"""Kinds of services in the order in which they start. They stop in the reverse order."""


@dataclass(frozen=True)
class SystemPlan:
    """The services of a system and their addresses. The addresses stay the same after a restart.

    Attributes:
        kafka: The broker as HOST:PORT.
        redis: The address of the Redis server.
        ledgers: The address of each ledger.
        validators: The address of each validator.
        trainers: The number of trainers.
        trainers_per_process: How many of them share one process.
        explorer: The explorer's address; empty if there is none.
        traces: Whether the services record traces.
        keeps_updates: Whether updates stay stored after their round.
        keep_blocks: How many of the newest blocks the ledgers keep; 0 means all.
        rounds: The height at which training ends; 0 means never.
        slowdowns: The slow trainers of an experiment, as ``FACTOR@SHARE``.
        has_tracker: Whether a service sends the rounds to experiment trackers.
    """

    kafka: str
    redis: str
    ledgers: tuple[str, ...]
    validators: tuple[str, ...]
    trainers: int
    trainers_per_process: int = 1
    explorer: str = ""
    traces: bool = False
    keeps_updates: bool = True
    keep_blocks: int = 0
    rounds: int = 0
    slowdowns: tuple[str, ...] = ()
    has_tracker: bool = False

    def list_nodes(self) -> list[tuple[str, int]]:
        """Return role and index of every process, in the order of starting."""
        counts = {
            "ledger": len(self.ledgers),
            "validator": len(self.validators),
            "trainer": math.ceil(self.trainers / self.trainers_per_process),
            "explorer": 1 if self.explorer else 0,
            "tracker": int(self.has_tracker),
        }
        return [(role, index) for role in ROLES for index in range(counts[role])]

    def list_trainers(self, process: int) -> range:
        """Return the numbers of the trainers that run in one trainer process."""
        first = process * self.trainers_per_process
        return range(first, min(first + self.trainers_per_process, self.trainers))


def is_system_directory(root: Path) -> bool:
    """Return whether a system was started in this directory."""
    return (root / MARKER).is_file()


def save_plan(root: Path, plan: SystemPlan) -> None:
    """Write a system's plan to the system's directory."""
    write_atomically(root / MARKER, [json.dumps(dataclasses.asdict(plan), indent=2).encode()])
    write_atomically(root / VALIDATORS, ["".join(f"{address}\n" for address in plan.validators).encode()])


def load_plan(root: Path) -> SystemPlan:
    """Return a system's plan.

    Raises:
        DataError: No system was started in ``root``, or the file is damaged.
    """
    from pydantic import TypeAdapter, ValidationError  # noqa: PLC0415 - takes 0.1 s, and few commands read a plan

    read_release(root)  # a later format may have another plan

    try:
        plan = TypeAdapter(SystemPlan).validate_json(read_document(root / MARKER))
        if plan.trainers_per_process < 1:
            raise ValueError(f"trainers_per_process is {plan.trainers_per_process}")
        return plan
    except FileNotFoundError as error:
        raise DataError(f"No system was started in {root}; start one with: flobc up --dir {root}") from error
    except ValidationError as error:
        first_error = error.errors()[0]
        problem = f"{'.'.join(map(str, first_error['loc']))}: {first_error['msg']}".removeprefix(": ")
        raise DataError(f"The file {root / MARKER} is damaged ({problem}); restore it from a copy.") from error
    except (OSError, ValueError) as error:
        raise DataError(f"The file {root / MARKER} is damaged ({error}); restore it from a copy.") from error


def get_process(root: Path, role: str, index: int) -> DetachedProcess:
    """Return the process of a service. It need not be running.

    Args:
        root: The system's directory.
        role: One of ``ROLES``.
        index: The number of the process among those of its role, from 0.
    """
    name = f"{role}-{index}"
    directory = root / "nodes" / name
    return DetachedProcess(name, directory / "pid", directory / "log")


def load_validator_keys(root: Path) -> list[Identity]:
    """Return one validator's signing key, which reads the encrypted updates from before its first reading key.

    The list is empty if this user may read no such key. That is no error, because only ``verify --full`` needs it.
    """
    for path in sorted((root / "nodes").glob("validator-*/key")):
        with suppress(DataError):
            return [load_key_file(path)]
    return []


def open_secrets(root: Path, genesis: Genesis) -> StoredSecrets:
    """Return the secrets of updates that the system's validators have stored."""
    return StoredSecrets(sorted((root / "nodes").glob("validator-*/secrets")), get_chain_id(genesis))


def save_best(root: Path, best: BestModel, model: Vector | None) -> None:
    """Replace the stored best model and its headers.

    Args:
        root: The system's directory.
        best: The headers that prove the model's metrics.
        model: The model, of shape (D,). If it is None, an earlier copy of this model stays.
    """
    (root / _BEST_MODELS).mkdir(parents=True, exist_ok=True)
    models = FileModels(root / _BEST_MODELS)
    if model is not None:
        models.put(best.block.header.model, model)

    write_atomically(root / _BEST_HEADERS, [encode(best)])
    models.keep_only(frozenset({best.block.header.model}))


def load_encoded_best(root: Path) -> bytes | None:
    """Return the bytes that ``load_best`` decodes, or None."""
    return read_regular(root / _BEST_HEADERS, _MAX_HEADERS_BYTES)


def load_best(root: Path) -> BestModel | None:
    """Return the unchecked headers of the model that was best at the last ``flobc down``.

    Raises:
        DataError: The file is damaged.
    """
    data = load_encoded_best(root)
    try:
        return None if data is None else decode(BestModel, data)
    except RemoteProtocolError as error:
        raise DataError(f"The file {root / _BEST_HEADERS} is damaged ({error}); delete it.") from error


def find_model(root: Path, genesis: Genesis, digest: bytes) -> Vector | None:
    """Return the first model, the best one or one that a validator has stored, of shape (D,), or None."""
    validators = [ValidatorModels(folder, genesis) for folder in sorted(root.glob("nodes/validator-*"))]
    for store in (FileModels(root / "initial"), FileModels(root / _BEST_MODELS), *validators):
        model = store.get(digest)
        if model is not None:
            return model
    return None


def find_payload(root: Path, genesis: Genesis, update: bytes) -> Payload | None:
    """Return a payload that a validator has stored, or None."""
    for folder in sorted(root.glob("nodes/validator-*/payloads")):
        payload = FilePayloads(folder, version=genesis.version).get(update)
        if payload is not None:
            return payload
    return None


def find_sealed_height(root: Path, chain: bytes) -> int:
    """Return the greatest height of a chain that a validator has sealed, or 0.

    Raises:
        DataError: The file of a seal is damaged.
    """
    paths = root.glob("nodes/validator-*/seals/*.seal")
    seals = (FileSeals(path.parent).load(bytes.fromhex(path.stem)) for path in paths)
    return max((seal.height for seal in seals if seal is not None and seal.chain == chain), default=0)


def load_plateau(path: Path) -> Plateau | None:
    """Return a validator's plateau, or None if it has none. A damaged file only delays an early stop."""
    try:
        data = read_regular(path, _MAX_HEADERS_BYTES)
        return None if data is None else decode(Plateau, data)
    except DataError, RemoteProtocolError:
        return None


def require_more_blocks(root: Path, chain: bytes) -> None:
    """Check that the system's training has not ended, because only a block changes a chain.

    Raises:
        UsageError: The system has reached its last round, or has stopped early.
    """
    height = find_sealed_height(root, chain)
    if 0 < load_plan(root).rounds <= height:
        raise UsageError(
            f"Training has ended at block {height}, so no block could change the chain; continue it first with more "
            f"rounds: flobc up --dir {root} --rounds N"
        )

    settings = load_settings(root, load_genesis(root).params)
    for plateau in filter(None, map(load_plateau, root.glob(f"nodes/validator-*/{PLATEAU_FILE}"))):
        if (plateau.height, plateau.metric) == (height, settings.monitor) and plateau.exhausts(settings.patience):
            raise UsageError(
                f"Training has stopped early at block {height}, so no block could change the chain; continue it first "
                f"with more patience: flobc up --dir {root} --patience N"
            )


def get_server(root: Path, name: str) -> DetachedProcess:
    """Return the process of ``kafka`` or ``redis``. It need not be running."""
    return DetachedProcess(name.capitalize(), root / name / "pid", root / name / f"{name}.log")


def is_served(root: Path) -> bool:
    """Return whether a ledger of the system is running."""
    return any(get_process(root, role, index).pid for role, index in load_plan(root).list_nodes() if role == "ledger")


def shares_disk_with_kafka(root: Path) -> bool:
    """Return whether a system's own Kafka is on its disk. Kafka gives that another size than ``df`` does."""
    data = root / "kafka" / "data"
    return data.exists() and data.stat().st_dev == root.stat().st_dev


def list_processes(root: Path) -> dict[str, int | None]:
    """Return the process id of each service. The id is None if the service is not running."""
    plan = load_plan(root)
    processes = {name: get_server(root, name).pid for name in ("kafka", "redis")}
    return processes | {f"{role}-{index}": get_process(root, role, index).pid for role, index in plan.list_nodes()}
