"""Find the trainers that get far less weight than their size would give, and why.

Theory of operation: an update's *due* share of a round's step follows from its trainer's size. Its real share is the
product of the due share and a few factors, all of which the block states. ``read_update_shares`` returns both shares,
and the factor that lowered the real one most. ``ShareHistory`` sums the shares over ``WINDOW`` rounds, because an
honest trainer's weight can dip in single ones. A round without the trainer's update does not count, and neither does
anything that lowers all shares alike, such as the backstop.

A single dip counts if the model *needs* the trainer. If scores halve a weight, the block has the validators' losses of
both models (JOINT-2), and so shows whether that made the model worse. The chain does not act on this, because attackers
can make each other needed.

`flobc docs notices` has the thresholds.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from statistics import median_low
from typing import Literal, NamedTuple

from flobc.analysis.recent_rounds import FEWEST_BLOCKS, WINDOW
from flobc.protocol.blocks import FACTOR_ONE, Block, Body, Decision, Reason
from flobc.protocol.joint_scoring import read_loss
from flobc.protocol.messages import Fault, Measurement
from flobc.protocol.params import ChainParams, is_trust_by_evidence
from flobc.protocol.trust import Standing, WeightParams, count_sizes, get_agreed_sizes
from flobc.protocol.trust_policies import get_policy
from flobc.text.formatting import show_count

_LIMIT = 1 / 3
"""A trainer has lost weight if it got less than this part of its due share in ``WINDOW`` blocks.

Trainers with few classes often get only half of theirs, and the other trainers with these classes make up for it.
"""
_SITE_LIMIT = 0.6
"""The same for a site, whose data no other trainer has. Unusual sites that lost five points kept less."""
_CLEAR_RISE = 0.02
"""A clear rise, as a part of a constant answer's loss. Without a class's only trainer, the loss rises by about 0.05."""

Cause = Literal["low_trust", "low_score", "fault", "shortened", "late", "rule"]
_FACTOR_CAUSES: tuple[Cause, ...] = ("low_trust", "shortened", "late", "rule")
"""The causes that lower a share by a factor. The others reject an update."""
_REJECTIONS: dict[Reason, Cause] = {Reason.LOW_SCORE: "low_score", Reason.FAULT: "fault"}
_FAULTS = {
    Fault.BAD_LENGTH: "payloads of the wrong length",
    Fault.BAD_ENCODING: "payloads that validators could not decode",
    Fault.NON_FINITE: "numbers that are not finite",
    Fault.OUT_OF_RANGE: "numbers outside the allowed range",
    Fault.NORM_MISMATCH: "updates whose headers state a false length",
    Fault.NORM_BOUND: "updates that are longer than the chain allows",
    Fault.BAD_KEYS: "updates whose keys validators could not use",
}
_NEEDED = "scores lowered its trust, although the model became worse without it: the others may lack its kind of data"


class UpdateShare(NamedTuple):
    """What one block did with a trainer's update. It can be cached as JSON.

    Attributes:
        due: The part of the step that the trainer's size would give, from 0 to 1.
        real: The part that it got. If the block takes no step, the part that it would have got.
        cause: What lowered ``real`` most.
        detail: The numbers with which ``_explain`` describes this cause.
        is_opposed: Whether the update was rejected with a negative score.
        is_needed: Whether scores halved its weight within the round, and the model became clearly worse.
    """

    due: float
    real: float
    cause: Cause
    detail: tuple[int, ...]
    is_opposed: bool = False
    is_needed: bool = False


@dataclass(frozen=True)
class LostWeight:
    """A trainer that got too little of its due share. Keys are in hexadecimal, so that it can be stored as JSON.

    Attributes:
        trainer: The trainer's key.
        first: The first round that was judged.
        last: The last one.
        kept: The part of its due share that it got in these rounds, from 0 to 1.
        cause: What cost it most weight.
        explanation: The same in words, as a clause that follows "because".
        has_ended: Whether the trainer has regained its weight since.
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


@dataclass(frozen=True)
class _WeightedUpdate:
    """The decision at ``index`` of a block, with the update's weight and share. The share has an arbitrary unit."""

    index: int
    decision: Decision
    weight: int
    share: float


def count_due_sizes(params: WeightParams, body: Body) -> dict[bytes, int]:
    """Return the size with which each trainer of a block counts (AGG-W2)."""
    agreed_sizes = get_agreed_sizes(params)
    standing_by_trainer = {
        header.trainer: Standing(trust=1, num_examples=header.num_examples, agreed=agreed_sizes.get(header.trainer, 0))
        for header in body.headers
    }

    standings = list(standing_by_trainer.values())
    sizes = count_sizes(params, standings, active=standings)
    return dict(zip(standing_by_trainer, sizes, strict=True))


def read_update_shares(params: WeightParams, block: Block) -> dict[bytes, UpdateShare]:
    """Return the due and the real share of each trainer that has an update in a certified block."""
    body = block.body
    sizes = count_due_sizes(params, body)
    all_updates = [_read_weighted_update(body, index, sizes) for index in range(len(body.decisions))]

    # If a trainer has several updates, the one that competed for a share counts. It is the last one in this order.
    ranking = sorted(all_updates, key=lambda update: (update.share, update.decision.is_scored))
    updates = {update.decision.trainer: update for update in ranking}

    factors_by_trainer = _compute_relative_factors(updates, sizes)
    needed_indices = _find_needed(body)
    total_size = sum(sizes.values())
    total_share = sum(update.share for update in all_updates) or 1

    update_shares = {}
    for trainer, update in updates.items():
        decision = update.decision
        factors = factors_by_trainer[trainer]
        cause_of_lowest_factor = min(factors, key=factors.__getitem__)
        cause = _REJECTIONS.get(decision.reason, cause_of_lowest_factor)

        update_shares[trainer] = UpdateShare(
            due=sizes[trainer] / total_size,
            real=update.share / total_share,
            cause=cause,
            detail=_read_detail(body, update.index, cause, factors["shortened"]),
            is_opposed=decision.is_rejected and decision.score < 0,
            is_needed=update.index in needed_indices,
        )
    return update_shares


def _read_weighted_update(body: Body, index: int, sizes: Mapping[bytes, int]) -> _WeightedUpdate:
    """Return an update's weight and share. If the block takes no step, return those that it would have got."""
    decision = body.decisions[index]
    if not decision.is_held_back:
        return _WeightedUpdate(index, decision, decision.weight, decision.share)

    # A block without a step states no weights, but its last scoring pass does. Without a pass, the size stands in.
    weight = body.passes[-1].weights[index] if body.passes else sizes[decision.trainer]
    share = weight * decision.discount * decision.clip / FACTOR_ONE**2
    return _WeightedUpdate(index, decision, weight, share)


def _compute_relative_factors(
    updates: Mapping[bytes, _WeightedUpdate], sizes: Mapping[bytes, int]
) -> dict[bytes, dict[Cause, float]]:
    """Return each trainer's factors, divided by their highest values in the block.

    A factor that is equally low for all trainers changes no share, so it must not appear as a cause.
    """
    factors_by_trainer = {trainer: _list_factors(update, sizes[trainer]) for trainer, update in updates.items()}

    for cause in _FACTOR_CAUSES:
        highest = max((factors[cause] for factors in factors_by_trainer.values()), default=0) or 1
        for factors in factors_by_trainer.values():
            factors[cause] /= highest
    return factors_by_trainer


def _find_needed(body: Body) -> set[int]:
    """Return the indices of the updates whose weight the first pass halved, if the model became clearly worse."""
    if len(body.passes) < 2:
        return set()

    first, second = body.passes[:2]
    rises = [
        _compute_rise(first.measurements[validator], measurement)
        for validator, measurement in second.measurements.items()
        if validator in first.measurements
    ]
    if median_low(rises) < _CLEAR_RISE:  # never empty, because the quorums of the two passes share a validator
        return set()
    return {index for index, weight in enumerate(second.weights) if 2 * weight < first.weights[index]}


def _compute_rise(first: Measurement, second: Measurement) -> float:
    """Return how much worse a validator finds the second pass's model than both the parent and the first pass's model.

    The result is a part of the loss of a constant answer, or 0 if that loss is 0.
    """
    constant_loss = abs(read_loss(second.constant))
    if not constant_loss:
        return 0

    # Like the backstop, prefer the losses on the shard that common examples have filled.
    parent_loss, first_loss = map(read_loss, first.filled_losses or (first.parent, first.model))
    _, second_loss = map(read_loss, second.filled_losses or (second.parent, second.model))
    return (second_loss - max(parent_loss, first_loss)) / constant_loss


def _list_factors(update: _WeightedUpdate, size: int) -> dict[Cause, float]:
    """Return the factors whose product is an update's share per example, in any unit (AGG-W2, AGG-32)."""
    if not update.weight:
        return dict.fromkeys(_FACTOR_CAUSES, 0)

    decision = update.decision
    return {
        "low_trust": update.weight / size,
        "shortened": decision.clip,
        "late": decision.discount,
        "rule": update.share / max(1, update.weight * decision.clip * decision.discount),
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


def _explain(params: ChainParams, cause: Cause, detail: tuple[int, ...]) -> str:
    """Return a cause and its typical detail as a clause that follows "because"."""
    match cause:
        case "low_trust" if get_policy(params.trust).credit is None:  # a plug-in may ignore the scores
            return f"the trust policy {params.trust.policy} gave it less trust than others"
        case "low_trust":
            num_negative, num_votes = detail
            votes = f"{num_negative} of {show_count(num_votes, 'validator')}"
            return f"scores lowered its trust: in a typical round, {votes} gave it a negative score"
        case "low_score":
            return "validators rejected them for their low scores"
        case "fault":
            return f"it sent {_FAULTS[Fault(detail[0])]}"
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
    is_needed: bool = False
    losses: dict[Cause, float] = field(default_factory=lambda: defaultdict(float))
    details: dict[Cause, Counter[tuple[int, ...]]] = field(default_factory=lambda: defaultdict(Counter))

    def add(self, height: int, update: UpdateShare) -> None:
        """Add the trainer's update in the block at this height."""
        self.last = height
        self.rounds += 1
        self.due += update.due
        self.real += update.real

        if update.real < _SITE_LIMIT * update.due:  # rounds with a usual share say nothing about the cause
            self.losses[update.cause] += update.due - update.real
            self.details[update.cause][update.detail] += 1
            self.is_needed |= update.is_needed

    @property
    def kept(self) -> float:
        return self.real / self.due

    @property
    def lost_rounds(self) -> float:
        """The lost weight, in units of one round's due share."""
        return self.rounds * (1 - self.kept)


class _Probation(NamedTuple):
    """The used updates that a trainer on probation has had in a row, and the faulty update that began it, if any."""

    used: int
    fault: UpdateShare | None


class ShareHistory:
    """Sums the shares of the blocks that it was given, and says which trainers have lost weight."""

    def __init__(self) -> None:
        self._recent: deque[tuple[int, dict[bytes, UpdateShare]]] = deque(maxlen=WINDOW)
        self._trainers: set[bytes] = set()
        self._probations: dict[bytes, _Probation] = {}

    def add(self, params: ChainParams, height: int, updates: Mapping[bytes, UpdateShare]) -> None:
        """Add the result of ``read_update_shares`` for the next block, with the params that were in force for it."""
        # Blocks do not state which trainers have joined. So each that appears after the first block with updates counts
        # as a newcomer, and begins on probation.
        newcomers = updates.keys() - self._trainers if self._trainers else ()
        self._trainers.update(updates)
        for trainer in newcomers:
            self._probations[trainer] = _Probation(used=0, fault=None)

        probation_rounds = 0 if get_policy(params.trust).divides_whole else params.trust.probation_rounds
        counted_updates = {key: self._apply_probation(key, update, probation_rounds) for key, update in updates.items()}
        self._recent.append((height, counted_updates))

    def _apply_probation(self, trainer: bytes, update: UpdateShare, rounds: int) -> UpdateShare:
        """Track a trainer's probation of this many ``rounds`` (TRUST-21), and return its update with the true cause.

        In a block, probation looks like low trust. But a newcomer's probation is no loss, so it counts as if it got
        its due share. If a fault began the probation, that fault is the cause.
        """
        if update.cause == "fault":
            self._probations[trainer] = _Probation(used=0, fault=update)
            return update

        probation = self._probations.pop(trainer, None)
        if probation is None or probation.used >= rounds:
            return update

        used_in_a_row = probation.used + 1 if update.real else 0
        self._probations[trainer] = probation._replace(used=used_in_a_row)

        is_lowered_by_probation = update.cause == "low_trust" and not update.is_opposed
        if not is_lowered_by_probation:
            return update
        if probation.fault is None:
            return update._replace(real=max(update.real, update.due))
        return update._replace(cause="fault", detail=probation.fault.detail)

    def find_losses(self, params: ChainParams) -> dict[bytes, LostWeight]:
        """Return the trainers that lost weight in the last ``WINDOW`` blocks. ``params`` are the newest ones."""
        return {key: _describe_loss(params, key, totals) for key, totals in self._find_below(_LIMIT).items()}

    def _find_below(self, limit: float) -> dict[bytes, _ShareTotals]:
        """Return the recent sums of the trainers that are needed, or kept less than ``limit`` for several rounds."""
        return {
            trainer: totals
            for trainer, totals in sorted(self._sum_window().items())
            if totals.is_needed or (totals.kept < limit and totals.lost_rounds >= FEWEST_BLOCKS)
        }

    def _sum_window(self) -> dict[bytes, _ShareTotals]:
        """Return each trainer's sums over the blocks at the last ``WINDOW`` heights."""
        if not self._recent:
            return {}
        newest_height, _ = self._recent[-1]

        totals: dict[bytes, _ShareTotals] = {}
        for height, updates in self._recent:
            if height <= newest_height - WINDOW:  # pruned blocks leave gaps, so older blocks may still be here
                continue
            for trainer, update in updates.items():
                if trainer not in totals:
                    totals[trainer] = _ShareTotals(first=height)
                totals[trainer].add(height, update)
        return totals


class SiteShareHistory(ShareHistory):
    """The same for sites. It also remembers each site's worst rounds, because the model may still lack its data."""

    def __init__(self) -> None:
        super().__init__()
        self._current: dict[bytes, _ShareTotals] = {}
        self._worst: dict[bytes, _ShareTotals] = {}

    def add(self, params: ChainParams, height: int, updates: Mapping[bytes, UpdateShare]) -> None:
        """Add the next block, and remember each site's recent sums if they show its largest loss so far."""
        super().add(params, height, updates)

        self._current = self._find_below(_SITE_LIMIT)
        for key, totals in self._current.items():
            if key not in self._worst or totals.lost_rounds >= self._worst[key].lost_rounds:
                self._worst[key] = totals

    def find_losses(self, params: ChainParams) -> dict[bytes, LostWeight]:
        """Return the sites that are losing weight, and the worst ``WINDOW`` blocks of those that did so earlier."""
        # If a site is known to differ by now, its earlier loss calls for no action.
        earlier = {key: totals for key, totals in self._worst.items() if key not in params.scoring.known_to_differ}
        return {
            key: _describe_loss(params, key, totals, has_ended=key not in self._current)
            for key, totals in (earlier | self._current).items()
        }


def _describe_loss(params: ChainParams, trainer: bytes, totals: _ShareTotals, *, has_ended: bool = False) -> LostWeight:
    """Return a trainer's loss with its main cause. ``params``, the newest ones, decide the advice."""
    cause = max(totals.losses, key=totals.losses.__getitem__)
    if cause == "low_trust" and totals.is_needed:
        explanation = _NEEDED
    else:
        typical_detail = median_low(totals.details[cause].elements())
        explanation = _explain(params, cause, typical_detail)

    named_trainers = params.scoring.known_to_differ
    can_be_named = is_trust_by_evidence(params) and trainer not in named_trainers
    naming_helps = can_be_named and cause in ("low_trust", "shortened")

    return LostWeight(
        trainer=trainer.hex(),
        first=totals.first,
        last=totals.last,
        kept=totals.kept,
        cause=cause,
        explanation=explanation,
        has_ended=has_ended,
        known_to_differ=tuple(key.hex() for key in (*named_trainers, trainer)) if naming_helps else (),
    )
