"""A validator's duties, divided among its worker processes.

Theory of operation: for a round's model, each worker adds the updates of its own trainers, and later compares them with
the reference. The first worker does all that needs the whole model. It can also read every update from the disk, which
it does for rules that compare updates.
"""

import logging
from collections.abc import Callable, Sequence
from dataclasses import replace

from flobc.adapters.prometheus import Metrics
from flobc.chain.liar_tolerance import describe_unused
from flobc.errors import TransientError
from flobc.host.process_pool import PoolFactory
from flobc.learning.task_api.trigger_results import TriggerResult
from flobc.protocol.blocks import EMPTY_BODY, Header
from flobc.protocol.consensus.ballots import MAX_LIST_LENGTH
from flobc.protocol.consensus.state import ClosedRound
from flobc.protocol.genesis import Genesis
from flobc.protocol.messages import Measurement, RoundResult, UpdateHeader, Vote
from flobc.protocol.params import RULES
from flobc.protocol.roles.duty_types import Assess, BaseEvaluation, EvaluateBase, ScoreUpdate
from flobc.protocol.score_by_loss_or_accuracy import LOSS_LIMIT
from flobc.runtime.problems import ProblemFile
from flobc.runtime.settings import ValidatorSettings
from flobc_validator import worker_jobs
from flobc_validator.scoring_pool import ScoringPool
from flobc_validator.vector_keeper import VectorKeeper
from flobc_validator.worker_jobs import RETRY_S, NoLoss, RoundInputs

BATCH_SIZE = 8
"""Limit for the number of updates that are scored together.

Larger batches would delay votes, and other validators wait for them.
"""
CHECKED_NUMBERS = 1 << 22
"""Unless updates are scored alone, a job only checks them. It then takes more, up to this many numbers together.

Passing a job to a worker costs as much as checking several small updates.
"""
FEWEST_DIVIDED = 16
"""Workers add their own updates if each has this many. Peaks, sums and directions are as large as that many updates."""
LARGEST_DIVIDED = 1 << 22
"""A model with more numbers has enough chunks for the threads of one worker, and its sums would take much memory."""

logger = logging.getLogger(__name__)


class ScoringProcesses:
    """A ``Scorer`` that uses worker processes.

    Args:
        settings: Say how many workers to start, and where they find the shard and the stores.
        genesis: The chain, which names the task.
        metrics: Records how long each job takes.
        pools: Builds the workers. By default, each is a new interpreter.
        problems: Receives why the common examples are not used.
        on_nonfinite_loss: Called with the cause when the validator's shard no longer gives a finite loss, and with
            None when it does again. It runs on a worker thread.

    Attributes:
        pool: The workers.
        vectors: Keeps the vectors that they compute.
    """

    def __init__(
        self,
        settings: ValidatorSettings,
        genesis: Genesis,
        metrics: Metrics,
        pools: PoolFactory | None = None,
        *,
        problems: ProblemFile | None = None,
        on_nonfinite_loss: Callable[[str | None], None] = lambda _: None,
    ) -> None:
        self._settings = settings
        self._genesis = genesis
        self._metrics = metrics
        self._problems = problems or ProblemFile()
        self._on_nonfinite_loss = on_nonfinite_loss
        self.pool = ScoringPool(settings, genesis, metrics, pools or PoolFactory())
        self.vectors = VectorKeeper(settings.data, genesis, self.pool)

        self._has_triggers: bool | None = None
        self._has_nonfinite_loss: bool | None = False

        checked_updates = 0 if genesis.params.scoring.mode == "alone" else CHECKED_NUMBERS // genesis.model.size
        self.batch_size = settings.scorers * max(BATCH_SIZE, min(checked_updates, MAX_LIST_LENGTH))
        self.max_jobs = settings.scorers + 1

    def prepare(self) -> int:
        """Wait until the workers have loaded task and shard, and return the ``steps_per_model`` of the codec.

        This also reports whether the validator uses the chain's common examples.

        Raises:
            UsageError: If a worker cannot start.
        """
        self._has_triggers, steps_per_model, why_unused = self.pool.call_all(worker_jobs.prepare)[0]
        self._report_common_examples(why_unused)
        return steps_per_model

    def _report_common_examples(self, why_unused: str | None) -> None:
        """Report why the validator does not use the common examples, or that it does."""
        self._metrics.set("flobc_common_examples_unused", why_unused is not None)
        # A task's error may have several lines.
        warnings = [] if why_unused is None else [" ".join(describe_unused(why_unused).split())]
        for warning in warnings:
            logger.warning("This validator %s", warning)
        self._problems.report("common-examples-unused", warnings)

    def evaluate(self, duty: EvaluateBase) -> BaseEvaluation:
        """Return loss and metric of a certified model.

        Raises:
            NotFoundError: If no node has the model at the moment.
            TransientError: If the worker has ended, or the shard gives no loss.
        """
        self.vectors.catch_up()
        try:
            evaluation = self.pool.call(worker_jobs.evaluate, duty)
        except NoLoss as error:
            self._has_nonfinite_loss = None  # makes the next evaluation call ``on_nonfinite_loss``
            self._on_nonfinite_loss(f"it cannot score updates on its shard: {error}")
            raise TransientError(f"The shard gives no loss: {error}", RETRY_S) from error

        is_nonfinite = evaluation.report.loss >= LOSS_LIMIT
        if is_nonfinite != self._has_nonfinite_loss:
            cause = self.pool.call(worker_jobs.explain) if is_nonfinite else None
            # Set after the call, so that the next evaluation repeats a failed call.
            self._has_nonfinite_loss = is_nonfinite
            self._on_nonfinite_loss(cause)
        return evaluation

    def score(self, duties: Sequence[ScoreUpdate], elapsed_ms: int) -> list[Vote | None]:
        """Return a vote for each update, or None if the model or payload is missing.

        Raises:
            TransientError: If a worker has ended or cannot continue now.
        """
        self.vectors.on_scoring([duty.update for duty in duties])
        return self.pool.map(worker_jobs.score, duties, [duty.header for duty in duties], elapsed_ms)

    def assess(self, duty: Assess) -> Measurement:
        """Return the measurement for a pass of joint scoring.

        Raises:
            NotFoundError: If no node has a payload, the parent model or one of its moments at the moment.
            TransientError: If a worker has ended or cannot continue now.
        """
        self.vectors.catch_up()

        # The votes are removed before the duty is sent to the workers, which do not need them. There is one vote for
        # each pair of a trainer and a validator.
        scoring = replace(duty.scoring, updates=EMPTY_BODY, body=replace(duty.scoring.body, votes=()))
        duty = replace(duty, scoring=scoring)

        headers = scoring.scored_headers
        cosines = None  # the first worker then computes all cosines itself
        if self._is_worth_dividing(len(headers)) and not scoring.params.scoring.is_plugin:
            self._add_in_parts(RoundInputs(scoring.params, scoring.body, duty.parent, scoring.restart))
            reference = self.pool.call(worker_jobs.build_reference, duty)
            cosines = self.pool.map(worker_jobs.compare, headers, headers, reference)
        return self.pool.call(worker_jobs.assess, duty, cosines)

    def read_boxes(self, headers: Sequence[UpdateHeader]) -> list[bytes]:
        """Return the first chunk of each masked update.

        Raises:
            NotFoundError: If no node has one of the payloads.
            TransientError: If the worker has ended or cannot continue now.
        """
        return self.pool.call(worker_jobs.read_boxes, tuple(headers))

    def aggregate(self, closed: ClosedRound, parent: Header) -> RoundResult:
        """Aggregate a closed round, store its step, and make sure that its vectors survive a power failure.

        Raises:
            NotFoundError: If no node has a payload, the parent model or one of its moments at the moment.
            TransientError: If a worker has ended or cannot continue now, or the disk does not take the updates.
        """
        self.vectors.catch_up()

        is_plugin = closed.params.aggregation.rule not in RULES  # only a plug-in reads the votes
        body = replace(closed.body, votes=closed.body.votes if is_plugin else (), passes=())
        if self._is_worth_dividing(len(body.decisions)):
            self._add_in_parts(RoundInputs(closed.params, body, parent, closed.template.restart))
        result = self.pool.call(worker_jobs.aggregate, ClosedRound(closed.params, closed.template, body), parent)
        self.vectors.on_aggregated(result.model, body.updates)
        return result

    def _is_worth_dividing(self, updates: int) -> bool:
        """Return whether it pays to let all workers add and compare this many updates."""
        num_workers = self._settings.scorers
        has_enough_updates = num_workers <= updates // FEWEST_DIVIDED
        return num_workers > 1 and has_enough_updates and self._genesis.model.size <= LARGEST_DIVIDED

    def _add_in_parts(self, round_inputs: RoundInputs) -> None:
        """Compute the round's weighted sum on all workers, and leave the round's model in the first worker's cache.

        Each worker adds the updates of its own trainers. Nothing happens if the aggregation rule is not a sum, or if
        the first worker has the model already.
        """
        summands = self.pool.call(worker_jobs.list_summands, round_inputs)
        if not summands:
            return

        positions_by_worker = self.pool.divide([summand.header for summand in summands])
        summands_by_worker = {
            worker: [summands[position] for position in positions] for worker, positions in positions_by_worker.items()
        }

        # To add exactly, each worker first needs the peaks of all workers: the largest magnitude of each coordinate.
        peaks = self.pool.call_each(
            worker_jobs.find_peaks, {worker: (part,) for worker, part in summands_by_worker.items()}
        )
        sums = self.pool.call_each(
            worker_jobs.add, {worker: (part, peaks) for worker, part in summands_by_worker.items()}
        )
        self.pool.call(worker_jobs.combine, round_inputs, peaks, sums)

    def measure_triggers(self, model: bytes) -> list[TriggerResult]:
        """Return what this validator's triggers do to the certified model with this digest.

        Raises:
            FlobcError: If the model is not available, or the worker fails.
        """
        if self._has_triggers is None:
            self.prepare()
        if not self._has_triggers:
            return []

        self.vectors.catch_up()
        return self.pool.call(worker_jobs.measure_triggers, model)

    def close(self) -> None:
        """Kill the workers, and stop writing."""
        self.pool.close()
        self.vectors.close()
