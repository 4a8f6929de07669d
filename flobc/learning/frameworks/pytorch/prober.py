"""Find out what a task's model is, and how it behaves.

Theory of operation: FLoBC cannot read from a module how it behaves. So before its first use, the prober makes a *trial
step* with a few examples. This shows which tensors training changes, whether the model draws random numbers, and what
its outputs mean. Most models can be described without it, so a party without data can create and export a chain.
"""

from dataclasses import replace
from functools import partial
from typing import NamedTuple

import torch
from torch import Tensor, nn

from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.pytorch.computed_tensors import describe_computed
from flobc.learning.frameworks.pytorch.custom_loop import validate_loop
from flobc.learning.frameworks.pytorch.dataset_batches import DatasetBatches
from flobc.learning.frameworks.pytorch.declaration import TaskDeclaration, open_few
from flobc.learning.frameworks.pytorch.export import ModelExporter
from flobc.learning.frameworks.pytorch.library_losses import adds_up_examples, get_given
from flobc.learning.frameworks.pytorch.model_errors import explaining_errors
from flobc.learning.frameworks.pytorch.model_factory import ModelFactory, describe_module
from flobc.learning.frameworks.pytorch.model_probe import ModelTraits, list_candidates, list_marks, probe, take_few
from flobc.learning.frameworks.pytorch.objective_checks import (
    OutputMeaning,
    read_meaning,
    validate_batch_labels,
    validate_gradient,
)
from flobc.learning.frameworks.pytorch.output_comparison import digest_unsaved
from flobc.learning.frameworks.pytorch.placement import place_module
from flobc.learning.frameworks.pytorch.probed_model import ModulePool, ProbedModel
from flobc.learning.task_api.task import DatasetExamples, Examples, ModelInfo


class _Trial(NamedTuple):
    """The result of a trial step. ``is_sum`` says that the loss adds up its examples instead of averaging them."""

    traits: ModelTraits
    meaning: OutputMeaning = OutputMeaning()
    is_sum: bool = False


class ModelProber:
    """Describes the model of a task, and makes its one trial step. Callers hold ``modules.lock``."""

    def __init__(self, task: TaskDeclaration) -> None:
        self.modules = ModulePool(ModelFactory(task.name, task.build_model, self._size_layers))
        self._task = task
        self._trial: _Trial | None = None

    @property
    def has_tried(self) -> bool:
        """Whether the trial step was made."""
        return self._trial is not None

    def describe(self, *, requires_data: bool) -> ModelInfo:
        """Build a module and describe its tensors, the files that are exported with it, and its constants.

        If it has tensors without gradient that training may change, the trial step shows which of them do change. If
        that step fails with a DataError, they count as frozen, unless the caller ``requires_data``.
        """
        task = self._task
        module = self.modules.factory.build(seed=0)
        validate_loop(module, task.train_model)

        moving: frozenset[str] = frozenset()
        may_have_moving_tensors = bool(list_candidates(module))
        if may_have_moving_tensors or list_marks(module):
            try:
                few = task.load_trial_examples()
                with explaining_errors(task.name, few):
                    moving = self._try_once(few).traits.moving
            except DataError as error:
                if may_have_moving_tensors and requires_data:
                    raise DataError(
                        f"The trial training step of {task.name} failed: {error} FLoBC needs it to find out which "
                        "tensors to send. Provide a few examples with the shape of the real data."
                    ) from error
        if moving:
            module = self.modules.factory.build(seed=0)  # the trial may have changed shared tensors

        return replace(
            describe_computed(module, describe_module(module, moving)),
            files=ModelExporter(task, self.modules).digest_files(module),
            constants=tuple(digest_unsaved(module).items()),
        )

    def probe(self, info: ModelInfo, examples: Examples) -> ProbedModel:
        """Return the model that ``info`` describes. The first ``examples`` serve for the trial step, if none was made.

        Raises:
            UsageError: ``info`` lists a tensor as frozen that training changes, because it was made without data.
        """
        with explaining_errors(self._task.name, examples):
            trial = self._try_once(take_few(examples))
        if missed := trial.traits.moving & {tensor.name for tensor in info.tensors if tensor.kind == "frozen"}:
            raise UsageError(
                f"Training changes the tensor {min(missed)} of {self._task.name}. FLoBC treats it as frozen, because "
                "no data was available when the model's tensors were listed; load the data first."
            )

        objective = self._task.get_objective()
        if trial.is_sum:
            objective = replace(objective, loss=replace(get_given(objective), is_sum=True))
        return ProbedModel(self._task, self.modules, info, trial.traits, trial.meaning, objective)

    def _try_once(self, few: Examples) -> _Trial:
        if self._trial is None:
            known_traits = self._task.get_known_traits()
            self._trial = self._make_trial(few) if known_traits is None else _Trial(known_traits)
        return self._trial

    def _make_trial(self, few: Examples) -> _Trial:
        """Make the trial step, and check the model's outputs and the labels against the loss."""
        task = self._task
        objective = task.get_objective()
        meaning = OutputMeaning()
        is_sum = False

        def compute_loss(module: nn.Module) -> Tensor:
            nonlocal meaning, is_sum
            batch = open_few(task, few, module)
            outputs = batch.feed(module, objective.feeds_labels)

            # Check the outputs before computing the loss, because the errors of a loss would not name the cause.
            found_meaning = read_meaning(objective, module, batch, outputs, task.load_summary.label_ranges)
            if found_meaning.is_known:
                meaning = found_meaning
                if isinstance(few, DatasetExamples):
                    open_few(task, few, module, meaning)  # checks its labels

            if not module.training:
                is_sum |= adds_up_examples(objective, outputs, batch.labels)
            loss = objective.loss(outputs, batch.labels)
            validate_gradient(loss)
            return loss

        traits = probe(lambda: place_module(self.modules.factory.build(seed=0)), compute_loss)
        self.modules.factory.stop_sharing(traits.moving)
        if traits.set_up is not None:
            raise UsageError(
                f"The model of {task.name} sets {traits.set_up} when it sees its first batch. It would do so again in "
                "every training. Run the model on a batch in build_model, or keep the flag that marks the "
                "model as initialised in a float32 buffer."
            )

        # Check the labels in a sample of the training data. The validation and test data need no sample, because the
        # first evaluations read and check all of their labels.
        if (dataset := task.load_summary.training_dataset) and meaning.is_known:
            validate = partial(validate_batch_labels, objective, meaning, "training")
            source = DatasetBatches(dataset, torch.device("cpu"), None, torch.float32, validate)
            source.validate_sample(task.default_settings.batch_size)
        return _Trial(traits, meaning, is_sum)

    def _size_layers(self, module: nn.Module) -> None:
        """Run the module on a few examples, so that lazy layers get their sizes."""
        few = self._task.load_trial_examples()
        with torch.no_grad(), explaining_errors(self._task.name, few):
            batch = open_few(self._task, few, place_module(module))
            batch.feed(module.eval(), self._task.get_objective().feeds_labels)  # this mode keeps running statistics
            module.train()
