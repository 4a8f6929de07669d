"""Write certified blocks to a ledger's stores."""

import logging
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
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

    Attributes:
        count: How many of these blocks are now stored.
        complete: Whether all of them are stored.
        behind: Whether the store has lost blocks that were recorded before.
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

    If the store is full, the recorder deletes older models and steps to make room for new blocks. When only the newest
    model is left, old blocks are archived and deleted. If none may be, blocks and trainers wait until the store gets
    more memory. Nothing is lost, and the log reports the cause.

    Args:
        stores: Receive the blocks and their states.
        models: Fetches and stores their steps and models.
        loop: Runs the public methods and ``on_recorded`` and ``on_behind``. Its workers write.
        on_recorded: Called with the height of each block when it is stored.
        on_behind: Called if the store has lost recorded blocks. The caller must then add them again. The height alone
            shows such a loss, because the head moves last, over the same connection as all that it needs.
        skip_to: Lets the store begin again after a header, if it lacks the parent of a new log's first block.
        drop_old_blocks: May delete old blocks from a full store, and returns whether it did.
    """

    def __init__(
        self,
        stores: LedgerStores,
        models: ModelHistory,
        loop: EventLoop,
        on_recorded: Callable[[int], None],
        *,
        on_behind: Callable[[], None] = lambda: None,
        skip_to: Callable[[Header], None] = lambda _: None,
        drop_old_blocks: Callable[[], bool] = lambda: False,
    ) -> None:
        self._stores = stores
        self._models = models
        self._loop = loop
        self._on_recorded = on_recorded
        self._on_behind = on_behind
        self._skip_to = skip_to
        self._drop_old_blocks = drop_old_blocks

        self._recorded_height = 0
        self._waiting: deque[_Waiting] = deque()
        self._last_header: Header | None = None  # of the block recorded last, while it may still need a snapshot

        self._is_writing = False
        self._awaits_retry = False
        self._next_growth_ms = 0
        self._logged: set[str] = set()
        self._fetching: threading.Thread | None = None

        loop.metrics.add("flobc_job_failures_total", 0, work="record")  # an alert watches its increase

    def start(self) -> None:
        """Write the first model, then check regularly that the store still has all recorded blocks."""
        self._write_waiting()
        self._loop.scheduler.call_later(WATCH_MS, self.start)

    def continue_after(self, height: int) -> None:
        """Note that the blocks up to ``height`` are already stored."""
        self._recorded_height = height

    def add(
        self, block: Block, state: bytes, on_recorded: Callable[[], None] = lambda: None, parent: Header | None = None
    ) -> None:
        """Add the next certified block.

        Args:
            block: The block, whose parent was added or stored before.
            state: The encoded core state to which it commits.
            on_recorded: Called when this block is stored.
            parent: Its parent's header, only if it is the first block of a new log (CHAIN-21).
        """
        self._waiting.append(_Waiting(block, state, on_recorded, parent))
        self._write_waiting()

    def _write_waiting(self) -> None:
        """Write the waiting blocks on a worker, unless one is writing or a retry is scheduled."""
        if self._is_writing or self._awaits_retry:
            return

        self._is_writing = True
        write = partial(self._write_timed, tuple(self._waiting), self._last_header, self._recorded_height)
        self._loop.scheduler.submit("record", write, duration_ms=0, done=self._on_written)

    def _retry_later(self) -> None:
        self._awaits_retry = True

        def retry() -> None:
            self._awaits_retry = False
            self._write_waiting()

        self._loop.scheduler.call_later(RETRY_MS, retry)

    def _on_written(self, outcome: Written) -> None:
        """Report the blocks that a worker has stored. Then write the next blocks, retry, or start over after a loss."""
        self._is_writing = False
        if outcome.complete:
            self._last_header = None

        for _ in range(outcome.count):
            recorded = self._waiting.popleft()
            self._recorded_height = recorded.block.height
            self._last_header = recorded.block.header
            self._loop.metrics.add("flobc_blocks_recorded_total")
            self._on_recorded(recorded.block.height)
            recorded.on_recorded()

        if outcome.behind:
            logger.warning("the store has lost blocks; recording all blocks again from the log")
            self._recorded_height = 0
            self._waiting.clear()
            self._last_header = None
            self._on_behind()
        elif not outcome.complete:
            self._retry_later()
        else:
            self._logged.clear()
            self._grow_interval()
            if self._waiting or self._last_header is not None:
                self._write_waiting()

    def _grow_interval(self) -> None:
        """Keep twice as many steps again, if the store has not been full for a while."""
        models = self._models
        now_ms = self._loop.scheduler.now_ms
        if models.interval < models.longest_interval and now_ms >= self._next_growth_ms:
            models.interval = min(2 * models.interval, models.longest_interval)
            self._next_growth_ms = now_ms + GROW_MS

    def _write_timed(self, batch: tuple[_Waiting, ...], last_header: Header | None, recorded_height: int) -> Written:
        start_s = time.monotonic()
        with self._stores.in_order():
            outcome = self._write(batch, last_header, recorded_height)

        if outcome.complete:
            self._loop.metrics.observe("flobc_job_seconds", time.monotonic() - start_s, work="record")
        return outcome

    def _write(self, batch: tuple[_Waiting, ...], last_header: Header | None, recorded_height: int) -> Written:
        """Take the snapshot of the block recorded last if it needs one, and write the blocks of ``batch``.

        A worker thread runs this. Errors are logged, and the result says how far the writing got.

        Args:
            batch: The blocks that wait to be recorded, in order. Without any, this only checks the store.
            last_header: The header of the block recorded last, if that block may still need a snapshot of its model.
            recorded_height: The height that the store must have reached. If it is lower, it has lost blocks.
        """
        num_written = 0
        try:
            stored_height = self._stores.blocks.height
            if stored_height < recorded_height:
                return Written(behind=True)
            needs_first_model = bool(batch) or recorded_height == 0
            if needs_first_model and not self._models.has_first():
                raise TransientError("no validator has the chain's first model now", RETRY_MS / 1000)

            if last_header is not None and last_header.height >= stored_height:
                self._take_snapshot(last_header, is_required=not batch)

            for waiting_block in batch:
                if not self._write_block(waiting_block, batch[-1].block.header, stored_height):
                    return Written(num_written, behind=True)
                num_written += 1
        except FlobcError as error:
            self._log_once(logging.WARNING, f"not recorded yet: {error}")
            if isinstance(error, StoreFullError):
                self._make_room()
            self._loop.metrics.add("flobc_job_failures_total", work="record")
            return Written(num_written)

        return Written(num_written, complete=True)

    def _write_block(self, waiting_block: _Waiting, newest_header: Header, stored_height: int) -> bool:
        """Write a block after its step and its state, unless the store has the block already.

        Args:
            waiting_block: The block with its encoded state.
            newest_header: The header of the last block in the same batch, whose model trainers need.
            stored_height: The store's height before this batch.

        Returns:
            False if the store lacks the block's parent.
        """
        blocks = self._stores.blocks
        header = waiting_block.block.header
        if waiting_block.parent is not None and waiting_block.parent.height > blocks.height:
            self._skip_to(waiting_block.parent)

        # Store the steps of the newest blocks, and make sure that the newest model can be served. This is also done
        # for the newest block that the store already has, because the store may have lost that block's model.
        if header.height >= stored_height:
            if header.height > newest_header.height - self._models.interval:
                self._models.add(header)
            if header.model == newest_header.model:
                self._models.require(header)
        if header.height <= stored_height:
            return True

        self._models.compare(waiting_block.block.certified_header)
        self._stores.states.put(header.state, waiting_block.state)
        if blocks.append(waiting_block.block):
            return True
        return blocks.height >= header.height  # another ledger may have appended the block first

    def _take_snapshot(self, header: Header, *, is_required: bool) -> None:
        """Store the whole model of a block if a snapshot is due, and then fetch the server optimiser's state for it.

        Validators may no longer have the model if newer blocks are waiting. So a missing model is an error only if the
        snapshot ``is_required``.
        """
        try:
            is_taken = self._models.take_snapshot_if_due(header)
        except TransientError as error:
            if is_required or isinstance(error, StoreFullError):
                raise
            return

        is_fetching = self._fetching is not None and self._fetching.is_alive()
        if is_taken and not is_fetching:
            # The optimiser's state is fetched on its own thread: it takes as long as many steps, and no block needs it.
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
        self._next_growth_ms = self._loop.scheduler.now_ms + GROW_MS

        interval_before = self._models.interval
        with suppress(TransientError):
            self._models.make_room()
        if self._models.interval < interval_before:
            logger.warning("The store is full; from now on it keeps only the newest %d models.", self._models.interval)
            return

        with suppress(TransientError):
            if self._drop_old_blocks():
                return

        self._log_once(
            logging.ERROR,
            "The store is full, although it keeps only one model. Blocks and trainers wait until Redis gets more "
            "memory.",
        )


class RedisMonitor:
    """Turns Redis's own statistics into metrics."""

    def __init__(self, meter: Meter) -> None:
        self._meter = meter
        self._evicted_keys: int | None = None

    def watch(self, redis: RedisClient, loop: EventLoop) -> None:
        """Poll the statistics on a worker, one request at a time."""

        def poll() -> None:
            try:
                self.take(redis.get_info())
            except FlobcError as error:
                logger.debug("Redis did not answer INFO: %s", error)
                self._meter.set("flobc_redis_up", 0)

        loop.repeat(poll)

    def take(self, info: dict[str, Any]) -> None:
        """Set the metrics from Redis's answer to INFO."""
        is_saved = all(info.get(name, "ok") == "ok" for name in ("aof_last_write_status", "rdb_last_bgsave_status"))
        self._meter.set("flobc_redis_up", 1)
        self._meter.set("flobc_redis_clients", int(info.get("connected_clients", 0)))
        self._meter.set("flobc_redis_persistence_ok", is_saved)

        # Evictions before this ledger's first poll are ignored, and a restarted Redis counts from 0 again.
        evicted_keys = int(info.get("evicted_keys", 0))
        increase = 0 if self._evicted_keys is None else max(0, evicted_keys - self._evicted_keys)
        self._meter.add("flobc_redis_evicted_keys_total", increase)
        self._evicted_keys = evicted_keys
