"""Check a node's reading of the log while the chain stands still, and say why it does (CHAIN-55, CHAIN-56).

``flobc/protocol/roles/log_divergence.py`` has the rules and their reasons. This module adds the timers.
"""

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial

from flobc.errors import LogLostError
from flobc.node.chain_followers import LiveFollower
from flobc.ports.scheduler import Scheduler
from flobc.ports.topics import Entry
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.consensus.state_machine import Step
from flobc.protocol.roles.log_divergence import (
    CHECKED_BLOCKS,
    Dissent,
    Reading,
    SplitSeals,
    advance_reading,
    find_split_seals,
    get_check_delay_ms,
    is_contradicted,
    note_rejected,
)

ReadAgain = Callable[[Reading, int, Callable[[Reading | None], None]], None]
"""Continues a reading with what the broker has now below an offset, and passes the result to a function on the loop.

The result is None if the first of these records were deleted as old.
"""
ENDED = "the chain has ended for good"
"""How the sentence about final split seals begins."""


class LogMonitor:
    """Passes the log's records to a follower, and reads them again if no block comes. The methods run on the loop.

    Args:
        follower: Gets the records. It must not get any in another way.
        scheduler: Runs the timers.
        read_again: Reads a part of the log a second time.
        on_mismatch: Called if that gives other records. The node must then start again, from a checkpoint that
            is not after ``first_checked_offset``.
        on_issue: Called with the reason why the node cannot continue, and with None when a block has come after all.

    Attributes:
        has_mismatch: Whether ``on_mismatch`` was called.
    """

    def __init__(
        self,
        follower: LiveFollower,
        scheduler: Scheduler,
        read_again: ReadAgain,
        *,
        on_mismatch: Callable[[LogLostError], None],
        on_issue: Callable[[str | None], None] = lambda _: None,
    ) -> None:
        self._follower = follower
        self._scheduler = scheduler
        self._read_again = read_again
        self._on_mismatch = on_mismatch
        self._on_issue = on_issue

        self.has_mismatch = False
        self._has_checked_dissent: bool = False
        self._issue: str | None = None
        self._is_reading_again = False
        self.start_again()

        follower.subscribe(
            on_refused=self._on_refused,
            on_commit=self._on_commit,
            on_recovery=lambda _: self._begin_height(),
            on_closed=self._on_closed,
        )
        self._on_timer()

    def start_again(self) -> None:
        """Reset the monitor to the follower's offset. Call this after the follower has started again."""
        self._reading = Reading(self._follower.offset)
        self._closed = self._reading  # the reading at which the last round closed
        # The readings at which the rounds of the newest blocks closed. A check begins at the oldest one.
        self._closings = deque([self._reading], maxlen=CHECKED_BLOCKS)
        self._begin_height()

    @property
    def first_checked_offset(self) -> int:
        """The offset at which a check begins."""
        return self._closings[0].offset

    def take(self, entries: Iterable[Entry]) -> None:
        """Pass records to the follower, in the order of the log."""
        for entry in entries:
            self._reading = advance_reading(self._reading, entry.offset, entry.value)
            self._follower.take([entry])

        # Dissent triggers at most one early check for each block, so that replayed records cannot cause more.
        if not self._has_checked_dissent and is_contradicted(self._follower.state, self._dissent):
            self._has_checked_dissent = self._check()

    def _begin_height(self) -> None:
        """Reset the dissent and the checks, and set the time by which the next block is expected."""
        self._dissent = Dissent()
        self._has_checked_dissent = False
        self._is_confirmed = False
        self._num_checks = 0
        self._check_at_ms = self._scheduler.now_ms + get_check_delay_ms(self._follower.state, num_checks=0)
        self._report()

    def _on_closed(self, _state: ChainState) -> None:
        self._closed = self._reading

    def _on_commit(self, _state: ChainState) -> None:
        self._closings.append(self._closed)
        self._begin_height()

    def _on_refused(self, step: Step) -> None:
        dissent = note_rejected(self._dissent, step)
        if dissent is not self._dissent:
            self._dissent = dissent
            self._report()

    def _on_timer(self) -> None:
        """Check the log if that is due, and set the timer again.

        One timer serves all heights, so that timers do not pile up on a fast chain.
        """
        now_ms = self._scheduler.now_ms
        state = self._follower.state
        if now_ms >= self._check_at_ms:
            if self._check():
                self._num_checks += 1
            self._check_at_ms = now_ms + get_check_delay_ms(state, self._num_checks)

        # A new block resets the delay, so the timer never waits longer than the first delay.
        first_delay_ms = get_check_delay_ms(state, num_checks=0)
        self._scheduler.call_later(min(self._check_at_ms - now_ms, first_delay_ms), self._on_timer)

    def _check(self) -> bool:
        """Start to read the newest records again, and return whether that was possible now."""
        if self._is_reading_again or not self._follower.caught_up:
            return False

        self._is_reading_again = True
        compare = partial(self._compare, self._closings[-1], self._reading)
        self._read_again(self._closings[0], self._reading.offset, compare)
        return True

    def _compare(self, last_closing: Reading, first: Reading, second: Reading | None) -> None:
        """Finish a check: confirm the first reading, or report that the second reading differs from it.

        Args:
            last_closing: The newest entry of ``_closings`` when the check began.
            first: The node's reading when the check began.
            second: The reading of the same records now, or None if the oldest of them were deleted.
        """
        self._is_reading_again = False
        if last_closing is not self._closings[-1]:  # a block has come meanwhile
            return

        if second is None and len(self._closings) > 1:  # ledgers have deleted the oldest round, so begin at the next
            self._closings.popleft()
            self._check()
            return

        if second == first:
            self._is_confirmed = True
            self._report()
            return

        self.has_mismatch = True
        self._on_mismatch(
            LogLostError(
                f"Kafka now has other records between the offsets {self.first_checked_offset} and {first.offset} of "
                "the log than it gave before, so this node's state after block "
                f"{self._follower.state.height} may be wrong."
            )
        )

    def _report(self) -> None:
        """Tell ``on_issue`` if the issue has changed. There is none until a second reading has confirmed the first."""
        issue = describe_dissent(self._follower.state, self._dissent) if self._is_confirmed else None
        if issue != self._issue:
            self._issue = issue
            self._on_issue(issue)


def describe_dissent(state: ChainState, dissent: Dissent) -> str | None:
    """Return why a node gets no next block, or None if the dissent does not explain it.

    Call this only after a second reading has confirmed the node's reading of the log.
    """
    split = find_split_seals(state, dissent)
    if split is not None:
        return describe_split_seals(split)
    if not is_contradicted(state, dissent):
        return None

    return (
        f"other validators sign blocks after {state.height} that do not follow from its log, so Kafka shows them other "
        "records; check that all nodes use the same Kafka. If this stays, move the chain to an empty log (`flobc docs "
        "reconfiguration`)."
    )


def describe_split_seals(split: SplitSeals) -> str:
    """Return what split seals mean for the chain, and what to do."""
    counts = " and ".join(map(str, split.counts))
    cause = f"Kafka has shown validators different logs, and they have sealed different blocks {split.height}"
    advice = "continue from its last certified model as a new chain (`flobc docs reconfiguration`)"
    if split.is_final:
        return (
            f"{ENDED} at block {split.height - 1}. {cause} ({counts} seals, but {split.quorum} must agree); {advice}."
        )
    return (
        f"the chain cannot continue on this log. {cause}, so this log's block cannot get {split.quorum} seals; move "
        f"the chain to an empty log, or {advice}."
    )
