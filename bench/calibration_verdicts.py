"""Simulate how often the results page calls a model miscalibrated, when most sites have few events."""

import argparse

import numpy as np

from flobc.text.formatting import build_table
from tests.support.simulated_patients import simulate_validation

FEDERATIONS = {"30 of 50": [50] * 30, "40, 80, 200, 1,000": [40, 80, 200, 1000]}
LOGITS = {"7 %": -3.1, "31 %": -1.0}
"""By the mean of the predicted risks."""
RATIOS = (1, 0.64)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--studies", type=int, default=200)
    parser.add_argument("--seed", type=int, default=100)
    options = parser.parse_args()
    generator = np.random.default_rng(options.seed)

    def count(sizes, logit, ratio):
        studies = (simulate_validation(sizes, logit, ratio, generator) for _ in range(options.studies))
        return str(sum("miscalibrated" in " ".join(each.list_cautions()) for each in studies))

    rows = [
        [sites, risk, *(count(sizes, logit, ratio) for ratio in RATIOS)]
        for sites, sizes in FEDERATIONS.items()
        for risk, logit in LOGITS.items()
    ]
    titles = ["patients of the sites", "mean risk", *(f"true O/E {ratio}" for ratio in RATIOS)]
    print("\n".join(build_table(titles, rows)))


if __name__ == "__main__":
    main()
