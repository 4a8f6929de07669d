"""Train with a transformers ``Trainer``. Import this module only when a task brings one."""

from __future__ import annotations

import inspect
import tempfile
import weakref
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import torch
import transformers
from torch import nn
from torch.utils.data import Dataset

from flobc.errors import DataError, FlobcError, UsageError, describe_origin
from flobc.learning.frameworks.pytorch.kept_attributes import KeptAttributes, name_owners
from flobc.learning.frameworks.pytorch.library_loop import LibraryLoop, Round, build_replacement_error
from flobc.learning.frameworks.pytorch.nested_labels import map_tensors
from flobc.learning.frameworks.pytorch.placement import find_device, list_devices
from flobc.learning.privacy.default_generators import derive_child_seed, seed_generator
from flobc.learning.task_api.dataset_items import read_item
from flobc.learning.task_api.dataset_seeds import seed_own_generators
from flobc.learning.task_api.task import DatasetExamples, Examples, TrainSettings
from flobc.text.warning_once import warn_once

_RESUMED = ("optimizer.pt", "scheduler.pt", "scaler.pt", "trainer_state.json")
_GENERATORS = "rng_state.pth"
_REFUSED = ("fsdp", "deepspeed", "push_to_hub", "save_only_model")


@dataclass
class TransformersLoop(LibraryLoop):
    """The ``Trainer`` that ``build_trainer`` returns for a module and a dataset. It makes its own batches."""

    build_trainer: Callable[[Any, Any], Any]
    open_trial: Callable[[], Round]
    defaults: TrainSettings
    name = "The transformers Trainer"
    limit = "num_train_epochs or max_steps"

    def find_learning_rate(self, module: Any) -> float | None:
        """Return the rate of the Trainer's arguments or optimizer, or None if this node has no examples."""
        try:
            trial = self.open_trial()
        except DataError:
            return None
        trainer = self._build(module, trial)
        return float(trainer.optimizer.defaults["lr"] or 0 if trainer.optimizer else trainer.args.learning_rate) or None

    def _fit(self, module: Any, this: Round) -> None:
        trainer = self._build(module, this)
        self._compare_batch_size(trainer.args.train_batch_size, this.settings)
        trainer.remove_callback(transformers.PrinterCallback)
        trainer.remove_callback(transformers.ProgressCallback)
        transformers.logging.disable_progress_bar()  # type: ignore[no-untyped-call]  # each checkpoint would draw one
        trainer.add_callback(_RoundCallback(this, trainer))
        with tempfile.TemporaryDirectory(prefix="flobc-trainer-") as directory:
            trainer.args.output_dir = directory  # trainers of one machine must not share checkpoints
            trainer.args.save_strategy = transformers.trainer_utils.SaveStrategy.NO
            trainer.args.restore_callback_states_from_checkpoint = True
            trainer.train(resume_from_checkpoint=_write_checkpoint(trainer, this, Path(directory, "resumed")))
            written = Path(directory, f"checkpoint-{trainer.state.global_step}")
            kept = (written / name for name in (_RESUMED if this.is_secret else (*_RESUMED, _GENERATORS)))
            this.progress.checkpoint = {path.name: path.read_bytes() for path in kept if path.exists()}

    def _build(self, module: nn.Module, this: Round) -> Any:
        devices = list_devices(module)
        try:
            trainer = self.build_trainer(module, _open_dataset(module, this))
        except FlobcError:
            raise
        except Exception as error:  # the user's own code may raise anything
            raise UsageError(f"The task's build_trainer failed ({describe_origin(error)}).") from error
        is_trainer = isinstance(trainer, transformers.Trainer)
        if not is_trainer or trainer.model is not module or trainer.model_init:
            raise UsageError(
                "build_trainer should return a transformers Trainer for the model that it gets; add adapters in "
                "build_model, and give Lightning and Keras options as fit_options."
            )
        if list_devices(module) != devices:
            raise UsageError(
                f"The Trainer moves the model from {min(map(str, devices))} to {find_device(module)}; let use_cpu "
                "agree with --device, and choose among GPUs with CUDA_VISIBLE_DEVICES."
            )
        if trainer.args.load_best_model_at_end:
            raise build_replacement_error("load_best_model_at_end")
        for name in filter(lambda name: getattr(trainer.args, name, None), _REFUSED):
            raise UsageError(
                f"A task's Trainer cannot use {name}, because it shares its process and is resumed in each round; "
                "leave it out, or run the script itself (`flobc docs scripts`)."
            )
        return trainer

    def _compare_batch_size(self, used: int, settings: TrainSettings) -> None:
        if settings.batch_size == used:
            return
        if settings.batch_size != self.defaults.batch_size and settings.round == settings.first_round:
            raise UsageError(f"--batch-size has no effect, because the Trainer makes batches of {used}; leave it out.")
        warn_once(
            f"The chain states the batch size {settings.batch_size}, but the Trainer uses {used}; give the task "
            f"TrainSettings(batch_size={used})."
        )


def _write_checkpoint(trainer: Any, this: Round, directory: Path) -> str | None:
    """Write the last round's checkpoint with the chain's weights, and return its path. At first there is none."""
    if not this.progress.checkpoint:
        return None
    trainer.save_model(str(directory))
    for name, contents in this.progress.checkpoint.items():
        (directory / name).write_bytes(contents)
    return str(directory)


class _RoundCallback(transformers.TrainerCallback):
    """Stops a training after a round's epochs or optimizer steps, and has it write a checkpoint only then."""

    def __init__(self, this: Round, trainer: Any) -> None:
        self._round = this
        self._trainer = weakref.proxy(trainer)  # a cycle would keep its optimizer in memory
        self._steps = 0
        self._epochs = 0

    def on_train_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        module = self._trainer.model
        owners = name_owners(module, self._trainer.callback_handler.callbacks)
        # The Trainer sets the mode in each step.
        self._attributes = KeptAttributes(module, owners, self._round.progress, lambda name: name == "training")

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self._steps += 1
        control.should_save = False
        control.should_epoch_stop |= self._steps == self._round.settings.steps

    def on_epoch_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self._epochs += 1
        settings = self._round.settings
        control.should_save = self._steps == settings.steps or self._epochs == settings.epochs
        self._round.progress.has_ended = True  # unless on_save finds otherwise

    def on_save(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        # Not in on_epoch_end, because early stopping decides in an evaluation between the two.
        self._round.progress.has_ended = control.should_training_stop
        control.should_training_stop = True
        self._attributes.store()


def _open_dataset(module: nn.Module, this: Round) -> Any:
    """Return a trainer's examples. A Hugging Face dataset keeps its class, which subclasses of Trainer require."""
    examples: Examples = this.examples
    if isinstance(examples, DatasetExamples):
        if examples.weights is not None:
            raise UsageError("A transformers Trainer ignores the DataLoader's sampler; weight the loss instead.")
        if hasattr(examples.dataset, "column_names"):
            return examples.dataset.select(examples.indices)
        seed_own_generators(
            [examples.dataset], lambda each, label: seed_generator(each, derive_child_seed(this.seed, label))
        )
    first = getattr(module, "main_input_name", None) or next(iter(inspect.signature(module.forward).parameters))
    return _Rows(this, first)


@dataclass(eq=False)
class _Rows(Dataset[Any]):
    """The items of a dataset as they are, or the rows of arrays as dictionaries with ``labels``."""

    this: Round
    input_name: str

    def __len__(self) -> int:
        return len(self.this.examples)

    def __getitem__(self, index: int) -> Any:
        examples = self.this.examples
        if isinstance(examples, DatasetExamples):
            return read_item(examples.dataset, int(examples.indices[index]))
        batch = next(self.this.source.select_each([torch.tensor([range(len(self))[index]])]))
        inputs = batch.inputs if isinstance(batch.inputs, Mapping) else {self.input_name: batch.inputs}
        return map_tensors({**inputs, "labels": batch.labels}, lambda tensor: tensor[0])
