"""Measure how often a run asks about a site before round 1, and what the answers give an unusual site.

The model is a perceptron on ``fashion-mnist:small`` at four sites. A pretrained one has learnt from 5,000 other images.
Ordinary sites have their own mix of labels. An unusual site has the two classes that the model has
never seen, or rotated images.
"""

import argparse
import dataclasses
import functools
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np

from flobc import DataSource, Examples, Splits, Suggestions, TrainSettings, run
from flobc.chain.machine_info import describe_machine
from flobc.errors import DecisionError
from flobc.learning.data.partitioning import assign_indices, parse_scheme
from flobc.learning.task_api.task import Vector
from flobc.learning.tasks.fashion_variants import small
from flobc.learning.tasks.models import build_mlp
from flobc.learning.tasks.public_data import PublicDataTask

SITES = 4
UNUSUAL = "site-3"
PRETRAINING_EXAMPLES = 5000
SITE_EXAMPLES = 8000
KNOWN_CLASSES = 8
ORDINARY = ("dirichlet:0.1", "dirichlet:0.5", "dirichlet:1", "label:3", "label:5")
SETTINGS = TrainSettings(optimizer="sgd", learning_rate=0.05, batch_size=32, steps=30)

type Division = Callable[[Examples, int], tuple[Examples, np.ndarray]]
"""Takes examples and a seed. Returns the examples as the sites have them, and the number of each one's site."""


def divide_by_scheme(scheme: str, examples: Examples, seed: int) -> tuple[Examples, np.ndarray]:
    sites = np.zeros(len(examples), int)
    for site, rows in enumerate(assign_indices(examples.labels, SITES, parse_scheme(scheme), seed)):
        sites[rows] = site
    return examples, sites


def divide_by_class(examples: Examples, seed: int) -> tuple[Examples, np.ndarray]:
    usual = np.random.default_rng(seed).integers(SITES - 1, size=len(examples))
    return examples, np.where(examples.labels < KNOWN_CLASSES, usual, SITES - 1)


def divide_and_rotate(examples: Examples, seed: int) -> tuple[Examples, np.ndarray]:
    sites = np.random.default_rng(seed).integers(SITES, size=len(examples))
    images = np.array(examples.features)
    images[sites == SITES - 1] = np.rot90(images[sites == SITES - 1], axes=(-2, -1))
    return Examples(images, examples.labels), sites


class Tuning(PublicDataTask):
    """Tunes a model that knows the first ``classes``; with 0 of them, its weights are random."""

    def __init__(self, images: Splits, divide: Division, classes: int, seed: int) -> None:
        public = images.train[:PRETRAINING_EXAMPLES]
        self._public = public[np.flatnonzero(public.labels < classes)]

        examples, numbers = divide(images.train[PRETRAINING_EXAMPLES:][:SITE_EXAMPLES], seed)
        sites = np.char.add("site-", numbers.astype(str))
        train, validation, test = np.split(np.random.default_rng(seed).permutation(SITE_EXAMPLES), [5600, 6400])
        splits = Splits(
            examples[train],
            examples[validation],
            examples[test],
            groups=sites[train],
            validation_groups=sites[validation],
            test_groups=sites[test],
        )
        super().__init__("tuning", functools.partial(build_mlp, 14 * 14, (64,), 10), lambda _: splits, SETTINGS)

    def suggest_settings(self, trainers: int) -> Suggestions:
        return Suggestions({"trainers": SITES, "partition": "groups", "validator_partition": "sites"})

    def initial_vector(self, seed: int) -> Vector:
        vector = super().initial_vector(seed)
        if not len(self._public):
            return vector
        return self.train(vector, self._public, dataclasses.replace(SETTINGS, steps=600), seed).vector


def is_asked(task: Tuning, seed: int) -> bool:
    try:
        run(task=task, rounds=1, seed=seed, workers=1)
    except DecisionError:
        return True
    return False


def measure_accuracy(task: Tuning, **parameters: Any) -> float:
    """Return the last model's test accuracy at the unusual site."""
    sites = run(task=task, workers=1, **parameters).sites
    return float(next(row["accuracy"] for row in sites if row["site"] == UNUSUAL))


def main() -> None:
    """Print a line for each kind of sites."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, nargs="+", default=list(range(201, 206)))
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--data-dir", type=Path, help="the folder that contains Fashion-MNIST")
    options = parser.parse_args()

    logging.disable(logging.WARNING)
    print(describe_machine(), flush=True)
    images = small.load_splits(DataSource(options.data_dir))

    for scheme in ORDINARY:
        for start, classes in (("random", 0), ("pretrained", 10)):
            divide = functools.partial(divide_by_scheme, scheme)
            asked = [is_asked(Tuning(images, divide, classes, seed), seed) for seed in options.seeds]
            print(f"{scheme}, {start}: {sum(asked)} of {len(asked)} runs are asked", flush=True)

    answers: dict[str, dict[str, str]] = {
        "accepted": {"accept_sites": UNUSUAL},
        "known to differ": {"known_to_differ": UNUSUAL},
        "FedAvg": {"preset": "fedavg"},
    }
    for name, division, classes in (
        ("own classes", divide_by_class, KNOWN_CLASSES),
        ("rotated", divide_and_rotate, 10),
    ):
        tasks = {seed: Tuning(images, division, classes, seed) for seed in options.seeds}
        print(f"{name}: {sum(is_asked(task, seed) for seed, task in tasks.items())} of {len(tasks)} runs are asked")
        for answer, given in answers.items():
            values = [measure_accuracy(task, rounds=options.rounds, seed=seed, **given) for seed, task in tasks.items()]
            print(f"  {answer}: accuracy {np.mean(values):.2f} ({min(values):.2f} to {max(values):.2f})", flush=True)


if __name__ == "__main__":
    main()
