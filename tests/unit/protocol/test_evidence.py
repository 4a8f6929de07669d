"""The arithmetic from scores to evidence, with values worked out by hand (JOINT-6, JOINT-7)."""

import pytest

from flobc.protocol.joint_scoring import Effects, compute_effects, compute_evidence, count_doubted
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.quorum import get_quorum


@pytest.mark.parametrize(
    ("scores", "active", "usual_size", "shared_harm"),
    [
        ([-5], 1, 5, 5),
        ([-5, -3], 2, 5, 3),
        ([-5, 3], 2, 5, 0),
        ([-1, -5, -3], 3, 3, 3),
        ([-5, 1, 3], 3, 3, 0),
        ([-7, -5, 1, 3], 4, 5, 0),
        ([-7, -5, -1, 3], 4, 5, 1),
        ([-7, 1, 3, 5], 4, 5, 0),
        ([-7, -5, 1, 2, 3], 5, 3, 0),
        ([-7, -5, -3, -1], 6, 5, 3),
        ([-7, -5, -3, -1], 9, 5, 1),  # a third of the active trainers do not excuse each other
        ([-7, -5, -3, -1], 12, 5, 0),
    ],
)
def test_usual_size_and_shared_harm(scores, active, usual_size, shared_harm):
    """JOINT-6."""
    effects = compute_effects(scores, [1] * len(scores), [True] * len(scores), active)
    assert effects == Effects(tuple(score + shared_harm for score in scores), usual_size)


def test_only_established_trainers_say_what_is_usual():
    """JOINT-6."""
    effects = compute_effects([1, 1, -9, -9, -9], [2, 3, 1, 1, 1], [True, True, False, False, False], active=2)
    assert effects == Effects((2, 3, -18, -18, -18), usual_size=2)


def test_a_long_update_shares_the_harm_of_the_others_and_pays_more_for_its_own():
    """JOINT-6."""
    effects = compute_effects([-3, -3, -3, -3, -5, -5], [1, 1, 1, 2, 1, 2], [True] * 6, active=6)
    assert effects == Effects((0, 0, 0, 0, -2, -4), usual_size=3)


def test_a_short_update_earns_less_but_its_harm_is_not_excused():
    """JOINT-6."""
    effects = compute_effects([2, 2, 2, 2, -2], [10, 10, 10, 1, 1], [True] * 5, active=5)
    assert effects == Effects((20, 20, 20, 2, -20), usual_size=20)


def judge(effects, *, noise=0, progress=0.0, trust=1.0, is_established=None, doubted=0):
    """Return the evidence in units of 1. All trainers have the same trust, and are established by default."""
    num_updates = len(effects[0].values)
    evidence = compute_evidence(
        effects,
        noise=noise,
        progress=round(progress * PPM),
        trust=[round(trust * PPM)] * num_updates,
        is_established=is_established or [True] * num_updates,
        doubted=doubted,
    )
    return [value / PPM for value in evidence]


@pytest.mark.parametrize(
    ("effect", "trust", "evidence"),
    [
        (-30, 2.0, -0.1),  # -30 / (80 + 20) + 1 * 20 / (80 + 20)
        (-30, 1.0, -0.1),
        (-30, 0.5, -0.2),
        (-30, 0.0, -0.3),
        (-30, -2.0, -0.3),
        (-1000, 1.0, -2.8),  # only the gain is limited
        (1000, 1.0, 3.2),
    ],
)
def test_the_tolerance_shrinks_with_the_trust(effect, trust, evidence):
    """JOINT-7."""
    assert judge([Effects((effect,), usual_size=80)], noise=20, trust=trust) == [evidence]


@pytest.mark.parametrize(("progress", "tolerance"), [(0.0, 0.2), (0.5, 0.225), (1.0, 0.6)])
def test_the_tolerance_grows_with_the_progress(progress, tolerance):
    """JOINT-7: it is (20 + 80 p^4 / 2) / (20 + 80)."""
    assert judge([Effects((0,), usual_size=80)], noise=20, progress=progress) == [tolerance]


@pytest.mark.parametrize(("noise", "evidence"), [(0, [-0.25, -3]), (20, [0, -2.8]), (920, [0.9, -2.08])])
def test_great_harm_is_evidence_at_any_noise_level(noise, evidence):
    """JOINT-7: the tolerance stays below 1, so the limit of a gain hides no harm."""
    assert judge([Effects((-20, -10_000), usual_size=80)], noise=noise) == evidence


def list_effects(*values_by_validator):
    return [Effects(values, usual_size=100) for values in values_by_validator]


def test_the_tolerance_grows_with_the_disagreement():
    """JOINT-7: the mean gains are 1 and -1, and the validators lie 0.3, 0 and 0.5 from them: 0.3 / 2 counts."""
    effects = list_effects((60, -80), (100, -100), (120, -180))
    assert judge(effects, doubted=1) == [1.15, -0.85]
    assert judge(effects, doubted=1, trust=0) == [1, -1]


def test_a_liar_alone_makes_no_disagreement():
    """JOINT-7."""
    assert judge(list_effects(*[(100, -100)] * 3, (-300, 300)), doubted=1) == [1, -1]


def test_disagreement_about_newcomers_does_not_count():
    """JOINT-7: or a crowd of them could raise everybody's tolerance."""
    effects = list_effects((100, -200), (100, 0), (100, 200))
    assert judge(effects, doubted=1) == [1.5, 0.5]
    assert judge(effects, doubted=1, is_established=[True, False]) == [1, 0]


def test_updates_without_any_effect_give_no_evidence_before_there_is_noise():
    """JOINT-7."""
    assert judge([Effects((0,), usual_size=0)]) == [0]


def test_every_quorum_leaves_a_gain_to_believe():
    """JOINT-5, JOINT-7."""
    assert all(get_quorum(validators) > 2 * count_doubted(validators) for validators in range(1, 200))
