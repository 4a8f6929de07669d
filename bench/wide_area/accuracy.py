"""Measure the time from the start of round 1 until a model has FedAvg's final accuracy, in FLoBC and in Flower.

Both sides store the model of each round. The models are tested afterwards, so that testing slows down neither side.
"""

from __future__ import annotations

import json
import os
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from bench.figures import Report
from bench.flower_deployment import START_TIMEOUT_S, Deployment
from bench.peer import ensure_environment, say
from bench.run import BenchError
from bench.wide_area.network import HUB, Link, Network, open_network
from bench.wide_area.system import FOLDER, ROOT, Chain, open_system
from bench.wide_area.tasks import fashion_training as training
from flobc.learning.data.mnist_files import read_idx_bytes, require_image_set
from flobc.learning.task_api.task import Examples
from flobc.node.seeds import derive_seed
from flobc.preparation.data_shards import deal_examples

TRAINERS = 10
PARTITION = "dirichlet:0.5"
SEED = 0
TRAIN_EXAMPLES = 20_000
VALIDATION_EXAMPLES = 2_000
MAX_ROUNDS_FACTOR = 4
"""FLoBC fails if it needs more than this many times the rounds of FedAvg."""
ROUNDING = 0.001
"""A model may lie this far below the target, because Flower adds its clients' models in the order of their arrival."""


@dataclass(frozen=True)
class Target:
    """FedAvg's test accuracy after each round, from 0 to 1, and the folder with the data."""

    data: Path
    accuracies: Sequence[float]

    @property
    def rounds(self) -> int:
        return len(self.accuracies)

    def is_reached(self, accuracy: float) -> bool:
        return accuracy >= self.accuracies[-1] - ROUNDING


def prepare_target(folder: Path, rounds: int) -> Target:
    """Write the data to ``folder`` and run FedAvg in this process, unless the folder already has the result."""
    os.environ["FLOBC_BENCH_DATA"] = str(folder)
    path = folder / f"fedavg-{rounds}.json"
    if not path.exists():
        _write_data(folder)
        path.write_text(json.dumps(_run_fedavg(rounds)), encoding="utf-8")
    return Target(folder, json.loads(path.read_text(encoding="utf-8")))


def _write_data(folder: Path) -> None:
    """Write the three splits, and for Flower's clients the shards that FLoBC's trainers will take."""
    directory = require_image_set("fashion-mnist", None)
    images, labels = read_idx_bytes(directory, "train")
    validation = slice(TRAIN_EXAMPLES, TRAIN_EXAMPLES + VALIDATION_EXAMPLES)
    parts = {
        "train": (images[:TRAIN_EXAMPLES], labels[:TRAIN_EXAMPLES]),
        "validation": (images[validation], labels[validation]),
        "test": read_idx_bytes(directory, "t10k"),
    }
    numbered = Examples(np.arange(TRAIN_EXAMPLES, dtype=np.float32)[:, None], labels[:TRAIN_EXAMPLES].astype(np.int64))
    shards = deal_examples(numbered, TRAINERS, PARTITION, derive_seed(SEED, "train shards"), None)
    for index in range(TRAINERS):
        rows = shards[index].features[:, 0].astype(np.int64)
        parts[f"shard-{index}"] = (images[rows], labels[rows])
    folder.mkdir(parents=True, exist_ok=True)
    for name, (pixels, classes) in parts.items():
        np.savez(folder / f"{name}.npz", pixels=pixels.reshape(len(pixels), -1), labels=classes.astype(np.int64))


def _run_fedavg(rounds: int) -> list[float]:
    shards = [training.load_examples(f"shard-{index}") for index in range(TRAINERS)]
    test = training.load_examples("test")
    vector = training.draw_model()
    accuracies = []
    for number in range(1, rounds + 1):
        trained = [training.train(vector, *shard, number) for shard in shards]
        vector = np.average(trained, axis=0, weights=[len(labels) for _, labels in shards]).astype(np.float32)
        accuracies.append(training.evaluate(vector, *test)[1])
    return accuracies


def measure_flobc(target: Target, link: Link, options: Sequence[str]) -> Report:
    """Return the seconds and rounds until a trainer holds a model with the target's accuracy. **Raises** BenchError."""
    with tempfile.TemporaryDirectory(prefix="flobc-models-") as folder:
        models = Path(folder)
        data = ["--partition", PARTITION, "--seed", str(SEED)]
        chain = Chain(
            ROOT, "fashion_task:task", TRAINERS, options=[*data, *options], environment=_locate(target, models)
        )
        with open_network(chain.list_members(), link) as network, open_system(chain, network) as system:
            system.begin(chain.list_members())
            start_s = time.time()
            for height in range(1, MAX_ROUNDS_FACTOR * target.rounds + 1):
                # Testing starts late. It slows FLoBC down only if FLoBC needs more rounds than FedAvg.
                awaited = max(height, target.rounds)
                system.wait_until((models / f"{awaited}.npy").exists, f"model {awaited}")
                if target.is_reached(accuracy := _test_model(models, height)):
                    say(f"round {height}, codec {system.ask_checkout('describe', 1, 1)['codec']}")
                    return {"time_s": _get_time_s(models, height) - start_s, "rounds": height, "accuracy": accuracy}
    raise BenchError(f"FLoBC has the accuracy {accuracy:.3f} after {height} rounds, not {target.accuracies[-1]:.3f}.")


def measure_flower(target: Target, link: Link, limit_s: float) -> Report:
    """Return Flower's seconds and rounds. If ``stopped`` is 1, it had not reached the target after ``limit_s``."""
    programs = ensure_environment().parent
    needed = next(number for number, accuracy in enumerate(target.accuracies, 1) if target.is_reached(accuracy))
    nodes = [f"trainer-{index}" for index in range(TRAINERS)]
    with tempfile.TemporaryDirectory(prefix="flower-") as folder, open_network(nodes, link) as network:
        models = Path(folder)
        environment = _locate(target, models) | {"OMP_NUM_THREADS": "1"}  # one thread, as in FLoBC's services
        deployment = Deployment(models, programs_folder=programs, environment=environment, is_detached=True)
        try:
            _start_flower(deployment, network, needed)
            if not deployment.wait_until((models / "0.npy").exists, START_TIMEOUT_S):
                raise BenchError(f"Flower's run did not start: {deployment.get_last_line()}")
            deployment.wait_until((models / f"{needed}.npy").exists, _get_time_s(models, 0) + limit_s - time.time())
        finally:
            deployment.stop()
        return _read_flower(target, models, needed, limit_s)


def _start_flower(deployment: Deployment, network: Network, rounds: int) -> None:
    deployment.start(TRAINERS, network.get_host(HUB), lambda client: network.enter(_name_organisation(client)))
    with network.enter(HUB):
        values = f"clients={TRAINERS} rounds={rounds}"
        deployment.start_program("flwr", "run", str(FOLDER / "flower_app"), "bench", "--run-config", values)


def _name_organisation(client: int | None) -> str:
    return HUB if client is None else f"trainer-{client}"


def _read_flower(target: Target, models: Path, needed: int, limit_s: float) -> Report:
    """Return the report of a stopped deployment. **Raises** BenchError if it hung, or did not compute FedAvg."""
    rounds = max(int(path.stem) for path in models.glob("[0-9]*.npy"))
    time_s = _get_time_s(models, rounds) - _get_time_s(models, 0)
    if not rounds or (rounds < needed and limit_s - time_s > 2 * time_s / rounds):
        raise BenchError(f"Flower made no progress after round {rounds}; a deployment that hangs is not slow.")
    accuracy = _test_model(models, rounds)
    if abs(accuracy - target.accuracies[rounds - 1]) > 5 * ROUNDING:
        raise BenchError(f"Flower's accuracy is {accuracy:.3f}, but FedAvg's is {target.accuracies[rounds - 1]:.3f}.")
    return {
        "time_s": time_s if rounds == needed else limit_s,
        "stopped": rounds < needed,
        "rounds": rounds,
        "needed_rounds": needed,
        "round_s": time_s / rounds,
        "accuracy": accuracy,
    }


def _locate(target: Target, models: Path) -> dict[str, str]:
    return {"FLOBC_BENCH_DATA": str(target.data), "FLOBC_BENCH_MODELS": str(models)}


def _test_model(models: Path, height: int) -> float:
    return training.evaluate(np.load(models / f"{height}.npy"), *training.load_examples("test"))[1]


def _get_time_s(models: Path, height: int) -> float:
    return (models / f"{height}.npy").stat().st_mtime
