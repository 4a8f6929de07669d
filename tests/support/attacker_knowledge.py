"""What an attacker knows, for tests of the arithmetic of attacks."""

from dataclasses import replace

import numpy as np

from flobc.learning.task_api.task import Examples, TrainSettings
from flobc.numerics.flat_vectors import Layout
from flobc.research.attacks.poisoning import AttackerKnowledge

SIZE = 500
OPTIMUM = np.linspace(-1, 1, SIZE, dtype=np.float32)
"""Training moves a model towards this vector."""


def build_knowledge(honest: int = 7, attackers: int = 3, **changes: object) -> AttackerKnowledge:
    generator = np.random.default_rng(1)
    updates = [generator.normal(0.3, 1, SIZE).astype(np.float32) for _ in range(honest)]
    last_step, base, first = generator.normal(0, 1, (3, SIZE)).astype(np.float32)
    known = AttackerKnowledge(
        honest=updates,
        attackers=attackers,
        accomplices=range(honest, honest + attackers),
        last_step=last_step,
        base=base,
        first=first,
        round=1,
        rounds=10,
        layout=Layout.uniform(SIZE),
        examples=Examples(np.zeros((12, 1)), np.arange(12) % 3),
        settings=TrainSettings(),
        train=lambda start, examples, settings: np.float32(settings.learning_rate) * (OPTIMUM - start),
        once=lambda name, compute: compute(),
    )
    return replace(known, **changes)
