"""The adapter that serves any ``Task`` and its capabilities through the port."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from math import nan
from typing import Any, TypeIs, override

import numpy as np

from flobc.errors import MachineError, UsageError
from flobc.learning.learners.port import DataPlan, Learner, Learners, OwnNode, Trained, TrainJob, Workload
from flobc.learning.learners.shards import Shards
from flobc.learning.privacy.default_generators import secret_defaults
from flobc.learning.privacy.dp_sgd import Mechanism, require_gradients, train_privately
from flobc.learning.task_api import calls
from flobc.learning.task_api.capabilities import (
    AdvisingTask,
    ComputedTensorTask,
    DataDependentTask,
    ExportableTask,
    LoopDeclaringTask,
    NotingTask,
    PartitionedTask,
    RehearsingTask,
    SerialTask,
    SuggestingTask,
    Suggestions,
    Trigger,
    TriggerTask,
    has_capability,
    has_members,
    validate_capabilities,
)
from flobc.learning.task_api.results import convert_model, convert_vector, require_kind
from flobc.learning.task_api.shuffled_labels import compare_with_shuffled_labels
from flobc.learning.task_api.task import (
    DataSource,
    Evaluation,
    Examples,
    ModelInfo,
    Task,
    TrainResult,
    TrainSettings,
    Vector,
)
from flobc.learning.task_api.unread_settings import requiring_reads
from flobc.numerics.handles import Model, read_vector
from flobc.protocol.chain_metric import ChainMetric
from flobc.protocol.genesis import ModelSpec
from flobc.text.warning_once import warn_once


def is_trainable(item: object) -> TypeIs[Task | Workload]:
    """Return whether ``as_workload`` takes this object."""
    return isinstance(item, Workload) or has_members(item, Task)


def as_workload(task: Task | Workload) -> Workload:
    """Return the workload of a task. A script or a Flower app is one already.

    Raises:
        UsageError: The task has only a part of a capability.
    """
    return task if isinstance(task, Workload) else TaskWorkload(task)


class TaskWorkload(Workload):
    """Serves ``task``, which is a pure function of a vector and examples."""

    def __init__(self, task: Task) -> None:
        if isinstance(task, type):
            raise UsageError(f"{task.__name__} is a class; give an object of it, such as {task.__name__}().")
        validate_capabilities(task)
        self.task = task
        self.name = task.name
        self.keeps_state = calls.is_stateful(task)
        self._placing = task if calls.takes_handles(task) else None
        self.row_task = None if has_capability(task, PartitionedTask) else task
        self.exporter = task if has_capability(task, ExportableTask) else None
        self._read_traits()

    def _read_traits(self) -> None:
        task = self.task
        self.default_settings = task.default_settings
        self.has_own_loop = task.has_own_loop if has_capability(task, LoopDeclaringTask) else None
        self.is_serial = has_capability(task, SerialTask) and task.is_serial

    @override
    def model_info(self) -> ModelInfo:
        return self.task.model_info()

    @override
    def initial_vector(self, seed: int) -> Vector:
        vector = convert_vector(self.task.initial_vector(seed), self.model_info().size, "initial_vector")
        if not np.isfinite([vector.min(initial=0), vector.max(initial=0)]).all():
            raise UsageError(f"The untrained model of {self.name} has numbers that are not finite; check its weights.")
        return vector

    @override
    def open(self, plan: DataPlan) -> Learners:
        if has_capability(self.task, PartitionedTask):
            splits = self.task.load_partitions(plan.source, plan.partitions)
            shards = Shards(self.task, splits, _list_partitions(splits.train), _list_partitions(splits.validation))
        else:
            shards = plan.divide(self.task, plan.source)
        self._read_traits()  # a task may choose them by its data

        trainers, validators = _LazyLearners(self, shards.trainers), _LazyLearners(self, shards.validators)
        return Learners(trainers, validators, TaskLearner(self, shards.test), shards)

    @override
    def describe_with(self, source: DataSource, node: OwnNode | None = None) -> None:
        if has_capability(self.task, DataDependentTask):
            self.task.describe_with(source)

    @override
    def place(self, vector: Vector) -> Model | None:
        return None if self._placing is None else self._placing.place_on_device(vector)

    def call[R](self, method: Callable[..., R], *arguments: object) -> R:
        """Return the result of a call. It is repeated if placed models have taken the memory that it needs."""
        try:
            return method(*arguments)
        except MachineError as error:
            if self._placing is None or not self._placing.make_room_on_device(error):
                raise
        return method(*arguments)  # outside the handler, whose traceback holds the failed call's tensors

    @override
    def train(self, learners: Sequence[Learner], jobs: Sequence[TrainJob]) -> list[Trained]:
        task = self.task
        with requiring_reads(task, jobs[0].settings) as settings:
            if self.keeps_state or not calls.has_train_many(task):
                return super().train(learners, [job._replace(settings=settings) for job in jobs])

            trainers = [learner for learner in learners if isinstance(learner, TaskLearner)]
            starts = [_lend(job.start, task.train_many) for job in jobs]
            shards = [trainer.examples for trainer in trainers]
            seeds = [job.seed for job in jobs]
            with secret_defaults(seeds[0]) as seeded_libraries:
                results = self.call(task.train_many, starts, shards, settings, seeds)

        if seeded_libraries and len(jobs) > 1:
            raise UsageError(
                "The task's train_many sets a global seed, so its trainers could get the same noise; give each a "
                "generator with its own seed, or remove train_many."
            )
        if len(results) != len(jobs):
            raise UsageError(f"{self.name} trained {len(results)} models instead of {len(jobs)}; fix its train_many.")
        return [trainer.describe(job, result) for trainer, job, result in zip(trainers, jobs, results, strict=True)]

    @override
    def suggest_settings(self, trainers: int) -> Suggestions:
        for warning in calls.describe_lost_capabilities(self.task):  # every way into a training asks for these
            warn_once(warning)
        if not has_capability(self.task, SuggestingTask):
            return Suggestions()
        return require_kind(self.task.suggest_settings(trainers), Suggestions, "suggest_settings")

    @override
    def get_chain_metric(self) -> ChainMetric | None:
        return calls.get_chain_metric(self.task)

    @override
    def require_gradients(self) -> None:
        require_gradients(self.task)

    @override
    def load_triggers(self, source: DataSource) -> Sequence[Trigger]:
        return self.task.load_triggers(source) if has_capability(self.task, TriggerTask) else ()

    @override
    def rehearse_export(self, model: ModelSpec, build_task: Callable[[], Any] | None) -> None:
        if has_capability(self.task, RehearsingTask):
            self.task.rehearse_export(model, build_task)

    @override
    def build_computed_tensors(self, model: ModelSpec) -> Mapping[str, bytes]:
        if has_capability(self.task, ComputedTensorTask):
            return self.task.build_computed_tensors(model)
        return super().build_computed_tensors(model)

    @override
    def list_notes(self) -> Sequence[str]:
        return self.task.notes if has_capability(self.task, NotingTask) else ()


class TaskLearner(Learner):
    """Calls a task with the same examples each time. A model is an array, unless the task itself has placed it."""

    workload: TaskWorkload
    examples: Examples

    def __init__(self, workload: TaskWorkload, examples: Examples) -> None:
        super().__init__(workload)
        self.examples = examples

    @property
    def _task(self) -> Task:
        return self.workload.task  # not stored, because a worker process replaces the workload with its own

    @property
    @override
    def prefers_batches(self) -> bool:
        return calls.has_train_many(self._task) and self._task.prefers_many(self.examples)

    @override
    def with_examples(self, examples: Examples) -> Learner:
        return TaskLearner(self.workload, examples)

    def describe(self, job: TrainJob, result: object, state: object = b"") -> Trained:
        """Return the result of a training on these examples. Only the task knows the size of a partition."""
        result = require_kind(result, TrainResult, "train")
        examples = max(1, result.examples) if self.rows is None else len(self.rows)
        model = convert_model(result.vector, len(job.start), "train")
        return Trained(
            model, examples, result.loss, result.steps, require_kind(state, bytes, "train_with_state, as its state,")
        )

    @override
    def train(self, job: TrainJob) -> Trained:
        if calls.is_stateful(self._task):
            pair = self._call_training(self._task.train_with_state, job, job.state)
            return self.describe(job, *require_kind(pair, tuple, "train_with_state"))
        return self.describe(job, self._call_training(self._task.train, job))

    @override
    def fit(self, model: Model, settings: TrainSettings, seed: int) -> Model:
        job = TrainJob(model, settings, seed)
        if not calls.has_train_many(self._task):
            return self.describe(job, self._call_training(self._task.train, job)).model

        train_many = self._task.train_many  # as the trainers do
        (result,) = self.workload.call(train_many, [_lend(model, train_many)], [self.examples], settings, [seed])
        return self.describe(job, result).model

    def _call_training(self, method: Callable[..., object], job: TrainJob, *state: bytes) -> object:
        return self.workload.call(method, _lend(job.start, method), self.examples, job.settings, job.seed, *state)

    @override
    def train_privately(self, job: TrainJob, mechanism: Mechanism, secret: bytes) -> Trained:
        rate = job.settings.learning_rate
        vector = train_privately(self._task, read_vector(job.start), self.examples, rate, mechanism, secret)
        return Trained(vector, self.size, nan, steps=self.size)

    @override
    def evaluate(self, model: Model) -> Evaluation:
        return self.workload.call(calls.evaluate, self._task, model, self.examples)

    @override
    def evaluate_with_metric(self, model: Model, name: str) -> tuple[Evaluation, float]:
        return self.workload.call(calls.evaluate_with_metric, self._task, model, self.examples, name)

    @override
    def judge(self, models: Sequence[Model]) -> list[Evaluation]:
        return self.workload.call(calls.judge_many, self._task, models, self.examples)

    @override
    def measure(self, model: Model) -> dict[str, float]:
        return self.workload.call(calls.measure, self._task, model, self.examples)

    @override
    def list_advice(self, model: Model, *, is_private: bool) -> Sequence[str]:
        if has_capability(self._task, AdvisingTask):
            return self._task.list_advice(read_vector(model), self.examples, is_private=is_private)
        return () if self.rows is None else compare_with_shuffled_labels(self._task, read_vector(model), self.rows)


class _LazyLearners(Sequence[Learner]):
    """A learner for each shard. It is made when it is asked for, so sleeping trainers need no memory."""

    def __init__(self, workload: TaskWorkload, shards: Sequence[Examples]) -> None:
        self._workload = workload
        self._shards = shards

    def __len__(self) -> int:
        return len(self._shards)

    def __iter__(self) -> Iterator[Learner]:
        return (TaskLearner(self._workload, shard) for shard in self._shards)

    def __getitem__(self, index: int) -> Learner:  # type: ignore[override]
        return TaskLearner(self._workload, self._shards[index])


def _lend(model: Model, method: object) -> Model:
    """Return a model for a training. A user's method gets a copy, since ``vector -= ...`` would change the chain's."""
    return model if calls.is_shipped(method) else read_vector(model).copy()


def _list_partitions(examples: Examples) -> list[Examples]:
    return [examples[index : index + 1] for index in range(len(examples))]
