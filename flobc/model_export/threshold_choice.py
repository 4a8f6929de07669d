"""Choose an exported model's threshold on validation data."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from flobc.errors import UsageError
from flobc.learning.data.disclosure import FEWEST_PERSONS
from flobc.learning.data.task_uri import list_classes
from flobc.learning.task_api.calls import predict_outcomes
from flobc.learning.task_api.task import Examples, Splits, Task, Vector
from flobc.learning.tasks.predictions import compute_probabilities
from flobc.learning.tasks.thresholds import Flags, Risks, Threshold, choose_threshold
from flobc.model_export.training_record import read_training


@dataclass(frozen=True)
class WantedSensitivity:
    """The ``share`` of events that the model must find in labelled ``data``, or else in its run's validation data."""

    share: float
    data: Path | None = None

    def validate(self, encoding: Mapping[str, Any] | None, *, has_run_data: bool) -> None:
        """Check that a model with this encoding can get a threshold.

        Raises:
            UsageError: It cannot.
        """
        if len(list_classes(encoding or {})) != 2:
            raise UsageError("--sensitivity needs a model of two classes that was trained with --data; leave it out.")
        if self.data is None and not has_run_data:
            raise UsageError("The model's validation data is not here; name labelled data with --validation-data.")


class ChosenThreshold(NamedTuple):
    """A threshold, and its sensitivity and specificity in words, by the name of the data."""

    threshold: Threshold
    results: dict[str, str]


def score_run(task: Task, model: Vector, splits: Splits) -> dict[str, Examples]:
    """Return a run's ``validation`` and ``test`` examples, with the model's outputs as their features."""
    parts = {"validation": splits.validation, "test": splits.test}
    outcomes = {name: predict_outcomes(task, model, part) for name, part in parts.items()}
    return {name: Examples(each.predicted, each.observed) for name, each in outcomes.items() if each is not None}


def score_data(folder: Path, data: Path) -> dict[str, Examples]:
    """Like :func:`score_run`, for an exported model and a user's data. What has trained the model is left out."""
    from flobc.learning.tasks.evaluate import score_held_out  # noqa: PLC0415 - loads torch

    return score_held_out(folder, data, read_training(folder))


def choose_for_scores(encoding: Mapping[str, Any], share: float, scored: Mapping[str, Examples]) -> ChosenThreshold:
    """Return the threshold of a model of two classes. Its event is that of the label, or else the rarer class.

    Raises:
        UsageError: The validation data has too few examples of a class.
    """
    classes = list_classes(encoding)
    counts = {name: np.bincount(examples.labels, minlength=2) for name, examples in scored.items()}
    rare = int(counts["validation"][1] <= counts["validation"][0])
    if counts["validation"][rare] < FEWEST_PERSONS:
        raise UsageError(
            f"The validation data has {counts['validation'][rare]} examples of {classes[rare]!r}, but a threshold "
            f"needs {FEWEST_PERSONS}; give more with --validation-data."
        )
    event = classes.index(encoding.get("label", {}).get("event") or classes[rare])

    def rank(examples: Examples) -> tuple[Risks, Flags]:
        return compute_probabilities(np.asarray(examples.features))[:, event], examples.labels == event

    threshold = choose_threshold(classes[event], *rank(scored["validation"]), share)
    shown = [name for name in scored if counts[name].min() >= FEWEST_PERSONS]  # or the card would describe persons
    return ChosenThreshold(threshold, {name: threshold.describe_results(*rank(scored[name])) for name in shown})
