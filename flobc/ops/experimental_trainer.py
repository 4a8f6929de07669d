"""The program for trainers that attack or are slow: the trainer service inside a wrapper.

``flobc up`` and the chart start it in place of ``flobc_trainer``, so the service itself contains no attack.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from typing import TypeVar

from pydantic import Field

from flobc.config.attack_notation import AttackSpec, parse_slowdown
from flobc.node.trainer import TrainerContext, TrainerSpec, WrapTrainer
from flobc.preparation.data_shards import build_training_shards
from flobc.research.attacks.attacker_builder import build_attacker, fit_attack
from flobc.research.attacks.registry import parse_service_attack
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.settings import TrainerSettings
from flobc_trainer.__main__ import run_program
from flobc_trainer.service import run_trainer

T = TypeVar("T")


class ExperimentSettings(TrainerSettings):
    """A trainer's settings, and what its trainers do differently. An entry without ``@[NUMBER]`` applies to all."""

    attacks: tuple[str, ...] = Field(default=(), description='JSON list such as ["sign_flip:factor=3@[4]"]')
    slowdowns: tuple[str, ...] = Field(default=(), description='JSON list of factors such as ["20@[5]"]')


def build_wrapper(settings: ExperimentSettings) -> WrapTrainer:
    """Return the function that gives a trainer of this process its attack and its slowdown.

    Raises:
        UsageError: If an attack or a slowdown is invalid.
    """
    attacks = [parse_service_attack(text) for text in settings.attacks]
    slowdowns = [parse_slowdown(text) for text in settings.slowdowns]

    def wrap(trainer: TrainerSpec, context: TrainerContext) -> TrainerSpec:
        if (attack := _find_own(attacks, trainer.index)) is not None:
            task = context.engine.task
            get_shards = partial(build_training_shards, task, settings.get_shard_assignment())
            attack = fit_attack(attack, task, get_shards, trainer.index % settings.shards)
            trainer = build_attacker(trainer, context, attack)

        return replace(trainer, slowdown=_find_own(slowdowns, trainer.index) or 1.0)

    return wrap


def _find_own(specs: Iterable[AttackSpec[T]], trainer: int) -> T | None:
    return next((spec.attack for spec in specs if not spec.names or str(trainer) in spec.names), None)


def run_experimental_trainer(settings: ExperimentSettings, loop: EventLoop) -> None:
    """Run the trainers of one process until the loop stops."""
    run_trainer(settings, loop, build_wrapper(settings))


if __name__ == "__main__":
    raise SystemExit(run_program(ExperimentSettings, run_experimental_trainer))
