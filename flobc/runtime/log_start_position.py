"""Where a service starts to read the chain's log.

Theory of operation: a node continues from its own newest checkpoint. If it has none, it reads the log from the
beginning. If the beginning was deleted, it asks the validators for a checkpoint. Everything in a checkpoint is proved,
except its offset. So a node with a checkpoint from others does not act before it has certified the next block itself
(CHAIN-20).

If Kafka has lost the log, the node reads the new one from its first record. Validators write their last round to it,
from which every node continues (CHAIN-21).
"""

import hashlib
import logging
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import read_regular, write_atomically
from flobc.errors import DataError, RemoteProtocolError, TransientError, VerificationError
from flobc.ports.topics import Topic, is_same_topic
from flobc.protocol.consensus.state import ChainState, build_initial_state
from flobc.protocol.encoding import U32, U64, decode, encode
from flobc.protocol.genesis import Genesis
from flobc.protocol.roles.log_checkpoint import Checkpoint, resume
from flobc.protocol.roles.log_divergence import CHECKED_BLOCKS
from flobc.runtime.event_loop import EventLoop, Topics

INTERVAL_MS = 10_000
"""Shortest time between snapshots. After a restart, a service quickly reads ten seconds of the log again."""
MAX_BYTES = 1 << 28
RETRY_S = 1.0
READ_S = 10.0

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class StartPosition:
    """Where a node starts to read.

    Attributes:
        state: The chain's state before the record at ``offset``.
        offset: The offset of the next record in the log.
        peer_checkpoint: The checkpoint, if it came from another node. This node must then not act before it has
            certified the next block (``require_proof``).
        updates: Where a validator continues in the updates topic, by partition.
    """

    state: ChainState
    offset: int = 0
    peer_checkpoint: Checkpoint | None = None
    updates: Mapping[int, int] = field(default_factory=dict)

    def require_proof(self, state: ChainState) -> None:
        """Check the state after the node has read the whole log.

        Raises:
            DataError: If the log has no block after another node's checkpoint, so that its offset was wrong.
        """
        if self.peer_checkpoint is not None and state.height <= self.peer_checkpoint.height:
            raise DataError(
                f"The log does not continue at offset {self.offset}, which another node gave for block "
                f"{self.peer_checkpoint.height}; start this service again, so that it asks another node."
            )


Ask = Callable[[], Checkpoint | None]
"""Asks the validators for a recent checkpoint."""


def place_in_log(checkpoint: Checkpoint, log: Topic) -> Checkpoint | None:
    """Check a node's own checkpoint against the log as it is now, and return where the node can continue.

    This moves the log's read position.

    Returns:
        The checkpoint itself if the log still leads to it. A copy with offset 0 if the checkpoint is from an earlier
        log, so that the whole new log is read. None if this log has lost the checkpoint's records.

    Raises:
        TransientError: If Kafka is unreachable, or sends no record.
    """
    if not is_same_topic(checkpoint.log_id, log.topic_id):
        return replace(checkpoint, offset=0, log_id=log.topic_id)

    # The log has only partition 0, whose offset is 0 while it is empty.
    if checkpoint.offset > log.ends().get(0, 0):
        return None
    if not checkpoint.last_record or checkpoint.offset <= log.starts().get(0, 0):
        return checkpoint  # there is no record with which to compare it

    # A log that has lost its end may have grown again, so the record before the offset must still be the same.
    log.seek({0: checkpoint.offset - 1})
    while not (entries := log.read(READ_S)):
        if not log.is_receiving:
            raise TransientError(f"Kafka sent no record of the log for {READ_S:.0f} s; trying again.", RETRY_S)
    return checkpoint if hashlib.sha256(entries[0].value).digest() == checkpoint.last_record else None


def find_start(
    genesis: Genesis, log: Topic, own: Checkpoint | None, ask: Ask, *, asks_first: bool = False
) -> StartPosition:
    """Return where to start: at the node's own checkpoint, at the log's beginning, or at a validator's checkpoint.

    Args:
        genesis: The chain, against which checkpoints are verified.
        log: The chain's log, whose read position this may move.
        own: The node's own newest checkpoint, or None.
        ask: Returns a validator's newest checkpoint, or None.
        asks_first: Whether a node without a usable checkpoint prefers that of a validator to reading the whole log.

    Raises:
        TransientError: If the log has lost its beginning and no validator gives a valid checkpoint.
    """
    oldest_offset = log.starts().get(0, 0)
    start = None if own is None else _resume_own(genesis, log, oldest_offset, own)
    if start is not None:
        return start

    if oldest_offset == 0:  # the log still has its beginning
        if asks_first:
            with suppress(TransientError, DataError):
                start = _ask_for_start(genesis, log, oldest_offset, ask)
        return start or StartPosition(build_initial_state(genesis))

    start = _ask_for_start(genesis, log, oldest_offset, ask)
    if start is None:
        raise TransientError(
            f"The records of the log before offset {oldest_offset} were deleted, and no validator gives a "
            "checkpoint after it; trying again. If none has one, delete the log's topic, and the validators continue "
            "on a new one.",
            RETRY_S,
        )
    return start


def _resume_own(genesis: Genesis, log: Topic, oldest_offset: int, own_checkpoint: Checkpoint) -> StartPosition | None:
    """Return the start at the node's own checkpoint, or None if that is damaged or not within the log."""
    placed_checkpoint = place_in_log(own_checkpoint, log)
    if placed_checkpoint is not own_checkpoint:
        logger.warning(
            "Kafka no longer has the log that led to block %d; reading the log that it has now.", own_checkpoint.height
        )
    if placed_checkpoint is None or placed_checkpoint.offset < oldest_offset:
        return None

    try:
        return StartPosition(resume(genesis, placed_checkpoint), placed_checkpoint.offset)
    except VerificationError as error:
        logger.warning("This node's own checkpoint is damaged: %s", error)
        return None


def _ask_for_start(genesis: Genesis, log: Topic, oldest_offset: int, ask: Ask) -> StartPosition | None:
    """Return the start at a validator's checkpoint, or None if it gives none that is valid and within the log."""
    checkpoint = ask()
    if (
        checkpoint is None
        or checkpoint.log_id != log.topic_id
        or not oldest_offset <= checkpoint.offset <= log.ends().get(0, 0)
    ):
        return None

    try:
        start = StartPosition(resume(genesis, checkpoint), checkpoint.offset, peer_checkpoint=checkpoint)
    except VerificationError as error:
        logger.warning("ignored an invalid checkpoint: %s", error)
        return None

    logger.info("starting from another node's checkpoint of block %d", checkpoint.height)
    return start


@dataclass(frozen=True)
class Snapshot:
    """A validator's newest checkpoint, and the offsets from which to continue in the updates topic.

    ``updates_id`` shows whether these offsets are still valid (see ``Topic.topic_id``).
    """

    checkpoint: Checkpoint
    updates: dict[U32, U64]
    updates_id: bytes = b""


class Snapshots:
    """Keeps a validator's newest snapshot in one file. ``load`` and ``save`` run on the loop."""

    def __init__(self, path: Path, loop: EventLoop) -> None:
        self._path = path
        self._scheduler = loop.scheduler
        self._next_ms = 0
        self._newest: Snapshot | None = None
        # At most one is saved for each block, so one of these is from before the blocks that CHAIN-55 checks.
        self._recent: deque[Snapshot] = deque(maxlen=CHECKED_BLOCKS + 1)

    def get_checkpoint(self) -> Checkpoint | None:
        """Return the newest checkpoint, or None. Any thread may call this."""
        return None if self._newest is None else self._newest.checkpoint

    def load(self, chain: bytes) -> Snapshot | None:
        """Return this chain's snapshot, or None if it is missing or damaged."""
        try:
            data = read_regular(self._path, MAX_BYTES)
            snapshot = None if data is None else decode(Snapshot, data)
        except (DataError, RemoteProtocolError, OSError) as error:
            logger.warning("Cannot use the snapshot %s (%s); starting without it.", self._path, error)
            return None

        if snapshot is not None and snapshot.checkpoint.block.header.chain == chain:
            self._newest = snapshot
            self._recent.append(snapshot)
        return self._newest

    def save(self, snapshot: Snapshot) -> None:
        """Write a snapshot on a worker, unless the last one is recent."""
        now_ms = self._scheduler.now_ms
        if now_ms < self._next_ms:
            return

        self._next_ms = now_ms + INTERVAL_MS
        self._newest = snapshot
        self._recent.append(snapshot)
        self._scheduler.submit("snapshot", lambda: self._write(snapshot), duration_ms=0, done=lambda _: None)

    def roll_back(self, offset: int, log_start: int) -> None:
        """Make the next start read the log from ``offset`` or earlier, as far as the log still has these records.

        Call this after the loop has ended, so that no worker writes a newer snapshot.

        Args:
            offset: The first record that should be read again.
            log_start: The offset of the oldest record that the log still has.
        """
        usable_snapshots = [snapshot for snapshot in self._recent if snapshot.checkpoint.offset >= log_start]
        early_snapshots = [snapshot for snapshot in usable_snapshots if snapshot.checkpoint.offset <= offset]

        if early_snapshots:
            self._write(early_snapshots[-1])
        elif log_start == 0:  # without a snapshot, the next start reads the whole log
            self._path.unlink(missing_ok=True)
        elif usable_snapshots:  # the oldest one comes closest to ``offset``
            self._write(usable_snapshots[0])

    def _write(self, snapshot: Snapshot) -> None:
        try:
            write_atomically(self._path, [encode(snapshot)])
        except OSError as error:
            logger.warning("Cannot write the snapshot %s: %s", self._path, error)


def find_validator_start(
    genesis: Genesis, topics: Topics, snapshot: Snapshot | None, ask: Ask, key: bytes
) -> StartPosition:
    """Return where a validator starts in both topics.

    Args:
        genesis: The chain, against which checkpoints are verified.
        topics: The log and the updates topic.
        snapshot: The validator's own snapshot, or None.
        ask: Returns another validator's newest checkpoint, or None.
        key: The validator's public key.

    Raises:
        TransientError: If the log has lost its beginning and no validator gives a valid checkpoint.
    """
    own_checkpoint = None if snapshot is None else snapshot.checkpoint
    # A validator that is added to an old chain would take long to read its whole log.
    is_newcomer = own_checkpoint is None and key not in genesis.validators
    start = find_start(genesis, topics.log, own_checkpoint, ask, asks_first=is_newcomer)
    if snapshot is None or start.offset != snapshot.checkpoint.offset:
        return start

    # The snapshot's offsets in the updates topic are valid only if Kafka has not lost that topic since.
    is_same_updates_topic = is_same_topic(snapshot.updates_id, topics.updates.topic_id)
    return replace(start, updates=snapshot.updates if is_same_updates_topic else {})
