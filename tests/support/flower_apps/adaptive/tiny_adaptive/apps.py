"""Clients add the ``step`` of their configuration to the model. The next step is the sum of the reported losses."""

import numpy as np
from flwr.app import ArrayRecord, ConfigRecord, Message, MetricRecord, RecordDict
from flwr.client import NumPyClient
from flwr.clientapp import ClientApp
from flwr.common import ndarrays_to_parameters
from flwr.server import ServerAppComponents, strategy
from flwr.serverapp import ServerApp
from flwr.serverapp.strategy import FedAvg

server = ServerApp()
FIRST = [np.zeros(2, np.float32)]


def compute_loss(model, config, context):
    """Return a number that depends on the model, the round, the client and its state."""
    return float(model[0]) + config["server-round"] + context.node_config["partition-id"] + len(context.state)


def answer(message, context):
    """Train or evaluate."""
    (model,) = message.content["arrays"].to_numpy_ndarrays()
    config = message.content["config"]
    content = RecordDict({"metrics": MetricRecord({"num-examples": 1})})
    if message.metadata.message_type == "train":
        context.state["trained"] = MetricRecord()
        content["arrays"] = ArrayRecord([model + config["step"]])
        content["metrics"]["rows"] = 3 + context.node_config["partition-id"]
    else:
        content["metrics"].update({"loss": compute_loss(model, config, context), "id": context.node_id})
    return Message(content, reply_to=message)


class Classic(NumPyClient):
    """The same as a classic client."""

    def __init__(self, context):
        self.own = context

    def fit(self, parameters, config):
        """Take the step."""
        self.own.state["trained"] = MetricRecord()
        return [parameters[0] + config["step"]], 1, {}

    def evaluate(self, parameters, config):
        """Return the loss, also as a metric."""
        loss = compute_loss(parameters[0], config, self.own)
        return loss, 1, {"own": loss, "id": self.own.node_id}


def client(message, context):
    """Call the kind of client that the configuration names."""
    if context.run_config["kind"].startswith("classic"):
        return ClientApp(lambda context: Classic(context).to_client())(message, context)
    return answer(message, context)


class Follower(FedAvg):
    """Counts only the replies that come from the client that they name."""

    step = 1.0

    def configure_train(self, server_round, arrays, config, grid):
        """Send the step."""
        return super().configure_train(server_round, arrays, ConfigRecord({"step": self.step}), grid)

    def aggregate_evaluate(self, server_round, replies):
        """Choose the next step."""
        results = [(reply.metadata.src_node_id, reply.content["metrics"]) for reply in replies]
        self.step = sum(metrics["loss"] for node, metrics in results if metrics["id"] == node)


class ClassicFollower(strategy.FedAvg):
    """The same as a classic strategy."""

    def aggregate_evaluate(self, server_round, results, failures):
        """Choose the next step."""
        step = sum(result.loss for proxy, result in results if result.metrics["id"] == proxy.node_id)
        self.on_fit_config_fn = lambda _: {"step": step}


def build_classic(kind, config):
    """Return a classic strategy that follows the results in a method, or in a callback."""
    options = {
        "initial_parameters": ndarrays_to_parameters(FIRST),
        "on_fit_config_fn": lambda _: dict(config),
        "on_evaluate_config_fn": lambda number: {"server-round": number},
    }
    if kind == "classic":
        return ClassicFollower(**options)

    def follow(results):
        config["step"] = sum(metrics["own"] for _, metrics in results)

    return strategy.FedAvg(evaluate_metrics_aggregation_fn=follow, **options)


@server.main()
def main(grid, context):
    """Start the strategy that the configuration names."""
    kind = context.run_config["kind"]
    config = ConfigRecord({"step": 1.0})

    def follow(contents, _weight):
        config["step"] = sum(content["metrics"]["loss"] for content in contents)

    def evaluate(number, _arrays):
        return MetricRecord({"loss": float(number)})

    def steer(number, arrays):
        config["step"] = 10.0 * (number + 1)
        return evaluate(number, arrays)

    if kind == "rows":
        FedAvg(weighted_by_key="rows").start(grid, ArrayRecord(FIRST), 3, train_config=config)
    if kind == "steering":
        FedAvg().start(grid, ArrayRecord(FIRST), 3, train_config=config, evaluate_fn=steer)
    if kind.startswith("classic"):
        ServerApp(server_fn=lambda _: ServerAppComponents(strategy=build_classic(kind, config)))(grid, context)
    chosen = FedAvg(evaluate_metrics_aggr_fn=follow) if kind == "callback" else Follower()
    chosen.start(grid, ArrayRecord(FIRST), 3, train_config=config, evaluate_fn=evaluate if kind == "central" else None)
