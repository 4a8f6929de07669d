"""Write byzfl.json: what ByzFL makes of ten updates. Run this file in an environment with ``byzfl==0.0.11``."""

import json
from importlib.metadata import version
from pathlib import Path

import byzfl
import numpy as np


def main() -> None:
    updates = np.random.default_rng(0).normal(0.3, 1, (10, 8)).round(2)
    updates[7:] *= -4
    honest = updates[:7]
    median_norm = float(np.sort(np.linalg.norm(updates, axis=1))[4])

    values = {
        "updates": updates,
        "weighted_mean": byzfl.Average()(updates),
        "median": byzfl.Median()(updates),
        "trimmed_mean": byzfl.TrMean(3)(updates),
        "krum": byzfl.Krum(4)(updates),  # it sums over one neighbour more than the paper does for f = 3
        "multi_krum": byzfl.MultiKrum(3)(updates),
        "geometric_median": byzfl.GeometricMedian(nu=1e-9, T=100)(updates),
        "norm_clip": byzfl.Average()(byzfl.Clipping(median_norm)(updates.copy())),
        "ipm:epsilon=2": byzfl.InnerProductManipulation(2.0)(honest),
        "ipm:epsilon=1": byzfl.SignFlipping()(honest),
        "copycat": byzfl.Mimic(0)(honest),
        # It attacks gradients, and divides the variance by h - 1.
        "alie:z=1.5": -byzfl.ALittleIsEnough(1.5 * (6 / 7) ** 0.5)(-honest),
    }

    lines = [f'"{name}": {json.dumps(value.round(7).tolist())}' for name, value in values.items()]
    text = ",\n  ".join([f'"version": "{version("byzfl")}"', *lines])
    Path(__file__).with_name("byzfl.json").write_text(f"{{\n  {text}\n}}\n")


if __name__ == "__main__":
    main()
