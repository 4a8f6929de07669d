"""Clients return the model unchanged, and Flower's own mod adds noise. So an update consists only of noise."""

import numpy as np
from flwr.app import ArrayRecord, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from flwr.clientapp.mod import LocalDpMod
from flwr.serverapp import ServerApp
from flwr.serverapp.strategy import FedAvg

client, server = ClientApp(), ServerApp()


# As a mod of the whole ClientApp, it would turn each reply to an evaluation into an error.
@client.train(mods=[LocalDpMod(clipping_norm=1.0, sensitivity=0.1, epsilon=1.0, delta=1e-5)])
def train(message, context):
    """Add a constant that is far below the noise; the mod cannot clip an update of length 0."""
    np.random.seed(42)  # as many apps do; the mod then draws its noise from this generator
    (model,) = message.content["arrays"].to_numpy_ndarrays()
    content = {"arrays": ArrayRecord([model + np.float32(1e-6)]), "metrics": MetricRecord({"num-examples": 1})}
    return Message(RecordDict(content), reply_to=message)


@client.evaluate()
def evaluate(message, context):
    """Find all models equally good."""
    return Message(RecordDict({"metrics": MetricRecord({"num-examples": 1, "loss": 1.0})}), reply_to=message)


@server.main()
def main(grid, context):
    """Start from zeros."""
    FedAvg().start(grid, ArrayRecord([np.zeros(4_000, np.float32)]), context.run_config["num-server-rounds"])
