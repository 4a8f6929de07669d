"""Time a round of ``flobc run`` with almost no training, and show how long each stage takes.

There are ten trainers, four validators and 1.2 M parameters. All other settings are the defaults of ``flobc run``,
so blocks, models and updates are written to disk. ``--fedavg`` also measures plain FedAvg without encryption, which
computes what Flower does. The output is the median round with a table of its stages, or JSON with ``--json``.
"""

import argparse
import json
import statistics
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import thread
from typing import Any

from bench.speed.stopwatch import Stopwatch, TimedFunctions
from bench.speed.table import Report, format_stages, name_stages
from flobc import RunSettings, api
from flobc.chain.round_observers import Observer, RoundReport
from flobc.host.process_memory import keep_freed_memory
from flobc.learning.task_api import model_digest
from flobc.node import chain_followers, learning_engine, local_update, schedulers, trainer, validator, validator_jobs
from flobc.numerics.aggregation import weighted_mean
from flobc.numerics.codecs.chunking import EncodedSource

TRAINERS = 10
VALIDATORS = 4
PARAMETERS = 1_200_000
WARM_UP = 8

STAGES: TimedFunctions = (
    ("train (trivially)", local_update.TrainingEngine, "train_updates"),
    ("encode updates, compute candidates", local_update, "make_update"),
    ("hash updates", local_update, "chunk_digest"),
    ("sign updates", trainer.TrainerNode, "_sign"),
    ("evaluate candidates (trivially)", validator_jobs.LocalScorer, "_judge"),
    ("validators' duties and signatures", validator.ValidatorNode, "step"),
    ("log and state machine", chain_followers.SharedLog, "publish"),
    ("decode updates", EncodedSource, "read"),
    ("average", learning_engine.LearningEngine, "aggregate"),
    ("average", weighted_mean, "_add_weighted_mean"),
    ("hash the model", model_digest, "chunk_digest"),
    ("trainers' duties", trainer.TrainerNode, "step"),
    ("deliver updates to validators", validator.ValidatorNode, "on_payloads"),
    ("the rest of the event loop", schedulers.VirtualScheduler, "run_until"),
    ("the rest of the worker threads", thread._WorkItem, "run"),
)


class Rounds(Observer):
    """Collects the wall-clock seconds of each round, and calls a function when the warm-up is over."""

    def __init__(self, warm_up: int, on_warm: Callable[[], None]) -> None:
        self.seconds: list[float] = []
        self._warm_up = warm_up
        self._on_warm = on_warm

    def on_round(self, report: RoundReport) -> None:
        self.seconds.append(report.seconds)
        if len(self.seconds) == self._warm_up:
            self._on_warm()


def build_settings(options: argparse.Namespace, preset: str) -> RunSettings:
    return RunSettings(
        preset=preset,
        task=f"synthetic:parameters={options.parameters}",
        trainers=options.trainers,
        validators=VALIDATORS,
        rounds=options.warm_up + options.rounds,
    )


def measure(
    options: argparse.Namespace, on_warm: Callable[[], None] = lambda: None, preset: str = "default", **changes: Any
) -> tuple[list[float], float]:
    """Return the wall-clock seconds of each measured round, and the mean CPU seconds per round."""
    warm_cpu_s = 0.0

    def begin() -> None:
        nonlocal warm_cpu_s
        warm_cpu_s = time.process_time()
        on_warm()

    observer = Rounds(options.warm_up, begin)
    with tempfile.TemporaryDirectory() as folder:
        api.run(build_settings(options, preset), directory=folder, observer=observer, **changes)
        return observer.seconds[options.warm_up :], (time.process_time() - warm_cpu_s) / options.rounds


def measure_stages(options: argparse.Namespace) -> Report:
    """Return the mean CPU seconds of a round and of its stages. This slows down all later runs of the process."""
    watch = Stopwatch(STAGES)
    _, cpu_s = measure(options, on_warm=watch.laps.clear)
    stages = {name: seconds / options.rounds for name, seconds in watch.add_up().items()}
    return {"staged_cpu_s": cpu_s, **name_stages("staged_cpu_s", stages)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--rounds", type=int, default=40)
    parser.add_argument("--warm-up", type=int, default=WARM_UP, help="rounds at the start that do not count")
    parser.add_argument("--parameters", type=int, default=PARAMETERS)
    parser.add_argument("--trainers", type=int, default=TRAINERS)
    parser.add_argument("--fedavg", action="store_true", help="also measure plain FedAvg without encryption")
    parser.add_argument("--stages", action="store_true", help="add the stages to the JSON object")
    options = parser.parse_args()

    keep_freed_memory()  # as the command line does
    seconds, cpu = measure(options)
    report = {"round_s": statistics.median(seconds), "round_s_min": min(seconds), "round_cpu_s": cpu}
    if options.fedavg:
        seconds, _ = measure(options, preset="fedavg", encryption=False)
        report["fedavg_round_s"] = statistics.median(seconds)

    if options.json:
        if options.stages:
            report |= measure_stages(options)
        print(json.dumps(report))
        return

    print(", ".join(f"{key} {value:.3f}" for key, value in report.items()))
    print(format_stages("round", measure_stages(options)), end="")


if __name__ == "__main__":
    main()
