"""The models of a ledger: a whole model now and then, and the steps between them.

**Theory of operation.** For each block, a ledger stores the step and an entry in an index. Every ``interval`` blocks,
it computes the model from the last *snapshot* and the steps since then, checks the digest, and stores this model as the
next snapshot. It then deletes what is older than the snapshot before. So the models of at least ``interval`` blocks can
be computed on request, and no whole model has to reach the ledger after the first one. Before the steps
to the best model are deleted, that model is stored as a whole (CHAIN-35).

If a step is missing or damaged, the ledger fetches the whole model from a validator instead. Every write is idempotent,
and all decisions follow from the stores, so several ledgers can share them.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from flobc.adapters.redis.stores import LedgerStores
from flobc.errors import DataError, FlobcError, PayloadFault, TransientError
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.learning.task_api.model_spec import build_step_coding
from flobc.learning.task_api.task import Vector
from flobc.ports.ledger_client import ModelSource
from flobc.ports.stores import ModelEntry
from flobc.ports.telemetry import get_current_trace, within
from flobc.protocol.best_model import choose_best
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


class _Prefetch(NamedTuple):
    """A step that is fetched before a block names it."""

    digest: bytes
    step: Future[bytes | None]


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

        self._coding = build_step_coding(genesis)
        self._first = ModelEntry(0, (genesis.initial_model,), None)
        self.longest_interval = choose_interval(self._coding.steps_per_model)
        self.interval = self.longest_interval

        self._checked_first = False
        self._last_compared = build_initial_state(genesis).head.certified_header
        self._computable: _ModelAt | None = None  # the newest model that is known to follow from the stores
        self._prefetched: _Prefetch | None = None

    def get(self, digest: bytes) -> Vector | None:
        """Return a model, a moment or a residual (float32[D]) of one of the newest blocks, or None.

        What the stores cannot give for the two newest blocks comes from the validators, such as their moments. So
        does the best model, if this ledger has missed its steps.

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
        """Store the first model if a validator has it. Return whether it is stored."""
        digest = self._genesis.initial_model
        # Only the first check reads the model, which finds damage.
        is_stored = self._stores.models.has(digest) if self._checked_first else self._try_compute(digest) is not None
        self._checked_first = is_stored or self._fetch_vector(digest)
        return self._checked_first

    def prefetch_step(self, digest: bytes) -> None:
        """Start to fetch a step that the next block will have, unless another one is still on its way.

        The step stays in memory, and is stored only if a block names it.
        """
        if self._prefetched is not None and not self._prefetched.step.done():
            return

        result: Future[bytes | None] = Future()
        self._prefetched = _Prefetch(digest, result)
        trace = get_current_trace()

        def fetch() -> None:
            step = None
            try:
                with within(trace), suppress(FlobcError):  # ``add`` asks again, and reports what fails then
                    step = self._fetch_step(digest)
            finally:
                result.set_result(step)

        threading.Thread(target=fetch, name="flobc-prefetch", daemon=True).start()

    def add(self, header: Header) -> None:
        """Store a block's entry, and its step if a validator has it."""
        self._stores.index.put(build_entry(header))  # first, so that other ledgers do not delete the step

        digest = header.model_step
        if digest is not None and not self._stores.steps.has(digest):
            try:
                step = self._await_prefetched(digest) or self._fetch_step(digest)
            except DataError as error:  # as after a power failure; the whole model replaces the step
                logger.warning("%s", error)
                step = None
            if step is None:
                return
            self._stores.steps.put(digest, step)

        # The new model follows from the last computable one if there is a step, or if it has not changed.
        if self._computable is not None and self._computable.height + 1 == header.height:
            is_complete = digest is not None or self._computable.model == header.model
            self._computable = _ModelAt(header.height, header.model) if is_complete else None

    def compare(self, block: CertifiedHeader) -> None:
        """Store the model of a new block's parent as the best one, if the block's metrics show that it is."""
        parent = self._last_compared
        self._last_compared = block
        if parent.header.height + 1 != block.header.height:
            stored = None
            with suppress(DataError):
                stored = self._stores.blocks.get(block.header.height - 1)
            if stored is None:
                return
            parent = stored.certified_header

        known = self._stores.index.get_best()
        best = choose_best(known, parent, block)
        if best is not None and best is not known:
            self._stores.index.put_best(best)

    def require(self, header: Header) -> None:
        """Make sure that the model of an added block can be computed, and fetch the whole model if not.

        After a start or a gap, the model is really computed, so that damage is found.
        """
        wanted = _ModelAt(header.height, header.model)
        if self._computable != wanted and self._try_compute(header.model) is None:
            self._require_fetched(header.model)
        self._computable = wanted

    def take_snapshot_if_due(self, header: Header) -> bool:
        """Store the newest block's model as a snapshot if the last one is old or lost. Return whether it did."""
        entries = self._stores.index.list_entries()
        path = self._find_path(entries, header.height)
        if path is not None and len(path.entries) < self.interval:
            # Snapshots that had to be fetched, and blocks without a step, must not let the stores grow forever.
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
        """Halve the interval, and keep only one snapshot of the newest model. The best model is the last to go."""
        best = self._stores.index.get_best() if self.interval > 1 else None
        self.interval = max(1, self.interval // 2)

        entries = self._stores.index.list_entries()
        newest = next((entry for entry in reversed(entries) if entry.height <= self._stores.blocks.height), self._first)
        kept = [newest.model] if best is None else [newest.model, best.block.header.model]
        computed = {digest: self._try_compute(digest) for digest in kept if not self._stores.models.has(digest)}

        # Delete first, because the store is full. The models to keep were computed while their steps existed.
        self._computable = None
        self._stores.steps.keep_only(frozenset())
        self._stores.models.keep_only(frozenset({self._genesis.initial_model, *kept}))
        self._stores.index.drop(newest.height)

        for digest, model in computed.items():
            if model is not None:
                self._stores.models.put(digest, model)

    def _find_oldest_needed(self, entries: list[ModelEntry], snapshot: int) -> int:
        """Return the height of the oldest snapshot that is at most an interval before the newest one."""
        near = (entry for entry in entries if entry.height >= snapshot - self.interval)
        return next((entry.height for entry in near if self._stores.models.has(entry.model)), snapshot)

    def _find_path(self, entries: list[ModelEntry], height: int) -> _Path | None:
        """Return the way from the nearest snapshot to the model at ``height``, or None if there is a gap."""
        by_height = {entry.height: entry for entry in (self._first, *entries)}
        later: list[ModelEntry] = []
        while height in by_height:
            entry = by_height[height]
            if later and later[-1].step is None and later[-1].model != entry.model:
                return None  # the model changed, but no step leads to it
            if self._stores.models.has(entry.model):
                return _Path(entry, later[::-1])
            if entry.step is not None and not self._stores.steps.has(entry.step):
                return None

            later.append(entry)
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

        out = None  # the snapshot itself belongs to its store
        for entry in path.entries:
            if entry.step is None:
                continue
            step = self._stores.steps.get(entry.step)
            if step is None:
                return None
            try:
                model = out = self._coding.apply(model, step, out)
            except PayloadFault as fault:
                raise DataError(f"The step of block {entry.height} is damaged ({fault}).") from fault

        if compute_model_digest(model, self._genesis.model.chunk_size) != digest:
            raise DataError(f"The steps after block {path.snapshot.height} do not give the model of block {height}.")
        return model

    def _try_compute(self, digest: bytes) -> Vector | None:
        try:
            return self._compute(digest)
        except DataError as error:
            logger.warning("%s", error)
            return None

    def _ask_validators(self, digest: bytes) -> Vector | None:
        # Only digests from headers, so that no client can make the validators search or send anything else.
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

    def _await_prefetched(self, digest: bytes) -> bytes | None:
        prefetched = self._prefetched
        if prefetched is None or prefetched.digest != digest:
            return None
        return prefetched.step.result()

    def _fetch_step(self, digest: bytes) -> bytes | None:
        step = self._validators.get_step(digest, self._coding.size_bytes)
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

    def _keep_best(self, first: int) -> set[bytes]:
        """Store the best model if it is below the height ``first`` and there is room. Return the digests to keep."""
        best = self._stores.index.get_best()
        if best is None:
            return set()

        digest = best.block.header.model
        if best.height < first and self.interval > 1 and not self._stores.models.has(digest):
            model = self._try_compute(digest)
            if model is not None:
                self._stores.models.put(digest, model)
        return {digest}

    def _drop_before(self, height: int) -> None:
        kept = self._keep_best(height)
        self._stores.index.drop(height)

        entries = self._stores.index.list_entries()
        vectors = {digest for entry in (self._first, *entries) for digest in entry.vectors}
        self._stores.models.keep_only(frozenset(vectors | kept))
        self._stores.steps.keep_only(frozenset(entry.step for entry in entries if entry.step is not None))
