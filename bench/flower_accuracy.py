"""Compare a Flower app on a chain with the same app in Flower itself: both train with the same clients and rounds.

Flower's side runs the whole ServerApp with its own strategy. Its clients answer one after another in this process,
because starting a process for each client takes longer than training these small models. For each seed, both sides
start from the same model. Afterwards, both last models are evaluated in the same way: by the ServerApp's central
evaluation, or by all clients.

Usage: python bench/flower_accuracy.py APP [--seeds 8] [--clients 4] [--run-config "key=value ..."]
"""

import argparse
import sys
import tempfile
from collections.abc import Iterable
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any

import numpy as np
from flwr.app import Context, Message, RecordDict
from flwr.common.config import get_fused_config_from_dir, get_project_config, parse_config_args
from flwr.serverapp import Grid
from flwr.supercore.object_ref import load_app
from flwr.supercore.run import Run

import flobc
from flobc.learning.frameworks.pytorch.determinism import own_randomness
from flobc.learning.learners.port import DataPlan
from flobc.learning.task_api.task import DataSource
from flobc.learning.tasks import get_task
from flobc.node.seeds import derive_seed
from flobc.report.confidence_intervals import estimate_mean


class LocalGrid(Grid):
    """Calls the ClientApp for each message. ``first`` is the first model sent, ``last`` the last one to evaluate."""

    def __init__(self, client_app: Any, clients: int, run_config: dict[str, Any]) -> None:
        self.client_app = client_app
        self.run_config = run_config
        nodes = {"num-partitions": clients}
        self.contexts = {
            number + 2: Context(1, number + 2, {"partition-id": number, **nodes}, RecordDict(), dict(run_config))
            for number in range(clients)
        }
        self.first: list[Any] = []
        self.last: list[Any] = []
        self.replies: dict[str, Message] = {}

    def set_run(self, run: Run) -> None:
        """Do nothing; there is one run."""

    @property
    def run(self) -> Run:
        """The only run."""
        return Run.create_empty(1)

    def create_message(self, content, message_type, dst_node_id, group_id, ttl=None):  # type: ignore[no-untyped-def]
        """Return a message."""
        return Message(content, dst_node_id, message_type, ttl=ttl, group_id=group_id)

    def get_node_ids(self) -> Iterable[int]:
        """Return all clients."""
        return list(self.contexts)

    def push_messages(self, messages: Iterable[Message]) -> Iterable[str]:
        """Let the clients answer."""
        names = []
        for message in messages:
            (record,) = message.content.array_records.values()
            arrays = [array.numpy() for array in record.values()]
            self.first = self.first or arrays
            if message.metadata.message_type == "evaluate":
                self.last = arrays

            name = str(len(self.replies))
            self.replies[name] = self.client_app(message, self.contexts[message.metadata.dst_node_id])
            names.append(name)
        return names

    def pull_messages(self, message_ids: Iterable[str]) -> Iterable[Message]:
        """Return the answers."""
        return [self.replies[name] for name in message_ids]

    def send_and_receive(self, messages: Iterable[Message], *, timeout: float | None = None) -> Iterable[Message]:
        """Return the answers to the messages."""
        return self.pull_messages(self.push_messages(messages))


def train_with_flower(folder: Path, clients: int, overrides: str, seed: int) -> tuple[list[Any], list[Any]]:
    """Return the arrays of the first and of the last model."""
    components = get_project_config(folder)["tool"]["flwr"]["app"]["components"]
    config = get_fused_config_from_dir(folder, parse_config_args([overrides]))
    client_app, server_app = (load_app(components[name], ValueError, folder) for name in ("clientapp", "serverapp"))
    grid = LocalGrid(client_app, clients, config)

    model_seed = derive_seed(seed, "model")  # the chain builds its first model with this seed
    with redirect_stdout(sys.stderr), own_randomness(model_seed):
        server_app(grid, Context(1, 1, {}, RecordDict(), dict(config)))
    return grid.first, grid.last


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("app", type=Path)
    parser.add_argument("--seeds", type=int, default=8)
    parser.add_argument("--clients", type=int, default=4)
    parser.add_argument("--validators", type=int, default=1)
    parser.add_argument("--run-config", default="")
    parser.add_argument("--norm-factor", type=float, help="the chain's limit for the norm of updates; 0: no limit")
    return parser.parse_args()


def main() -> None:
    """Print the accuracy of both sides for each seed, their means, and the mean difference."""
    given = parse_options()
    task: Any = get_task(f"flower:{given.app} {given.run_config}".strip())
    names = [tensor.name for tensor in task.model_info().tensors]
    test = task.open(DataPlan(DataSource(), given.clients)).test

    rounds = get_fused_config_from_dir(given.app, parse_config_args([given.run_config]))["num-server-rounds"]
    options: dict[str, Any] = {"trainers": given.clients, "validators": given.validators}
    if given.norm_factor is not None:
        options["norm_factor"] = given.norm_factor

    accuracies: dict[str, list[float]] = {"first": [], "flower": [], "chain": []}
    for seed in range(given.seeds):
        models = train_with_flower(given.app, given.clients, given.run_config, seed)
        first, last = (task.pack(dict(zip(names, arrays, strict=True))) for arrays in models)
        accuracies["first"].append(test.evaluate(first).accuracy)
        accuracies["flower"].append(test.evaluate(last).accuracy)

        with tempfile.TemporaryDirectory() as folder:
            result = flobc.run(
                task=task, seed=seed, rounds=rounds, directory=f"{folder}/run", task_noise="seeded", **options
            )
            result.verify(full=True)  # raises if the chain is invalid
        if not np.array_equal(result.prepared.initial_model, first):
            raise SystemExit(f"Seed {seed}: the two sides started from different models, so they cannot be compared.")
        accuracies["chain"].append(result.test_accuracy)

        shown = "  ".join(f"{name} {values[-1]:.4f}" for name, values in accuracies.items())
        rejected = sum(row["rejected"] for row in result.history)
        print(f"seed {seed}  {shown}  rejected {rejected}  verified", flush=True)

    differences = [chain - flower for chain, flower in zip(accuracies["chain"], accuracies["flower"], strict=True)]
    for name, values in {**accuracies, "chain - flower": differences}.items():
        print(f"{name}: {estimate_mean(values)}")


if __name__ == "__main__":
    main()
