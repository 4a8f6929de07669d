"""Training loops that people bring, with any optimizer, schedule or loss."""

from __future__ import annotations

import logging
from collections.abc import Callable

from torch import nn

from flobc.frameworks.pytorch.batches import Batches
from flobc.frameworks.pytorch.flat_parameters import FlatModule
from flobc.frameworks.pytorch.keras_models import unwrap_keras
from flobc.frameworks.pytorch.lightning_modules import find_lightning, fit_lightning
from flobc.task_api.task import ModelInfo
from flobc.task_api.train_settings import TrainSettings

logger = logging.getLogger(__name__)

TrainModel = Callable[[nn.Module, Batches, TrainSettings], object]
"""A training loop. It changes the weights of the module that it gets."""


class CustomLoopMixin:
    """Chooses the training loop of a task: its ``train_model``, that of a ``LightningModule``, or FLoBC's."""

    train_model: TrainModel | None
    _module_loop: TrainModel | None = None

    def model_info(self) -> ModelInfo:
        """Return the module's tensors. The first call passes the module to ``_note_loop``."""
        raise NotImplementedError

    @property
    def has_own_loop(self) -> bool:
        """Whether the task or its module brings a training loop."""
        return self._find_loop() is not None

    @property
    def is_serial(self) -> bool:
        """Whether trainings wait for each other, because the loop may draw from the process's random generators."""
        return self.has_own_loop

    def _find_loop(self) -> TrainModel | None:
        if self.train_model is not None:
            return self.train_model
        self.model_info()
        return self._module_loop

    def _note_loop(self, module: nn.Module) -> None:
        self._module_loop = fit_lightning if find_lightning(module) else None
        if not (self.train_model or self._module_loop) and hasattr(module, "training_step"):
            logger.warning(
                "%s trains with the task's loss and settings; to use a training_step, define it in a LightningModule, "
                "or call it in the task's train_model (`flobc docs other-frameworks lightning`).",
                type(module).__name__,
            )
        if getattr(unwrap_keras(module), "compiled", False) is True:
            logger.warning(
                "The model trains with the task's loss and settings, not with those of its compile(); give them to "
                "TorchTask instead (`flobc docs other-frameworks keras`)."
            )


def train_with(train_model: TrainModel, replica: FlatModule, batches: Batches, settings: TrainSettings) -> None:
    """Let ``train_model`` change the module of ``replica``, and read the result into the replica's vector.

    The loop may draw random numbers, so other trainings that draw wait until it ends. It may also freeze weights.
    """
    learnt = {parameter: parameter.requires_grad for parameter in replica.module.parameters()}
    for parameter in learnt:
        parameter.grad = None  # the loop may begin without ``zero_grad``
    try:
        with replica.drawing():
            train_model(replica.module, batches, settings)
    finally:
        for parameter, needs_gradient in learnt.items():
            parameter.requires_grad_(needs_gradient)
    replica.collect_weights()
