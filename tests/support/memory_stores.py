"""The stores of a ledger in memory. A real ledger has them in Redis; both pass the same contract suites."""

from flobc.adapters.memory_stores import MemoryValues
from flobc.learning.task_api.task import Vector
from flobc.ports.stores import ModelEntry, require_state
from flobc.protocol.best_model import BestModel
from flobc.protocol.roles.log_checkpoint import Checkpoint

MemorySteps = MemoryValues[bytes]


class LedgerModels(MemoryValues[Vector]):
    """Models in a dict. As with Redis, each read gives a new array."""

    def get(self, digest: bytes) -> Vector | None:
        """Return a copy of a model, or None."""
        model = super().get(digest)
        return None if model is None else model.copy()


class MemoryModelIndex:
    """Entries in a dict."""

    def __init__(self) -> None:
        self._entries: dict[int, ModelEntry] = {}
        self._best: BestModel | None = None
        self._former_best: dict[int, bytes] = {}

    def put_former_best(self, height: int, model: bytes) -> None:
        self._former_best[height] = model

    def list_former_best(self) -> dict[int, bytes]:
        return dict(self._former_best)

    def put_best(self, best: BestModel) -> None:
        """Store which model is best, unless a higher one is stored."""
        if self._best is None or best.height >= self._best.height:
            self._best = best

    def get_best(self) -> BestModel | None:
        """Return which model is best."""
        return self._best

    def put(self, entry: ModelEntry) -> None:
        """Store an entry."""
        self._entries[entry.height] = entry

    def list_entries(self) -> list[ModelEntry]:
        """Return all entries in ascending order of height."""
        return sorted(list(self._entries.values()), key=lambda entry: entry.height)  # noqa: C414 - a copy at one time

    def drop(self, below: int) -> None:
        """Delete the entries with lower heights."""
        for height in list(self._entries):
            if height < below:
                self._entries.pop(height, None)


class MemoryStates:
    """Encoded core states in a dict."""

    def __init__(self) -> None:
        self._states: dict[bytes, bytes] = {}

    def put(self, digest: bytes, state: bytes) -> None:
        """Store an encoded state."""
        self._states[digest] = state

    def get(self, digest: bytes) -> bytes | None:
        """Return the encoded state with this digest, or None. Raise DataError if the stored data is damaged."""
        state = self._states.get(digest)
        if state is not None:
            require_state(digest, state, "memory")
        return state

    def drop(self, digest: bytes) -> None:
        """Delete a state, if it is stored."""
        self._states.pop(digest, None)


class MemoryCheckpoints:
    """Checkpoints in a dict."""

    def __init__(self) -> None:
        self._checkpoints: dict[int, Checkpoint] = {}

    def put(self, checkpoint: Checkpoint) -> None:
        """Store a checkpoint."""
        self._checkpoints[checkpoint.height] = checkpoint

    def get(self, height: int) -> Checkpoint | None:
        """Return the checkpoint at this height, or None."""
        return self._checkpoints.get(height)

    def list_heights(self) -> list[int]:
        """Return the heights of all checkpoints in ascending order."""
        return sorted(self._checkpoints)

    def drop(self, height: int) -> None:
        """Delete a checkpoint, if it is stored."""
        self._checkpoints.pop(height, None)
