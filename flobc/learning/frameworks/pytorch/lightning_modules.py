"""Train a ``LightningModule`` with Lightning's ``Trainer``, and apply its batch hooks in evaluations."""

from __future__ import annotations

import logging
import sys
import warnings
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cache, partial
from importlib import import_module
from typing import Any

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from flobc.errors import FlobcError, UsageError, describe_origin
from flobc.learning.frameworks.pytorch.batches import Batch, Batches
from flobc.learning.frameworks.pytorch.kept_attributes import KeptAttributes, name_owners
from flobc.learning.frameworks.pytorch.library_loop import LibraryLoop, Round, build_replacement_error, copy_options
from flobc.learning.frameworks.pytorch.nested_labels import NestedLabels, map_tensors
from flobc.learning.frameworks.pytorch.placement import find_device
from flobc.learning.task_api.task import TrainSettings

_TRIAL_STEPS = 1000
"""The length of an epoch that never starts. Schedulers need room for their phases."""
_BATCH_HOOKS = ("on_before_batch_transfer", "transfer_batch_to_device", "on_after_batch_transfer")
_REFUSED = (
    *("accelerator", "devices", "num_nodes", "strategy", "plugins"),
    *("min_epochs", "min_steps", "fast_dev_run", "enable_checkpointing", "train_dataloaders", "datamodule"),
)
_QUIET = dict.fromkeys(("logger", "enable_checkpointing", "enable_progress_bar", "enable_model_summary"), False)
_CHECKPOINT = "round.ckpt"
"""Lightning requires a path. No such file is written."""


def find_lightning(module: nn.Module) -> Any:
    """Return the Lightning package if this is one of its modules and has a ``training_step``, or else None."""
    for package in filter(None, map(sys.modules.get, ("lightning.pytorch", "pytorch_lightning"))):
        base = package.LightningModule
        if isinstance(module, base) and type(module).training_step is not base.training_step:
            return package
    return None


def has_batch_hooks(module: nn.Module) -> bool:
    """Return whether this is a Lightning module that changes its batches."""
    lightning = find_lightning(module)
    return lightning is not None and any(
        getattr(type(module), name) is not getattr(lightning.LightningModule, name) for name in _BATCH_HOOKS
    )


def apply_batch_hooks(module: Any, batch: Batch) -> Batch:
    """Return the batch that a ``validation_step`` of the module would get. Other modules get it as it is."""
    if not has_batch_hooks(module):
        return batch
    module.trainer = _get_validating_trainer(find_lightning(module))  # hooks ask it whether to augment
    # A copy, because a hook may work in place, and a batch may share its memory with the examples.
    whole = map_tensors(batch.join(), lambda tensor: tensor.to("cpu", copy=True))
    whole = module.transfer_batch_to_device(module.on_before_batch_transfer(whole, 0), find_device(module), 0)
    inputs, labels = batch.split_item(module.on_after_batch_transfer(whole, 0))
    if isinstance(batch.labels, NestedLabels) and not isinstance(labels, Tensor):
        labels = replace(batch.labels, value=labels)
    labels = labels if batch.mask is None else labels[batch.mask]
    return Batch(inputs, labels, batch.inferer, split_item=batch.split_item, mask=batch.mask)


@cache
def _get_validating_trainer(lightning: Any) -> Any:
    trainer = _build_trainer(lightning, torch.device("cpu"), {})
    trainer.validating = True
    return trainer


@dataclass(eq=False)
class _Loader:
    """The batches of an epoch, in the dataset's own form."""

    batches: Batches

    def __len__(self) -> int:
        return len(self.batches)

    def __iter__(self) -> Iterator[Any]:
        return (batch.join() for batch in self.batches.select())


@dataclass
class LightningLoop(LibraryLoop):
    """Lightning's ``Trainer``, with ``options`` as its arguments. ``val_dataloaders`` among them goes to ``fit``."""

    options: Mapping[str, Any]
    name = "Lightning's Trainer"
    limit = "max_epochs or max_steps"

    def find_learning_rate(self, module: Any) -> float | None:
        """Return the rate of the first group of parameters before any scheduler. Adafactor may have none."""
        groups = []

        def read(trainer: Any, _: object) -> None:
            groups.append(trainer.optimizers[0].param_groups[0])
            trainer.should_stop = True

        try:
            self._build(module, TrainSettings(), on_fit_start=read).fit(module, range(_TRIAL_STEPS))
        except FlobcError:
            raise
        except Exception as error:  # the user's own hooks may raise anything
            if not groups:  # later hooks may expect the results of a training
                name = type(module).__name__
                raise UsageError(f"Lightning cannot set up {name} ({describe_origin(error)}).") from error
        return float(groups[0].get("max_lr", groups[0].get("initial_lr", groups[0].get("lr"))) or 0) or None

    def _fit(self, module: Any, this: Round) -> None:
        hooks = _RoundHooks(module, this)
        trainer = self._build(
            module,
            this.settings,
            on_train_start=hooks.resume,
            on_before_optimizer_step=hooks.add_proximal_gradient,
            on_train_epoch_end=hooks.count_epoch,
            on_train_end=hooks.store_attributes,
        )
        stored = this.progress.checkpoint
        trainer.strategy.checkpoint = stored
        trainer.strategy.on_train_start = partial(hooks.resume_attributes, trainer, module)  # after the module's hook
        try:
            validation = self.options.get("val_dataloaders")
            trainer.fit(module, _Loader(this.open_epoch()), validation, ckpt_path=_CHECKPOINT if stored else None)
        except find_lightning(module).utilities.exceptions.MisconfigurationException as error:
            advice = "; trainers run validation_step only with val_dataloaders in fit_options" * (
                "monitor" in str(error)
            )
            raise UsageError(f"Lightning cannot train {type(module).__name__} ({error}){advice}.") from error
        trainer.save_checkpoint(_CHECKPOINT)
        frozen = [name for name, weight in module.named_parameters() if not weight.requires_grad]
        this.progress.checkpoint = {**trainer.strategy.checkpoint, "frozen_parameters": frozen}
        is_at_limit = trainer.current_epoch == trainer.max_epochs or 0 <= trainer.max_steps <= trainer.global_step
        # EarlyStopping runs after all other callbacks, when the round has already asked to stop.
        is_stopped = hooks.is_stopped or any(each.stopped_epoch for each in trainer.early_stopping_callbacks)
        this.progress.has_ended = is_at_limit or is_stopped

    def _build(self, module: Any, settings: TrainSettings, **hooks: object) -> Any:
        lightning = find_lightning(module)
        options = copy_options(self.options, _REFUSED)
        options["callbacks"].append(lightning.callbacks.LambdaCallback(**hooks))
        if options.pop("val_dataloaders", None) is None:
            options["limit_val_batches"] = 0
        # A setting is read only if it is applied, so that the run refuses the others.
        if "gradient_clip_val" not in options:
            options["gradient_clip_val"] = settings.clip_norm or None
        if "precision" not in options and settings.autocast != "none":
            options["precision"] = "bf16-mixed"
        trainer = _build_trainer(lightning, find_device(module), options)
        if trainer.precision.endswith("-true") and trainer.precision != "32-true":
            raise UsageError(
                f"With precision={trainer.precision!r}, only trainers would convert the model; convert it in "
                "build_model, or use a mixed precision."
            )
        return trainer


class _RoundHooks:
    """The callbacks that make a round of a training. ``is_stopped`` says whether something else has ended it."""

    def __init__(self, module: nn.Module, this: Round) -> None:
        self._round = this
        self._epochs = 0
        self.is_stopped = True
        self._mu = this.settings.proximal_mu
        self._anchors = {each: each.detach().clone() for each in module.parameters() if self._mu and each.requires_grad}

    def resume(self, trainer: Any, module: nn.Module) -> None:
        for callback in trainer.callbacks:  # only now, because the module may add its own
            if any(kind.__name__.endswith("WeightAveraging") for kind in type(callback).__mro__):
                raise build_replacement_error(type(callback).__name__)
        if trainer.checkpoint_callbacks:
            raise UsageError("A ModelCheckpoint has no effect, because the chain stores the models; leave it out.")
        self._round.resume_generators()
        if checkpoint := self._round.progress.checkpoint:
            for name, weight in module.named_parameters():
                weight.requires_grad_(name not in checkpoint["frozen_parameters"])

    def resume_attributes(self, trainer: Any, module: nn.Module) -> None:
        inherited = vars(find_lightning(module).LightningModule()).keys() - {"training"}
        owners = name_owners(module, trainer.callbacks)
        self._attributes = KeptAttributes(module, owners, self._round.progress, lambda name: name in inherited)

    def store_attributes(self, *_: object) -> None:
        self._attributes.store()

    def count_epoch(self, trainer: Any, _module: object) -> None:
        self._epochs += 1
        if self._epochs == self._round.epochs:
            self.is_stopped = trainer.should_stop
            trainer.should_stop = True

    def add_proximal_gradient(self, _trainer: object, _module: object, optimizer: Optimizer) -> None:
        for group in optimizer.param_groups:
            for weight in group["params"]:
                if weight in self._anchors and weight.grad is not None:
                    weight.grad.add_(weight.detach() - self._anchors[weight], alpha=self._mu)


def _build_trainer(lightning: Any, device: torch.device, options: Mapping[str, Any]) -> Any:
    _silence(lightning)
    environments = import_module(f"{lightning.__name__}.plugins.environments")
    return _define_trainer(lightning)(
        accelerator=device.type if device.type in ("cuda", "mps") else "cpu",
        devices=[device.index] if device.index else 1,
        strategy=_define_strategy(lightning)(device),
        plugins=[environments.LightningEnvironment()],  # a Slurm job is not this Trainer's
        **{**_QUIET, "max_epochs": -1, **options},
    )


@cache
def _define_trainer(lightning: Any) -> Any:
    class Trainer(lightning.Trainer):  # type: ignore[misc]
        """Refuses to tell a module the length of an endless training. A schedule would silently use -1 or infinity."""

        is_configuring = False
        is_restoring = False

        def _require_length(self, name: str) -> Any:
            length = getattr(super(), name)
            if self.is_configuring and super().max_epochs == super().max_steps == -1:
                raise UsageError(
                    "configure_optimizers asks for the length of the training, but a chain has none; tell the "
                    "scheduler the epochs of all rounds with TorchTask(..., fit_options={'max_epochs': N})."
                )
            return length

        max_epochs = property(lambda self: self._require_length("max_epochs"))
        # If it saw max_steps while it restores its loops, Lightning would continue the finished epoch for one batch.
        max_steps = property(lambda self: -1 if self.is_restoring else self._require_length("max_steps"))

    return Trainer


@cache
def _define_strategy(lightning: Any) -> Any:
    class InPlaceStrategy(lightning.strategies.SingleDeviceStrategy):  # type: ignore[misc]
        """Leaves the module's weights as and where they are, and keeps the rest of a checkpoint in memory."""

        checkpoint: dict[str, Any]

        def model_to_device(self) -> None:
            """Move nothing, because the module may lie on several devices."""

        def teardown(self) -> None:
            self.precision_plugin.teardown()  # the default also moves the module to the CPU

        def setup_optimizers(self, trainer: Any) -> None:
            trainer.is_configuring = True
            try:
                super().setup_optimizers(trainer)
            finally:
                trainer.is_configuring = False

        def save_checkpoint(self, checkpoint: dict[str, Any], *_: object, **__: object) -> None:
            states = lightning.utilities.move_data_to_device(checkpoint["optimizer_states"], "cpu")
            # Hyperparameters are not needed to resume, and may contain whole networks.
            self.checkpoint = {**checkpoint, "optimizer_states": states, "state_dict": {}, "hyper_parameters": {}}

        def load_checkpoint(self, *_: object, **__: object) -> dict[str, Any]:
            module = self.lightning_module
            # This hook and load_optimizer_state_dict enclose the restoring of the loops, and none of the user's code.
            self.precision_plugin.on_load_checkpoint = lambda _: setattr(module.trainer, "is_restoring", True)
            return {**self.checkpoint, "state_dict": module.state_dict(), "hyper_parameters": dict(module.hparams)}

        def load_model_state_dict(self, *_: object, **__: object) -> None:
            """Keep the chain's weights."""

        def load_optimizer_state_dict(self, checkpoint: dict[str, Any]) -> None:
            self.lightning_module.trainer.is_restoring = False
            # Torch puts each state beside its parameter. The default would then move all to one device.
            for optimizer, state in zip(self.optimizers, checkpoint["optimizer_states"], strict=True):
                optimizer.load_state_dict(state)

    return InPlaceStrategy


@cache  # each change of the filters lets all warnings appear again
def _silence(lightning: Any) -> None:
    """Stop each new Trainer from listing the hardware, and from advising on code that is not the user's."""
    logging.getLogger(lightning.__name__).setLevel(logging.WARNING)
    warnings.filterwarnings("ignore", category=lightning.utilities.warnings.PossibleUserWarning)
    warnings.filterwarnings("ignore", category=FutureWarning, module=lightning.__name__)
