"""Which part of the chain a ledger's store and the log keep, and where a ledger starts to read.

Theory of operation: a ledger stores a checkpoint every few blocks. If it keeps only the newest blocks, the oldest
checkpoint marks the beginning. Blocks and states below it are deleted from the store, and the records before it from
the log. Each step is idempotent, and several ledgers may take it at the same time. A node that reads the log from its
beginning starts from that checkpoint.

Only archived blocks are deleted (``archiver.py``). So the log always has the records after the archive's end, and a
ledger that has lost its store continues from there without a gap.
"""

import logging
import threading
import time
from contextlib import suppress

from flobc.adapters.redis.stores import LedgerStores
from flobc.errors import DataError, FlobcError, TransientError, UsageError
from flobc.node.retention import PRUNING_STEPS
from flobc.ports.topics import Topic
from flobc.protocol.blocks import Header
from flobc.protocol.genesis import Genesis
from flobc.protocol.roles.log_checkpoint import Checkpoint
from flobc.runtime.log_start_position import Ask, StartPosition, find_start, place_in_log
from flobc_ledger.archiver import Archiver

SPACING = 128
"""Blocks between two checkpoints of a ledger that keeps all blocks. After a restart, it reads at most twice as many."""
MIN_AGE_S = 60.0
"""A ledger deletes no block or record that is younger.

Validators save a checkpoint every ten seconds. If all of them restart at once, the log must still contain the records
after these checkpoints. A Redis master that a failover has replaced accepts writes for about ten seconds, so this
age also keeps the records from which a ledger writes them again.
"""

logger = logging.getLogger(__name__)


class Pruner:
    """Bounds the blocks in a ledger's stores and the records in the log.

    ``find_start`` must run on the thread that reads ``log``. Any thread may call the other methods.

    Args:
        genesis: The chain, against which checkpoints are verified.
        stores: The ledger's blocks, states and checkpoints.
        log: The chain's log, whose old records are deleted with the old blocks.
        ask: Returns a validator's newest checkpoint, or None.
        keep_blocks: How many of the newest blocks to keep; 0 keeps all.
        archiver: Writes the ledger's archive. Without one, all blocks are kept.
    """

    def __init__(
        self,
        genesis: Genesis,
        stores: LedgerStores,
        log: Topic,
        ask: Ask,
        keep_blocks: int = 0,
        archiver: Archiver | None = None,
    ) -> None:
        self._genesis = genesis
        self._stores = stores
        self._log = log
        self._ask = ask
        self._keep_blocks = keep_blocks
        self._archiver = archiver
        self._keeps_all_blocks = keep_blocks == 0 or archiver is None
        self._spacing = SPACING if self._keeps_all_blocks else max(1, keep_blocks // PRUNING_STEPS)

        self._lock = threading.Lock()
        self._begun_s = time.monotonic()
        self._stored_s: dict[int, float] = {}

    def find_start(self) -> StartPosition:
        """Return where to read the log, so that no block is missing in the store.

        If the log no longer has the block after the store's newest one, the store begins again at the archive's end,
        or else after the gap.

        Raises:
            TransientError: If a server is unreachable, or no checkpoint within the log is available now.
            DataError: If there is such a gap, but this ledger keeps all blocks and has no archive.
        """
        blocks = self._stores.blocks
        self._place_checkpoints()

        stored_checkpoint = self._find_stored_checkpoint(blocks.height)
        stored_offset = 0 if stored_checkpoint is None else stored_checkpoint.offset
        archived_checkpoint = None
        archived_best = None
        if self._archiver is not None and stored_offset < self._log.starts().get(0, 0):
            archived_checkpoint, archived_best = self._archiver.read_end()

        start = find_start(self._genesis, self._log, archived_checkpoint or stored_checkpoint, self._ask)
        if start.state.height > blocks.height:
            self.skip_to(start.state.head.header)
        if archived_checkpoint is not None and archived_checkpoint.offset == start.offset:
            self._stores.checkpoints.put(archived_checkpoint)
        if archived_best is not None:  # later models are compared with it
            self._stores.index.put_best(archived_best)
        return start

    def skip_to(self, head: Header) -> None:
        """Delete all stored blocks, states and checkpoints, and let the store continue with the block after ``head``.

        This is needed when the log no longer has the records between the store's newest block and ``head``.

        Raises:
            DataError: If that would delete blocks of a ledger without an archive.
            FlobcError: If the stored blocks cannot be archived first.
        """
        blocks = self._stores.blocks
        if self._archiver is not None:
            self._archiver.catch_up()
        elif blocks.height > 0:
            raise DataError(
                f"The log no longer has the records after this ledger's newest block, {blocks.height}. Rebuild its "
                "store from another ledger (flobc ops rebuild-ledger), or archive its blocks and wipe it."
            )

        if blocks.height >= head.height:  # another ledger has done this meanwhile
            return

        logger.warning("The log no longer has blocks %d to %d; the store lacks them.", blocks.height + 1, head.height)
        self._drop_blocks_below(blocks.height + 1)
        for height in self._stores.checkpoints.list_heights():
            self._stores.checkpoints.drop(height)
        blocks.begin(head)

    def _place_checkpoints(self) -> None:
        """Correct or delete the stored checkpoints whose offsets belong to records that Kafka has lost (CHAIN-21)."""
        checkpoints = self._stores.checkpoints
        has_intact_newer_checkpoint = False
        for height in reversed(checkpoints.list_heights()):
            with suppress(DataError):
                checkpoint = checkpoints.get(height)
                # A log loses only records at its end. So once a checkpoint is intact, all older checkpoints of the same
                # log are intact too, and need no check.
                if checkpoint is None or (has_intact_newer_checkpoint and checkpoint.log_id == self._log.topic_id):
                    continue

                placed_checkpoint = place_in_log(checkpoint, self._log)
                has_intact_newer_checkpoint = has_intact_newer_checkpoint or placed_checkpoint is checkpoint
                if placed_checkpoint is None:
                    checkpoints.drop(height)
                elif placed_checkpoint is not checkpoint:
                    checkpoints.put(placed_checkpoint)

    def roll_back(self, offset: int) -> None:
        """Delete the checkpoints after ``offset``, except one with which a pruned store begins (CHAIN-55)."""
        checkpoints = self._stores.checkpoints
        heights = checkpoints.list_heights()
        for height in heights if self._stores.blocks.first <= 1 else heights[1:]:
            checkpoint = checkpoints.get(height)
            if checkpoint is not None and checkpoint.offset > offset:
                checkpoints.drop(height)

    def wants(self, height: int) -> bool:
        """Return whether to store the checkpoint at this height."""
        return height % self._spacing == 0

    def take(self, checkpoint: Checkpoint) -> None:
        """Store a checkpoint, and delete what is archived and older than ``keep_blocks``.

        Raises:
            FlobcError: If Redis, Kafka or the archive fails. The next checkpoint deletes what is left.
        """
        checkpoints = self._stores.checkpoints
        with self._lock, self._stores.in_order():
            checkpoints.put(checkpoint)
            self._stored_s[checkpoint.height] = time.monotonic()
            heights = checkpoints.list_heights()

            if self._keeps_all_blocks:  # all blocks stay, so checkpoints only shorten a restart
                # The newest two stay. If blocks were deleted earlier, readers need the oldest ones too.
                for height in heights[0 if self._stores.blocks.first <= 1 else READERS_MARGIN + 1 : -2]:
                    checkpoints.drop(height)
                    self._stored_s.pop(height, None)
                return

            newest_expired_height = checkpoint.height - self._keep_blocks
            expired_heights = [height for height in heights if height <= newest_expired_height and self._is_old(height)]
            archived_height = self._read_archived_height() if expired_heights else 0
            if archived_heights := [height for height in expired_heights if height <= archived_height]:
                self._begin_at(archived_heights[-1])

    def make_room(self) -> bool:
        """Delete the blocks before the second oldest checkpoint, because the store is full.

        Return False if nothing may be deleted: the ledger keeps all blocks, that checkpoint is missing or too young,
        or the blocks cannot be archived.
        """
        with self._lock:
            heights = [] if self._keeps_all_blocks else self._stores.checkpoints.list_heights()
            if len(heights) < 2 or not self._is_old(heights[1]):
                return False

            try:
                if self._archiver is not None and self._read_archived_height() < heights[1]:
                    self._archiver.catch_up()
                if self._read_archived_height() < heights[1]:
                    return False
            except FlobcError:  # the archiver's thread reports why
                return False

            logger.warning("The store is full; deleting the blocks before %d.", heights[1])
            self._begin_at(heights[1])
            return True

    def _read_archived_height(self) -> int:
        return 0 if self._archiver is None else self._archiver.read_height()

    def _is_old(self, height: int) -> bool:
        return time.monotonic() - self._stored_s.get(height, self._begun_s) >= MIN_AGE_S

    def _find_stored_checkpoint(self, newest_block_height: int) -> Checkpoint | None:
        """Return the newest checkpoint up to the store's newest block."""
        for height in reversed(self._stores.checkpoints.list_heights()):
            with suppress(DataError):
                checkpoint = self._stores.checkpoints.get(height) if height <= newest_block_height else None
                if checkpoint is not None:
                    return checkpoint
        return None

    def _begin_at(self, height: int) -> None:
        """Delete everything before the checkpoint at this height.

        The log's records are deleted last. So whenever the log lacks its beginning, the store lacks its first blocks
        too, and ``get_readers_checkpoint`` returns a checkpoint.
        """
        stores = self._stores
        checkpoint = self._stores.checkpoints.get(height)
        if checkpoint is None:  # another ledger has deleted it
            return

        for old_height in stores.checkpoints.list_heights():
            if old_height < height:
                stores.checkpoints.drop(old_height)
                self._stored_s.pop(old_height, None)

        self._drop_blocks_below(height)
        self._forget_records(checkpoint.offset)

    def _drop_blocks_below(self, height: int) -> None:
        """Delete all blocks below this height, with their states."""
        stores = self._stores
        for old_height in range(stores.blocks.first, height):
            block = None
            with suppress(DataError):
                block = stores.blocks.get(old_height)
            if block is not None:
                stores.states.drop(block.header.state)
            stores.blocks.drop(old_height)

    def _forget_records(self, offset: int) -> None:
        """Delete the log's records before ``offset``, if a validator can start after them.

        After an upgrade, validators may have no checkpoint yet. They then need the whole log.
        """
        validator_checkpoint = None
        with suppress(TransientError):
            validator_checkpoint = self._ask()
        if validator_checkpoint is None or validator_checkpoint.offset < offset:
            logger.warning("The log keeps its old records, because no validator has a newer checkpoint yet.")
            return

        try:
            self._log.forget({0: offset})
        except UsageError as error:
            logger.warning("This ledger cannot delete old records of the log: %s", error)


READERS_MARGIN = 2
"""How many of the oldest checkpoints readers do not get, because they may be deleted while a client reads."""


def get_readers_checkpoint(stores: LedgerStores) -> Checkpoint | None:
    """Return the checkpoint from which to read the chain, or None if the store has all blocks since the genesis."""
    if stores.blocks.first <= 1:
        return None

    heights = stores.checkpoints.list_heights()
    if not heights:
        return None
    return stores.checkpoints.get(heights[min(READERS_MARGIN, len(heights) - 1)])
