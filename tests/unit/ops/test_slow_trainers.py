"""A slow trainer of an experiment takes the same steps at the same times as a slow machine would."""

import math
from dataclasses import dataclass, field, replace

import pytest

import flobc
from flobc.learning.task_api.stopping import StopSignal
from flobc.learning.task_api.task import Examples, TrainResult, TrainSettings, Vector
from flobc.learning.tasks import get_task, synthetic
from flobc.node.local_update import TrainedUpdate, UpdateCoding, train_updates
from flobc.node.trainer import UpdateMaker
from flobc_trainer import experimental
from flobc_trainer.experimental import SlowMaker
from tests.support.learners import bind
from tests.unit.node.test_training import BASE, PREPARED, TRAINING, Halving

EXAMPLES = TRAINING.learner.examples

FACTOR = 3
STEPS = 10


@dataclass
class Clock:
    """Stands in for the module ``time``. A block arrives at ``block_s``, and sets the signal."""

    now_s: float = 0
    block_s: float = math.inf
    signal: StopSignal = field(default_factory=StopSignal)

    def monotonic(self) -> float:
        return self.now_s

    def sleep(self, duration_s: float) -> None:
        self.now_s += duration_s
        if self.now_s >= self.block_s:
            self.signal.set()


@dataclass
class Stepping(Halving):
    """Each step takes a second. After each ``asks_every`` steps, the task asks whether it should stop."""

    clock: Clock
    asks_every: float = 1

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        for step in range(1, STEPS + 1):
            self.clock.sleep(1)
            if step % self.asks_every == 0 and flobc.should_stop(step):
                break
        return TrainResult(vector / 2, len(examples), 0.0, step)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(experimental, "time", clock)
    monkeypatch.setattr(synthetic, "time", clock)
    return clock


def train_slowly(task: object, clock: Clock, trainers: int = 1) -> TrainedUpdate:
    maker = SlowMaker(UpdateMaker(), FACTOR, clock.sleep)
    trainings = [
        maker.prepare(replace(TRAINING, learner=bind(task, EXAMPLES), stop=clock.signal)) for _ in range(trainers)
    ]
    return train_updates(UpdateCoding(PREPARED.genesis), BASE, BASE, trainings)[0]


@pytest.mark.parametrize("trainers", [1, 2])
@pytest.mark.parametrize("asks_every", [1, 4, STEPS, math.inf])
def test_a_training_takes_the_factor_times_as_long(clock: Clock, asks_every: float, trainers: int) -> None:
    trained = train_slowly(Stepping(clock, asks_every), clock, trainers)

    assert trained.update is not None
    assert clock.now_s == pytest.approx(FACTOR * STEPS * trainers)


@pytest.mark.parametrize("asks_every", [1, STEPS])
def test_waits_that_last_too_long_do_not_add_up(clock: Clock, asks_every: int) -> None:
    excess_s = 5
    maker = SlowMaker(UpdateMaker(), FACTOR, wait=lambda duration_s: clock.sleep(duration_s + excess_s))

    training = replace(TRAINING, learner=bind(Stepping(clock, asks_every), EXAMPLES))
    train_updates(UpdateCoding(PREPARED.genesis), BASE, BASE, [maker.prepare(training)])

    assert FACTOR * STEPS <= clock.now_s <= FACTOR * STEPS + excess_s


def test_the_synthetic_task_does_not_make_up_for_the_waits(clock: Clock) -> None:
    train_slowly(get_task("synthetic:parameters=1000,training_ms=2000"), clock)

    assert clock.now_s == pytest.approx(FACTOR * 2)


def test_a_block_stops_the_training_after_its_current_slow_step(clock: Clock) -> None:
    clock.block_s = 7.5

    trained = train_slowly(Stepping(clock), clock)

    assert (trained.is_stopped, trained.steps, clock.now_s) == (True, 3, 9)


def test_a_block_also_ends_the_wait_for_steps_that_were_reported_at_once(clock: Clock) -> None:
    clock.block_s = 15.5

    trained = train_slowly(Stepping(clock, asks_every=STEPS), clock)

    assert (trained.is_stopped, clock.now_s) == (True, 16)
