"""A table with numbers, missing codes, limits, dates, times, categories and flags, and what torch predicts for it."""

import csv
from datetime import date, timedelta

import numpy as np

from flobc.learning.data.data_files import read_tables
from flobc.learning.data.table_encoding import read_encoding
from flobc.learning.tasks.exported_model import ExportedModel


def build_rows(count, seed=0):
    """Return rows as dictionaries of texts. About a fifth of the patients die."""
    rng = np.random.default_rng(seed)
    rows = []
    for _ in range(count):
        age = int(rng.integers(20, 90))
        crp = rng.lognormal(3, 0.7)
        sex = str(rng.choice(["f", "m", ""], p=[0.45, 0.45, 0.1]))
        rows.append(
            {
                "age": "999" if rng.random() < 0.08 else str(age),
                "crp": "<10" if crp < 10 else f"{crp:.2f}",
                "dose": "" if rng.random() < 0.1 else f"{rng.uniform(1, 3):.4f}",
                "admitted": (date(2023, 1, 1) + timedelta(int(rng.integers(700)))).strftime("%d/%m/%Y"),
                "arrival": f"{rng.integers(24)}:{rng.integers(60):02}",
                "sex": sex,
                "ward": str(rng.choice(["01", "02", "03"])),
                "smoker": str(rng.choice(["true", "false"])),
                "died": "yes" if age + 10 * (sex == "m") + rng.normal(0, 10) > 80 else "no",
            }
        )
    return rows


def write_rows(path, rows, encoding="utf-8", **dialect):
    with path.open("w", newline="", encoding=encoding) as file:
        writer = csv.DictWriter(file, list(rows[0]), **dialect)
        writer.writeheader()
        writer.writerows(rows)
    return path


def score_with_torch(model, table):
    """Return the outputs of the module that was trained, for a file that is read whole as in the training."""
    exported = ExportedModel(model)
    encoding = read_encoding(exported.encoding, "the model")
    return exported.score_rows(encoding.encode(read_tables(table, encoding))).double()


def compute_risks(model, table):
    return score_with_torch(model, table).softmax(1)[:, 1].numpy()
