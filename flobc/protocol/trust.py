"""Trust: how it is stored between rounds, and the weights of updates that follow from it.

Theory of operation: each admitted trainer has an entry with its trust. ``compute_weights`` derives the weights of
a round's updates from it. When the round closes, the policy in ``trust_policies.py`` computes the trust for the next
one. All values are integers, so all nodes compute the same values.

Under the policies ``none`` and ``flobc``, trust is stored as shares that always sum to exactly ``TRUST_ONE``. Shares
are rounded down, and the missing units go to the shares with the largest remainders, one unit each.

The rules are TRUST-4 to TRUST-9 in spec/TRUST.md, and AGG-W1 to AGG-W11 in spec/WEIGHTS.md.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from math import isqrt
from typing import Literal, NamedTuple

from flobc.protocol.encoding import U64, Key
from flobc.protocol.parameter_fields import PPM, compute_lower_median, declare, unless

POLICIES = ("none", "flobc", "penalty")

INITIAL_TRUST = 1_000_000
"""The initial trust of a genesis member under ``penalty`` and plug-ins. It stands for a trust of 1."""

TRUST_ONE = 10**9
"""The sum of all trainers' shares under the policies ``none`` and ``flobc``."""

_OWN_TRUST = (unless("trust", "none", "flobc"),)
"""These two policies divide a whole, so they have no limits and no probation."""


@dataclass(frozen=True)
class TrustParams:
    """How trust changes; spec/TRUST.md explains the defaults.

    Trust is in 1e-6 of the initial trust, scores are in 1e-6, and fields that end in ``_ppm`` are in 1e-6 of a whole.
    """

    policy: str = declare(
        "penalty", "how trainers gain and lose trust", name="trust", choices=POLICIES, takes_plugin=True
    )
    # Above 0, so that a plug-in cannot take all weight from all trainers.
    floor: int = declare(
        100_000,
        "lowest trust that a plug-in can give",
        name="trust_floor",
        minimum=1_000,
        maximum=INITIAL_TRUST,
        unit="share",
        is_rare=True,
        read_if=(unless("trust", *POLICIES),),
    )
    # With 3, attackers refilled their reserve in one honest round of three, and stalled the chain.
    cap: int = declare(
        2 * PPM,
        "highest trust; under penalty, trust above 100% is a reserve, and the lowest trust is minus this value",
        name="trust_cap",
        minimum=INITIAL_TRUST,
        maximum=1000 * INITIAL_TRUST,
        unit="share",
        is_rare=True,
        read_if=_OWN_TRUST,
    )
    probation_rounds: int = declare(
        5,
        "a trainer's probation ends after this many used updates in a row",
        maximum=1_000_000,
        is_rare=True,
        read_if=_OWN_TRUST,
    )
    probation_share_ppm: int = declare(
        200_000,
        "largest total weight of all trainers on probation",
        minimum=1,
        maximum=PPM - 1,
        is_rare=True,
        read_if=_OWN_TRUST,
    )


@dataclass(frozen=True)
class TrustEntry:
    """One trainer's trust.

    Attributes:
        trust: Under ``none`` and ``flobc``, a share in 1e-9 of the sum of all trust. Otherwise in 1e-6 of the initial
            trust; under ``penalty``, it can be negative.
        probation: How many used updates the trainer still needs to end its probation; 0 if it is not on probation.
        admitted_height: The height at which the trainer was admitted.
    """

    trust: int
    probation: int
    admitted_height: int


@dataclass(frozen=True)
class TrustState:
    """The trust of every admitted trainer, in ascending order of keys.

    ``rule_state`` is the state of a plug-in (CHAIN-49).
    """

    entries: dict[bytes, TrustEntry] = field(default_factory=dict)
    rule_state: bytes = b""


def build_entries(entries: Mapping[bytes, TrustEntry]) -> dict[bytes, TrustEntry]:
    """Return the entries sorted by key, so that equal states have their entries in the same order."""
    return {trainer: entries[trainer] for trainer in sorted(entries)}


def build_shares(parts: Mapping[bytes, int], admitted: Mapping[bytes, int]) -> TrustState:
    """Return a trust state with shares in proportion to ``parts``, or with equal shares if all parts are 0.

    ``admitted`` contains the trainers' admission heights. A trainer that is missing there gets height 0.
    """
    if not any(parts.values()):
        parts = dict.fromkeys(parts, 1)
    shares = compute_shares(parts, TRUST_ONE)

    entries = {key: TrustEntry(shares[key], probation=0, admitted_height=admitted.get(key, 0)) for key in shares}
    return TrustState(build_entries(entries))


def compute_shares(parts: Mapping[bytes, int], whole: int) -> dict[bytes, int]:
    """Return integers in proportion to ``parts`` that sum to exactly ``whole``, or zeros if all parts are 0.

    Integers are rounded down, and the missing units go to the largest remainders. Ties are resolved by ascending key.
    """
    total = sum(parts.values())
    if total == 0:
        return dict.fromkeys(parts, 0)

    shares = {key: part * whole // total for key, part in parts.items()}
    remainders = {key: part * whole % total for key, part in parts.items()}

    missing_units = whole - sum(shares.values())
    by_remainder = sorted(parts, key=lambda key: (-remainders[key], key))
    for key in by_remainder[:missing_units]:
        shares[key] += 1
    return shares


WEIGHT_ONE = 2**20
"""Upper limit for the sum of all weights in a round."""


@dataclass(frozen=True)
class AgreedSize:
    """The number of examples with which a trainer counts, whatever it claims (AGG-W9)."""

    trainer: Key
    examples: U64


@dataclass(frozen=True)
class WeightParams:
    """How trust and the number of examples determine a weight.

    ``sizes`` are those on which the members agreed, in ascending order of key. All other trainers only claim theirs.
    No node can check a claim, so it counts at most as the median size; see ``count_sizes``.
    """

    weight_by: Literal["equal", "examples", "claims"] = declare(
        "examples",
        "what an update's weight follows; examples: its trainer's agreed size, or else its claimed number of examples "
        "up to the median of all trainers; claims: every claim in full, as in FedAvg; equal: neither",
        choices=("equal", "examples", "claims"),
    )
    sizes: tuple[AgreedSize, ...] = ()
    # This limits how far a single submitter can move the model.
    min_total_weight_ppm: int = declare(
        500_000,
        "lower limit of the sum by which weights are divided, as a share of the sum over all active trainers",
        maximum=PPM,
        is_rare=True,
    )
    max_weight_ppm: int = declare(
        PPM,
        "largest weight of one update; this limit is never below an equal share",
        minimum=1,
        maximum=PPM,
        is_rare=True,
    )


def get_agreed_sizes(params: WeightParams) -> dict[bytes, int]:
    """Return the agreed sizes by trainer. There are none unless ``weight_by`` is ``examples``."""
    if params.weight_by != "examples":
        return {}
    return {item.trainer: item.examples for item in params.sizes}


class Standing(NamedTuple):
    """What determines a trainer's weight: its effective trust, its claim of examples, and its agreed size or 0."""

    trust: int
    num_examples: int
    agreed: int = 0
    is_on_probation: bool = False


def count_sizes(params: WeightParams, standings: Sequence[Standing], active: Sequence[Standing]) -> list[int]:
    """Return the size with which each of ``standings`` counts among the ``active`` trainers (AGG-W2).

    By default, an agreed size counts in full. A claimed size counts at most as the lower median of all sizes, or as the
    smallest agreed size if that is lower. A size of 0 stands for none, and is replaced by this limit.

    More than half of the trainers reach the lower median, so a liar never counts for more than any of these. This is
    the weight truncation of Portnoy, Tirosh and Hendler (arXiv 2004.04986).

    >>> trainers = [Standing(trust=1, num_examples=claim) for claim in (50, 100, 120, 10**9)]
    >>> count_sizes(WeightParams(), trainers, trainers)
    [50, 100, 100, 100]
    """
    if params.weight_by == "equal":
        return [1] * len(standings)

    median_size = _find_median_size(active)
    if params.weight_by == "claims":
        return [standing.num_examples or median_size for standing in standings]

    # The median alone would not do: among three trainers, a huge claim makes the largest agreed size the median.
    agreed_sizes = [standing.agreed for standing in active if standing.agreed]
    limit = min([median_size, *agreed_sizes])

    sizes = []
    for standing in standings:
        claim = standing.num_examples or limit
        sizes.append(standing.agreed or min(claim, limit))
    return sizes


def _find_median_size(active: Sequence[Standing]) -> int:
    """Return the lower median of the sizes that are agreed or claimed, or 1 if there are none."""
    known = [standing for standing in active if standing.agreed or standing.num_examples]
    if not known:
        return 1

    # Only established trainers count, if there are any. A crowd of newcomers could otherwise choose the median.
    established = [standing for standing in known if not standing.is_on_probation]
    return compute_lower_median([standing.agreed or standing.num_examples for standing in established or known])


def compute_weights(
    params: WeightParams, submitters: Sequence[Standing], active: Sequence[Standing], left_out: Sequence[Standing] = ()
) -> tuple[int, ...]:
    """Return one integer weight per submitter, in the given order, in units of 2^-20 (AGG-W2 to AGG-W8).

    A trainer's *mass* is its trust times its size. Its weight is its mass divided by the mass of all submitters, or by
    a minimum share of the mass of all active trainers if that is larger. No weight exceeds ``find_weight_limit``. If
    all masses are 0, so are all weights.

    Args:
        params: The chain's params for weights.
        submitters: The trainers of the accepted updates.
        active: All active trainers. One that submitted nothing counts with the number of examples that it claimed last.
            If it has claimed none (0), it counts with the median size.
        left_out: Trainers that count only for the limit on claims. Otherwise liars could become the majority that sets
            this limit, by getting honest trainers left out.
    """
    standings = [*submitters, *active]
    sizes = count_sizes(params, standings, [*active, *left_out])
    all_masses = [standing.trust * size for standing, size in zip(standings, sizes, strict=True)]
    masses = all_masses[: len(submitters)]
    active_mass = sum(all_masses[len(submitters) :])

    # The lower limit of the denominator keeps a few submitters from taking a whole step.
    denominator = max(PPM * sum(masses), params.min_total_weight_ppm * active_mass)
    if denominator == 0:
        return (0,) * len(masses)

    limit = find_weight_limit(params, len(active))
    return tuple(min(WEIGHT_ONE * PPM * mass // denominator, limit) for mass in masses)


def find_weight_limit(params: WeightParams, active: int) -> int:
    """Return the largest weight of one update with this many active trainers, in 2^-20 (AGG-W4)."""
    return max(WEIGHT_ONE * params.max_weight_ppm // PPM, WEIGHT_ONE // max(active, 1))


KNOWN_TO_DIFFER_FACTOR = 2
"""Raises the bound of a trainer that is known to differ, because the others' updates vanish once the model fits them.

Without it, a trained model learnt a new site's classes only to about 70 %.
"""


def compute_length_factors(params: WeightParams) -> dict[bytes, int]:
    """Return by how much each agreed size raises the bound on its trainer's updates, in 1e-6 (AGG-W10).

    A large site takes more steps in an epoch. Its steps point in different directions, so the length of their sum grows
    with about the square root of their number, or less.
    """
    sizes = get_agreed_sizes(params)
    if not sizes:
        return {}

    median = compute_lower_median(list(sizes.values()))
    return {key: isqrt(PPM**2 * max(size, median) // median) for key, size in sizes.items()}
