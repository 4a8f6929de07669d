"""Call a task in the best way that it offers: with a capability if it has it, and otherwise with its basic methods."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TypeGuard

from flobc.learning.task_api.capabilities import (
    BatchedTask,
    ChainMetricTask,
    FeedbackTask,
    JudgingTask,
    MeasuringTask,
    ProcessTask,
    StatefulTask,
    has_capability,
)
from flobc.learning.task_api.task import Evaluation, Examples, Task, TrainResult, TrainSettings, Vector
from flobc.protocol.chain_metric import ACCURACY, ChainMetric


def is_replaced(kind: type, single: str, many: str) -> bool:
    """Return whether a subclass replaces the method ``single``, but inherits ``many``.

    The inherited ``many`` does the same work in another way, and would ignore the replacement.
    """
    first = next((each for each in kind.__mro__ if single in vars(each) or many in vars(each)), kind)
    return hasattr(kind, many) and many not in vars(first)


def has_train_many(task: Task) -> TypeGuard[BatchedTask]:
    """Return whether ``task`` has a ``train_many`` that trains as its ``train`` does."""
    return has_capability(task, BatchedTask) and not is_replaced(type(task), "train", "train_many")


def is_stateful(task: Task) -> TypeGuard[StatefulTask]:
    """Return whether the trainers of ``task`` keep a state, and so call ``train_with_state``."""
    return has_capability(task, StatefulTask)


def prefers_many(task: Task, examples: Examples) -> bool:
    """Return whether ``task`` is faster when it trains several models at once than one by one."""
    return has_train_many(task) and task.prefers_many(examples)


def train_many(
    task: Task, vectors: Sequence[Vector], shards: Sequence[Examples], settings: TrainSettings, seeds: Sequence[int]
) -> list[TrainResult]:
    """Train each vector on its own shard, all at once if the task can do that."""
    if has_train_many(task):
        return task.train_many(vectors, shards, settings, seeds)
    return [
        task.train(vector, examples, settings, seed)
        for vector, examples, seed in zip(vectors, shards, seeds, strict=True)
    ]


def evaluate_many(task: Task, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
    """Score each vector on the same examples, all at once if the task can do that."""
    if has_capability(task, BatchedTask) and not is_replaced(type(task), "evaluate", "evaluate_many"):
        return task.evaluate_many(vectors, examples)
    return [task.evaluate(vector, examples) for vector in vectors]


def judge_many(task: Task, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
    """Score each vector with the task's ``judge_many`` if it has one, otherwise with ``evaluate_many``."""
    if has_capability(task, JudgingTask) and not is_replaced(type(task), "evaluate", "judge_many"):
        return task.judge_many(vectors, examples)
    return evaluate_many(task, vectors, examples)


def get_chain_metric(task: Task) -> ChainMetric | None:
    """Return the metric for a new chain of ``task``: the accuracy, unless the task chooses another or none."""
    if has_capability(task, ChainMetricTask) and not is_replaced(type(task), "evaluate", "evaluate_with_metric"):
        return task.get_chain_metric()
    return ACCURACY


def evaluate_with_metric(task: Task, vector: Vector, examples: Examples, name: str) -> tuple[Evaluation, float]:
    """Score a vector, and compute the chain's metric ``name`` in the same pass. It is NaN if there is none."""
    if has_capability(task, ChainMetricTask) and not is_replaced(type(task), "evaluate", "evaluate_with_metric"):
        return task.evaluate_with_metric(vector, examples, name)
    evaluation = evaluate_many(task, [vector], examples)[0]
    return evaluation, evaluation.accuracy if name == ACCURACY.name else math.nan


def measure(task: Task, vector: Vector, examples: Examples) -> dict[str, float]:
    """Return the loss of ``vector`` on the test set, and the task's metrics.

    By default, the only metric is the accuracy. It is missing if the task reports NaN, because it then has none.
    """
    if has_capability(task, MeasuringTask) and not is_replaced(type(task), "evaluate", "measure"):
        return dict(task.measure(vector, examples))
    evaluation = task.evaluate(vector, examples)
    return {"loss": evaluation.loss} | ({} if math.isnan(evaluation.accuracy) else {"accuracy": evaluation.accuracy})


def describe_missing_feedback(task: object) -> str | None:
    """Return a warning if services would not give ``task`` the evaluation results that it uses."""
    receiver = task.get_feedback_receiver() if has_capability(task, FeedbackTask) else None
    if receiver is None:
        return None
    return (
        f"With separate services, {receiver} gets no evaluation results, because no service has all trainers' "
        "data. Whatever it derives from them keeps its first value; only flobc run provides them."
    )


def assign_node(task: Task, role: str, index: int, launcher: str) -> None:
    """Tell a task with processes which node this is. A site's ``launcher`` does not concern any other task."""
    if has_capability(task, ProcessTask):
        task.assign_node(role, index, launcher)


def assign_all_nodes(task: Task) -> None:
    """Tell a task with processes that this process runs all nodes."""
    if has_capability(task, ProcessTask):
        task.assign_all_nodes()


@contextmanager
def closing_task(task: Task) -> Iterator[None]:
    """Context manager: stop the task's processes afterwards, so that they free their devices."""
    try:
        yield
    finally:
        if has_capability(task, ProcessTask):
            task.stop_processes()
