"""Call a task in the best way that it offers: with a capability if it has it, and otherwise with its basic methods."""

from collections.abc import Mapping, Sequence
from typing import Any, TypeGuard

from flobc.learning.task_api.capabilities import (
    BatchedTask,
    ChainMetricTask,
    ExplainedTask,
    FileReadingTask,
    JudgingTask,
    MeasuringTask,
    PlacingTask,
    PredictingTask,
    StatefulTask,
    has_capability,
)
from flobc.learning.task_api.results import convert_metrics, require_kind
from flobc.learning.task_api.task import Evaluation, Examples, Outcomes, Task, Vector
from flobc.protocol.chain_metric import ACCURACY, ChainMetric


def is_replaced(task: object, single: str, many: str) -> bool:
    """Return whether a subclass, a wrapper or an attribute replaces the method ``single``, but not ``many``.

    The inherited ``many`` does the same work in another way, and would ignore the replacement.

    Args:
        task: Any task.
        single: The name of a basic method, such as ``train``.
        many: The name of a method that must agree with it, such as ``train_many``.
    """
    for owner in (task, *type(task).__mro__):  # in the order in which Python looks for a method
        names = getattr(owner, "__dict__", ())
        if many in names:
            return False
        if single in names:
            return hasattr(task, many)

    wrapped = getattr(getattr(task, single, None), "__self__", task)
    return wrapped is not task and is_replaced(wrapped, single, many)


def is_shipped(method: object) -> bool:
    """Return whether a method is FLoBC's own, and not a user's."""
    return str(getattr(method, "__module__", "")).startswith("flobc.")


_TAKING_MODELS = ("train", "train_many", "evaluate", "evaluate_many", "evaluate_with_metric", "judge_many", "measure")
_LOST_BY_REPLACING = {
    "train": {"train_many": "training several models in one pass"},
    "evaluate": {
        "measure": "all metrics but the accuracy",
        "evaluate_with_metric": "its choice of the chain's metric",
        "predict_outcomes": "discrimination and calibration on a results page",
        "segment": "pictures of masks",
        "list_advice": "the comparison with a constant answer",
        "judge_many": "scoring with the shard's own BatchNorm statistics",
        "evaluate_many": "scoring several models in one pass",
    },
}
"""For each basic method: the methods that must agree with it, and what a task loses if one of them is not used."""


def describe_lost_capabilities(task: Task) -> list[str]:
    """Return a warning for each basic method that a user's subclass replaces, if that turns inherited methods off."""
    warnings = []
    if is_replaced(task, "train", "train_with_state") and not is_shipped(task.train):
        warnings.append(
            f"The task {task.name} replaces train, which only its validators call; for its trainers, replace "
            "train_with_state too."
        )
    for single, dependents in _LOST_BY_REPLACING.items():
        lost = [f"{effect} ({many})" for many, effect in dependents.items() if is_replaced(task, single, many)]
        if lost and not is_shipped(getattr(task, single)):  # the manual says what a shipped task can do
            warnings.append(
                f"The task {task.name} replaces {single}, so inherited methods that would ignore this are not used. "
                f"Unless its class replaces them too, it loses: {'; '.join(lost)}."
            )
    return warnings


def has_train_many(task: Task) -> TypeGuard[BatchedTask]:
    """Return whether ``task`` has a ``train_many`` that trains as its ``train`` does."""
    return has_capability(task, BatchedTask) and not is_replaced(task, "train", "train_many")


def takes_handles(task: Task) -> TypeGuard[PlacingTask]:
    """Return whether only FLoBC's own code would get the models that ``task`` places. Users' methods expect arrays."""
    if not has_capability(task, PlacingTask) or is_stateful(task):
        return False
    methods = (getattr(task, name, None) for name in _TAKING_MODELS)
    return all(getattr(method, "__globals__", {}).get("__name__", "").startswith("flobc.") for method in methods)


def is_stateful(task: Task) -> TypeGuard[StatefulTask]:
    """Return whether the trainers of ``task`` keep a state, and so call ``train_with_state``."""
    return has_capability(task, StatefulTask)


def evaluate(task: Task, vector: Vector, examples: Examples) -> Evaluation:
    """Score a vector."""
    return require_kind(task.evaluate(vector, examples), Evaluation, "evaluate")


def evaluate_many(task: Task, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
    """Score each vector on the same examples, all at once if the task can do that.

    Args:
        task: Any task. One without a usable ``evaluate_many`` scores the models one by one.
        vectors: The M models, float32 of shape (D,) each.
        examples: A validator's shard, or the test set.

    Returns:
        The M evaluations, in the order of ``vectors``.
    """
    if has_capability(task, BatchedTask) and not is_replaced(task, "evaluate", "evaluate_many"):
        return task.evaluate_many(vectors, examples)
    return [evaluate(task, vector, examples) for vector in vectors]


def judge_many(task: Task, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
    """Score each vector without its running statistics, as ``--scoring alone`` does.

    Args:
        task: Any task. One that is no ``JudgingTask`` scores as in :func:`evaluate_many`.
        vectors: The M models, float32 of shape (D,) each.
        examples: A validator's shard.

    Returns:
        The M evaluations, in the order of ``vectors``.
    """
    if has_capability(task, JudgingTask) and not is_replaced(task, "evaluate", "judge_many"):
        return task.judge_many(vectors, examples)
    return evaluate_many(task, vectors, examples)


def get_chain_metric(task: Task) -> ChainMetric | None:
    """Return the metric for a new chain of ``task``: the accuracy, unless the task chooses another or none."""
    if has_capability(task, ChainMetricTask) and not is_replaced(task, "evaluate", "evaluate_with_metric"):
        return task.get_chain_metric()
    return ACCURACY


def evaluate_with_metric(task: Task, vector: Vector, examples: Examples, name: str) -> tuple[Evaluation, float]:
    """Score a vector, and compute the chain's metric in the same pass.

    Args:
        task: Any task. One that is no ``ChainMetricTask`` has only the accuracy.
        vector: The model, float32 of shape (D,).
        examples: A validator's shard, or the test set.
        name: The metric that the genesis names.

    Returns:
        The evaluation, and the metric's value. That is NaN if the task has no such metric.
    """
    if has_capability(task, ChainMetricTask) and not is_replaced(task, "evaluate", "evaluate_with_metric"):
        evaluation, value = require_kind(
            task.evaluate_with_metric(vector, examples, name), tuple, "evaluate_with_metric"
        )
        return evaluation, value

    evaluation = evaluate(task, vector, examples)
    return evaluation, evaluation.get_metric(name)


def measure(task: Task, vector: Vector, examples: Examples) -> dict[str, float]:
    """Measure a model for the results that people see.

    Args:
        task: Any task. One that is no ``MeasuringTask`` has at most the accuracy as a metric.
        vector: The model, float32 of shape (D,).
        examples: The test set, or a site's part of it.

    Returns:
        ``loss``, and then the task's metrics by name. An accuracy of NaN is left out, because the task then has none.
    """
    if has_capability(task, MeasuringTask) and not is_replaced(task, "evaluate", "measure"):
        return convert_metrics(task.measure(vector, examples))
    return evaluate(task, vector, examples).list_metrics()


def predict_outcomes(task: Task, vector: Vector, examples: Examples) -> Outcomes | None:
    """Return each example's predicted and observed outcome, or None if the task gives none."""
    return task.predict_outcomes(vector, examples) if has_capability(task, PredictingTask) else None


def get_encoding(task: Task | None) -> Mapping[str, Any] | None:
    """Return how a no-code task encodes its data, or None for any other."""
    return task.get_encoding() if has_encoding(task) else None


def has_encoding(task: Task | None) -> TypeGuard[ExplainedTask]:
    """Return whether ``task`` is a no-code task, which decides itself how to read its data."""
    return has_capability(task, ExplainedTask)


def can_read_files(task: Task) -> TypeGuard[FileReadingTask]:
    """Return whether ``task`` can read further examples in the format of its data."""
    return has_capability(task, FileReadingTask)


def has_public_data(task: object) -> bool:
    """Return whether a task is a shipped one with public data. A subclass is not, because it may load other data."""
    return vars(type(task)).get("has_public_data") is True
