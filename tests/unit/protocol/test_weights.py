from dataclasses import replace
from fractions import Fraction
from math import floor
from statistics import median_low

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flobc.errors import UsageError
from flobc.protocol.parameter_fields import validate_parameters
from flobc.protocol.trust import WEIGHT_ONE, Standing, WeightParams, compute_weights
from tests.support.settings import SIMPLE

DEFAULT = SIMPLE.weights
BY_EXAMPLES = replace(SIMPLE.weights, weight_by="examples", max_weight_ppm=1_000_000)
PROTOTYPE = replace(SIMPLE.weights, min_total_weight_ppm=1_000_000, max_weight_ppm=1_000_000)

params_strategy = st.builds(
    WeightParams,
    weight_by=st.sampled_from(["equal", "examples", "claims"]),
    min_total_weight_ppm=st.integers(0, 1_000_000),
    max_weight_ppm=st.integers(1, 1_000_000),
)
standings = st.builds(
    Standing, st.integers(0, 10**9), st.integers(0, 200), st.just(0) | st.integers(1, 200), st.booleans()
)
active_strategy = st.lists(standings, max_size=8)


@st.composite
def rounds(draw):
    """Active trainers, some of which submitted, and submitters that are not active."""
    active = draw(active_strategy)
    submitting = draw(st.lists(st.sampled_from(active), max_size=8)) if active else []
    submitting += draw(st.lists(standings, max_size=3))
    return submitting, active


def submit(*trusts, examples=1):
    return [Standing(trust, examples) for trust in trusts]


@pytest.mark.parametrize(
    "wrong",
    [
        {"weight_by": "size"},
        {"max_weight_ppm": 0.5},
        {"min_total_weight_ppm": 1_000_001},
        {"max_weight_ppm": 0},
    ],
)
def test_invalid_params(wrong):
    """AGG-W1."""
    with pytest.raises(UsageError, match=f"{next(iter(wrong))} must be .*, not "):
        validate_parameters(replace(DEFAULT, **wrong))


def test_default_params_are_valid():
    """AGG-W1."""
    validate_parameters(DEFAULT)
    validate_parameters(PROTOTYPE)


@given(params_strategy, rounds())
def test_weights_follow_the_formula(params, given_round):
    """AGG-W2 to AGG-W5 and AGG-W8, computed once more with fractions."""
    submitters, active = given_round
    known = [(agreed or examples, is_new) for _, examples, agreed, is_new in active if agreed or examples]
    usual = median_low([size for size, is_new in known if not is_new] or [size for size, _ in known] or [1])
    sizes = [standing.agreed for standing in active if standing.agreed]

    def mass(trust, examples, agreed, _):
        claim = examples or usual
        return trust * {"equal": 1, "claims": claim, "examples": agreed or min(claim, usual, *sizes)}[params.weight_by]

    masses = [mass(*standing) for standing in submitters]
    minimum = Fraction(params.min_total_weight_ppm, 10**6) * sum(mass(*standing) for standing in active)
    denominator = max(sum(masses), minimum)
    limit = max(Fraction(params.max_weight_ppm, 10**6), Fraction(1, max(len(active), 1)))
    expected = [floor(WEIGHT_ONE * min(Fraction(m) / denominator, limit)) if denominator else 0 for m in masses]
    assert list(compute_weights(params, submitters, active)) == expected


@given(params_strategy, rounds())
def test_weights_sum_to_at_most_one(params, given_round):
    """AGG-W5: what keeps the aggregation's accumulators inside 64 bits."""
    weights = compute_weights(params, *given_round)
    assert all(weight >= 0 for weight in weights)
    assert sum(weights) <= WEIGHT_ONE


@given(st.lists(st.integers(0, 10**9), min_size=1, max_size=8), st.data())
def test_prototype_is_not_renormalised(trusts, data):
    """AGG-W7: an absent trainer's share is lost."""
    submitting = data.draw(st.lists(st.integers(0, len(trusts) - 1), unique=True))
    submitters = [s for i, s in enumerate(submit(*trusts)) if i in submitting]
    weights = compute_weights(PROTOTYPE, submitters, submit(*trusts))
    total = sum(trusts)
    assert list(weights) == [WEIGHT_ONE * s.trust // total if total else 0 for s in submitters]


def test_lone_submitter_does_not_get_everything():
    """AGG-W3, AGG-W4: one of four equal trainers, then one newcomer among established ones."""
    active = submit(*[1_000_000] * 4)
    assert compute_weights(DEFAULT, submit(1_000_000), active) == (WEIGHT_ONE // 2,)
    assert compute_weights(DEFAULT, submit(100_000), active) == (WEIGHT_ONE // 20,)


def test_one_active_trainer_gets_everything():
    """AGG-W4: 1 / active wins over max_weight; and so with no active trainer at all."""
    assert compute_weights(DEFAULT, submit(7), submit(7)) == (WEIGHT_ONE,)
    assert compute_weights(DEFAULT, submit(7), []) == (WEIGHT_ONE,)


@pytest.mark.parametrize(
    ("weight_by", "claims", "counted"),
    [
        ("equal", (4, 2, 1), (1, 1, 1)),
        ("claims", (400, 2, 1), (400, 2, 1)),
        ("examples", (2**64 - 1, 2, 1), (2, 2, 1)),
        ("examples", (2**64 - 1, 50), (1, 1)),
        ("examples", (1, 50), (1, 1)),
        ("examples", (1, 50, 60, 70), (1, 50, 50, 50)),
    ],
)
def test_claimed_examples(weight_by, claims, counted):
    """AGG-W2: ignored, in full, or up to the median."""
    everyone = [Standing(10, claim) for claim in claims]
    weights = compute_weights(WeightParams(weight_by), everyone, everyone)
    assert weights == tuple(WEIGHT_ONE * size // sum(counted) for size in counted)


def test_a_crowd_of_newcomers_does_not_choose_the_median():
    """AGG-W2."""
    everyone = [Standing(1, 100)] * 3 + [Standing(1, 10**9, is_on_probation=True)] * 5
    assert compute_weights(BY_EXAMPLES, everyone, everyone) == (WEIGHT_ONE // 8,) * 8


@pytest.mark.parametrize("claim", [1, 600, 2**64 - 1])
def test_an_agreed_size_counts_in_full_whatever_its_trainer_claims(claim):
    """AGG-W2, AGG-W9."""
    everyone = [Standing(1, claim, 600), Standing(1, claim, 100), Standing(1, 100, 100)]
    assert compute_weights(BY_EXAMPLES, everyone, everyone) == (WEIGHT_ONE * 6 // 8, WEIGHT_ONE // 8, WEIGHT_ONE // 8)


def test_a_tiny_claim_does_not_take_the_weight_of_the_only_other_claim():
    """AGG-W2: this is why agreed sizes count for the median."""
    everyone = [Standing(1, 600, 600), Standing(1, 1), Standing(1, 599)]
    assert compute_weights(BY_EXAMPLES, everyone, everyone)[2] == WEIGHT_ONE * 599 // 1_200


def test_a_claim_counts_at_most_as_the_smallest_agreed_size():
    """AGG-W2."""
    everyone = [Standing(1, 600, 600), Standing(1, 100, 100), Standing(1, 2**64 - 1)]
    assert compute_weights(BY_EXAMPLES, everyone, everyone) == (WEIGHT_ONE * 6 // 8, WEIGHT_ONE // 8, WEIGHT_ONE // 8)


def test_a_trainer_that_never_claimed_counts_with_the_median_claim():
    """AGG-W2, AGG-W3: if it counted with one example, the first submitter would get all the weight."""
    first = Standing(10, 500)
    assert compute_weights(BY_EXAMPLES, [first], [first, *[Standing(10, 0)] * 7]) == (WEIGHT_ONE // 4,)


@given(st.lists(st.integers(1, 10_000), min_size=1, max_size=12), st.data())
def test_a_third_that_lies_gets_at_most_its_share(honest, data):
    """AGG-W2: whichever of the others have an agreed size."""
    lies = data.draw(st.lists(st.integers(1, 2**64 - 1), min_size=1, max_size=max(1, len(honest) // 2)))
    everyone = [Standing(1, claim) for claim in lies]
    everyone += [Standing(1, size, size * data.draw(st.booleans())) for size in honest]
    weights = compute_weights(BY_EXAMPLES, everyone, everyone)
    assert sum(weights[: len(lies)]) * (len(everyone) // 2 + 1) <= len(lies) * WEIGHT_ONE


def test_all_weights_are_zero_without_any_trust():
    """AGG-W8."""
    assert compute_weights(DEFAULT, submit(0, 0), submit(0)) == (0, 0)
    assert compute_weights(DEFAULT, [], []) == ()
