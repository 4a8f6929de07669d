"""Train a model locally, and encode the result as an unsigned update.

Nothing here needs a key or the chain's state, so it can run in another process (``simulation/task_workers.py``).
"""

import math
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import cast

import numpy as np

from flobc.errors import PayloadFault, UsageError
from flobc.learning.privacy.default_generators import secret_defaults
from flobc.learning.privacy.dp_sgd import Mechanism, train_privately
from flobc.learning.privacy.secret_seed import SecretSeed
from flobc.learning.task_api.calls import has_train_many
from flobc.learning.task_api.capabilities import FeedbackTask, PartitionedTask, StatefulTask, has_capability
from flobc.learning.task_api.model_spec import build_step_coding, get_update_codec
from flobc.learning.task_api.stopping import StopSignal, ignore_steps, observed_by, stoppable_by
from flobc.learning.task_api.task import Examples, Task, TrainResult, TrainSettings, Vector
from flobc.learning.task_api.unread_settings import requiring_reads
from flobc.node.masked_updates import find_masked_coding
from flobc.numerics.codecs.chunking import EncodedUpdate, decode_update, encode_update
from flobc.numerics.codecs.quantization import EncoderInput, encode_floats
from flobc.numerics.flat_vectors import NO_MODEL, NOTHING, BaseModel
from flobc.numerics.numba_support import checked
from flobc.protocol.consensus.trainer_sampling import count_sample
from flobc.protocol.genesis import Genesis
from flobc.protocol.merkle import chunk_digest
from flobc.protocol.parameter_fields import PPM as MICRO
from flobc.protocol.score_by_loss_or_accuracy import find_probe_shift


class UpdateCoding:
    """How the genesis of a chain says that updates are computed and encoded.

    Attributes:
        layout: Which numbers of the model are trained.
        codec: Compresses each chunk.
        chunk_size: How many numbers a chunk has.
        is_open: Whether the chunks are published as they are. If not, they are encrypted first, and hashed only then.
        masked: The layout of masked updates, or None without secure aggregation.
        mechanism: How updates hide single examples, or None if they do not (PRIV-12).
    """

    def __init__(self, genesis: Genesis) -> None:
        self.genesis = genesis
        self.layout = build_step_coding(genesis).layout
        self.codec = get_update_codec(genesis)
        self.chunk_size = genesis.model.chunk_size
        self.is_open = genesis.params.payloads == "open"
        self.masked = find_masked_coding(genesis)
        self.mechanism = find_mechanism(genesis)


def find_mechanism(genesis: Genesis) -> Mechanism | None:
    """Return how updates of the chain hide single examples, or None if they do not."""
    privacy = genesis.params.privacy
    if not privacy.noise:
        return None
    trainers_per_round = count_sample(genesis.params.sync, len(genesis.trainers))
    return Mechanism(privacy.clip / MICRO, privacy.noise / MICRO, max(1, trainers_per_round))


def load_nothing() -> None:
    """Stands for the residual of a trainer that has none."""


@dataclass(frozen=True)
class Training:
    """The inputs of one local training.

    Attributes:
        model: The digest of the certified model on which the update is based.
        start: The vector (D,) from which the training starts; None means the certified model.
        shard: The trainer's examples.
        settings: The optimiser, learning rate and length of this round's training.
        seed: The public seed, for the order of batches.
        encodes: Whether to encode the result as an update.
        load_residual: Returns what the codec left out of the previous update, or None. The update includes it. It is
            loaded after the training, when the training's memory is free. It is overwritten unless it is read-only.
        ahead: Whether to compute the update's candidate too, because validators in the same process will need it.
        continues: Whether the next training may start from the trained vector.
        secret: 32 bytes from which all noise follows, that of a private update and that of the task's own code.
        state: The trainer's own state, or None if the task has none.
        feedback: The results of the evaluations of earlier rounds, if the task uses them.
        carry: Progress that no earlier update contains, for the trained coordinates. It is added to the certified
            model before the training.
        stop: Ends the training early. None means that it runs to its end.
        on_steps: Called on the training's thread between its steps; see ``observed_by``. Trainings that are computed
            together share their steps, so only the first one's is called.
    """

    model: bytes
    start: Vector | None
    shard: Examples
    settings: TrainSettings
    seed: int
    encodes: bool = False
    load_residual: Callable[[], Vector | None] = load_nothing
    ahead: bool = False
    continues: bool = True
    secret: bytes = field(default=b"", repr=False)
    state: bytes | None = field(default=None, repr=False)
    feedback: Sequence[bytes] = field(default=(), repr=False)
    carry: Vector | None = None
    stop: StopSignal | None = None
    on_steps: Callable[[int], None] = ignore_steps

    def get_start(self, base: Vector) -> Vector:
        """Return the vector (D,) to start from. ``base`` is the certified model."""
        if self.carry is None:
            return base if self.start is None else self.start

        start = base.copy()
        start[: len(self.carry)] += self.carry
        return start

    def is_stopped(self, steps: int = 0) -> bool:
        """Return whether the training has to stop once it has taken this many steps."""
        return self.stop is not None and steps >= self.stop.get_max_steps()

    def build_task_seed(self) -> int:
        """Return the seed that the task gets (PRIV-14). Without a secret, this is the public seed."""
        # With the model's digest, a chain that starts again from the same genesis gets new noise for other models.
        return SecretSeed(self.seed, self.secret).derive(self.model.hex()) if self.secret else self.seed


@dataclass(frozen=True)
class TrainedUpdate:
    """The result of one local training.

    Attributes:
        vector: The trained model (D,), or None if no caller needs it any more. A large model's vector would otherwise
            stay in memory for too long.
        update: The encoded update, or None if it was not requested or its numbers cannot be encoded.
        state: The trainer's new state, if the task has one.
        examples: The number of examples that a task with partitions reports, because only the task knows their sizes.
        loss: The mean training loss.
        steps: How many steps the training has taken, or 1 if it cannot be stopped.
        is_stopped: Whether it was stopped. It then has no update.
    """

    vector: Vector | None
    update: EncodedUpdate | None
    state: bytes = field(default=b"", repr=False)
    examples: int | None = None
    loss: float = math.nan
    steps: int = 1
    is_stopped: bool = False


class RemoteTraining(ABC):
    """Stands in for a task, and trains and encodes in other processes. It is not a capability that a task can have."""

    @abstractmethod
    def train_updates(self, coding: UpdateCoding, base: Vector, trainings: Sequence[Training]) -> list[TrainedUpdate]:
        """Return the result of the module's function ``train_updates`` for this task."""


def train_updates(task: Task, coding: UpdateCoding, base: Vector, trainings: Sequence[Training]) -> list[TrainedUpdate]:
    """Compute several trainings, and encode their updates.

    Args:
        task: Trains the models, or passes the work to other processes if it is a ``RemoteTraining``.
        coding: How the chain's updates are computed and encoded.
        base: The certified model on which all updates are based, of shape (D,).
        trainings: One or more trainings with the same settings.

    Returns:
        One result for each training, in the same order.

    Raises:
        UsageError: If the task returns another number of results.
    """
    if isinstance(task, RemoteTraining):
        return task.train_updates(coding, base, trainings)

    signals = [training.stop for training in trainings if training.stop is not None]
    with stoppable_by(signals), observed_by(trainings[0].on_steps):
        outcomes = deque(_run_trainings(task, coding, base, trainings))
    if len(outcomes) != len(trainings):
        raise UsageError(f"{task.name} trained {len(outcomes)} models instead of {len(trainings)}; fix its train_many.")

    has_partitions = has_capability(task, PartitionedTask)
    updates = []
    for training in trainings:
        result, state = outcomes.popleft()  # so that each vector is freed as soon as it is encoded
        if training.is_stopped(result.steps):
            trained = TrainedUpdate(result.vector, None, is_stopped=True)
        else:
            trained = finish_training(coding, base, training, result.vector)

        examples = max(1, result.examples) if has_partitions else None
        updates.append(replace(trained, state=state, examples=examples, loss=result.loss, steps=result.steps))
    return updates


def _run_trainings(
    task: Task, coding: UpdateCoding, base: Vector, trainings: Sequence[Training]
) -> list[tuple[TrainResult, bytes]]:
    """Return the result of each training with the trainer's new state, which is empty if the task has none."""
    if coding.mechanism is not None:
        return [(_train_privately(task, coding.mechanism, base, training), b"") for training in trainings]
    if trainings[0].state is not None:
        return [_train_with_state(task, base, training) for training in trainings]

    with requiring_reads(task, trainings[0].settings) as settings:
        return [(result, b"") for result in _train_all(task, base, trainings, settings)]


def _train_all(task: Task, base: Vector, trainings: Sequence[Training], settings: TrainSettings) -> list[TrainResult]:
    """Run the trainings in one call of the task's ``train_many``, or one by one if the task has no such method."""
    if not has_train_many(task):
        return [_train_one(task, base, training, settings) for training in trainings]

    starts = [training.get_start(base) for training in trainings]
    seeds = [training.build_task_seed() for training in trainings]
    with secret_defaults(seeds[0]) as seeded_libraries:
        results = task.train_many(starts, [training.shard for training in trainings], settings, seeds)

    if seeded_libraries and len(trainings) > 1:
        raise UsageError(
            "The task's train_many sets a global seed, so its trainers could get the same noise; give each a "
            "generator with its own seed, or remove train_many."
        )
    return results


def _train_one(task: Task, base: Vector, training: Training, settings: TrainSettings) -> TrainResult:
    seed = training.build_task_seed()
    with secret_defaults(seed):
        return task.train(training.get_start(base), training.shard, settings, seed)


def _train_privately(task: Task, mechanism: Mechanism, base: Vector, training: Training) -> TrainResult:
    rate = training.settings.learning_rate
    vector = train_privately(task, training.get_start(base), training.shard, rate, mechanism, training.secret)
    return TrainResult(vector, len(training.shard), math.nan, steps=len(training.shard))


def _train_with_state(task: Task, base: Vector, training: Training) -> tuple[TrainResult, bytes]:
    """Run a training of a task whose trainers keep their own state, and return its result and the new state."""
    seed = training.build_task_seed()
    with requiring_reads(task, training.settings) as settings, secret_defaults(seed):
        arguments = (training.get_start(base), training.shard, settings, seed, training.state or b"")
        if training.feedback and has_capability(task, FeedbackTask):
            return task.train_with_feedback(*arguments, feedback=training.feedback)
        return cast(StatefulTask, task).train_with_state(*arguments)


def finish_training(coding: UpdateCoding, base: Vector, training: Training, vector: Vector) -> TrainedUpdate:
    """Return a trained vector together with its update.

    Args:
        coding: How the chain's updates are encoded.
        base: The certified model on which the update is based, of shape (D,).
        training: Says whether to encode an update, and whether the vector is needed afterwards.
        vector: The trained model, of shape (D,).

    Returns:
        The result. Its update is None if ``training`` does not request one, or if the numbers cannot be encoded.
    """
    if not training.encodes:
        return TrainedUpdate(vector, None)

    # The candidate (the model that validators score) gets a new array, because the task may still use ``vector``.
    candidate = np.empty(coding.layout.size, np.float32) if training.ahead else None
    try:
        residual = training.load_residual()
        update = make_update(coding, base, vector, subtracted=base, residual=residual, candidate=candidate)
    except PayloadFault:
        update = None
    return TrainedUpdate(vector if training.continues else None, update)


def make_update(
    coding: UpdateCoding,
    base: Vector,
    vector: Vector,
    subtracted: Vector | None,
    residual: Vector | None,
    *,
    candidate: Vector | None,
) -> EncodedUpdate:
    """Encode ``vector`` minus ``subtracted`` as an update of ``base``. All vectors have the shape (D,).

    Args:
        coding: How the chain's updates are encoded.
        base: The certified model on which the update is based.
        vector: The trained model, or the difference itself if ``subtracted`` is None.
        subtracted: What to subtract from ``vector``, usually ``base``.
        residual: What the codec left out of the previous update, or None. It is overwritten if it is writeable.
        candidate: Receives the model that validators score, unless it is None.

    Returns:
        The update. With secure aggregation, it is one chunk of float32 numbers, which the trainer rounds when it masks
        them.

    Raises:
        PayloadFault: If the numbers cannot be encoded.
    """
    if coding.masked is not None:
        vector = checked(vector, np.float32, coding.layout.size, "vector")
        update = EncoderInput(vector, NO_MODEL if subtracted is None else subtracted, NOTHING).compute()
        return EncodedUpdate((encode_floats(update),), norm=0, residual=None)

    # The candidate is usually computed while the update is encoded. With differential privacy, it depends on the
    # update's norm (PRIV-18), which is known only after the encoding. So the update is then decoded in a second pass.
    needs_second_pass = candidate is not None and coding.mechanism is not None
    base_model = None
    if candidate is not None and not needs_second_pass:
        base_model = BaseModel(base, find_probe_shift(coding.genesis, 0), candidate)

    encoded = encode_update(
        vector,
        coding.layout,
        coding.codec,
        coding.chunk_size,
        base=subtracted,
        residual=residual,
        overwrite_residual=True,
        digest=chunk_digest if coding.is_open else None,
        base_model=base_model,
    )

    if needs_second_pass:
        base_model = BaseModel(base, find_probe_shift(coding.genesis, encoded.norm), candidate)
        decoded = decode_update(encoded.chunks, coding.layout, coding.codec, coding.chunk_size, base_model)
        return replace(encoded, candidate=decoded.update)
    return encoded
