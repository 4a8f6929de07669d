"""The most that one trainer, and any third of the trainers, can move the model (AGG-W11).

The numbers are upper bounds over all claims of all trainers, so they follow from the configuration alone. They hold for
a round in which all trainers take part with equal trust, and none is on probation. Scores and trust are not counted as
a defence.
"""

from collections.abc import Collection, Sequence
from fractions import Fraction
from itertools import accumulate
from math import ceil
from typing import NamedTuple

from flobc.protocol.parameter_fields import PPM
from flobc.protocol.params import ChainParams
from flobc.protocol.trust import (
    KNOWN_TO_DIFFER_FACTOR,
    WEIGHT_ONE,
    compute_length_factors,
    find_weight_limit,
    get_agreed_sizes,
)
from flobc.protocol.update_protection import get_protection


class Influence(NamedTuple):
    """The most that some trainers can do together.

    Attributes:
        share: Their part of the weight, from 0 to 1.
        step: The length of what they add to the round's mean, in median lengths of an update (AGG-W10). Once updates
            have vanished, the unit is the noise norm instead. It is None if no median of the same round bounds the
            updates.
    """

    share: Fraction
    step: Fraction | None


def count_third(trainers: int) -> int:
    """Return how many of the trainers may lie together: a third, rounded down, but at least one (AGG-W11)."""
    return max(trainers // 3, 1)


def compute_influence(params: ChainParams, trainers: Collection[bytes], count: int) -> Influence:
    """Return the most that any ``count`` of the trainers can do under the rule ``weighted_mean``.

    Args:
        params: The chain's params, with the agreed sizes.
        trainers: The public keys of all trainers.
        count: How many act together, from 1 to ``count_third(len(trainers))``.

    Examples:
        >>> trainers = [bytes([i]) for i in range(10)]
        >>> [round(float(value), 2) for value in compute_influence(ChainParams(), trainers, 1)]
        [0.17, 0.33]
    """
    agreed_sizes = get_agreed_sizes(params.weights)
    if params.weights.weight_by == "equal":
        agreed_sizes = dict.fromkeys(trainers, 1)
    largest_first = sorted((key for key in trainers if key in agreed_sizes), key=agreed_sizes.__getitem__, reverse=True)
    sizes = [agreed_sizes[key] for key in largest_first]

    def compute_bound(gains: Sequence[Fraction]) -> Fraction:
        """Return the largest sum of weight times gain. ``gains`` has one factor for each of ``sizes``."""
        by_weight_limit = count * Fraction(find_weight_limit(params.weights, len(trainers)), WEIGHT_ONE)
        is_unlimited = params.weights.weight_by == "claims"
        by_sizes = Fraction(1) if is_unlimited else _compute_bound_by_sizes(sizes, gains, len(trainers), count)
        return min(by_sizes, by_weight_limit * max(gains, default=1))

    share = compute_bound([Fraction(1)] * len(sizes))

    norm_factor = Fraction(params.aggregation.norm_factor_ppm, PPM)
    if norm_factor == 0 or params.scoring.mode == "alone":
        return Influence(share, step=None)
    if any(key in trainers for key in params.scoring.known_to_differ):
        norm_factor *= KNOWN_TO_DIFFER_FACTOR

    length_factors = compute_length_factors(params.weights)
    lengths = [Fraction(length_factors.get(key, PPM), PPM) for key in largest_first]
    return Influence(share, step=norm_factor * compute_bound(lengths))


def _compute_bound_by_sizes(sizes: Sequence[int], gains: Sequence[Fraction], trainers: int, count: int) -> Fraction:
    """Return the largest sum of weight times gain that any ``count`` trainers can reach together.

    Args:
        sizes: The agreed numbers of examples, in descending order. All other trainers only claim a number.
        gains: The factor on the weight of each trainer in ``sizes``. A trainer that only claims has the gain 1.
        trainers: The number of all trainers.
        count: The number of trainers that act together.
    """
    num_claiming = trainers - len(sizes)
    # More than half of the trainers reach the limit on claims (AGG-W2). At worst, all others claim almost nothing.
    num_at_limit = trainers // 2 + 1 - len(sizes)
    if not sizes:
        return Fraction(count, num_at_limit)

    # Item i is what the i largest trainers with an agreed size gain together.
    gain_of_largest = [Fraction(0), *accumulate(size * gain for size, gain in zip(sizes[:count], gains, strict=False))]
    agreed_total = sum(sizes)
    bound = gain_of_largest[-1] / agreed_total

    # The bound is monotonic in the sizes that liars claim. So the worst case is that they claim nothing, as above, or
    # the most that counts, which is the smallest agreed size.
    for num_liars in range(1, min(count, num_claiming) + 1):
        size_of_liars = num_liars * sizes[-1]
        size_of_all_claims = max(num_liars, num_at_limit) * sizes[-1]
        agreed_gain = gain_of_largest[min(count - num_liars, len(sizes))]
        bound = max(bound, (agreed_gain + size_of_liars) / (agreed_total + size_of_all_claims))
    return bound


def describe_influence(params: ChainParams, trainers: Collection[bytes]) -> str:
    """Return the influence of one trainer and of a third of them as a clause, or why no bound holds."""
    if not trainers:
        return "not known without trainers"
    if not get_protection(params).validators_read_updates:
        return "no limit, because nobody can check the weight or the length of a masked update"
    if params.aggregation.rule != "weighted_mean":
        return "not known, because the aggregation rule changes the weights"
    if params.sync.draws_samples:
        return "not known, because it depends on the trainers that a round draws"

    single_influence = compute_influence(params, trainers, 1)
    is_bounded = single_influence.step is not None
    if single_influence.share == 1 and not is_bounded:
        return "no limit"

    clauses = [f"one trainer at most {_format_bounds(single_influence)}"]
    num_colluding = count_third(len(trainers))
    if num_colluding > 1:
        clauses.append(
            f"any {num_colluding} together at most {_format_bounds(compute_influence(params, trainers, num_colluding))}"
        )
    caveat = "" if is_bounded else "; no fixed limit on the length of an update"
    return f"{', '.join(clauses)}, in a round with all trainers at equal trust{caveat}"


def _format_bounds(influence: Influence) -> str:
    """Return the bounds rounded up, so that they stay true."""
    share = f"{ceil(100 * influence.share)}% of the weight"
    if influence.step is None:
        return share
    return f"{share} and a step of {ceil(100 * influence.step) / 100:g} median lengths"
