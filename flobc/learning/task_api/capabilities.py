"""What a task can do besides the members of :class:`~flobc.learning.task_api.task.Task`. Each capability is a Protocol.

Theory of operation: a task has a capability if it has all members of its Protocol; it need not inherit from it.
``has_capability`` is the only way in which FLoBC asks for one. A task with only some of the members has a mistake,
such as a misspelt method, so it is refused when it is loaded.

Only the Protocols that ``flobc`` exports are public. The others connect our own tasks with our own engine.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol, TypeIs, get_protocol_members

import numpy as np
import numpy.typing as npt

from flobc.errors import UsageError
from flobc.learning.task_api.task import (
    DataSource,
    Evaluation,
    Examples,
    Features,
    Outcomes,
    Splits,
    TrainResult,
    TrainSettings,
    Vector,
)
from flobc.numerics.handles import Model
from flobc.protocol.chain_metric import ChainMetric
from flobc.protocol.genesis import ModelSpec


@dataclass(frozen=True)
class Suggestions:
    """The settings that suit a task. They replace the preset's values, and the user's values replace them.

    Args:
        values: Parameters as keywords of ``run``, such as ``{"participation": "50%"}``. A ``preset`` among them applies
            if the user names none. The presets that repeat a published method keep their own rules. A ``schedule``
            applies to runs and studies, whose last round is known.
        unread: The parameters that the task ignores, each with the reason. A value for one of them is refused.
        without_privacy: Further ``values`` for the task's own training, which differential privacy replaces.

    Examples:
        >>> from flobc import Suggestions
        >>> Suggestions({"server_optimizer": "none"}, unread={"batch_size": "each step uses all examples"}).values
        {'server_optimizer': 'none'}
    """

    values: Mapping[str, Any] = field(default_factory=dict)
    unread: Mapping[str, str] = field(default_factory=dict)
    without_privacy: Mapping[str, Any] = field(default_factory=dict)


class SuggestingTask(Protocol):
    """A task that knows which settings of a chain suit it."""

    def suggest_settings(self, trainers: int) -> Suggestions:
        """Return the settings that suit this task. No data has been loaded yet.

        Args:
            trainers: How many trainers the chain will have.
        """


class LoopDeclaringTask(Protocol):
    """A task that says whether it trains with the optimizer of its ``TrainSettings``.

    The choice of the default codec depends on this.
    """

    @property
    def has_own_loop(self) -> bool:
        """Whether the task may use any optimizer. FLoBC assumes this of a task without this capability."""


class DataDependentTask(Protocol):
    """A task whose model can only be described with examples."""

    def describe_with(self, source: DataSource) -> None:
        """Store the data source with which ``model_info`` will describe the model. This is called before it.

        Args:
            source: Where the task finds these examples.
        """


class PartitionedTask(Protocol):
    """A task whose data is already divided, so FLoBC must not divide it."""

    def load_partitions(self, source: DataSource, partitions: int) -> Splits:
        """Return the data with one example for each partition.

        Trainer i gets example i of ``train``. The validators get the examples of ``validation`` in turn. An update's
        weight follows the number of examples in its ``TrainResult``.

        Args:
            source: Where the data is.
            partitions: How many partitions the chain asks for, usually one for each trainer.

        Returns:
            One example per partition in ``train`` and in ``validation``. ``test`` may have any examples.
        """


class NotingTask(Protocol):
    """A task that tells people how it understood their data or program."""

    @property
    def notes(self) -> Sequence[str]:
        """Sentences to show before the training. The data was loaded before."""


class ExplainedTask(Protocol):
    """A task that decides itself how to read its data, and says so."""

    def get_encoding(self) -> Mapping[str, Any]:
        """How the inputs and outputs of the model are encoded, as JSON data. An exported model includes it."""

    def keep_encoding(self, encoding: Mapping[str, Any]) -> None:
        """Use a known encoding, instead of deriving one from the data. Call this before any other method.

        Args:
            encoding: An earlier result of ``get_encoding``.
        """


class FileReadingTask(Protocol):
    """A task that can read further examples in the format of its data, such as common examples."""

    def read_examples(self, source: DataSource, path: Path) -> Examples:
        """Return all examples of a file or folder, encoded like the task's own.

        Args:
            source: Where the task's own data is, from which the encoding may follow.
            path: The file or folder.
        """


class BatchedTask(Protocol):
    """A task that can train or score several models at once.

    Except for rounding, the results equal those of ``train`` and ``evaluate``.
    """

    def prefers_many(self, examples: Examples) -> bool:
        """Return whether it is faster to compute several models at once than one by one.

        Args:
            examples: A shard like those that the models will train on.
        """

    def train_many(
        self, vectors: Sequence[Vector], shards: Sequence[Examples], settings: TrainSettings, seeds: Sequence[int]
    ) -> list[TrainResult]:
        """Train each vector on its own shard.

        Args:
            vectors: The M models to start from, float32 of shape (D,) each.
            shards: The examples of each model.
            settings: How long to train, and with which optimizer. All models share them.
            seeds: The seed of each training.

        Returns:
            The M results, in the order of ``vectors``.
        """

    def evaluate_many(self, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
        """Score each vector on the same examples.

        Args:
            vectors: The M models, float32 of shape (D,) each.
            examples: A validator's shard, or the test set.

        Returns:
            The M evaluations, in the order of ``vectors``.
        """


class PlacingTask(Protocol):
    """One of FLoBC's own tasks, which takes its handles in place of vectors, and then returns handles."""

    def place_on_device(self, vector: Vector) -> Model | None:
        """Return a copy of a model on the task's device, or None if it stays on the host."""

    def make_room_on_device(self, error: Exception) -> bool:
        """Move all handles to the host if they have caused ``error``. Return whether to repeat the failed call."""


class SerialTask(Protocol):
    """A task that may serve only one call at a time, because the code behind it needs that.

    ``flobc run`` then computes in one process per core instead of in threads.
    """

    @property
    def is_serial(self) -> bool:
        """Whether calls wait for each other."""


class GradientTask(Protocol):
    """A task that can train with differential privacy."""

    def require_gradients(self) -> None:
        """Check that the gradient of each example can be computed by itself.

        Raises:
            UsageError: It cannot, for example because the loss compares the examples of a batch.
        """

    def iterate_gradients(self, vector: Vector, examples: Examples) -> Iterator[npt.NDArray[np.float32]]:
        """Compute the gradient of each example's loss.

        A gradient must depend on no other example, and gradients of equal examples must be equal.

        Args:
            vector: The model, float32 of shape (D,).
            examples: The examples of one private step.

        Yields:
            The gradients of the next N examples, float32 of shape (N, D). The task chooses N, which is at least 1.
        """


class StatefulTask(Protocol):
    """A task whose trainers keep a state that they never publish, such as a personal head or an optimizer.

    The trainer reads the state when it starts a training, and stores the new one just before it publishes the update.
    Both happen on its loop, never on a worker. So the stored states do not depend on the speed of threads.
    """

    def train_with_state(
        self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int, state: bytes
    ) -> tuple[TrainResult, bytes]:
        """Train like ``train``, with the trainer's own state.

        Args:
            vector: The model to start from, float32 of shape (D,).
            examples: The trainer's shard.
            settings: How long to train, and with which optimizer.
            seed: The source of all random numbers, as for ``train``.
            state: What the trainer's previous training returned. It is empty in the first one.

        Returns:
            The result of the training, and the new state in any format.
        """


class JudgingTask(Protocol):
    """A task that can score a model without its running statistics.

    Only ``--scoring alone`` compares models by this score. What blocks state, and the test accuracy, always come from
    ``evaluate``.
    """

    def judge_many(self, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
        """Score each vector by its learnt parameters, independently of its running statistics.

        Args:
            vectors: The M models, float32 of shape (D,) each.
            examples: A validator's shard.

        Returns:
            The M evaluations, in the order of ``vectors``.
        """


class MeasuringTask(Protocol):
    """A task with its own metrics on the test set. They do not affect the chain."""

    def measure(self, vector: Vector, examples: Examples) -> dict[str, float]:
        """Measure a model for the results that people see.

        Args:
            vector: The model, float32 of shape (D,).
            examples: The test set, or a site's part of it.

        Returns:
            ``loss`` and the metrics by name, the most important metric first.
        """


class ChainMetricTask(Protocol):
    """A task that chooses the metric which blocks state. For other tasks, it is the accuracy of ``evaluate``."""

    def get_chain_metric(self) -> ChainMetric | None:
        """Return the metric for a new genesis, or None if there is only the loss. The caller may have no data."""

    def evaluate_with_metric(self, vector: Vector, examples: Examples, name: str) -> tuple[Evaluation, float]:
        """Score a model, and compute the chain's metric in the same pass.

        Args:
            vector: The model, float32 of shape (D,).
            examples: A validator's shard, or the test set.
            name: The metric that the genesis names.

        Returns:
            The result of ``evaluate``, and the metric's value. That is NaN if the examples do not define it.

        Raises:
            UsageError: The metric does not fit the task. The validator then reports only the loss.
        """


class PredictingTask(Protocol):
    """A task whose results page has discrimination and calibration. For other tasks, it has only their own metric."""

    def predict_outcomes(self, vector: Vector, examples: Examples) -> Outcomes | None:
        """Predict each example's outcome.

        Args:
            vector: The model, float32 of shape (D,).
            examples: The N examples on which a site measures its results.

        Returns:
            The predictions in the order of the examples, or None unless each has exactly one known outcome.
        """


class SegmentingTask(Protocol):
    """A task whose predicted masks a report can show."""

    def segment(self, vector: Vector, examples: Examples) -> npt.NDArray[np.uint8] | None:
        """Predict the mask of one example.

        Args:
            vector: The model, float32 of shape (D,).
            examples: Test examples, of which only the first is used.

        Returns:
            Its grey image, true mask and predicted mask, of shape (3, H, W), or None if the model predicts no masks.
            Masks hold class numbers, with 0 for the background.
        """


class AdvisingTask(Protocol):
    """A task that notices when a trained model is of little use, whatever its metrics say."""

    def list_advice(self, vector: Vector, test: Examples, *, is_private: bool = False) -> Sequence[str]:
        """Look for problems of a trained model.

        Args:
            vector: The model, float32 of shape (D,).
            test: The test set.
            is_private: Whether the model was trained with differential privacy.

        Returns:
            A warning for each problem, which also says what to try.
        """


@dataclass(frozen=True)
class Trigger:
    """A mark with which a backdoor may make a classifier choose a certain class (`flobc docs defences`).

    The attack is that of BadNets (Gu, Dolan-Gavitt and Garg, arXiv 1708.06733).

    Args:
        name: A short name for messages. It must be unique among the task's triggers.
        mark: Gets a copy of some examples' features, of shape (N, ...), and returns them with the mark.
        target: The number of the class that the backdoor would choose.

    Examples:
        >>> from flobc import Trigger
        >>> def whiten_corner(images):
        ...     images[..., -2:, -2:] = 1.0
        ...     return images
        >>> triggers = [Trigger(f"corner to {target}", whiten_corner, target) for target in range(10)]
    """

    name: str
    mark: Callable[[Any], Features]
    target: int


class TriggerTask(Protocol):
    """A task whose validators test the chain's models for backdoors. The results do not affect the chain."""

    def load_triggers(self, source: DataSource) -> Sequence[Trigger]:
        """Return the triggers that this validator knows, or none.

        Args:
            source: Where the validator's data is. All members have the task's code, so to keep a trigger private, read
                it from a file in ``source.directory``.
        """


class ExportableTask(Protocol):
    """A task that can restore its model as an object of the model's library, and export it."""

    def restore_model(self, vector: Vector, model: ModelSpec) -> Any:
        """Return a chain's model as the library's own object, such as a ``torch.nn.Module``, ready to predict.

        Args:
            vector: The model's values, float32 of shape (D,).
            model: The model's tensors, as the genesis lists them.

        Raises:
            UsageError: This task's model has other tensors.
        """

    def encode_model(self, vector: Vector, model: ModelSpec) -> bytes:
        """Return a chain's model as a safetensors file with all tensors, which the model's library can load.

        Args:
            vector: The model's values, float32 of shape (D,).
            model: The model's tensors, as the genesis lists them.

        Raises:
            UsageError: This task's model has other tensors.
        """

    def save_folder(self, vector: Vector, model: ModelSpec, directory: Path) -> None:
        """Write a chain's model as a folder that the model's library can load.

        Args:
            vector: The model's values, float32 of shape (D,).
            model: The model's tensors, as the genesis lists them.
            directory: An existing folder, which gets the files.

        Raises:
            UsageError: This task's model has other tensors.
        """


class ComputedTensorTask(Protocol):
    """A task that can build its computed tensors without the examples that ``model_info`` may need."""

    def build_computed_tensors(self, model: ModelSpec) -> Mapping[str, bytes]:
        """Return the ``values`` of each ``TensorInfo`` that has some, by name, as this machine rounds them (CHAIN-19).

        Args:
            model: The model's tensors, as the genesis lists them. It says which of them are frozen.
        """


REHEARSAL_MOVE = 0.05
"""A new adapter has no effect, so a rehearsal moves the weights about as far as a fine-tuning does."""


class RehearsingTask(Protocol):
    """A task that tries its export before a chain is created, and before a site consents to a study."""

    def rehearse_export(self, model: ModelSpec, build_task: Callable[[], Any] | None) -> None:
        """Check that a trained model could be exported and loaded with the same outputs.

        Args:
            model: The model's tensors, as the genesis lists them.
            build_task: Imports the task in another process, and can be pickled. It is None for a task without a file.

        Raises:
            UsageError: The export would fail, or load as another model.
        """


CAPABILITIES: Mapping[type, tuple[str, ...]] = {
    kind: tuple(name for name in vars(kind) if not name.startswith("_"))
    for kind in tuple(globals().values())
    if isinstance(kind, type) and Protocol in kind.__bases__ and kind.__module__ == __name__
}
"""Every Protocol of this module, with the names of its members."""


def has_members[Kind](item: object, kind: type[Kind]) -> TypeIs[Kind]:
    """Return whether ``item`` has all members of the Protocol ``kind``.

    Unlike ``isinstance``, this also sees the members that a wrapper passes on with ``__getattr__``.
    """
    return all(_has_member(item, name) for name in get_protocol_members(kind))


def _has_member(item: object, name: str) -> bool:
    # The class is asked first, because asking the object would compute its properties.
    return hasattr(type(item), name) or hasattr(item, name)


def has_capability[Capability](task: object, kind: type[Capability]) -> TypeIs[Capability]:
    """Return whether ``task`` has all members of the Protocol ``kind``.

    Raises:
        UsageError: It has only some of them.
    """
    members = CAPABILITIES[kind]
    missing = [name for name in members if not _has_member(task, name)]
    if not missing:
        return True
    if len(missing) == len(members):
        return False

    present = " and ".join(name for name in members if name not in missing)
    raise UsageError(
        f"The task {getattr(task, 'name', '')} has {present}, but lacks {' and '.join(missing)}; give it all members "
        f"of {kind.__name__}, or none."
    )


def validate_capabilities(task: object) -> None:
    """Check that a task has each capability completely or not at all.

    Raises:
        UsageError: It has only a part of one.
    """
    for kind in CAPABILITIES:
        has_capability(task, kind)
