"""What holds for any losses of joint scoring, and for any evidence under the policy ``penalty``."""

import math

from hypothesis import given
from hypothesis import strategies as st

from flobc.protocol.blocks import Backstop, ScoringPass
from flobc.protocol.joint_scoring import (
    LOSS_UNIT_BITS,
    compute_scores,
    encode_loss,
    extend_history,
    is_finite,
    is_regression,
    judge_updates,
    read_loss,
)
from flobc.protocol.messages import Losses
from flobc.protocol.params import ScoringParams
from flobc.protocol.trust import INITIAL_TRUST, WEIGHT_ONE, Scored, TrustEntry, TrustParams, TrustState
from flobc.protocol.trust_policies import DISTRUSTED_BELOW, credit, effective_trust

UPDATES = 4
PARAMS = ScoringParams(mode="joint", accept_tolerance=0)
PENALTY = TrustParams(policy="penalty")
TRAINER = b"t" * 32

usual = st.integers(0, 4096).map(lambda steps: steps / 1024)
anything = st.floats(width=32, allow_nan=False, allow_infinity=False)


def measurements(losses):
    return st.lists(losses, min_size=3 + UPDATES, max_size=3 + UPDATES)


@st.composite
def passes(draw):
    """The measurements of the honest validators, those of the liars, and how many liars the chain tolerates."""
    faulty = draw(st.integers(1, 2))
    honest = draw(st.lists(measurements(usual), min_size=faulty + 1, max_size=2 * faulty + 1))
    return honest, draw(st.lists(measurements(anything), min_size=faulty, max_size=faulty)), faulty


def build_pass(measured, factor=1.0) -> ScoringPass:
    bits = [[encode_loss(factor * loss) for loss in own] for own in measured]
    losses = {bytes([at]): Losses(*own[:3], tuple(own[3:])) for at, own in enumerate(bits)}
    return ScoringPass(Backstop.NONE, (WEIGHT_ONE // UPDATES,) * UPDATES, (-WEIGHT_ONE // UPDATES,) * UPDATES, losses)


def judge(scored: ScoringPass, faulty: int):
    history = extend_history(None, scored.losses.values(), faulty)
    return judge_updates(PARAMS, scored, [1] * UPDATES, range(UPDATES), history, faulty)


@given(st.floats(width=32))
def test_a_loss_is_read_exactly(loss):
    """JOINT-4: and one that is not finite is the worst."""
    bits = encode_loss(loss)
    assert is_finite(bits)
    expected = loss if math.isfinite(loss) else float.fromhex("0x1.fffffep127")
    assert read_loss(bits) == int(math.ldexp(expected, LOSS_UNIT_BITS))


@given(passes())
def test_liars_move_no_score_and_no_loss_out_of_the_honest_range(given_pass):
    """JOINT-6, JOINT-11."""
    honest, lies, faulty = given_pass
    true, scored = build_pass(honest), build_pass(honest + lies)
    for place, judgement in judge(scored, faulty).items():
        scores = [compute_scores(true.probes, losses)[place] for losses in true.losses.values()]
        assert min(scores) <= judgement.score <= max(scores)
    history = extend_history(None, scored.losses.values(), faulty)
    parents = [read_loss(losses.parent) for losses in true.losses.values()]
    assert min(parents) <= read_loss(history.best) <= max(parents)
    objections = [is_regression(PARAMS, history, [(own.parent, own.model)], 0) for own in true.losses.values()]
    assert (
        is_regression(PARAMS, history, [(own.parent, own.model) for own in scored.losses.values()], faulty)
        in objections
    )


@given(measurements(anything), st.sampled_from([2, 3]))
def test_a_liar_cannot_shield_great_harm_by_feigning_disagreement(lie, honest):
    """JOINT-7, JOINT-9: the honest validators agree that the first update does great harm."""
    true = [1.0, 1.0, 1.0, 0.25, 1.0625, 1.0625, 1.0625]
    judgements = judge(build_pass([true] * honest + [lie]), 1)
    assert [place for place, item in judgements.items() if item.harm] == [0]
    assert [place for place, item in judgements.items() if item.evidence < 0] == [0]


@given(st.lists(measurements(usual), min_size=3, max_size=4), st.integers(-40, 40))
def test_the_size_of_the_losses_does_not_matter(measured, exponent):
    """JOINT-7: so one default serves training from scratch and fine-tuning."""
    first, second = (judge(build_pass(measured, factor), 1) for factor in (1.0, 2.0**exponent))
    for place in range(UPDATES):
        assert bool(first[place].harm) == bool(second[place].harm)
        # The scale of a round without any score is the least number. Evidence above 1 counts like 1.
        assert abs(min(first[place].evidence, 10**6) - min(second[place].evidence, 10**6)) <= 1


def move(
    entry: TrustEntry, evidence: int = 0, *, fault: bool = False, used: bool = True, is_severe: bool = True
) -> TrustEntry:
    result = Scored(TRAINER, 0, 0, 65536, fault, accepted=used, used=used, evidence=evidence, is_severe=is_severe)
    return credit(PENALTY, TrustState({TRAINER: entry}), [result], 1).entries[TRAINER]


@given(st.integers(PENALTY.floor, PENALTY.cap), st.integers(-3 * 10**6, 10**12))
def test_trust_falls_only_for_harm_and_stays_in_range(trust, evidence):
    """TRUST-20."""
    entry = TrustEntry(trust, 0, 0)
    moved = move(entry, evidence).trust
    assert PENALTY.floor <= moved <= min(PENALTY.cap, trust * 5 // 4 if trust < DISTRUSTED_BELOW else 2 * trust)
    assert moved >= trust if evidence >= 0 else moved <= trust
    assert credit(PENALTY, TrustState({TRAINER: entry}), [], 1).entries[TRAINER] == entry


@given(st.integers(PENALTY.floor, INITIAL_TRUST), st.integers(-(10**6), -1))
def test_mild_evidence_makes_no_trainer_distrusted(trust, evidence):
    """TRUST-20, TRUST-22."""
    moved = move(TrustEntry(trust, 0, 0), evidence, is_severe=False).trust
    assert trust >= moved >= min(trust, DISTRUSTED_BELOW)


def test_a_reserve_of_trust_gives_no_more_weight():
    """TRUST-20."""
    reserve = move(TrustEntry(INITIAL_TRUST, 0, 0), 10**6)
    assert reserve.trust > INITIAL_TRUST
    assert effective_trust(PENALTY, TrustState({TRAINER: reserve}), [TRAINER]) == {TRAINER: INITIAL_TRUST}


def test_a_fault_begins_a_probation_that_only_used_updates_in_a_row_end():
    """TRUST-21."""
    entry = move(TrustEntry(INITIAL_TRUST, 0, 0), fault=True, used=False)
    assert (entry.trust, entry.probation) == (PENALTY.floor, 5)
    probations = []
    for used in (True, True, False, *[True] * 5, False):
        entry = move(entry, 100_000, used=used)
        probations.append(entry.probation)
    assert probations == [4, 3, 5, 4, 3, 2, 1, 0, 0]
    assert entry.trust > PENALTY.floor
