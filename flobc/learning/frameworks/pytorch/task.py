"""Turns any ``torch.nn.Module`` and a loader into a :class:`~flobc.learning.task_api.task.Task`.

Theory of operation: the user's arguments form a ``declaration``. The ``prober`` describes its model, and on the first
examples turns it into a ``probed_model``. The ``trainer``, the ``evaluator``, ``stacking`` and ``per_sample_gradients``
compute with that. ``export`` needs no trial step. ``TorchTask`` joins these parts. ``Task`` and the Protocols in
``task_api.capabilities`` document the arguments and results of its methods.
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt
from torch import nn

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.declaration import TaskDeclaration
from flobc.learning.frameworks.pytorch.device import get_device
from flobc.learning.frameworks.pytorch.device_model import move_to_host, place_model
from flobc.learning.frameworks.pytorch.evaluator import ModelEvaluator
from flobc.learning.frameworks.pytorch.export import ModelExporter
from flobc.learning.frameworks.pytorch.model_errors import lacks_memory
from flobc.learning.frameworks.pytorch.model_factory import find_other_frozen, read_vector
from flobc.learning.frameworks.pytorch.per_sample_gradients import PerSampleGradients
from flobc.learning.frameworks.pytorch.probed_model import ProbedModel
from flobc.learning.frameworks.pytorch.prober import ModelProber
from flobc.learning.frameworks.pytorch.stacking import ModelStacks, allows_stack, may_stack
from flobc.learning.frameworks.pytorch.trainer import ModelTrainer
from flobc.learning.privacy.dp_sgd import sum_clipped
from flobc.learning.task_api.calls import is_replaced
from flobc.learning.task_api.model_files import list_model_files
from flobc.learning.task_api.shuffled_labels import compare_with_shuffled_labels
from flobc.learning.task_api.task import (
    DataSource,
    Evaluation,
    Examples,
    ModelInfo,
    Outcomes,
    TrainResult,
    TrainSettings,
    Vector,
)
from flobc.numerics.handles import Model
from flobc.protocol.genesis import ModelSpec

logger = logging.getLogger(__name__)


class TaskParts(NamedTuple):
    """A probed model, and the objects that compute with it."""

    model: ProbedModel
    trainer: ModelTrainer
    evaluator: ModelEvaluator
    stacks: ModelStacks
    gradients: PerSampleGradients


@dataclass(eq=False)
class TorchTask(TaskDeclaration):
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

    def __post_init__(self) -> None:
        super().__post_init__()
        self._has_data_source = False
        self._info: ModelInfo | None = None
        self._is_rehearsed = False
        self._start_prober()

    def _start_prober(self) -> None:
        self._prober = ModelProber(self)
        self._parts: TaskParts | None = None
        self.module_pool = self._prober.modules

    def __getstate__(self) -> dict[str, Any]:
        """Return what a worker process needs. It builds its own lock and modules, and makes its own trial step."""
        return {name: value for name, value in vars(self).items() if name not in ("_prober", "_parts", "module_pool")}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        self._start_prober()

    def describe_with(self, source: DataSource) -> None:
        """Set the data source for ``model_info``, which from now on fails if it needs examples and finds none."""
        with self.module_pool.lock:
            self.trial_source = source
            self._has_data_source = True
            if not self._prober.has_tried:
                self._info = None  # the tensors may have been listed without examples

    def model_info(self) -> ModelInfo:
        """Return the module's tensors, in the order of its state dict.

        This may load a few examples for a trial training step, which shows which tensors change.

        Raises:
            UsageError: The module cannot be built, or a task cannot train it.
            DataError: The module needs examples, and they are missing or do not fit it.
        """
        with self.module_pool.lock:
            if self._info is None:
                self._info = self.complete_model_info(self._prober.describe(requires_data=self._has_data_source))
            return self._info

    def complete_model_info(self, info: ModelInfo) -> ModelInfo:
        """Return a new description of the model, which a subclass may check or extend here."""
        return info

    def prepare_parts(self, examples: Examples) -> TaskParts:
        """Return the parts that compute with the model. The first call makes the trial step with these examples."""
        with self.module_pool.lock:
            if self._parts is None:
                self.offer_trial_examples(examples)  # for a task whose data was loaded elsewhere
                model = self._prober.probe(self.model_info(), examples)
                stacks = ModelStacks(model, self.initial_vector)
                self._parts = TaskParts(
                    model, ModelTrainer(model), ModelEvaluator(model), stacks, PerSampleGradients(model)
                )
            return self._parts

    def discard_parts(self) -> None:
        """Let the next call build new parts. A subclass calls this when its ``get_objective`` has changed."""
        with self.module_pool.lock:
            self._parts = None

    def initial_vector(self, seed: int) -> Vector:
        """Return the untrained model, which is built with the seed 0 if its frozen tensors depend on ``seed``.

        All parties build their frozen tensors with the seed 0. The other tensors must come from the same module,
        because a builder may compute both together, as PiSSA does.
        """
        info = self.model_info()
        module = self.module_pool.factory.build(seed)
        if find_other_frozen(module, info) is not None:
            logger.info("%s has random frozen tensors, so its first model is the same for all seeds.", self.name)
            del module  # or the process would hold two frozen bases
            module = self.module_pool.factory.build(seed=0)
        return read_vector(module, info)

    def place_on_device(self, vector: Vector) -> Model | None:
        """Return a copy of a large model on the GPU. Training and scoring take it instead of the vector."""
        return place_model(vector)

    def make_room_on_device(self, error: Exception) -> bool:
        """Move the placed models to the host if the GPU has lacked memory, and return whether there were any."""
        return lacks_memory(error) and move_to_host()

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        """Train a model with a new optimizer, or with ``train_model``."""
        return self.prepare_parts(examples).trainer.train(vector, examples, settings, seed)

    def prefers_many(self, examples: Examples) -> bool:
        """Return whether training several models in one pass works and is faster."""
        is_possible = may_stack(self, self.model_info, examples, training=True)
        return is_possible and self.prepare_parts(examples).stacks.trains_faster(examples)

    def train_many(
        self, vectors: Sequence[Vector], shards: Sequence[Examples], settings: TrainSettings, seeds: Sequence[int]
    ) -> list[TrainResult]:
        """Train each vector on its own shard, all in one pass if that is faster."""
        if len(vectors) > 1 and allows_stack(settings) and all(map(self.prefers_many, shards)):
            results = self.prepare_parts(shards[0]).stacks.train(vectors, shards, settings, seeds)
            if results is not None:
                return results
        trainings = zip(vectors, shards, seeds, strict=True)
        return [self.train(vector, shard, settings, seed) for vector, shard, seed in trainings]

    def evaluate(self, vector: Vector, examples: Examples) -> Evaluation:
        """Score a model in evaluation mode."""
        return self.prepare_parts(examples).evaluator.evaluate(vector, examples)

    def evaluate_many(self, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
        """Score each vector on the same examples, all in one pass if that is faster."""
        if len(vectors) > 1 and may_stack(self, self.model_info, examples, training=False):
            return self.prepare_parts(examples).stacks.evaluate(vectors, examples, self.evaluate)
        return [self.evaluate(vector, examples) for vector in vectors]

    def judge_many(self, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
        """Score each vector like :meth:`evaluate_many`, but let BatchNorm use the statistics of the examples."""
        has_statistics = any(tensor.kind not in ("train", "frozen") for tensor in self.model_info().tensors)
        if not has_statistics or len(examples) < 2:
            return self.evaluate_many(vectors, examples)
        return [self.prepare_parts(examples).evaluator.evaluate(vector, examples, judged=True) for vector in vectors]

    def evaluate_with_metric(self, vector: Vector, examples: Examples, name: str) -> tuple[Evaluation, float]:
        """Score a model, and compute one metric in the same pass."""
        return self.prepare_parts(examples).evaluator.evaluate_with_metric(vector, examples, name)

    def measure(self, vector: Vector, examples: Examples) -> dict[str, float]:
        """Return ``loss`` and the task's metrics by name."""
        return self.prepare_parts(examples).evaluator.measure(vector, examples)

    def list_advice(self, vector: Vector, test: Examples, *, is_private: bool = False) -> Sequence[str]:
        """Look for problems of a trained model, and of the metrics that describe it."""
        if is_replaced(self, "evaluate", "list_advice") or not len(test):
            return compare_with_shuffled_labels(self, vector, test)
        return self.prepare_parts(test).evaluator.list_advice(vector, test)

    def predict_outcomes(self, vector: Vector, examples: Examples) -> Outcomes | None:
        """Predict each example's outcome. A task with the metric ``concordance_index`` predicts survival."""
        if is_replaced(self, "evaluate", "predict_outcomes"):
            return None
        return self.prepare_parts(examples).evaluator.predict_outcomes(vector, examples)

    def segment(self, vector: Vector, examples: Examples) -> npt.NDArray[np.uint8] | None:
        """Predict the mask of the first example."""
        if is_replaced(self, "evaluate", "segment") or self.get_objective().answers in (None, "numbers"):
            return None
        return self.prepare_parts(examples).evaluator.segment(vector, examples)

    def require_gradients(self) -> None:
        """Check that the gradient of each example can be computed by itself, as differential privacy requires.

        Raises:
            UsageError: The task has its own loop, or its model, loss or dataset lets examples affect each other.
        """
        if self.has_own_loop or is_replaced(self, "train", "train_many"):
            raise UsageError(
                f"{self.name} cannot train with differential privacy, because it has its own training loop, which does "
                "not hide single examples. Use a plain torch module without train_model, or train without privacy."
            )

        few = self.load_trial_examples()
        self.prepare_parts(few).gradients.validate(few, partial(self.initial_vector, 0), self.iterate_gradients)

    def iterate_gradients(self, vector: Vector, examples: Examples) -> Iterator[npt.NDArray[np.float32]]:
        """Compute the gradient of each example's loss, in evaluation mode."""
        yield from self.prepare_parts(examples).gradients.iterate(vector, examples)

    def sum_clipped_gradients(self, vector: Vector, examples: Examples, clip: float) -> npt.NDArray[np.int64] | None:
        """Return the result of ``dp_sgd.sum_clipped``, and compute it on the device that has the gradients."""
        # Only ``dp_sgd.sum_clipped`` calls an overridden ``iterate_gradients``. It also suits the CPU, because its
        # compiled loop needs no 64-bit copies of the gradients.
        is_overridden = getattr(self.iterate_gradients, "__func__", None) is not TorchTask.iterate_gradients
        if is_overridden or get_device().type == "cpu":
            return sum_clipped(self, vector, examples, clip)
        return self.prepare_parts(examples).gradients.sum_clipped(vector, examples, clip)

    def restore_model(self, vector: Vector, model: ModelSpec) -> nn.Module:
        """Return a certified model as a module of ``build_model``, in evaluation mode. It shares no memory."""
        return self._build_exporter().restore_model(vector, model)

    def encode_model(self, vector: Vector, model: ModelSpec) -> bytes:
        """Return a certified model as a safetensors file, which a module of ``build_model`` can load."""
        return self._build_exporter().encode_model(vector, model)

    def build_computed_tensors(self, model: ModelSpec) -> dict[str, bytes]:
        """Return the bytes of the frozen tensors that the module computes, by name. This needs no data."""
        return self._build_exporter().build_computed_tensors(model)

    def save_folder(self, vector: Vector, model: ModelSpec, directory: Path) -> None:
        """Write a certified model as a folder that its library loads, or else as the file ``model.safetensors``."""
        self._build_exporter().save_folder(vector, model, directory)

    def rehearse_export(self, model: ModelSpec, build_task: Callable[[], Any] | None) -> None:
        """Export a model with moved weights, load it, and compare outputs. Warn of constants that no file holds."""
        builder = getattr(self.build_model, "func", self.build_model)
        is_built_in_model = str(getattr(builder, "__module__", "")).startswith("flobc.learning.tasks.")
        # FLoBC's tests cover its own models, but not every pretrained one.
        if self._is_rehearsed or (is_built_in_model and not list_model_files(model)):
            return

        rebuild_exporter = None if build_task is None else lambda: build_task()._build_exporter()
        self._is_rehearsed = self._build_exporter().rehearse(model, self.model_info(), rebuild_exporter)

    def _build_exporter(self) -> ModelExporter:
        return ModelExporter(self, self.module_pool)
