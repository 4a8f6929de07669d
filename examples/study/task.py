"""A study with code of its own: a logistic regression on three laboratory values (`flobc docs federation`).

flobc study propose laboratory task.py --dataset patients --purpose "A score from three blood values"
"""

import csv

import numpy as np
from torch import nn

from flobc import DataSource, Examples, Splits, TorchTask, TrainSettings, split_three_ways

# Typical values from the literature, so that the scaling reveals nothing about any site's patients.
TYPICAL = {"bilirubin": 20.0, "albumin": 38.0, "creatinine": 80.0}


def load(source: DataSource) -> Splits:
    """Return this site's patients. The site shows its data set, and nothing else, in ``source.directory``."""
    with (source.directory / "patients.csv").open() as file:
        rows = [row for row in csv.DictReader(file) if all(row[name] != "NA" for name in TYPICAL)]
    values = np.array([[float(row[name]) / typical for name, typical in TYPICAL.items()] for row in rows])
    examples = Examples(np.log(values).astype(np.float32), np.array([int(row["failure"] == "yes") for row in rows]))
    return split_three_ways(examples, validation=len(rows) // 5, test=len(rows) // 5)


settings = TrainSettings(optimizer="adam", learning_rate=0.02, batch_size=32, epochs=None, steps=10)
task = TorchTask("laboratory", lambda: nn.Linear(len(TYPICAL), 2), load, settings)
