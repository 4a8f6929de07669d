"""The workloads of ``round_cost``, which FLoBC and pfl-research share: perceptrons on Fashion-MNIST."""

import statistics
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise

from torch import nn

LEARNING_RATE = 0.05


@dataclass(frozen=True)
class Workload:
    """In each round, ``drawn`` of the clients train for one epoch. ``examples`` is the number that each client has."""

    clients: int
    drawn: int
    examples: int
    batch_size: int
    widths: tuple[int, ...]
    rounds: int

    def build_model(self) -> nn.Module:
        layers = [layer for pair in pairwise(self.widths) for layer in (nn.Linear(*pair), nn.ReLU())]
        return nn.Sequential(*layers[:-1])


WORKLOADS = {
    "tiny": Workload(1000, 1000, 20, 10, (196, 64, 10), rounds=4),
    "tiny-2000": Workload(2000, 2000, 20, 10, (196, 64, 10), rounds=4),
    "2nn": Workload(100, 10, 600, 10, (784, 200, 200, 10), rounds=6),
    "one-step": Workload(20, 20, 32, 32, (784, 100, 10), rounds=20),
}


def compute_round_ms(ends_s: Sequence[float]) -> float:
    """Return the median duration of the rounds after the first, given the time at which each round ended."""
    return 1000 * statistics.median(after - before for before, after in pairwise(ends_s))
