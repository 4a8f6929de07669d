"""The computations of a validator: evaluate models, score updates on its private shard, and aggregate updates."""

import logging
import math
from collections import OrderedDict
from collections.abc import Sequence
from contextlib import suppress

import numpy as np

from flobc.errors import NotFoundError, UsageError
from flobc.learning.learners.port import Learner
from flobc.learning.task_api.common_examples import CommonExamples
from flobc.learning.task_api.task import Evaluation, Vector
from flobc.learning.task_api.train_settings import decode_train_settings
from flobc.learning.task_api.validation_budget import get_sample_size
from flobc.node.joint_score_measurement import References, assess
from flobc.node.learning_engine import LearningEngine, encode_metric, to_micros
from flobc.node.memo import ByteBoundedMemo
from flobc.node.novelty import PublicDirections
from flobc.node.plugin_calls import build_train
from flobc.node.seeds import derive_seed
from flobc.numerics.directions import Reference
from flobc.numerics.handles import Model
from flobc.protocol.blocks import Header
from flobc.protocol.chain_metric import NO_METRIC
from flobc.protocol.consensus.state import ClosedRound
from flobc.protocol.messages import BaseReport, Fault, Measurement, RoundResult, UpdateHeader, Vote
from flobc.protocol.roles import validator as rules
from flobc.protocol.roles.duty_types import Assess, BaseEvaluation, EvaluateBase, ScoreUpdate
from flobc.protocol.score_by_loss_or_accuracy import compute_score

MAX_AHEAD = 4096
"""This many evaluations wait for their update. Trainers abandon some updates, so those never arrive."""
KNOWN_MODELS = 16
"""The evaluations of this many models are remembered. A model is evaluated for its block, and twice as a parent."""

logger = logging.getLogger(__name__)


class LocalScorer:
    """A ``Scorer`` in this process.

    Args:
        engine: Decodes and aggregates. All validators of a run in one process share it.
        learner: Has this validator's private data. With a large model, it scores on a sample of that.
        public: This validator's sketches of the chain's models, for the novelties.
        common_examples: The chain's common examples, or None. They serve only the references.

    Attributes:
        refusal: Why this validator does not use the common examples, as a clause, or None.
    """

    max_jobs = 1 << 30
    batch_size = 1

    def __init__(
        self,
        engine: LearningEngine,
        learner: Learner,
        public: PublicDirections,
        common_examples: CommonExamples | None = None,
    ) -> None:
        self._engine = engine
        self._learner = learner
        self._evaluator = learner.sample(get_sample_size(engine.genesis))
        if self._evaluator.size < learner.size:
            logger.info("A validator scores on a sample of %d of its %d examples.", self._evaluator.size, learner.size)
        self._references = References(engine, learner, self._evaluator, public, common_examples)
        self.refusal = self._references.data.refusal

        self._early_results: OrderedDict[bytes, tuple[int, int]] = OrderedDict()
        self._by_model: ByteBoundedMemo[tuple[Evaluation, float]] = ByteBoundedMemo(KNOWN_MODELS, lambda _: 1)
        self._base_results: ByteBoundedMemo[tuple[int, int]] = ByteBoundedMemo(KNOWN_MODELS, lambda _: 1)
        self._metric_failure = ""
        self._has_warned = False

    def evaluate_ahead(self, update: bytes, candidate: Vector) -> None:
        """Evaluate the candidate of an update before this validator receives the update.

        ``score`` uses the result and does not decode the update. So this process must have encoded it.
        """
        self._early_results[update] = self._judge([candidate])[0]
        if len(self._early_results) > MAX_AHEAD:
            self._early_results.popitem(last=False)

    def _judge(self, models: Sequence[Model]) -> list[tuple[int, int]]:
        """Return (loss, accuracy) of each model without its running statistics, in 1e-6 units."""
        return [to_micros(evaluation) for evaluation in self._evaluator.judge(models)]

    def evaluate(self, duty: EvaluateBase) -> BaseEvaluation:
        """Return loss and metric of a certified model."""
        evaluation, metric = self._evaluate_model(duty.model, self._engine.models.get(duty.model))

        # There is no warning for the first model, because a metric may be undefined for an untrained model. A run has
        # already refused a metric that does not fit the data at all.
        has_metric_failed = bool(self._metric_failure) and math.isnan(metric)
        if has_metric_failed and duty.height > 0 and not self._has_warned:
            self._has_warned = True
            logger.warning("A validator reports only the loss of model %d. %s", duty.height, self._metric_failure)

        loss, _ = to_micros(evaluation)
        return BaseEvaluation(duty.model, BaseReport(duty.height, loss, encode_metric(metric)))

    def _evaluate_model(self, digest: bytes, model: Vector) -> tuple[Evaluation, float]:
        """Return the evaluation and the chain's metric of a block's model, from the cache if possible.

        The model is evaluated with its running statistics, because a block must state what users get (JOINT-3). It is
        never evaluated in a batch with others, which rounds differently: a resumed run must find the same loss without
        this cache. The metric is always computed, because the model of a round's last pass becomes the next base, and
        then needs no second evaluation.
        """
        return self._by_model.get(digest, lambda: self._evaluate_with_metric(self._engine.models.place(digest, model)))

    def _evaluate_with_metric(self, model: Model) -> tuple[Evaluation, float]:
        """Return a model's evaluation and the chain's metric. The metric is NaN if there is none, or if it fails."""
        metric = self._engine.genesis.metric
        if metric is not None:
            try:
                return self._evaluator.evaluate_with_metric(model, metric.name)
            except UsageError as error:  # a shard may lack a class that the metric needs, and must still vote
                self._metric_failure = str(error)
        return self._evaluator.evaluate(model), math.nan

    def build_reference(self, duty: Assess) -> Reference:
        """Return the reference with which a pass compares the updates."""
        scoring = duty.scoring
        aggregated = self._engine.build_round(scoring.params, scoring.body, duty.parent, restart=scoring.restart)
        return self._references.build(duty, aggregated, self._evaluate_model)

    def assess(self, duty: Assess, cosines: list[list[float]] | None = None) -> Measurement:
        """Return the measurement for a pass of joint scoring (JOINT-3). Workers may have computed its ``cosines``."""
        with self._engine.assessing:
            if duty.scoring.params.scoring.is_plugin:
                return self._ask_plugin(duty)

            known_cosines = None if cosines is None else np.array(cosines)
            return assess(self._engine, duty, self._references, self._evaluate_model, known_cosines)

    def _ask_plugin(self, duty: Assess) -> Measurement:
        """Return the scores that a user's function gives with this validator's data (JOINT-11)."""
        settings = decode_train_settings(duty.training).at_round(duty.parent.height)
        seed = derive_seed(0, "score", duty.parent.model.hex(), duty.parent.height)

        def evaluate(model: Vector) -> Evaluation:
            return self._evaluator.evaluate(np.array(model, np.float32))

        train = build_train(self._learner, settings, seed)
        examples = self._learner.examples
        scores = self._engine.score_by_plugin(
            duty.scoring.params, duty.scoring.body, duty.parent, examples=examples, evaluate=evaluate, train=train
        )
        # A plug-in gives only scores, so both losses are 0.
        return Measurement(parent=0, model=0, scores=scores)

    def score(self, duties: Sequence[ScoreUpdate], elapsed_ms: int) -> list[Vote | None]:
        """Return a vote for each update, or None if its payload or its base is not available."""
        if duties and duties[0].scoring.mode == "alone":
            return self._score_alone(duties, elapsed_ms)
        return [self._vote_on_faults(duty, elapsed_ms) for duty in duties]

    def _score_alone(self, duties: Sequence[ScoreUpdate], elapsed_ms: int) -> list[Vote | None]:
        """Score each update by evaluating its *candidate*: the base model with only this update applied.

        A faulty update gets a vote that names the fault. An update whose payload or base is missing gets None. All
        candidates are evaluated in one call.
        """
        votes: dict[bytes, Vote] = {}
        loss_and_accuracy: dict[bytes, tuple[int, int]] = {}
        candidates: dict[bytes, Vector] = {}

        # Sort the updates: faulty, already evaluated by ``evaluate_ahead``, or still to be evaluated.
        for duty in duties:
            update = duty.update
            early_result = self._early_results.pop(update, None)
            if duty.exceeds_norm_bound:
                votes[update] = rules.build_fault_vote(update, Fault.NORM_BOUND, elapsed_ms)
            elif early_result is not None:
                loss_and_accuracy[update] = early_result
            else:
                with suppress(NotFoundError):  # the update then gets no vote, and is scored again later
                    checked_payload = self._engine.updates.check(duty.base.model, update, duty.header, duty.recipients)
                    if checked_payload.candidate is None:  # ROUND-8
                        votes[update] = rules.build_fault_vote(update, checked_payload.fault, elapsed_ms)
                    else:
                        candidates[update] = checked_payload.candidate

        if candidates:
            results = self._judge(list(candidates.values()))
            loss_and_accuracy.update(zip(candidates, results, strict=True))

        for duty in duties:
            if duty.update in loss_and_accuracy:
                score = compute_score(
                    duty.scoring, duty.unit_loss, self._evaluate_base(duty), loss_and_accuracy[duty.update]
                )
                votes[duty.update] = rules.build_score_vote(duty.update, score, elapsed_ms)
        return [votes.get(duty.update) for duty in duties]

    def _evaluate_base(self, duty: ScoreUpdate) -> tuple[int, int]:
        """Return the loss and the accuracy (in 1e-6) of an update's base model, with which its candidate is compared.

        The base is measured like a candidate: without running statistics, such as those of batch normalisation.
        """
        engine = self._engine
        base = duty.base
        has_statistics = engine.coding.layout.trained != engine.coding.layout.size
        if duty.scoring.metric == "loss" and not has_statistics:
            return base.report.loss, NO_METRIC

        def judge() -> tuple[int, int]:
            model = engine.models.get(base.model)
            if has_statistics:
                return self._judge([model])[0]
            return to_micros(self._evaluate_model(base.model, model)[0])

        loss, accuracy = self._base_results.get(base.model, judge)
        if duty.scoring.metric == "accuracy" and accuracy == NO_METRIC:
            raise UsageError("The task has no accuracy by which to score updates; use --scoring alone:metric=loss.")
        return loss, accuracy

    def _vote_on_faults(self, duty: ScoreUpdate, elapsed_ms: int) -> Vote | None:
        """Vote only on whether an update has an objective fault (ROUND-8)."""
        try:
            fault = self._engine.updates.find_fault(duty.update, duty.header, duty.recipients)
        except NotFoundError:
            return None

        if fault is Fault.NONE:
            return rules.build_score_vote(duty.update, 0, elapsed_ms)  # the score 0 only says that there is no fault
        return rules.build_fault_vote(duty.update, fault, elapsed_ms)

    def read_boxes(self, headers: Sequence[UpdateHeader]) -> list[bytes]:
        """Return the first chunk of each masked update (MASK-7)."""
        return [self._engine.updates.read_boxes(header) for header in headers]

    def aggregate(self, closed: ClosedRound, parent: Header) -> RoundResult:
        """Aggregate a closed round onto its parent block, store model and moments, and return the result (AGG)."""
        return self._engine.aggregate(closed, parent)
