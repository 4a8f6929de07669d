"""Time one round of plain FedAvg in Flower's Ray simulation, and print one JSON object.

This program runs in Flower's environment (``.bench/venv``). All ten clients take part in each round, with 1.2 M float32
parameters. There is almost no training and no evaluation, so the result is the cost of the round itself.

The server polls for replies every 0.1 s, so the duration of its rounds is a multiple of 0.1 s. Therefore the output has
two numbers. ``round_s`` is measured with this interval. ``round_fast_poll_s`` is measured with an interval of 5 ms,
which Flower users cannot set. Each is the median of the rounds after the warm-up. The keys with ``_min`` and
``_mean`` contain the minimum and the mean.
"""

import functools
import json
import statistics
import sys
from importlib import metadata

import numpy as np
from numpy.typing import NDArray

from bench.peers import flower_rounds
from bench.support import arrays

PHASES = {"round": None, "round_fast_poll": 0.005}
"""The polling interval of each phase in seconds. None: Flower's default."""


def train(weights: NDArray[np.float32], client: int) -> tuple[NDArray[np.float32], int]:
    return weights + arrays.build_perturbation(client, weights.size), 100


def check_model(model: NDArray[np.float32], clients: int, rounds: int) -> None:
    """Exit unless every client took part in every round, because a lost reply would make a round look faster."""
    step = np.mean([arrays.build_perturbation(client, model.size) for client in range(clients)], axis=0)
    error = float(np.abs(model - (arrays.build_weights(model.size) + rounds * step)).max())
    if error > 1e-5:
        raise SystemExit(f"Flower's model is {error:.2g} away from the mean of all {clients} clients.")


def main() -> None:
    parser = flower_rounds.build_parser(__doc__, rounds=20, timeout_s=180)
    parser.add_argument("--clients", type=int, default=arrays.ROUND_CLIENTS)
    parser.add_argument("--parameters", type=int, default=arrays.PARAMETERS)
    parser.add_argument("--warm-up", type=int, default=4, help="rounds at the start that do not count")
    parser.add_argument("--phases", nargs="+", choices=PHASES, default=PHASES, help="default: both")
    options = parser.parse_args()

    phases = {name: flower_rounds.Phase(PHASES[name]) for name in options.phases}
    build_initial = functools.partial(arrays.build_weights, options.parameters)
    for model in flower_rounds.simulate(options, list(phases.values()), options.clients, build_initial, train):
        check_model(model, options.clients, options.rounds)

    report: dict[str, object] = {name: metadata.version(name) for name in ("flwr", "ray", "numpy")}
    report |= {"clients": options.clients, "parameters": options.parameters, "client_cpus": options.client_cpus}
    for name, phase in phases.items():
        counted_s = phase.get_rounds_s()[options.warm_up :]
        report[f"{name}_s"] = statistics.median(counted_s)
        report[f"{name}_s_min"] = min(counted_s)
        report[f"{name}_s_mean"] = statistics.mean(counted_s)
        report[f"{name}s_s"] = [round(seconds, 4) for seconds in phase.get_rounds_s()]
    sys.stdout.write(json.dumps(report) + "\n")


if __name__ == "__main__":
    main()
