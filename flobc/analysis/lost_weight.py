"""Find the trainers that get far less weight than their size would give, and why.

Theory of operation: an update's *due* share of a round's step follows from its trainer's size. Its real share is the
product of the due share and a few factors, all of which the block states. ``read_update_shares`` returns both shares,
and the factor that lowered the real one most. ``ShareHistory`` sums the shares over many rounds, because an honest
trainer's weight can dip in single ones. A round without the trainer's update does not count, and neither does anything
that lowers all shares alike, such as the backstop.

`flobc docs notices` has the measurements behind the thresholds.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from statistics import median_low
from typing import Literal, NamedTuple

from flobc.analysis.recent_rounds import FEWEST_BLOCKS, WINDOW
from flobc.protocol.blocks import FACTOR_ONE, Block, Body, Decision, Reason
from flobc.protocol.messages import Fault
from flobc.protocol.params import ChainParams, is_trust_by_evidence
from flobc.protocol.trust import Standing, WeightParams, count_sizes, get_agreed_sizes
from flobc.protocol.trust_policies import get_policy
from flobc.text.formatting import show_count

_RECENT_LIMIT = 1 / 3
"""A trainer has lost weight if it got less than this part of its due share in the last ``WINDOW`` blocks."""
_OVERALL_LIMIT = 1 / 2
"""The same for all blocks. The limit is higher, because chance evens out over many rounds."""

Cause = Literal["low_trust", "low_score", "fault", "duplicate", "shortened", "late", "rule"]
_REJECTIONS: dict[Reason, Cause] = {
    Reason.LOW_SCORE: "low_score",
    Reason.FAULT: "fault",
    Reason.DUPLICATE: "duplicate",
}
_FAULTS = {
    Fault.BAD_LENGTH: "payloads of the wrong length",
    Fault.BAD_ENCODING: "payloads that validators could not decode",
    Fault.NON_FINITE: "numbers that are not finite",
    Fault.OUT_OF_RANGE: "numbers outside the allowed range",
    Fault.NORM_MISMATCH: "updates whose headers state a false length",
    Fault.NORM_BOUND: "updates that are longer than the chain allows",
    Fault.BAD_KEYS: "updates whose keys validators could not use",
}


class UpdateShare(NamedTuple):
    """What one block did with a trainer's update. It can be cached as JSON.

    Attributes:
        due: The part of the step that the trainer's size would give, from 0 to 1.
        real: The part that it got. If the block takes no step, the part that it would have got.
        cause: What lowered ``real`` most.
        detail: The numbers with which ``_explain`` describes this cause.
        is_opposed: Whether the update was rejected with a negative score.
    """

    due: float
    real: float
    cause: Cause
    detail: tuple[int, ...]
    is_opposed: bool = False


@dataclass(frozen=True)
class LostWeight:
    """A trainer that got far less than its due share. Keys are in hexadecimal, so that it can be stored as JSON.

    Attributes:
        trainer: The trainer's key.
        first: The first round that was judged.
        last: The last one.
        kept: The part of its due share that it got in these rounds, from 0 to 1.
        cause: What cost it most weight.
        explanation: The same in words, as a clause that follows "because".
        has_ended: Whether the last ``WINDOW`` blocks alone would not show the loss.
        known_to_differ: The trainers to name with ``--known-to-differ``, or none if that would not help. The option
            replaces the chain's list, so these are this trainer and those that are named already.
    """

    trainer: str
    first: int
    last: int
    kept: float
    cause: Cause
    explanation: str
    has_ended: bool
    known_to_differ: tuple[str, ...]


def count_due_sizes(params: WeightParams, body: Body) -> dict[bytes, int]:
    """Return the size with which each trainer of a block counts (AGG-W2)."""
    agreed_sizes = get_agreed_sizes(params)
    standings = {
        header.trainer: Standing(1, header.num_examples, agreed_sizes.get(header.trainer, 0)) for header in body.headers
    }
    all_standings = list(standings.values())
    return dict(zip(standings, count_sizes(params, all_standings, all_standings), strict=True))


def read_update_shares(params: WeightParams, block: Block) -> dict[bytes, UpdateShare]:
    """Return the due and the real share of each trainer that has an update in a certified block."""
    body = block.body
    sizes = count_due_sizes(params, body)

    # A block without a step states no weights. Its last pass has them, or else no rule has treated updates differently.
    weights = []
    shares = []
    for index, decision in enumerate(body.decisions):
        if decision.is_held_back:
            weights.append(body.passes[-1].weights[index] if body.passes else sizes[decision.trainer])
            shares.append(weights[-1] * decision.discount * decision.clip / FACTOR_ONE**2)
        else:
            weights.append(decision.weight)
            shares.append(decision.share)

    # Of a trainer's updates, the one that competed for a share counts.
    ranking = sorted(range(len(shares)), key=lambda index: (shares[index], body.decisions[index].is_scored))
    indices = {body.decisions[index].trainer: index for index in ranking}

    # Only the differences between trainers change shares, so each factor is relative to its highest value in the block.
    factors = {
        key: _list_factors(body.decisions[index], weights[index], shares[index], sizes[key])
        for key, index in indices.items()
    }
    highest = {cause: max(own[cause] for own in factors.values()) or 1 for cause in next(iter(factors.values()), ())}

    total_size = sum(sizes.values())
    total_share = sum(shares) or 1
    update_shares = {}
    for key, index in indices.items():
        decision = body.decisions[index]
        relative_factors = {cause: factor / highest[cause] for cause, factor in factors[key].items()}
        cause = _REJECTIONS.get(decision.reason) or min(relative_factors, key=relative_factors.__getitem__)
        update_shares[key] = UpdateShare(
            due=sizes[key] / total_size,
            real=shares[index] / total_share,
            cause=cause,
            detail=_read_detail(body, index, cause, relative_factors["shortened"]),
            is_opposed=decision.is_rejected and decision.score < 0,
        )
    return update_shares


def _list_factors(decision: Decision, weight: int, share: float, size: int) -> dict[Cause, float]:
    """Return the factors whose product is an update's share per example, in any unit (AGG-W2, AGG-32)."""
    if not weight:
        return {"low_trust": 0, "shortened": 0, "late": 0, "rule": 0}
    return {
        "low_trust": weight / size,
        "shortened": decision.clip,
        "late": decision.discount,
        "rule": share / max(1, weight * decision.clip * decision.discount),
    }


def _read_detail(body: Body, index: int, cause: Cause, relative_clip: float) -> tuple[int, ...]:
    """Return the numbers with which ``_explain`` describes why the update at ``index`` lost weight."""
    decision = body.decisions[index]
    votes = body.votes[index].votes
    details: dict[Cause, tuple[int, ...]] = {
        "low_trust": (sum(vote.score < 0 for vote in votes), len(votes)),
        "fault": (int(decision.fault),),
        "shortened": (round(100 * relative_clip),),
        "late": (decision.staleness,),
    }
    return details.get(cause, ())


def _explain(cause: Cause, detail: tuple[int, ...]) -> str:
    """Return a cause and its typical detail as a clause that follows "because"."""
    match cause:
        case "low_trust":
            validators = show_count(detail[1], "validator")
            return f"scores lowered its trust: in a typical round, {detail[0]} of {validators} gave it a negative score"
        case "low_score":
            return "validators rejected them for their low scores"
        case "fault":
            return f"it sent {_FAULTS[Fault(detail[0])]}"
        case "duplicate":
            return "they were identical to other updates"
        case "shortened":
            return f"they were far longer than the others, and were typically shortened to {detail[0]}% of their length"
        case "late":
            return f"they typically arrived {show_count(detail[0], 'round')} late, and were discounted"
        case "rule":
            return "the aggregation rule left them out or lowered their weight"


@dataclass
class _ShareTotals:
    """One trainer's sums over some rounds: its shares, and by cause the lost share and how often each detail occurs."""

    first: int
    last: int = 0
    rounds: int = 0
    due: float = 0
    real: float = 0
    losses: dict[Cause, float] = field(default_factory=lambda: defaultdict(float))
    details: dict[Cause, Counter[tuple[int, ...]]] = field(default_factory=lambda: defaultdict(Counter))

    def add(self, height: int, update: UpdateShare) -> None:
        self.last = height
        self.rounds += 1
        self.due += update.due
        self.real += update.real
        if update.real < _OVERALL_LIMIT * update.due:  # rounds with a usual share say nothing about the cause
            self.losses[update.cause] += update.due - update.real
            self.details[update.cause][update.detail] += 1

    def is_below(self, limit: float) -> bool:
        """Return whether the trainer got less than ``limit`` of its due share, and lost that of several rounds."""
        kept = self.real / self.due
        return kept < limit and self.rounds * (1 - kept) >= FEWEST_BLOCKS


class _Probation(NamedTuple):
    """The used updates that a trainer on probation has had in a row, and the faulty update that began it, if any."""

    used: int
    fault: UpdateShare | None


class ShareHistory:
    """Sums the shares of the blocks that it was given, and says which trainers have lost weight."""

    def __init__(self) -> None:
        self._recent: deque[tuple[int, dict[bytes, UpdateShare]]] = deque(maxlen=WINDOW)
        self._overall: dict[bytes, _ShareTotals] = {}
        self._probations: dict[bytes, _Probation] = {}

    def add(self, params: ChainParams, height: int, updates: Mapping[bytes, UpdateShare]) -> None:
        """Add the result of ``read_update_shares`` for the next block, with the params that were in force for it."""
        # Blocks do not state who has joined. A trainer counts as a newcomer if the first updates were not its own.
        newcomers = updates.keys() - self._overall.keys() if self._overall else ()
        self._probations.update(dict.fromkeys(newcomers, _Probation(0, None)))

        rounds = 0 if get_policy(params.trust).divides_whole else params.trust.probation_rounds
        counted_updates = {key: self._apply_probation(key, update, rounds) for key, update in updates.items()}
        self._recent.append((height, counted_updates))
        _add_updates(self._overall, height, counted_updates)

    def _apply_probation(self, trainer: bytes, update: UpdateShare, rounds: int) -> UpdateShare:
        """Follow a trainer's probation of this many ``rounds`` (TRUST-21), and return its update as it counts.

        Probation lowers a weight as low scores do. A newcomer is due no more than it gets. After a fault, the fault is
        the cause.
        """
        if update.cause == "fault":
            self._probations[trainer] = _Probation(0, update)
            return update

        probation = self._probations.pop(trainer, None)
        if probation is None or probation.used >= rounds:
            return update
        self._probations[trainer] = probation._replace(used=probation.used + 1 if update.real else 0)

        if update.cause != "low_trust" or update.is_opposed:
            return update
        if probation.fault is None:
            return update._replace(real=max(update.real, update.due))
        return update._replace(cause="fault", detail=probation.fault.detail)

    def find_recent(self, params: ChainParams) -> dict[bytes, LostWeight]:
        """Return the trainers that lost weight in the last ``WINDOW`` blocks. ``params`` are the newest ones."""
        totals: dict[bytes, _ShareTotals] = {}
        for height, updates in self._recent:
            if height > self._recent[-1][0] - WINDOW:  # pruned blocks leave gaps
                _add_updates(totals, height, updates)
        return dict(_find_losses(params, totals, _RECENT_LIMIT, has_ended=False))

    def find_all(self, params: ChainParams) -> dict[bytes, LostWeight]:
        """Return ``find_recent``, and the other trainers that lost weight over all blocks."""
        return dict(_find_losses(params, self._overall, _OVERALL_LIMIT, has_ended=True)) | self.find_recent(params)


def _add_updates(totals: dict[bytes, _ShareTotals], height: int, updates: Mapping[bytes, UpdateShare]) -> None:
    for key, update in updates.items():
        if key not in totals:
            totals[key] = _ShareTotals(height)
        totals[key].add(height, update)


def _find_losses(
    params: ChainParams, totals: Mapping[bytes, _ShareTotals], limit: float, *, has_ended: bool
) -> Iterator[tuple[bytes, LostWeight]]:
    """Yield each trainer that got less than ``limit`` of its due share, with its main cause."""
    named_trainers = params.scoring.known_to_differ
    for key, own in sorted(totals.items()):
        if not own.is_below(limit):
            continue

        cause = max(own.losses, key=own.losses.__getitem__)
        can_be_named = is_trust_by_evidence(params) and key not in named_trainers
        naming_helps = can_be_named and cause in ("low_trust", "shortened")
        lost_weight = LostWeight(
            trainer=key.hex(),
            first=own.first,
            last=own.last,
            kept=own.real / own.due,
            cause=cause,
            explanation=_explain(cause, median_low(own.details[cause].elements())),
            has_ended=has_ended,
            known_to_differ=tuple(name.hex() for name in (*named_trainers, key)) if naming_helps else (),
        )
        yield key, lost_weight
