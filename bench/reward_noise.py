"""Measure how far validators' keys or examples move the contribution statement, and whether its intervals hold.

Each seed's run is repeated with other keys for all nodes, or with other examples for the validators. A trainer's share
is its part of all contribution, and a move is the largest difference between two repeats. An interval holds if it
contains the mean of the other repeats, which is stricter than the mean of very many.
"""

import argparse
import functools
import logging
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np

from flobc import DataSource, Splits, TrainSettings, run
from flobc.chain.machine_info import describe_machine
from flobc.learning.tasks.fashion_variants import small
from flobc.learning.tasks.models import build_mlp
from flobc.learning.tasks.public_data import PublicDataTask
from flobc.research.simulation import runner

TRAINING_EXAMPLES = 1600
EXAMPLES_PER_VALIDATOR = 135
"""As many as each of two validators has of ``digits``."""
HIDDEN_LAYERS = {"small": (64,), "wide": (1024, 1024)}
"""The wide perceptron has 1.3 million weights, so ten of them share each number of a sketch."""

type Rows = list[dict[str, Any]]


@dataclass(frozen=True)
class Noise:
    """What the repeats of one run show.

    Attributes:
        move: The largest move of a share, in points.
        held: The part of all intervals that hold, or NaN if none is stated.
        ratio: The highest mean contribution, divided by the lowest.
        ordered: The part of the repeats in which any trainer ranks above another.
    """

    move: float
    held: float
    ratio: float
    ordered: float


def compute_noise(repeats: list[Rows]) -> Noise:
    """Compare at least two statements for the same trainers."""

    def read(column: str) -> np.ndarray:  # (repeats, trainers)
        return np.array(
            [[row[column] for row in sorted(rows, key=lambda row: row["trainer"])] for rows in repeats], float
        )

    values = read("contribution")
    shares = 100 * values / values.sum(axis=1, keepdims=True)
    mean_of_others = (values.sum(axis=0) - values) / (len(values) - 1)
    holds = (read("low") <= mean_of_others) & (mean_of_others <= read("high"))
    return Noise(
        move=np.ptp(shares, axis=0).max(),
        held=np.nan if np.isnan(read("low")).all() else holds.mean(),
        ratio=values.mean(axis=0).max() / values.mean(axis=0).min(),
        ordered=(read("rank").max(axis=1) > 1).mean(),
    )


def run_with_keys(key_seed: int, **parameters: Any) -> Rows:
    """Return the statement of a run whose keys follow from ``key_seed``, as an install has its own."""
    with mock.patch.object(runner, "_find_secret_key_seed", return_value=key_seed):
        return run(workers=1, **parameters).contribution


load_images = functools.cache(small.load_splits)


def build_task(model: str, validators: int, validation_seed: int) -> PublicDataTask:
    """Return a perceptron on a part of ``fashion-mnist:small``. The seed draws the validators' examples."""

    def load(source: DataSource) -> Splits:
        splits = load_images(source)
        rng = np.random.default_rng(validation_seed)
        rows = rng.choice(len(splits.test), EXAMPLES_PER_VALIDATOR * validators, replace=False)
        return Splits(splits.train[:TRAINING_EXAMPLES], splits.test[np.sort(rows)], splits.validation[:100])

    settings = TrainSettings(optimizer="adam", learning_rate=0.001, batch_size=32, steps=8)
    return PublicDataTask(model, functools.partial(build_mlp, 14 * 14, HIDDEN_LAYERS[model], 10), load, settings)


def measure(options: argparse.Namespace, seed: int) -> Noise:
    """Repeat the run of one seed."""
    trainers, validators = map(int, options.ratio.split(":"))
    parameters = {"trainers": trainers, "validators": validators, "partition": options.partition, "seed": seed}
    if options.data_dir is not None:
        parameters["data_dir"] = str(options.data_dir)

    repeats = []
    for repeat in range(options.repeats):
        validation_seed = 1000 * seed + (repeat if options.vary == "examples" else 0)
        task = "digits" if options.model == "digits" else build_task(options.model, validators, validation_seed)
        repeats.append(run_with_keys(1000 * seed + repeat + 1, task=task, rounds=options.rounds, **parameters))
    return compute_noise(repeats)


def main() -> None:
    """Print a line for each seed, and one for all of them."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--model", choices=["digits", *HIDDEN_LAYERS], default="digits")
    parser.add_argument("--vary", choices=["keys", "examples"], default="keys", help="examples also changes the keys")
    parser.add_argument("--ratio", default="4:2", help="trainers and validators")
    parser.add_argument("--partition", default="iid")
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--repeats", type=int, default=2)
    parser.add_argument("--seeds", type=int, nargs="+", default=list(range(101, 111)))
    parser.add_argument("--data-dir", type=Path, help="the folder that contains Fashion-MNIST")
    options = parser.parse_args()
    if options.repeats < 2:
        parser.error("A move needs at least 2 repeats.")
    if (options.model, options.vary) == ("digits", "examples"):
        parser.error("The digits have no other examples for validators; use --model small.")

    logging.disable(logging.WARNING)  # each run warns of its few validators
    print(describe_machine(), flush=True)
    results = []
    for seed in options.seeds:
        noise = measure(options, seed)
        results.append(noise)
        print(
            f"seed {seed}: a share moves by {noise.move:.2f} points, {noise.held:.0%} of the intervals hold, the best "
            f"trainer earns {noise.ratio:.1f} times the poorest, {noise.ordered:.0%} of the repeats state an order",
            flush=True,
        )
    print(
        f"all seeds: a share moves by at most {max(noise.move for noise in results):.2f} points, "
        f"{np.mean([noise.held for noise in results]):.1%} of the intervals hold, "
        f"{np.mean([noise.ordered for noise in results]):.0%} of the repeats state an order"
    )


if __name__ == "__main__":
    main()
