"""Optional interfaces of tasks that train or score several models at once."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol, TypeGuard, runtime_checkable

from flobc.task_api.task import Evaluation, Examples, Task, TrainResult, TrainSettings, Vector, is_replaced


@runtime_checkable
class BatchedTask(Protocol):
    """Optional interface of a task that can train or score several models at once.

    Except for rounding, the results equal those of ``train`` and ``evaluate``.
    """

    def prefers_many(self, examples: Examples) -> bool:
        """Return whether it is faster to compute several models at once than one by one, for examples like these."""

    def train_many(
        self, vectors: Sequence[Vector], shards: Sequence[Examples], settings: TrainSettings, seeds: Sequence[int]
    ) -> list[TrainResult]:
        """Train each vector on its own shard, with its own seed."""

    def evaluate_many(self, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
        """Score each vector on the same examples."""


@runtime_checkable
class JudgingTask(Protocol):
    """Optional interface of a task that can score a model without its running statistics.

    Validators use this score. The test accuracy that people see always comes from ``evaluate``.
    """

    def judge_many(self, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
        """Score each vector by its learnt parameters, independently of its running statistics."""


@runtime_checkable
class SerialTask(Protocol):
    """Optional interface of a task that may serve only one call at a time, because the code behind it needs that.

    ``flobc run`` then computes in one process per core instead of in threads.
    """

    @property
    def is_serial(self) -> bool:
        """Whether calls wait for each other."""


# Up to Python 3.11, isinstance takes 20 us to compare an object with a protocol. That is too long for each score.


def _computes_many(task: Task, single: str, many: str) -> TypeGuard[BatchedTask]:
    """Return whether the task has the methods of :class:`BatchedTask`, and ``many`` computes the same as ``single``."""
    has_all = all(hasattr(task, name) for name in ("prefers_many", "train_many", "evaluate_many"))
    return has_all and not is_replaced(type(task), single, many)


def _judges(task: Task) -> TypeGuard[JudgingTask]:
    return hasattr(task, "judge_many") and not is_replaced(type(task), "evaluate", "judge_many")


def judge_many(task: Task, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
    """Score each vector with the task's ``judge_many`` if it has one, otherwise with ``evaluate_many``."""
    if _judges(task):
        return task.judge_many(vectors, examples)
    return evaluate_many(task, vectors, examples)


def prefers_many(task: Task, examples: Examples) -> bool:
    """Return whether ``task`` is faster when it trains several models at once than one by one."""
    return _computes_many(task, "train", "train_many") and task.prefers_many(examples)


def train_many(
    task: Task, vectors: Sequence[Vector], shards: Sequence[Examples], settings: TrainSettings, seeds: Sequence[int]
) -> list[TrainResult]:
    """Train each vector on its own shard, all at once if the task can do that."""
    if _computes_many(task, "train", "train_many"):
        return task.train_many(vectors, shards, settings, seeds)
    return [
        task.train(vector, examples, settings, seed)
        for vector, examples, seed in zip(vectors, shards, seeds, strict=True)
    ]


def evaluate_many(task: Task, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
    """Score each vector on the same examples, all at once if the task can do that."""
    if _computes_many(task, "evaluate", "evaluate_many"):
        return task.evaluate_many(vectors, examples)
    return [task.evaluate(vector, examples) for vector in vectors]
