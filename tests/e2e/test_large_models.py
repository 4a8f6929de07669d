"""What a large model costs: a validator's work (JOINT-3), the copies in memory, and the limit on its size."""

import tracemalloc
from collections import Counter
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest

from flobc import Evaluation, Examples, ModelInfo, Splits, TensorInfo, TrainResult, TrainSettings, run
from flobc.chain.round_observers import Observer
from flobc.errors import UsageError
from flobc.learning.frameworks.script.workload import ScriptWorkload
from flobc.learning.learners.task_adapter import TaskWorkload, as_workload
from flobc.node.local_update import UpdateCoding, make_update
from flobc.preparation.genesis_builder import prepare_chain
from flobc.preparation.resolve import resolve
from flobc.research.simulation.runner import run_chain


class Counting:
    """Moves its weights towards 0, and counts the validation examples that it computes."""

    name = "counting"

    def __init__(self, settings, frozen=10**7, trained=4, *, has_own_loop=False, fewest_steps=0):
        self.default_settings = settings
        self.has_own_loop = has_own_loop
        self.fewest_steps = fewest_steps
        self.sizes = SimpleNamespace(frozen=frozen, trained=trained)
        self.trainings = Counter()
        self.evaluations = set()

    def model_info(self):
        base = TensorInfo("base", (self.sizes.frozen,), "float32", "frozen", bytes(32))
        return ModelInfo((TensorInfo("weights", (self.sizes.trained,), "float32", "train"), base))

    def initial_vector(self, seed):
        assert self.sizes.trained == 4
        return np.ones(4, np.float32)

    def load(self, source):
        return Splits(*(Examples(np.full(300, part), np.arange(300) % 2) for part in range(3)))

    def train(self, vector, examples, settings, seed):
        if examples.features[0] == 1:
            self.trainings[settings.steps * 8 if settings.steps else settings.epochs * len(examples)] += 1
        return TrainResult(vector if (settings.steps or 0) < self.fewest_steps else vector * 0.9, len(examples), 0.0)

    def evaluate(self, vector, examples):
        if examples.features[0] == 1:
            self.evaluations.add(len(examples))
        return Evaluation(float(vector @ vector), np.nan, len(examples))


class Notes(Observer):
    def on_data(self, notes):
        self.text = " ".join(notes)


def train(task, **given):
    settings, _ = resolve({"trainers": 2, "validators": 1, "rounds": 2, "workers": 1, **given}, as_workload(task))
    notes = Notes()
    result = run_chain(settings, as_workload(task), is_task_named=False, observer=notes)
    assert all(decision.score > 0 for block in result.blocks for decision in block.body.decisions)
    return notes.text


def adam(**length):
    return TrainSettings(optimizer="adam", batch_size=8, **length)


@pytest.mark.parametrize("has_own_loop", [False, True])
@pytest.mark.parametrize(
    ("settings", "given", "size"),
    [
        (adam(steps=80), {}, 80),
        (adam(steps=800), {}, 128),
        (adam(steps=10), {}, 24),
        (adam(epochs=3), {}, 64),
        (adam(steps=80), {"validation_examples": 200}, 200),
    ],
)
def test_a_validator_passes_once_over_a_sample_for_each_model(settings, given, size, has_own_loop):
    task = Counting(settings, has_own_loop=has_own_loop)
    assert f"a sample of {size} " in train(task, **given)
    assert (task.trainings, task.evaluations) == ({size: 3}, {size})


def test_a_small_model_has_no_budget():
    task = Counting(adam(), frozen=1000)
    assert "sample" not in train(task)
    assert (task.trainings, task.evaluations) == ({300: 6}, {300})


def test_the_own_loop_of_a_small_model_takes_one_pass_in_a_long_round():
    """JOINT-3."""
    task = Counting(adam(steps=800), frozen=1000, has_own_loop=True)
    train(task)
    assert task.trainings == {304: 3}  # the whole shard, in batches of 8


def test_a_loop_that_accumulates_more_batches_than_the_sample_has_still_scores(caplog):
    task = Counting(adam(steps=16), has_own_loop=True, fewest_steps=8)
    train(task)
    assert task.trainings == {24: 1, 128: 3}
    assert caplog.text.count("as many steps as a trainer") == 1


class HiddenHarm(Counting):
    """Its loss is linear, and steep in the first weight. Trainers raise that one, and lower the others by more."""

    GRADIENT = np.array([1, 0.01, 0.01, 0.01], np.float32)
    UPDATE = np.array([0.01, -0.03, -0.03, -0.03], np.float32)

    def __init__(self, first_weight):
        super().__init__(adam(steps=10))
        self.first_weight = first_weight

    def initial_vector(self, seed):
        return np.array([self.first_weight, 0, 0, 0], np.float32)

    def train(self, vector, examples, settings, seed):
        change = -0.01 * self.GRADIENT if examples.features[0] == 1 else self.UPDATE
        return TrainResult(vector + change, len(examples), 0.0)

    def evaluate(self, vector, examples):
        return Evaluation(1 + float(vector @ self.GRADIENT), np.nan, len(examples))


@pytest.mark.parametrize(("first_weight", "sign"), [(-0.1, -1), (-0.6, 1)], ids=["poor", "good"])
def test_the_signs_of_the_gradient_hide_no_step_that_harms_a_poor_model(first_weight, sign):
    """JOINT-3: a constant answer has the loss 1."""
    result = run(task=HiddenHarm(first_weight), trainers=2, validators=1, rounds=1, workers=1, codec="float32")
    (block,) = result.blocks
    assert [np.sign(decision.score) for decision in block.body.decisions] == [sign, sign]


class Partitioned(Counting):
    def load_partitions(self, source, partitions):
        return self.load(source)


def test_a_task_that_divides_its_data_has_no_budget():
    """JOINT-3."""
    task = Partitioned(adam(steps=20), has_own_loop=True)
    assert "sample" not in train(task)
    assert task.trainings == {160: 3}


class ScriptLike(TaskWorkload):
    shorten_reference = ScriptWorkload.shorten_reference


@pytest.mark.parametrize(
    ("given", "steps"),
    [
        ({}, 4),
        ({"steps": 5}, 2),
        ({"steps": 47}, 5),
        ({"steps": 800}, 16),
        ({"validation_examples": 73}, 10),
        ({"validation_examples": 800}, 20),
    ],
)
def test_a_validators_script_takes_fewer_steps_also_with_a_small_model(given, steps):
    """JOINT-3."""
    task = Partitioned(adam(steps=20), frozen=1, has_own_loop=True)
    train(ScriptLike(task), **given)
    assert task.trainings == {8 * steps: 3}


def test_only_trained_weights_count_for_the_limit(tmp_path):
    train(Counting(adam(), frozen=2**31))
    with pytest.raises(UsageError, match=r"limit is 1,073,741,824 \(4 GiB"):
        run(task=Counting(adam(), trained=2**30 + 1), directory=tmp_path / "run")
    assert not (tmp_path / "run").exists()


@pytest.mark.slow
def test_a_run_allocates_five_copies_of_a_large_model(tmp_path):
    """Python and its libraries add 2.4 copies of this model, so another one would break the stated 8."""
    size = 25_600_000
    options = {"trainers": 2, "validators": 2, "rounds": 2, "workers": 1}
    run(task="synthetic:parameters=600000", directory=tmp_path / "kernels", **options)
    tracemalloc.start()
    try:
        run(task=f"synthetic:parameters={size}", directory=tmp_path / "run", **options)
        assert tracemalloc.get_traced_memory()[1] / (4 * size) < 5.5
    finally:
        tracemalloc.stop()


def test_a_trainer_encodes_without_a_copy_of_its_residual():
    """Each worker thread would need it, which the run with one worker does not show."""
    settings, task = resolve({"task": "synthetic:parameters=600000"})
    chain = prepare_chain(settings, as_workload(task))
    base = chain.initial_model
    residual = np.zeros_like(base)
    encode = partial(make_update, UpdateCoding(chain.genesis), base, base * 0.9, base, residual, candidate=None)
    assert encode().residual is residual
    residual.flags.writeable = False
    assert not np.shares_memory(encode().residual, residual)
