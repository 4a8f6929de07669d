"""Combine the clients' models with FedAvg."""

from flwr.app import ArrayRecord, Context
from flwr.serverapp import Grid, ServerApp
from flwr.serverapp.strategy import FedAvg
from model import build_model

app = ServerApp()


@app.main()
def main(grid: Grid, context: Context) -> None:
    """Train for ``rounds`` rounds."""
    initial = ArrayRecord(build_model().state_dict())
    FedAvg().start(grid=grid, initial_arrays=initial, num_rounds=int(context.run_config["rounds"]))
