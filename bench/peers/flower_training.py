"""Time rounds of plain FedAvg with 1,000 clients in Flower's Ray simulation, and print one JSON object.

The clients train the same models on the same data as in ``speed/simulation.py``, with the same code. Nothing is scored,
signed or certified here.

This program runs in Flower's environment (``.bench/venv``). Torch is imported from the project's environment, whose
folder is in FLOBC_BENCH_PACKAGES.
"""

import functools
import json
import statistics
import sys
from importlib import metadata

from numpy.typing import NDArray

from bench.peers import flower_rounds
from bench.support import virtual_trainers


def train(weights: NDArray, client: int, trainers: int) -> tuple[NDArray, int]:
    return virtual_trainers.train_client(weights, client, trainers, seed=client)


def main() -> None:
    parser = flower_rounds.build_parser(__doc__, rounds=5, timeout_s=3_600)
    parser.add_argument("--trainers", type=int, default=virtual_trainers.TRAINERS)
    parser.add_argument(
        "--pull-interval-s", type=float, help="seconds between two polls for replies; Flower's default is 0.1"
    )
    options = parser.parse_args()

    phase = flower_rounds.Phase(options.pull_interval_s)
    trainers = options.trainers
    build_initial = functools.partial(virtual_trainers.get_initial, trainers)
    train_client = functools.partial(train, trainers=trainers)
    (model,) = flower_rounds.simulate(options, [phase], trainers, build_initial, train_client)

    rounds_s = phase.get_rounds_s()
    counted_s = rounds_s[1:] or rounds_s  # Ray starts its workers in the first round
    report = {
        "flwr": metadata.version("flwr"),
        "ray": metadata.version("ray"),
        "trainers": trainers,
        "round_s": statistics.median(counted_s),
        "round_s_min": min(counted_s),
        "rounds_s": [round(seconds, 3) for seconds in rounds_s],
        "accuracy": virtual_trainers.measure_accuracy(model, trainers),
    }
    sys.stdout.write(json.dumps(report) + "\n")


if __name__ == "__main__":
    main()
