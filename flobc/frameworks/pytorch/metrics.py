"""Metrics of a model on the test set. They are shown to people and do not affect the chain.

A metric is a scorer of scikit-learn, given by its name (``f1_macro``, ``roc_auc``, ``r2``) or as an object that
``sklearn.metrics.make_scorer`` returns. ``accuracy``, ``loss`` and ``perplexity`` need no scorer.
"""

from __future__ import annotations

import math
import warnings
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from flobc.did_you_mean import suggest
from flobc.errors import UsageError
from flobc.frameworks.pytorch.objectives import IGNORED, Answers, Objective, find_scores
from flobc.task_api.task import Evaluation

Array = npt.NDArray[Any]
Scorer = Callable[[Any, Any, Any], float]
"""A function of an estimator, its input and the labels, as ``sklearn.metrics.make_scorer`` returns it."""
Metrics = Iterable[str] | Mapping[str, str | Scorer]
"""Names of metrics, or metrics by the names under which they are shown."""
OWN: dict[str, Callable[[Evaluation], float]] = {
    "accuracy": lambda evaluation: evaluation.accuracy,
    "loss": lambda evaluation: evaluation.loss,
    "perplexity": lambda evaluation: math.exp(min(evaluation.loss, 700.0)),  # a larger loss would overflow
}
"""The metrics that follow from loss and accuracy."""


class MetricAccumulator:
    """Collects a model's answers on the test set, and computes the task's metrics.

    Without ``metrics``, the metric is ``r2`` if the model predicts numbers, and otherwise the accuracy.
    """

    def __init__(self, objective: Objective, metrics: Metrics, labels: Array) -> None:
        self._answers = find_answers(objective, labels)
        self._select = objective.select
        named = [metrics] if isinstance(metrics, str) else metrics
        self._metrics = dict(named) if isinstance(named, Mapping) else {name: name for name in named}
        if not self._metrics:
            self._metrics = {"r2": "r2"} if self._answers == "numbers" else {"accuracy": "accuracy"}
        self._needs_answers = any(metric not in OWN for metric in self._metrics.values())
        self._parts: list[tuple[Array, Array]] = []

    def keep(self, outputs: Any, labels: Tensor) -> None:
        """Add the answers to one batch, if a metric needs them."""
        if self._needs_answers:
            if self._select is not None:
                outputs, labels = self._select(outputs, labels)
            answers = align_answers(outputs, labels, self._answers)
            self._parts.append((answers[0].float().cpu().numpy(), answers[1].cpu().numpy()))

    def compute(self, evaluation: Evaluation) -> dict[str, float]:
        """Return ``loss`` and all metrics by name. A metric is NaN if the model's output is not finite.

        **Raises** UsageError if a metric does not exist, or does not fit the task.
        """
        results = {"loss": evaluation.loss}
        scores, labels = map(np.concatenate, zip(*self._parts, strict=True)) if self._parts else (np.empty(0),) * 2
        for name, metric in self._metrics.items():
            if isinstance(metric, str) and metric in OWN:
                results[name] = OWN[metric](evaluation)
            else:
                results[name] = self._score(name, metric, scores, labels) if np.isfinite(scores).all() else math.nan
        return results

    def _score(self, name: str, metric: str | Scorer, scores: Array, labels: Array) -> float:
        from flobc.frameworks.pytorch.precomputed_estimators import build_precomputed_estimator  # noqa: PLC0415 - loads scikit-learn, which takes seconds

        scorer = find_scorer(metric) if isinstance(metric, str) else metric
        try:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore")  # an untrained model may never predict some class
                return float(scorer(build_precomputed_estimator(self._answers, scores), scores, labels))
        except (ValueError, TypeError, AttributeError) as error:
            raise UsageError(f"The metric {name} cannot be computed for this task: {error}") from error


def find_scorer(name: str) -> Scorer:
    """Return the scorer of scikit-learn with this name. **Raises** UsageError if there is none."""
    from sklearn.metrics import get_scorer, get_scorer_names  # noqa: PLC0415 - as above

    known = get_scorer_names()
    if name not in known:
        raise UsageError(
            f"There is no metric {name!r}{suggest(name, [*OWN, *known])} Use accuracy, perplexity, or a name that "
            "scikit-learn accepts as `scoring`."
        )
    scorer: Scorer = get_scorer(name)
    return scorer


def find_answers(objective: Objective, labels: Array) -> Answers:
    """Return what the model predicts. If the model computes its own loss, the labels show it."""
    if objective.feeds_labels and labels.dtype.kind == "f":
        return "numbers" if labels.ndim == 1 else "flags"
    return objective.answers


def align_answers(outputs: Any, labels: Tensor, answers: Answers) -> tuple[Tensor, Tensor]:
    """Return the model's scores and the labels that belong to them.

    **Shapes**: for ``classes`` (N, C) and (N,), with one row per answer; otherwise (N,) or (N, K) each.

    **Raises** UsageError if there is another number of scores than the labels need.
    """
    scores = find_scores(outputs)
    if (answers != "classes" or labels.is_floating_point()) and scores.numel() != labels.numel():
        raise UsageError(
            f"The metrics cannot compare the model's output {tuple(scores.shape)} with the labels "
            f"{tuple(labels.shape)}. Give the task's Objective a function 'select' that returns the "
            "scores and labels to compare."
        )
    if answers != "classes":
        shape = (-1,) if labels.numel() == len(labels) else (len(labels), -1)
        return scores.reshape(shape), labels.reshape(shape)
    if "CausalLM" in type(outputs).__name__:  # each position predicts the next token
        scores = scores[:, -labels.shape[1] : -1]
        labels = labels[:, 1:]
    if labels.is_floating_point():  # a probability for each class
        labels = labels.argmax(1)
    if scores.dim() > 2 and scores.shape[:-1] != labels.shape:  # classes are in the second dimension
        scores = scores.movedim(1, -1)
    scores = scores.reshape(-1, scores.shape[-1])
    labels = labels.reshape(-1)
    counts = labels != IGNORED
    return (scores, labels) if bool(torch.all(counts)) else (scores[counts], labels[counts])
