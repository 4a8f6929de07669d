"""What nodes rely on in every workload and its learners. A framework's tests inherit from ``LearnerContract``."""

import math
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import numpy as np
import pytest

from flobc import run
from flobc.errors import UsageError
from flobc.learning.learners.port import TrainJob
from flobc.learning.privacy.dp_sgd import Mechanism
from flobc.learning.task_api.task import Examples
from flobc.numerics.handles import read_vector
from flobc.preparation.node_learners import open_learners
from tests.support.settings import make_settings

TRAINERS = 2


class LearnerContract:
    """A subclass returns a new workload from ``build_workload``. A round on each of two partitions must teach it."""

    def build_workload(self):
        raise NotImplementedError

    def open(self, workload):
        return open_learners(make_settings(trainers=TRAINERS, validators=TRAINERS), workload)

    @pytest.fixture(scope="class")
    @classmethod
    def learners(cls):
        with closing(cls().build_workload()) as workload:
            yield cls().open(workload)

    @pytest.fixture
    def workload(self, learners):
        return learners.test.workload

    @pytest.fixture
    def first(self, workload):
        vector = workload.initial_vector(1)
        vector.flags.writeable = False  # like a certified model, which all nodes of a process share
        return vector

    @pytest.fixture
    def job(self, workload, first):
        return TrainJob(first, workload.default_settings.at_round(0), seed=1)

    def test_the_first_model_has_the_described_size_and_follows_from_its_seed(self, workload, first):
        workload.model_info().require_vector(first)
        np.testing.assert_array_equal(workload.initial_vector(1), first)

    def test_each_node_has_a_learner_and_further_ones_share_partitions(self, learners, first):
        assert len(learners.trainers) == len(learners.validators) == TRAINERS
        losses = [learners.get_validator(index).evaluate(first).loss for index in range(TRAINERS + 1)]
        assert losses[0] == losses[TRAINERS] != losses[1]

    def test_a_training_lowers_the_loss(self, workload, learners, job):
        results = workload.train(learners.trainers, [job] * TRAINERS)
        for trained in results:
            workload.model_info().require_vector(read_vector(trained.model))
            assert min(trained.examples, trained.steps) >= 1
        assert not np.array_equal(*(read_vector(trained.model) for trained in results)), "each has its own data"

        mean = np.mean([read_vector(trained.model) for trained in results], axis=0)
        assert learners.test.evaluate(mean).loss < learners.test.evaluate(job.start).loss

    def test_a_training_repeats_unless_the_workload_says_otherwise(self, workload, learners, job):
        once, again = (read_vector(workload.train([learners.trainers[0]], [job])[0].model) for _ in range(2))
        assert np.array_equal(once, again) == workload.is_repeatable

    def test_a_validator_trains_a_reference_and_forgets_it(self, workload, learners, job):
        validator = learners.validators[0]
        before = validator.evaluate(job.start)
        reference = validator.fit(job.start, workload.shorten_reference(job.settings), job.seed)
        assert not np.array_equal(read_vector(reference), job.start)
        assert validator.evaluate(job.start).loss == before.loss

    def test_all_ways_to_measure_agree(self, workload, learners, first):
        validator = learners.validators[0]
        evaluation = validator.evaluate(first)
        assert math.isfinite(evaluation.loss)
        assert evaluation.examples > 0

        metric = workload.get_chain_metric()
        others = [validator.evaluate_with_metric(first, metric.name if metric else "accuracy")[0].loss]
        others += [each.loss for each in validator.judge([first, first])] + [validator.measure(first)["loss"]]
        assert others == pytest.approx([evaluation.loss] * 4, rel=1e-5)

    def test_handles_give_the_results_of_arrays(self, workload, learners, job):
        validator = learners.validators[0]
        for handle in (workload.place(job.start), validator.fit(job.start, job.settings, job.seed)):
            if handle is not None:
                np.testing.assert_array_equal(read_vector(handle[1:3]), read_vector(handle)[1:3])
                assert validator.evaluate(handle).loss == validator.evaluate(read_vector(handle)).loss

    def test_threads_may_share_a_learner(self, learners, first):
        models = [first * np.float32(factor) for factor in (1, 2, 3, 1, 2, 3)]
        with ThreadPoolExecutor(3) as threads:
            losses = [each.loss for each in threads.map(learners.validators[0].evaluate, models)]
        assert losses == [learners.validators[0].evaluate(model).loss for model in models]

    def test_only_a_row_task_shows_rows_and_is_sampled(self, workload, learners):
        trainer = learners.trainers[0]
        if workload.row_task is None:
            assert (trainer.rows, learners.shards, trainer.size) == (None, None, 1)
            assert trainer.sample(8) is trainer
        else:
            assert trainer.size == trainer.count_examples() == len(trainer.rows) == learners.shards.count_examples()[0]
            assert 8 <= trainer.sample(8).size <= 16

    def test_what_a_learner_cannot_do_is_refused(self, workload, learners, job):
        trainer = learners.trainers[0]
        if trainer.examples is None:
            with pytest.raises(UsageError, match="reads its data itself"):
                trainer.with_examples(Examples([[0.0]], [0]))

        try:
            workload.require_gradients()
        except UsageError:  # an update without noise must never pass for a private one
            with pytest.raises(UsageError, match="differential privacy"):
                trainer.train_privately(job, Mechanism(1.0, 1.0, TRAINERS), bytes(32))
        else:
            mechanism = Mechanism(1.0, 1.0, TRAINERS)
            one, other = (trainer.train_privately(job, mechanism, bytes([byte]) * 32).model for byte in (0, 1))
            assert not np.array_equal(read_vector(one), read_vector(other))

    def test_a_closed_workload_starts_again(self, workload, learners, job):
        loss = learners.validators[0].evaluate(job.start).loss
        workload.close()
        assert learners.validators[0].evaluate(job.start).loss == loss
        assert not workload.list_problems()
        assert not learners.trainers[0].has_finished

    def test_a_chain_learns_and_verifies(self):
        result = run(task=self.build_workload(), trainers=TRAINERS, validators=1, rounds=2, workers=1)
        result.verify()
        assert result.tests[2].loss < result.tests[0].loss
