"""A validator's updates, from the arrival of their payloads until the log has its votes (ROUND-4, ROUND-5).

Unlike the rest of a role, the queue changes in place. A validator has an event for each update, so a copy or a search
at each event would take time with the square of their number. Only a change of the log's pending updates makes the
queue look at all of its own.
"""

import itertools
from collections.abc import Iterable

from flobc.protocol.consensus.state import ChainState, build_identity_key, build_round_view
from flobc.protocol.consensus.voting import is_base_open
from flobc.protocol.messages import UpdateHeader, Vote
from flobc.protocol.sync_schemes import decide, get_target

MAX_HEIGHTS_AHEAD = 16
"""A validator accepts updates whose base is at most this many heights above its own newest block.

The trainer can have read more of the log than the validator.
"""


def is_open(state: ChainState, header: UpdateHeader) -> bool:
    """Return whether validators can vote on a well-formed update now or soon (ROUND-4)."""
    if header.update_id in state.core.pending:
        return True
    if build_identity_key(header) in state.core.known:
        return False
    if header.base_height > state.core.height:
        return header.base_height <= state.core.height + MAX_HEIGHTS_AHEAD
    return is_base_open(state, header.trainer, header.base_height)


class UpdateQueue:
    """The updates with a complete payload. All attributes are by update id.

    Attributes:
        headers: All of them, in the order of their arrival.
        unscored: Those that wait for a scoring job.
        votes: The validator's votes.
        unlogged: The times in ms of the votes that the log lacks and can still count, oldest first. Call ``compare``
            before reading it.
        unlisted: The same, for the updates that the log lacks too.
    """

    def __init__(self) -> None:
        self.headers: dict[bytes, UpdateHeader] = {}
        self.unscored: dict[bytes, UpdateHeader] = {}
        self.votes: dict[bytes, Vote] = {}
        self.unlogged: dict[bytes, int] = {}
        self.unlisted: dict[bytes, int] = {}

        self._by_trainer: dict[bytes, dict[tuple[int, int], UpdateHeader]] = {}
        self._arrivals: dict[bytes, int] = {}
        self._counter = itertools.count()

        # What ``compare`` still has to look at, and the pending updates with which it compared all other votes.
        self._uncompared: dict[bytes, int] = {}
        self._compared_with: object = None
        self._unlisted_trainers: set[bytes] = set()

    def add(self, header: UpdateHeader) -> None:
        """Add an update whose identity is new."""
        update = header.update_id
        self.headers[update] = header
        self.unscored[update] = header
        self._arrivals[update] = next(self._counter)
        self._by_trainer.setdefault(header.trainer, {})[header.base_height, header.k] = header

    def get_updates_of(self, trainer: bytes) -> dict[tuple[int, int], UpdateHeader]:
        """Return a trainer's updates by (base height, k)."""
        return self._by_trainer.get(trainer, {})

    def start_scoring(self, updates: Iterable[bytes]) -> None:
        """Note that a job scores these updates."""
        for update in updates:
            del self.unscored[update]

    def score_again(self, updates: Iterable[bytes]) -> None:
        """Note that a job gave no vote on these updates."""
        self.unscored.update((update, self.headers[update]) for update in updates if update in self.headers)

    def add_votes(self, votes: Iterable[Vote], now_ms: int) -> None:
        """Add votes. One that comes after its update was dropped is ignored."""
        for vote in votes:
            if vote.update in self.headers:
                self.unscored.pop(vote.update, None)
                self.votes[vote.update] = vote
                self._uncompared[vote.update] = now_ms

    def vote_again(self) -> None:
        """Note that the log has lost all votes."""
        self._uncompared = dict.fromkeys(self.votes, 0)

    def compare(self, state: ChainState, validator: bytes) -> None:
        """Find the votes of ``validator`` that the log lacks, and record them in ``unlogged`` and ``unlisted``.

        Usually only new votes are compared with the log. If its pending updates have changed, so are all votes that
        it lacked before.
        """
        pending = state.core.pending
        if pending is not self._compared_with:  # states are immutable, so only another object can differ
            self._compared_with = pending
            self._uncompared = self.unlogged | self._uncompared
            self.unlogged = {}
            self.unlisted = {}
            self._unlisted_trainers = set()

        for update_id, voted_ms in self._uncompared.items():
            header = self.headers.get(update_id)
            if header is None:  # it was dropped meanwhile
                continue
            if update_id in pending:
                if validator not in pending[update_id].votes:
                    self.unlogged[update_id] = voted_ms
            elif is_open(state, header):
                self.unlogged[update_id] = voted_ms
                self.unlisted[update_id] = voted_ms
                self._unlisted_trainers.add(header.trainer)
        self._uncompared = {}

    def list_unlogged(self) -> list[Vote]:
        """Return the votes that the log lacks, in the order in which their payloads arrived."""
        return [self.votes[update] for update in sorted(self.unlogged, key=self._arrivals.__getitem__)]

    def completes_round(self, state: ChainState) -> bool:
        """Return whether the open round would close if all pending and all ``unlisted`` updates were decided."""
        sync = state.params.sync
        if len(state.core.pending) + len(self.unlisted) < sync.min_updates:
            return False

        # First compare an upper bound of the finished trainers with the number that the round waits for. Most calls end
        # here, without looking at each update.
        listed_view = state.listed_view
        target = get_target(sync, listed_view)
        max_finished = len(listed_view.decided_trainers) + len(self._unlisted_trainers)
        if listed_view.active and (target is None or max_finished < target):
            return False

        headers = [pending_update.header for pending_update in state.core.pending.values()]
        headers += [self.headers[update] for update in self.unlisted]
        return decide(sync, build_round_view(state, headers)) is not None

    def drop_closed(self, state: ChainState) -> None:
        """Drop the updates that no open or future round can use."""
        closed_headers = [header for header in self.headers.values() if not is_open(state, header)]
        for header in closed_headers:
            update_id = header.update_id
            del self.headers[update_id]
            del self._arrivals[update_id]
            del self._by_trainer[header.trainer][header.base_height, header.k]
            self.unscored.pop(update_id, None)
            self.votes.pop(update_id, None)

        # Make the next ``compare`` check all unlogged votes again.
        self._compared_with = None
