"""Write certified blocks to a ledger's stores."""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from flobc.adapters.redis.client import RedisClient
from flobc.adapters.redis.stores import KEPT_MODELS, LedgerStores
from flobc.errors import DataError, FlobcError, StoreFullError, TransientError
from flobc.node.peer_fetching import Fetch
from flobc.ports.telemetry import Meter
from flobc.protocol.blocks import Block, Header
from flobc.protocol.genesis import Genesis
from flobc.runtime.event_loop import EventLoop

RETRY_MS = 500
WATCH_MS = 2_000
GROW_MS = 600_000
"""After the store was full, the recorder waits this long before it keeps twice as many models again."""

_Vectors = tuple[bytes, ...]
"""The digests of a block's model and of the server optimiser's moments."""

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class Written:
    """The result of writing the waiting blocks to the store.

    - ``count``: how many of these blocks are now stored.
    - ``complete``: whether all of them are stored.
    - ``behind``: whether the store has lost blocks that were recorded before.
    """

    count: int = 0
    complete: bool = False
    behind: bool = False


@dataclass(frozen=True)
class _Waiting:
    """A block to record, and the function to call afterwards."""

    block: Block
    state: bytes
    on_recorded: Callable[[], None]
    parent: Header | None


class Recorder:
    """Writes certified blocks in order, each after its state and its model.

    Every write is idempotent, so the recorder retries after any failure, and several ledgers can write at the same
    time. It fetches only the newest models from validators. The newest model is required, because trainers need it for
    the next block. Older models may be missing. So may the moments of the server optimiser, which are stored with each
    model, because later models can only be recomputed from both.

    A ledger that reads the log from the beginning may be behind the store. It deletes no models until it has caught up.
    ``on_behind`` is called if the store has lost recorded blocks. The caller must then add them again.

    If the store is full, the recorder deletes older models to make room for new blocks. When only the newest model is
    left, it calls ``make_room``, which may delete old blocks and returns whether it did. If it did not, blocks and
    trainers wait until the store gets more memory. Nothing is lost, and the log reports the cause.
    """

    def __init__(
        self,
        genesis: Genesis,
        stores: LedgerStores,
        fetch: Fetch,
        loop: EventLoop,
        on_recorded: Callable[[int], None],
    ) -> None:
        self._genesis = genesis
        self._stores = stores
        self._fetch = fetch
        self._loop = loop
        self._on_recorded = on_recorded
        self.on_behind: Callable[[], None] = lambda: None
        self.skip_to: Callable[[Header], None] = lambda _: None
        self.make_room: Callable[[], bool] = lambda: False
        self._verified: set[bytes] = set()
        self._kept_models = KEPT_MODELS
        self._grow_ms = 0
        self._logged: set[str] = set()
        self._is_busy = False
        self._is_waiting = False
        loop.metrics.add("flobc_job_failures_total", 0, work="record")  # an alert watches its increase
        self._forget()

    def start(self) -> None:
        """Write the first model, then check regularly that the store still has all recorded blocks."""
        self.go_on()
        self._loop.scheduler.call_later(WATCH_MS, self.start)

    def remember(self, height: int, past: Sequence[Block]) -> None:
        """Continue after ``height``. Blocks up to that height are already stored; ``past`` contains the newest ones."""
        self._recorded = height
        self._models.extend(block.header.vectors for block in past)

    def add(
        self, block: Block, state: bytes, on_recorded: Callable[[], None] = lambda: None, parent: Header | None = None
    ) -> None:
        """Add the next certified block, and the encoded core state to which it commits.

        ``on_recorded`` is called when the block is stored. ``parent`` is given for the first block of a new log. If the
        store lacks that parent, ``skip_to`` is called with it.
        """
        self._waiting.append(_Waiting(block, state, on_recorded, parent))
        self._models.append(block.header.vectors)
        self.go_on()

    def go_on(self) -> None:
        """Write the waiting blocks on a worker."""
        if self._is_busy or self._is_waiting:
            return
        self._is_busy = True
        models = tuple(self._models)[-self._kept_models :]
        batch = tuple(self._waiting)
        recorded = self._recorded
        self._loop.scheduler.submit("record", lambda: self._write_timed(batch, models, recorded), 0, self._finish)

    def _try_again(self) -> None:
        """Retry after a delay, unless a retry is already scheduled."""
        if self._is_waiting:
            return
        self._is_waiting = True

        def wake() -> None:
            self._is_waiting = False
            self.go_on()

        self._loop.scheduler.call_later(RETRY_MS, wake)

    def _forget(self) -> None:
        self._recorded = 0
        self._waiting: deque[_Waiting] = deque()
        self._models: deque[_Vectors] = deque([(self._genesis.initial_model,)], maxlen=KEPT_MODELS)

    def _finish(self, outcome: Written) -> None:
        self._is_busy = False
        for _ in range(outcome.count):
            item = self._waiting.popleft()
            self._recorded = item.block.height
            self._loop.metrics.add("flobc_blocks_recorded_total")
            self._on_recorded(item.block.height)
            item.on_recorded()
        if outcome.behind:
            logger.warning("the store has lost blocks; recording all blocks again from the log")
            self._forget()
            self.on_behind()
        elif not outcome.complete:
            self._try_again()
        else:
            self._logged.clear()
            if self._kept_models < KEPT_MODELS and self._loop.scheduler.now_ms >= self._grow_ms:
                self._kept_models = 2 * self._kept_models
                self._grow_ms = self._loop.scheduler.now_ms + GROW_MS
            if self._waiting:
                self.go_on()

    def _write_timed(self, batch: tuple[_Waiting, ...], models: Sequence[_Vectors], recorded: int) -> Written:
        start_s = time.monotonic()
        outcome = self._write(batch, models, recorded)
        if outcome.complete:
            self._loop.metrics.observe("flobc_job_seconds", time.monotonic() - start_s, work="record")
        return outcome

    def _write(self, batch: tuple[_Waiting, ...], models: Sequence[_Vectors], recorded: int) -> Written:
        written = 0
        newest = models[-1][0]
        try:
            height = self._stores.blocks.height
            if height < recorded:
                return Written(behind=True)
            if not batch and recorded:
                return Written(complete=True)
            self._verified.intersection_update(self._list_kept(models))
            self._put_model(self._genesis.initial_model)
            for item in batch:
                block = item.block
                if item.parent is not None and item.parent.height > self._stores.blocks.height:
                    self.skip_to(item.parent)
                if block.height > height:
                    self._stores.states.put(block.header.state, item.state)
                    if block.header.model == newest:
                        self._put_model(newest)
                    if block.header.vectors in models:
                        self._put_vectors_if_held(block.header.vectors)
                    if not self._stores.blocks.append(block) and self._stores.blocks.height < block.height:
                        return Written(written, behind=True)
                written += 1
            if batch and batch[-1].block.height >= self._stores.blocks.height:
                self._stores.models.keep_only(self._list_kept(models))
                self._put_model(newest)  # a slower ledger may have deleted it
        except FlobcError as error:
            self._log_once(logging.WARNING, f"not recorded yet: {error}")
            if isinstance(error, StoreFullError):
                self._make_room(models)
            self._loop.metrics.add("flobc_job_failures_total", work="record")
            return Written(written)
        return Written(written, complete=True)

    def _list_kept(self, models: Sequence[_Vectors]) -> frozenset[bytes]:
        """Return the digests to keep. A store that has room for only one model keeps no moments."""
        kept = models if self._kept_models > 1 else [vectors[:1] for vectors in models]
        return frozenset({self._genesis.initial_model}).union(*kept)

    def _put_vectors_if_held(self, vectors: _Vectors) -> None:
        """Write a model and its moments, as far as validators have them. Trainers need no moments."""
        model, *moments = vectors
        if self._put_model_if_held(model) and self._kept_models > 1:
            for digest in moments:
                self._put_model_if_held(digest)

    def _log_once(self, level: int, message: str) -> None:
        """Log a cause once, because writes are retried twice a second."""
        if message not in self._logged:
            self._logged.add(message)
            logger.log(level, message)

    def _make_room(self, models: Sequence[_Vectors]) -> None:
        """Delete the older half of the models in the store, or old blocks if only one model is left."""
        self._grow_ms = self._loop.scheduler.now_ms + GROW_MS
        if self._kept_models == 1:
            with suppress(TransientError):
                if self.make_room():
                    return
            full = (
                "The store is full, although it keeps only one model. Blocks and trainers wait until Redis gets more "
                "memory."
            )
            self._log_once(logging.ERROR, full)
            return
        self._kept_models //= 2
        logger.warning("The store is full; from now on it keeps only the newest %d models.", self._kept_models)
        with suppress(TransientError):
            self._stores.models.keep_only(self._list_kept(models[-self._kept_models :]))

    def _put_model(self, digest: bytes) -> None:
        if not self._put_model_if_held(digest):
            raise TransientError(f"no validator has model {digest.hex()[:12]} now", RETRY_MS / 1000)

    def _put_model_if_held(self, digest: bytes) -> bool:
        if self._has_model(digest):
            return True
        model = self._fetch(digest)
        if model is None:
            return False
        self._stores.models.put(digest, model)
        self._verified.add(digest)
        return True

    def _has_model(self, digest: bytes) -> bool:
        """Return whether the store has a model. A model that another ledger wrote is read once, to detect damage."""
        if digest in self._verified:
            return self._stores.models.has(digest)
        try:
            is_stored = self._stores.models.get(digest) is not None
        except DataError as error:
            logger.warning("%s", error)
            return False
        if is_stored:
            self._verified.add(digest)
        return is_stored


def watch_redis(redis: RedisClient, loop: EventLoop) -> None:
    """Poll Redis's own statistics on a worker, one request at a time."""
    evicted: list[int] = []

    def look() -> None:
        try:
            note_info(loop.metrics, redis.get_info(), evicted)
        except FlobcError as error:
            logger.debug("Redis did not answer INFO: %s", error)
            loop.metrics.set("flobc_redis_up", 0)

    loop.repeat(look)


def note_info(meter: Meter, info: dict[str, Any], evicted: list[int]) -> None:
    """Set metrics from ``info``, the answer of Redis to INFO. ``evicted`` contains the last count of evicted keys."""
    meter.set("flobc_redis_up", 1)
    meter.set("flobc_redis_clients", int(info.get("connected_clients", 0)))
    kept = all(info.get(name, "ok") == "ok" for name in ("aof_last_write_status", "rdb_last_bgsave_status"))
    meter.set("flobc_redis_persistence_ok", kept)
    count = int(info.get("evicted_keys", 0))
    # ignore evictions before this ledger's first poll; a restarted Redis counts from 0 again
    meter.add("flobc_redis_evicted_keys_total", count - evicted.pop() if evicted and count >= evicted[0] else 0)
    evicted[:] = [count]
