"""Compute the epsilon of private updates with Google's dp-accounting, as vectors for the tests.

The library is not needed to run the tests. Write the file in an environment of its own:

    pip install dp-accounting==0.6.0
    python tests/vectors/make_privacy.py > tests/vectors/privacy.json
"""

import json
from itertools import product

import dp_accounting  # type: ignore[import-not-found]
from dp_accounting import pld  # type: ignore[import-not-found]

SETTINGS = [
    *product((1, 30), (0.7, 1.0, 2.0, 4.0, 8.0), (1e-5,)),
    *product((10, 100, 1000), (10.0, 20.433512, 80.0), (1e-6,)),
    *product((30, 365), (3.28759, 25.0), (1e-4, 1e-9)),
]


def compute_epsilon(updates: int, noise: float, delta: float) -> float:
    """Return epsilon from the privacy loss distribution. Neighbouring data sets differ in one example."""
    accountant = pld.PLDAccountant(dp_accounting.NeighboringRelation.ADD_OR_REMOVE_ONE)
    accountant.compose(dp_accounting.GaussianDpEvent(noise), updates)
    return float(accountant.get_epsilon(delta))


if __name__ == "__main__":
    rows = [
        {"updates": updates, "noise": noise, "delta": delta, "epsilon": compute_epsilon(updates, noise, delta)}
        for updates, noise, delta in SETTINGS
    ]
    print("[\n" + ",\n".join(f"  {json.dumps(row)}" for row in rows) + "\n]")
