"""Append a ledger's blocks to its archive. Only what is there may be deleted (``pruning.py``).

Theory of operation: until a block is archived, it is in Redis and follows from Kafka's log. A thread writes the new
blocks as parts (``flobc/chain/archive.py``) when the ledger has started, whenever enough blocks have come together, and
when the chain stands still. Each time, the best model goes with them. If that fails, nothing more is deleted, so Redis
fills up and the chain waits.
"""

import logging
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass

from flobc.adapters.redis.stores import LedgerStores
from flobc.analysis.health import compute_stall_s
from flobc.chain.archive import PART_BLOCKS, archive_chain, find_tip
from flobc.chain.best_model import find_best
from flobc.chain.model_history import ModelHistory
from flobc.chain.readers import ChainReader
from flobc.chain.readers.kafka_log_and_payloads import TopicPayloads, read_topic
from flobc.errors import DataError, FlobcError, TransientError
from flobc.host.process_memory import FLOAT32_BYTES
from flobc.learning.task_api.task import Vector
from flobc.ports.object_store import ObjectStore
from flobc.ports.stores import Payload
from flobc.ports.topics import ReadableTopic, Topic
from flobc.protocol.best_model import BestModel
from flobc.protocol.blocks import Block
from flobc.protocol.genesis import Genesis
from flobc.protocol.roles.log_checkpoint import Checkpoint

POLL_S = 1.0
PAUSE_S = 30.0
"""The shortest time between two attempts, so that a fast chain with a short retention makes no flood of tiny parts."""
_USUAL_BLOCK_BYTES = 10_000

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class ArchiveSource:
    """What a ledger archives.

    Attributes:
        genesis: The chain.
        stores: The ledger's blocks, states and checkpoints.
        models: Its models.
        open_log: Opens the chain's log with its own read position.
        open_updates: Opens the updates topic, or is None if updates are not archived.
        study_proof: The content of the chain's ``study.json``, if it belongs to a study.
    """

    genesis: Genesis
    stores: LedgerStores
    models: ModelHistory
    open_log: Callable[[], Topic]
    open_updates: Callable[[], ReadableTopic] | None = None
    study_proof: bytes | None = None


def choose_part_blocks(genesis: Genesis, keep_blocks: int) -> int:
    """Return after how many new blocks a ledger archives.

    This is half of the kept blocks, so that they are archived well before they expire. But a part also holds models,
    so it waits until its blocks take about as much space as one.
    """
    blocks_per_model = FLOAT32_BYTES * genesis.model.size // _USUAL_BLOCK_BYTES
    return min(max(1, keep_blocks // 2, blocks_per_model), PART_BLOCKS) if keep_blocks else PART_BLOCKS


class Archiver:
    """Writes a ledger's archive, and says how far it reaches. Any thread may call the methods.

    Args:
        source: The ledger's chain.
        store: The archive. Several ledgers may share it.
        keep_blocks: How many of the newest blocks the ledger keeps; 0 means all.
        stopping: Ends the thread, and a part that is being written.
        on_issue: Called on the thread with the reason why archiving fails, and with None when it has succeeded.
    """

    def __init__(
        self,
        source: ArchiveSource,
        store: ObjectStore,
        keep_blocks: int,
        stopping: threading.Event,
        on_issue: Callable[[str | None], None] = lambda _: None,
    ) -> None:
        self._source = source
        self._store = store
        self._stopping = stopping
        self._on_issue = on_issue
        self._part_blocks = choose_part_blocks(source.genesis, keep_blocks)
        self._still_s = compute_stall_s(source.genesis.params)

        self._lock = threading.Lock()
        self._checked_height = 0
        self._thread = threading.Thread(target=self._run, name="flobc-archive", daemon=True)

    def start(self) -> None:
        """Start the thread. Call this when the ledger has read the log."""
        self._thread.start()

    def join(self, timeout_s: float) -> None:
        """Wait for the thread after ``stopping`` is set. A part that it does not finish leaves no trace."""
        if self._thread.is_alive():
            self._thread.join(timeout_s)

    def read_height(self) -> int:
        """Return the height up to which the archive has this chain's blocks now.

        Names alone could be those of another chain, and the archive may have lost parts since it was compared.

        Raises:
            FlobcError: If the archive cannot be listed.
        """
        tip = find_tip(self._store, self._source.stores.blocks.first)
        return 0 if tip is None else min(self._checked_height, tip.height)

    def read_end(self) -> tuple[Checkpoint | None, BestModel | None]:
        """Return the checkpoint of the newest archived block and the best model up to it, as far as there are any.

        Raises:
            FlobcError: If the archive cannot be read.
        """
        newest_part = find_tip(self._store)
        if newest_part is None:
            return None, None

        with closing(newest_part.open()) as part:
            if part.genesis != self._source.genesis:
                raise DataError(f"{part.name} belongs to another chain; give this ledger another FLOBC_ARCHIVE.")
            is_measured = part.read_kept_best() is not None or any(
                part.require_block(height).header.loss is not None for height in range(part.first + 1, part.height + 1)
            )
            return part.end, find_best(part) if is_measured else None

    def catch_up(self, height: int | None = None) -> None:
        """Archive the stored blocks up to a height; by default all.

        Raises:
            FlobcError: If the archive, Redis or Kafka fails, or the stored blocks are damaged.
        """
        blocks = self._source.stores.blocks
        with self._lock:
            height = blocks.height if height is None else height
            if height < blocks.first:
                return
            with closing(_StoredChain(self._source, height, self._stopping)) as chain:
                report = archive_chain(chain, self._store, payloads=self._source.open_updates is not None)
            self._checked_height = report.height

        if report.parts:
            logger.info("archived the blocks up to %d in %s", report.height, self._store.name)
        if report.lost:
            logger.warning("The archive lacks blocks %d to %d, which were gone.", report.lost[0], report.lost[-1])

    def _run(self) -> None:
        is_due_now = True  # at the start, Redis may have the only copy of the best model
        seen_height = 0
        seen_s = time.monotonic()
        pause_s = 0.0
        while not self._stopping.wait(pause_s):
            pause_s = POLL_S
            try:
                height = self._source.stores.blocks.height
            except FlobcError:  # the recorder reports what is wrong with Redis
                continue
            if height != seen_height:
                seen_height = height
                seen_s = time.monotonic()

            # Ledgers that share an archive choose the same heights, so that their parts replace each other.
            is_still = time.monotonic() - seen_s >= self._still_s
            due_height = height if is_due_now or is_still else height - height % self._part_blocks
            if is_due_now or due_height > self._checked_height:
                is_due_now = not self._try_to_catch_up(due_height)
                pause_s = PAUSE_S

    def _try_to_catch_up(self, height: int) -> bool:
        try:
            self.catch_up(height)
        except FlobcError as error:
            if not self._stopping.is_set():
                self._on_issue(f"{error} Until then, no block is deleted, and the chain stops when Redis is full.")
            return False
        self._on_issue(None)
        return True


class _StoredChain(ChainReader):
    """The blocks of a ledger's stores up to a height, with Kafka's log."""

    is_excerpt = True

    def __init__(self, source: ArchiveSource, height: int, stopping: threading.Event) -> None:
        super().__init__("this ledger's store", source.genesis, height, _find_oldest_checkpoint(source.stores))
        self.study_proof = source.study_proof
        self._source = source
        self._stopping = stopping

        self._connections = ExitStack()
        self._log = source.open_log()
        self._connections.callback(self._log.close, 0)
        self._payloads = None
        if source.open_updates is not None:
            self._payloads = self._connections.enter_context(closing(TopicPayloads(source.open_updates)))

    def block(self, height: int) -> Block | None:
        return self._source.stores.blocks.get(height)

    def state(self, digest: bytes) -> bytes | None:
        return self._source.stores.states.get(digest)

    def model(self, digest: bytes) -> Vector | None:
        return self._source.models.get(digest)

    def payload(self, update: bytes) -> Payload | None:
        return None if self._payloads is None else self._payloads.get(update)

    def read_kept_best(self) -> BestModel | None:
        return self._source.stores.index.get_best()

    def list_former_best(self) -> dict[int, bytes]:
        return self._source.stores.index.list_former_best()

    def get_log_id(self) -> bytes:
        return self._log.topic_id

    def get_log_start(self) -> int:
        return self._log.starts().get(0, 0)

    def records(self) -> Iterator[bytes]:
        return self.records_from(0 if self.checkpoint is None else self.checkpoint.offset)

    def records_from(self, offset: int) -> Iterator[bytes]:
        for record in read_topic(self._log, offset, self._log.ends().get(0, 0)):
            if self._stopping.is_set():
                raise TransientError("The ledger stops.", delay_s=0.0)
            yield record

    def _open_again(self) -> ChainReader:
        return _StoredChain(self._source, self._source.stores.blocks.height, self._stopping)

    def close(self) -> None:
        super().close()
        self._connections.close()


def _find_oldest_checkpoint(stores: LedgerStores) -> Checkpoint | None:
    """Return the checkpoint from which the stored blocks can be read, or None if they begin at the genesis."""
    first = stores.blocks.first
    if first <= 1:
        return None

    height = next((height for height in stores.checkpoints.list_heights() if height >= first), None)
    checkpoint = None if height is None else stores.checkpoints.get(height)
    if checkpoint is None:
        raise TransientError(f"The store begins at block {first} and has no checkpoint yet; wait for one.", POLL_S)
    return checkpoint
