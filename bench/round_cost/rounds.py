"""Run a workload in FLoBC, with default rules: ``python -m bench.round_cost.rounds WORKLOAD DATA.npz [FOLDER]``."""

import json
import sys
import time

import numpy as np

from bench.support.perceptrons import LEARNING_RATE, WORKLOADS, compute_round_ms
from flobc import Examples, Splits, TorchTask, TrainSettings, run
from flobc.chain.round_observers import Observer, RoundReport
from flobc.host.process_memory import keep_freed_memory, reduced_garbage_collection


class RoundTimer(Observer):
    """Notes the CPU time at each block."""

    def __init__(self) -> None:
        self.ends_s: list[float] = []

    def on_round(self, report: RoundReport) -> None:
        self.ends_s.append(time.process_time())


def main(name: str, path: str, directory: str | None = None) -> None:
    workload = WORKLOADS[name]
    data = np.load(path)
    splits = Splits(
        Examples(data["train"], data["train_labels"]),
        Examples(data["validation"], data["validation_labels"]),
        Examples(data["test"], data["test_labels"]),
    )
    settings = TrainSettings(learning_rate=LEARNING_RATE, batch_size=workload.batch_size)

    timer = RoundTimer()
    result = run(
        task=TorchTask(name, workload.build_model, lambda _: splits, settings),
        trainers=workload.clients,
        participation=workload.drawn / workload.clients,
        rounds=workload.rounds,
        workers=1,
        directory=directory,
        observer=timer,
    )
    print(json.dumps({"round_ms": compute_round_ms(timer.ends_s), "accuracy": result.test_accuracy}))


if __name__ == "__main__":
    keep_freed_memory()
    with reduced_garbage_collection():  # both as on the command line
        main(*sys.argv[1:])
