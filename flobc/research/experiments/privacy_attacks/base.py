"""What an attacker starts from, and the interface of what it finds."""

from abc import ABC, abstractmethod
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor, nn
from torch.nn import functional

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.batches import Batch, load_batch
from flobc.learning.frameworks.pytorch.objectives import find_scores
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.task import Examples, Task, TrainSettings, Vector
from flobc.protocol.genesis import ModelSpec

Table = npt.NDArray[np.float32]


@dataclass(frozen=True, eq=False)
class ObservedChange:
    """A change of a model that an attacker knows: an update, or the difference between two public models.

    Attributes:
        base: The model before the change, (D,).
        difference: What was added to it, (D,).
        examples: How many examples caused the change. This follows from the public headers.
        steps: The most steps that a trainer took. This follows from them too.
    """

    base: Vector
    difference: Vector
    examples: int
    steps: int

    @property
    def result(self) -> Vector:
        """The model after the change, (D,)."""
        return self.base + self.difference


@dataclass(frozen=True, eq=False)
class BackgroundKnowledge:
    """What every attacker knows: the task, its model, how trainers train, and a ``sample`` of similar examples.

    The sample contains none of the trainers' examples.
    """

    task: Task
    model: ModelSpec
    training: TrainSettings
    sample: Examples

    @cached_property
    def inputs(self) -> Tensor:
        """The features of the sample, in the shape that the model takes.

        Raises:
            UsageError: If an example has several arrays of features.
        """
        inputs = self.load(self.sample).inputs
        if not isinstance(inputs, Tensor):
            raise UsageError("Leakage can only be measured if the features of an example are a single array.")
        return inputs

    def build_module(self, vector: Vector) -> nn.Module:
        """Return the model as a module.

        Raises:
            UsageError: If the task has no PyTorch model.
        """
        exporter = as_workload(self.task).exporter
        module = None if exporter is None else exporter.restore_model(vector, self.model)
        if not isinstance(module, nn.Module):
            raise UsageError(f"Leakage can only be measured with a model in torch, but {self.task.name} has none.")
        return module

    def load(self, examples: Examples) -> Batch:
        """Return examples as tensors, in the shape that the model takes."""
        shape = self.task.input_shape if isinstance(self.task, TorchTask) else None
        return load_batch(examples, torch.device("cpu"), shape)

    def predict(self, vector: Vector, examples: Examples) -> Tensor:
        """Return the logarithm of each class's probability for each example, (N, C)."""
        with torch.no_grad():
            scores = find_scores(self.load(examples).feed(self.build_module(vector), feeds_labels=False))
            return functional.log_softmax(scores, dim=1)


class AttackResult(ABC):
    """What an attacker found out about the examples that caused a change."""

    @abstractmethod
    def compare(self, examples: Examples) -> float | None:
        """Return how much of these examples' secrets the finding contains, in percent.

        None means that the examples have no secret of this kind.
        """

    def guess(self, others: Iterable[Examples]) -> float | None:
        """Return how much guessing achieves, in percent: the mean result for examples that did not cause the change."""
        results = [self.compare(examples) for examples in others]
        guesses = [result for result in results if result is not None]
        return sum(guesses) / len(guesses) if guesses else None


def flatten(examples: Examples) -> Table:
    """Return the features, which must be a single array, as one row per example, (N, F)."""
    return np.asarray(examples.features, np.float32).reshape(len(examples), -1)
