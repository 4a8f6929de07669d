"""Run plain FedAvg in Flower's Ray simulation, and record when each round ends.

This module is imported in Flower's environment (``.bench/venv``).
"""

import argparse
import faulthandler
import itertools
import logging
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from bench.peers import flower_quiet  # isort: skip  # noqa: F401 - flwr reads these environment variables when it is imported

from flwr.app import Array, ArrayRecord, Context, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from flwr.serverapp import Grid, ServerApp
from flwr.serverapp.strategy import FedAvg
from flwr.simulation import run_simulation
from numpy.typing import NDArray

Build = Callable[[], NDArray]
"""Function that returns the initial model. It is called for each phase, so that no copy adds to Flower's memory."""
Train = Callable[[NDArray, int], tuple[NDArray, int]]
"""Function that trains a model as the client with this number. It returns the new model and the number of examples."""


@dataclass
class Phase:
    """A series of rounds with the same polling interval, and their results. None: Flower's default interval."""

    pull_interval_s: float | None = None
    stamps_s: list[float] = field(default_factory=list)
    model: NDArray | None = None

    def get_rounds_s(self) -> list[float]:
        return [after - before for before, after in itertools.pairwise(self.stamps_s)]


def build_client_app(train_client: Train) -> ClientApp:
    app = ClientApp()

    @app.train()
    def train(message: Message, context: Context) -> Message:
        client = int(context.node_config["partition-id"])
        trained, examples = train_client(message.content["arrays"]["weights"].numpy(), client)
        content = RecordDict(
            {
                "arrays": ArrayRecord({"weights": Array(trained)}),
                "metrics": MetricRecord({"num-examples": examples}),
            }
        )
        return Message(content=content, reply_to=message)

    return app


def run_phase(options: argparse.Namespace, grid: Grid, phase: Phase, clients: int, build_initial: Build) -> None:
    """Run plain FedAvg. Its evaluation hook runs before the first round and after each round, and records the time."""

    def take_time(server_round: int, record: ArrayRecord) -> None:
        phase.stamps_s.append(time.perf_counter())
        if server_round == options.rounds:
            phase.model = record["weights"].numpy()

    if phase.pull_interval_s is not None:
        grid.pull_interval = phase.pull_interval_s
    strategy = FedAvg(fraction_evaluate=0.0, min_train_nodes=clients, min_available_nodes=clients)
    strategy.start(
        grid=grid,
        initial_arrays=ArrayRecord({"weights": Array(build_initial())}),
        num_rounds=options.rounds,
        timeout=options.timeout_s,
        evaluate_fn=take_time,
    )


def simulate(
    options: argparse.Namespace,
    phases: Sequence[Phase],
    clients: int,
    build_initial: Build,
    train: Train,
) -> list[NDArray]:
    """Run all phases, each from the initial model, and return the last model of each.

    Raises:
        SystemExit: If the simulation ends too early.
    """
    faulthandler.dump_traceback_later(options.timeout_s, exit=True)
    logging.getLogger("flwr").setLevel(logging.ERROR)
    app = ServerApp()

    @app.main()
    def main(grid: Grid, context: Context) -> None:
        for phase in phases:
            run_phase(options, grid, phase, clients, build_initial)

    run_simulation(
        server_app=app,
        client_app=build_client_app(train),
        num_supernodes=clients,
        backend_config={
            "client_resources": {"num_cpus": options.client_cpus, "num_gpus": 0.0},
            "init_args": {"log_to_driver": False, "logging_level": "ERROR"},
        },
    )

    models = [phase.model for phase in phases if phase.model is not None]
    if len(models) < len(phases):
        raise SystemExit(f"Flower's simulation ended before round {options.rounds}; its log above says why.")
    return models


def build_parser(description: str | None, rounds: int, timeout_s: float) -> argparse.ArgumentParser:
    """Return a parser of the options that ``simulate`` needs, with these defaults."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rounds", type=int, default=rounds)
    parser.add_argument("--client-cpus", type=float, default=1, help="cores per client; 1 fills the machine")
    parser.add_argument("--timeout-s", type=float, default=timeout_s, help="the whole program stops after this")
    parser.add_argument("--json", action="store_true", help="accepted for symmetry; the output is JSON")
    return parser
