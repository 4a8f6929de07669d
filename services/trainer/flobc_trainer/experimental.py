"""The program for trainers that attack or are slow: the trainer service inside a wrapper.

``flobc up`` and the chart start it in place of ``flobc_trainer``, so the service itself contains no attack.
"""

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from functools import partial

from flobc.config.attack_notation import AttackSpec, parse_slowdown
from flobc.learning.frameworks.pytorch.device import wait_for_gpu
from flobc.learning.task_api.task import Vector
from flobc.node.local_update import TrainedUpdate, Training
from flobc.node.trainer import TrainerContext, TrainerSpec, UpdateMaker, WrapTrainer
from flobc.numerics.codecs.chunking import EncodedUpdate
from flobc.preparation.node_learners import open_trainers
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.messages import UpdateHeader
from flobc.protocol.roles.duty_types import Train
from flobc.research.attacks.attacker_builder import build_attacker, fit_attack
from flobc.research.attacks.registry import parse_service_attack
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.settings import ExperimentSettings
from flobc_trainer.__main__ import run_program
from flobc_trainer.service import run_trainer


@dataclass
class StepDelay:
    """Waits after each step of one training, until the step has taken ``factor`` times as long.

    One wait at the end would not do: a training that a block stops would have taken its steps at full speed. That
    remains so for a script, which takes its steps in another process and reports them all at the end.
    """

    factor: float
    wait: Callable[[float], object]
    is_stopped: Callable[[], bool]
    _steps: int = 0
    _resumed_s: float | None = None
    _overslept_s: float = 0

    def on_steps(self, steps: int) -> None:
        """Wait for the steps since the last call. The first call only starts the clock."""
        wait_for_gpu()  # or it would compute during the wait

        if self._resumed_s is not None:
            new_steps = max(1, steps - self._steps)
            self._delay(new_steps, step_s=(time.monotonic() - self._resumed_s) / new_steps)

        self._steps = steps
        self._resumed_s = time.monotonic()

    def _delay(self, steps: int, step_s: float) -> None:
        """Wait for these steps, or until the one in which the training is stopped has ended."""
        # A wait lasts a little too long, which would add up over many short steps.
        due_s = time.monotonic() - self._overslept_s
        for _ in range(steps):
            due_s += (self.factor - 1) * step_s
            if (left_s := due_s - time.monotonic()) > 0:
                self.wait(left_s)
            if self.is_stopped():
                break

        self._overslept_s = max(0, time.monotonic() - due_s)


@dataclass(frozen=True)
class SlowMaker(UpdateMaker):
    """Makes the updates of ``inner``, but each training takes ``factor`` times as long.

    It waits on the training's worker, so the service behaves and measures itself as on a slow machine. ``wait`` takes
    seconds, and may return early when the service stops.
    """

    inner: UpdateMaker
    factor: float
    wait: Callable[[float], object]

    def make(self, duty: Train, training: Training, base: Vector, trained: TrainedUpdate) -> EncodedUpdate | None:
        """Return the update that ``inner`` makes."""
        return self.inner.make(duty, training, base, trained)

    def takes_part(self) -> bool:
        """Return whether ``inner`` trains at all."""
        return self.inner.takes_part()

    def prepare(self, training: Training) -> Training:
        """Return the training that ``inner`` runs, with slower steps."""
        delay = StepDelay(self.factor, self.wait, training.is_stopped)
        return replace(self.inner.prepare(training), on_steps=delay.on_steps)

    def count_examples(self, examples: int) -> int:
        """Return the number of examples that ``inner`` claims."""
        return self.inner.count_examples(examples)

    def releases(self, header: UpdateHeader, state: ChainState) -> bool:
        """Return whether ``inner`` publishes a signed update now."""
        return self.inner.releases(header, state)


def build_wrapper(settings: ExperimentSettings, wait: Callable[[float], object]) -> WrapTrainer:
    """Return the function that gives a trainer of this process its attack and its slowdown.

    Args:
        settings: The process's settings.
        wait: Called on a worker with the seconds for which a slow trainer waits.

    Raises:
        UsageError: If an attack or a slowdown is invalid.
    """
    attacks = [parse_service_attack(text) for text in settings.attacks]
    slowdowns = [parse_slowdown(text) for text in settings.slowdowns]

    def wrap(trainer: TrainerSpec, context: TrainerContext) -> TrainerSpec:
        if (attack := _find_own(attacks, trainer.index)) is not None:
            workload = trainer.learner.workload
            get_learners = partial(open_trainers, workload, settings.get_shard_assignment(), settings.launcher)
            attack = fit_attack(attack, workload, get_learners, trainer.index % settings.shards)
            trainer = build_attacker(trainer, context, attack)

        if (factor := _find_own(slowdowns, trainer.index)) is not None:
            trainer = replace(trainer, maker=SlowMaker(trainer.maker, factor, wait))
        return trainer

    return wrap


def _find_own[T](specs: Iterable[AttackSpec[T]], trainer: int) -> T | None:
    """Return the first attack or slowdown that names this trainer or applies to all, or None if there is none."""
    return next((spec.attack for spec in specs if not spec.names or str(trainer) in spec.names), None)


def run_experimental_trainer(settings: ExperimentSettings, loop: EventLoop) -> None:
    """Run the trainers of one process until the loop stops."""
    run_trainer(settings, loop, build_wrapper(settings, loop.stopping.wait))


if __name__ == "__main__":
    raise SystemExit(run_program(ExperimentSettings, run_experimental_trainer))
