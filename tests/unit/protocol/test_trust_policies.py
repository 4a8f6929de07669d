from dataclasses import replace

import pytest

from flobc.errors import LocalProtocolError, UsageError
from flobc.protocol.context import Update
from flobc.protocol.parameter_fields import validate_parameters
from flobc.protocol.trust import (
    INITIAL_TRUST,
    TRUST_ONE,
    TrustEntry,
    TrustParams,
    TrustState,
)
from flobc.protocol.trust_policies import admit, admit_genesis, compute_trust_shares, credit, effective_trust

A, B, C, D = (bytes([i]) * 32 for i in range(4))
FULL = 65536
PENALTY = TrustParams()
FLOBC = TrustParams(policy="flobc")
NONE = TrustParams(policy="none")


def genesis(params, *trainers):
    return admit_genesis(params, trainers)


def scored(trainer, score):
    """A used update whose evidence equals its score."""
    return Update(trainer, 1, score, FULL, fault=False, accepted=True, used=True, evidence_ppm=score)


def rejected(trainer, score):
    return replace(scored(trainer, score), accepted=False, used=False)


def faulty(trainer):
    return replace(rejected(trainer, -1_000_000), fault=True)


def trust_of(state):
    return {trainer[0]: entry.trust for trainer, entry in state.entries.items()}


def build_state(**entries):
    """A ``penalty`` state from ``a=(trust, probation)``."""
    return TrustState({bytes([ord(k) - ord("a")]) * 32: TrustEntry(*v, 0) for k, v in entries.items()})


@pytest.mark.parametrize(
    "wrong",
    [
        {"policy": "plus"},
        {"floor": 0},
        {"floor": INITIAL_TRUST + 1},
        {"cap": INITIAL_TRUST - 1},
        {"probation_rounds": 0.5},
        {"probation_rounds": True},
        {"probation_share_ppm": 1_000_000},
        {"probation_share_ppm": 0},
        {"probation_rounds": -1},
    ],
)
def test_invalid_params(wrong):
    """TRUST-1."""
    with pytest.raises(UsageError, match=f"{next(iter(wrong))} must be .*, not "):
        validate_parameters(replace(PENALTY, **wrong))


@pytest.mark.parametrize("params", [PENALTY, FLOBC, NONE])
def test_default_params_are_valid(params):
    """TRUST-1."""
    validate_parameters(params)


@pytest.mark.parametrize("params", [PENALTY, FLOBC, NONE])
def test_invalid_second_admission(params):
    """TRUST-2."""
    state = genesis(params, A, B)
    before = dict(state.entries)
    with pytest.raises(LocalProtocolError, match="TRUST-2"):
        admit(params, state, A, 5)
    assert state.entries == before


@pytest.mark.parametrize("params", [PENALTY, FLOBC, NONE])
def test_invalid_unknown_trainer(params):
    """TRUST-3."""
    state = genesis(params, A)
    with pytest.raises(LocalProtocolError, match="TRUST-3"):
        credit(params, state, [scored(A, 5), scored(B, 5)], 1)
    with pytest.raises(LocalProtocolError, match="TRUST-3"):
        effective_trust(params, state, [A, B])


def test_none_ignores_scores():
    """TRUST-5."""
    state = genesis(NONE, C, A, B)
    assert trust_of(state) == {0: 333_333_334, 1: 333_333_333, 2: 333_333_333}
    assert credit(NONE, state, [scored(A, 900_000), faulty(B)], 1) == state
    assert set(trust_of(admit(NONE, state, D, 9)).values()) == {TRUST_ONE // 4}


def test_flobc_repeats_the_prototype():
    """TRUST-7, with the shares of three trainers worked by hand.

    1/3 + 0.1, 1/3 - 0.2 and max(1/3 - 0.5, 0) sum to 17/30: 13/17, 4/17 and 0.
    """
    state = genesis(FLOBC, A, B, C)
    state = credit(FLOBC, state, [scored(A, 100_000), scored(B, -200_000), scored(C, -500_000)], 1)
    assert trust_of(state) == {0: 764_705_883, 1: 235_294_117, 2: 0}


def test_flobc_credits_every_update_in_order():
    """TRUST-7: falling to 0 first and rising afterwards is not the same as the sum."""
    state = genesis(FLOBC, A, B)
    down_then_up = credit(FLOBC, state, [rejected(A, -800_000), scored(A, 500_000)], 1)
    up_then_down = credit(FLOBC, state, [scored(A, 500_000), rejected(A, -800_000)], 1)
    assert trust_of(down_then_up) == {0: TRUST_ONE // 2, 1: TRUST_ONE // 2}
    assert trust_of(up_then_down) == {0: 285_714_286, 1: 714_285_714}


def test_flobc_starts_again_when_nothing_is_left():
    """TRUST-8."""
    state = credit(FLOBC, genesis(FLOBC, A, B), [faulty(A), faulty(B)], 1)
    assert trust_of(state) == {0: TRUST_ONE // 2, 1: TRUST_ONE // 2}


def test_flobc_newcomer_erases_nothing():
    """TRUST-9: in the prototype, a join reset the trust of all trainers."""
    state = credit(FLOBC, genesis(FLOBC, A, B), [scored(A, 500_000)], 1)
    assert trust_of(state) == {0: 666_666_667, 1: 333_333_333}
    assert trust_of(admit(FLOBC, state, C, 2)) == {
        0: 444_444_445,
        1: 222_222_222,
        2: 333_333_333,
    }


def test_penalty_starts():
    """TRUST-11, TRUST-23."""
    state = genesis(PENALTY, A, B)
    state = admit(PENALTY, state, C, 7)
    assert state.entries == {
        A: TrustEntry(INITIAL_TRUST, 0, 0),
        B: TrustEntry(INITIAL_TRUST, 0, 0),
        C: TrustEntry(INITIAL_TRUST // 2, 5, 7),
    }


@pytest.mark.parametrize(
    ("trust", "evidence", "expected"),
    [
        (1_000_000, 800_000, 1_800_000),
        (1_000_000, -300_000, 700_000),
        (2_000_000, 0, 1_500_000),
        (400_000, 0, 700_000),
        (0, 0, 500_000),
        (-1, 0, -1),  # negative trust does not return with time
        (-2_000_000, 500_000, -1_500_000),
        (-1_000_000, -3_000_000, -2_000_000),
        (2_000_000, 3_000_000, 2_000_000),
    ],
)
def test_penalty_moves_trust_halfway_to_one_and_adds_the_evidence(trust, evidence, expected):
    """TRUST-20."""
    for result in (scored(A, evidence), rejected(A, evidence)):
        assert trust_of(credit(PENALTY, build_state(a=(trust, 0)), [result], 1)) == {0: expected}


def test_penalty_counts_one_result_per_trainer():
    """TRUST-12: fault before used before the worst rejected one; superseded ones not at all."""
    state = genesis(PENALTY, A)
    superseded = replace(scored(A, 90_000), used=False)
    for results, expected in (
        ([superseded, rejected(A, -90_000), scored(A, 10_000)], 1_010_000),
        ([rejected(A, -60_000), rejected(A, -90_000)], 910_000),
        ([scored(A, 10_000), faulty(A)], 0),
        ([superseded], INITIAL_TRUST),
    ):
        assert trust_of(credit(PENALTY, state, results, 1)) == {0: expected}


def test_penalty_changes_nothing_for_a_missed_round():
    """TRUST-20, TRUST-21."""
    state = build_state(a=(2_000_000, 0), b=(500_000, 3), c=(-1_000_000, 0))
    assert credit(PENALTY, state, [], 5) == state


@pytest.mark.parametrize(("trust", "expected"), [(2_000_000, 0), (1, 0), (-2_000_000, -2_000_000)])
def test_penalty_takes_all_trust_above_zero_for_a_fault(trust, expected):
    """TRUST-21: a fault does not wipe out negative trust."""
    assert credit(PENALTY, build_state(a=(trust, 0)), [faulty(A)], 1).entries[A] == TrustEntry(expected, 5, 0)


def test_penalty_weighs_by_the_trust_between_zero_and_one():
    """TRUST-19: negative trust does not lower what trainers on probation may hold."""
    state = build_state(a=(2_000_000, 0), b=(600_000, 0), c=(-2_000_000, 0), d=(2_000_000, 1))
    assert list(effective_trust(PENALTY, state, [A, B, C, D]).values()) == [1_000_000, 600_000, 0, 400_000]
    assert effective_trust(PENALTY, state, [C, D]) == {C: 0, D: 1_000_000}


def test_penalty_probation_weighs_little_together():
    """TRUST-19: a crowd of new identities beside one established trainer."""
    crowd = [bytes([1, i]) + bytes(30) for i in range(100)]
    state = genesis(PENALTY, A)
    for trainer in crowd:
        state = admit(PENALTY, state, trainer, 3)
    trust = effective_trust(PENALTY, state, [A, *crowd])
    assert trust[A] == INITIAL_TRUST
    assert {trust[trainer] for trainer in crowd} == {2_500}
    assert effective_trust(PENALTY, state, crowd) == dict.fromkeys(crowd, INITIAL_TRUST // 2)
    assert effective_trust(PENALTY, state, [A, crowd[0]]) == {A: INITIAL_TRUST, crowd[0]: INITIAL_TRUST // 4}


def test_shares_for_people_are_of_the_trust_that_counts():
    """TRUST-19: newcomers on probation hold trust, of which weights see a part."""
    params = TrustParams(probation_share_ppm=100_000)
    state = build_state(a=(TRUST_ONE, 0), b=(TRUST_ONE, 3), c=(TRUST_ONE, 3))
    shares = compute_trust_shares(params, state)
    assert sum(shares.values()) == pytest.approx(1)
    assert shares[b"\x01" * 32] + shares[b"\x02" * 32] == pytest.approx(0.1, abs=1e-5)


def test_nobody_has_a_share_if_nobody_has_trust():
    """TRUST-19."""
    assert compute_trust_shares(PENALTY, build_state(a=(0, 5), b=(-1_000_000, 0))) == {A: 0, B: 0}
