"""Ballots: a validator's votes on many updates, with one byte for each (ROUND-20).

Theory of operation: the update headers of one batch are a *list*. Its digest covers their ids in their order. A
ballot names a list by this digest, and an update by its place in the list. So a vote means the same in every log: where
the list does not exist, the vote counts for nothing.
"""

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from flobc.protocol.consensus.state import PendingUpdate
from flobc.protocol.encoding import tagged
from flobc.protocol.messages import Ballot, UpdateHeader, Verdict, Vote, VoteBatch

MAX_LIST_LENGTH = 255
"""A list has at most this many updates, so that one byte can choose another verdict for each of them, or none."""
MAX_BALLOTS = 256
MAX_VOTES = 4096
"""An honest batch has at most this many votes on this many lists. It then fits into a record (WIRE-11)."""


def compute_list_digest(headers: Sequence[UpdateHeader]) -> bytes:
    """Return the digest by which ballots name the list of these updates."""
    return hashlib.sha256(tagged("UpdateList", b"".join(header.update_id for header in headers))).digest()


def pack_votes(
    pending: Mapping[bytes, PendingUpdate], headers: Sequence[UpdateHeader], votes: Iterable[Vote]
) -> tuple[Ballot, ...]:
    """Return the ballots of a batch, one for each list on which it votes.

    Args:
        pending: The updates that the log has listed, by id.
        headers: The updates that the batch itself lists.
        votes: The validator's votes. Each is on one of ``headers``, or on a pending update.
    """
    batch_list = compute_list_digest(headers)
    batch_places = {header.update_id: place for place, header in enumerate(headers)}

    votes_by_list: dict[bytes, dict[int, Vote]] = defaultdict(dict)
    for vote in votes:
        if vote.update in batch_places:
            votes_by_list[batch_list][batch_places[vote.update]] = vote
        else:
            pending_update = pending[vote.update]
            votes_by_list[pending_update.update_list][pending_update.place] = vote

    return tuple(_build_ballot(update_list, by_place) for update_list, by_place in votes_by_list.items())


def _build_ballot(update_list: bytes, votes: Mapping[int, Vote]) -> Ballot:
    """Return the ballot for one list of updates. ``votes`` are keyed by the update's index in that list.

    Each distinct verdict is stored once, and numbered from 1. Each update gets one byte: the number of its verdict, or
    0 if it has no vote.
    """
    verdict_numbers: dict[Verdict, int] = {}
    choices = bytearray(max(votes) + 1)
    for place, vote in votes.items():
        verdict = Verdict(vote.score, vote.fault, vote.elapsed_ms)
        choices[place] = verdict_numbers.setdefault(verdict, len(verdict_numbers) + 1)
    return Ballot(update_list, verdicts=tuple(verdict_numbers), choices=bytes(choices))


def unpack_votes(pending: Mapping[bytes, PendingUpdate], batch: VoteBatch) -> Iterator[tuple[bytes, Verdict]]:
    """Yield the id of each update that a batch votes on, with its verdict.

    The updates whose headers are in the batch itself come first, then the ``pending`` updates of earlier batches.
    """
    # If several ballots name the same list, the first counts. In reverse order, it overwrites the others.
    ballots = {ballot.update_list: ballot for ballot in reversed(batch.ballots)}

    own_ballot = ballots.pop(compute_list_digest(batch.headers), None)
    if own_ballot is not None:
        for place, header in enumerate(batch.headers):
            verdict = own_ballot.get_verdict(place)
            if verdict is not None:
                yield header.update_id, verdict

    if not ballots:
        return
    for update_id, pending_update in pending.items():
        ballot = ballots.get(pending_update.update_list)
        verdict = None if ballot is None else ballot.get_verdict(pending_update.place)
        if verdict is not None:
            yield update_id, verdict
