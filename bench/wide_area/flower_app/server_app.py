"""Flower's server: plain FedAvg without evaluation. It stores the first model and the model after each round."""

from __future__ import annotations

import time

from flwr.app import Array, ArrayRecord, Context
from flwr.serverapp import Grid, ServerApp
from flwr.serverapp.strategy import FedAvg

from bench.wide_area.tasks import fashion_training as training

app = ServerApp()


@app.main()
def main(grid: Grid, context: Context) -> None:
    clients = int(context.run_config["clients"])
    while len(list(grid.get_node_ids())) < clients:  # the time starts with the first model, when all nodes are ready
        time.sleep(0.5)
    FedAvg(fraction_evaluate=0.0, min_train_nodes=clients, min_available_nodes=clients).start(
        grid=grid,
        initial_arrays=ArrayRecord({"weights": Array(training.draw_model())}),
        num_rounds=int(context.run_config["rounds"]),
        evaluate_fn=lambda height, arrays: training.save_model(arrays["weights"].numpy(), height),
    )
