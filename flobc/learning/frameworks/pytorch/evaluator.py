"""Score a probed model, compute its metrics, and tell its user if they could mislead."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any
from weakref import WeakKeyDictionary

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.pytorch.batches import Batch, split_for_evaluation, split_for_statistics
from flobc.learning.frameworks.pytorch.constant_answer import ConstantComparison
from flobc.learning.frameworks.pytorch.dataset_batches import DatasetBatches, has_random_transforms
from flobc.learning.frameworks.pytorch.declaration import open_examples
from flobc.learning.frameworks.pytorch.determinism import EVALUATION_SEED
from flobc.learning.frameworks.pytorch.flat_parameters import FlatModule, digest_vector
from flobc.learning.frameworks.pytorch.library_losses import GivenLoss, weigh_batch
from flobc.learning.frameworks.pytorch.mask_pictures import build_mask_picture
from flobc.learning.frameworks.pytorch.model_errors import explaining_errors
from flobc.learning.frameworks.pytorch.nested_labels import Labels
from flobc.learning.frameworks.pytorch.predictions import (
    DECLARE,
    Kind,
    count_correct,
    join_outcomes,
    read_outcomes,
    read_predictions,
)
from flobc.learning.frameworks.pytorch.probed_model import ProbedModel
from flobc.learning.frameworks.pytorch.reported_metrics import MetricAccumulator, name_metrics
from flobc.learning.frameworks.pytorch.running_statistics import normalise_by_examples
from flobc.learning.frameworks.pytorch.single_examples import Answered, join_single_examples
from flobc.learning.task_api.task import DatasetExamples, Evaluation, Examples, Outcomes, Vector
from flobc.protocol.chain_metric import ACCURACY

BatchCallback = Callable[[Any, Labels], None]
"""A function that gets a model's output for a batch, and the labels."""
_NO_MASK_METRIC = "Blocks state no accuracy of pixels, because it hides missed regions; add metrics=['dice']."


class ModelEvaluator:
    """Scores a model. Each method makes at most one pass over the examples, and raises the errors of ``evaluate``."""

    def __init__(self, model: ProbedModel) -> None:
        self._model = model
        self._task = model.task
        self._objective = model.objective
        self._has_unclear_flags = model.meaning.has_unclear_flags
        # The digest and the comparison of the last model on each test set. An entry is dropped with its examples.
        self._comparisons: WeakKeyDictionary[Examples, tuple[bytes, ConstantComparison]] = WeakKeyDictionary()

    def evaluate(
        self,
        vector: Vector,
        examples: Examples,
        *,
        judged: bool = False,
        on_batch: BatchCallback | None = None,
        in_order: bool = False,
    ) -> Evaluation:
        """Score a model in evaluation mode. Sums over batches are in float64.

        Args:
            vector: The model, float32 of shape (D,).
            examples: The examples to score the model on.
            judged: Whether BatchNorm uses the statistics of the examples, instead of its running ones.
            on_batch: A function that is called with the outputs and the labels of each batch.
            in_order: Whether the examples must keep their order, even if another one is faster.

        Raises:
            DataError: The model or the loss fails on these examples, or none of them has a known label.
        """
        task = self._task
        draws = self._model.traits.draws_evaluation
        with torch.no_grad(), explaining_errors(task.name, examples):
            replica = self._model.load_replica(vector, EVALUATION_SEED)
            replica.module.eval()
            uses_batch_statistics = judged and normalise_by_examples(replica.module)

            batches: Iterable[Batch] = self._split(examples, replica, for_statistics=uses_batch_statistics)
            if not in_order:
                per_pass = len(examples) // task.default_settings.batch_size
                batches = task.arrange_batches(replica.module, batches, per_pass, draws=draws)
            if task.inferer is not None:
                batches = (replace(batch, inferer=task.inferer) for batch in batches)

            with replica.seeded(EVALUATION_SEED, draws), replica.drawing():
                loss, accuracy = self._compute_means(replica, batches, on_batch)
        return Evaluation(loss, accuracy, len(examples))

    def _split(self, examples: Examples, replica: FlatModule, *, for_statistics: bool) -> Iterator[Batch]:
        """Return the batches of an evaluation. With ``for_statistics``, they suit BatchNorm's batch statistics."""
        source = self._model.open(examples, replica)
        batch_size = self._task.default_settings.micro_batch_size or self._task.default_settings.batch_size
        if not isinstance(source, DatasetBatches):
            if for_statistics:
                return split_for_statistics(source)
            return split_for_evaluation(source, replica.size, batch_size)

        if for_statistics:
            return split_for_statistics(source, batch_size)
        loader = source.examples.loader
        return source.split(batch_size if loader is None else loader.batch_size)

    def _compute_means(
        self, replica: FlatModule, batches: Iterable[Batch], on_batch: BatchCallback | None
    ) -> tuple[float, float]:
        """Return the mean loss of all batches, and the accuracy, which is NaN if the task has none."""
        objective = self._objective
        answered: Iterable[Answered] = (
            (batch.feed(replica.module, objective.feeds_labels), batch.labels) for batch in batches
        )
        if isinstance(objective.loss, GivenLoss) and objective.loss.answers is None:  # it may compare examples
            answered = join_single_examples(answered, objective.loss, self._task.default_settings.batch_size)

        loss_sum = torch.zeros((), dtype=torch.float64, device=replica.flat.device)
        answer_counts = loss_sum.new_zeros(2)  # the number of correct answers, and of all answers
        total_weight = 0.0
        for outputs, labels in answered:
            factor, weight = weigh_batch(objective, outputs, labels)
            if weight:
                loss_sum += objective.loss(outputs, labels).double() * factor
                total_weight += weight
            answer_counts += count_correct(objective, outputs, labels).to(answer_counts.device)
            if on_batch is not None:
                on_batch(outputs, labels)

        if not total_weight:
            raise DataError(
                f"Cannot score {self._task.name}, because none of the examples has a label; check the shard."
            )
        return loss_sum.item() / total_weight, (answer_counts[0] / answer_counts[1]).item()

    def evaluate_with_metric(self, vector: Vector, examples: Examples, name: str) -> tuple[Evaluation, float]:
        """Score a model, and compute the metric ``name``.

        Raises:
            UsageError: The metric does not fit the task, or has several values.
        """
        metric = name_metrics(self._task.metrics).get(name, name)
        if isinstance(metric, str) and metric == "accuracy":
            if not self._task.metrics and self._objective.correct is None and self._model.meaning.has_clear_masks:
                raise UsageError(_NO_MASK_METRIC)
            evaluation = self.evaluate(vector, examples)
            return evaluation, evaluation.accuracy

        accumulator = MetricAccumulator(self._objective, {name: metric}, has_unclear_flags=self._has_unclear_flags)
        evaluation = self.evaluate(vector, examples, on_batch=accumulator.update)
        values = accumulator.compute(evaluation)
        if name not in values:
            raise UsageError(f"The metric {name} has several values; begin the task's metrics with a single number.")
        return evaluation, values[name]

    def measure(self, vector: Vector, examples: Examples) -> dict[str, float]:
        """Return ``loss`` and the task's metrics by name. A metric that the examples do not define is NaN.

        Raises:
            UsageError: A metric does not exist, or does not fit the task.
        """
        accumulator = MetricAccumulator(self._objective, self._task.metrics, has_unclear_flags=self._has_unclear_flags)
        comparison = ConstantComparison(self._objective)
        # ``list_advice`` compares the model with a constant answer. Collecting that comparison here saves it a pass
        # over the test set. For masks, sequences and unknown losses, comparing in every round could cost more than that
        # pass.
        compares = self._model.meaning.is_known

        def on_batch(outputs: Any, labels: Labels) -> None:
            nonlocal compares
            accumulator.update(outputs, labels)
            compares = compares and isinstance(labels, Tensor) and labels.dim() == 1
            if compares:
                comparison.update(outputs, labels)

        evaluation = self.evaluate(vector, examples, on_batch=on_batch)
        if compares:
            self._comparisons[examples] = (digest_vector(vector), comparison)
        return accumulator.compute(evaluation)

    def compare_with_constant(self, vector: Vector, test: Examples) -> ConstantComparison:
        """Compare a model with the best constant answer on ``test``, or return the cached comparison."""
        digest = digest_vector(vector)
        cached_digest, comparison = self._comparisons.get(test, (b"", None))
        if comparison is None or cached_digest != digest:
            comparison = ConstantComparison(self._objective, has_unclear_flags=self._has_unclear_flags)
            self.evaluate(vector, test, on_batch=comparison.update)
            self._comparisons[test] = (digest, comparison)
        return comparison

    def list_advice(self, vector: Vector, test: Examples) -> list[str]:
        """Return a warning if the model is no better than a constant answer, and one if its metrics could mislead."""
        comparison = self.compare_with_constant(vector, test)
        advice = comparison.describe()
        if not self._task.metrics:
            advice += self._advise_on_default_metric(comparison.kind)
        if isinstance(test, DatasetExamples) and has_random_transforms(test):
            advice.append(
                "The test set has random transforms, so its metrics come from a single draw; give validation and test "
                "datasets without augmentation."
            )
        return advice

    def _advise_on_default_metric(self, predicted: Kind | None) -> list[str]:
        """Return which metric to add, unless the default suits the task. ``predicted`` is None for unread outputs."""
        if self._has_unclear_flags:
            return ["The accuracy counts each flag, and hides missed rare ones; add metrics=['f1_micro']."]
        if self._objective.correct is not None:
            return []
        if self._model.meaning.has_masks and self._task.get_chain_metric() == ACCURACY:
            return [_NO_MASK_METRIC]
        if predicted is None:
            return [f"Only the loss is shown; for a metric, give the task metrics=[function], or {DECLARE}."]
        return []

    def predict_outcomes(self, vector: Vector, examples: Examples) -> Outcomes | None:
        """Return each example's prediction in their order, or None for masks, sequences and several targets."""
        if self._has_unclear_flags:
            return None

        metric_names = [metric for metric in name_metrics(self._task.metrics).values() if isinstance(metric, str)]
        is_survival = "concordance_index" in metric_names
        batch_outcomes: list[Outcomes | None] = []

        def on_batch(outputs: Any, labels: Labels) -> None:
            batch_outcomes.append(read_outcomes(self._objective, outputs, labels, is_survival=is_survival))

        self.evaluate(vector, examples, on_batch=on_batch, in_order=True)
        return join_outcomes(batch_outcomes, len(examples))

    def segment(self, vector: Vector, examples: Examples) -> npt.NDArray[np.uint8] | None:
        """Return the first example's grey image, true mask and predicted mask, (3, H, W), or None without masks."""
        if not self._model.meaning.has_clear_masks:
            return None

        first_example = examples[:1]
        batch = next(open_examples(self._task, first_example, torch.device("cpu"), torch.float32).split(1))
        answered: list[Answered] = []
        # The whole test set was scored without error. So a DataError only means that this example has no known label,
        # or that the model needs a larger batch.
        with suppress(DataError):
            self.evaluate(vector, first_example, on_batch=lambda outputs, labels: answered.append((outputs, labels)))

        predictions = read_predictions(self._objective, *answered[0]) if answered else None
        if predictions is None or not predictions.is_mask:
            return None
        return build_mask_picture(self._objective, batch.inputs, predictions.to_cpu())
