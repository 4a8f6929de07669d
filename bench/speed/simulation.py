"""Time ``flobc run --scenario`` with 1,000 virtual trainers and 20 rounds. With ``--json``, print one JSON object.

Every update is trained, encoded, signed, scored by four validators, certified in a block and written to disk.
``peers/flower_training.py`` measures the same clients in Flower's Ray simulation, which only trains and averages.
"""

import argparse
import json
import resource
import statistics
import tempfile
import time
from pathlib import Path

from bench.support.virtual_trainers import BATCH_SIZE, EPOCHS, PARTITION, ROUNDS, TASK, TRAINERS
from flobc import run
from flobc.chain.round_observers import Observer, RoundReport
from flobc.host.process_memory import keep_freed_memory, reduced_garbage_collection

VALIDATORS = 4


class Rounds(Observer):
    """Collects the wall-clock seconds of each round."""

    def __init__(self) -> None:
        self.seconds: list[float] = []

    def on_round(self, report: RoundReport) -> None:
        self.seconds.append(report.seconds)


def measure(trainers: int, rounds: int, workers: int) -> dict[str, float]:
    """Simulate once. Return its time, memory and accuracy."""
    scenario = {
        "run": {"task": TASK, "trainers": trainers, "validators": VALIDATORS, "rounds": rounds, "sync": "bsp"},
        "training": {"batch_size": BATCH_SIZE, "epochs": EPOCHS},
        "data": {"partition": PARTITION},
    }

    start_s = time.monotonic()
    start_cpu_s = time.process_time()
    observer = Rounds()
    with reduced_garbage_collection(), tempfile.TemporaryDirectory() as folder:
        result = run(scenario=scenario, directory=Path(folder), observer=observer, workers=workers)
        result.verify(full=False)

    return {
        "simulation_s": time.monotonic() - start_s,
        "round_s": statistics.median(observer.seconds),
        "round_s_min": min(observer.seconds),
        "cpu_s": time.process_time() - start_cpu_s,
        "peak_bytes": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024,
        "test_accuracy": result.test_accuracy or 0.0,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--trainers", type=int, default=TRAINERS)
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    parser.add_argument("--workers", type=int, default=0)
    options = parser.parse_args()

    keep_freed_memory()  # as the command line does
    report = measure(options.trainers, options.rounds, options.workers)

    if options.json:
        print(json.dumps(report))
        return
    for name, value in report.items():
        print(f"{name:>14}  {value:.6g}")


if __name__ == "__main__":
    main()
