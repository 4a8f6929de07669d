"""What follows about a rule's shares from weights and norms alone (AGG-26, AGG-32, AGG-33).

This needs only integers, so a verifier that recomputes no model does not load numpy.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Literal

if TYPE_CHECKING:
    from flobc.numerics.numba_support import Float32s

DISCOUNT_ONE = 1 << 16
CLIPPED_MEAN = "norm_clipped_weighted_mean"
"""The value of ``Shares.rule_used`` if there are fewer updates than the rule needs."""

_FAR = 1 << 10

TreatmentName = Literal[
    "unused", "used", "shortened", "reweighted", "per_coordinate", "left_out", "too_long", "undisclosed"
]
"""The members of ``flobc.protocol.messages.Treatment`` by name, because ``numerics`` does not import ``protocol``."""


@dataclass(frozen=True)
class RuleSpec:
    """An aggregation rule by name, with the parameters that some rules use."""

    name: str
    trim_ppm: int = 100_000
    """``trimmed_mean``: share of the weight to cut off at the low end, and again at the high end, in millionths."""
    byzantine: int = 1
    """``krum``, ``multi_krum``, ``excess_filter``: the expected number of malicious updates (f)."""
    selected: int = 0
    """``multi_krum``: how many updates to average (m). 0 means the number of updates minus ``byzantine``."""
    plugin: Callable[..., Float32s | list[int] | None] | None = None
    """A rule that is not shipped. From ``UpdateRows``, it gives the aggregate (D,) or new weights (AGG-36)."""
    clips_statistics: bool = True
    """Whether running statistics are first clipped to their median (AGG-16)."""


@dataclass(frozen=True)
class Shares:
    """What a rule did with each update (AGG-32).

    ``values`` are the factors with which the updates enter the aggregate, in units of 2^-20 and rounded down.
    """

    rule_used: str
    values: tuple[int, ...]
    treatments: tuple[TreatmentName, ...]


def minimum_updates(rule: RuleSpec) -> int:
    """Return how many updates of positive weight ``rule`` needs (AGG-26). With fewer, the clipped mean is used."""
    return get_traits(rule.name).minimum(rule)


@dataclass(frozen=True)
class Mixture:
    """The weights and discounts with which the rule ``name`` combines the updates, and the reason for each."""

    name: str
    weights: Sequence[int]
    discounts: Sequence[int]
    treatments: Sequence[TreatmentName]

    def get_shares(self) -> Shares:
        """Return what a block says about the updates."""
        pairs = zip(self.weights, self.discounts, strict=True)
        values = tuple(weight * discount // DISCOUNT_ONE for weight, discount in pairs)
        return Shares(self.name, values, tuple(self.treatments))


def are_shares_possible(
    rule: RuleSpec,
    shares: Shares,
    *,
    weights: Sequence[int],
    discounts: Sequence[int],
    norms: Sequence[int],
    clips: Sequence[int] | None = None,
) -> bool:
    """Return whether ``apply_rule`` can report ``shares`` for some updates with these norms (AGG-33).

    The arguments determine all shares, unless the rule compares the updates. No plug-in is called.

    Args:
        rule: The chain's aggregation rule.
        shares: What a block says that the rule did.
        weights: Each update's weight, in units of 2^-20.
        discounts: Each update's factor for staleness, in units of 2^-16.
        norms: The norms in the updates' headers.
        clips: The factors that shortened the updates before the rule began, in units of 2^-16.
    """
    if rule.name not in _TRAITS and shares.rule_used == CLIPPED_MEAN:  # a plug-in may say that it has too few updates
        rule = RuleSpec(CLIPPED_MEAN)
    mixture = mix_by_norms(rule, weights, discounts, norms, clips)
    expected = mixture.get_shares()

    traits = get_traits(mixture.name)
    if traits is _PLUGIN and "undisclosed" not in shares.treatments:  # the plug-in has returned weights
        traits = replace(traits, reweighs=True, treatment="reweighted")
    if not traits.reweighs:
        return shares == expected

    # The norms do not say which updates such a rule keeps. So check only that each update that reached the rule was
    # kept or left out, and that only kept ones have a share.
    num_selected = 0
    for initial_treatment, treatment, share in zip(expected.treatments, shares.treatments, shares.values, strict=True):
        has_reached_rule = initial_treatment in ("used", "shortened", "undisclosed")
        if has_reached_rule and treatment == (traits.treatment or initial_treatment):
            num_selected += 1
        elif share or treatment != ("left_out" if has_reached_rule else initial_treatment):
            return False

    if traits.selects and num_selected != count_selected(deduct_far(rule, weights, mixture.weights), mixture.weights):
        return False
    return shares.rule_used == mixture.name and sum(shares.values) <= sum(mixture.weights)


def mix_by_norms(
    rule: RuleSpec, weights: Sequence[int], discounts: Sequence[int], norms: Sequence[int], clips: Sequence[int] | None
) -> Mixture:
    """Return the updates' weights, discounts and treatments after the part of a rule that needs only their norms.

    A rule that reweighs updates first leaves out those that are far too long. A rule that clips shortens all updates to
    the median norm, by lowering their discounts.

    Args:
        rule: The chain's aggregation rule. With too few updates, the result names the clipped mean instead.
        weights: Each update's weight, in units of 2^-20.
        discounts: Each update's factor for staleness, in units of 2^-16.
        norms: Each update's norm before any discount.
        clips: Factors in units of 2^-16 that shorten the updates before the rule begins.
    """
    factors = discounts
    if clips is not None:
        factors = [discount * clip // DISCOUNT_ONE for discount, clip in zip(discounts, clips, strict=True)]

    kept_weights = _leave_out_far(weights, factors, norms) if get_traits(rule.name).reweighs else weights
    has_enough = _count_positive(kept_weights) >= minimum_updates(deduct_far(rule, weights, kept_weights))
    rule_name = rule.name if has_enough else CLIPPED_MEAN
    traits = get_traits(rule_name)
    clipped_factors = _clip(kept_weights, factors, norms) if traits.clips else factors

    def get_treatment(position: int) -> TreatmentName:
        if not kept_weights[position]:
            return "too_long" if weights[position] else "unused"
        if traits.treatment is not None and not traits.reweighs:
            return traits.treatment
        return "shortened" if clipped_factors[position] < discounts[position] else "used"

    return Mixture(
        rule_name, kept_weights, clipped_factors, [get_treatment(position) for position in range(len(weights))]
    )


def deduct_far(rule: RuleSpec, weights: Sequence[int], near: Sequence[int]) -> RuleSpec:
    """Return the rule for the updates with a weight in ``near``. The others count as malicious ones (AGG-31)."""
    far = _count_positive(weights) - _count_positive(near)
    return replace(rule, byzantine=max(0, rule.byzantine - far))


def _count_positive(weights: Sequence[int]) -> int:
    return sum(weight > 0 for weight in weights)


def _leave_out_far(weights: Sequence[int], discounts: Sequence[int], norms: Sequence[int]) -> list[int]:
    """Return ``weights``, with 0 for each update whose norm is over ``_FAR`` times the lower median norm (AGG-31).

    All distances are computed in one common unit, which depends on the longest update. With such a long update, the
    unit would be so large that all other updates would look equal. The remaining weights are scaled up to the old
    total, or an attacker could shorten the step by being left out.
    """
    lengths = [norm * discount for norm, discount in zip(norms, discounts, strict=True)]
    median = _find_lower_median(length for length, weight in zip(lengths, weights, strict=True) if weight > 0)
    limit = _FAR * median if median else max(lengths, default=0)
    kept_weights = [weight if length <= limit else 0 for weight, length in zip(weights, lengths, strict=True)]

    mass = sum(weights)
    kept_mass = max(1, sum(kept_weights))
    return [weight * mass // kept_mass for weight in kept_weights]


def _find_lower_median(lengths: Iterable[int]) -> int:
    ordered = sorted(lengths)
    return ordered[(len(ordered) - 1) // 2] if ordered else 0


def _clip(weights: Sequence[int], discounts: Sequence[int], norms: Sequence[int]) -> list[int]:
    """Return the discounts that shorten all updates to the lower median of the discounted norms (AGG-25)."""
    lengths = [norm * discount for norm, discount in zip(norms, discounts, strict=True)]
    bound = _find_lower_median(length for length, weight in zip(lengths, weights, strict=True) if weight > 0)
    return [
        discount if length <= bound else bound // norm
        for discount, norm, length in zip(discounts, norms, lengths, strict=True)
    ]


def count_selected(rule: RuleSpec, weights: Sequence[int]) -> int:
    """Return how many updates keep a weight under a rule that selects some."""
    if rule.name == "multi_krum" and rule.selected:
        return rule.selected
    return 1 if rule.name == "krum" else _count_positive(weights) - rule.byzantine


@dataclass(frozen=True)
class RuleTraits:
    """What a rule does with updates.

    Attributes:
        minimum: Returns how many updates the rule needs.
        clips: Whether all updates are shortened to their median norm.
        reweighs: Whether it compares the updates to give them new weights.
        selects: Whether a fixed number of updates keep a weight.
        treatment: What a block says about an update that took part, if not "used" or "shortened".
    """

    minimum: Callable[[RuleSpec], int]
    clips: bool = False
    reweighs: bool = False
    selects: bool = False
    treatment: TreatmentName | None = None


_TRAITS = {
    "weighted_mean": RuleTraits(lambda _: 0),
    "median": RuleTraits(lambda _: 3, treatment="per_coordinate"),
    "trimmed_mean": RuleTraits(
        # With equal weights, this number of updates is needed to cut off a whole update at either end.
        lambda rule: max(3, -(-1_000_000 // rule.trim_ppm)) if rule.trim_ppm else 1,
        treatment="per_coordinate",
    ),
    "krum": RuleTraits(lambda rule: 2 * rule.byzantine + 3, reweighs=True, selects=True),
    "multi_krum": RuleTraits(
        lambda rule: max(2 * rule.byzantine + 3, rule.byzantine + rule.selected), reweighs=True, selects=True
    ),
    "geometric_median": RuleTraits(lambda _: 3, reweighs=True, treatment="reweighted"),
    "centered_clipping": RuleTraits(lambda _: 3, reweighs=True, treatment="reweighted"),
    "norm_clip": RuleTraits(lambda _: 1, clips=True),
    "excess_filter": RuleTraits(lambda rule: 2 * rule.byzantine + 1, reweighs=True, selects=True),
}
_PLUGIN = RuleTraits(lambda _: 1, treatment="undisclosed")


def get_traits(name: str) -> RuleTraits:
    """Return the traits of a shipped rule, or else those of a plug-in."""
    return _TRAITS.get("norm_clip" if name == CLIPPED_MEAN else name, _PLUGIN)
