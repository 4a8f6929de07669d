"""The arithmetic from scores to evidence, with values worked out by hand (JOINT-6, JOINT-7)."""

import pytest

from flobc.protocol.joint_scoring import Effects, compute_effects, compute_evidence, count_doubted
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.quorum import get_quorum


@pytest.mark.parametrize(
    ("scores", "active", "usual_size", "shared_harm"),
    [
        ([-5], 1, 5, 0),  # no update excuses itself
        ([-5, -3], 2, 5, 3),
        ([-5, 3], 2, 5, 0),
        ([-1, -5, -3], 3, 3, 3),
        ([-5, 1, 3], 3, 3, 0),
        ([-7, -5, 1, 3], 4, 5, 5),
        ([-7, 1, 3, 5], 4, 5, 0),
        ([-7, -5, 1, 2, 3], 5, 3, 0),
        ([-7, -5, -3, -1], 6, 5, 3),  # a third of the active trainers do not excuse each other
        ([-7, -5, -3, -1], 9, 5, 1),
        ([-7, -5, -3, -1], 12, 5, 0),
    ],
)
def test_usual_size_and_shared_harm(scores, active, usual_size, shared_harm):
    """JOINT-6."""
    effects = compute_effects(scores, [1] * len(scores), [True] * len(scores), active)
    assert (effects.usual_size, effects.shared_harm) == (usual_size, shared_harm)


def test_only_established_trainers_say_what_is_usual():
    """JOINT-6."""
    effects = compute_effects([1, 1, -9, -9, -9], [2, 3, 1, 1, 1], [True, True, False, False, False], active=2)
    assert effects == Effects((2, 3, -9, -9, -9), usual_size=3, shared_harm=0)


@pytest.mark.parametrize(
    ("effect", "trust", "gain"),
    [
        (-50, 3.0, 0.1),  # (-50 + 20 + 1 * (20 + 20)) / (80 + 20)
        (-50, 1.0, 0.1),
        (-50, 0.5, -0.1),
        (-50, 0.0, -0.3),
        (-50, -3.0, -0.3),
        (-1000, 1.0, -3),
        (1000, 1.0, 3),
    ],
)
def test_the_tolerance_shrinks_with_the_trust(effect, trust, gain):
    """JOINT-7."""
    effects = Effects((effect,), usual_size=80, shared_harm=20)
    assert compute_evidence([effects], noise=20, trust=[round(trust * PPM)], doubted=0) == [round(gain * PPM)]


def test_updates_without_any_effect_give_no_evidence_before_there_is_noise():
    """JOINT-7."""
    assert compute_evidence([Effects((0,), 0, 0)], noise=0, trust=[PPM], doubted=0) == [0]


def test_every_quorum_leaves_a_gain_to_believe():
    """JOINT-5, JOINT-7."""
    assert all(get_quorum(validators) > 2 * count_doubted(validators) for validators in range(1, 200))
