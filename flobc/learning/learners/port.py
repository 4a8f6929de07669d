"""What FLoBC asks of any model: a ``Workload`` describes it, and gives each node a ``Learner`` with that node's data.

Theory of operation: a task's name resolves to a workload. A process opens it once, which binds the data of its nodes.
From then on, a node asks only its learner, and passes no examples. So a framework that reads its data itself, as a
script does, needs no examples at all.

A framework implements the abstract methods, three of ``Workload`` and two of ``Learner``. Every other member has a
default that is safe. All methods may be called from several threads at once.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from flobc.errors import UsageError
from flobc.learning.learners.shards import Shards, keep_whole
from flobc.learning.privacy.default_generators import secret_defaults
from flobc.learning.privacy.dp_sgd import Mechanism
from flobc.learning.task_api.capabilities import ExportableTask, Suggestions, Trigger
from flobc.learning.task_api.task import (
    DataSource,
    Evaluation,
    Examples,
    ModelInfo,
    Splits,
    Task,
    TrainSettings,
    Vector,
)
from flobc.learning.task_api.validation_budget import sample_evenly
from flobc.numerics.handles import Model
from flobc.protocol.chain_metric import ACCURACY, ChainMetric
from flobc.protocol.genesis import ModelSpec


class OwnNode(NamedTuple):
    """The one node of a service.

    Attributes:
        role: ``trainer`` or ``validator``.
        partition: The number of its part of the data, from 0.
        launcher: The command with which its site starts processes, or an empty text for plain Python.
    """

    role: str
    partition: int
    launcher: str = ""


@dataclass(frozen=True)
class DataPlan:
    """Where the data is, how it is divided, and which nodes run in this process.

    Attributes:
        source: The data's folder, and the seed from which its division follows.
        partitions: Into how many parts a workload divides its own data, usually one for each trainer.
        divide: Loads and divides the examples of a ``row_task``. By default, one site has all of them.
        node: The only node, if the process is a service.
        runs_all_nodes: Whether no other process takes part. Otherwise the first model must not depend on the data.
    """

    source: DataSource
    partitions: int = 1
    divide: Callable[[Task, DataSource], Shards] = field(default=keep_whole, compare=False)
    node: OwnNode | None = None
    runs_all_nodes: bool = False


class TrainJob(NamedTuple):
    """One training.

    Attributes:
        start: The model to start from.
        settings: How long to train, and with which optimizer.
        seed: The source of all random numbers, as for ``Task.train``.
        state: The ``state`` of the trainer's previous training. It is empty in the first one.
        feedback: What ``compute_feedback`` returned for the rounds 1, 2 and so on. Services have none.
    """

    start: Model
    settings: TrainSettings
    seed: int
    state: bytes = b""
    feedback: Sequence[bytes] = ()


class Trained(NamedTuple):
    """The result of a ``TrainJob``.

    Attributes:
        model: The trained model.
        examples: The number of the node's examples, at least 1. The update's weight may follow it.
        loss: The mean loss during the training, or NaN.
        steps: How many steps the loop has taken, if it asks ``should_stop`` after each, and otherwise 1.
        state: What the trainer keeps for its next training, if the workload ``keeps_state``.
    """

    model: Model
    examples: int
    loss: float
    steps: int = 1
    state: bytes = b""


class Learner(ABC):
    """Trains and measures models on the data of one node, or of the test.

    Attributes:
        workload: The workload that has opened it.
        examples: Its data as a task has loaded it, or None if the framework keeps the data to itself.
    """

    examples: Examples | None = None

    def __init__(self, workload: Workload) -> None:
        self.workload = workload

    @abstractmethod
    def train(self, job: TrainJob) -> Trained:
        """Train a model for one round.

        Raises:
            NotFoundError: The trainer has no update for this round, for example because it ``has_finished``.
        """

    @abstractmethod
    def evaluate(self, model: Model) -> Evaluation:
        """Return a model's mean loss, by which validators compare models, and its accuracy."""

    @property
    def rows(self) -> Examples | None:
        """The examples, if FLoBC has divided them and so may count, sample and inspect them."""
        return None if self.workload.row_task is None else self.examples

    @property
    def size(self) -> int:
        """The number of ``rows``. A partition that only its framework can read counts as 1."""
        return 1 if self.examples is None else len(self.examples)

    @property
    def has_finished(self) -> bool:
        """Whether the trainer's own loop has ended, so that it sends no more updates. This never waits."""
        return False

    @property
    def prefers_batches(self) -> bool:
        """Whether ``Workload.train`` is faster with several jobs of such learners than with one at a time."""
        return False

    def count_examples(self) -> int | None:
        """Return the number of the node's examples, or None if only a training tells it. This may take long."""
        return None if self.rows is None else len(self.rows)

    def with_examples(self, examples: Examples) -> Learner:
        """Return a learner of the same model with other examples.

        Raises:
            UsageError: The framework takes no examples.
        """
        raise UsageError(f"{self.workload.name} reads its data itself, so FLoBC cannot give it other examples.")

    def sample(self, count: int | None, seed: int = 0) -> Learner:
        """Return a learner with the result of ``sample_evenly``, or this one if it has no ``rows``."""
        return self if self.rows is None else self.with_examples(sample_evenly(self.rows, count, seed))

    def at_round(self, height: int, read_states: Callable[[], Sequence[bytes]]) -> Learner:
        """Return the learner that tests the model of ``height``. ``read_states`` returns each trainer's state."""
        return self

    def fit(self, model: Model, settings: TrainSettings, seed: int) -> Model:
        """Return a model after a training that gives no update, such as a validator's reference."""
        return self.train(TrainJob(model, settings, seed)).model

    def train_privately(self, job: TrainJob, mechanism: Mechanism, secret: bytes) -> Trained:
        """Take one step of DP-SGD, whose noise follows from ``secret``.

        Raises:
            UsageError: The framework cannot.
        """
        raise _refuse_privacy(self.workload)

    def evaluate_with_metric(self, model: Model, name: str) -> tuple[Evaluation, float]:
        """Return the result of ``evaluate``, and the chain's metric ``name``, or NaN if it is undefined.

        Raises:
            UsageError: The metric does not fit the data. The validator then reports only the loss.
        """
        evaluation = self.evaluate(model)
        return evaluation, evaluation.get_metric(name)

    def judge(self, models: Sequence[Model]) -> list[Evaluation]:
        """Evaluate candidates as ``--scoring alone`` compares them: without their running statistics, if possible."""
        return [self.evaluate(model) for model in models]

    def measure(self, model: Model) -> dict[str, float]:
        """Return ``loss`` and the metrics that people see, by name, the most important metric first."""
        return self.evaluate(model).list_metrics()

    def list_advice(self, model: Model, *, is_private: bool) -> Sequence[str]:
        """Return a warning for each sign that a trained model is of little use, with what to try."""
        return ()


@dataclass(frozen=True)
class Learners:
    """The learners of an opened workload. A service takes its own, and drops the others.

    Attributes:
        trainers: A learner for each partition of the training data.
        validators: A learner for each partition of the validation data.
        test: Measures the models of a run. Its ``size`` is 0 if there is nothing to test on.
        loaded: The examples behind all of them, or None if the framework keeps its data to itself.
        site_tests: By a site's name, the learner that tests there, if it can do so only until ``close``.
    """

    trainers: Sequence[Learner]
    validators: Sequence[Learner]
    test: Learner
    loaded: Shards | None = None
    site_tests: Mapping[str, Learner] = field(default_factory=dict)

    @property
    def shards(self) -> Shards | None:
        """The loaded examples if they are rows, which FLoBC has divided."""
        return None if self.test.rows is None else self.loaded

    def get_trainer(self, index: int) -> Learner:
        """Return a trainer's learner. After the last partition, the first one is used again."""
        return self.trainers[index % len(self.trainers)]

    def get_validator(self, index: int) -> Learner:
        """Return a validator's learner, likewise."""
        return self.validators[index % len(self.validators)]

    def with_splits(self, splits: Splits) -> Learners:
        """Return the learners with the test set of ``splits``, which differ from their data only in that set."""
        loaded = None if self.loaded is None else replace(self.loaded, splits=splits)
        return replace(self, test=self.test.with_examples(splits.test), loaded=loaded)


class Workload(ABC):
    """A model, and the way to its data.

    Attributes:
        name: A short name, for people and for the genesis.
        default_settings: Training settings that work well for it.
        has_own_loop: Whether it ignores the optimizer of its settings, or None if that is unknown.
        keeps_state: Whether each trainer has to store the ``state`` of its trainings.
        is_serial: Whether calls wait for each other. A run then computes in processes instead of threads.
        is_repeatable: Whether a training can be tried or computed again. If not, each continues a loop, which may end.
        row_task: The task whose examples FLoBC divides among the nodes, or None if the workload divides its data.
        exporter: Writes a model in its library's format, or None if an export has only the chain's tensors.
    """

    name: str
    default_settings = TrainSettings()
    has_own_loop: bool | None = True
    keeps_state = False
    is_serial = False
    is_repeatable = True
    row_task: Task | None = None
    exporter: ExportableTask | None = None

    @abstractmethod
    def model_info(self) -> ModelInfo:
        """Return the tensors of the model. This must work without ``open``."""

    @abstractmethod
    def initial_vector(self, seed: int) -> Vector:
        """Return the untrained model, float32 of shape (D,). All parties get the same ``seed``."""

    @abstractmethod
    def open(self, plan: DataPlan) -> Learners:
        """Return the learners of the plan's nodes.

        Raises:
            UsageError: The data is missing, or does not fit the plan.
        """

    def close(self) -> None:  # noqa: B027 - most have nothing to stop
        """Stop the workload's processes, so that they free their devices. A later call starts them again."""

    def describe_with(self, source: DataSource, node: OwnNode | None = None) -> None:  # noqa: B027 - as above
        """Say where the data is, in case that ``model_info`` needs some before ``open``. This loads nothing."""

    def place(self, vector: Vector) -> Model | None:
        """Return a copy of a model where the learners compute, or None if they do so on the host.

        A process keeps the last two models there, for all trainings and evaluations of its nodes.
        """
        return None

    def train(self, learners: Sequence[Learner], jobs: Sequence[TrainJob]) -> list[Trained]:
        """Run each trainer's job. All have the same settings, so a framework may compute them together."""
        results = []
        for learner, job in zip(learners, jobs, strict=True):
            with secret_defaults(job.seed):  # noise from a library's default generator is then secret too (PRIV-14)
                results.append(learner.train(job))
        return results

    def finish(self, load_model: Callable[[], Model]) -> None:  # noqa: B027 - as above
        """Give the chain's last model to the trainers' own loops, and let them end."""

    def suggest_settings(self, trainers: int) -> Suggestions:
        """Return the settings that suit a chain with this many trainers, and those that the workload ignores."""
        return Suggestions()

    def shorten_reference(self, settings: TrainSettings) -> TrainSettings:
        """Return a validator's part of a round's training, if its cost cannot be limited by a sample of ``rows``."""
        return settings

    def get_chain_metric(self) -> ChainMetric | None:
        """Return the metric that the blocks of a new chain state, or None if there is only the loss."""
        return ACCURACY

    def get_feedback_receiver(self) -> str | None:
        """Return what needs ``compute_feedback``, for messages to people, or None if nothing does."""
        return None

    def compute_feedback(self, model: Model, feedback: Sequence[bytes], states: Sequence[bytes]) -> bytes:
        """Evaluate the model of the round after those in ``feedback``, with each trainer's state, for later jobs."""
        return b""

    def require_gradients(self) -> None:
        """Raise UsageError unless the learners can ``train_privately``."""
        raise _refuse_privacy(self)

    def load_triggers(self, source: DataSource) -> Sequence[Trigger]:
        """Return the marks with which a validator tests models for backdoors."""
        return ()

    def rehearse_export(self, model: ModelSpec, build_task: Callable[[], Any] | None) -> None:  # noqa: B027 - as above
        """Raise UsageError now if an export would fail after the training; see ``RehearsingTask``."""

    def build_computed_tensors(self, model: ModelSpec) -> Mapping[str, bytes]:
        """Return the ``values`` of each ``TensorInfo`` that has some, by name, as this machine rounds them."""
        return {tensor.name: tensor.values for tensor in self.model_info().tensors if tensor.values}

    def list_notes(self) -> Sequence[str]:
        """Return sentences on how the opened workload has understood the user's data or program."""
        return ()

    def list_problems(self) -> Sequence[str]:
        """Return a sentence for each process that has lately stopped or is silent. This never waits."""
        return ()


def measure_site(name: str, learner: Learner, model: Model) -> dict[str, Any]:
    """Return a row for a table of results: ``site``, ``examples``, ``loss`` and the metrics."""
    return {"site": name, "examples": learner.evaluate(model).examples, **learner.measure(model)}


def describe_missing_feedback(workload: Workload) -> str | None:
    """Return a warning if services would not give ``workload`` the evaluation results that it uses."""
    receiver = workload.get_feedback_receiver()
    if receiver is None:
        return None
    return (
        f"With separate services, {receiver} gets no evaluation results, because no service has all trainers' "
        "data. Whatever it derives from them keeps its first value; only flobc run provides them."
    )


def _refuse_privacy(workload: Workload) -> UsageError:
    return UsageError(
        f"{workload.name} cannot train with differential privacy, because it does not compute the gradients of single "
        "examples; use a task with the methods of flobc.GradientTask, such as a TorchTask."
    )
