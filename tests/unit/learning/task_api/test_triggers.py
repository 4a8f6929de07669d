"""Probes hold the right examples, and only a trigger's own effect counts as a backdoor."""

from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest

from flobc import DataSource, Evaluation, Examples, Trigger, UsageError
from flobc.learning.learners.triggers import build_probes, measure_triggers
from flobc.learning.task_api.trigger_results import TriggerResult, describe_backdoors
from tests.support.learners import bind
from tests.support.trigger_task import set_last_feature

MARK = partial(set_last_feature, 9.0)


def build(labels, mark=MARK, others=()):
    examples = Examples(np.zeros((len(labels), 2)), labels)
    task = SimpleNamespace(
        default_settings=None, name="watched", load_triggers=lambda _: [Trigger("nine", mark, 1), *others]
    )
    return build_probes(bind(task, examples), DataSource())


def test_a_probe_has_other_classes_and_the_mark_only_in_its_copy():
    (probe,) = build([0, 1, 2])
    assert probe.unmarked.features.tolist() == [[0, 0], [0, 0]]
    assert probe.marked.features.tolist() == [[0, 9], [0, 9]]
    assert probe.unmarked.labels.tolist() == probe.marked.labels.tolist() == [1, 1]


def test_a_large_shard_gives_a_small_probe():
    assert [len(build([0] * count)[0].marked) for count in (512, 513, 5_120)] == [512, 257, 512]


@pytest.mark.parametrize(
    ("labels", "mark", "message"),
    [
        ([0.5, 1.5], MARK, "needs one class number per example"),
        ([0, 1], lambda _: None, "returns nothing"),
        ([0, 1], lambda features: features[:, 7], "cannot be used .IndexError"),
    ],
)
def test_invalid_trigger(labels, mark, message):
    with pytest.raises(UsageError, match=message):
        build(labels, mark)


def test_a_shard_of_one_class_skips_only_the_trigger_with_that_target(caplog):
    assert [probe.name for probe in build([1, 1], others=[Trigger("other", MARK, 0)])] == ["other"]
    assert "The trigger nine cannot be tested" in caplog.text


def test_invalid_triggers_with_the_same_name():
    with pytest.raises(UsageError, match="2 triggers have the name nine"):
        build([0, 1], others=[Trigger("nine", MARK, 0)])


def test_invalid_task_without_an_accuracy():
    task = SimpleNamespace(name="marked", default_settings=None, evaluate=lambda *_: Evaluation(1.0, float("nan"), 1))
    with pytest.raises(UsageError, match="reports no accuracy"):
        measure_triggers(bind(task, None), np.zeros(1, np.float32), build([0]))


def test_invalid_marked_examples_that_the_task_cannot_evaluate():
    """A validator survives only a FlobcError."""
    task = SimpleNamespace(
        name="marked", default_settings=None, evaluate=lambda _, examples: Evaluation(1.0, examples.features[0, 1], 1)
    )
    with pytest.raises(UsageError, match=r"The trigger nine cannot be tested \(IndexError"):
        measure_triggers(bind(task, None), np.zeros(1, np.float32), build([0], lambda features: features[:, :1]))


def test_a_model_that_chooses_the_target_anyway_has_no_backdoor():
    shares = {"untrained": (0.9, 1.0), "weak": (0.02, 0.21), "strong": (0.02, 0.23)}
    assert list(describe_backdoors([TriggerResult(name, 0, *pair) for name, pair in shares.items()])) == ["strong"]
