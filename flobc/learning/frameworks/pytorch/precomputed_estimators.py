"""scikit-learn estimators whose answers are already known, so that its scorers can judge any model.

Importing this module imports scikit-learn, which takes seconds.
"""

from typing import Any

import numpy as np
import numpy.typing as npt
import torch
from sklearn.base import BaseEstimator, ClassifierMixin, RegressorMixin

from flobc.learning.frameworks.pytorch.predictions import Kind

Array = npt.NDArray[Any]


class PrecomputedClassifier(ClassifierMixin, BaseEstimator):  # type: ignore[misc]
    """A classifier. Its input is the real model's output: (N, C)."""

    def __init__(self, classes: int) -> None:
        self.classes = classes
        self.classes_ = np.arange(classes)

    def predict(self, scores: Array) -> Array:
        """Return the most likely class."""
        return np.asarray(scores.argmax(axis=1))

    def predict_proba(self, scores: Array) -> Array:
        """Return the probability of each class."""
        return torch.softmax(torch.from_numpy(scores), 1).numpy()


class PrecomputedBinaryClassifier(PrecomputedClassifier):
    """A classifier with one yes-or-no label, or several of them. Its input is the real model's output: (N,) or (N, K).

    With several labels, scikit-learn must not mistake two of them for the two classes of one label.
    """

    def predict(self, scores: Array) -> Array:
        """Return 1 for each flag that is set."""
        return (scores > 0).astype(int)

    def predict_proba(self, scores: Array) -> Array:
        """Return the probabilities of no and yes, or with several labels the probability of each yes."""
        shares = torch.sigmoid(torch.from_numpy(scores)).numpy()
        return np.stack([1 - shares, shares], axis=1) if shares.ndim == 1 else shares


class PrecomputedRegressor(RegressorMixin, BaseEstimator):  # type: ignore[misc]
    """A regressor. Its input is the real model's output."""

    def predict(self, scores: Array) -> Array:
        """Return the numbers."""
        return scores


def build_precomputed_estimator(answers: Kind, scores: Array) -> BaseEstimator:
    """Return the estimator for a model that predicts ``answers``, with the output ``scores``."""
    if answers == "numbers":
        return PrecomputedRegressor()
    if answers == "flags":
        return PrecomputedBinaryClassifier(2 if scores.ndim == 1 else max(3, scores.shape[1]))
    return PrecomputedClassifier(scores.shape[1])
