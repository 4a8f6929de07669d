"""Write certified blocks to a ledger's stores."""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from flobc.adapters.redis.client import RedisClient
from flobc.adapters.redis.stores import LedgerStores
from flobc.chain.model_history import ModelHistory
from flobc.errors import FlobcError, StoreFullError, TransientError
from flobc.ports.telemetry import Meter
from flobc.protocol.blocks import Block, Header
from flobc.runtime.event_loop import EventLoop

RETRY_MS = 500
WATCH_MS = 2_000
GROW_MS = 600_000
"""After the store was full, the recorder waits this long before it keeps twice as many steps again."""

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
    """Writes certified blocks in order, each after its state and its step.

    Every write is idempotent, so the recorder retries after any failure, and several ledgers can write at the same
    time. It fetches only the newest steps from validators. The newest model must follow from what is stored, because
    trainers need it for the next block; otherwise the recorder fetches the whole model. Snapshots are taken after the
    blocks are written, so that trainers do not wait for them (``flobc/chain/model_history.py``).

    A ledger that reads the log from the beginning may be behind the store. It deletes no models until it has caught up.
    ``on_behind`` is called if the store has lost recorded blocks. The caller must then add them again.
    The height alone shows such a loss, because the head moves last, over the same connection as all that it needs.

    If the store is full, the recorder deletes older models and steps to make room for new blocks. When only the newest
    model is left, it calls ``make_room``, which may delete old blocks and returns whether it did. If it did not, blocks
    and trainers wait until the store gets more memory. Nothing is lost, and the log reports the cause.
    """

    def __init__(
        self, stores: LedgerStores, models: ModelHistory, loop: EventLoop, on_recorded: Callable[[int], None]
    ) -> None:
        self._stores = stores
        self._models = models
        self._loop = loop
        self._on_recorded = on_recorded
        self.on_behind: Callable[[], None] = lambda: None
        self.skip_to: Callable[[Header], None] = lambda _: None
        self.make_room: Callable[[], bool] = lambda: False
        self._grow_ms = 0
        self._logged: set[str] = set()
        self._is_busy = False
        self._is_waiting = False
        self._fetching: threading.Thread | None = None
        loop.metrics.add("flobc_job_failures_total", 0, work="record")  # an alert watches its increase
        self._forget()

    def start(self) -> None:
        """Write the first model, then check regularly that the store still has all recorded blocks."""
        self.go_on()
        self._loop.scheduler.call_later(WATCH_MS, self.start)

    def remember(self, height: int) -> None:
        """Continue after ``height``. Blocks up to that height are already stored."""
        self._recorded = height

    def add(
        self, block: Block, state: bytes, on_recorded: Callable[[], None] = lambda: None, parent: Header | None = None
    ) -> None:
        """Add the next certified block, and the encoded core state to which it commits.

        ``on_recorded`` is called when the block is stored. ``parent`` is given for the first block of a new log. If the
        store lacks that parent, ``skip_to`` is called with it.
        """
        self._waiting.append(_Waiting(block, state, on_recorded, parent))
        self.go_on()

    def go_on(self) -> None:
        """Write the waiting blocks on a worker."""
        if self._is_busy or self._is_waiting:
            return
        self._is_busy = True
        batch = tuple(self._waiting)
        recorded = self._recorded
        untidy = self._untidy
        self._loop.scheduler.submit("record", lambda: self._write_timed(batch, untidy, recorded), 0, self._finish)

    def _try_again(self) -> None:
        """Retry after a delay. Until then, ``go_on`` starts no write."""
        self._is_waiting = True

        def wake() -> None:
            self._is_waiting = False
            self.go_on()

        self._loop.scheduler.call_later(RETRY_MS, wake)

    def _forget(self) -> None:
        self._recorded = 0
        self._waiting: deque[_Waiting] = deque()
        self._untidy: Header | None = None

    def _finish(self, outcome: Written) -> None:
        self._is_busy = False
        if outcome.complete:
            self._untidy = None
        for _ in range(outcome.count):
            item = self._waiting.popleft()
            self._recorded = item.block.height
            self._untidy = item.block.header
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
            models = self._models
            if models.interval < models.longest_interval and self._loop.scheduler.now_ms >= self._grow_ms:
                models.interval = min(2 * models.interval, models.longest_interval)
                self._grow_ms = self._loop.scheduler.now_ms + GROW_MS
            if self._waiting or self._untidy is not None:
                self.go_on()

    def _write_timed(self, batch: tuple[_Waiting, ...], untidy: Header | None, recorded: int) -> Written:
        start_s = time.monotonic()
        with self._stores.in_order():
            outcome = self._write(batch, untidy, recorded)
        if outcome.complete:
            self._loop.metrics.observe("flobc_job_seconds", time.monotonic() - start_s, work="record")
        return outcome

    def _write(self, batch: tuple[_Waiting, ...], untidy: Header | None, recorded: int) -> Written:
        """Write the blocks of ``batch``. ``untidy`` is the block recorded last, if it may still need a snapshot."""
        written = 0
        try:
            height = self._stores.blocks.height
            if height < recorded:
                return Written(behind=True)
            if (batch or not recorded) and not self._models.has_first():
                raise TransientError("no validator has the chain's first model now", RETRY_MS / 1000)
            if untidy is not None and untidy.height >= height:
                self._take_snapshot(untidy, is_required=not batch)
            for item in batch:
                if not self._write_block(item, batch[-1].block.header, height):
                    return Written(written, behind=True)
                written += 1
        except FlobcError as error:
            self._log_once(logging.WARNING, f"not recorded yet: {error}")
            if isinstance(error, StoreFullError):
                self._make_room()
            self._loop.metrics.add("flobc_job_failures_total", work="record")
            return Written(written)
        return Written(written, complete=True)

    def _write_block(self, item: _Waiting, newest: Header, stored: int) -> bool:
        """Write a block, unless the store had it at the height ``stored``. Return False if it lacks the parent."""
        blocks = self._stores.blocks
        header = item.block.header
        if item.parent is not None and item.parent.height > blocks.height:
            self.skip_to(item.parent)
        if header.height >= stored and header.height > newest.height - self._models.interval:
            self._models.add(header)
        if header.height >= stored and header.model == newest.model:
            self._models.require(header)
        if header.height <= stored:
            return True
        self._models.compare(item.block.certified_header)
        self._stores.states.put(header.state, item.state)
        return blocks.append(item.block) or blocks.height >= header.height

    def _take_snapshot(self, header: Header, *, is_required: bool) -> None:
        """Take a snapshot if one is due. If newer blocks wait, validators may no longer have this block's model."""
        try:
            is_taken = self._models.take_snapshot_if_due(header)
        except TransientError as error:
            if is_required or isinstance(error, StoreFullError):
                raise
            return
        if is_taken and not (self._fetching is not None and self._fetching.is_alive()):
            # On its own thread, because these vectors take as long as many steps, and no block needs them.
            self._fetching = threading.Thread(target=self._fetch_state, args=(header,), name="flobc-state", daemon=True)
            self._fetching.start()

    def _fetch_state(self, header: Header) -> None:
        try:
            self._models.add_optimizer_state(header)
        except FlobcError as error:
            logger.info("the snapshot of block %d lacks the server optimiser's state: %s", header.height, error)

    def _log_once(self, level: int, message: str) -> None:
        """Log a cause once, because writes are retried twice a second."""
        if message not in self._logged:
            self._logged.add(message)
            logger.log(level, message)

    def _make_room(self) -> None:
        """Delete older models and steps, or old blocks if only one model is left."""
        self._grow_ms = self._loop.scheduler.now_ms + GROW_MS
        interval = self._models.interval
        with suppress(TransientError):
            self._models.make_room()
        if self._models.interval < interval:
            logger.warning("The store is full; from now on it keeps only the newest %d models.", self._models.interval)
            return
        with suppress(TransientError):
            if self.make_room():
                return
        full = (
            "The store is full, although it keeps only one model. Blocks and trainers wait until Redis gets more "
            "memory."
        )
        self._log_once(logging.ERROR, full)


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
    """Set metrics from ``info``, Redis's answer to INFO. ``evicted`` contains the last count of evicted keys."""
    meter.set("flobc_redis_up", 1)
    meter.set("flobc_redis_clients", int(info.get("connected_clients", 0)))
    kept = all(info.get(name, "ok") == "ok" for name in ("aof_last_write_status", "rdb_last_bgsave_status"))
    meter.set("flobc_redis_persistence_ok", kept)
    count = int(info.get("evicted_keys", 0))
    # ignore evictions before this ledger's first poll; a restarted Redis counts from 0 again
    meter.add("flobc_redis_evicted_keys_total", count - evicted.pop() if evicted and count >= evicted[0] else 0)
    evicted[:] = [count]
