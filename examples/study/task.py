"""A study with code of its own: a logistic regression on three laboratory values (`flobc docs federation`).

flobc study propose laboratory task.py --dataset patients --purpose "A score from three blood values"
"""

import csv

import numpy as np
from torch import nn

from flobc import DataSource, Examples, Splits, TorchTask, TrainSettings, split_three_ways

# Typical values in mg/dl from the literature, so that the scaling reveals nothing about any site's patients.
TYPICAL = {"kappa": 1.3, "lambda": 1.5, "creatinine": 1.0}


def load(source: DataSource) -> Splits:
    """Return this site's patients. The site shows its data set, and nothing else, in ``source.directory``."""
    with (source.directory / "patients.csv").open() as file:
        rows = [row for row in csv.DictReader(file) if all(row[name] for name in (*TYPICAL, "died"))]
    values = np.array([[float(row[name]) / typical for name, typical in TYPICAL.items()] for row in rows])
    examples = Examples(np.log(values).astype(np.float32), np.array([int(row["died"] == "yes") for row in rows]))
    return split_three_ways(examples, validation=len(rows) // 5, test=len(rows) // 5)


settings = TrainSettings(optimizer="adam", learning_rate=0.02, batch_size=32, epochs=None, steps=10)
task = TorchTask("laboratory", lambda: nn.Linear(len(TYPICAL), 2), load, settings)
