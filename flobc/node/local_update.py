"""Train a model locally, and encode the result as an unsigned update.

Nothing here needs a key or the chain's state, so it can run in another process (``simulation/worker_learners.py``).
"""

import math
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

import numpy as np

from flobc.errors import PayloadFault
from flobc.learning.learners.port import Learner, Trained, TrainJob
from flobc.learning.privacy.dp_sgd import Mechanism
from flobc.learning.privacy.secret_seed import SecretSeed
from flobc.learning.task_api.model_spec import build_step_coding, get_update_codec
from flobc.learning.task_api.stopping import StopSignal, ignore_steps, observed_by, stoppable_by
from flobc.learning.task_api.task import TrainSettings, Vector
from flobc.node.certified_models import CertifiedModels
from flobc.node.masked_updates import find_masked_coding
from flobc.numerics.codecs.chunking import EncodedUpdate, decode_update, encode_update
from flobc.numerics.codecs.placed_updates import encode_placed
from flobc.numerics.codecs.quantization import EncoderInput, encode_floats
from flobc.numerics.codecs.steps import StepCoding
from flobc.numerics.flat_vectors import NO_MODEL, NOTHING, BaseModel
from flobc.numerics.handles import Model, read_vector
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
        learner: Trains on the trainer's data.
        settings: The optimiser, learning rate and length of this round's training.
        seed: The public seed, for the order of batches.
        encodes: Whether to encode the result as an update.
        load_residual: Returns what the codec left out of the previous update, or None. The update includes it. It is
            loaded after the training, when the training's memory is free. It is overwritten unless it is read-only.
        ahead: Whether to compute the update's candidate too, because validators in the same process will need it.
        continues: Whether the next training may start from the trained vector.
        secret: 32 bytes from which all noise follows, that of a private update and that of the task's own code.
        state: The trainer's own state, if the workload keeps one.
        feedback: The results of the evaluations of earlier rounds, if the task uses them.
        carry: Progress that no earlier update contains, for the trained coordinates. It is added to the certified
            model before the training.
        stop: Ends the training early. None means that it runs to its end.
        on_steps: Called on the training's thread between its steps; see ``observed_by``. Trainings that are computed
            together share their steps, so only the first one's is called.
    """

    model: bytes
    start: Vector | None
    learner: Learner
    settings: TrainSettings
    seed: int
    encodes: bool = False
    load_residual: Callable[[], Model | None] = load_nothing
    ahead: bool = False
    continues: bool = True
    secret: bytes = field(default=b"", repr=False)
    state: bytes = field(default=b"", repr=False)
    feedback: Sequence[bytes] = field(default=(), repr=False)
    carry: Vector | None = None
    stop: StopSignal | None = None
    on_steps: Callable[[int], None] = ignore_steps

    def build_job(self, base: Vector, placed: Model) -> TrainJob:
        """Return the learner's job. ``base`` is the certified model (D,), and ``placed`` the same at the learner."""
        start = placed if self.start is None else self.start
        if self.carry is not None:
            with_carry = base.copy()
            with_carry[: len(self.carry)] += self.carry
            start = with_carry

        # The seed is secret (PRIV-14). With the model's digest, a chain that starts again from the same genesis gets
        # new noise for other models.
        seed = SecretSeed(self.seed, self.secret).derive(self.model.hex()) if self.secret else self.seed
        return TrainJob(start, self.settings, seed, self.state, self.feedback)

    def is_stopped(self, steps: int = 0) -> bool:
        """Return whether the training has to stop once it has taken this many steps."""
        return self.stop is not None and steps >= self.stop.get_max_steps()


@dataclass(frozen=True)
class TrainedUpdate:
    """The result of one local training.

    Attributes:
        vector: The trained model (D,), or None if no caller needs it any more. A large model's vector would otherwise
            stay in memory for too long.
        update: The encoded update, or None if it was not requested or its numbers cannot be encoded.
        state: The trainer's new state, if the task has one.
        examples: The number of the trainer's examples.
        loss: The mean training loss.
        steps: How many steps the training has taken, or 1 if it cannot be stopped.
        is_stopped: Whether it was stopped. It then has no update.
    """

    vector: Vector | None
    update: EncodedUpdate | None
    state: bytes = field(default=b"", repr=False)
    examples: int = 1
    loss: float = math.nan
    steps: int = 1
    is_stopped: bool = False


def train_updates(
    coding: UpdateCoding, base: Vector, placed: Model, trainings: Sequence[Training]
) -> list[TrainedUpdate]:
    """Compute several trainings, and encode their updates.

    Args:
        coding: How the chain's updates are computed and encoded.
        base: The certified model on which all updates are based, of shape (D,).
        placed: The same model where the learners compute.
        trainings: One or more trainings with the same settings.

    Returns:
        One result for each training, in the same order.
    """
    signals = [training.stop for training in trainings if training.stop is not None]
    with stoppable_by(signals), observed_by(trainings[0].on_steps):
        results = deque(_run_jobs(coding, trainings, [training.build_job(base, placed) for training in trainings]))

    updates = []
    for training in trainings:
        result = results.popleft()  # so that each model is freed as soon as it is encoded
        if training.is_stopped(result.steps):
            trained = TrainedUpdate(read_vector(result.model) if training.continues else None, None, is_stopped=True)
        else:
            trained = finish_training(coding, base, training, result.model, placed)
        updates.append(
            replace(trained, state=result.state, examples=result.examples, loss=result.loss, steps=result.steps)
        )
    return updates


def _run_jobs(coding: UpdateCoding, trainings: Sequence[Training], jobs: Sequence[TrainJob]) -> list[Trained]:
    if coding.mechanism is None:
        learners = [training.learner for training in trainings]
        return learners[0].workload.train(learners, jobs)
    return [
        training.learner.train_privately(job, coding.mechanism, training.secret)
        for training, job in zip(trainings, jobs, strict=True)
    ]


@dataclass(frozen=True)
class TrainingEngine:
    """Computes the trainings of one process's trainers. Thread-safe.

    Attributes:
        coding: How the chain's updates are computed and encoded.
        models: Has the certified models.
        compute: The function ``train_updates``, or one that calls it in another process.
    """

    coding: UpdateCoding
    models: CertifiedModels
    compute: Callable[[UpdateCoding, Vector, Model, Sequence[Training]], list[TrainedUpdate]] = train_updates

    def train_updates(self, trainings: Sequence[Training]) -> tuple[Vector, list[TrainedUpdate]]:
        """Return the certified model (D,) and the results of trainings that share it and their settings.

        Raises:
            NotFoundError: If the model is not stored.
        """
        digest = trainings[0].model
        base = self.models.get(digest)
        placed = self.models.place(digest, base) if self.coding.mechanism is None else base  # the host takes that step
        return base, self.compute(self.coding, base, placed, trainings)


def finish_training(
    coding: UpdateCoding, base: Vector, training: Training, model: Model, placed: Model
) -> TrainedUpdate:
    """Return a trained vector together with its update.

    Args:
        coding: How the chain's updates are encoded.
        base: The certified model on which the update is based, of shape (D,).
        training: Says whether to encode an update, and whether the vector is needed afterwards.
        model: The trained model. It comes to the host only if it is needed there.
        placed: ``base`` where the learner computes.

    Returns:
        The result. Its update is None if ``training`` does not request one, or if the numbers cannot be encoded.
    """
    if not training.encodes:
        return TrainedUpdate(read_vector(model), None)

    try:
        residual = training.load_residual()
        update = None
        if coding.masked is None and not training.ahead:
            chunks = StepCoding(coding.layout, coding.codec, coding.chunk_size)
            update = encode_placed(chunks, model, base, placed, residual, chunk_digest if coding.is_open else None)
        if update is None:
            model = read_vector(model)
            # The candidate (the model that validators score) gets a new array, because the task may still use its own.
            candidate = np.empty(coding.layout.size, np.float32) if training.ahead else None
            update = make_update(coding, base, model, subtracted=base, residual=residual, candidate=candidate)
    except PayloadFault:
        update = None
    return TrainedUpdate(read_vector(model) if training.continues else None, update)


def make_update(
    coding: UpdateCoding,
    base: Vector,
    vector: Vector,
    subtracted: Vector | None,
    residual: Model | None,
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
        residual=None if residual is None else read_vector(residual),
        overwrite_residual=True,
        digest=chunk_digest if coding.is_open else None,
        base_model=base_model,
    )

    if needs_second_pass:
        base_model = BaseModel(base, find_probe_shift(coding.genesis, encoded.norm), candidate)
        decoded = decode_update(encoded.chunks, coding.layout, coding.codec, coding.chunk_size, base_model)
        return replace(encoded, candidate=decoded.update)
    return encoded
