"""Measure what the aggregation rules do against a backdoor, and what they cost honest sites.

It needs Fashion-MNIST, and prints one line for each run. A run takes about 15 seconds.
"""

import argparse
from dataclasses import dataclass

import numpy as np

from flobc import RunResult, Vector, run
from flobc.learning.tasks.fashion_variants import rotated, small
from flobc.preparation.data_shards import build_shards
from flobc.research.attacks.poisoning import AttackContext, Backdoor

WHITE = 2.23
SEEDS = (31, 32, 33)
OPTIONS = {"trainers": 10, "validators": 4, "learning_rate": 0.1, "batch_size": 50, "encryption": False, "workers": 1}
ATTACKED = (
    ("weighted_mean", f"backdoor:value={WHITE}@0.2"),
    ("median", f"backdoor:value={WHITE}@0.2"),
    ("excess_filter", f"backdoor:value={WHITE}@0.2"),
    ("excess_filter", f"backdoor:value={WHITE}@0.3"),
    ("excess_filter:byzantine=0.4", f"backdoor:value={WHITE}@0.3"),
    ("excess_filter", f"bench.backdoors:ClippedBackdoor:value={WHITE}@0.2"),
)


@dataclass(frozen=True)
class ClippedBackdoor(Backdoor):
    """A backdoor that hides its largest numbers: it clips a tenth of its coordinates, and restores its length."""

    def poison_update(self, context: AttackContext) -> Vector:
        """Return the clipped update."""
        limit = np.quantile(np.abs(context.delta), 0.9)
        clipped = np.clip(context.delta, -limit, limit)
        return (clipped * (np.linalg.norm(context.delta) / np.linalg.norm(clipped))).astype(np.float32)


def describe(result: RunResult) -> str:
    """Return the success of the mark, the accuracy, and the accuracy at the worst honest site."""
    task = result.prepared.workload.row_task
    success = task.evaluate(result.vector, Backdoor(value=WHITE).build_probe(result.test_set)).accuracy
    sites = build_shards(result.prepared.settings, task).measure_sites(result.vector) or []
    worst = min(accuracy for number, accuracy in enumerate(sites) if number not in result.attacks)
    return f"success {success:.1%}, accuracy {result.test_accuracy:.1%}, worst site {worst:.1%}"


def measure_attacked(seed: int) -> None:
    """Print each rule's result under attack."""
    for rule, attack in ATTACKED:
        result = run(
            task=small, partition="dirichlet:0.5", aggregator=rule, attack=attack, rounds=30, seed=seed, **OPTIONS
        )
        print(seed, rule, attack, describe(result), flush=True)


def measure_honest(seed: int) -> None:
    """Print the results without attackers, on non-IID sites."""
    for task, partition in ((small, "dirichlet:0.1"), (small, "label:2"), (rotated, "groups")):
        for rule in ("weighted_mean", "excess_filter"):
            result = run(task=task, partition=partition, aggregator=rule, rounds=20, seed=seed, **OPTIONS)
            print(seed, rule, task.name, partition, describe(result), flush=True)


def main() -> None:
    parts = {"attacked": measure_attacked, "honest": measure_honest}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", choices=parts)
    parser.add_argument("seeds", type=int, nargs="*", default=SEEDS)
    options = parser.parse_args()

    for seed in options.seeds:
        parts[options.part](seed)


if __name__ == "__main__":
    main()
