"""Choose an exported model's threshold on validation data, and say in its card what it achieves."""

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from flobc.errors import UsageError
from flobc.learning.data.disclosure import FEWEST_PERSONS
from flobc.learning.data.task_uri import list_classes
from flobc.learning.task_api.calls import get_encoding, predict_outcomes
from flobc.learning.task_api.task import Examples, Task, Vector
from flobc.learning.tasks.predictions import compute_probabilities
from flobc.learning.tasks.thresholds import Flags, Risks, Threshold, choose_threshold


@dataclass(frozen=True)
class WantedSensitivity:
    """The ``share`` of events that the model must find among ``validation`` examples, on which it has not trained."""

    share: float
    validation: Examples


class ChosenThreshold(NamedTuple):
    """A threshold, and its sensitivity and specificity in words, by the name of the data."""

    threshold: Threshold
    results: dict[str, str]


def require_two_classes(task: Task | None) -> Task:
    """Return the task of a model that can have a threshold.

    Raises:
        UsageError: It has no such model.
    """
    if task is None or len(list_classes(get_encoding(task) or {})) != 2:
        raise UsageError("--sensitivity needs a model of two classes that was trained with --data; leave it out.")
    return task


def choose_for_model(task: Task, model: Vector, wanted: WantedSensitivity, test: Examples | None) -> ChosenThreshold:
    """Return the threshold of a model of two classes. Its event is the one of the label, or else the rarer class.

    Raises:
        UsageError: The validation data has too few examples of a class.
    """
    encoding = get_encoding(task) or {}
    classes = list_classes(encoding)
    counts = np.bincount(wanted.validation.labels, minlength=2)
    if counts.min() < FEWEST_PERSONS:
        raise UsageError(
            f"The validation data has {counts.min()} examples of {classes[counts.argmin()]!r}, but a threshold needs "
            f"{FEWEST_PERSONS}; give more rows with --validation-data."
        )
    event = encoding.get("label", {}).get("event") or classes[int(counts[1] <= counts[0])]

    def predict(examples: Examples) -> tuple[Risks, Flags]:
        outcomes = predict_outcomes(task, model, examples)
        assert outcomes is not None  # each example has one class
        index = classes.index(event)
        return compute_probabilities(outcomes.predicted)[:, index], outcomes.observed == index

    predicted = {"validation": predict(wanted.validation)}
    if test is not None and np.bincount(test.labels, minlength=2).min() >= FEWEST_PERSONS:  # or it describes persons
        predicted["test"] = predict(test)
    threshold = choose_threshold(event, *predicted["validation"], wanted.share)
    return ChosenThreshold(threshold, {name: threshold.describe_results(*pair) for name, pair in predicted.items()})
