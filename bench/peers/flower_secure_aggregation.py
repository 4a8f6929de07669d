"""Time a round of Flower's SecAgg+ in its Ray simulation, with almost no training. Prints one JSON object.

This program runs in Flower's environment (``.bench/venv``). ``bench.secure_aggregation`` starts it.
"""

import argparse
import itertools
import json
import logging
import statistics
import time

from bench.peers import flower_quiet  # isort: skip  # noqa: F401 - flwr reads these environment variables when it is imported

import numpy as np
from flwr.client import ClientApp, NumPyClient
from flwr.client.mod import secaggplus_mod
from flwr.common import Context, ndarrays_to_parameters
from flwr.server import Grid, LegacyContext, ServerApp, ServerConfig
from flwr.server.strategy import FedAvg
from flwr.server.workflow import DefaultWorkflow, SecAggPlusWorkflow
from flwr.simulation import run_simulation

from bench.support import arrays

PULL_INTERVAL_S = 0.01
"""A tenth of Flower's default, so that its four stages of a round hardly wait."""
EXAMPLES = 100


class Client(NumPyClient):
    """Adds a fixed perturbation instead of training."""

    def __init__(self, number: int) -> None:
        self._number = number

    def fit(self, parameters: list[np.ndarray], config: dict) -> tuple[list[np.ndarray], int, dict]:
        return [parameters[0] + arrays.build_perturbation(self._number, parameters[0].size)], EXAMPLES, {}


def build_client(context: Context) -> object:
    return Client(int(context.node_config["partition-id"])).to_client()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("clients", "parameters", "rounds", "warm-up", "shares"):
        parser.add_argument(f"--{name}", type=int, required=True)
    options = parser.parse_args()

    logging.getLogger("flwr").setLevel(logging.ERROR)
    first = arrays.build_weights(options.parameters)
    step = np.mean([arrays.build_perturbation(client, first.size) for client in range(options.clients)], axis=0)
    stamps_s: list[float] = []
    models = [first]

    def take_time(server_round: int, model: list[np.ndarray], config: dict) -> None:
        stamps_s.append(time.perf_counter())
        models[:] = [models[-1], model[0]]

    app = ServerApp()

    @app.main()
    def serve(grid: Grid, context: Context) -> None:
        grid.pull_interval = PULL_INTERVAL_S
        strategy = FedAvg(
            fraction_evaluate=0.0,
            min_fit_clients=options.clients,
            min_available_clients=options.clients,
            initial_parameters=ndarrays_to_parameters([first]),
            evaluate_fn=take_time,
        )
        masking = SecAggPlusWorkflow(options.shares, options.shares // 2 + 1, max_weight=EXAMPLES)
        config = ServerConfig(num_rounds=options.warm_up + options.rounds)
        DefaultWorkflow(fit_workflow=masking)(grid, LegacyContext(context, config, strategy))

    run_simulation(
        server_app=app,
        client_app=ClientApp(client_fn=build_client, mods=[secaggplus_mod]),
        num_supernodes=options.clients,
        backend_config={
            "client_resources": {"num_cpus": 1, "num_gpus": 0.0},
            "init_args": {"log_to_driver": False, "logging_level": "ERROR"},
        },
    )

    if np.abs(models[1] - models[0] - step).max() > 0.01 * np.abs(step).max():
        raise SystemExit("Flower's last round did not give the clients' mean; its log above says why.")
    rounds_s = [after - before for before, after in itertools.pairwise(stamps_s[options.warm_up :])]
    print(json.dumps({"round_s": statistics.median(rounds_s)}))


if __name__ == "__main__":
    main()
