"""The server of the deployment benchmark: plain FedAvg that records the end of each round.

For each round it appends one JSON line to the file named by the run's setting ``report``. The line contains the round's
number, the time on the machine's monotonic clock, and the model's error. The error is the largest difference from the
correct mean of all clients' replies.
"""

import json
import time
from pathlib import Path

import numpy as np
from flwr.app import Array, ArrayRecord, Context
from flwr.serverapp import Grid, ServerApp
from flwr.serverapp.strategy import FedAvg

from bench.support import arrays

app = ServerApp()


@app.main()
def main(grid: Grid, context: Context) -> None:
    clients = int(context.run_config["clients"])
    parameters = int(context.run_config["parameters"])
    report = Path(str(context.run_config["report"]))
    weights = arrays.build_weights(parameters)
    step = np.mean([arrays.build_perturbation(client, parameters) for client in range(clients)], axis=0)

    def record_round(server_round: int, record: ArrayRecord) -> None:
        """Called before the first round and after each round. It delays the next round by some milliseconds."""
        at_s = time.monotonic()
        error = float(np.abs(record["weights"].numpy() - (weights + server_round * step)).max())
        with report.open("a", encoding="utf-8") as file:
            file.write(json.dumps({"round": server_round, "at_s": at_s, "error": error}) + "\n")

    strategy = FedAvg(fraction_evaluate=0.0, min_train_nodes=clients, min_available_nodes=clients)
    strategy.start(
        grid=grid,
        initial_arrays=ArrayRecord({"weights": Array(weights)}),
        num_rounds=int(context.run_config["rounds"]),
        evaluate_fn=record_round,
    )
