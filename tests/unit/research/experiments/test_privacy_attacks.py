"""Privacy attacks on updates whose private examples are known, and on changes that have nothing to do with them."""

import dataclasses
from functools import partial

import numpy as np
import pytest

from flobc.learning.frameworks.pytorch.batches import list_used
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.task_api.model_spec import build_model_spec
from flobc.learning.task_api.task import DataSource, Examples, TrainSettings
from flobc.learning.tasks.image_classification import load_digits
from flobc.learning.tasks.models import build_mlp, build_small_cnn
from flobc.research.experiments.privacy_attacks.base import BackgroundKnowledge, ObservedChange
from flobc.research.experiments.privacy_attacks.registry import PRIVACY_ATTACKS
from tests.support.selection import slow_except

ONE_STEP = TrainSettings(optimizer="sgd", learning_rate=0.1, batch_size=8, steps=1, epochs=None)
DIGITS = load_digits(DataSource())
PERCEPTRON = TorchTask("perceptron", partial(build_mlp, 64, (64,), 10), load_digits, input_shape=(1, 8, 8))
CONVOLUTIONS = TorchTask("convolutions", build_small_cnn, load_digits, input_shape=(1, 8, 8))


def train(
    task: TorchTask, examples: Examples, settings: TrainSettings = ONE_STEP
) -> tuple[ObservedChange, BackgroundKnowledge]:
    """The change that a training causes, and what every attacker knows."""
    base = task.initial_vector(1)
    difference = task.train(base, examples, settings, seed=1).vector - base
    background = BackgroundKnowledge(task, build_model_spec(task.model_info(), 1 << 17), settings, DIGITS.validation)
    return ObservedChange(base, difference, len(examples), settings.steps or 1), background


@pytest.mark.parametrize(
    ("attack", "task", "count", "minimum"),
    slow_except(
        [
            ("linear_layer", PERCEPTRON, 1, 100),
            ("linear_layer", PERCEPTRON, 8, 60),
            ("gradient", PERCEPTRON, 2, 100),
            ("gradient", CONVOLUTIONS, 1, 100),
        ],
        ("linear_layer", PERCEPTRON, 8, 60),
        ("gradient", PERCEPTRON, 2, 100),
    ),
)
def test_images_are_recovered_from_one_step(attack: str, task: TorchTask, count: int, minimum: float) -> None:
    private, others = DIGITS.train[:count], [DIGITS.test[:100]]
    change, background = train(task, private)
    finding = PRIVACY_ATTACKS[attack](change, background)
    guessed = finding.guess(others)
    assert (finding.compare(private) or 0) >= minimum
    assert guessed is not None
    assert guessed <= 10


def test_no_image_is_recovered_from_an_unrelated_change() -> None:
    private = DIGITS.train[:8]
    change, background = train(PERCEPTRON, private)
    unrelated = dataclasses.replace(change, difference=np.ascontiguousarray(change.difference[::-1]))
    assert PRIVACY_ATTACKS["linear_layer"](unrelated, background).compare(private) == 0


def test_a_linear_layer_behind_convolutions_gives_no_images() -> None:
    change, background = train(CONVOLUTIONS, DIGITS.train[:1])
    assert PRIVACY_ATTACKS["linear_layer"](change, background).compare(DIGITS.train[:1]) == 0


@pytest.mark.parametrize("task", [PERCEPTRON, CONVOLUTIONS], ids=lambda task: task.name)
def test_all_labels_of_one_step_are_named(task: TorchTask) -> None:
    for start in range(0, 80, 8):
        private = DIGITS.train[start : start + 8]
        finding = PRIVACY_ATTACKS["labels"](*train(task, private))
        assert finding.compare(private) == 100
        assert (finding.guess([DIGITS.test[:8], DIGITS.test[8:16]]) or 0) < 80


def test_members_are_distinguished_from_other_examples() -> None:
    private, others = DIGITS.train[:8], DIGITS.test
    change, background = train(PERCEPTRON, private)
    members, sure = (PRIVACY_ATTACKS[name](change, background) for name in ("members", "sure_members"))
    assert (members.compare(private) or 0) > 75
    assert 40 < (members.compare(others) or 0) < 60
    assert (sure.compare(others) or 0) < 5


def test_prevailing_classes_are_found_after_many_steps() -> None:
    """Three classes of ten make up all of a trainer's data."""
    private = DIGITS.train[np.flatnonzero(np.isin(DIGITS.train.labels, (2, 5, 7)))]
    settings = dataclasses.replace(PERCEPTRON.default_settings, epochs=3, optimizer="adam", learning_rate=0.005)
    change, background = train(PERCEPTRON, private, settings)
    finding = PRIVACY_ATTACKS["prevailing_classes"](change, background)
    assert finding.compare(private) == 100
    assert finding.compare(DIGITS.train) is None, "no class prevails"


def test_only_the_listed_examples_matter_for_a_training() -> None:
    """The laboratory must know which examples an update can give away."""
    shard, seed = DIGITS.train[:100], 5
    used = list_used(len(shard), ONE_STEP, seed)
    changed = np.array(shard.features)
    changed[np.setdiff1d(np.arange(len(shard)), used)] = 0
    base = PERCEPTRON.initial_vector(0)
    before, after = (
        PERCEPTRON.train(base, examples, ONE_STEP, seed).vector for examples in (shard, Examples(changed, shard.labels))
    )
    assert len(used) == ONE_STEP.batch_size
    assert np.array_equal(before, after)
