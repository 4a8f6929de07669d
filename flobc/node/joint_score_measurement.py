"""Compute a validator's measurement for one pass of joint scoring (JOINT-3).

Theory of operation: the validator evaluates the model that the block would get. It trains this model and its parent
briefly on its own shard. The sum of the two directions in which they move is the *reference*. An update's score is its
cosine with the reference: positive if the validator's training does what the update did, and negative if it undoes it.
For this training and for the backstop, common examples fill the classes that the shard lacks
(:mod:`flobc.node.reference_data`). An update's novelty is its score without what is already known of the reference
(:mod:`flobc.node.novelty`).

The parent is the last round's model. So a pass costs one evaluation and one short training, or two with Adam, however
many trainers there are. Common examples add one more. Each update adds only two dot products.
With a large model, Adam needs no second training, and all use a sample
(:mod:`flobc.learning.task_api.validation_budget`). A task needs no gradients: it only has to train.

Nothing here has to be exact: validators vote with their results.
"""

import logging
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import NamedTuple

import numpy as np

from flobc.errors import TransientError, UsageError
from flobc.host.process_pool import WorkerDied
from flobc.learning.learners.port import Learner
from flobc.learning.task_api.common_examples import CommonExamples
from flobc.learning.task_api.task import Evaluation, Examples, TrainSettings, Vector
from flobc.learning.task_api.train_settings import decode_train_settings
from flobc.learning.task_api.validation_budget import get_sample_size
from flobc.node.aggregation import Aggregated
from flobc.node.learning_engine import LearningEngine, encode_metric
from flobc.node.memo import ByteBoundedMemo
from flobc.node.novelty import PublicDirections
from flobc.node.reference_data import ReferenceData
from flobc.node.seeds import derive_seed
from flobc.numerics.directions import Direction, Reference, build_zero_direction, find_direction, sketch_direction
from flobc.numerics.handles import DeviceModel, Model
from flobc.numerics.numba_support import Float64s
from flobc.numerics.sketches import remove_span
from flobc.numerics.spare_arrays import allocate
from flobc.numerics.thread_pool import spread
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.joint_scoring import encode_loss
from flobc.protocol.messages import Measurement
from flobc.protocol.roles.duty_types import Assess

REFERENCE_EXAMPLES = 512
"""The reference is trained on a new sample of at most this many examples. It limits a pass's cost on a large shard."""
_POOR_LOSS = 0.5
"""A model is poor above this part of a constant answer's loss. Until then, honest steps rarely raise the loss."""

Evaluate = Callable[[bytes, Vector], tuple[Evaluation, float]]

logger = logging.getLogger(__name__)


class _Start(NamedTuple):
    """A block's model of shape (D,) with its digest, its height, and the encoded training settings in force."""

    digest: bytes
    model: Vector
    height: int
    training: str

    @property
    def key(self) -> bytes:
        return self.digest + self.height.to_bytes(8) + self.training.encode()


class References:
    """Trains models on one validator's shard. A round's model is the next parent, so the last results are kept.

    Args:
        engine: Has the models, and holds the directions between their uses.
        learner: Trains on the validator's shard.
        evaluator: Has the part of the shard on which the validator measures losses.
        public: Keeps the sketches of the directions that are not new.
        common_examples: The chain's common examples, which fill the shard's classes, or None.

    Attributes:
        public: The argument of this name.
        data: The examples of the references.
    """

    def __init__(
        self,
        engine: LearningEngine,
        learner: Learner,
        evaluator: Learner,
        public: PublicDirections,
        common_examples: CommonExamples | None = None,
    ) -> None:
        self._engine = engine
        self.public = public
        self.data = ReferenceData(learner, engine.genesis, common_examples)
        self._learner = learner
        self._evaluator = evaluator
        self._common_examples = None if common_examples is None or learner.rows is None else common_examples.examples
        self._sample_size = get_sample_size(engine.genesis)
        self._has_own_loop = learner.workload.has_own_loop

        self._needs_all_steps = False
        self._measures_filled_losses = self.data.has_common_examples

        # Each cache holds two results: one for the parent, and one for the round's model.
        self._directions: ByteBoundedMemo[Direction] = ByteBoundedMemo(2, lambda _: 1)
        self._sketches: ByteBoundedMemo[Vector] = ByteBoundedMemo(2, lambda _: 1)
        self._common_sketches: ByteBoundedMemo[Vector] = ByteBoundedMemo(2, lambda _: 1)
        self._filled_losses: ByteBoundedMemo[float] = ByteBoundedMemo(2, lambda _: 1)
        self._constant_loss: float | None = None

    def build(self, duty: Assess, built: Aggregated, evaluate: Evaluate) -> Reference:
        """Return the reference of a pass, whose model is in ``built``.

        It is the sum of the directions in which training moves the parent and that model. It has no new part if the
        validator does not know all public directions. ``evaluate`` is as in ``assess``.
        """
        parent = _Start(
            duty.parent.model, self._engine.models.get(duty.parent.model), duty.parent.height, duty.training
        )
        new_model = _Start(built.result.model, built.model, duty.scoring.height, duty.training)
        # Older directions are freed before any training.
        self._directions.drop(lambda key: key not in (parent.key, new_model.key))

        new_sketch = self._find_new_part(duty, parent, new_model)

        # Both directions are needed. Training from the parent alone cannot show that an update overshoots. Training
        # from the round's model alone would let attackers choose where it starts: they can reverse the first step of a
        # network, and training then continues in their direction.
        directions = [self._get_direction(parent), self._get_direction(new_model)]

        # For a large model, a direction is the gradient plus its signs. The signs can hide harm that is many times the
        # benefit of an honest update. The gradient alone shows this harm, but once the model is good, it would cost
        # honest non-IID trainers their weight. So the signs are removed only if the round harms a poor model.
        has_signs = any(direction.sign_size for direction in directions)
        if has_signs and self._harms_poor_model(parent, new_model, evaluate):
            directions = [direction.remove_signs() for direction in directions]
        return Reference(directions, self.public.sketcher, new_sketch)

    def _harms_poor_model(self, parent: _Start, new_model: _Start, evaluate: Evaluate) -> bool:
        """Return whether the round's step raises the loss of a parent that is still poor."""
        parent_evaluation, _ = evaluate(parent.digest, parent.model)
        constant_loss = self.get_constant_loss(parent.model, parent_evaluation.loss)
        new_evaluation, _ = evaluate(new_model.digest, new_model.model)

        is_poor = parent_evaluation.loss > _POOR_LOSS * constant_loss
        return is_poor and new_evaluation.loss > parent_evaluation.loss

    def _get_direction(self, start: _Start) -> Direction:
        return self._directions.get(start.key, partial(self._train, start))

    def _get_sketch(self, start: _Start) -> Vector:
        return self._sketches.get(start.key, lambda: sketch_direction(self._get_direction(start), self.public.sketcher))

    def _find_new_part(self, duty: Assess, parent: _Start, new_model: _Start) -> Vector | None:
        """Return the sketch of what is new in the reference, or None if that is not known."""
        known_sketches = self.public.list_known(duty, parent_direction=self._get_sketch(parent))
        if known_sketches is None:
            return None
        if self._common_examples is not None:
            known_sketches += [self._get_common_sketch(self._common_examples, start) for start in (parent, new_model)]

        with np.errstate(all="ignore"):  # the sketch of a diverged model may be infinite, and novelties are then 0
            return remove_span(self._get_sketch(parent) + self._get_sketch(new_model), known_sketches)

    def _get_common_sketch(self, common: Examples, start: _Start) -> Vector:
        """Return the sketch of how training on the common examples alone moves a model.

        The validator needs this sketch even if it refuses the common examples, because any trainer can train on them.
        """

        def compute() -> Vector:
            direction = self._engine.common_directions.get(start.key, partial(self._train_on_common, common, start))
            return sketch_direction(direction, self.public.sketcher)

        return self._common_sketches.get(start.key, compute)

    def list_filled_losses(self, models: Sequence[tuple[bytes, Vector]]) -> list[float]:
        """Return each model's loss on a fixed sample of the shard, filled up with common examples (JOINT-3).

        Args:
            models: Pairs of a digest and a model of shape (D,).

        Returns:
            The losses. There are none if the validator uses no common examples, or once the task has failed on them.
        """
        if not self._measures_filled_losses:
            return []

        try:
            return [self._filled_losses.get(pair[0], partial(self._evaluate_filled, *pair)) for pair in models]
        except TransientError, WorkerDied:
            raise
        except Exception as error:  # a user's task may raise anything; the other losses still count
            # The backstop averages a validator's recent losses, so filled and plain ones must not alternate (JOINT-8).
            self._measures_filled_losses = False
            logger.warning(
                "A validator cannot measure a loss with the agreed class shares, so until it restarts, it judges steps "
                "by its own examples alone: %s",
                error,
            )
            return []

    def _evaluate_filled(self, digest: bytes, model: Vector) -> float:
        sample = self.data.draw(self._count_reference_examples(), seed=0)
        return sample.evaluate(self._engine.models.place(digest, model)).loss

    def _count_reference_examples(self) -> int:
        return min(self._sample_size or REFERENCE_EXAMPLES, REFERENCE_EXAMPLES)

    def get_constant_loss(self, parent: Vector, parent_loss: float) -> float:
        """Return the loss of a constant answer. It is measured once (JOINT-3).

        A network whose trained parameters are all 0 ignores its input. Only the running statistics of ``parent``, of
        shape (D,), are kept. If the task gives no finite loss for it, the first ``parent_loss`` takes its place.
        """
        if self._constant_loss is not None:
            return self._constant_loss

        trained = self._engine.coding.layout.trained
        constant_model = allocate(len(parent), np.float32)
        constant_model[:trained] = 0
        constant_model[trained:] = parent[trained:]
        try:
            with np.errstate(all="ignore"):  # a task may divide by a norm
                loss = self._evaluator.evaluate(constant_model).loss
        except TransientError, WorkerDied:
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

    def _train(self, start: _Start) -> Direction:
        """Return the direction in which a brief training on the validator's examples moves a model.

        If the task's training fails, this returns zeros, which give every update the score 0.
        """
        whole_round = self._get_settings(start)
        seed = derive_seed(0, "reference", (start.digest + start.height.to_bytes(8)).hex())
        try:
            sample = self.data.draw(self._count_reference_examples(), seed)
            return self._engine.hold(self._train_within_budget(start, sample, whole_round, seed))
        except TransientError, WorkerDied:
            raise
        except Exception as error:  # a user's task may raise anything; the losses still count, and the round continues
            logger.warning("A validator cannot train on its shard, so it gives every update the score 0: %s", error)
            return build_zero_direction(self._engine.coding.layout.trained)

    def _train_on_common(self, common: Examples, start: _Start) -> Direction:
        """Return the direction in which a trainer with only the common examples would move a model, or zeros."""
        whole_round = self._get_settings(start)
        seed = derive_seed(0, "common", start.height)

        if whole_round.steps:
            examples_per_round = whole_round.steps * whole_round.batch_size
        else:
            examples_per_round = (whole_round.epochs or 1) * len(common)

        # A validator trains for one epoch, so the examples are repeated about as often as a trainer would see them.
        # All are repeated equally often. Otherwise an update from the neglected examples would count as new.
        repetitions = max(1, min(examples_per_round, REFERENCE_EXAMPLES) // len(common))
        rows = np.tile(np.arange(len(common)), repetitions)

        if whole_round.steps and self._sample_size is None:  # divide this epoch among a trainer's steps
            batch_size = math.ceil(min(len(rows), REFERENCE_EXAMPLES) / whole_round.steps)
            whole_round = replace(whole_round, batch_size=batch_size)

        try:
            return self._train_within_budget(start, self._learner.with_examples(common[rows]), whole_round, seed)
        except TransientError, WorkerDied:
            raise
        except Exception as error:  # a user's task may raise anything for examples of another form
            logger.warning("A validator cannot train on the common examples, so they count as new: %s", error)
            return build_zero_direction(self._engine.coding.layout.trained)

    def _get_settings(self, start: _Start) -> TrainSettings:
        """Return the settings of a trainer's whole round."""
        # The learning rate of a private chain is meant for clipped gradients, and a validator does not clip.
        is_private = self._engine.genesis.params.privacy.noise
        settings = self._learner.workload.default_settings if is_private else decode_train_settings(start.training)

        # The round's schedule applies, but a task does not need the round's number to train a reference.
        return replace(settings.at_round(start.height), round=0)

    def _train_within_budget(self, start: _Start, learner: Learner, whole_round: TrainSettings, seed: int) -> Direction:
        """Return the direction from a training that is as short as this validator's budget requires."""
        settings = learner.workload.shorten_reference(whole_round)
        if learner.rows is not None and (self._sample_size is not None or self._has_own_loop):
            return self._train_once(start, learner.sample(self._count_reference_examples(), seed), settings, seed)
        return self._train_on_shard(start, learner, settings, whole_round, seed)

    def _train_on_shard(
        self, start: _Start, learner: Learner, settings: TrainSettings, whole_round: TrainSettings, seed: int
    ) -> Direction:
        """Return the direction from one training on the shard, or from two if the optimiser is Adam.

        ``settings`` may have fewer steps than a trainer's round. If those steps do not move the model, the training is
        repeated with the settings of the ``whole_round``.
        """
        direction = self._compute_direction(start, learner, settings, seed)
        if settings != whole_round and direction.is_zero:  # a script's warm-up may begin at the rate 0
            return self._compute_direction(start, learner, whole_round, seed)
        if settings.optimizer == "sgd" or self._has_own_loop:
            return direction

        # Adam moves all coordinates about equally far. So it hardly shows harm in the few where the loss is steep,
        # such as a classifier's head. At Adam's learning rate, SGD only adds up gradients, which show it.
        return direction + self._compute_direction(start, learner, _to_plain_sgd(settings), seed)

    def _train_once(self, start: _Start, sample: Learner, settings: TrainSettings, seed: int) -> Direction:
        """Return the direction from a single pass over ``sample``."""
        if self._has_own_loop:
            return self._run_own_loop(start, sample, settings, seed)
        if settings.optimizer == "sgd":
            return self._compute_direction(start, sample, settings, seed)

        # Adam's first step is the sign of the gradient, so one pass gives both parts of the direction.
        return self._compute_direction(start, sample, _to_plain_sgd(settings), seed, adds_signs=True)

    def _run_own_loop(self, start: _Start, sample: Learner, settings: TrainSettings, seed: int) -> Direction:
        """Return the direction from the task's own loop: after one pass, or after all steps if that moves nothing."""
        if not self._needs_all_steps:
            # One pass may be too short for the user's loop. These errors arise if the loop then takes no step, or if
            # its schedule of learning rates needs more steps.
            with suppress(UsageError, ArithmeticError, ValueError):
                direction = self._compute_direction(start, sample, _limit_to_epoch(settings, sample.size), seed)
                if not direction.is_zero:
                    return direction

        direction = self._compute_direction(start, sample, settings, seed)
        if not direction.is_zero and not self._needs_all_steps:
            self._needs_all_steps = True
            logger.warning(
                "The task's loop learns nothing from one pass over %d examples, so a validator takes as many steps as "
                "a trainer; to save time, let the loop step after its last batch, or raise --validation-examples.",
                sample.size,
            )
        return direction

    def _compute_direction(
        self, start: _Start, learner: Learner, settings: TrainSettings, seed: int, *, adds_signs: bool = False
    ) -> Direction:
        """Train a model briefly, and return the direction in which its parameters move, without running statistics."""
        num_parameters = self._engine.coding.layout.trained
        model = self._engine.models.place(start.digest, start.model)
        trained = train_briefly(learner, model, settings, seed)
        origin = model if isinstance(trained, DeviceModel) else start.model
        with spread():
            return find_direction(origin[:num_parameters], trained[:num_parameters], adds_signs=adds_signs)


def _to_plain_sgd(settings: TrainSettings) -> TrainSettings:
    return replace(settings, optimizer="sgd", momentum=0.0, weight_decay=0.0)


def _limit_to_epoch(settings: TrainSettings, examples: int) -> TrainSettings:
    batches = math.ceil(examples / settings.batch_size)
    return replace(settings, steps=min(settings.steps, batches)) if settings.steps else replace(settings, epochs=1)


def assess(
    engine: LearningEngine,
    duty: Assess,
    references: References,
    evaluate: Evaluate,
    cosines: Float64s | None = None,
) -> Measurement:
    """Return what a pass of joint scoring asks of one validator (JOINT-3).

    Args:
        engine: Builds the round's model, and reads the updates.
        duty: The pass, with the round's updates and its parent.
        references: Trains on the validator's shard.
        evaluate: Returns the result and the chain's metric of a model, given with its digest, on the validator's shard.
            It may remember results, because the round's model is the next round's parent.
        cosines: The result of ``engine.updates.compute_cosines`` for the scored updates, if workers have computed it.

    Raises:
        NotFoundError: If a payload, the parent model or one of its moments is not available.
    """
    scoring = duty.scoring
    parent = engine.models.get(duty.parent.model)
    aggregated = engine.build_round(scoring.params, scoring.body, duty.parent, restart=scoring.restart)

    parent_evaluation, _ = evaluate(duty.parent.model, parent)
    # The round's model is evaluated after the constant one, because a Flower server may store the last model that it
    # evaluates.
    constant_loss = references.get_constant_loss(parent, parent_evaluation.loss)
    evaluation, metric = evaluate(aggregated.result.model, aggregated.model)
    filled_losses = references.list_filled_losses(
        [(duty.parent.model, parent), (aggregated.result.model, aggregated.model)]
    )

    if cosines is None and scoring.body.scored:
        cosines = engine.updates.compute_cosines(scoring.scored_headers, references.build(duty, aggregated, evaluate))
    scores, novelties = ((), ()) if cosines is None else _encode_cosines(cosines)

    return Measurement(
        parent=encode_loss(parent_evaluation.loss),
        model=encode_loss(evaluation.loss),
        scores=scores,
        novelties=novelties,
        constant=encode_loss(constant_loss),
        metric=encode_metric(metric),
        filled_losses=tuple(map(encode_loss, filled_losses)),
    )


def _encode_cosines(cosines: Float64s) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """Return the scores of a pass, and the novelties if ``cosines`` has a second column, in 1e-6."""
    scores, *novelties = (tuple(map(_encode_cosine, column)) for column in cosines.T.tolist())
    return scores, novelties[0] if novelties else ()


def train_briefly(learner: Learner, model: Model, settings: TrainSettings, seed: int) -> Model:
    """Return a model after training on a sample of a shard, for at most one epoch.

    A gradient would serve worse. If the data is non-IID, it is dominated by the few directions in which the loss is
    steep, and which the next round corrects anyway. Several steps settle these, and leave what lasts. The
    idea is from FLTrust (Cao, Fang, Liu and Gong, NDSS 2021, arXiv 2012.13995), which trains only the parent.

    Args:
        learner: Trains on at most ``REFERENCE_EXAMPLES`` of its rows.
        model: Where the training starts.
        settings: The training's settings. They are cut to one epoch, unless the task has its own loop.
        seed: Chooses the sample and the order of batches.
    """
    if learner.rows is not None and learner.size > REFERENCE_EXAMPLES:
        drawn_indices = np.random.default_rng(seed).choice(learner.size, REFERENCE_EXAMPLES, replace=False)
        learner = learner.with_examples(learner.rows[np.sort(drawn_indices)])

    # A loop that a person wrote may rely on its number of steps, as a schedule of the learning rate does.
    if not learner.workload.has_own_loop:
        settings = _limit_to_epoch(settings, learner.size)
    return learner.fit(model, settings, seed)


def _encode_cosine(cosine: float) -> int:
    return round(max(-1.0, min(cosine, 1.0)) * SCORE_ONE) if math.isfinite(cosine) else 0
