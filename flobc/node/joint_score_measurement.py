"""Compute a validator's measurement for one pass of joint scoring (JOINT-3).

Theory of operation: the validator evaluates the model that the block would get. It trains this model and its parent
briefly on its own shard. The sum of the two directions in which they move is the *reference*. An update's score is its
cosine with the reference: positive if the validator's training does what the update did, and negative if it undoes it.
For this training and for the backstop, common examples fill the classes that the shard lacks
(:mod:`flobc.node.reference_data`). An update's novelty is its score without what is public in the reference
(:mod:`flobc.node.novelty`).

The parent is the last round's model. So a pass costs one evaluation and one short training, or two with Adam, however
many trainers there are. Common examples add one more. Each update adds only two dot products.
With a large model, Adam needs no second training, and all use a sample
(:mod:`flobc.learning.task_api.validation_budget`). A task needs no gradients: only ``train`` is called.

Nothing here has to be exact: validators vote with their results.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

import numpy as np

from flobc.errors import TransientError, UsageError
from flobc.host.process_pool import WorkerDied
from flobc.learning.task_api.calls import evaluate_many, train_many
from flobc.learning.task_api.capabilities import LoopDeclaringTask, PartitionedTask, ProcessTask, has_capability
from flobc.learning.task_api.common_examples import CommonExamples
from flobc.learning.task_api.task import Evaluation, Examples, Task, TrainSettings, Vector
from flobc.learning.task_api.train_settings import decode_train_settings
from flobc.learning.task_api.validation_budget import count_reference_steps, get_sample_size, sample_evenly
from flobc.node.aggregation import Aggregated
from flobc.node.learning_engine import ByteBoundedMemo, LearningEngine, encode_metric
from flobc.node.mapped_vectors import release
from flobc.node.novelty import PublicDirections
from flobc.node.reference_data import ReferenceData
from flobc.node.seeds import derive_seed
from flobc.numerics.numba_support import Float64s
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.joint_scoring import encode_loss
from flobc.protocol.messages import Measurement
from flobc.protocol.roles.duty_types import Assess

REFERENCE_EXAMPLES = 512
"""The reference is trained on a new sample of at most this many examples. It limits a pass's cost on a large shard."""

logger = logging.getLogger(__name__)


class References:
    """Trains models on one validator's shard. A round's model is the next parent, so the last results are kept.

    Args:
        engine: Has the task, and holds the results between their uses.
        shard: The validator's examples, on which it trains.
        evaluated: The part of the shard on which it measures losses.
        public: Removes what is public from a reference.
        common_examples: The chain's common examples, which fill the shard's classes, or None.

    Attributes:
        public: The argument of this name.
        data: The examples of the references.
    """

    def __init__(
        self,
        engine: LearningEngine,
        shard: Examples,
        evaluated: Examples,
        public: PublicDirections,
        common_examples: CommonExamples | None = None,
    ) -> None:
        self._engine = engine
        self.public = public
        is_partitioned = has_capability(engine.task, PartitionedTask)  # its examples only name partitions
        self._common_examples = None if common_examples is None or is_partitioned else common_examples.examples
        self.data = ReferenceData(engine.task, engine.genesis, shard, common_examples)
        self._evaluation_examples = evaluated
        self._sample_size = None if is_partitioned else get_sample_size(engine.genesis)

        self._needs_all_steps = False
        self._states_filled_losses = self.data.has_common_examples
        self._directions: ByteBoundedMemo[Vector] = ByteBoundedMemo(2, lambda _: 1)
        self._common_sketches: ByteBoundedMemo[Vector] = ByteBoundedMemo(2, lambda _: 1)
        self._filled_losses: ByteBoundedMemo[float] = ByteBoundedMemo(2, lambda _: 1)
        self._constant_loss: float | None = None

    def get_direction(self, digest: bytes, model: Vector, height: int, training: str) -> Vector:
        """Return the direction in which training moves the model of a block.

        Args:
            digest: The model's digest.
            model: Its values, of shape (D,).
            height: The height of its block, which selects the learning rate.
            training: The encoded training settings in force.

        Returns:
            A vector of length 1 over the trained parameters, or zeros if the training gives no direction.
        """
        key = digest + height.to_bytes(8)
        train = partial(self._train, model, height, training, derive_seed(0, "reference", key.hex()))
        return self._directions.get(key + training.encode(), lambda: self._engine.hold(train()))

    def list_common_sketches(self, digest: bytes, model: Vector, height: int, training: str) -> list[Vector]:
        """Return the sketch of how training on the common examples alone moves a model, or none without such examples.

        The arguments are those of ``get_direction``. Examples that this validator refuses count too: they are public.
        """
        if self._common_examples is None:
            return []

        key = digest + height.to_bytes(8) + training.encode()
        train = partial(self._train_on_common, self._common_examples, model, height, training)
        get_direction = partial(self._engine.common_directions.get, key, train)
        return [self._common_sketches.get(key, lambda: self.public.sketcher.sketch(get_direction()))]

    def list_filled_losses(self, models: Sequence[tuple[bytes, Vector]]) -> list[float]:
        """Return the losses of models, each with its digest, on a fixed sample of the filled shard (JOINT-3).

        There are none if the validator does not use common examples, or once the task has failed on this sample.
        """
        if not self._states_filled_losses:
            return []

        try:
            return [self._filled_losses.get(digest, partial(self._evaluate_filled, model)) for digest, model in models]
        except (TransientError, WorkerDied):
            raise
        except Exception as error:  # a user's task may raise anything; the other losses still count
            # The backstop averages a validator's recent losses, so their two kinds must not alternate (JOINT-8).
            self._states_filled_losses = False
            logger.warning(
                "A validator cannot measure a loss with the agreed class shares, so until it restarts, it judges steps "
                "by its own examples alone: %s",
                error,
            )
            return []

    def _evaluate_filled(self, model: Vector) -> float:
        sample = self.data.draw(self._count_reference_examples(), seed=0)
        return evaluate_many(self._engine.task, [model], sample)[0].loss

    def _count_reference_examples(self) -> int:
        return min(self._sample_size or REFERENCE_EXAMPLES, REFERENCE_EXAMPLES)

    def get_constant_loss(self, parent: Vector, parent_loss: float) -> float:
        """Return the loss of a constant answer. It is measured once (JOINT-3).

        A network whose trained parameters are all 0 ignores its input. Only the running statistics of ``parent``, of
        shape (D,), are kept. If the task gives no finite loss for it, the first ``parent_loss`` takes its place.
        """
        if self._constant_loss is not None:
            return self._constant_loss

        constant_model = parent.copy()
        constant_model[: self._engine.coding.layout.trained] = 0
        try:
            with np.errstate(all="ignore"):  # a task may divide by a norm
                loss = evaluate_many(self._engine.task, [constant_model], self._evaluation_examples)[0].loss
        except (TransientError, WorkerDied):
            raise
        except Exception:  # a user's task may raise anything for such a model
            loss = math.nan

        if not math.isfinite(loss):
            logger.warning(
                "The task gives no finite loss for a model whose parameters are all 0, so a validator measures "
                "progress from the first model that it sees."
            )
            loss = parent_loss

        self._constant_loss = loss
        return loss

    def _train(self, model: Vector, height: int, training: str, seed: int) -> Vector:
        """Train ``model`` briefly on the validator's examples, and return the direction of ``get_direction``.

        If the task's training fails, this returns zeros, which give every update the score 0.
        """
        whole_round = self._get_settings(height, training)
        try:
            sample = self.data.draw(self._count_reference_examples(), seed)
            return self._train_within_budget(model, sample, whole_round, seed)
        except (TransientError, WorkerDied):
            raise
        except Exception as error:  # a user's task may raise anything; the losses still count, and the round continues
            logger.warning("A validator cannot train on its shard, so it gives every update the score 0: %s", error)
            return np.zeros(self._engine.coding.layout.trained, np.float32)

    def _train_on_common(self, common: Examples, model: Vector, height: int, training: str) -> Vector:
        """Return the direction in which a trainer with only the common examples would move ``model``, or zeros."""
        whole_round = self._get_settings(height, training)
        seed = derive_seed(0, "common", height)

        # A validator trains for one epoch, so the examples are repeated about as often as a trainer would see them.
        # Each must count equally, because training on the others would pass as new.
        count = (whole_round.steps or 0) * whole_round.batch_size or (whole_round.epochs or 1) * len(common)
        repetitions = max(1, min(count, REFERENCE_EXAMPLES) // len(common))
        rows = np.tile(np.arange(len(common)), repetitions)
        if whole_round.steps and self._sample_size is None:
            batch_size = math.ceil(min(len(rows), REFERENCE_EXAMPLES) / whole_round.steps)
            whole_round = replace(whole_round, batch_size=batch_size)

        try:
            return self._train_within_budget(model, common[rows], whole_round, seed)
        except (TransientError, WorkerDied):
            raise
        except Exception as error:  # a user's task may raise anything for examples of another form
            logger.warning("A validator cannot train on the common examples, so they count as new: %s", error)
            return np.zeros(self._engine.coding.layout.trained, np.float32)

    def _get_settings(self, height: int, training: str) -> TrainSettings:
        """Return the settings of a trainer's whole round."""
        # The learning rate of a private chain is meant for clipped gradients, and a validator does not clip.
        is_private = self._engine.genesis.params.privacy.noise
        whole_round = self._engine.task.default_settings if is_private else decode_train_settings(training)
        return replace(whole_round.at_round(height), round=0)  # no task needs to know the round for this

    def _train_within_budget(self, model: Vector, shard: Examples, whole_round: TrainSettings, seed: int) -> Vector:
        """Return the direction from a training that is as short as this validator's budget requires."""
        settings = whole_round
        if has_capability(self._engine.task, ProcessTask) and settings.steps:
            settings = replace(settings, steps=count_reference_steps(settings.steps, settings.validation_examples))

        if self._sample_size is None:
            return self._train_on_shard(model, shard, settings, whole_round, seed)
        sample = sample_evenly(shard, min(self._sample_size, REFERENCE_EXAMPLES), seed)
        return self._train_once(model, sample, settings, seed)

    def _train_on_shard(
        self, model: Vector, shard: Examples, settings: TrainSettings, whole_round: TrainSettings, seed: int
    ) -> Vector:
        """Return the direction from one training on the shard, or from two if the optimiser is Adam.

        ``settings`` may have fewer steps than a trainer's round. If those steps do not move the model, the training is
        repeated with the settings of the ``whole_round``.
        """
        direction = self._compute_direction(model, shard, settings, seed)
        if settings != whole_round and not direction.any():  # a script's warm-up may begin at the rate 0
            return self._compute_direction(model, shard, whole_round, seed)
        if settings.optimizer == "sgd" or _has_own_loop(self._engine.task):
            return direction

        # Adam moves all coordinates about equally far. So it hardly shows harm in the few where the loss is steep,
        # such as a classifier's head. At Adam's learning rate, SGD only adds up gradients, which show it.
        direction += self._compute_direction(model, shard, _to_plain_sgd(settings), seed)
        return _normalize(direction)

    def _train_once(self, model: Vector, sample: Examples, settings: TrainSettings, seed: int) -> Vector:
        """Return the direction from a single pass over ``sample``."""
        if _has_own_loop(self._engine.task):
            return self._run_own_loop(model, sample, settings, seed)
        if settings.optimizer == "sgd":
            return self._compute_direction(model, sample, settings, seed)

        # Adam's first step is the sign of the gradient, so one pass gives both parts of the direction.
        direction = self._compute_direction(model, sample, _to_plain_sgd(settings), seed)
        direction += _normalize(np.sign(direction))
        return _normalize(direction)

    def _run_own_loop(self, model: Vector, sample: Examples, settings: TrainSettings, seed: int) -> Vector:
        """Return the direction from the task's own loop: after one pass, or after all steps if that moves nothing."""
        if not self._needs_all_steps:
            # One pass may be too short for the user's loop. These errors arise if the loop then takes no step, or if
            # its schedule of learning rates needs more steps.
            with suppress(UsageError, ArithmeticError, ValueError):
                direction = self._compute_direction(model, sample, _limit_to_epoch(settings, len(sample)), seed)
                if direction.any():
                    return direction

        direction = self._compute_direction(model, sample, settings, seed)
        if direction.any() and not self._needs_all_steps:
            self._needs_all_steps = True
            logger.warning(
                "The task's loop learns nothing from one pass over %d examples, so a validator takes as many steps as "
                "a trainer; to save time, let the loop step after its last batch, or raise --validation-examples.",
                len(sample),
            )
        return direction

    def _compute_direction(self, model: Vector, examples: Examples, settings: TrainSettings, seed: int) -> Vector:
        change = train_briefly(self._engine.task, model, examples, settings, seed)
        return _normalize(change[: self._engine.coding.layout.trained])


def _to_plain_sgd(settings: TrainSettings) -> TrainSettings:
    return replace(settings, optimizer="sgd", momentum=0.0, weight_decay=0.0)


def _limit_to_epoch(settings: TrainSettings, examples: int) -> TrainSettings:
    batches = math.ceil(examples / settings.batch_size)
    return replace(settings, steps=min(settings.steps, batches)) if settings.steps else replace(settings, epochs=1)


def _normalize(change: Vector) -> Vector:
    """Scale a vector to the length 1 in place, and return it. Return zeros if it has no direction."""
    with np.errstate(all="ignore"):
        length = np.linalg.norm(change)
    if not 0 < length < np.inf:
        return np.zeros(len(change), np.float32)

    change /= length
    return change


def _has_own_loop(task: Task) -> bool:
    return has_capability(task, LoopDeclaringTask) and task.has_own_loop


def assess(
    engine: LearningEngine,
    duty: Assess,
    references: References,
    evaluate: Callable[[bytes, Vector], tuple[Evaluation, float]],
    cosines: Float64s | None = None,
) -> Measurement:
    """Return what a pass of joint scoring asks of one validator (JOINT-3).

    Args:
        engine: Builds the round's model, and reads the updates.
        duty: The pass, with the round's updates and its parent.
        references: Trains on the validator's shard.
        evaluate: Returns the result and the chain's metric of a model, given with its digest, on the validator's shard.
            It may remember results, because the round's model is the next round's parent.
        cosines: Those of the scored updates with ``find_directions``, of shape (updates, directions), if workers have
            computed them.

    Raises:
        NotFoundError: If a payload, the parent model or one of its moments is not available.
    """
    scoring = duty.scoring
    parent = engine.get_model(duty.parent.model)
    aggregated = engine.build_round(scoring.params, scoring.body, duty.parent, restart=scoring.restart)

    parent_evaluation, _ = evaluate(duty.parent.model, parent)
    # The round's model is evaluated after the constant one, because a Flower server may store the last model that it
    # evaluates.
    constant_loss = references.get_constant_loss(parent, parent_evaluation.loss)
    evaluation, metric = evaluate(aggregated.result.model, aggregated.model)
    filled_losses = references.list_filled_losses(
        [(duty.parent.model, parent), (aggregated.result.model, aggregated.model)]
    )

    scores: tuple[int, ...] = ()
    novelties: tuple[int, ...] = ()
    if scoring.body.scored:
        directions = find_directions(engine, duty, references, aggregated)
        scores, novelties = _score_updates(engine, duty, directions, cosines)

    return Measurement(
        parent=encode_loss(parent_evaluation.loss),
        model=encode_loss(evaluation.loss),
        scores=scores,
        novelties=novelties,
        constant=encode_loss(constant_loss),
        metric=encode_metric(metric),
        filled_losses=tuple(map(encode_loss, filled_losses)),
    )


def find_directions(engine: LearningEngine, duty: Assess, references: References, built: Aggregated) -> list[Vector]:
    """Return the directions with which the updates of a pass are compared.

    The first is the reference: the sum of the directions in which the validator's own training moves the parent model
    and the round's model (``built``). The second is the reference without the public directions. It is missing if
    the validator does not know them all.
    """
    scoring = duty.scoring
    parent = engine.get_model(duty.parent.model)

    # The sketches come first, so that the vectors from which they are made are not in memory with the reference.
    public_sketches = references.public.list_steps(duty)
    if public_sketches is not None:
        public_sketches += references.list_common_sketches(duty.parent.model, parent, duty.parent.height, duty.training)
        public_sketches += references.list_common_sketches(
            built.result.model, built.model, scoring.height, duty.training
        )

    # Both directions are needed. Training from the parent alone cannot show that an update overshoots. Training from
    # the round's model alone would let attackers choose where it starts: they can reverse the first step of a network,
    # and training then continues in their direction.
    direction_at_parent = references.get_direction(duty.parent.model, parent, duty.parent.height, duty.training)
    direction_at_new_model = references.get_direction(built.result.model, built.model, scoring.height, duty.training)
    reference = direction_at_parent + direction_at_new_model
    release(direction_at_parent)
    release(direction_at_new_model)

    if public_sketches is None:
        return [reference]
    return [reference, references.public.remove(reference, public_sketches)]


def _score_updates(
    engine: LearningEngine, duty: Assess, directions: list[Vector], cosines: Float64s | None
) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """Return the score of each update of a pass, and its novelty if the validator knows it, in 1e-6.

    For an update u, the reference r and its part n without the public directions, the score is u.r / (|u| |r|), and
    the novelty is u.n / (|u| |r|). ``cosines`` has one row for each update and one column for each direction; if it is
    None, it is computed here.
    """
    with np.errstate(all="ignore"):
        if cosines is None:
            cosines = engine.compute_cosines(duty.scoring.scored_headers, directions)
        scores = tuple(map(_encode_cosine, cosines[:, 0].tolist()))
        if len(directions) == 1:
            return scores, ()

        reference, new_part = directions
        novelties = cosines[:, 1] * np.linalg.norm(new_part) / np.linalg.norm(reference)
    return scores, tuple(map(_encode_cosine, novelties.tolist()))


def train_briefly(task: Task, model: Vector, shard: Examples, settings: TrainSettings, seed: int) -> Vector:
    """Return how training on a sample of a shard, for at most one epoch, changes a model.

    A gradient would serve worse. If the data is non-IID, it is dominated by the few directions in which the loss is
    steep, and which the next round corrects anyway. Several steps settle these, and leave what lasts (ADR 44). The
    idea is from FLTrust (Cao, Fang, Liu and Gong, NDSS 2021, arXiv 2012.13995), which trains only the parent.

    Args:
        task: Trains the model.
        model: Where the training starts, of shape (D,).
        shard: The examples, of which at most ``REFERENCE_EXAMPLES`` are used.
        settings: The training's settings. They are cut to one epoch, unless the task has its own loop.
        seed: Chooses the sample and the order of batches.

    Returns:
        The trained model minus ``model``, of shape (D,). With several partitions, the sum of their changes.
    """
    if has_capability(task, PartitionedTask):  # each example stands for a whole partition
        parts = [shard[index : index + 1] for index in range(len(shard))]
    elif len(shard) > REFERENCE_EXAMPLES:
        drawn_indices = np.random.default_rng(seed).choice(len(shard), REFERENCE_EXAMPLES, replace=False)
        parts = [shard[np.sort(drawn_indices)]]
    else:
        parts = [shard]

    # A loop that a person wrote may rely on its number of steps, as a schedule of the learning rate does.
    if not _has_own_loop(task):
        settings = _limit_to_epoch(settings, len(parts[0]))

    changes = (train_many(task, [model], [part], settings, [seed])[0].vector - model for part in parts)
    with np.errstate(all="ignore"):
        return sum(changes, start=next(changes))


def _encode_cosine(cosine: float) -> int:
    return round(max(-1.0, min(cosine, 1.0)) * SCORE_ONE) if math.isfinite(cosine) else 0
