"""The models of a ledger: a whole model now and then, and the steps between them.

Theory of operation: for each block, a ledger stores the step and an entry in an index. Every ``interval`` blocks,
it computes the model from the last *snapshot* and the steps since then, checks the digest, and stores this model as the
next snapshot. It then deletes what is older than the snapshot before. So the models of at least ``interval`` blocks can
be computed on request, and no whole model has to reach the ledger after the first one. Before the steps
to the best model are deleted, that model is stored as a whole (CHAIN-35).

If a step is missing or damaged, the ledger fetches the whole model from a validator instead. Every write is idempotent,
and all decisions follow from the stores, so several ledgers can share them.
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from flobc.adapters.redis.stores import LedgerStores
from flobc.errors import DataError, TransientError
from flobc.learning.task_api.task import Vector
from flobc.node.step_replay import StepReplay
from flobc.ports.ledger_client import ModelSource
from flobc.ports.step_prefetch import StepPrefetch, fetch_step
from flobc.ports.stores import ModelEntry
from flobc.protocol.best_model import choose_best, have_same_validators
from flobc.protocol.blocks import CertifiedHeader, Header
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.genesis import Genesis
from flobc.protocol.roles.optimizer_access import list_public_vectors

SHORTEST_INTERVAL = 16
"""A ledger can compute the models of at least this many blocks, unless its store is full."""
RETRY_S = 0.5

logger = logging.getLogger(__name__)


def build_entry(header: Header) -> ModelEntry:
    """Return the entry of a block for the index of models."""
    return ModelEntry(header.height, header.vectors, header.model_step)


def choose_interval(steps_per_model: int) -> int:
    """Return the number of blocks between two snapshots. It covers every gap for which steps are the cheaper way."""
    return max(SHORTEST_INTERVAL, steps_per_model)


@dataclass(frozen=True)
class _Path:
    """A stored snapshot, and the entries of the blocks after it, oldest first."""

    snapshot: ModelEntry
    entries: list[ModelEntry]


class _ModelAt(NamedTuple):
    """The digest of a block's model."""

    height: int
    model: bytes


class ModelHistory:
    """Stores and computes the newest models of a chain.

    Any thread may call ``get`` and ``prefetch_step``. One thread at a time may call the other methods. All of them may
    raise TransientError.

    Args:
        genesis: The chain's genesis, which names the first model and the coding of steps.
        stores: The ledger's stores. Other ledgers may share them.
        validators: The source of what the stores lack.
        on_fetch: Called with ``step`` or ``model`` and the size in bytes of everything that came from a validator.

    Attributes:
        interval: The number of blocks between two snapshots. ``make_room`` halves it.
        longest_interval: The interval while the stores have room.
    """

    def __init__(
        self,
        genesis: Genesis,
        stores: LedgerStores,
        validators: ModelSource,
        *,
        on_fetch: Callable[[str, int], None] = lambda _form, _size_bytes: None,
    ) -> None:
        self._genesis = genesis
        self._stores = stores
        self._validators = validators
        self._on_fetch = on_fetch

        self._replay = StepReplay(genesis)
        self._coding = self._replay.coding
        self._initial_entry = ModelEntry(0, genesis.first_vectors, None)
        self.longest_interval = choose_interval(self._coding.steps_per_model)
        self.interval = self.longest_interval

        self._checked_first = False
        self._last_compared = build_initial_state(genesis).head.certified_header
        self._newest_computable: _ModelAt | None = None  # the newest model that is known to follow from the stores
        self._prefetch: StepPrefetch | None = None

    def get(self, digest: bytes) -> Vector | None:
        """Return a model, a moment or a residual (float32[D]) of a recent block, or None if it is not available.

        If the stores cannot give the vector, the validators are asked, but only for the vectors of the two newest
        blocks and for the best model.

        Raises:
            DataError: The stores are damaged, and no validator has the vector.
        """
        try:
            vector = self._compute(digest)
        except DataError:
            vector = self._ask_validators(digest)
            if vector is None:
                raise
        return self._ask_validators(digest) if vector is None else vector

    def has_first(self) -> bool:
        """Return whether the first model and its computed tensors are stored. Missing ones are fetched first."""

        def is_stored(digest: bytes) -> bool:
            if self._checked_first:
                return self._stores.models.has(digest)
            return self._try_compute(digest) is not None  # this reads the whole vector, and so finds damage

        digests = self._genesis.first_vectors
        self._checked_first = all(is_stored(digest) or self._fetch_vector(digest) for digest in digests)
        return self._checked_first

    def prefetch_step(
        self, height: int, digest: bytes, on_progress: Callable[[StepPrefetch], None] = lambda _: None
    ) -> None:
        """Start to fetch the step that the block at ``height`` will name, unless another one is still on its way.

        The step stays in memory, and is stored only if a block names it. ``on_progress`` is that of ``StepPrefetch``.
        """
        if self._prefetch is None or self._prefetch.is_done:
            self._prefetch = StepPrefetch(self._validators, height, digest, self._coding.size_bytes, on_progress)

    def add(self, header: Header) -> None:
        """Store a block's entry, and its step if a validator has it."""
        # Write the entry before the step, because ledgers that share the stores delete steps without an entry.
        self._stores.index.put(build_entry(header))

        step_digest = header.model_step
        if step_digest is not None and not self._stores.steps.has(step_digest):
            try:
                step = self._fetch_step(step_digest)
            except DataError as error:  # the step is damaged, as after a power failure; the whole model replaces it
                logger.warning("%s", error)
                step = None
            if step is None:
                return
            self._stores.steps.put(step_digest, step)

        # The new model follows from the last computable one if there is a step, or if it has not changed.
        if self._newest_computable is not None and self._newest_computable.height + 1 == header.height:
            is_complete = step_digest is not None or self._newest_computable.model == header.model
            self._newest_computable = _ModelAt(header.height, header.model) if is_complete else None

    def compare(self, block: CertifiedHeader) -> None:
        """Record the parent of a new block as the best model so far, if it is.

        A block's header has the validators' metrics of its parent's model. If the parent block is not available,
        nothing is recorded.
        """
        parent = self._last_compared
        self._last_compared = block
        if parent.header.height + 1 != block.header.height:
            stored_parent = None
            with suppress(DataError):
                stored_parent = self._stores.blocks.get(block.header.height - 1)
            if stored_parent is None:
                return
            parent = stored_parent.certified_header

        previous_best = self._stores.index.get_best()
        best = choose_best(previous_best, parent, block)
        if best is None or best is previous_best:
            return
        if previous_best is not None and not have_same_validators(previous_best, best):
            self._stores.index.put_former_best(block.header.height, previous_best.block.header.model)
        self._stores.index.put_best(best)

    def require(self, header: Header) -> None:
        """Make sure that the model of an added block can be computed, and fetch the whole model if not.

        After a start or a gap, the model is really computed, so that damage is found.
        """
        wanted = _ModelAt(header.height, header.model)
        if self._newest_computable != wanted and self._try_compute(header.model) is None:
            self._require_fetched(header.model)
        self._newest_computable = wanted

    def take_snapshot_if_due(self, header: Header) -> bool:
        """Store the newest block's model as a snapshot if the last one is old or lost. Return whether it did."""
        entries = self._stores.index.list_entries()
        path = self._find_path(entries, header.height)
        if path is not None and len(path.entries) < self.interval:
            # No snapshot is due, but old entries are still deleted. Otherwise snapshots that had to be fetched, and
            # blocks without a step, would let the stores grow forever.
            if entries and entries[0].height < path.snapshot.height - self.interval:
                self._drop_before(self._find_oldest_needed(entries, path.snapshot.height))
            return False

        self._store_snapshot(header)
        # With room for only one model, the new snapshot is all that stays.
        self._drop_before(header.height if path is None or self.interval == 1 else path.snapshot.height)
        return True

    def add_optimizer_state(self, header: Header) -> None:
        """Store the moments and the residual of a snapshot, as far as validators serve them and there is room.

        Nodes do not need them here. With them, a verifier can recompute the blocks after the snapshot.
        """
        if self.interval != self.longest_interval:
            return

        _model, *optimizer_state = list_public_vectors(self._genesis.params, header)
        for digest in optimizer_state:
            if not self._stores.models.has(digest):
                self._fetch_vector(digest)

    def make_room(self) -> None:
        """Free space in a full store: halve the interval, and delete all steps and all but a few models.

        The first and the newest model stay. So does the best one, unless the interval is already 1.
        """
        best = self._stores.index.get_best() if self.interval > 1 else None
        self.interval = max(1, self.interval // 2)

        entries = self._stores.index.list_entries()
        newest_entry = next(
            (entry for entry in reversed(entries) if entry.height <= self._stores.blocks.height), self._initial_entry
        )
        kept_digests = [newest_entry.model] if best is None else [newest_entry.model, best.block.header.model]
        computed_models = {
            digest: self._try_compute(digest) for digest in kept_digests if not self._stores.models.has(digest)
        }

        # Delete first, because the store is full. The models to keep were computed while their steps existed.
        self._newest_computable = None
        self._stores.steps.keep_only(frozenset())
        self._stores.models.keep_only(frozenset({*self._genesis.first_vectors, *kept_digests}))
        self._stores.index.drop(newest_entry.height)

        for digest, model in computed_models.items():
            if model is not None:
                self._stores.models.put(digest, model)

    def _find_oldest_needed(self, entries: list[ModelEntry], snapshot: int) -> int:
        """Return the height of the oldest snapshot that is at most an interval before the newest one."""
        near = (entry for entry in entries if entry.height >= snapshot - self.interval)
        return next((entry.height for entry in near if self._stores.models.has(entry.model)), snapshot)

    def _find_path(self, entries: list[ModelEntry], height: int) -> _Path | None:
        """Return the nearest snapshot at or below ``height``, and the entries that lead from it to that height.

        Return None if an entry or a step between them is missing.
        """
        by_height = {entry.height: entry for entry in (self._initial_entry, *entries)}
        later_entries: list[ModelEntry] = []
        while height in by_height:
            entry = by_height[height]
            if later_entries and later_entries[-1].step is None and later_entries[-1].model != entry.model:
                return None  # the model changed, but no step leads to it
            if self._stores.models.has(entry.model):
                return _Path(entry, later_entries[::-1])
            if entry.step is not None and not self._stores.steps.has(entry.step):
                return None

            later_entries.append(entry)
            height -= 1
        return None

    def _compute(self, digest: bytes) -> Vector | None:
        """Return a stored vector, or a model from a snapshot and steps, or None. Damage raises DataError."""
        vector = self._stores.models.get(digest)
        if vector is not None:
            return vector

        entries = self._stores.index.list_entries()
        height = max((entry.height for entry in entries if entry.model == digest), default=None)
        path = None if height is None else self._find_path(entries, height)
        model = None if path is None else self._stores.models.get(path.snapshot.model)
        if path is None or model is None:
            return None

        steps = (self._stores.steps.get(entry.step) for entry in path.entries if entry.step is not None)
        failure = f"The steps after block {path.snapshot.height} do not give the model of block {height}."
        return self._replay.apply(model, steps, digest, failure=failure, overwrite=True)

    def _try_compute(self, digest: bytes) -> Vector | None:
        try:
            return self._compute(digest)
        except DataError as error:
            logger.warning("%s", error)
            return None

    def _ask_validators(self, digest: bytes) -> Vector | None:
        """Fetch a vector of the two newest blocks, or the best model. Return None for others, and in an outage."""
        # The restriction keeps a client of the ledger from making the validators search for or send anything else.
        is_recent = any(digest in entry.vectors for entry in self._stores.index.list_entries()[-2:])
        best = self._stores.index.get_best()
        is_best = best is not None and best.block.header.model == digest

        try:
            return self._validators.get_model(digest) if is_recent or is_best else None
        except TransientError:
            return None

    def _store_snapshot(self, header: Header) -> None:
        self._stores.index.put(build_entry(header))
        model = self._try_compute(header.model)
        if model is None:
            self._require_fetched(header.model)
        else:
            self._stores.models.put(header.model, model)

    def _fetch_step(self, digest: bytes) -> bytes | None:
        step = fetch_step(self._validators, digest, self._coding.size_bytes, self._prefetch)
        if step is not None:
            self._on_fetch("step", len(step))
        return step

    def _fetch_vector(self, digest: bytes) -> bool:
        vector = self._validators.get_model(digest)
        if vector is not None:
            self._on_fetch("model", vector.nbytes)
            self._stores.models.put(digest, vector)
        return vector is not None

    def _require_fetched(self, digest: bytes) -> None:
        if not self._fetch_vector(digest):
            raise TransientError(f"no validator has model {digest.hex()[:12]} now", RETRY_S)

    def _keep_best(self, oldest_height: int) -> set[bytes]:
        """Store the best models as a whole if there is room and their steps, below ``oldest_height``, will be deleted.

        Returns:
            The digests of the best model so far, and of those of former validators.
        """
        best = self._stores.index.get_best()
        digests = set(self._stores.index.list_former_best().values())
        if best is not None:
            digests.add(best.block.header.model)

        later_models = {entry.model for entry in self._stores.index.list_entries() if entry.height >= oldest_height}
        for digest in digests - later_models:
            if self.interval > 1 and not self._stores.models.has(digest):
                model = self._try_compute(digest)
                if model is not None:
                    self._stores.models.put(digest, model)
        return digests

    def _drop_before(self, height: int) -> None:
        """Delete the entries, steps and models of the blocks below a height, except the first and the best models."""
        best_digests = self._keep_best(height)
        self._stores.index.drop(height)

        entries = self._stores.index.list_entries()
        vectors = {digest for entry in (self._initial_entry, *entries) for digest in entry.vectors}
        self._stores.models.keep_only(frozenset(vectors | best_digests))
        self._stores.steps.keep_only(frozenset(entry.step for entry in entries if entry.step is not None))
