"""Measure the CPU time that a validator needs to score a round, also beside another checkout of FLoBC.

The model is a convolutional network on random images with four classes, and each of four validators has 500 examples.
So evaluation dominates. The time includes all that a validator computes except the block's final aggregation. Each
measurement is a process of its own, and the checkouts take turns.
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

VALIDATORS = 4
VALIDATION_EXAMPLES = 500
TRAINER_EXAMPLES = 64
CLASSES = 4


def measure(trainers: int, rounds: int) -> dict[str, float]:
    """Return the CPU seconds of one validator per round, and the passes per round, for the FLoBC that is installed."""
    import numpy as np  # noqa: PLC0415 - only the measuring process needs these
    from torch import nn  # noqa: PLC0415

    import flobc  # noqa: PLC0415
    from flobc.node.validator_jobs import LocalScorer  # noqa: PLC0415

    def build_model() -> nn.Module:
        layers = nn.Conv2d(1, 16, 3), nn.ReLU(), nn.Conv2d(16, 32, 3), nn.ReLU(), nn.MaxPool2d(2)
        return nn.Sequential(*layers, nn.Flatten(), nn.Linear(800, CLASSES))

    def load(_source: flobc.DataSource) -> flobc.Splits:
        rng = np.random.default_rng(0)
        validation = VALIDATORS * VALIDATION_EXAMPLES
        labels = np.arange(trainers * TRAINER_EXAMPLES + validation + 100) % CLASSES
        images = rng.normal(size=(CLASSES, 1, 14, 14))[labels] / 4 + rng.normal(size=(len(labels), 1, 14, 14))
        return flobc.split_three_ways(flobc.Examples(images.astype(np.float32), labels), validation, 100)

    spent_s: list[float] = []

    def time_method(name: str) -> None:
        method = getattr(LocalScorer, name)

        def timed(*arguments: Any) -> Any:
            start_s = time.thread_time()
            result = method(*arguments)
            spent_s.append(time.thread_time() - start_s)
            return result

        setattr(LocalScorer, name, timed)

    for name in ("evaluate", "score", "assess"):
        time_method(name)
    task = flobc.TorchTask("images", build_model, load, flobc.TrainSettings(learning_rate=0.05))
    flobc.run(task=task, trainers=2, validators=1, rounds=1, workers=1)  # compiles the kernels
    spent_s.clear()
    result = flobc.run(task=task, trainers=trainers, validators=VALIDATORS, rounds=rounds, workers=1)
    passes = statistics.fmean(len(block.body.passes) for block in result.blocks)
    return {"cpu_s": sum(spent_s) / VALIDATORS / rounds, "passes": passes}


def measure_in(checkout: Path, python: str, trainers: int, rounds: int) -> dict[str, float]:
    """Return the result of ``measure`` with the FLoBC of a checkout."""
    command = [python, __file__, "--once", "--trainers", str(trainers), "--rounds", str(rounds)]
    output = subprocess.run(command, cwd=checkout, check=True, stdout=subprocess.PIPE, text=True).stdout
    figures: dict[str, float] = json.loads(output)
    return figures


def main() -> None:
    """Print the medians for each number of trainers."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", type=Path, metavar="DIR", help="another checkout, with its own .venv")
    parser.add_argument("--trainers", type=int, nargs="+", default=[10, 50])
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--once", action="store_true", help="measure once in this process, and print JSON")
    options = parser.parse_args()
    if options.once:
        print(json.dumps(measure(options.trainers[0], options.rounds)))
        return
    checkouts = {"this checkout": (Path.cwd(), sys.executable)}
    if options.against is not None:
        checkouts[str(options.against)] = (options.against, str(options.against.resolve() / ".venv/bin/python"))
    for trainers in options.trainers:
        turns = [
            {name: measure_in(*place, trainers, options.rounds) for name, place in checkouts.items()}
            for _ in range(options.repeats)
        ]
        for name in checkouts:
            cpu_s, passes = (statistics.median(turn[name][key] for turn in turns) for key in ("cpu_s", "passes"))
            print(f"{trainers} trainers, {name}: {1000 * cpu_s:.0f} ms per round, {passes:.2f} passes", flush=True)


if __name__ == "__main__":
    main()
