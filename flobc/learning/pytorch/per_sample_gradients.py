"""Compute the gradient of each example's loss with ``torch.func``, for training with differential privacy."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor, nn
from torch.func import functional_call, grad, vmap

from flobc.errors import DataError, UsageError, describe_origin
from flobc.learning.objectives import Objective
from flobc.learning.pytorch.batches import Batch, load_batch
from flobc.learning.pytorch.custom_loop import TrainModel
from flobc.learning.pytorch.flat_parameters import FlatModule
from flobc.learning.pytorch.model_factory import view_as_floats
from flobc.learning.pytorch.model_probe import ModelTraits
from flobc.learning.task import Examples, ModelInfo, Vector, is_replaced

_NUMBERS_PER_PART = 1 << 24
"""How many numbers the gradients of one part have at most, unless a single example has more."""


class PerSampleGradientMixin:
    """The methods of :class:`~flobc.learning.privacy.dp_sgd.GradientTask`, for a task whose model is a torch module.

    The module is in evaluation mode. So dropout is off, because it would only add more noise.
    """

    name: str
    input_shape: tuple[int, ...] | None
    train_model: TrainModel | None
    _objective: Objective

    def model_info(self) -> ModelInfo:
        """Return the module's tensors."""
        raise NotImplementedError

    def _load_few(self) -> Examples:
        raise NotImplementedError

    def _find_traits(self, examples: Examples) -> ModelTraits:
        raise NotImplementedError

    def _replica(self, vector: Vector, examples: Examples, seed: int) -> FlatModule:
        raise NotImplementedError

    def initial_vector(self, seed: int) -> Vector:
        """Return an untrained model."""
        raise NotImplementedError

    def require_gradients(self) -> None:
        """Check that the gradient of each example can be computed by itself. **Raises** UsageError."""
        if self.train_model is not None or is_replaced(type(self), "train", "train_many"):
            raise UsageError(
                f"{self.name} cannot train with differential privacy, because it has its own training loop, which does "
                "not hide single examples. Leave out train_model, or train without privacy."
            )
        few = self._load_few()
        traits = self._find_traits(few)
        if traits.moving or not traits.is_function(training=False):
            raise UsageError(
                f"{self.name} cannot train with differential privacy, because its model draws random numbers or keeps "
                "state, so the gradient of an example may depend on others. Remove that from the model."
            )
        try:
            for _ in self.iterate_gradients(self.initial_vector(0), few):
                pass
        except (DataError, RuntimeError, ValueError, TypeError, IndexError) as error:
            raise UsageError(
                f"{self.name} cannot train with differential privacy, because torch cannot compute the gradients of "
                f"single examples ({describe_origin(error)}). The model must treat each example by itself, and "
                "must not branch on values."
            ) from error

    def iterate_gradients(self, vector: Vector, examples: Examples) -> Iterator[npt.NDArray[np.float32]]:
        """Yield the gradient of each example's loss, in parts. **Shapes**: (N, D)."""
        replica = self._replica(vector, examples, seed=0)
        batch = load_batch(examples, replica.flat.device, self.input_shape, replica.dtype)
        module = replica.module.eval()
        names = [tensor.name for tensor, _, _ in self.model_info().layout]
        for part in batch.split(max(1, _NUMBERS_PER_PART // len(vector))):
            yield _compute_gradients(module, names, self._objective, part).cpu().numpy()


def _compute_gradients(module: nn.Module, names: list[str], objective: Objective, batch: Batch) -> Tensor:
    """Return the gradients of the tensors ``names``, one row per example. **Shapes**: (N, D)."""
    state = module.state_dict(keep_vars=True)
    weights = {name: state[name].detach() for name in names}

    def compute_loss(weights: dict[str, Tensor], inputs: Any, labels: Tensor) -> Tensor:
        # The model gets a batch of one example, so no example can affect another one.
        label = labels.unsqueeze(0)
        more = {"labels": label} if objective.feeds_labels else {}
        if isinstance(inputs, dict):
            arguments: tuple[Tensor, ...] = ()
            more |= {name: value.unsqueeze(0) for name, value in inputs.items()}
        else:
            arguments = (inputs.unsqueeze(0),)
        return objective.loss(functional_call(module, weights, arguments, more), label)

    gradients = vmap(grad(compute_loss), in_dims=(None, 0, 0))(weights, batch.inputs, batch.labels)
    rows = [view_as_floats(gradients[name]).reshape(len(batch), -1).float() for name in names]
    return torch.cat(rows, dim=1)
