"""Turn a model's outputs into what it predicts: classes with their probabilities, numbers, or relative hazards."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain
from pathlib import Path
from typing import Any, BinaryIO, Protocol

import numpy as np
import numpy.typing as npt

from flobc.learning.data.task_uri import has_time, list_classes
from flobc.learning.tasks.thresholds import Threshold

STANDARD_INPUT = "standard input"


@dataclass(frozen=True, eq=False)
class Predictions:
    """What a model predicts for N inputs.

    Attributes:
        label: The name of what is predicted.
        values: The prediction for each input, of shape (N,): the name of a class, a number, or an answer.
        probabilities: Each class's probabilities, of shape (N,), by the name of the class. It is empty without classes.
        inputs: What was read from files, as texts by column: a table's rows, the images' names, or the questions. It
            is empty for inputs from memory.

    Examples:
        >>> import numpy as np
        >>> from flobc import Predictions
        >>> Predictions("ill", np.array(["no"]), {"no": np.array([0.9]), "yes": np.array([0.1])}).to_columns()
        {'predicted ill': array(['no'], dtype='<U2'), 'probability no': array([0.9]), 'probability yes': array([0.1])}
    """

    label: str
    values: npt.NDArray[Any]
    probabilities: Mapping[str, npt.NDArray[np.float64]] = field(default_factory=dict)
    inputs: Mapping[str, Sequence[str]] = field(default_factory=dict, repr=False)

    def __len__(self) -> int:
        return len(self.values)

    def to_columns(self) -> dict[str, npt.NDArray[Any]]:
        """Return the columns that ``flobc model predict`` adds, for a data frame or an Arrow table."""
        probabilities = {f"probability {name}": shares for name, shares in self.probabilities.items()}
        return {f"predicted {self.label}": self.values, **probabilities}


def join_predictions(blocks: Iterable[Predictions]) -> Predictions:
    """Return the predictions of at least one block as one."""
    parts = list(blocks)
    first = parts[0]
    if len(parts) == 1:
        return first
    return Predictions(
        first.label,
        np.concatenate([part.values for part in parts]),
        {name: np.concatenate([part.probabilities[name] for part in parts]) for name in first.probabilities},
        {name: list(chain.from_iterable(part.inputs[name] for part in parts)) for name in first.inputs},
    )


@dataclass(frozen=True)
class Target:
    """What a model's outputs mean.

    Attributes:
        name: The name of what is predicted.
        classes: The class of each output. It is empty if the model has no classes.
        mean: What is added to a predicted number, after it is multiplied by ``scale``.
        scale: The standard deviation of the label in the training data.
        is_hazard: Whether the output is the logarithm of a relative hazard.
        threshold: When one of two classes is predicted. Without it, the most probable class is.
    """

    name: str
    classes: tuple[str, ...] = ()
    mean: float = 0.0
    scale: float = 1.0
    is_hazard: bool = False
    threshold: Threshold | None = None

    def decode(self, outputs: npt.NDArray[np.float32], inputs: Mapping[str, Sequence[str]] = {}) -> Predictions:
        """Return the predictions for outputs of shape (N, outputs)."""
        scores = outputs.astype(np.float64)
        if not self.classes:
            numbers = np.exp(scores) if self.is_hazard else scores * self.scale + self.mean
            return Predictions(self.name, numbers[:, 0], {}, inputs)

        shares = dict(zip(self.classes, compute_probabilities(scores).T, strict=True))
        places = scores.argmax(1)
        if self.threshold is not None:
            event = self.classes.index(self.threshold.event)
            places = np.where(shares[self.threshold.event] >= self.threshold.probability, event, 1 - event)
        return Predictions(self.name, np.array(self.classes, object)[places], shares, inputs)


def compute_probabilities(logits: npt.NDArray[Any]) -> npt.NDArray[np.float64]:
    """Return the softmax of each row of shape (N, classes)."""
    scores = np.asarray(logits, np.float64)
    shares = np.exp(scores - scores.max(1, keepdims=True))
    probabilities: npt.NDArray[np.float64] = shares / shares.sum(1, keepdims=True)
    return probabilities


def read_target(encoding: Mapping[str, Any]) -> Target:
    """Return what a model with this encoding of a table, of images or of arrays predicts."""
    if has_time(encoding):
        return Target("relative hazard", is_hazard=True)
    if "target" in encoding:
        return Target("number", (), *encoding["target"])
    label = encoding.get("label", {"name": "class"})
    return Target(label["name"], tuple(list_classes(encoding)), label.get("mean", 0.0), label.get("scale", 1.0))


class Predictor(Protocol):
    """Predicts one kind of data with an exported model. Each method raises DataError for other data."""

    def predict_values(self, inputs: Any) -> Predictions:
        """Predict inputs that are in memory."""

    def predict_source(self, source: Path | BinaryIO) -> Iterator[Predictions]:
        """Yield the predictions for a file, a folder or a stream, in at least one block."""
