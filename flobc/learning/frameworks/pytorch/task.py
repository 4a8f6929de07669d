"""Turns any ``torch.nn.Module`` and a loader into a :class:`~flobc.learning.task_api.task.Task`."""

from __future__ import annotations

import hashlib
import logging
import math
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor, nn

from flobc.errors import DataError, FlobcError, UsageError, describe_origin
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
from flobc.learning.frameworks.pytorch.constant_answer import ConstantComparison
from flobc.learning.frameworks.pytorch.custom_loop import (
    TrainModel,
    run_loop,
    validate_loop,
)
from flobc.learning.frameworks.pytorch.dataset_adapters import call_loader
from flobc.learning.frameworks.pytorch.dataset_batches import DatasetBatches, has_random_transforms, is_repeatable
from flobc.learning.frameworks.pytorch.determinism import (
    EVALUATION_SEED,
    GeneratorStates,
    seeding_dropout,
)
from flobc.learning.frameworks.pytorch.device import get_device
from flobc.learning.frameworks.pytorch.export import ModelExporter
from flobc.learning.frameworks.pytorch.flat_parameters import FlatModule
from flobc.learning.frameworks.pytorch.huggingface_files import find_tokenizer, recording_tokenizers
from flobc.learning.frameworks.pytorch.library_losses import build_objective, get_ignored, note_reduction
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
    compute_label_range,
    has_unclear_flags,
    validate_gradient,
    validate_labels,
    validate_outputs,
)
from flobc.learning.frameworks.pytorch.objectives import Measure, Objective
from flobc.learning.frameworks.pytorch.output_comparison import digest_unsaved
from flobc.learning.frameworks.pytorch.per_sample_gradients import PerSampleGradients
from flobc.learning.frameworks.pytorch.placement import find_device, place_module
from flobc.learning.frameworks.pytorch.predictions import DECLARE, Predictions, read_outcomes, read_predictions
from flobc.learning.frameworks.pytorch.reported_metrics import (
    MetricAccumulator,
    Metrics,
    choose_chain_metric,
    name_metrics,
)
from flobc.learning.frameworks.pytorch.running_statistics import normalise_by_examples
from flobc.learning.frameworks.pytorch.training import BatchCallback, LocalTraining, compute_means
from flobc.learning.privacy.default_generators import mixing_seeds
from flobc.learning.privacy.secret_seed import SecretSeed, get_public_seed
from flobc.learning.task_api.calls import is_replaced
from flobc.learning.task_api.capabilities import Outcomes
from flobc.learning.task_api.model_files import list_model_files
from flobc.learning.task_api.shuffled_labels import compare_with_shuffled_labels
from flobc.learning.task_api.task import (
    DatasetExamples,
    DataSource,
    Evaluation,
    Examples,
    ModelInfo,
    Splits,
    TrainResult,
    TrainSettings,
    Vector,
    describe_features,
)
from flobc.protocol.chain_metric import ACCURACY, ChainMetric
from flobc.protocol.genesis import ModelSpec

if TYPE_CHECKING:
    from flobc.learning.frameworks.pytorch.vmap_training import BatchedModel

logger = logging.getLogger(__name__)

# Dropout masks and the order of batches come from different random sequences, on every device.
_NOISE_STREAM = 0x5EED
_NO_LOSS = 1e-6
"""Blocks state a smaller loss as 0."""
# With more parameters, a step of eight models at once does not fit into the cache (`flobc docs own-model`).
_LARGEST_TOGETHER = 32_768
# Plain SGD stores no gradients for a perceptron. Four models of this size fill a pass of the simulator.
_LARGEST_PERCEPTRON = 262_144
# Two larger perceptrons are slower in one pass than one by one.
_FEWEST_PERCEPTRONS = 3
_NO_MASK_METRIC = "Blocks state no accuracy of pixels, because it hides missed regions; add metrics=['dice']."


def _compute_digest(vector: Vector) -> bytes:
    return hashlib.sha256(np.ascontiguousarray(vector).data).digest()


def _choose_noise_seed(seed: int) -> int:
    return seed if isinstance(seed, SecretSeed) else seed + _NOISE_STREAM


def _is_plain_sgd(settings: TrainSettings) -> bool:
    return settings.optimizer == "sgd" and not (settings.momentum or settings.weight_decay or settings.proximal_mu)


def _describe_examples(examples: Examples) -> str:
    if isinstance(examples, DatasetExamples):
        return repr(examples)
    labels = examples.labels
    return (
        f"examples of shape {describe_features(examples.features)} with labels {labels.min()} to {labels.max()} of "
        f"shape {labels.shape[1:]}"
    )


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
        build_model: Takes no argument, and returns a new module. The module gets a batch of features, of shape (B,
            ...).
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

    **Raises** UsageError if ``loss`` is not a loss, or a metric is not a metric. The first use of the model raises
    UsageError or DataError if its outputs or the labels do not fit the loss.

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
        self._label_ranges: list[LabelRange] = []
        self._meaning: Predictions | None = None
        self._has_unclear_flags = False
        self._has_masks = False
        self._factory = ModelFactory(self.name, self.build_model, self._size_layers)
        self._local = threading.local()
        self._lock = threading.RLock()
        self._info: ModelInfo | None = None
        self._traits: ModelTraits | None = None
        self._few: Examples | None = None
        self._training_dataset: DatasetExamples | None = None
        self._compared_datasets: set[int] = set()
        self._cache = BatchCache()
        self._comparisons: WeakKeyDictionary[Examples, tuple[bytes, ConstantComparison]] = WeakKeyDictionary()
        self._source = DataSource()
        self._is_described = False
        self._frozen: dict[torch.device, dict[str, Tensor]] = {}
        self._trains_together: dict[tuple[int, ...], bool] = {}
        self._is_perceptron = False
        self._part_sizes: dict[str, int] = {}
        self._evaluates_together = True
        self._watched_steps = 0
        self._used_tokenizer: Any = None
        self._is_rehearsed = False

    def __getstate__(self) -> dict[str, Any]:
        """Return what a worker process needs. It builds its own locks and modules, and makes its own trial steps."""
        rebuilt = ("_factory", "_local", "_lock", "_frozen", "_traits", "_watched_steps", "_cache", "_comparisons")
        return {name: value for name, value in vars(self).items() if name not in rebuilt}

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Restore the result of ``__getstate__``."""
        vars(self).update(state)
        TorchTask.__post_init__(self)
        vars(self).update(state)  # ``__post_init__`` has reset what the task knew about its data

    def model_info(self) -> ModelInfo:
        """Return the module's tensors, in the order of its state dict.

        This may load a few examples for a trial training step, which shows which tensors change.
        """
        with self._lock:
            if self._info is None:
                module = self._factory.build(seed=0)
                validate_loop(module, self.train_model)
                candidates = bool(list_candidates(module))
                tried = candidates or bool(list_marks(module))
                moving = self._find_moving(required=candidates and self._is_described) if tried else frozenset()
                module = self._factory.build(seed=0) if moving else module  # the trial may have changed shared tensors
                info = replace(describe_module(module, moving), files=self._build_exporter().digest_files(module))
                self._info = replace(info, constants=tuple(digest_unsaved(module).items()))
            return self._info

    def _release_modules(self) -> None:
        """Free all modules that no call is using, before another base is loaded."""
        with self._lock:
            self._local = threading.local()
            self._frozen = {}
            self._factory.release()

    def describe_with(self, source: DataSource) -> None:
        """Set the data source for ``model_info``, which fails if it needs examples and finds none."""
        with self._lock:
            self._source = source
            self._is_described = True
            if self._traits is None:
                self._info = None  # the tensors may have been listed without examples

    def initial_vector(self, seed: int) -> Vector:
        """Return the vector of a module built with ``seed``, or with 0 if its frozen tensors depend on the seed.

        All parties build their frozen tensors with the seed 0. The other tensors must come from the same module,
        because a builder may compute both together, as PiSSA does.
        """
        info = self.model_info()
        module = self._factory.build(seed)
        if find_other_frozen(module, info) is not None:
            logger.info("%s has random frozen tensors, so its first model is the same for all seeds.", self.name)
            del module  # or the process would hold two bases
            module = self._factory.build(seed=0)
        return read_vector(module, info)

    def load(self, source: DataSource) -> Splits:
        """Return the loader's data set. **Raises** DataError when the loader fails."""
        with recording_tokenizers() as used:
            splits = call_loader(self.name, self.load_splits, source)
        self._used_tokenizer = used[0] if used else None
        if self._few is None:  # a validator may have no training data
            self._few = next((take_few(part) for part in (splits.train, splits.validation) if len(part)), None)
        parts = {"training": splits.train, "validation": splits.validation, "test": splits.test}
        self._label_ranges = [
            compute_label_range(name, part.labels, get_ignored(self._objective))
            for name, part in parts.items()
            if not isinstance(part, DatasetExamples)  # those are checked when they are read
            and part.labels.dtype.kind in "fiu"
            and self._objective.select is None
        ]
        self._training_dataset = splits.train if isinstance(splits.train, DatasetExamples) else None
        loader = None if self._training_dataset is None else self._training_dataset.loader
        if loader is not None and loader.batch_size not in (1, self.default_settings.batch_size):
            logger.warning(
                "Trainers do not use the DataLoader's batch size; give the task TrainSettings(batch_size=%d).",
                loader.batch_size,
            )
        return splits

    @property
    def has_own_loop(self) -> bool:
        """Whether the task has a ``train_model``."""
        return self.train_model is not None

    @property
    def is_serial(self) -> bool:
        """Whether trainings wait for each other, because the loop may draw from the process's random generators."""
        return self.has_own_loop

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        """Train from ``vector`` with a new optimizer."""
        with self._explained(examples):
            train = self._train if self.train_model is None else partial(self._train_custom, self.train_model)
            steps = count_steps(len(examples), settings)
            if steps <= self._watched_steps or not (self.has_own_loop or self._find_traits(examples).remembers):
                return train(vector, examples, settings, seed)
            with self._lock:  # alone, so that no other thread draws or changes shared tensors
                result = self._train_watched(partial(train, vector, examples, settings, seed), vector, examples)
                self._watched_steps = max(steps, self._watched_steps)
                return result

    def _train_custom(
        self, loop: TrainModel, vector: Vector, examples: Examples, settings: TrainSettings, seed: int
    ) -> TrainResult:
        replica = self._replica(vector, examples, seed)
        source = self._open(examples, replica.flat.device, replica.dtype, seed)
        replica.module.train()
        with replica.seeded(_choose_noise_seed(seed), draws=True), mixing_seeds(seed):
            run_loop(loop, replica, Batches(source, settings, get_public_seed(seed)), settings)
        return TrainResult(replica.read(), len(examples), math.nan)

    def _train(
        self,
        vector: Vector,
        examples: Examples,
        settings: TrainSettings,
        seed: int,
        only: Sequence[slice] | None = None,
    ) -> TrainResult:
        """Train with FLoBC's own loop: all weights, or ``only`` those at some coordinates."""
        replica = self._replica(vector, examples, seed)
        traits = self._find_traits(examples)
        batch = self._open(examples, replica.flat.device, replica.dtype, seed)
        batches = Batches(batch, settings, get_public_seed(seed))
        replica.module.train()
        draws = traits.draws_training or traits.has_dropout
        # Dropout protects nothing, and public masks let the run's seed repeat the training.
        is_repeated = traits.has_dropout and isinstance(seed, SecretSeed)
        masks = seeding_dropout(replica.module, get_public_seed(seed)) if is_repeated else nullcontext()
        with replica.seeded(_choose_noise_seed(seed), draws), mixing_seeds(seed), masks:
            arranged = self._arrange(replica, batches.select(), len(examples) // settings.batch_size)
            loss = LocalTraining(replica, self._objective, settings, only).run(arranged)
        if settings.batch_size == 1 and settings.round == settings.first_round and abs(loss) < _NO_LOSS:
            logger.warning("The loss of each single example is 0; if it compares examples, raise --batch-size.")
        return TrainResult(replica.read(), len(examples), loss)  # after the optimizer has freed its memory

    def _open(
        self, examples: Examples, device: torch.device, dtype: torch.dtype, seed: int | None = None
    ) -> Batch | LazyBatch | DatasetBatches:
        """Return the source of the batches of a training with this ``seed``, or else of an evaluation."""
        if not isinstance(examples, DatasetExamples):
            return open_batch(examples, device, self.input_shape, dtype)
        if not len(examples):
            raise DataError(f"A part of the dataset of {self.name} is empty; check where it reads its files.")
        if examples.is_held_out:
            self._warn_if_varying(examples)
        validate = partial(self._validate_labels, "validation or test" if examples.is_held_out else "training")
        window = self.inferer if examples.is_held_out and seed is not None else None
        # Labels cannot be checked before the trial step, and those from the cache are not checked again.
        cache = self._cache if examples.is_held_out and self._traits is not None else None
        return DatasetBatches(examples, device, self.input_shape, dtype, validate, seed, window, cache)

    def _warn_if_varying(self, examples: DatasetExamples) -> None:
        if id(examples.dataset) in self._compared_datasets:
            return
        self._compared_datasets.add(id(examples.dataset))
        if not is_repeatable(examples[:2]):
            logger.warning(
                "The validation or test examples of %s change from read to read, so the losses of two models differ by "
                "chance; remove their random transforms, or make the generator an attribute of the dataset.",
                self.name,
            )

    def _open_few(self, few: Examples, module: nn.Module) -> Batch:
        """Return a batch for a trial step. A dataset's examples may be too large for more than a batch of training."""
        size = self.default_settings.batch_size if isinstance(few, DatasetExamples) else len(few)
        size = min(size, self.default_settings.micro_batch_size or size)
        source = self._open(few[:size], find_device(module), find_dtype(module), seed=0)
        return next(source.split(size))

    def _validate_labels(self, part: str, labels: Tensor) -> None:
        if self._meaning is not None and self._objective.select is None:
            found = compute_label_range(part, labels.cpu().numpy(), get_ignored(self._objective))
            validate_labels(self._objective, self._meaning, found)

    def _arrange(self, _replica: FlatModule, batches: Iterable[Batch], _per_pass: int) -> Iterable[Batch]:
        """Return the same examples in the form that the model computes fastest. A pass has ``_per_pass`` batches."""
        return batches

    def _train_watched(self, train: Callable[[], TrainResult], vector: Vector, examples: Examples) -> TrainResult:
        """Train a module. Check whether later steps draw random numbers or change a frozen tensor.

        **Raises** UsageError if a later step changes a frozen tensor, or if the task's own loop changes nothing.
        """
        before = GeneratorStates.read()
        result = train()
        traits = self._find_traits(examples)
        if not (self.has_own_loop or traits.draws_training or GeneratorStates.read().equals(before)):
            self._traits = replace(traits, draws_training=True)
            result = train()
        changed = self._replica(vector, examples, seed=0).find_changed()
        if changed is not None:
            raise UsageError(
                f"Training changes the tensor {changed} of {self.name}, but not in its first steps. So FLoBC treats it "
                "as frozen; let the model change it in every step, or build it with requires_grad=True."
            )
        if self.train_model and np.array_equal(result.vector, vector):
            raise UsageError(
                f"The training loop of {self.name} changed no weight. It should take at least one step, even if there "
                "are few batches, and change the model that it gets, not a copy."
            )
        return result

    def evaluate(self, vector: Vector, examples: Examples) -> Evaluation:
        """Score ``vector`` in evaluation mode, in float32; sums over batches are in float64."""
        return self._evaluate(vector, examples, judged=False)

    def get_chain_metric(self) -> ChainMetric | None:
        """Return the first of ``metrics``. Without any, return the accuracy, Dice, R2 or None, as the loss implies."""
        return choose_chain_metric(self._objective, self.metrics)

    def evaluate_with_metric(self, vector: Vector, examples: Examples, name: str) -> tuple[Evaluation, float]:
        """Score ``vector``, of shape (D,), and compute only the metric ``name``. **Raises** UsageError if it fails."""
        metric = name_metrics(self.metrics).get(name, name)
        if isinstance(metric, str) and metric == "accuracy":
            if self._needs_mask_metric(examples):
                raise UsageError(_NO_MASK_METRIC)
            evaluation = self._evaluate(vector, examples, judged=False)
            return evaluation, evaluation.accuracy
        sheet = MetricAccumulator(self._objective, {name: metric}, has_unclear_flags=self._are_flags_unclear(examples))
        evaluation = self._evaluate(vector, examples, judged=False, on_batch=sheet.keep)
        values = sheet.compute(evaluation)
        if name not in values:
            raise UsageError(f"The metric {name} has several values; begin the task's metrics with a single number.")
        return evaluation, values[name]

    def measure(self, vector: Vector, examples: Examples) -> dict[str, float]:
        """Return ``loss`` and the task's metrics on the test set."""
        sheet = MetricAccumulator(self._objective, self.metrics, has_unclear_flags=self._are_flags_unclear(examples))
        comparison = ConstantComparison(self._objective)
        # This saves list_advice its own pass. For masks, sequences and unknown losses, comparing in every round could
        # cost more than that pass.
        compares = self._meaning is not None

        def keep(outputs: Any, labels: Labels) -> None:
            nonlocal compares
            sheet.keep(outputs, labels)
            compares = compares and isinstance(labels, Tensor) and labels.dim() == 1
            if compares:
                comparison.keep(outputs, labels)

        evaluation = self._evaluate(vector, examples, judged=False, on_batch=keep)
        if compares:
            self._comparisons[examples] = (_compute_digest(vector), comparison)
        return sheet.compute(evaluation)

    def _compare_with_constant(self, vector: Vector, test: Examples) -> ConstantComparison:
        """Return how a model and the constant answer do. The last model that was measured on ``test`` needs no pass."""
        digest = _compute_digest(vector)
        known = self._comparisons.get(test)
        if known is not None and known[0] == digest:
            return known[1]
        comparison = ConstantComparison(self._objective, has_unclear_flags=self._are_flags_unclear(test))
        self._evaluate(vector, test, judged=False, on_batch=comparison.keep)
        self._comparisons[test] = (digest, comparison)
        return comparison

    def _are_flags_unclear(self, examples: Examples) -> bool:
        with self._explained(examples):
            self.model_info()
            self._find_traits(examples)
        return self._has_unclear_flags

    def _needs_mask_metric(self, examples: Examples) -> bool:
        """Return whether the accuracy would be that of pixels, although the user did not ask for it."""
        is_asked = self.metrics or self._objective.correct is not None
        return not is_asked and not self._are_flags_unclear(examples) and self._has_masks

    def list_advice(self, vector: Vector, test: Examples, *, is_private: bool = False) -> Sequence[str]:
        """Return a warning if the model ``vector``, of shape (D,), is no better than a constant answer on ``test``.

        If only the loss can be shown, also say how to get a metric.
        """
        if is_replaced(type(self), "evaluate", "list_advice") or not len(test):
            return compare_with_shuffled_labels(self, vector, test)
        comparison = self._compare_with_constant(vector, test)
        advice = comparison.describe()
        if self._has_unclear_flags and not self.metrics:
            advice.append("The accuracy counts each flag, and hides missed rare ones; add metrics=['f1_micro'].")
        elif self._needs_mask_metric(test) and self.get_chain_metric() == ACCURACY:
            advice.append(_NO_MASK_METRIC)
        elif comparison.kind is None and self._objective.correct is None and not self.metrics:
            advice.append(f"Only the loss is shown; for a metric, give the task metrics=[function], or {DECLARE}.")
        if isinstance(test, DatasetExamples) and has_random_transforms(test):
            advice.append(
                "The test set has random transforms, so its metrics come from a single draw; give validation and test "
                "datasets without augmentation."
            )
        return advice

    def predict_outcomes(self, vector: Vector, examples: Examples) -> Outcomes | None:
        """Return each example's prediction and outcome, or None for masks, sequences and several targets.

        A task with the metric ``concordance_index`` predicts survival.
        """
        if is_replaced(type(self), "evaluate", "predict_outcomes") or self._are_flags_unclear(examples):
            return None
        named = [metric for metric in name_metrics(self.metrics).values() if isinstance(metric, str)]
        read = partial(read_outcomes, self._objective, is_survival="concordance_index" in named)
        batches: list[Outcomes | None] = []
        self._evaluate(
            vector, examples, judged=False, on_batch=lambda *pair: batches.append(read(*pair)), in_order=True
        )
        parts = [part for part in batches if part is not None]
        if len(parts) < len(batches) or sum(len(part.observed) for part in parts) != len(examples):
            return None
        predicted = np.concatenate([part.predicted for part in parts])
        return Outcomes(parts[0].kind, predicted, np.concatenate([part.observed for part in parts]))

    def segment(self, vector: Vector, examples: Examples) -> npt.NDArray[np.uint8] | None:
        """Return the first example's image, true mask and predicted mask, (3, H, W), or None if there are no masks."""
        if is_replaced(type(self), "evaluate", "segment") or self._objective.answers in (None, "numbers"):
            return None
        if self._are_flags_unclear(examples) or not self._has_masks:
            return None
        batch = next(self._open(examples[:1], torch.device("cpu"), torch.float32).split(1))
        kept: list[tuple[Any, Labels]] = []
        with suppress(DataError):  # the whole test set worked, so this example has no known label, or needs a batch
            self._evaluate(vector, examples[:1], judged=False, on_batch=lambda *pair: kept.append(pair))
        predictions = read_predictions(self._objective, *kept[0]) if kept else None
        if predictions is None or not predictions.is_mask:
            return None
        return build_mask_picture(self._objective, batch.inputs, predictions.to_cpu())

    def judge_many(self, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
        """Score each vector like :meth:`evaluate_many`, but let BatchNorm use the statistics of the examples."""
        if all(tensor.kind in ("train", "frozen") for tensor in self.model_info().tensors) or len(examples) < 2:
            return self.evaluate_many(vectors, examples)
        return [self._evaluate(vector, examples, judged=True) for vector in vectors]

    def _evaluate(
        self,
        vector: Vector,
        examples: Examples,
        *,
        judged: bool,
        on_batch: BatchCallback | None = None,
        in_order: bool = False,
    ) -> Evaluation:
        with torch.no_grad(), self._explained(examples):
            replica = self._replica(vector, examples, EVALUATION_SEED)
            traits = self._find_traits(examples)
            replica.module.eval()
            parts = self._split(examples, replica, for_statistics=judged and normalise_by_examples(replica.module))
            per_pass = len(examples) // self.default_settings.batch_size
            arranged = parts if in_order else self._arrange(replica, parts, per_pass)
            if self.inferer is not None:
                arranged = (replace(part, inferer=self.inferer) for part in arranged)
            seeded = replica.seeded(EVALUATION_SEED, traits.draws_evaluation)
            with seeded, replica.drawing():
                means = compute_means(replica, self._objective, arranged, self.default_settings.batch_size, on_batch)
        if means is None:
            raise DataError(f"Cannot score {self.name}, because none of the examples has a label; check the shard.")
        return Evaluation(*means, len(examples))

    def _split(self, examples: Examples, replica: FlatModule, *, for_statistics: bool) -> Iterator[Batch]:
        """Yield the batches of an evaluation."""
        source = self._open(examples, replica.flat.device, replica.dtype)
        size = self.default_settings.micro_batch_size or self.default_settings.batch_size
        if not isinstance(source, DatasetBatches):
            return split_for_statistics(source) if for_statistics else split_for_evaluation(source, replica.size, size)
        if for_statistics:
            return split_for_statistics(source, size)
        loader = examples.loader if isinstance(examples, DatasetExamples) else None
        return source.split(size if loader is None else loader.batch_size)

    def prefers_many(self, examples: Examples) -> bool:
        """Return whether training several models in one pass works and is faster. The first call tries it."""
        if isinstance(examples, DatasetExamples) or not isinstance(examples.features, np.ndarray):
            return False
        shape = examples.features.shape[1:]
        if shape not in self._trains_together:
            self._trains_together[shape] = self._fits_stack(examples, training=True) and self._try_together(examples)
        return self._trains_together[shape]

    def _fits_stack(self, examples: Examples, *, training: bool) -> bool:
        """Return whether the model is small and its output depends only on its vector and one array of examples."""
        if isinstance(examples, DatasetExamples) or self.inferer is not None:
            return False
        has_loop = training and self.has_own_loop
        if has_loop or not isinstance(examples.features, np.ndarray) or self._objective.feeds_labels:
            return False
        with self._explained(examples):
            info = self.model_info()
            is_float32 = all(tensor.dtype == "float32" for tensor, _, _ in info.layout)  # as a stack is
            has_only_matrices = all(len(tensor.shape) <= 2 for tensor, _, _ in info.layout)
            may_be_larger = training and has_only_matrices and _is_plain_sgd(self.default_settings)
            fits = is_float32 and info.total_size <= (_LARGEST_PERCEPTRON if may_be_larger else _LARGEST_TOGETHER)
            return fits and self._find_traits(examples).is_function(training=training)

    def _try_together(self, examples: Examples) -> bool:
        few = examples[: self.default_settings.batch_size]
        with self._explained(few):
            self._is_perceptron = self._ensemble().is_perceptron(few, self._objective.loss)
            gains = self._is_perceptron or self.model_info().total_size <= _LARGEST_TOGETHER
            return gains and self._ensemble().can_train(self.initial_vector(0), few, self._objective.loss)

    def train_many(
        self, vectors: Sequence[Vector], shards: Sequence[Examples], settings: TrainSettings, seeds: Sequence[int]
    ) -> list[TrainResult]:
        """Train each vector on its own shard, all in one pass if that is faster."""
        results = self._train_together(vectors, shards, settings, seeds) if len(vectors) > 1 else None
        if results is None:
            pairs = zip(vectors, shards, seeds, strict=True)
            results = [self.train(vector, shard, settings, seed) for vector, shard, seed in pairs]
        return results

    def _train_together(
        self, vectors: Sequence[Vector], shards: Sequence[Examples], settings: TrainSettings, seeds: Sequence[int]
    ) -> list[TrainResult] | None:
        """Train several vectors in one pass. Return None if that is impossible or slower."""
        # Clipping the gradient of a stack would use one norm for all its models together.
        plain = not settings.clip_norm and settings.autocast == "none"
        if not plain or settings.micro_batch_size or not all(map(self.prefers_many, shards)):
            return None
        is_linear_sgd = self._is_perceptron and _is_plain_sgd(settings)
        is_small = self.model_info().total_size <= _LARGEST_TOGETHER
        if not is_small and (not is_linear_sgd or len(vectors) < _FEWEST_PERCEPTRONS):
            return None
        public = [get_public_seed(seed) for seed in seeds]  # these models draw nothing but the order of batches
        loss = self._objective.loss
        return self._ensemble().train_many(vectors, shards, settings, public, loss, is_linear_sgd=is_linear_sgd)

    def evaluate_many(self, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
        """Score each vector, all in one pass if that is faster."""
        together = len(vectors) > 1 and self._evaluates_together and self._fits_stack(examples, training=False)
        if together:
            batch_size = self.default_settings.batch_size
            if scores := self._ensemble().evaluate_many(vectors, examples, self._objective, batch_size):
                return scores
        evaluations = [self.evaluate(vector, examples) for vector in vectors]
        # Scoring one by one worked, so the common pass failed because of the model, not because of the examples.
        self._evaluates_together = self._evaluates_together and not together
        return evaluations

    def _ensemble(self) -> BatchedModel:
        """Return this thread's module for stacks of vectors."""
        from flobc.learning.frameworks.pytorch.vmap_training import BatchedModel  # noqa: PLC0415  slow to import

        device = get_device()
        ensembles: dict[torch.device, BatchedModel] = self._local.__dict__.setdefault("ensembles", {})
        if device not in ensembles:
            ensembles[device] = BatchedModel(self._factory.build(seed=0), self.model_info(), device, self.input_shape)
        return ensembles[device]

    def require_gradients(self) -> None:
        """Check that the gradient of each example can be computed by itself. **Raises** UsageError."""
        if self.has_own_loop or is_replaced(type(self), "train", "train_many"):
            raise UsageError(
                f"{self.name} cannot train with differential privacy, because it has its own training loop, which does "
                "not hide single examples. Use a plain torch module without train_model, or train without privacy."
            )
        few = self._load_few()
        self._build_gradients(few).validate(few, partial(self.initial_vector, 0), self.iterate_gradients)

    def iterate_gradients(self, vector: Vector, examples: Examples) -> Iterator[npt.NDArray[np.float32]]:
        """Yield the gradient of each example's loss, in parts. **Shapes**: (N, D)."""
        yield from self._build_gradients(examples).iterate(vector, examples)

    def _build_gradients(self, examples: Examples) -> PerSampleGradients:
        info = self.model_info()
        traits = self._find_traits(examples)  # its trial step completes the objective
        load_replica = partial(self._replica, seed=0)
        return PerSampleGradients(self.name, info, traits, self._objective, load_replica, self._open, self._part_sizes)

    def restore_model(self, vector: Vector, model: ModelSpec) -> nn.Module:
        """Return a certified model as a module of ``build_model``, in evaluation mode. It shares no memory."""
        return self._build_exporter().restore_model(vector, model)

    def encode_model(self, vector: Vector, model: ModelSpec) -> bytes:
        """Return a certified model as a safetensors file, which a module of ``build_model`` can load."""
        return self._build_exporter().encode_model(vector, model)

    def save_folder(self, vector: Vector, model: ModelSpec, directory: Path) -> None:
        """Write a certified model as a folder that its library loads, or else as the file ``model.safetensors``.

        **Raises** UsageError if a transformers model has other outputs after it was loaded from the folder, or if
        its tokenizer or adapter configuration is not the chain's.
        """
        self._build_exporter().save_folder(vector, model, directory)

    def rehearse_export(self, model: ModelSpec, build_task: Callable[[], Any] | None) -> None:
        """Export a model with moved weights, load it, and compare outputs. Warn of constants that no file holds.

        **Raises** UsageError if the model's library cannot load it, or another process builds another model.
        """
        builder = getattr(self.build_model, "func", self.build_model)
        is_shipped = str(getattr(builder, "__module__", "")).startswith("flobc.learning.tasks.")
        # FLoBC's tests cover its own models, but not every pretrained one.
        if self._is_rehearsed or (is_shipped and not list_model_files(model)):
            return
        info = self.model_info()
        rebuild = None if build_task is None else lambda: build_task()._build_exporter()
        self._is_rehearsed = self._build_exporter().rehearse(model, info, rebuild)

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

    @contextmanager
    def _explained(self, examples: Examples) -> Iterator[None]:
        """Context manager: turn any error of the model into a DataError that describes the examples."""
        if self._few is None and len(examples):
            self._few = take_few(examples)
        try:
            yield
        except FlobcError:
            raise
        except Exception as error:  # torch or the user's own model may raise anything
            raise DataError(
                f"{self.name} cannot use {_describe_examples(examples)} ({describe_origin(error)}). Check that "
                "data, model, loss and attacks fit together."
            ) from error

    def _replica(self, vector: Vector, examples: Examples, seed: int) -> FlatModule:
        """Return this thread's module, loaded with ``vector``."""
        info = self.model_info()
        info.require_vector(vector)
        device = get_device()
        replicas: dict[torch.device, FlatModule] = self._local.__dict__.setdefault("replicas", {})
        if device not in replicas:
            traits = self._find_traits(examples)
            with self._lock:  # one at a time, because each has its own copy of frozen tensors at first
                module = self._factory.build(seed=0)
                frozen = self._frozen.setdefault(device, {})
                replicas[device] = FlatModule(module, info, traits, frozen)
        replicas[device].load(vector, seed)
        return replicas[device]

    def _find_traits(self, examples: Examples) -> ModelTraits:
        """Return how the model behaves, determined once from the first examples.

        **Raises** UsageError if training changes a tensor that ``model_info`` listed as frozen because it had no data.
        """
        with self._lock:
            if self._traits is None:
                self._traits = self._probe(take_few(examples))
                frozen = {tensor.name for tensor in self.model_info().tensors if tensor.kind == "frozen"}
                for name in sorted(self._traits.moving & frozen):
                    raise UsageError(
                        f"Training changes the tensor {name} of {self.name}. FLoBC treats it as frozen, because "
                        "no data was available when the model's tensors were listed; load the data first."
                    )
            return self._traits

    def _find_moving(self, *, required: bool) -> frozenset[str]:
        """Return the names of tensors without gradient that training changes, found by a trial training step.

        If the step fails, return no names, or **raise** DataError if ``required`` is True.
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
        def compute_loss(module: nn.Module) -> Tensor:
            batch = self._open_few(few, module)
            outputs = batch.feed(module, self._objective.feeds_labels)
            # Before the loss, whose own errors would not name the cause.
            predictions = validate_outputs(self._objective, module, batch, outputs)
            if predictions is not None:
                self._has_unclear_flags = has_unclear_flags(self._objective, predictions, batch, outputs)
                self._has_masks = predictions.is_mask
                for labels in self._label_ranges:
                    validate_labels(self._objective, predictions, labels)
                self._meaning = Predictions(
                    predictions.kind, torch.empty(0, predictions.scores.shape[1]), torch.empty(0)
                )
                if isinstance(few, DatasetExamples):
                    self._open_few(few, module)  # checks its labels, now that their meaning is known
            if not module.training:
                self._objective = note_reduction(self._objective, outputs, batch.labels)
            loss = self._objective.loss(outputs, batch.labels)
            validate_gradient(loss)
            return loss

        traits = probe(lambda: place_module(self._factory.build(seed=0)), compute_loss)
        self._factory.stop_sharing(traits.moving)
        if traits.set_up is not None:
            raise UsageError(
                f"The model of {self.name} sets {traits.set_up} when it sees its first batch. It would do so again in "
                "every training. Run the model on a batch in build_model, or keep the flag that marks the "
                "model as initialised in a float32 buffer."
            )
        if self._training_dataset and self._meaning is not None:  # the first evaluations read all of the other parts
            validate = partial(self._validate_labels, "training")
            source = DatasetBatches(self._training_dataset, torch.device("cpu"), None, torch.float32, validate)
            source.validate_sample(self.default_settings.batch_size)
        return traits

    def _load_few(self) -> Examples:
        if self._few is None:
            self.load(self._source)
        if self._few is None:
            raise DataError(f"The data of {self.name} is empty; check the loader.")
        return self._few

    def _size_layers(self, module: nn.Module) -> None:
        """Run the module on a few examples, so that lazy layers get their sizes. **Raises** DataError."""
        few = self._load_few()
        with torch.no_grad(), self._explained(few):
            batch = self._open_few(few, place_module(module))
            batch.feed(module.eval(), self._objective.feeds_labels)  # evaluation mode keeps running statistics
            module.train()
