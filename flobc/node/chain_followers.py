"""Followers: how a node keeps its copy of the chain's state up to date.

Theory of operation: there are three ways to follow a chain. ``SharedLog`` is the only writer of its log, so a
record takes effect as soon as it is written. ``LiveFollower`` reads a log that other processes write too. Its own
records take effect when it reads them back from the log. ``LightFollower`` reads no log: it takes certified blocks from
a ledger, checks their certificates, and takes its own part of each block's core state. The first two apply every
record to the state and notify listeners.
"""

import os
from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Protocol

from flobc.errors import FlobcError, TransientError
from flobc.node.seeds import Durations
from flobc.ports.scheduler import Scheduler
from flobc.ports.stores import RecordLog
from flobc.ports.topics import LOG_KEY, Entry
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.consensus.state_machine import Step, take_record
from flobc.protocol.messages import Join, Presence, Record, get_record_type, read_record

DEFAULT_VOTE_DELAY_MS = 50


class Follower:
    """A node's copy of the chain's state, with a method to publish records."""

    state: ChainState
    vote_delay_ms: int | None = DEFAULT_VOTE_DELAY_MS
    """How long each validator has to list an update; None if all get the same updates at once (ROUND-21)."""

    def is_waiting(self, kind: type[Record], trainer: bytes = b"") -> bool:
        """Return whether this node has published a record of this kind that is not in the log yet.

        Publishing a second one would only make the log longer. Joins and Presences count for each ``trainer`` apart.
        """
        return False

    def publish(self, record: bytes) -> bool:
        """Send a record to the log. Return whether this changed the state at once."""
        raise NotImplementedError


@dataclass(frozen=True)
class Environment:
    """What a node gets from its driver, which is a service or a simulation.

    Attributes:
        follower: The node's copy of the chain's state.
        clock: Runs its jobs and timers.
        durations: How long each kind of work takes on a virtual clock.
        entropy: The node's masking key follows from it (MASK-2). Only simulations choose it, so that they can be
            repeated.
    """

    follower: Follower
    clock: Scheduler
    durations: Durations
    entropy: bytes = field(default_factory=lambda: os.urandom(32), repr=False)


class LogFollower(Follower):
    """Applies the records of a log to the chain's state, and tells its subscribers what each record did.

    Args:
        state: The state before the record at ``offset``.
        offset: The offset of the next record to apply.
        fold: Applies one record to a state. Simulations pass ``SharedLog.recall``, so that nodes share the result.

    Attributes:
        rejected: How many records were rejected, by the id of the rule that they broke.
    """

    def __init__(
        self, state: ChainState, offset: int = 0, fold: Callable[[ChainState, bytes], Step] = take_record
    ) -> None:
        self.state = state
        self.offset = offset
        self.rejected: Counter[str] = Counter()
        self._fold = fold
        self._refused: set[bytes] = set()  # own records that were rejected since the last block

        self._on_record: list[Callable[[Step], None]] = []
        self._on_refused: list[Callable[[Step], None]] = []
        self._on_commit: list[Callable[[ChainState], None]] = []
        self._on_recovery: list[Callable[[ChainState], None]] = []
        self._on_closed: list[Callable[[ChainState], None]] = []
        self._on_lost: list[Callable[[], None]] = []

    def subscribe(
        self,
        *,
        on_record: Callable[[Step], None] | None = None,
        on_refused: Callable[[Step], None] | None = None,
        on_commit: Callable[[ChainState], None] | None = None,
        on_recovery: Callable[[ChainState], None] | None = None,
        on_closed: Callable[[ChainState], None] | None = None,
        on_lost: Callable[[], None] | None = None,
    ) -> None:
        """Add listeners. Those of one event are called in the order in which they were added.

        Args:
            on_record: Called after each record that changed the state, before all other listeners.
            on_refused: Called after each record that was rejected.
            on_commit: Called after each certified block.
            on_recovery: Called after the log continued from a later round (CHAIN-21), before ``on_closed``.
            on_closed: Called after each round that closed.
            on_lost: Called when a published record was lost or rejected. Nodes must then derive their duties again.
        """
        if on_record is not None:
            self._on_record.append(on_record)
        if on_refused is not None:
            self._on_refused.append(on_refused)
        if on_commit is not None:
            self._on_commit.append(on_commit)
        if on_recovery is not None:
            self._on_recovery.append(on_recovery)
        if on_closed is not None:
            self._on_closed.append(on_closed)
        if on_lost is not None:
            self._on_lost.append(on_lost)

    def _take(self, record: bytes) -> Step:
        """Apply the next record, and call the listeners."""
        step = self._fold(self.state, record)
        self.state = step.after
        if step.broken is not None:
            self.rejected[step.broken.rule] += 1
            _notify(self._on_refused, step)
            return step

        _notify(self._on_record, step)
        if step.committed is not None:
            self._refused.clear()
            _notify(self._on_commit, self.state)
        if step.is_recovery:
            self._refused.clear()
            _notify(self._on_recovery, self.state)
        if step.closed is not None:
            _notify(self._on_closed, self.state)
        return step


def _notify[T](listeners: list[Callable[[T], None]], event: T) -> None:
    for listener in listeners:
        listener(event)


class SharedLog(LogFollower):
    """A log that only this process writes. A record takes effect as soon as it is written.

    Its validators receive each update at the same time. So none of them holds votes for which another one waits.

    Args:
        log: Stores the records. Those that it already has take effect with ``catch_up``.
        state: The state before the log's first record.
        remembers: Whether to keep the result of each record until ``forget`` is called. Nodes that read the log later
            get this result from ``recall`` and need not compute it again.
        on_append: Called with the offset and the bytes of each record, after the record was applied.
    """

    vote_delay_ms = None

    def __init__(
        self,
        log: RecordLog,
        state: ChainState,
        *,
        remembers: bool = False,
        on_append: Callable[[int, bytes], None] = lambda _offset, _record: None,
    ) -> None:
        super().__init__(state)
        self.size_bytes = 0
        self._log = log
        self.on_append = on_append

        self._remembers = remembers
        self._steps: dict[tuple[int, int], Step] = {}
        self._keys: deque[tuple[int, int]] = deque()
        # The log's records after its last block, which a resumed run repeats.
        self._records_to_repeat: deque[bytes] = deque()

    def publish(self, record: bytes) -> bool:
        """Append a record and return whether the state changed.

        A record that was rejected since the last block is not written again, because it would be rejected again.
        """
        return record not in self._refused and self.append(record)

    def append(self, record: bytes) -> bool:
        """Append a record, even if an equal one was rejected before. Return whether the state changed."""
        state_before = self.state
        if self._records_to_repeat and record != self._records_to_repeat[0]:
            # A resumed run differs from the first one here, so the rest of the log takes effect first.
            self._records_to_repeat.clear()
            self.catch_up()
            if self.state is not state_before:
                return True

        if self._records_to_repeat:  # the log has this record already
            self._records_to_repeat.popleft()
        else:
            if self._remembers:
                record = bytes(memoryview(record))  # a copy, because ``recall`` identifies records by ``id()``
            self._log.append(record)

        self._take_next(record)
        if self.state is state_before:
            self._refused.add(record)
        return self.state is not state_before

    def catch_up(self) -> None:
        """Apply all records of the log that were not applied yet."""
        for record in self._log.read(self.offset):
            self._take_next(record)

    def rewind_to_last_block(self) -> None:
        """Apply the log up to its last block, to resume a run from there.

        The log already contains records of the open round. If the resumed run publishes equal records, they are not
        written again. Before it publishes a different record, the rest of the log is applied.
        """
        state_at_last_block = self.state
        for record in self._log.read(self.offset):
            self._take_next(record)
            self._records_to_repeat.append(record)
            if self.state.height > state_at_last_block.height:
                state_at_last_block = self.state
                self._records_to_repeat.clear()

        self.state = state_at_last_block
        self.offset -= len(self._records_to_repeat)

    def recall(self, state: ChainState, record: bytes) -> Step:
        """Apply a record to ``state`` and return the step, like ``take_record``.

        If the log has kept the result for this record, reuse it.
        """
        return self._steps.get((id(state), id(record))) or take_record(state, record)

    def forget(self, offset: int) -> None:
        """Forget the results of all records before ``offset``. All nodes have already read these records."""
        while len(self._keys) > max(0, self.offset - offset):
            del self._steps[self._keys.popleft()]

    def _take_next(self, record: bytes) -> None:
        """Apply the record at ``self.offset``, keep its result for ``recall`` if wanted, and call ``on_append``."""
        offset = self.offset
        state_before = self.state
        self.offset += 1
        self.size_bytes += len(record)

        step = self._take(record)
        if self._remembers:
            key = (id(state_before), id(record))
            self._steps[key] = step
            self._keys.append(key)

        self.on_append(offset, record)


RESEND_MS = 5_000
"""If a node does not read an acknowledged record back within this time, it sends the record again.

Normally this takes much less time.
"""


class Appender(Protocol):
    """The part of a topic that appends records. ``append`` must not block, because it is called on the event loop."""

    def append(self, key: bytes, value: bytes) -> Future[None]:
        """Append a record. The future reports the outcome."""


_PER_TRAINER = (get_record_type(Join), get_record_type(Presence))
"""Many trainers start or stop at once, so their records do not wait for each other."""

_Subject = tuple[int, bytes]
"""The type of a record, and its trainer if the type is in ``_PER_TRAINER``."""


@dataclass(frozen=True)
class _Sent:
    """One attempt to publish a record. Its identity tells it from a later attempt with the same bytes."""

    record: bytes


def _get_subject(record: bytes) -> _Subject:
    message = read_record(record) if record[0] in _PER_TRAINER else None
    return record[0], message.trainer if isinstance(message, Join | Presence) else b""


class LiveFollower(LogFollower):
    """One process's view of a log that other processes write too. All methods run on the scheduler's loop.

    When this process starts, ``expect`` sets the log's end offset. ``caught_up`` is False until this process has read
    the log up to this offset. Until then the node must not act, because duties that follow from an old state may
    already be done.

    Args:
        log: Where to publish records. The caller reads the log, and passes its records to ``take``.
        state: The state before the record at ``offset``.
        scheduler: The loop to which the broker's answers are posted.
        offset: The offset of the next record to apply.
        fold: Applies one record to a state.
        choose_vote_delay_ms: Returns the ``vote_delay_ms`` for a state. It is asked again after each block.
        on_failure: Called with an error of the log that no retry can fix.
    """

    def __init__(
        self,
        log: Appender,
        state: ChainState,
        scheduler: Scheduler,
        offset: int = 0,
        fold: Callable[[ChainState, bytes], Step] = take_record,
        *,
        choose_vote_delay_ms: Callable[[ChainState], int] = lambda _: DEFAULT_VOTE_DELAY_MS,
        on_failure: Callable[[FlobcError], None] = lambda _: None,
    ) -> None:
        super().__init__(state, offset, fold)
        self._log = log
        self._scheduler = scheduler
        self._on_failure = on_failure
        self._sent: dict[_Subject, _Sent] = {}  # own records that were not read back yet
        self._end_offset: int | None = None

        self._choose_vote_delay_ms = choose_vote_delay_ms
        self._update_vote_delay(state)
        self.subscribe(on_commit=self._update_vote_delay)

    @property
    def caught_up(self) -> bool:
        """Whether this process has read all records that the log contained when the process started."""
        return self._end_offset is not None and self.offset >= self._end_offset

    def expect(self, ends: Mapping[int, int]) -> None:
        """Set the log's end offset at the start of this process. ``ends`` maps each partition to its end offset."""
        self._end_offset = ends.get(0, 0)  # the log has only partition 0

    def is_waiting(self, kind: type[Record], trainer: bytes = b"") -> bool:
        """Return whether this node published such a record and has not read it back from the log yet."""
        return (get_record_type(kind), trainer) in self._sent

    def count_waiting(self, kind: type[Record]) -> int:
        """Return how many records of this kind this node published and has not read back from the log yet."""
        return [code for code, _ in self._sent].count(get_record_type(kind))

    def publish(self, record: bytes) -> bool:
        """Send a record. This returns False, because the state changes only when the record is read back.

        A record that was rejected since the last block is not sent again, because it would be rejected again.
        """
        if record in self._refused:
            return False

        subject = _get_subject(record)
        sent = _Sent(record)
        self._sent[subject] = sent

        answer = self._log.append(LOG_KEY, record)
        answer.add_done_callback(lambda future: self._on_answer(subject, sent, future))
        return False

    def start_again(self, state: ChainState, offset: int) -> None:
        """Reset the state, because the log will be read again from this offset."""
        self.state = state
        self.offset = offset

    def take(self, entries: Iterable[Entry]) -> None:
        """Apply records in the order of the log.

        A record that this node has published is no longer awaited once it is read back. If the chain rejects it, the
        node's subscribers are told, so that they derive their duties again.
        """
        for entry in entries:
            self.offset = entry.offset + 1  # set first, because a listener may store it as the offset to resume from
            num_sent = len(self._sent)
            self._sent = {subject: sent for subject, sent in self._sent.items() if sent.record != entry.value}

            step = self._take(entry.value)
            is_own = len(self._sent) < num_sent
            if is_own and step.broken is not None:
                self._refused.add(entry.value)
                self._notify_lost()

    def _update_vote_delay(self, state: ChainState) -> None:
        self.vote_delay_ms = self._choose_vote_delay_ms(state)

    def _notify_lost(self) -> None:
        for listener in self._on_lost:
            listener()

    def _on_answer(self, subject: _Subject, sent: _Sent, future: Future[None]) -> None:
        """Handle the broker's answer to an appended record. This runs on the Kafka client's thread.

        An error that no retry can fix goes to ``on_failure``. In every case, a timer starts, after which the record
        counts as lost unless it has been read back. A record whose append failed may still be in the log. Sending it
        again is harmless, because the chain rejects a copy.
        """
        error = future.exception()
        if isinstance(error, FlobcError) and not isinstance(error, TransientError):
            failure = error
            self._scheduler.post(lambda: self._on_failure(failure))

        delay_ms = int(error.delay_s * 1000) if isinstance(error, TransientError) else RESEND_MS
        self._scheduler.post(lambda: self._scheduler.call_later(delay_ms, lambda: self._forget(subject, sent)))

    def _forget(self, subject: _Subject, sent: _Sent) -> None:
        """Stop waiting for a record that was not read back in time, so that the node publishes it again."""
        if self._sent.get(subject) is sent:
            del self._sent[subject]
            self._notify_lost()
