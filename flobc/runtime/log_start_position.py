"""Where a service starts to read the chain's log.

Theory of operation: a node continues from its own newest checkpoint. If it has none, it reads the log from the
beginning. If the beginning was deleted, it asks the validators for a checkpoint. Everything in a checkpoint is proved,
except its offset. So a node with a checkpoint from others does not act before it has certified the next block itself
(CHAIN-20).

If Kafka has lost the log, the node reads the new one from its first record. Validators write their last round to it,
from which every node continues (CHAIN-21).
"""

from __future__ import annotations

import hashlib
import logging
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
from flobc.runtime.event_loop import EventLoop, Topics

INTERVAL_MS = 10_000
"""Shortest time between snapshots. After a restart, a service quickly reads ten seconds of the log again."""
MAX_BYTES = 1 << 28
RETRY_S = 1.0
READ_S = 10.0

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class Start:
    """Where a node starts to read.

    Attributes:
        state: The chain's state before the record at ``offset``.
        offset: The offset of the next record in the log.
        given: The checkpoint, if it came from another node. The node must then not act before it has certified the
            next block (``require_proof``).
        updates: Where a validator continues in the updates topic, by partition.
    """

    state: ChainState
    offset: int = 0
    given: Checkpoint | None = None
    updates: Mapping[int, int] = field(default_factory=dict)

    def require_proof(self, state: ChainState) -> None:
        """Check the state after the node has read the whole log.

        Raises:
            DataError: If the log has no block after another node's checkpoint, so that its offset was wrong.
        """
        if self.given is not None and state.height <= self.given.height:
            raise DataError(
                f"The log does not continue at offset {self.offset}, which another node gave for block "
                f"{self.given.height}; start this service again, so that it asks another node."
            )


Ask = Callable[[], Checkpoint | None]
"""Asks the validators for a recent checkpoint."""


def place_in_log(checkpoint: Checkpoint, log: Topic) -> Checkpoint | None:
    """Return a node's own checkpoint with its offset in the log as it is now. This moves the log's read position.

    After a checkpoint of an earlier log, the whole new log is read. If this log has lost the checkpoint's records,
    return None.

    Raises:
        TransientError: If Kafka is unreachable, or sends no record.
    """
    if not is_same_topic(checkpoint.log_id, log.topic_id):
        return replace(checkpoint, offset=0, log_id=log.topic_id)
    if checkpoint.offset > log.ends().get(0, 0):
        return None
    if not checkpoint.last_record or checkpoint.offset <= log.starts().get(0, 0):
        return checkpoint

    # A log that has lost its end may have grown again, so the record before the offset must still be the same.
    log.seek({0: checkpoint.offset - 1})
    while not (entries := log.read(READ_S)):
        if not log.is_receiving:
            raise TransientError(f"Kafka sent no record of the log for {READ_S:.0f} s; trying again.", RETRY_S)
    return checkpoint if hashlib.sha256(entries[0].value).digest() == checkpoint.last_record else None


def find_start(genesis: Genesis, log: Topic, own: Checkpoint | None, ask: Ask, *, asks_first: bool = False) -> Start:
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
    oldest = log.starts().get(0, 0)
    start = None if own is None else _resume_own(genesis, log, oldest, own)
    if start is not None:
        return start

    if oldest == 0:
        if asks_first:
            with suppress(TransientError, DataError):
                start = _ask_for_start(genesis, log, oldest, ask)
        return start or Start(build_initial_state(genesis))

    start = _ask_for_start(genesis, log, oldest, ask)
    if start is None:
        raise TransientError(
            f"The records of the log before offset {oldest} were deleted, and no validator gives a checkpoint after "
            "it; trying again. If none has one, delete the log's topic, and the validators continue on a new one.",
            RETRY_S,
        )
    return start


def _resume_own(genesis: Genesis, log: Topic, oldest: int, own: Checkpoint) -> Start | None:
    """Return the start at the node's own checkpoint, or None if that is damaged or not within the log."""
    placed = place_in_log(own, log)
    if placed is not own:
        logger.warning("Kafka no longer has the log that led to block %d; reading the log that it has now.", own.height)
    if placed is None or placed.offset < oldest:
        return None

    try:
        return Start(resume(genesis, placed), placed.offset)
    except VerificationError as error:
        logger.warning("This node's own checkpoint is damaged: %s", error)
        return None


def _ask_for_start(genesis: Genesis, log: Topic, oldest: int, ask: Ask) -> Start | None:
    """Return the start at a validator's checkpoint, or None if it gives none that is valid and within the log."""
    answer = ask()
    if answer is None or answer.log_id != log.topic_id or not oldest <= answer.offset <= log.ends().get(0, 0):
        return None

    try:
        start = Start(resume(genesis, answer), answer.offset, given=answer)
    except VerificationError as error:
        logger.warning("ignored an invalid checkpoint: %s", error)
        return None

    logger.info("starting from another node's checkpoint of block %d", answer.height)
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
        return self._newest

    def save(self, snapshot: Snapshot) -> None:
        """Write a snapshot on a worker, unless the last one is recent."""
        now_ms = self._scheduler.now_ms
        if now_ms < self._next_ms:
            return

        self._next_ms = now_ms + INTERVAL_MS
        self._newest = snapshot
        self._scheduler.submit("snapshot", lambda: self._write(snapshot), 0, lambda _: None)

    def _write(self, snapshot: Snapshot) -> None:
        try:
            write_atomically(self._path, [encode(snapshot)])
        except OSError as error:
            logger.warning("Cannot write the snapshot %s: %s", self._path, error)


def find_validator_start(genesis: Genesis, topics: Topics, snapshot: Snapshot | None, ask: Ask, key: bytes) -> Start:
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
    own = None if snapshot is None else snapshot.checkpoint
    # A validator that is added to an old chain would take long to read its whole log.
    is_newcomer = own is None and key not in genesis.validators
    start = find_start(genesis, topics.log, own, ask, asks_first=is_newcomer)
    if snapshot is None or start.offset != snapshot.checkpoint.offset:
        return start

    is_same = is_same_topic(snapshot.updates_id, topics.updates.topic_id)
    return replace(start, updates=snapshot.updates if is_same else {})
