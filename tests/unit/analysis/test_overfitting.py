"""A run recommends its best model (CHAIN-35) only if the later ones are clearly worse."""

from statistics import median
from types import SimpleNamespace

import pytest

from flobc.analysis.overfitting import Losses, describe_rise, list_overfitting_advice
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.joint_scoring import encode_loss
from flobc.protocol.messages import Measurement


def build_block(height, losses, *, is_joint):
    measurements = {index: Measurement(encode_loss(loss), 0) for index, loss in enumerate(losses)}
    return SimpleNamespace(
        height=height,
        header=SimpleNamespace(loss=round(median(losses) * SCORE_ONE)),
        body=SimpleNamespace(passes=[SimpleNamespace(measurements=measurements)] if is_joint else []),
    )


@pytest.mark.parametrize(
    ("losses", "is_joint", "is_advised"),
    [
        pytest.param(([0.7], [0.2], [0.3]), True, True, id="overfitted"),
        pytest.param(([0.7], [0.2], [0.3]), False, True, id="only-headers"),
        pytest.param(([0.7], [0.01], [0.03]), True, False, id="near-zero"),
        pytest.param(([0.21], [0.2], [0.21]), True, False, id="trained-first-model"),
        pytest.param(([0.3, 0.3, 5], [0.2, 0.2, 3], [0.3, 0.3, 1]), True, False, id="one-site-still-gains"),
        pytest.param(([0.7] * 3, [0.2, 0.2, 1], [0.21, 0.21, 4]), True, False, id="one-site-has-a-mistake"),
    ],
)
def test_the_median_and_the_mean_must_rise_clearly(losses, is_joint, is_advised):
    blocks = [build_block(height, own, is_joint=is_joint) for height, own in enumerate(losses, 1)]
    advice = list_overfitting_advice(blocks, best_height=1)
    assert len(advice) == is_advised
    assert all("from 0.2000 at height 1 to 0.3000 at height 2" in text and "--height best" in text for text in advice)


def test_a_model_that_never_improved_does_not_overfit():
    blocks = [build_block(height, [height], is_joint=True) for height in (1, 2)]
    assert list_overfitting_advice(blocks, best_height=0) == []


@pytest.mark.parametrize(("constant", "is_reported"), [(0.6, True), (0.65, False), (0.1, False), (None, False)])
def test_a_small_rise_counts_only_if_it_crosses_the_constant_answer(constant, is_reported):
    losses = (Losses(height, loss, loss, constant) for height, loss in enumerate((0.7, 0.59, 0.61)))
    assert (describe_rise(*losses) is not None) == is_reported
