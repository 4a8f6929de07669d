"""Keep the round that this validator sealed last, and write it to a log that has lost it (CHAIN-21, CHAIN-22).

Theory of operation: the round is stored durably before its seal, and again with its certificate. After a start, the
validator reads the whole log. If the log does not lead to the stored round, Kafka has lost records, or the validator
was moved to another Kafka. The validator then writes the round to the log, and does nothing else until it has read the
round back.
"""

import logging
from concurrent.futures import Future
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import read_regular, write_atomically
from flobc.errors import DataError, FlobcError, LocalProtocolError, RemoteProtocolError, TransientError
from flobc.node.chain_followers import Appender, LiveFollower
from flobc.ports.stores import SealStore
from flobc.ports.topics import LOG_KEY
from flobc.protocol.blocks import compute_header_digest
from flobc.protocol.consensus.log_recovery import (
    MAX_PIECES,
    PIECE_BYTES,
    LockedRound,
    build_recovery_records,
    is_behind,
)
from flobc.protocol.consensus.state_machine import Step
from flobc.protocol.encoding import decode, encode
from flobc.protocol.identity import Identity
from flobc.protocol.messages import Seal, encode_record
from flobc.protocol.roles.log_checkpoint import LockKeeper
from flobc.runtime.event_loop import EventLoop

RESEND_MS = 10_000
"""The round is written again if it was not read back within this time after Kafka's answer."""

logger = logging.getLogger(__name__)


class LogRecovery:
    """A ``SealStore`` that also keeps the sealed round in a file. The methods run on the loop.

    Args:
        path: The file of the round.
        seals: Stores the seal itself.
        identity: The validator's key, which signs the pieces of a round that is written to the log.
        follower: Shows how far the log leads.
        log: Where a lost round is written.
        loop: Is stopped if the log refuses the round for good.

    Raises:
        DataError: If the file is damaged.
    """

    def __init__(
        self, path: Path, seals: SealStore, identity: Identity, follower: LiveFollower, log: Appender, loop: EventLoop
    ) -> None:
        self._path = path
        self._seals = seals
        self._identity = identity
        self._follower = follower
        self._log = log
        self._loop = loop

        self._to_restore = _load_round(path, follower.state.chain)
        self._stored_progress = (0, True) if self._to_restore is None else self._to_restore.progress
        self._stored_header = None if self._to_restore is None else compute_header_digest(self._to_restore.header)
        self._keeper = LockKeeper(follower.state)
        self._is_writing = False

    def on_record(self, step: Step) -> None:
        """Collect the parts of the round that is being locked. Call this for each record that changes the state."""
        self._keeper.take(step)

    def save(self, seal: Seal) -> None:
        """Store the locked round, and then its seal.

        Raises:
            OSError: If the disk does not take one of them.
            LocalProtocolError: If the seal is not of the locked round, or contradicts an earlier seal (ROUND-15).
        """
        locked_height, _ = self._keeper.progress
        if locked_height != seal.height:
            raise LocalProtocolError("CHAIN-22", "a seal of the locked round", f"one of height {seal.height}")

        if self._stored_progress == self._keeper.progress and self._stored_header != seal.header:
            # After a lost log, the stored round may be an abandoned one of this height, which was never sealed here.
            self._store()
        self.store_newest()

        self._seals.save(seal)

    def store_newest(self) -> None:
        """Store the newest locked round, or its certificate, if that is new.

        Raises:
            OSError: If the disk does not take it.
        """
        if self._keeper.progress > self._stored_progress:
            self._store()

    def _store(self) -> None:
        """Write the newest locked round to the file, if there is one and this validator is among its ``senders``."""
        locked_round = self._keeper.build()
        if locked_round is None:
            return

        if self._identity.public_key in locked_round.senders:
            write_atomically(self._path, [encode(locked_round)])
        self._stored_progress = locked_round.progress
        self._stored_header = compute_header_digest(locked_round.header)

    def load(self, validator: bytes) -> Seal | None:
        """Return the validator's last seal, or None."""
        return self._seals.load(validator)

    def restore_log(self) -> bool:
        """Return whether the log leads to the round from before this start. If not, write the round to it.

        The follower must have read the log to its end.
        """
        locked_round = self._to_restore
        if locked_round is None or not is_behind(self._follower.state, locked_round):
            self._to_restore = None
            return True

        if not self._is_writing:
            self._is_writing = True
            self._write_to_log(locked_round)
        return False

    def _write_to_log(self, locked_round: LockedRound) -> None:
        """Append a stored round to the log: its proofs and pieces, the readys that locked it, and any seals.

        This is needed if Kafka has lost records, or if the validator now uses a different Kafka cluster.
        """
        logger.warning(
            "The log does not lead to block %d, which this validator has stored, so Kafka has lost records or is "
            "another one. Writing that block's round to this log; the chain continues here when a quorum of "
            "validators uses it.",
            locked_round.header.height,
        )

        # The records keep their order, so the last answer marks the end of this attempt. If any record is lost, the log
        # still lacks the round, and ``restore_log`` writes all of them again.
        records = build_recovery_records(self._identity, locked_round)
        answers = [self._log.append(LOG_KEY, encode_record(record)) for record in records]
        answers[-1].add_done_callback(self._on_answer)

    def _on_answer(self, answer: Future[None]) -> None:
        """Handle Kafka's answer, on the client's thread."""
        scheduler = self._loop.scheduler
        error = answer.exception()
        if isinstance(error, FlobcError) and not isinstance(error, TransientError):
            self._loop.fail(error)
        scheduler.post(lambda: scheduler.call_later(RESEND_MS, self._allow_writing))

    def _allow_writing(self) -> None:
        self._is_writing = False


def _load_round(path: Path, chain_id: bytes) -> LockedRound | None:
    """Return the round in the file, or None if there is no file or the round belongs to another chain."""
    data = read_regular(path, MAX_PIECES * PIECE_BYTES)
    try:
        locked_round = None if data is None else decode(LockedRound, data)
    except RemoteProtocolError as error:
        raise DataError(
            f"The file {path} is damaged ({error}); delete it if Kafka still has the chain's log."
        ) from error
    return locked_round if locked_round is not None and locked_round.header.chain == chain_id else None
