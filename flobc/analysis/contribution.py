"""The contribution statement, which is the reward: how much of the fall of the validators' loss each trainer brought.

Theory of operation: a block has each validator's losses of the parent and of the block's model, and the *novelty*
of each update: the part of its score that no public knowledge explains (:mod:`flobc.node.novelty`). The fall of the
loss is divided among the updates by novelty and weight. An update that is longer than usual earns no more. Harm is
charged, even if the update was left out for low trust and so did none.

Each validator's estimates are summed over the blocks. The statement is the trimmed mean of these sums, so a lying
validator is either trimmed or near the honest ones.

Each validator has its own examples and its own key, so their disagreement shows the error from both. It gives each
contribution an interval. Trainers whose intervals overlap share a rank.

The input is only certified blocks, so anyone can recompute the statement without a key. It has no effect on the chain.

`flobc docs contribution` has the formulas, the measurements, and what can game the statement.
"""

import dataclasses
import itertools
import math
import statistics
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from flobc.old_formats.contribution import divide_fall_plainly, has_plain_statement
from flobc.protocol.blocks import FACTOR_ONE, Block, Body, Reason
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.messages import Measurement
from flobc.protocol.params import ChainParams
from flobc.protocol.quorum import get_fault_tolerance
from flobc.protocol.update_protection import get_protection
from flobc.protocol.versions import PROTOCOL_VERSION

Floats = npt.NDArray[np.float64]

HARM_DEVIATIONS = 6
"""A negative score this many median absolute deviations below the median is harm. 5 charged honest non-IID updates."""
CHANCE_SHARE = 0.2
"""Updates without data reach this share of the median novelty by chance. So only the novelty above it earns."""
MARGIN_ERRORS = 3
"""An interval reaches this many standard errors to each side. With 2, it missed too often, because few validators give
only a rough error."""


@dataclass(frozen=True)
class Account:
    """The sums of one trainer over some blocks of one configuration.

    Attributes:
        values: Each validator's estimate of the contribution, in the unit of the task's loss. Shape (validators,).
        variance: The sum of the squared errors of the single updates' values.
        updates: The number of the trainer's updates that these blocks decide.
        used: The number of those with a share in a model.
        configured_at: The height of the block that made the configuration.
        unmeasured: The number of scored updates for which too few validators stated a novelty. They are worth 0.
    """

    values: Floats
    variance: float = 0
    updates: int = 0
    used: int = 0
    configured_at: int = 0
    unmeasured: int = 0


def add_accounts(accounts: Sequence[Account]) -> Account:
    """Return the sum of one or more accounts of one configuration."""
    return Account(
        values=np.sum([account.values for account in accounts], axis=0),
        variance=math.fsum(account.variance for account in accounts),
        updates=sum(account.updates for account in accounts),
        used=sum(account.used for account in accounts),
        configured_at=accounts[0].configured_at,
        unmeasured=sum(account.unmeasured for account in accounts),
    )


@dataclass(frozen=True)
class Contribution:
    """One trainer's line of a statement.

    Attributes:
        rank: Its place in the statement; 1 is the highest. Trainers that cannot be told apart share their first place.
        last_rank: The last of the places that it shares.
        trainer: Its public key.
        value: Its part of the fall of the loss, in the unit of the task's loss.
        error: The standard error of ``value`` from the validators' sums alone, or None if there is only one validator.
        margin: How far the interval reaches to each side of ``value``, or None if a part of it rests on one validator.
        updates: The number of its decided updates.
        used: The number of those with a share in a model.
    """

    rank: int
    last_rank: int
    trainer: bytes
    value: float
    error: float | None
    margin: float | None
    updates: int
    used: int

    @property
    def interval(self) -> tuple[float, float] | None:
        """The range of the value that other validators would state on average, or None if it is unknown."""
        return None if self.margin is None else (self.value - self.margin, self.value + self.margin)


@dataclass(frozen=True)
class Statement:
    """The contributions in the blocks ``first`` to ``last``, by rank.

    ``missing`` has the first and last height of each run of blocks that is not included, because it was not available.
    ``unmeasured`` counts the updates that earn nothing because too few validators stated a novelty for them.
    """

    chain: bytes
    first: int
    last: int
    missing: tuple[tuple[int, int], ...]
    contributions: tuple[Contribution, ...]
    unmeasured: int


def find_obstacle(params: ChainParams) -> str | None:
    """Return why a chain with these params has no contribution statement, or None if it has one."""
    mode = params.scoring.mode
    if not get_protection(params).validators_read_updates:
        return "This chain has no contribution statement, because secure aggregation hides what each update did."
    if mode == "joint":
        return None
    return (
        f"This chain has no contribution statement, because with --scoring {mode} its blocks lack the validators' "
        "losses; start a chain with --scoring joint."
    )


def estimate_block(block: Block, version: int = PROTOCOL_VERSION) -> list[tuple[bytes, Account]]:
    """Return, for each decision of a certified block, the update's trainer and an account with the update's value.

    An update is worth 0 if it was not scored, if the block took no step, or if too few validators stated novelties.
    The formula is that of the chain's protocol ``version``.
    """
    header = block.header
    body = block.body

    values = np.zeros((len(header.validators), len(body.decisions)))
    variances = np.zeros(len(body.decisions))
    num_faulty = get_fault_tolerance(len(header.validators))
    is_unmeasured = False
    if body.passes and body.scored and header.model_step is not None:
        if has_plain_statement(version):
            measurements = body.passes[-1].measurements.items()
            estimates = {key: divide_fall_plainly(body, item, _compute_fall(item)) for key, item in measurements}
        else:
            estimates = _estimate_values(body)
            # The median of the estimates stands in for the missing ones, so honest estimates must be the majority.
            is_unmeasured = len(estimates) <= 2 * num_faulty
        if not is_unmeasured:
            values[:, body.scored] = _fill_absent(header.validators, estimates)
            variances[body.scored] = _compute_variance(np.array(list(estimates.values())), num_faulty)

    accounts = []
    for index, decision in enumerate(body.decisions):
        account = Account(
            values[:, index],
            variance=float(variances[index]),
            updates=1,
            used=int(decision.share > 0),
            configured_at=header.configured_at,
            unmeasured=int(is_unmeasured and decision.is_scored),
        )
        accounts.append((decision.trainer, account))
    return accounts


def _estimate_values(body: Body) -> dict[bytes, Floats]:
    """Return the value of each scored update, of shape (updates,), for each validator that has stated novelties.

    A validator divides the fall of its loss. An update gets ``fall * length * (novelty - chance - harm) / total``,
    where ``total`` is the sum of ``length * max(|score|, |novelty|)`` over the updates with a share. If an update was
    left out for low trust, its novelty counts only if it is below chance.
    """
    is_distrusted = np.array([body.decisions[index].reason is Reason.LOW_TRUST for index in body.scored])
    lengths = _compute_lengths(body, is_distrusted)

    estimates = {}
    for validator, measurement in body.passes[-1].measurements.items():
        if measurement.novelties:
            estimates[validator] = _compute_fall(measurement) * _compute_parts(measurement, lengths, is_distrusted)
    return estimates


def _compute_fall(measurement: Measurement) -> float:
    """Return how far a validator's loss has fallen from the parent to the block's model, or 0 if it has risen."""
    parent_loss, model_loss = read_losses((measurement.parent, measurement.model))

    # A loss that is not finite is stored as the largest float. A fall from there would outweigh all other blocks.
    if not parent_loss < np.finfo(np.float32).max:
        return 0.0

    # A rise costs nothing, or the noise of a converged model would slowly take every reward back.
    return float(max(parent_loss - model_loss, 0))


def _compute_parts(measurement: Measurement, lengths: Floats, is_distrusted: npt.NDArray[np.bool_]) -> Floats:
    """Return each scored update's part of a validator's fall, of shape (updates,). A negative part is a charge."""
    magnitudes = np.maximum(np.abs(measurement.scores), np.abs(measurement.novelties))
    total = lengths[~is_distrusted] @ magnitudes[~is_distrusted]
    if not total:
        return np.zeros(len(lengths))

    chance_novelty = CHANCE_SHARE * max(np.median(measurement.novelties), 0)
    surpluses = np.array(measurement.novelties) - chance_novelty
    surpluses = np.where(is_distrusted, np.minimum(surpluses, 0), surpluses)

    parts: Floats = lengths * (surpluses - _compute_harm(measurement.scores)) / total
    return np.maximum(parts, -1)  # no charge exceeds what the round brought


def _compute_harm(scores: Sequence[int]) -> Floats:
    """Return how far each score is below the lowest one that noise and non-IID data explain, or 0.

    It uses the whole score, not only the novelty, because an update can do harm with nothing new in it.
    """
    median = float(np.median(scores))
    deviation = float(np.median(np.abs(np.subtract(scores, median))))
    lowest_usual = min(median - HARM_DEVIATIONS * deviation, 0)
    return np.maximum(lowest_usual - np.array(scores, np.float64), 0.0)


def _compute_lengths(body: Body, is_distrusted: npt.NDArray[np.bool_]) -> Floats:
    """Return each scored update's length in the step, but at most that of a usual update with the same weight.

    So a longer update earns no more, and a shorter one earns less. A distrusted update counts with the mean weight.
    """
    decisions = [body.decisions[index] for index in body.scored]
    norms = np.array([body.headers[index].norm for index in body.scored], np.float64)
    shares = np.array([decision.share for decision in decisions], np.float64)
    weights = np.array([decision.weight * decision.discount / FACTOR_ONE for decision in decisions])

    # Idle trainers do not count for the usual norm. Half of them could otherwise cancel all rewards.
    is_used = shares * norms > 0
    if not is_used.any():
        return np.zeros(len(decisions))
    usual_norm = statistics.median_low(norms[is_used])

    lengths: Floats = np.minimum(shares * norms, weights * usual_norm)
    lengths[is_distrusted] = weights[is_used].mean() * np.minimum(norms[is_distrusted], usual_norm)
    return lengths


def _fill_absent(validators: Sequence[bytes], rows: Mapping[bytes, Floats]) -> Floats:
    """Return the rows in the order of ``validators``. A validator without a row gets the median of the others."""
    median = np.median(list(rows.values()), axis=0)
    return np.stack([rows.get(key, median) for key in validators])


def read_losses(bits: Sequence[int]) -> Floats:
    """Return the losses that a block stores as the bits of binary32 numbers (JOINT-4)."""
    return np.array(bits, np.uint32).view(np.float32).astype(np.float64)


class ContributionTotals:
    """Sums accounts by trainer. Its memory does not grow with the number of blocks.

    Estimates are trimmed for each configuration by itself, because each has its own validators.
    """

    def __init__(self, genesis: Genesis) -> None:
        self._genesis = genesis
        self._accounts: dict[bytes, dict[int, Account]] = {}

    def add(self, accounts: Iterable[tuple[bytes, Account]]) -> None:
        """Add accounts, each given with its trainer."""
        groups: dict[tuple[bytes, int], list[Account]] = defaultdict(list)
        for trainer, account in accounts:
            groups[trainer, account.configured_at].append(account)

        for (trainer, configured_at), group in groups.items():
            by_configuration = self._accounts.setdefault(trainer, {})
            if configured_at in by_configuration:
                group.insert(0, by_configuration[configured_at])
            by_configuration[configured_at] = add_accounts(group)

    def rank(self) -> tuple[Contribution, ...]:
        """Return the contribution of each trainer that has an account, from the highest to the lowest."""
        ranked = [_sum_configurations(key, list(accounts.values())) for key, accounts in self._accounts.items()]
        ranked.sort(key=lambda contribution: (-contribution.value, contribution.trainer))
        return tuple(
            dataclasses.replace(contribution, rank=start + 1, last_rank=stop)
            for start, stop in itertools.pairwise([0, *_find_gaps(ranked), len(ranked)])
            for contribution in ranked[start:stop]
        )

    def build_statement(self, first: int, last: int, missing: Iterable[int] = ()) -> Statement:
        """Return the statement for the added blocks.

        Args:
            first: The height of the first block that the statement covers.
            last: The height of the last one.
            missing: The heights between them that were not added, in ascending order.
        """
        unmeasured = sum(account.unmeasured for accounts in self._accounts.values() for account in accounts.values())
        return Statement(get_chain_id(self._genesis), first, last, _find_spans(missing), self.rank(), unmeasured)


def _find_gaps(ranked: Sequence[Contribution]) -> list[int]:
    """Return each position in descending contributions at which all intervals before it lie above all later ones."""
    intervals = [item.interval or (-math.inf, math.inf) for item in ranked]
    lowest_before = itertools.accumulate((low for low, _ in intervals), min)
    highest_after = list(itertools.accumulate((high for _, high in reversed(intervals)), max))[::-1]
    pairs = zip(lowest_before, highest_after[1:], strict=False)
    return [position for position, (low, high) in enumerate(pairs, 1) if low > high]


def _find_spans(heights: Iterable[int]) -> tuple[tuple[int, int], ...]:
    """Return the first and last height of each run of consecutive heights."""
    spans: list[tuple[int, int]] = []
    for height in heights:
        if spans and spans[-1][1] == height - 1:
            spans[-1] = (spans[-1][0], height)
        else:
            spans.append((height, height))
    return tuple(spans)


def _sum_configurations(trainer: bytes, accounts: Sequence[Account]) -> Contribution:
    """Return a trainer's contribution from its accounts, one for each configuration. The caller sets the rank.

    The value is the sum of the accounts' trimmed means. Their standard errors are combined as independent errors.
    Their margins add up, because most validators stay, and with them their errors.
    """
    trimmed_means = [_trim(account.values, get_fault_tolerance(len(account.values))) for account in accounts]
    errors = [error for _, error in trimmed_means if error is not None]
    margin = math.fsum(map(_compute_margin, accounts))
    return Contribution(
        rank=0,
        last_rank=0,
        trainer=trainer,
        value=math.fsum(value for value, _ in trimmed_means),
        error=math.hypot(*errors) if errors else None,
        margin=margin if math.isfinite(margin) else None,
        updates=sum(account.updates for account in accounts),
        used=sum(account.used for account in accounts),
    )


def _compute_margin(account: Account) -> float:
    """Return how far the interval of an account reaches to each side, or infinity if that is unknown.

    The validators' sums show all errors, also lasting ones, but so few sums can agree by chance. The single updates
    show only the errors that change from round to round, but reliably. So the larger of both counts.
    """
    if len(account.values) == 1 and account.values.any():
        return math.inf

    variance_of_sums = float(_compute_variance(account.values, get_fault_tolerance(len(account.values))))
    # With few updates, both are rough. For one, the factor is about that of Student's t with one degree of freedom.
    factor = MARGIN_ERRORS * (1 + 1 / max(account.updates, 1))
    return factor * math.sqrt(max(variance_of_sums, account.variance))


def _compute_variance(estimates: Floats, num_faulty: int) -> Floats:
    """Return the squared standard error of the trimmed mean over the first axis, which has the validators.

    It leaves out the ``num_faulty`` validators without which the others agree best. So liars cannot widen it beyond the
    honest validators' spread, and it always rests on at least two honest ones. A lone estimate may be all error.
    """
    num_kept = len(estimates) - num_faulty
    if num_kept < 2:
        return np.square(estimates).max(axis=0)

    ordered = np.sort(estimates, axis=0)
    variances = [ordered[first : first + num_kept].var(axis=0, ddof=1) for first in range(num_faulty + 1)]
    variance: Floats = np.min(variances, axis=0) / max(num_kept - num_faulty, 1)
    return variance


def _trim(values: Floats, num_faulty: int) -> tuple[float, float | None]:
    """Return the mean without the ``num_faulty`` lowest and highest values, and its standard error.

    The error follows from the winsorised variance, as in Tukey and McLaughlin, Sankhya A 25, 1963.
    """
    sorted_values = sorted(values.tolist())
    middle_values = sorted_values[num_faulty : len(sorted_values) - num_faulty]
    mean = math.fsum(middle_values) / len(middle_values)
    if len(middle_values) < 2:
        return mean, None

    winsorised = [middle_values[0]] * num_faulty + middle_values + [middle_values[-1]] * num_faulty
    centre = math.fsum(winsorised) / len(winsorised)
    return mean, math.sqrt(
        math.fsum((value - centre) ** 2 for value in winsorised) / (len(middle_values) * (len(middle_values) - 1))
    )
