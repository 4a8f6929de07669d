"""Keep one chain one run in an experiment tracker, however often its training is resumed.

Theory of operation: a file beside the chain has the id of the tracker's run, and the newest round that the run has. A
start continues this run. If the tracker has lost it, or never had one, the caller sends the earlier rounds again. The
chain id alone would not identify a run, because two runs with the same settings and seed have the same one.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from flobc.adapters.experiment_trackers import Facts, Status, open_tracker
from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.filesystem.text_files import load_json
from flobc.chain.annotations import Annotations
from flobc.errors import FlobcError
from flobc.protocol.blocks import compute_header_digest
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.report.tracked_metrics import TrackedRound, list_parent_metrics, list_round_metrics

RECORD_FILE = "flobc-run"
"""Name of the file in a tracker's folder that names the chain's run."""


class TrackerError(FlobcError):
    """An experiment tracker has refused a call, or does not answer."""


@dataclass(frozen=True)
class _Record:
    """What a tracker has of a chain: its run's id, the newest block with its digest, and how the run last ended."""

    chain: str
    run: str | None = None
    height: int = 0
    head: str = ""
    status: Status | None = None


class TrackedRun:
    """The run of one chain in one tracker. Creating it writes and sends nothing.

    Args:
        name: ``tensorboard``, ``mlflow`` or ``wandb``.
        genesis: The chain.
        root: The directory in which the tracker gets a folder of its name, or None if the chain cannot be resumed.

    Attributes:
        name: The tracker's name.
        is_open: Whether the run was started, and not ended since.

    Raises:
        UsageError: If the tracker's package is not installed.
        DataError: If the file that names the run is damaged.
    """

    def __init__(self, name: str, genesis: Genesis, root: Path | None) -> None:
        self.name = name
        self.is_open = False
        self._genesis = genesis
        self._folder = None if root is None else root / name
        self._tracker = open_tracker(name, self._folder)

        self._record = _Record(get_chain_id(genesis).hex())
        if self._folder is not None:
            advice = f"delete it, and {name} gets a new run with all rounds"
            stored = load_json(self._folder / RECORD_FILE, lambda data: _Record(**data), advice)
            if stored is not None and stored.chain == self._record.chain:
                self._record = stored

    @property
    def height(self) -> int:
        """The newest round that the tracker has, or 0."""
        return self._record.height

    def has_ended(self, status: Status, height: int) -> bool:
        """Return whether the run has ended like this, with this round. Starting it again would only change its time."""
        return (self._record.status, self.height) == (status, height)

    def start(self, title: str, parameters: Facts) -> None:
        """Continue the chain's run, or begin one. ``height`` then says which rounds it has.

        Raises:
            TrackerError: If the tracker fails. So do ``log`` and ``end``.
        """
        with self._explaining():
            run = self._tracker.start(title, {**parameters, "chain": self._record.chain}, self._record.run)
        self.is_open = True
        self._save(replace(self._record, status=None) if run == self._record.run else _Record(self._record.chain, run))

    def log(self, tracked: TrackedRound, annotations: Annotations) -> None:
        """Send the metrics of a round."""
        block = tracked.block
        metrics = list_round_metrics(self._genesis, annotations, tracked)
        with self._explaining():
            self._tracker.log(block.height, metrics, list_parent_metrics(self._genesis, block))
        if block.height > self.height:
            self._save(replace(self._record, height=block.height, head=compute_header_digest(block.header).hex()))

    def end(self, status: Status) -> None:
        """End the run, and tell it the chain id and the digest of its newest block."""
        self.is_open = False
        with self._explaining():
            self._tracker.end({"chain": self._record.chain, "head": self._record.head}, status)
        self._save(replace(self._record, status=status))

    def _save(self, record: _Record) -> None:
        self._record = record
        if self._folder is not None:
            self._folder.mkdir(parents=True, exist_ok=True)
            write_atomically(self._folder / RECORD_FILE, [json.dumps(asdict(record)).encode()], fsync=False)

    @contextmanager
    def _explaining(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # each library, and each of MLflow's stores, has exceptions of its own
            cause = " ".join(str(error).split()).rstrip(".") or type(error).__name__
            raise TrackerError(f"Tracking with {self.name} has failed ({cause}); check its settings.") from error
