"""Clients return what they were told and what they remember, instead of a trained model."""

import numpy as np
from flwr.app import ArrayRecord, ConfigRecord, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from flwr.common import FitIns, ndarrays_to_parameters
from flwr.server import ServerAppComponents, strategy
from flwr.serverapp import ServerApp
from flwr.serverapp.strategy import FedAvg

client, server = ClientApp(), ServerApp()
FIRST = [np.zeros(4, np.float32)]


def count_rounds(context):
    """Return how often this client has trained."""
    return context.state["own"]["rounds"] if "own" in context.state else 0


@client.train()
def train(message, context):
    """Return the client's place, the number of clients, whether the strategy knows its id, and its earlier rounds."""
    (config,) = message.content.config_records.values()
    before = count_rounds(context)
    context.state["own"] = MetricRecord({"rounds": before + 1})
    model = np.array([config["place"], config["clients"], config["id"] == context.node_id, before], np.float32)
    content = RecordDict({"arrays": ArrayRecord([model]), "metrics": MetricRecord({"num-examples": 1})})
    return Message(content, reply_to=message)


@client.evaluate()
def evaluate(message, context):
    """Return what the client remembers."""
    metrics = MetricRecord({"num-examples": 1, "loss": 1.0, "remembered": count_rounds(context)})
    return Message(RecordDict({"metrics": metrics}), reply_to=message)


def describe(nodes):
    """Return the configuration of each client, by its id."""
    return {node: {"place": place, "clients": len(nodes), "id": node} for place, node in enumerate(sorted(nodes))}


class Half(FedAvg):
    """Gives all selected clients the same place."""

    def configure_train(self, server_round, arrays, config, grid):
        return super().configure_train(server_round, arrays, ConfigRecord({"place": 1, "clients": 1, "id": 0}), grid)


class ByPlace(FedAvg):
    """Tells each client its place."""

    def configure_train(self, server_round, arrays, config, grid):
        """Return the messages, last client first."""
        configs = reversed(describe(list(grid.get_node_ids())).items())
        return [Message(RecordDict({"a": arrays, "c": ConfigRecord(own)}), node, "train") for node, own in configs]


class ClassicByPlace(strategy.FedAvg):
    """The same as a classic strategy."""

    def configure_fit(self, server_round, parameters, client_manager):
        """Return the instructions of all clients."""
        clients = client_manager.sample(client_manager.num_available())
        configs = describe([each.node_id for each in clients])
        return [(each, FitIns(parameters, configs[int(each.cid)])) for each in clients]


@server.main()
def main(grid, context):
    """Start the strategy that the configuration names."""
    kind = context.run_config["kind"]
    while kind == "waiting" and len(list(grid.get_node_ids())) < 5:
        pass
    if kind == "classic":
        chosen = ClassicByPlace(initial_parameters=ndarrays_to_parameters(FIRST))
        ServerApp(server_fn=lambda _: ServerAppComponents(strategy=chosen))(grid, context)
    (Half(fraction_train=0.5) if kind == "half" else ByPlace()).start(grid, ArrayRecord(FIRST), 3)
