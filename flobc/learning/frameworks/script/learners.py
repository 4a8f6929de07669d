"""The learners of a script. A trainer's script that reaches its regular end is finished, and never starts again."""

import logging
import math
from collections.abc import Sequence
from typing import override

import numpy as np

from flobc.errors import NotFoundError, UsageError
from flobc.learning.frameworks.script.launching import Run
from flobc.learning.frameworks.script.messages import Request
from flobc.learning.frameworks.script.process import LoopFinishedError
from flobc.learning.frameworks.script.runs import ScriptRuns
from flobc.learning.learners.port import Learner, Trained, TrainJob, Workload
from flobc.learning.task_api.model_constants import SAME_CLOCK
from flobc.learning.task_api.stopping import get_max_steps, should_stop
from flobc.learning.task_api.task import Evaluation, Vector
from flobc.learning.task_api.train_settings import TrainSettings
from flobc.numerics.handles import Model, read_vector
from flobc.protocol.chain_metric import ACCURACY

logger = logging.getLogger(__name__)

_RATE_FACTOR = 1.5
"""Sites whose learning rates differ by more follow other schedules. Epochs of nearly equal length stay below it."""


class ScriptValidator(Learner):
    """Measures models, and trains references, in the validators' scripts of ``sites``.

    A validator has one site. The test has all, which count by their examples.
    """

    def __init__(self, workload: Workload, runs: ScriptRuns, sites: Sequence[int]) -> None:
        super().__init__(workload)
        self.runs = runs
        self._sites = sites

    @override
    def train(self, job: TrainJob) -> Trained:
        (site,) = self._sites
        run = self.runs.get_run("validator", site)
        with run.lock:
            trained = self.runs.train_reference(run, read_vector(job.start), _get_steps(job, run))
        return Trained(trained, max(1, run.examples), math.nan)

    @override
    def evaluate(self, model: Model) -> Evaluation:
        return self.evaluate_with_metric(model, ACCURACY.name)[0]

    @override
    def evaluate_with_metric(self, model: Model, name: str) -> tuple[Evaluation, float]:
        vector = read_vector(model)
        replies = [self.runs.evaluate(self.runs.get_run("validator", site), vector) for site in self._sites]

        example_counts = [reply.examples for reply in replies]
        values_by_site = [
            [reply.figures.get(key, math.nan) for key in ("loss", ACCURACY.name, name)] for reply in replies
        ]
        loss, accuracy, metric = np.average(values_by_site, axis=0, weights=example_counts).tolist()
        return Evaluation(loss, accuracy, sum(example_counts)), metric

    @override
    def measure(self, model: Model) -> dict[str, float]:
        name = (self.runs.describe().metric or ACCURACY).name
        evaluation, metric = self.evaluate_with_metric(model, name)

        results = {"loss": evaluation.loss}
        if not math.isnan(metric):
            results[name] = metric
        return results


class ScriptTrainer(ScriptValidator):
    """Lets the trainer's script of one site take its next steps. It draws its own random numbers, and shows no loss.

    It evaluates in the site's validator script, because callbacks in its own would notice the evaluation.
    """

    @property
    def _run(self) -> Run:
        return self.runs.get_run("trainer", self._sites[0])

    @property
    @override
    def has_finished(self) -> bool:
        return self._run.is_finished

    @override
    def count_examples(self) -> int:
        return self.runs.start_and_describe(self._run).examples

    @override
    def train(self, job: TrainJob) -> Trained:
        run = self._run
        settings = job.settings
        steps = _get_steps(job, run)
        if run.newest_round == 0 and settings.round > settings.first_round:
            logger.warning(
                "%s begins in round %d, with a new optimizer and schedule unless it resumes from its own checkpoint.",
                run.name,
                settings.round,
            )

        run.newest_round = settings.round  # before the lock, so that a call which still waits for it sees this round
        with run.lock:
            # Skip a round that ended while this call waited for the lock. Training for it would only use up steps of
            # the script's schedule.
            if not run.is_finished and settings.round >= run.newest_round:
                try:
                    return self._train_round(run, read_vector(job.start), steps)
                except LoopFinishedError:
                    self._note_finish(run, settings)
        raise NotFoundError(f"{run.name} has no update for round {settings.round}.")

    def _train_round(self, run: Run, vector: Vector, steps: int) -> Trained:
        """Let a trainer's script take a round's steps from ``vector``, or fewer if the training is stopped.

        If the weights are then not finite, the script repeats the round once with a reset optimizer.
        """
        round_number = run.newest_round
        steps = min(steps, max(1, get_max_steps()))
        trained_vector, reply = self.runs.take_steps(run, Request(action="train", steps=steps), vector)
        if not should_stop(reply.steps):
            run.rate = (round_number, reply.learning_rate)
            self._compare_rates(round_number)
        if np.isfinite(trained_vector).all():
            return Trained(trained_vector, max(1, run.examples), math.nan, reply.steps)

        logger.warning(
            "In round %d, a step of %s gave weights that are not finite (NaN or infinity). It repeats the round with "
            "its next batches and a reset optimizer; check its data for missing values, and its learning rate.",
            round_number,
            run.name,
        )
        trained_vector, reply = self.runs.take_steps(run, Request(action="recover", steps=steps), vector)
        return Trained(trained_vector, max(1, run.examples), math.nan, reply.steps)

    def _note_finish(self, run: Run, settings: TrainSettings) -> None:
        """Mark a trainer whose loop has ended as finished, and warn that it sends no more updates.

        Raise UsageError instead if the loop was too short for even the first round.
        """
        if run.rate is None and settings.round <= settings.first_round:
            raise UsageError(
                f"The loop of {run.name} ended before the federated optimizer had taken the round's "
                f"{settings.steps} steps; give it more epochs, remove its old checkpoint, or lower --steps."
            )

        run.is_finished = True
        # A script that took no steps has resumed from a checkpoint at its end, so the length of its loop is unknown.
        self.runs.loop_steps[run.index] = run.steps or math.inf
        run.problem = ""
        logger.warning(
            "%s has finished its loop, so it sends no update from round %d on, and its site only validates. If other "
            "sites continue, the model may forget its data; %s.",
            run.name,
            settings.round,
            SAME_CLOCK,
        )

    def _compare_rates(self, round_number: int) -> None:
        """Log the learning rates in a round, and warn once if the sites' schedules have drifted apart."""
        rates = {}
        for run in self.runs.list_runs():
            if run.rate is not None and run.rate[0] == round_number:
                rates[run.index] = run.rate[1]
        rate_list = ", ".join(f"{rate:.3g} on shard {index}" for index, rate in sorted(rates.items()))
        logger.info("learning rate in round %d: %s", round_number, rate_list)

        if max(rates.values()) > _RATE_FACTOR * min(rates.values()) and not self.runs.has_warned_of_rates:
            self.runs.has_warned_of_rates = True
            logger.warning(
                "The sites' learning rates differ in round %d (%s); %s.", round_number, rate_list, SAME_CLOCK
            )


def _get_steps(job: TrainJob, run: Run) -> int:
    if job.settings.steps is None:
        raise UsageError(f"FLoBC does not know the epochs of {run.name}; give the length of a round as --steps.")
    return job.settings.steps
