"""Where a service starts to read the chain's log.

Theory of operation: a node continues from its own newest checkpoint. If it has none, it reads the log from the
beginning. If the beginning was deleted, it asks the validators for a checkpoint. Everything in a checkpoint is proved,
except its offset. So a node with a checkpoint from others does not act before it has certified the next block itself
(CHAIN-20).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import read_regular, write_atomically
from flobc.errors import DataError, RemoteProtocolError, TransientError, VerificationError
from flobc.ports.topics import Topic, require_same_topic
from flobc.protocol.consensus.state import ChainState, build_initial_state
from flobc.protocol.encoding import U32, U64, decode, encode
from flobc.protocol.genesis import Genesis
from flobc.protocol.roles.log_checkpoint import Checkpoint, resume
from flobc.runtime.event_loop import EventLoop, Topics

INTERVAL_MS = 10_000
"""Shortest time between snapshots. After a restart, a service quickly reads ten seconds of the log again."""
MAX_BYTES = 1 << 28
RETRY_S = 1.0

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class Start:
    """A state of the chain, and the offset of the next record in the log.

    - ``given``: the checkpoint, if it came from another node. The node must not act before it has certified the next
      block (``require_proof``).
    - ``updates``: where a validator continues in the updates topic, by partition.
    """

    state: ChainState
    offset: int = 0
    given: Checkpoint | None = None
    updates: Mapping[int, int] = field(default_factory=dict)

    def require_proof(self, state: ChainState) -> None:
        """Check the state after the node has read the whole log. **Raises** DataError if the offset was wrong."""
        if self.given is not None and state.height <= self.given.height:
            raise DataError(
                f"The log does not continue at offset {self.offset}, which another node gave for block "
                f"{self.given.height}; start this service again, so that it asks another node."
            )


Ask = Callable[[], Checkpoint | None]
"""Asks the validators for a recent checkpoint."""


def find_start(genesis: Genesis, log: Topic, own: Checkpoint | None, ask: Ask) -> Start:
    """Return where to start. ``own`` is the node's own newest checkpoint, or None.

    **Raises** TransientError if the log has lost its beginning and no validator gives a valid checkpoint. **Raises**
    DataError if the log was replaced by another topic.
    """
    oldest = log.starts().get(0, 0)
    if own is not None:
        require_same_topic("of the chain's log", own.log_id, log.topic_id, forgets=False)
        end = log.ends().get(0, 0)
        if own.offset > end:
            raise DataError(
                f"The log ends at offset {end}, but this node has already read it up to offset {own.offset}: Kafka has "
                "lost its newest records. Restore them from a replica or a backup, or continue with a successor of the "
                "chain (flobc reconfigure --help)."
            )
        try:
            if own.offset >= oldest:
                return Start(resume(genesis, own), own.offset)
        except VerificationError as error:
            logger.warning("This node's own checkpoint is damaged: %s", error)
    if oldest == 0:
        return Start(build_initial_state(genesis))
    answer = ask()
    try:
        if answer is not None and answer.offset >= oldest and answer.log_id == log.topic_id:
            start = Start(resume(genesis, answer), answer.offset, answer)
            logger.info("starting from the checkpoint of block %d, because older records were deleted", answer.height)
            return start
    except VerificationError as error:
        logger.warning("ignored an invalid checkpoint: %s", error)
    raise TransientError(
        f"The records of the log before offset {oldest} were deleted, and no validator gives a checkpoint after it; "
        "trying again.",
        RETRY_S,
    )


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


def find_validator_start(genesis: Genesis, topics: Topics, snapshot: Snapshot | None, ask: Ask) -> Start:
    """Return where a validator starts in both topics. ``snapshot`` is its own. **Raises** like ``find_start``."""
    own = None if snapshot is None else snapshot.checkpoint
    start = find_start(genesis, topics.log, own, ask)
    if snapshot is None or start.offset != snapshot.checkpoint.offset:
        return start
    is_same = require_same_topic("of the updates", snapshot.updates_id, topics.updates.topic_id, forgets=True)
    return replace(start, updates=snapshot.updates if is_same else {})
