"""How pretrained models are trained and scored: batches of similar texts, a sample for validators, no momentum."""

import numpy as np
import pytest
import torch

from flobc import Examples
from flobc.learning.frameworks.pytorch.batches import Batch
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.validation_budget import sample_evenly
from flobc.learning.tasks import get_task
from flobc.learning.tasks.pretrained import TEXTS, arrange_batches
from flobc.preparation.resolve import resolve
from tests.support.settings import resolve_keywords


def arrange(lengths, size, per_pass):
    """Return the lengths in each new batch. A text's label is its length."""
    labels = torch.tensor(lengths)
    whole = Batch({"attention_mask": (torch.arange(20) < labels[:, None]).int()}, labels)
    batches = list(arrange_batches(whole.split(size), TEXTS, per_pass))
    assert all(torch.equal(batch.inputs["attention_mask"].sum(1), batch.labels) for batch in batches)
    return [batch.labels.tolist() for batch in batches]


def test_texts_of_four_batches_are_grouped_by_length_and_stay_shuffled():
    assert arrange([5, 1, 8, 3, 2, 7, 4, 6, 9, 1, 2], 2, 100) == [[5, 6], [1, 2], [7, 8], [3, 4], [9], [1, 2]]


def test_the_repetitions_of_a_text_stay_in_different_batches():
    assert arrange([1, 2, 2, 1, 1, 2], 2, 1) == [[1, 2]] * 3


def test_a_sample_keeps_the_shares_of_the_classes_and_a_rare_class():
    labels = np.repeat([0, 1, 2], [750, 1, 249])
    examples = Examples(np.arange(1000), labels)
    sample = sample_evenly(examples, 64)
    assert np.bincount(sample.labels).tolist() == [48, 1, 16]
    assert np.array_equal(labels[sample.features], sample.labels)
    assert np.array_equal(sample_evenly(examples, 64).features, sample.features)


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({"task": "data:images?model=owner/name"}, "none"),
        ({"task": "data:images?model=owner/name", "server_optimizer": "adam"}, "adam"),
        ({"task": "data:images?model=owner/name", "server_optimizer": "nesterov"}, "nesterov"),
        ({"task": "data:images?model=cnn"}, "nesterov"),
    ],
)
def test_a_pretrained_model_has_no_server_optimiser_by_default(given, expected):
    assert resolve_keywords(**given).params.optimizer.name == expected


def test_a_pretrained_task_that_is_given_as_an_object_has_none_either():
    task = get_task("data:images?model=owner/name")
    assert resolve({}, as_workload(task)).settings.params.optimizer.name == "none"


def test_a_sample_of_numbers_covers_their_range():
    labels = np.arange(100, dtype=np.float32)[::-1]
    assert sample_evenly(Examples(labels, labels), 4).labels.tolist() == [87, 62, 37, 12]
