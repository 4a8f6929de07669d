"""Train and judge classifiers of data in which some classes are rare: class weights, rankings, and advice."""

import math
import shlex
from collections.abc import Sequence
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.nn import functional

from flobc.errors import UsageError
from flobc.learning.data.task_uri import BALANCED
from flobc.learning.frameworks.pytorch.objectives import Objective, find_scores
from flobc.learning.frameworks.pytorch.reported_metrics import Array, Scorer
from flobc.text.did_you_mean import suggest

_RARE = 0.25
"""A class is rare if it has at most this many examples per example of the most frequent class."""
_FEWEST_TESTED = 5
"""With fewer test examples of a class, a good model may miss most of them by chance."""
_SHOWN = 3


def compute_class_weights(text: str, classes: Sequence[str], labels: Array) -> tuple[float, ...]:
    """Return the weight of each class in the loss.

    Args:
        text: Weights such as ``fraud=20,normal=0.5``, or ``balanced``, which gives all classes in ``labels`` the same
            total weight, like scikit-learn. All other classes get 1.
        classes: The names of the classes, in the order of their numbers.
        labels: The class numbers of the training data, of shape (N,).

    Raises:
        UsageError: The data has no classes, or the text has an unknown class or an invalid weight.
    """
    if not classes or labels.ndim != 1:
        raise UsageError("--class-weight needs data with one class per example; leave it out.")

    if text == BALANCED:
        counts = np.bincount(labels, minlength=len(classes)).tolist()
        num_present = sum(map(bool, counts))
        return tuple(len(labels) / (num_present * count) if count else 1.0 for count in counts)

    weights = dict.fromkeys(classes, 1.0)
    for item in text.split(","):
        name, equals, number = map(str.strip, item.rpartition("="))
        try:
            weight = float(number)
        except ValueError:
            weight = math.nan

        if not equals or not 0 < weight < math.inf:
            raise UsageError(
                f"--class-weight takes {BALANCED}, or classes with weights above 0 such as '{classes[-1]}=10', not "
                f"{item!r}."
            )
        if name not in weights:
            raise UsageError(
                f"The data has no class {name!r}{suggest(name, classes)} Give --class-weight one of: "
                f"{', '.join(classes[:10])}."
            )
        weights[name] = weight
    return tuple(weights.values())


def build_weighted_objective(weights: tuple[float, ...]) -> Objective:
    """Return the cross entropy in which each example counts by the weight of its class."""
    return Objective(partial(_compute_weighted_loss, weights), answers="classes")


def _compute_weighted_loss(weights: tuple[float, ...], outputs: Any, labels: Tensor) -> Tensor:
    # Torch's own mean divides by the batch's weights. That would cancel them in a batch of one class or one example.
    scores = find_scores(outputs)
    weight = torch.tensor(weights, dtype=scores.dtype, device=scores.device)
    return functional.cross_entropy(scores, labels, weight, reduction="none").mean()


def build_ranking_metrics(positive: int) -> dict[str, Scorer]:
    """Return ``roc_auc`` and ``average_precision`` for two classes, of which ``positive`` is the one to find.

    Both are NaN if the test set lacks one of the classes.
    """
    return {name: partial(_score_ranking, name, positive) for name in ("roc_auc", "average_precision")}


def _score_ranking(name: str, positive: int, estimator: Any, scores: Array, labels: Array) -> float:
    from sklearn.metrics import average_precision_score, roc_auc_score  # noqa: PLC0415 - takes seconds

    del estimator
    if len(np.unique(labels)) < 2:
        return math.nan

    # The margin ranks like the probability, but confident answers are not all rounded to 1.
    margins = scores[:, positive] - scores[:, 1 - positive]
    score = roc_auc_score if name == "roc_auc" else average_precision_score
    return float(score(labels == positive, margins))


def score_mean_auc(estimator: Any, scores: Array, labels: Array) -> float:
    """Return the mean AUC of each class against all others, from logits of shape (N, C); NaN if one is missing."""
    from sklearn.metrics import roc_auc_score  # noqa: PLC0415 - takes seconds

    if len(np.unique(labels)) < scores.shape[1]:
        return math.nan
    return float(roc_auc_score(labels, estimator.predict_proba(scores), multi_class="ovr"))


def describe_missed_classes(
    found: Sequence[int], labels: Array, classes: Sequence[str], *, is_weighted: bool, is_private: bool
) -> list[str]:
    """Return a warning with advice if a model always answers the same, or misses most examples of a rare class.

    Args:
        found: The number of correct answers for each class.
        labels: The class numbers of the test set, of shape (N,).
        classes: The names of the classes, in the order of their numbers.
        is_weighted: Whether the training already had class weights.
        is_private: Whether it had differential privacy, which needs other advice.
    """
    counts = {label: count for label, count in enumerate(np.bincount(labels).tolist()) if count}
    rare_classes = [label for label, count in counts.items() if count <= _RARE * max(counts.values())]
    found_classes = [label for label in counts if found[label]]
    missed_classes = [
        label for label in rare_classes if counts[label] >= _FEWEST_TESTED and 2 * found[label] < counts[label]
    ]

    is_constant = len(counts) > 1 and len(found_classes) == 1 and found[found_classes[0]] == counts[found_classes[0]]
    if is_constant:
        name = classes[found_classes[0]]
        problem = f"always answers {name!r} on the test set" if len(classes) == 2 else f"finds no class but {name!r}"
    elif missed_classes:
        shown_phrases = [
            f"{found[label]} of the {counts[label]} test examples of {classes[label]!r}" for label in missed_classes
        ]
        problem = f"finds only {', '.join(shown_phrases[:_SHOWN])}{', ...' if len(shown_phrases) > _SHOWN else ''}"
    else:
        return []

    if is_weighted:
        advice = "other weights"
    elif is_private:
        # Balanced weights are refused, and clipping undoes weights above 1.
        frequent_class = max(counts, key=counts.__getitem__)
        weight = f"{classes[frequent_class]}={min(counts.values()) / counts[frequent_class]:.2g}"
        advice = f"--class-weight {shlex.quote(weight)}"
    else:
        advice = f"--class-weight {BALANCED}" if rare_classes else "another --learning-rate"
    if is_private:
        advice += ", a larger --dp-epsilon"

    if len(classes) == 2:
        threshold = "give it your own threshold with flobc model export --sensitivity"
    else:
        threshold = "choose your own threshold for the probabilities that flobc model predict gives"
    return [f"The model {problem}. Try {advice} or more --rounds, or {threshold}."]
