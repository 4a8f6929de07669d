"""What holds for any measurements of joint scoring, and for any evidence under the policy ``penalty``."""

import math

from hypothesis import given
from hypothesis import strategies as st

from flobc.protocol.context import Update
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.joint_scoring import (
    LOSS_UNIT_BITS,
    compute_effects,
    compute_evidence,
    compute_progress,
    compute_usual_effect,
    encode_loss,
    extend_losses,
    is_finite,
    is_regression,
    read_loss,
)
from flobc.protocol.messages import Measurement
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.params import ScoringParams
from flobc.protocol.trust import INITIAL_TRUST, TrustEntry, TrustParams, TrustState
from flobc.protocol.trust_policies import credit, effective_trust

UPDATES = 5
DEFAULT = ScoringParams()
PENALTY = TrustParams(policy="penalty")
TRAINER = b"t" * 32
NO_TRUST = (0,) * UPDATES
"""Without trust there is no tolerance, so the evidence is the mean gain."""

rows = st.lists(st.integers(-SCORE_ONE, SCORE_ONE), min_size=UPDATES, max_size=UPDATES)
sizes = st.lists(st.integers(1, 2**20), min_size=UPDATES, max_size=UPDATES)
noise_levels = st.integers(0, 2**40)
losses = st.floats(width=32, allow_nan=False, allow_infinity=False).map(encode_loss)


@st.composite
def passes(draw, measured=rows):
    """What the honest validators measured, and what the liars say. The chain tolerates just so many liars."""
    faulty = draw(st.integers(1, 2))
    honest = draw(st.lists(measured, min_size=faulty + 1, max_size=2 * faulty + 1))
    return honest, draw(st.lists(measured, min_size=faulty, max_size=faulty))


def list_effects(scores, lengths):
    return [compute_effects(own, lengths, [True] * UPDATES, UPDATES) for own in scores]


def judge(scores, faulty, lengths, noise=0, trust=(INITIAL_TRUST // 2,) * UPDATES):
    effects = list_effects(scores, lengths)
    is_established = [True] * UPDATES
    return compute_evidence(
        effects, noise=noise, progress=0, trust=trust, is_established=is_established, doubted=faulty
    )


@given(st.floats(width=32))
def test_a_loss_is_read_exactly(loss):
    """JOINT-4: and one that is not finite is the worst."""
    bits = encode_loss(loss)
    assert is_finite(bits)
    expected = loss if math.isfinite(loss) else float.fromhex("0x1.fffffep127")
    assert read_loss(bits) == int(math.ldexp(expected, LOSS_UNIT_BITS))


@given(passes(), sizes, noise_levels)
def test_liars_move_no_mean_gain_out_of_the_honest_range(given_pass, lengths, noise):
    """JOINT-7."""
    honest, lies = given_pass
    alone = [judge([own], 0, lengths, noise, NO_TRUST) for own in honest]
    mean_gains = judge(honest + lies, len(lies), lengths, noise, NO_TRUST)
    for value, gains in zip(mean_gains, zip(*alone, strict=True), strict=True):
        assert min(gains) <= value <= max(gains)


@given(passes(), sizes)
def test_liars_raise_the_disagreement_no_further_than_honest_gains_differ(given_pass, lengths):
    """JOINT-7: without noise and progress, the tolerance is the disagreement."""
    honest, lies = given_pass
    alone = [judge([own], 0, lengths, trust=NO_TRUST) for own in honest]
    honest_spread = sum(max(gains) - min(gains) for gains in zip(*alone, strict=True)) // UPDATES

    trusted = judge(honest + lies, len(lies), lengths, trust=[INITIAL_TRUST] * UPDATES)
    distrusted = judge(honest + lies, len(lies), lengths, trust=NO_TRUST)
    assert 0 <= trusted[0] - distrusted[0] <= honest_spread


@given(passes(), sizes)
def test_liars_move_the_usual_effect_only_as_far_as_honest_ones_go(given_pass, lengths):
    """JOINT-6: and with it the noise level."""
    honest, lies = given_pass
    honest_sizes = [effects.usual_size for effects in list_effects(honest, lengths)]
    assert min(honest_sizes) <= compute_usual_effect(list_effects(honest + lies, lengths)) <= max(honest_sizes)


@given(st.lists(rows, min_size=4, max_size=4), sizes)
def test_harm_below_the_noise_level_is_no_evidence_against_a_trusted_trainer(scores, lengths):
    """JOINT-7."""
    assert min(judge(scores, 1, lengths, noise=SCORE_ONE * max(lengths), trust=[INITIAL_TRUST] * UPDATES)) >= 0


@given(losses, losses)
def test_progress_is_a_share_and_needs_a_loss_below_that_of_a_constant_answer(parent, constant):
    """JOINT-7: also for losses of 0 or less."""
    progress = compute_progress(Measurement(parent, 0, constant=constant))
    assert 0 <= progress <= (PPM if read_loss(parent) < read_loss(constant) else 0)


@given(passes(st.builds(Measurement, losses, losses)))
def test_whether_a_step_is_refused_is_the_opinion_of_an_honest_validator(given_pass):
    """JOINT-8."""
    honest, lies = given_pass

    def refuses(measured, faulty):
        by_key = {bytes([at]): own for at, own in enumerate(measured)}
        return is_regression(DEFAULT, extend_losses({}, by_key), by_key, faulty)

    assert refuses(honest + lies, len(lies)) in [refuses([own], 0) for own in honest]


@given(st.lists(rows.filter(all), min_size=4, max_size=4), sizes, st.integers(2, 2**40))
def test_the_size_of_the_updates_does_not_matter(scores, lengths, factor):
    """JOINT-6: so one default serves training from scratch and fine-tuning."""
    longer = [factor * length for length in lengths]
    trust = [0, INITIAL_TRUST] * 2 + [0]
    assert judge(scores, 1, lengths, trust=trust) == judge(scores, 1, longer, trust=trust)


@given(rows, sizes)
def test_a_validator_blames_fewer_than_half_of_the_trainers(scores, lengths):
    """JOINT-6, JOINT-7: and never one whose score is as good as the median one, however long its update is."""
    blamed = [place for place, value in enumerate(judge([scores], 0, lengths)) if value < 0]
    assert 2 * len(blamed) < UPDATES
    assert all(scores[place] < sorted(scores)[UPDATES // 2] for place in blamed)


def move(entry: TrustEntry, evidence: int = 0, *, fault: bool = False, used: bool = True) -> TrustEntry:
    result = Update(TRAINER, 0, 0, 65536, fault, accepted=used, used=used, evidence_ppm=evidence)
    return credit(PENALTY, TrustState({TRAINER: entry}), [result], 1).entries[TRAINER]


@given(st.integers(-PENALTY.cap, -1), st.lists(st.integers(-3 * PPM, 0), max_size=20))
def test_negative_trust_does_not_return_without_help(trust, evidence):
    """TRUST-20."""
    entry = TrustEntry(trust, 0, 0)
    for value in evidence:
        entry = move(entry, value)
    assert -PENALTY.cap <= entry.trust <= trust


@given(st.integers(-499_000, PPM))
def test_lasting_evidence_leaves_one_plus_twice_its_size(evidence):
    """TRUST-20."""
    entry = TrustEntry(INITIAL_TRUST, 0, 0)
    for _ in range(25):
        entry = move(entry, evidence)
    assert abs(entry.trust - min(INITIAL_TRUST + 2 * evidence, 2 * PPM)) <= 2


def test_a_reserve_of_trust_gives_no_more_weight():
    """TRUST-20."""
    reserve = move(TrustEntry(INITIAL_TRUST, 0, 0), 10**6)
    assert reserve.trust > INITIAL_TRUST
    assert effective_trust(PENALTY, TrustState({TRAINER: reserve}), [TRAINER]) == {TRAINER: INITIAL_TRUST}


def test_a_fault_begins_a_probation_that_only_used_updates_in_a_row_end():
    """TRUST-21."""
    entry = move(TrustEntry(INITIAL_TRUST, 0, 0), fault=True, used=False)
    assert (entry.trust, entry.probation) == (0, 5)
    probations = []
    for used in (True, True, False, *[True] * 5, False):
        entry = move(entry, 100_000, used=used)
        probations.append(entry.probation)
    assert probations == [4, 3, 5, 4, 3, 2, 1, 0, 0]
    assert entry.trust > INITIAL_TRUST
