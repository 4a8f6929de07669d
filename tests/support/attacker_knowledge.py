"""What an attacker knows, for tests of the arithmetic of attacks."""

from types import SimpleNamespace

import numpy as np

from flobc.learning.task_api.task import Examples, TrainSettings
from flobc.numerics.flat_vectors import Layout
from flobc.research.attacks.poisoning import AttackContext

SIZE = 500
OPTIMUM = np.linspace(-1, 1, SIZE, dtype=np.float32)
"""Training moves a model towards this vector."""


def build_knowledge(honest: int = 7, attackers: int = 3, **changes: object) -> SimpleNamespace:
    generator = np.random.default_rng(1)
    updates = generator.normal(0.3, 1, (honest, SIZE)).astype(np.float32)
    last_step, model, first = generator.normal(0, 1, (3, SIZE)).astype(np.float32)
    known = {
        "vectors": updates,
        "attackers": attackers,
        "accomplices": range(honest, honest + attackers),
        "last_step": last_step,
        "model": model,
        "first": first,
        "round": 1,
        "rounds": 10,
        "layout": Layout.uniform(SIZE),
        "examples": Examples(np.zeros((12, 1)), np.arange(12) % 3),
        "common_examples": None,
        "settings": TrainSettings(),
        "train": lambda start, examples, learning_rate, **_: start + learning_rate * (OPTIMUM - start.astype(float)),
        "once": lambda name, compute: compute(),
    }
    return SimpleNamespace(**known | changes)


def build_context(delta, rng, index: int, known: SimpleNamespace | None = None) -> AttackContext:
    return AttackContext(delta=delta, rng=rng, index=index, **vars(known or SimpleNamespace()))
