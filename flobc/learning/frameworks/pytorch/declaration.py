"""What a ``TorchTask`` is made of, and how its data is loaded and becomes batches. Nothing here builds a module."""

import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

import torch
from torch import nn

from flobc.errors import DataError
from flobc.learning.frameworks.pytorch.batch_cache import BatchCache
from flobc.learning.frameworks.pytorch.batches import Batch, Inferer, LazyBatch, open_batch
from flobc.learning.frameworks.pytorch.custom_loop import TrainModel
from flobc.learning.frameworks.pytorch.dataset_adapters import call_loader
from flobc.learning.frameworks.pytorch.dataset_batches import DatasetBatches
from flobc.learning.frameworks.pytorch.huggingface_files import find_tokenizer, recording_tokenizers
from flobc.learning.frameworks.pytorch.library_losses import build_objective
from flobc.learning.frameworks.pytorch.model_factory import ModelBuilder, find_dtype
from flobc.learning.frameworks.pytorch.model_probe import ModelTraits, take_few
from flobc.learning.frameworks.pytorch.objective_checks import (
    LabelRange,
    OutputMeaning,
    list_label_ranges,
    validate_batch_labels,
)
from flobc.learning.frameworks.pytorch.objectives import Measure, Objective
from flobc.learning.frameworks.pytorch.placement import find_device
from flobc.learning.frameworks.pytorch.reported_metrics import Metrics, choose_chain_metric, name_metrics
from flobc.learning.task_api.task import DatasetExamples, DataSource, Examples, Splits, TrainSettings
from flobc.protocol.chain_metric import ChainMetric

logger = logging.getLogger(__name__)


class LoadSummary(NamedTuple):
    """What the loader has returned and used, as far as the trial step and the export check it."""

    label_ranges: Sequence[LabelRange] = ()
    training_dataset: DatasetExamples | None = None
    tokenizer: Any = None


@dataclass(eq=False)
class TaskDeclaration:
    """The arguments of ``TorchTask``, which documents them, and the methods in which FLoBC's own tasks differ."""

    name: str
    build_model: ModelBuilder
    load_splits: Callable[[DataSource], Splits]
    default_settings: TrainSettings = field(default_factory=TrainSettings)
    loss: str | Measure | Objective = "cross_entropy"
    input_shape: tuple[int, ...] | None = None
    metrics: Metrics = ()
    train_model: TrainModel | None = None
    inferer: Inferer | None = None
    tokenizer: Any = field(default=None, kw_only=True)

    def __post_init__(self) -> None:
        self.metrics = name_metrics(self.metrics)
        self._objective = build_objective(self.loss)
        self.trial_source = DataSource()
        self.load_summary = LoadSummary()
        self._few: Examples | None = None

    @property
    def has_own_loop(self) -> bool:
        """Whether the task has a ``train_model``."""
        return self.train_model is not None

    @property
    def is_serial(self) -> bool:
        """Whether trainings wait for each other, because the loop may draw from the process's random generators."""
        return self.has_own_loop

    def get_objective(self) -> Objective:
        """Return the loss, and what it says about the model's outputs."""
        return self._objective

    def get_chain_metric(self) -> ChainMetric | None:
        """Return the first of ``metrics``. Without any, return the accuracy, Dice, R2 or None, as the loss implies."""
        return choose_chain_metric(self.get_objective(), self.metrics)

    def get_known_traits(self) -> ModelTraits | None:
        """Return how the model behaves, if that is known without a trial step."""
        return None

    def find_exported_tokenizer(self) -> Any:
        """Return the tokenizer that is certified and exported, or None for that of the pretrained model."""
        return find_tokenizer(self.build_model, self.load_splits) if self.tokenizer is None else self.tokenizer

    def arrange_batches(
        self, module: nn.Module, batches: Iterable[Batch], per_pass: int, *, draws: bool
    ) -> Iterable[Batch]:
        """Return the same examples in the form that the model computes fastest.

        A pass over the data has ``per_pass`` batches. ``draws`` says whether the module draws random numbers meanwhile.
        """
        return batches

    def load(self, source: DataSource) -> Splits:
        """Return the data set of ``load_splits``. The source's seed also seeds the default generators meanwhile.

        Raises:
            DataError: The loader fails, or does not return ``Splits``.
        """
        with recording_tokenizers() as tokenizers:
            splits = call_loader(self.name, self.load_splits, source)

        self.offer_trial_examples(splits.train)
        self.offer_trial_examples(splits.validation)  # a validator may have no training data
        dataset = splits.train if isinstance(splits.train, DatasetExamples) else None
        label_ranges = list_label_ranges(self.get_objective(), splits)
        self.load_summary = LoadSummary(label_ranges, dataset, tokenizers[0] if tokenizers else None)

        loader = None if dataset is None else dataset.loader
        if loader is not None and loader.batch_size not in (
            1,
            self.default_settings.batch_size,
        ):  # 1 is torch's default
            logger.warning(
                "Trainers do not use the DataLoader's batch size; give the task TrainSettings(batch_size=%d).",
                loader.batch_size,
            )
        return splits

    def offer_trial_examples(self, examples: Examples) -> None:
        """Keep a few of the first examples that the task sees."""
        if self._few is None and len(examples):
            self._few = take_few(examples)

    def load_trial_examples(self) -> Examples:
        """Return a few examples with which to try the model. A task that has seen none loads ``trial_source``."""
        if self._few is None:
            self.load(self.trial_source)
        if self._few is None:
            raise DataError(f"The data of {self.name} is empty; check the loader.")
        return self._few


def open_examples(
    task: TaskDeclaration,
    examples: Examples,
    device: torch.device,
    dtype: torch.dtype,
    seed: int | None = None,
    meaning: OutputMeaning | None = None,
    cache: BatchCache | None = None,
) -> Batch | LazyBatch | DatasetBatches:
    """Return the object from which a module on this device, and with this dtype, takes batches of the examples.

    The last three arguments concern only datasets. ``seed`` is that of a training, for random transforms; it is None
    for an evaluation. Labels are checked against ``meaning``. ``cache`` keeps validation and test batches.
    """
    if not isinstance(examples, DatasetExamples):
        return open_batch(examples, device, task.input_shape, dtype)
    if not len(examples):
        raise DataError(f"A part of the dataset of {task.name} is empty; check where it reads its files.")

    part = "validation or test" if examples.is_held_out else "training"
    validate = None if meaning is None else partial(validate_batch_labels, task.get_objective(), meaning, part)
    if not examples.is_held_out:
        return DatasetBatches(examples, device, task.input_shape, dtype, validate, seed)
    window = None if seed is None else task.inferer
    return DatasetBatches(examples, device, task.input_shape, dtype, validate, seed, window, cache)


def open_few(task: TaskDeclaration, few: Examples, module: nn.Module, meaning: OutputMeaning | None = None) -> Batch:
    """Return the first batch of the trial examples ``few``, on the module's device and in its dtype.

    A dataset's examples may be large, so the batch then has at most the size of a training batch.
    """
    size = task.default_settings.batch_size if isinstance(few, DatasetExamples) else len(few)
    size = min(size, task.default_settings.micro_batch_size or size)
    source = open_examples(task, few[:size], find_device(module), find_dtype(module), seed=0, meaning=meaning)
    return next(source.split(size))
