"""Training loops that people bring, with any optimizer, schedule or loss."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

from torch import nn

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.batches import Batches
from flobc.learning.frameworks.pytorch.flat_parameters import FlatModule
from flobc.learning.frameworks.pytorch.keras_models import KerasModule
from flobc.learning.frameworks.pytorch.library_loop import LibraryLoop, Round
from flobc.learning.frameworks.pytorch.lightning_modules import LightningLoop, find_lightning
from flobc.learning.frameworks.pytorch.model_factory import ModelFactory, has_large_base
from flobc.learning.frameworks.pytorch.objectives import Objective
from flobc.learning.task_api.task import Vector
from flobc.learning.task_api.train_settings import TrainSettings
from flobc.text.warning_once import warn_once

logger = logging.getLogger(__name__)

TrainModel = Callable[[nn.Module, Batches, TrainSettings], object]
"""A training loop. It changes the weights of the module that it gets."""
BuildTrainer = Callable[[Any, Any], Any]
"""A function that gets a module and a dataset, and returns a transformers ``Trainer``."""

_REFERENCE_ROUNDS = 3
"""A warm-up from the rate 0 moves no weight in its first step or epoch, and gradient accumulation may add another."""


def find_library(module: nn.Module) -> str | None:
    """Return ``lightning`` or ``keras``, if the module belongs to one of them."""
    if find_lightning(module):
        return "lightning"
    return "keras" if isinstance(module, KerasModule) else None


@dataclass(frozen=True)
class LoopChoice:
    """Chooses the training loop of a task: its ``train_model``, that of a library, or FLoBC's."""

    name: str
    library: str | None
    train_model: TrainModel | None
    build_trainer: BuildTrainer | None
    fit_options: Mapping[str, Any]

    def validate(self, module: nn.Module) -> None:
        """Check that each of the task's arguments has an effect on this module. **Raises** UsageError."""
        given = [name for name in ("train_model", "build_trainer", "fit_options") if getattr(self, name)]
        if len(given) > 1:
            raise UsageError(f"{self.name} has {' and '.join(given)}, which belong to different loops; give only one.")
        if self.fit_options and self.library is None:
            raise UsageError(
                f"fit_options are for Lightning and Keras, but {type(module).__name__} is neither a LightningModule "
                "with a training_step nor a keras.Model; leave them out."
            )
        if not (given or self.library) and hasattr(module, "training_step"):
            logger.warning(
                "%s trains with the task's loss and settings; to use a training_step, define it "
                "in a LightningModule, or call it in the task's train_model (`flobc docs other-frameworks lightning`).",
                type(module).__name__,
            )

    def build_library_loop(
        self, factory: ModelFactory, objective: Objective, defaults: TrainSettings, open_trial: Callable[[], Round]
    ) -> LibraryLoop | None:
        """Return the loop of the library that trains, or None if no library does."""
        if self.train_model is not None:
            return None
        if self.build_trainer is not None:
            from flobc.learning.frameworks.pytorch.transformers_loop import TransformersLoop  # noqa: PLC0415 - optional

            return TransformersLoop(self.build_trainer, open_trial, defaults)
        if self.library == "keras":
            from flobc.learning.frameworks.pytorch.keras_loop import KerasLoop  # noqa: PLC0415 - optional

            return KerasLoop(self.fit_options, partial(factory.build, 0), objective.loss)
        return LightningLoop(self.fit_options) if self.library == "lightning" else None


def train_in_library(loop: LibraryLoop, replica: FlatModule, this: Round, start: Vector | None) -> None:
    """Train for a round. With a ``start``, (D,), continue until a weight differs from it, as a validator needs."""
    for _ in range(_REFERENCE_ROUNDS):
        with lending(replica):
            loop.train(replica.module, this)
        if start is None or this.progress.has_ended or replica.has_learnt(start):
            return


@contextmanager
def lending(replica: FlatModule) -> Iterator[None]:
    """Context manager: let a loop change the module of ``replica``, and read the result into the replica's vector.

    The loop may draw random numbers, so other trainings that draw wait until it ends. It may also freeze weights.

    **Raises** UsageError if it replaces a parameter, or changes a tensor that is frozen in the chain's model.
    """
    named = _name_parameters(replica.module)
    learnt = {parameter: parameter.requires_grad for parameter in replica.module.parameters()}
    for parameter in learnt:
        parameter.grad = None  # the loop may begin without ``zero_grad``
    for dtype in {each.dtype for each in learnt if each.requires_grad and each.dtype.itemsize < 4}:
        warn_once(
            f"The task's loop trains weights of {dtype}, in which small steps are rounded away; build the trained "
            "layers in float32, and use autocast for speed."
        )
    try:
        with replica.drawing():
            yield
        has_unfrozen = any(parameter.requires_grad and not before for parameter, before in learnt.items())
    finally:
        for parameter, needs_gradient in learnt.items():
            parameter.requires_grad_(needs_gradient)
    _compare_parameters(named, _name_parameters(replica.module))
    # The digests of a large base take as long as a step. The task checks them once, after its first training.
    if changed := replica.find_changed(only_buffers=has_large_base(replica.module) and not has_unfrozen):
        raise UsageError(
            f"Training changes the tensor {changed}, which is frozen in the chain's model; build it with "
            "requires_grad=True, and let the loop freeze it at first, or let forward change it in every step."
        )
    replica.collect_weights()


def _name_parameters(module: nn.Module) -> dict[str, nn.Parameter]:
    """Return the parameters by their names in the state dict, which wrappers for checkpointing or FSDP2 keep."""
    return {name: each for name, each in module.state_dict(keep_vars=True).items() if isinstance(each, nn.Parameter)}


def _compare_parameters(before: dict[str, nn.Parameter], after: dict[str, nn.Parameter]) -> None:
    """Check that a loop has trained the chain's model. **Raises** UsageError."""
    # Only the last part of a name counts, because a wrapper such as torch.compile changes the others.
    present = {(name.rpartition(".")[2], id(each)) for name, each in after.items()}
    for name, parameter in before.items():
        if (name.rpartition(".")[2], id(parameter)) not in present:
            raise UsageError(
                f"Training replaces the parameter {name}, so an update would not hold the trained model; change "
                "layers in build_model, and weights in place, as with copy_."
            )
    known = set(map(id, before.values()))
    if added := [name for name, each in after.items() if each.requires_grad and id(each) not in known]:
        warn_once(f"Training adds the parameter {added[0]}, which is lost after each round; create it in build_model.")
