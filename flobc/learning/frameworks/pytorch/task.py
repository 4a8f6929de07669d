"""Turns any ``torch.nn.Module`` and a loader into a :class:`~flobc.learning.task_api.task.Task`.

Theory of operation: each thread has its own *replica* of the module. A call loads its vector into that replica,
which also undoes everything that earlier calls changed, and then trains or scores it. So calls are pure functions,
although modules are not.

FLoBC cannot read from a module how it behaves. So before its first use, the task makes a *trial step* with a few
examples. This shows which tensors training changes, whether the model draws random numbers, and what its outputs mean.

The other modules of this package do the work: ``training`` has the loop, ``reported_metrics`` the metrics, and
``export`` the files. ``task_checks``, ``objective_checks`` and ``advice`` have what a user is told about mistakes.
"""

import logging
import math
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor, nn

from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.pytorch.advice import (
    advise_on_default_metric,
    advise_on_test_set,
    validate_no_pixel_accuracy,
)
from flobc.learning.frameworks.pytorch.batch_cache import BatchCache
from flobc.learning.frameworks.pytorch.batches import (
    Batch,
    Batches,
    Inferer,
    LazyBatch,
    count_steps,
    open_batch,
    split_for_evaluation,
    split_for_statistics,
)
from flobc.learning.frameworks.pytorch.computed_tensors import describe_computed
from flobc.learning.frameworks.pytorch.constant_answer import ConstantComparison, LastComparisons
from flobc.learning.frameworks.pytorch.custom_loop import TrainModel, run_loop, validate_loop
from flobc.learning.frameworks.pytorch.dataset_adapters import call_loader
from flobc.learning.frameworks.pytorch.dataset_batches import DatasetBatches
from flobc.learning.frameworks.pytorch.determinism import EVALUATION_SEED, GeneratorStates, seeding_dropout
from flobc.learning.frameworks.pytorch.device import get_device
from flobc.learning.frameworks.pytorch.export import ModelExporter
from flobc.learning.frameworks.pytorch.flat_parameters import FlatModule
from flobc.learning.frameworks.pytorch.huggingface_files import find_tokenizer, recording_tokenizers
from flobc.learning.frameworks.pytorch.library_losses import build_objective, note_reduction
from flobc.learning.frameworks.pytorch.mask_pictures import build_mask_picture
from flobc.learning.frameworks.pytorch.model_factory import (
    ModelBuilder,
    ModelFactory,
    describe_module,
    find_dtype,
    find_other_frozen,
    read_vector,
)
from flobc.learning.frameworks.pytorch.model_probe import ModelTraits, list_candidates, list_marks, probe, take_few
from flobc.learning.frameworks.pytorch.nested_labels import Labels
from flobc.learning.frameworks.pytorch.objective_checks import (
    LabelRange,
    OutputMeaning,
    list_label_ranges,
    read_meaning,
    validate_batch_labels,
    validate_gradient,
)
from flobc.learning.frameworks.pytorch.objectives import Measure, Objective
from flobc.learning.frameworks.pytorch.output_comparison import digest_unsaved
from flobc.learning.frameworks.pytorch.per_sample_gradients import PerSampleGradients
from flobc.learning.frameworks.pytorch.placement import find_device, place_module
from flobc.learning.frameworks.pytorch.predictions import join_outcomes, read_outcomes, read_predictions
from flobc.learning.frameworks.pytorch.reported_metrics import (
    MetricAccumulator,
    Metrics,
    choose_chain_metric,
    name_metrics,
)
from flobc.learning.frameworks.pytorch.running_statistics import normalise_by_examples
from flobc.learning.frameworks.pytorch.stacking import (
    StackTrials,
    allows_stack,
    is_plain_sgd,
    is_small,
    is_worth_stacking,
    may_gain,
)
from flobc.learning.frameworks.pytorch.task_checks import (
    explaining_errors,
    validate_frozen_unchanged,
    validate_loop_trained,
    validate_moving_listed,
    validate_no_set_up,
    warn_if_no_loss,
    warn_if_other_batch_size,
    warn_if_varying,
)
from flobc.learning.frameworks.pytorch.training import BatchCallback, LocalTraining, compute_means
from flobc.learning.privacy.default_generators import mixing_seeds
from flobc.learning.privacy.dp_sgd import sum_clipped
from flobc.learning.privacy.secret_seed import SecretSeed, get_public_seed
from flobc.learning.task_api.calls import is_replaced
from flobc.learning.task_api.model_files import list_model_files
from flobc.learning.task_api.shuffled_labels import compare_with_shuffled_labels
from flobc.learning.task_api.stopping import should_stop
from flobc.learning.task_api.task import (
    DatasetExamples,
    DataSource,
    Evaluation,
    Examples,
    ModelInfo,
    Outcomes,
    Splits,
    TrainResult,
    TrainSettings,
    Vector,
)
from flobc.protocol.chain_metric import ChainMetric
from flobc.protocol.genesis import ModelSpec
from flobc.text.warning_once import warn_once

if TYPE_CHECKING:
    from flobc.learning.frameworks.pytorch.vmap_training import BatchedModel

logger = logging.getLogger(__name__)

_NOISE_STREAM = 0x5EED
"""Added to a seed, so that dropout masks and the order of batches come from different sequences, on every device."""


def _choose_noise_seed(seed: int) -> int:
    return seed if isinstance(seed, SecretSeed) else seed + _NOISE_STREAM


@dataclass(eq=False)
class TorchTask:
    """A task made of a function that builds a ``torch.nn.Module``, and a function that loads data.

    Parameters with a gradient are part of the chain's model, and so are buffers that training changes, such as
    BatchNorm's running mean. Everything else is frozen, and must be equal at all parties.

    Training is deterministic: equal vector, examples, settings and seed give bit-identical results, whatever other
    threads do. The order of batches comes from the public part of the seed, and so do the masks of ``nn.Dropout`` in
    FLoBC's own loop. All other random numbers come from the trainer's secret.

    Args:
        name: A short name, for people and for the genesis.
        build_model: Takes no argument, and returns a new module. The module gets a batch of features, which has the
            shape (B, ...).
        load_splits: Takes a ``DataSource``, and returns ``Splits``.
        default_settings: How trainers train, unless a run says otherwise.
        loss: ``cross_entropy`` (outputs of shape (B, C)), ``binary_cross_entropy``, ``mse``, ``model`` (the module
            computes its own loss), a loss object or function of outputs and labels, or an ``Objective``.
        input_shape: The shape to give each example, so that rows of a CSV file fit an image model.
        metrics: What to show for the test set, as a list or by name: ``dice``, ``iou``, ``concordance_index``,
            ``perplexity``, names of scikit-learn's scorers, metrics from scikit-learn, torchmetrics or MONAI, or
            functions of outputs and labels. The first is the chain's metric, which validators measure too.
        train_model: Replaces the training loop. It gets the module, the batches and the ``TrainSettings``, and changes
            the module's weights. A ``LightningModule`` requires it.
        inferer: Computes the outputs for validation and test, from a batch of inputs and the module. MONAI's
            ``SlidingWindowInferer`` is one.
        tokenizer: The tokenizer or processor of a transformers model, which is certified and exported with it. The
            default is the one that the task's functions refer to, or else that of the pretrained model.

    Raises:
        UsageError: ``loss`` is not a loss, or a metric is not a metric. The first use of the model raises UsageError
            or DataError if its outputs or the labels do not fit the loss.

    Examples:
        >>> from sklearn.datasets import load_iris
        >>> from torch import nn
        >>> from flobc import Examples, TorchTask, TrainSettings, run, split_three_ways
        >>> def load(source):
        ...     features, labels = load_iris(return_X_y=True)
        ...     return split_three_ways(Examples(features - features.mean(0), labels), validation=40, test=30)
        >>> task = TorchTask("iris", lambda: nn.Linear(4, 3), load, TrainSettings(learning_rate=0.5, epochs=5))
        >>> result = run(task=task, trainers=2, rounds=3)
        >>> result.test_accuracy > 0.85
        True
        >>> result.model
        Linear(in_features=4, out_features=3, bias=True)
    """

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

        # The modules. Each thread has its own, and those on one device share their frozen tensors.
        self._factory = ModelFactory(self.name, self.build_model, self._size_layers)
        self._lock = threading.RLock()
        self._local = threading.local()
        self._frozen: dict[torch.device, dict[str, Tensor]] = {}

        # What the task knows about its data.
        self._source = DataSource()
        self._has_data_source = False
        self._few: Examples | None = None
        self._label_ranges: list[LabelRange] = []
        self._training_dataset: DatasetExamples | None = None
        self._checked_dataset_ids: set[int] = set()
        self._used_tokenizer: Any = None

        # What it has found out by trying its model.
        self._info: ModelInfo | None = None
        self._traits: ModelTraits | None = None
        self._meaning = OutputMeaning()
        self._stacks = StackTrials()
        self._part_sizes: dict[str, int] = {}
        self._num_checked_steps = 0
        self._is_rehearsed = False

        self._cache = BatchCache()
        self._comparisons = LastComparisons()

    def __getstate__(self) -> dict[str, Any]:
        """Return what a worker process needs. It builds its own locks and modules, and makes its own trial steps."""
        rebuilt = ("_factory", "_local", "_lock", "_frozen", "_traits", "_num_checked_steps", "_cache", "_comparisons")
        return {name: value for name, value in vars(self).items() if name not in rebuilt}

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Restore the result of ``__getstate__``."""
        vars(self).update(state)
        TorchTask.__post_init__(self)
        vars(self).update(state)  # ``__post_init__`` has reset what the task knew about its data

    @property
    def has_own_loop(self) -> bool:
        """Whether the task has a ``train_model``."""
        return self.train_model is not None

    @property
    def is_serial(self) -> bool:
        """Whether trainings wait for each other, because the loop may draw from the process's random generators."""
        return self.has_own_loop

    def describe_with(self, source: DataSource) -> None:
        """Set the data source for ``model_info``, which from now on fails if it needs examples and finds none.

        Args:
            source: Where the loader finds these examples.
        """
        with self._lock:
            self._source = source
            self._has_data_source = True
            if self._traits is None:
                self._info = None  # the tensors may have been listed without examples

    def model_info(self) -> ModelInfo:
        """Return the module's tensors, in the order of its state dict.

        This may load a few examples for a trial training step, which shows which tensors change.

        Raises:
            UsageError: The module cannot be built, or a task cannot train it.
            DataError: The module needs examples, and they are missing or do not fit it.
        """
        with self._lock:
            if self._info is None:
                self._info = self._describe_model()
            return self._info

    def _describe_model(self) -> ModelInfo:
        """Build a module and describe its tensors, the files that are exported with it, and its constants.

        If it has tensors without gradient that training may change, a trial step shows which of them do change
        (``moving``).
        """
        module = self._factory.build(seed=0)
        validate_loop(module, self.train_model)

        moving: frozenset[str] = frozenset()
        may_have_moving_tensors = bool(list_candidates(module))
        if may_have_moving_tensors or list_marks(module):
            moving = self._find_moving(required=may_have_moving_tensors and self._has_data_source)
        if moving:
            module = self._factory.build(seed=0)  # the trial may have changed shared tensors

        return replace(
            describe_computed(module, describe_module(module, moving)),
            files=self._build_exporter().digest_files(module),
            constants=tuple(digest_unsaved(module).items()),
        )

    def initial_vector(self, seed: int) -> Vector:
        """Return the untrained model.

        All parties build their frozen tensors with the seed 0. The other tensors must come from the same module,
        because a builder may compute both together, as PiSSA does.

        Args:
            seed: The seed with which the module is built. 0 replaces it if the frozen tensors depend on it.

        Returns:
            A float32 vector of shape (D,).
        """
        info = self.model_info()
        module = self._factory.build(seed)
        if find_other_frozen(module, info) is not None:
            logger.info("%s has random frozen tensors, so its first model is the same for all seeds.", self.name)
            del module  # or the process would hold two frozen bases
            module = self._factory.build(seed=0)
        return read_vector(module, info)

    def load(self, source: DataSource) -> Splits:
        """Return the data set of ``load_splits``.

        Args:
            source: Where the data is. Its seed also seeds the default generators while the loader runs.

        Raises:
            DataError: The loader fails, or does not return ``Splits``.
        """
        with recording_tokenizers() as used_tokenizers:
            splits = call_loader(self.name, self.load_splits, source)
        self._used_tokenizer = used_tokenizers[0] if used_tokenizers else None

        # Remember what the trial step needs. A validator may have no training data.
        self._remember_trial_examples(splits.train)
        self._remember_trial_examples(splits.validation)
        self._label_ranges = list_label_ranges(self._objective, splits)
        self._training_dataset = splits.train if isinstance(splits.train, DatasetExamples) else None

        if self._training_dataset is not None:
            warn_if_other_batch_size(self._training_dataset, self.default_settings)
        return splits

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        """Train a model with a new optimizer, or with ``train_model``.

        Args:
            vector: The model to start from, float32 of shape (D,).
            examples: The trainer's shard.
            settings: How long to train, and with which optimizer.
            seed: The source of all random numbers.

        Returns:
            The trained model and its mean loss. The loss of a ``train_model`` is unknown, and so NaN.

        Raises:
            DataError: The model or the loss fails on these examples.
            UsageError: Training changes a frozen tensor, or ``train_model`` changes no weight.
        """
        loop = self._train if self.train_model is None else partial(self._train_custom, self.train_model)
        train = partial(loop, vector, examples, settings, seed)

        with self._explained(examples):
            # A model that keeps state between calls, or a user's loop, may do in later steps what the trial step has
            # not shown. So a training of theirs is checked if it has more steps than any that was checked before.
            num_steps = count_steps(len(examples), settings)
            if num_steps <= self._num_checked_steps or not (self.has_own_loop or self._find_traits(examples).remembers):
                return train()

            with self._lock:  # no other thread may draw random numbers or change shared tensors during the check
                result = self._train_and_check(train, vector, examples)
                if not should_stop(result.steps):
                    self._num_checked_steps = max(num_steps, self._num_checked_steps)
                return result

    def _train(
        self,
        vector: Vector,
        examples: Examples,
        settings: TrainSettings,
        seed: int,
        only: Sequence[slice] | None = None,
    ) -> TrainResult:
        """Train with FLoBC's own loop. ``only`` holds the ranges of the vector to train; None means all weights."""
        replica = self._replica(vector, examples, seed)
        traits = self._find_traits(examples)
        source = self._open(examples, replica.flat.device, replica.dtype, seed)
        batches = Batches(source, settings, get_public_seed(seed))

        draws_random_numbers = traits.draws_training or traits.has_dropout
        # Dropout masks give no privacy, so they come from the public part of a secret seed. The run's seed is then
        # enough to repeat the training.
        has_public_masks = traits.has_dropout and isinstance(seed, SecretSeed)
        dropout_seeding = seeding_dropout(replica.module, get_public_seed(seed)) if has_public_masks else nullcontext()

        replica.module.train()
        with replica.seeded(_choose_noise_seed(seed), draws_random_numbers), mixing_seeds(seed), dropout_seeding:
            arranged_batches = self._arrange(replica, batches.select(), len(examples) // settings.batch_size)
            training = LocalTraining(replica, self._objective, settings, only)
            loss = training.run(arranged_batches)
        steps = training.steps
        del training  # free the optimizer's memory before the model is copied

        warn_if_no_loss(loss, settings)
        return TrainResult(replica.read(), len(examples), loss, steps)

    def _train_custom(
        self, loop: TrainModel, vector: Vector, examples: Examples, settings: TrainSettings, seed: int
    ) -> TrainResult:
        """Train with the user's own ``loop``."""
        replica = self._replica(vector, examples, seed)
        source = self._open(examples, replica.flat.device, replica.dtype, seed)
        batches = Batches(source, settings, get_public_seed(seed))

        replica.module.train()
        with replica.seeded(_choose_noise_seed(seed), draws=True), mixing_seeds(seed):
            try:
                run_loop(loop, replica, batches, settings)
            except Exception as error:
                if not should_stop(batches.steps):
                    raise

                # The stop has ended the batches early, and a correct loop may rely on their number. The loop's progress
                # is dropped, because its last lines have not run. They may add noise, for example.
                warn_once(
                    f"The loop of {self.name} raises {type(error).__name__} if a block ends its batches early, so its "
                    "progress during the pause is lost; let it accept any number of batches."
                )
                return TrainResult(vector, len(examples), math.nan, batches.steps)
        return TrainResult(replica.read(), len(examples), math.nan, batches.steps)

    def _train_and_check(self, train: Callable[[], TrainResult], vector: Vector, examples: Examples) -> TrainResult:
        """Return the result of ``train``, and check for behaviour that the trial step has not shown.

        If the training drew from unseeded default generators, note in the traits that the model draws random numbers,
        and train again. Raise UsageError if a frozen tensor has changed, or if the user's loop has changed no weight.
        """
        generators_before = GeneratorStates.read()
        result = train()

        traits = self._find_traits(examples)
        if not (self.has_own_loop or traits.draws_training or GeneratorStates.read().equals(generators_before)):
            # These numbers did not come from the training's seed, so its result could not be repeated.
            self._traits = replace(traits, draws_training=True)
            result = train()

        validate_frozen_unchanged(self.name, self._replica(vector, examples, seed=0))
        if self.train_model and not should_stop(result.steps):  # the first steps may only accumulate gradients
            validate_loop_trained(self.name, vector, result.vector)
        return result

    def evaluate(self, vector: Vector, examples: Examples) -> Evaluation:
        """Score a model in evaluation mode. Sums over batches are in float64.

        Args:
            vector: The model, float32 of shape (D,).
            examples: A validator's shard, or the test set.

        Raises:
            DataError: The model or the loss fails on these examples, or none of them has a known label.
        """
        return self._evaluate(vector, examples)

    def _evaluate(
        self,
        vector: Vector,
        examples: Examples,
        *,
        judged: bool = False,
        on_batch: BatchCallback | None = None,
        in_order: bool = False,
    ) -> Evaluation:
        """Score a model in one pass over the examples. Raise DataError if no example has a known label.

        Args:
            vector: The model, float32 of shape (D,).
            examples: The examples to score the model on.
            judged: Whether BatchNorm uses the statistics of the examples, instead of its running ones.
            on_batch: A function that is called with the outputs and the labels of each batch.
            in_order: Whether the examples must keep their order, even if another one is faster.
        """
        batch_size = self.default_settings.batch_size
        with torch.no_grad(), self._explained(examples):
            replica = self._replica(vector, examples, EVALUATION_SEED)
            traits = self._find_traits(examples)
            replica.module.eval()
            uses_batch_statistics = judged and normalise_by_examples(replica.module)

            batches: Iterable[Batch] = self._split(examples, replica, for_statistics=uses_batch_statistics)
            if not in_order:
                batches = self._arrange(replica, batches, len(examples) // batch_size)
            if self.inferer is not None:
                batches = (replace(batch, inferer=self.inferer) for batch in batches)

            with replica.seeded(EVALUATION_SEED, traits.draws_evaluation), replica.drawing():
                means = compute_means(replica, self._objective, batches, batch_size, on_batch)

        if means is None:
            raise DataError(f"Cannot score {self.name}, because none of the examples has a label; check the shard.")
        loss, accuracy = means
        return Evaluation(loss, accuracy, len(examples))

    def judge_many(self, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
        """Score each vector like :meth:`evaluate_many`, but let BatchNorm use the statistics of the examples.

        Args:
            vectors: The M models, float32 of shape (D,) each.
            examples: A validator's shard.

        Returns:
            The M evaluations, in the order of ``vectors``.
        """
        has_statistics = any(tensor.kind not in ("train", "frozen") for tensor in self.model_info().tensors)
        if not has_statistics or len(examples) < 2:
            return self.evaluate_many(vectors, examples)
        return [self._evaluate(vector, examples, judged=True) for vector in vectors]

    def get_chain_metric(self) -> ChainMetric | None:
        """Return the first of ``metrics``. Without any, return the accuracy, Dice, R2 or None, as the loss implies."""
        return choose_chain_metric(self._objective, self.metrics)

    def evaluate_with_metric(self, vector: Vector, examples: Examples, name: str) -> tuple[Evaluation, float]:
        """Score a model, and compute one metric in the same pass.

        Args:
            vector: The model, float32 of shape (D,).
            examples: A validator's shard, or the test set.
            name: The metric that the genesis names.

        Returns:
            The result of :meth:`evaluate`, and the metric's value.

        Raises:
            UsageError: The metric does not fit the task, or has several values.
        """
        metric = name_metrics(self.metrics).get(name, name)
        if isinstance(metric, str) and metric == "accuracy":
            if not self.metrics and self._objective.correct is None:
                validate_no_pixel_accuracy(self._find_meaning(examples))
            evaluation = self._evaluate(vector, examples)
            return evaluation, evaluation.accuracy

        accumulator = self._build_accumulator({name: metric}, examples)
        evaluation = self._evaluate(vector, examples, on_batch=accumulator.update)
        values = accumulator.compute(evaluation)
        if name not in values:
            raise UsageError(f"The metric {name} has several values; begin the task's metrics with a single number.")
        return evaluation, values[name]

    def measure(self, vector: Vector, examples: Examples) -> dict[str, float]:
        """Measure a model for the results that people see.

        Args:
            vector: The model, float32 of shape (D,).
            examples: The test set, or a site's part of it.

        Returns:
            ``loss`` and the task's metrics by name. A metric that the examples do not define is NaN.

        Raises:
            UsageError: A metric does not exist, or does not fit the task.
        """
        accumulator = self._build_accumulator(self.metrics, examples)
        comparison = ConstantComparison(self._objective)
        # ``list_advice`` compares the model with a constant answer. Collecting that comparison here saves it a pass
        # over the test set. For masks, sequences and unknown losses, comparing in every round could cost more than that
        # pass.
        compares = self._meaning.is_known

        def on_batch(outputs: Any, labels: Labels) -> None:
            nonlocal compares
            accumulator.update(outputs, labels)
            compares = compares and isinstance(labels, Tensor) and labels.dim() == 1
            if compares:
                comparison.update(outputs, labels)

        evaluation = self._evaluate(vector, examples, on_batch=on_batch)
        if compares:
            self._comparisons.put(vector, examples, comparison)
        return accumulator.compute(evaluation)

    def _build_accumulator(self, metrics: Metrics, examples: Examples) -> MetricAccumulator:
        meaning = self._find_meaning(examples)  # call this first: its trial step may replace ``self._objective``
        return MetricAccumulator(self._objective, metrics, has_unclear_flags=meaning.has_unclear_flags)

    def list_advice(self, vector: Vector, test: Examples, *, is_private: bool = False) -> Sequence[str]:
        """Look for problems of a trained model, and of the metrics that describe it.

        Args:
            vector: The model, float32 of shape (D,).
            test: The test set.
            is_private: Whether the model was trained with differential privacy. Only subclasses use this.

        Returns:
            A warning if the model is no better than a constant answer, and one if its metrics could mislead.
        """
        if is_replaced(type(self), "evaluate", "list_advice") or not len(test):
            return compare_with_shuffled_labels(self, vector, test)

        comparison = self._compare_with_constant(vector, test)
        advice = comparison.describe()
        if not self.metrics:
            advice += advise_on_default_metric(self._objective, self._meaning, self.get_chain_metric(), comparison.kind)
        return advice + advise_on_test_set(test)

    def _compare_with_constant(self, vector: Vector, test: Examples) -> ConstantComparison:
        """Compare a model with the best constant answer on ``test``, or return the cached comparison."""
        comparison = self._comparisons.get(vector, test)
        if comparison is None:
            meaning = self._find_meaning(test)
            comparison = ConstantComparison(self._objective, has_unclear_flags=meaning.has_unclear_flags)
            self._evaluate(vector, test, on_batch=comparison.update)
            self._comparisons.put(vector, test, comparison)
        return comparison

    def predict_outcomes(self, vector: Vector, examples: Examples) -> Outcomes | None:
        """Predict each example's outcome. A task with the metric ``concordance_index`` predicts survival.

        Args:
            vector: The model, float32 of shape (D,).
            examples: The N examples on which a site measures its results.

        Returns:
            The predictions in the order of the examples, or None for masks, sequences and several targets.
        """
        if is_replaced(type(self), "evaluate", "predict_outcomes") or self._find_meaning(examples).has_unclear_flags:
            return None

        metric_names = [metric for metric in name_metrics(self.metrics).values() if isinstance(metric, str)]
        batch_outcomes: list[Outcomes | None] = []

        def on_batch(outputs: Any, labels: Labels) -> None:
            batch_outcomes.append(
                read_outcomes(self._objective, outputs, labels, is_survival="concordance_index" in metric_names)
            )

        self._evaluate(vector, examples, on_batch=on_batch, in_order=True)
        return join_outcomes(batch_outcomes, len(examples))

    def segment(self, vector: Vector, examples: Examples) -> npt.NDArray[np.uint8] | None:
        """Predict the mask of one example.

        Args:
            vector: The model, float32 of shape (D,).
            examples: Test examples, of which only the first is used.

        Returns:
            Its grey image, true mask and predicted mask, of shape (3, H, W), or None if the model predicts no masks.
        """
        if is_replaced(type(self), "evaluate", "segment") or self._objective.answers in (None, "numbers"):
            return None
        if not self._find_meaning(examples).has_clear_masks:
            return None

        first_example = examples[:1]
        batch = next(self._open(first_example, torch.device("cpu"), torch.float32).split(1))
        outputs_and_labels: list[tuple[Any, Labels]] = []
        # The whole test set was scored without error. So a DataError only means that this example has no known label,
        # or that the model needs a larger batch.
        with suppress(DataError):
            self._evaluate(
                vector, first_example, on_batch=lambda outputs, labels: outputs_and_labels.append((outputs, labels))
            )

        predictions = read_predictions(self._objective, *outputs_and_labels[0]) if outputs_and_labels else None
        if predictions is None or not predictions.is_mask:
            return None
        return build_mask_picture(self._objective, batch.inputs, predictions.to_cpu())

    def prefers_many(self, examples: Examples) -> bool:
        """Return whether training several models in one pass works and is faster.

        Args:
            examples: A shard. The first call for examples of its shape tries a step with them.
        """
        if isinstance(examples, DatasetExamples) or not isinstance(examples.features, np.ndarray):
            return False

        shape = examples.features.shape[1:]
        if shape not in self._stacks.trains:
            self._stacks.trains[shape] = self._fits_stack(examples, training=True) and self._try_stack(examples)
        return self._stacks.trains[shape]

    def train_many(
        self, vectors: Sequence[Vector], shards: Sequence[Examples], settings: TrainSettings, seeds: Sequence[int]
    ) -> list[TrainResult]:
        """Train each vector on its own shard, all in one pass if that is faster.

        Args:
            vectors: The M models to start from, float32 of shape (D,) each.
            shards: The examples of each model.
            settings: How long to train, and with which optimizer. All models share them.
            seeds: The seed of each training.

        Returns:
            The M results, in the order of ``vectors``. Except for rounding, they are those of :meth:`train`.
        """
        results = self._train_stack(vectors, shards, settings, seeds)
        if results is not None:
            return results
        trainings = zip(vectors, shards, seeds, strict=True)
        return [self.train(vector, shard, settings, seed) for vector, shard, seed in trainings]

    def _train_stack(
        self, vectors: Sequence[Vector], shards: Sequence[Examples], settings: TrainSettings, seeds: Sequence[int]
    ) -> list[TrainResult] | None:
        """Train several vectors in one pass, stacked into one tensor. Return None if that is impossible or slower."""
        if len(vectors) < 2 or not allows_stack(settings) or not all(map(self.prefers_many, shards)):
            return None
        is_linear_sgd = self._stacks.is_perceptron and is_plain_sgd(settings)
        if not is_worth_stacking(self.model_info(), len(vectors), is_linear_sgd=is_linear_sgd):
            return None

        # A model that can be stacked draws no random numbers, so its seed only decides the order of the batches.
        public_seeds = [get_public_seed(seed) for seed in seeds]
        return self._get_batched_model().train_many(
            vectors, shards, settings, public_seeds, self._objective.loss, is_linear_sgd=is_linear_sgd
        )

    def evaluate_many(self, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
        """Score each vector on the same examples, all in one pass if that is faster.

        Args:
            vectors: The M models, float32 of shape (D,) each.
            examples: A validator's shard, or the test set.

        Returns:
            The M evaluations, in the order of ``vectors``. Except for rounding, they are those of :meth:`evaluate`.
        """
        tries_stack = len(vectors) > 1 and self._stacks.evaluates and self._fits_stack(examples, training=False)
        if tries_stack:
            batch_size = self.default_settings.batch_size
            evaluations = self._get_batched_model().evaluate_many(vectors, examples, self._objective, batch_size)
            if evaluations:
                return evaluations

        evaluations = [self.evaluate(vector, examples) for vector in vectors]
        if tries_stack:
            # Scoring one by one worked, so the common pass failed because of the model, not because of the examples.
            self._stacks.evaluates = False
        return evaluations

    def _fits_stack(self, examples: Examples, *, training: bool) -> bool:
        """Return whether several copies of the model may be trained, or else scored, on these examples in one pass.

        That requires a model that is small enough to gain from it, and whose output depends only on its vector and one
        array of features.
        """
        if isinstance(examples, DatasetExamples) or not isinstance(examples.features, np.ndarray):
            return False
        if self.inferer is not None or self._objective.feeds_labels or (training and self.has_own_loop):
            return False

        with self._explained(examples):
            with_plain_sgd = training and is_plain_sgd(self.default_settings)
            if not may_gain(self.model_info(), with_plain_sgd=with_plain_sgd):
                return False
            return self._find_traits(examples).is_function(training=training)

    def _try_stack(self, examples: Examples) -> bool:
        """Return whether training stacked models is faster, and gives a single model's gradients on one batch.

        This also records whether the model is a perceptron, which has a faster way to train.
        """
        first_batch = examples[: self.default_settings.batch_size]
        with self._explained(first_batch):
            batched_model = self._get_batched_model()
            self._stacks.is_perceptron = batched_model.is_perceptron(first_batch, self._objective.loss)
            is_faster = self._stacks.is_perceptron or is_small(self.model_info())
            return is_faster and batched_model.can_train(self.initial_vector(0), first_batch, self._objective.loss)

    def require_gradients(self) -> None:
        """Check that the gradient of each example can be computed by itself, as differential privacy requires.

        Raises:
            UsageError: The task has its own loop, or its model, loss or dataset lets examples affect each other.
        """
        if self.has_own_loop or is_replaced(type(self), "train", "train_many"):
            raise UsageError(
                f"{self.name} cannot train with differential privacy, because it has its own training loop, which does "
                "not hide single examples. Use a plain torch module without train_model, or train without privacy."
            )

        few = self._load_few()
        self._build_gradients(few).validate(few, partial(self.initial_vector, 0), self.iterate_gradients)

    def iterate_gradients(self, vector: Vector, examples: Examples) -> Iterator[npt.NDArray[np.float32]]:
        """Compute the gradient of each example's loss, in evaluation mode.

        Args:
            vector: The model, float32 of shape (D,).
            examples: The examples of one private step.

        Yields:
            The gradients of the next N examples, float32 of shape (N, D). N is chosen to limit the memory.
        """
        yield from self._build_gradients(examples).iterate(vector, examples)

    def sum_clipped_gradients(self, vector: Vector, examples: Examples, clip: float) -> npt.NDArray[np.int64] | None:
        """Clip and sum the gradients of :meth:`iterate_gradients` in whole numbers, on the device that computes them.

        Args:
            vector: The model, float32 of shape (D,).
            examples: The examples of one private step.
            clip: The largest norm of an example's gradient.

        Returns:
            The sum, of shape (D,), or None if the training was stopped.
        """
        # Only ``dp_sgd.sum_clipped`` calls an overridden ``iterate_gradients``. It also suits the CPU, because its
        # compiled loop needs no 64-bit copies of the gradients.
        is_overridden = getattr(self.iterate_gradients, "__func__", None) is not TorchTask.iterate_gradients
        if is_overridden or get_device().type == "cpu":
            return sum_clipped(self, vector, examples, clip)
        return self._build_gradients(examples).sum_clipped(vector, examples, clip)

    def _build_gradients(self, examples: Examples) -> PerSampleGradients:
        info = self.model_info()
        traits = self._find_traits(examples)  # its trial step may replace ``self._objective``
        return PerSampleGradients(
            name=self.name,
            info=info,
            traits=traits,
            objective=self._objective,
            load_replica=partial(self._replica, seed=0),
            open_batches=self._open,
            part_sizes=self._part_sizes,
        )

    def restore_model(self, vector: Vector, model: ModelSpec) -> nn.Module:
        """Return a certified model as a module of ``build_model``, in evaluation mode. It shares no memory.

        Args:
            vector: The model's values, float32 of shape (D,).
            model: The model's tensors, as the genesis lists them.

        Raises:
            UsageError: The module has other tensors, or other frozen values.
        """
        return self._build_exporter().restore_model(vector, model)

    def encode_model(self, vector: Vector, model: ModelSpec) -> bytes:
        """Return a certified model as a safetensors file, which a module of ``build_model`` can load.

        Args:
            vector: The model's values, float32 of shape (D,).
            model: The model's tensors, as the genesis lists them.

        Raises:
            UsageError: The module has other tensors, or other frozen values.
        """
        return self._build_exporter().encode_model(vector, model)

    def build_computed_tensors(self, model: ModelSpec) -> dict[str, bytes]:
        """Return the bytes of the frozen tensors that the module computes, by name. This needs no data.

        Args:
            model: The model's tensors, as the genesis lists them.
        """
        return self._build_exporter().build_computed_tensors(model)

    def save_folder(self, vector: Vector, model: ModelSpec, directory: Path) -> None:
        """Write a certified model as a folder that its library loads, or else as the file ``model.safetensors``.

        Args:
            vector: The model's values, float32 of shape (D,).
            model: The model's tensors, as the genesis lists them.
            directory: An existing folder, which gets the files.

        Raises:
            UsageError: The module has other tensors. Or a transformers model has other outputs after it was loaded
                from the folder, or another tokenizer or adapter configuration than the chain's.
        """
        self._build_exporter().save_folder(vector, model, directory)

    def rehearse_export(self, model: ModelSpec, build_task: Callable[[], Any] | None) -> None:
        """Export a model with moved weights, load it, and compare outputs. Warn of constants that no file holds.

        Args:
            model: The model's tensors, as the genesis lists them.
            build_task: Imports the task in another process, and can be pickled. It is None for a task without a file.

        Raises:
            UsageError: The model's library cannot load it, or another process builds another model.
        """
        builder = getattr(self.build_model, "func", self.build_model)
        is_built_in_model = str(getattr(builder, "__module__", "")).startswith("flobc.learning.tasks.")
        # FLoBC's tests cover its own models, but not every pretrained one.
        if self._is_rehearsed or (is_built_in_model and not list_model_files(model)):
            return

        info = self.model_info()
        rebuild_exporter = None if build_task is None else lambda: build_task()._build_exporter()
        self._is_rehearsed = self._build_exporter().rehearse(model, info, rebuild_exporter)

    def _build_exporter(self) -> ModelExporter:
        return ModelExporter(
            self.name,
            self._factory,
            feeds_labels=self._objective.feeds_labels,
            load_few=self._load_few,
            open_few=self._open_few,
            find_tokenizer=self._find_tokenizer,
            get_used_tokenizer=lambda: self._used_tokenizer,
            release_modules=self._release_modules,
        )

    def _find_tokenizer(self) -> Any:
        return find_tokenizer(self.build_model, self.load_splits) if self.tokenizer is None else self.tokenizer

    def _replica(self, vector: Vector, examples: Examples, seed: int) -> FlatModule:
        """Return this thread's module, loaded with ``vector``. The first call on each thread and device builds it.

        ``examples`` serve for the trial step, if none was made yet. ``seed`` seeds the generators that the module owns.
        """
        info = self.model_info()
        info.require_vector(vector)

        device = get_device()
        replicas: dict[torch.device, FlatModule] = self._local.__dict__.setdefault("replicas", {})
        if device not in replicas:
            traits = self._find_traits(examples)
            # Build one module at a time: until ``FlatModule`` shares the frozen tensors, each has its own copy of them.
            with self._lock:
                module = self._factory.build(seed=0)
                frozen = self._frozen.setdefault(device, {})
                replicas[device] = FlatModule(module, info, traits, frozen)

        replicas[device].load(vector, seed)
        return replicas[device]

    def _get_batched_model(self) -> BatchedModel:
        """Return this thread's module for stacks of vectors."""
        from flobc.learning.frameworks.pytorch.vmap_training import BatchedModel  # noqa: PLC0415 - slow to import

        device = get_device()
        models: dict[torch.device, BatchedModel] = self._local.__dict__.setdefault("batched_models", {})
        if device not in models:
            models[device] = BatchedModel(self._factory.build(seed=0), self.model_info(), device, self.input_shape)
        return models[device]

    def _release_modules(self) -> None:
        """Free all modules that no call is using, before another frozen base is loaded."""
        with self._lock:
            self._local = threading.local()
            self._frozen = {}
            self._factory.release()

    def _size_layers(self, module: nn.Module) -> None:
        """Run the module on a few examples, so that lazy layers get their sizes."""
        few = self._load_few()
        with torch.no_grad(), self._explained(few):
            batch = self._open_few(few, place_module(module))
            batch.feed(module.eval(), self._objective.feeds_labels)  # evaluation mode keeps running statistics
            module.train()

    def _open(
        self, examples: Examples, device: torch.device, dtype: torch.dtype, seed: int | None = None
    ) -> Batch | LazyBatch | DatasetBatches:
        """Return the object from which batches of these examples are taken.

        ``seed`` is the seed of a training, for a dataset's random transforms; it is None for an evaluation. The first
        time that a validation or test dataset is opened, this warns if its examples vary between reads.
        """
        if not isinstance(examples, DatasetExamples):
            return open_batch(examples, device, self.input_shape, dtype)
        if not len(examples):
            raise DataError(f"A part of the dataset of {self.name} is empty; check where it reads its files.")

        is_held_out = examples.is_held_out
        if is_held_out and id(examples.dataset) not in self._checked_dataset_ids:
            self._checked_dataset_ids.add(id(examples.dataset))
            warn_if_varying(self.name, examples)

        return DatasetBatches(
            examples,
            device,
            self.input_shape,
            dtype,
            validate=partial(self._validate_labels, "validation or test" if is_held_out else "training"),
            seed=seed,
            window=self.inferer if is_held_out and seed is not None else None,
            # Cache only after the trial step: before it, labels cannot be checked, and cached batches are not checked
            # again.
            cache=self._cache if is_held_out and self._traits is not None else None,
        )

    def _validate_labels(self, part: str, labels: Tensor) -> None:
        validate_batch_labels(self._objective, self._meaning, part, labels)

    def _split(self, examples: Examples, replica: FlatModule, *, for_statistics: bool) -> Iterator[Batch]:
        """Return the batches of an evaluation. With ``for_statistics``, they suit BatchNorm's batch statistics."""
        source = self._open(examples, replica.flat.device, replica.dtype)
        batch_size = self.default_settings.micro_batch_size or self.default_settings.batch_size
        if not isinstance(source, DatasetBatches):
            return (
                split_for_statistics(source)
                if for_statistics
                else split_for_evaluation(source, replica.size, batch_size)
            )

        if for_statistics:
            return split_for_statistics(source, batch_size)
        loader = source.examples.loader
        return source.split(batch_size if loader is None else loader.batch_size)

    def _arrange(self, _replica: FlatModule, batches: Iterable[Batch], _per_pass: int) -> Iterable[Batch]:
        """Return the same examples in the form that the model computes fastest. A pass has ``_per_pass`` batches."""
        return batches

    def _explained(self, examples: Examples) -> AbstractContextManager[None]:
        """Context manager around each use of the model: its errors become a DataError that describes the examples."""
        self._remember_trial_examples(examples)  # for a task whose data was loaded elsewhere
        return explaining_errors(self.name, examples)

    def _remember_trial_examples(self, examples: Examples) -> None:
        """Keep the first examples that the task sees, for trial steps."""
        if self._few is None and len(examples):
            self._few = take_few(examples)

    def _load_few(self) -> Examples:
        """Return the examples for trial steps, and load the data if the task has seen none."""
        if self._few is None:
            self.load(self._source)
        if self._few is None:
            raise DataError(f"The data of {self.name} is empty; check the loader.")
        return self._few

    def _open_few(self, few: Examples, module: nn.Module) -> Batch:
        """Return the first batch of the trial examples ``few``, on the module's device and in its dtype.

        A dataset's examples may be large, so the batch then has at most the size of a training batch.
        """
        size = self.default_settings.batch_size if isinstance(few, DatasetExamples) else len(few)
        size = min(size, self.default_settings.micro_batch_size or size)
        source = self._open(few[:size], find_device(module), find_dtype(module), seed=0)
        return next(source.split(size))

    def _find_traits(self, examples: Examples) -> ModelTraits:
        """Return how the model behaves. The first call makes a trial step with the first examples."""
        with self._lock:
            if self._traits is None:
                self._traits = self._probe(take_few(examples))
                validate_moving_listed(self.name, self._traits, self.model_info())
            return self._traits

    def _find_meaning(self, examples: Examples) -> OutputMeaning:
        """Return what the model's outputs mean, as the trial step shows it."""
        with self._explained(examples):
            self.model_info()
            self._find_traits(examples)
        return self._meaning

    def _find_moving(self, *, required: bool) -> frozenset[str]:
        """Return the names of the tensors without gradient that a trial step changes.

        If that step fails with a DataError, raise it if ``required``, and otherwise return no names.
        """
        try:
            if self._traits is None:
                few = self._load_few()
                with self._explained(few):
                    self._traits = self._probe(few)
        except DataError as error:
            if required:
                raise DataError(
                    f"The trial training step of {self.name} failed: {error} FLoBC needs it to find out which tensors "
                    "to send. Provide a few examples with the shape of the real data."
                ) from error
        return frozenset() if self._traits is None else self._traits.moving

    def _probe(self, few: Examples) -> ModelTraits:
        """Make the trial step. It also finds the meaning of the outputs, and checks the labels against it."""
        traits = probe(lambda: place_module(self._factory.build(seed=0)), partial(self._compute_trial_loss, few))
        self._factory.stop_sharing(traits.moving)
        validate_no_set_up(self.name, traits)

        # Check the labels in a sample of the training data. The validation and test data need no sample, because the
        # first evaluations read and check all of their labels.
        if self._training_dataset and self._meaning.is_known:
            validate = partial(self._validate_labels, "training")
            source = DatasetBatches(self._training_dataset, torch.device("cpu"), None, torch.float32, validate)
            source.validate_sample(self.default_settings.batch_size)
        return traits

    def _compute_trial_loss(self, few: Examples, module: nn.Module) -> Tensor:
        """Return the module's loss on the trial examples ``few``, and learn from its outputs.

        This records what the outputs mean, checks the labels against that, and in evaluation mode notes how the loss
        reduces a batch.
        """
        batch = self._open_few(few, module)
        outputs = batch.feed(module, self._objective.feeds_labels)

        # Check the outputs before computing the loss, because the errors of a loss function would not name the cause.
        meaning = read_meaning(self._objective, module, batch, outputs, self._label_ranges)
        if meaning.is_known:
            self._meaning = meaning
            if isinstance(few, DatasetExamples):
                self._open_few(few, module)  # checks its labels, now that their meaning is known

        if not module.training:
            self._objective = note_reduction(self._objective, outputs, batch.labels)
        loss = self._objective.loss(outputs, batch.labels)
        validate_gradient(loss)
        return loss
