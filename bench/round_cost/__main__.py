"""Measure the CPU time of a simulated round in FLoBC and in pfl-research, with the same model, data and steps.

Both sides train on one thread, and test on 1,000 images after each round. FLoBC has its default rules: it also
compresses, encrypts and signs each update, and its validators score the round on 1,000 more images.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import numpy as np

from bench.peers.environment import ensure_environment, print_progress
from bench.support.perceptrons import WORKLOADS, Workload
from flobc.learning.data.mnist_files import read_idx_bytes, require_image_set
from flobc.text.formatting import build_table

HELD_OUT = 1000
WITHOUT_PEER = "tiny-2000"
"""This workload only shows how FLoBC's time grows with the number of trainers."""


def save_data(workload: Workload, images: Path, path: Path) -> None:
    """Write a workload's examples for both sides. A model with fewer inputs gets every second row and column."""
    parts = {
        "train": ("train", slice(workload.clients * workload.examples)),
        "validation": ("t10k", slice(HELD_OUT)),
        "test": ("t10k", slice(HELD_OUT, 2 * HELD_OUT)),
    }

    arrays: dict[str, Any] = {}
    for part, (prefix, rows) in parts.items():
        pixels, labels = read_idx_bytes(images, prefix)
        step = 1 if workload.widths[0] == pixels[0].size else 2
        arrays[part] = pixels[rows, ::step, ::step].reshape(-1, workload.widths[0]) / np.float32(255)
        arrays[f"{part}_labels"] = labels[rows].astype(np.int64)
    np.savez(path, **arrays)


def run_program(*command: str | Path) -> Any:
    environment = os.environ | {"OMP_NUM_THREADS": "1"}
    done = subprocess.run(command, stdout=subprocess.PIPE, check=True, env=environment)
    return json.loads(done.stdout.splitlines()[-1])


def measure(name: str, peer: Path, options: argparse.Namespace) -> dict[str, dict[str, float]]:
    """Return each side's median CPU time of a round, and its accuracy. The sides take turns."""
    passes: dict[str, list[dict[str, float]]] = {}
    with tempfile.TemporaryDirectory() as folder:
        data = Path(folder, "data.npz")
        save_data(WORKLOADS[name], require_image_set("fashion-mnist", options.data_dir), data)

        for number in range(options.passes):
            directory = [Path(folder, f"run-{number}")] if options.on_disk else []
            ours = run_program(sys.executable, "-m", "bench.round_cost.rounds", name, data, *directory)
            passes.setdefault("flobc", []).append(ours)
            if name != WITHOUT_PEER:
                passes.setdefault("pfl", []).append(run_program(peer, "-m", "bench.peers.pfl_rounds", name, data))
            times = ", ".join(f"{side} {reports[-1]['round_ms']:.0f} ms" for side, reports in passes.items())
            print_progress(f"{name}, pass {number + 1}: {times}")

    return {
        side: {key: statistics.median(each[key] for each in reports) for key in reports[0]}
        for side, reports in passes.items()
    }


def describe(results: dict[str, dict[str, dict[str, float]]]) -> list[str]:
    rows = []
    for name, sides in results.items():
        times_ms = [side["round_ms"] for side in sides.values()]
        compared = [f"{times_ms[1]:.0f}", f"{times_ms[0] / times_ms[1]:.2f}"] if "pfl" in sides else ["", ""]
        accuracies = " / ".join(f"{side['accuracy']:.3f}" for side in sides.values())
        rows.append([name, f"{times_ms[0]:.0f}", *compared, accuracies])
    lines = [*build_table(["workload", "FLoBC, CPU ms", "pfl, CPU ms", "ratio", "accuracies"], rows)]

    if {"tiny", WITHOUT_PEER} <= results.keys():
        growth = results[WITHOUT_PEER]["flobc"]["round_ms"] / results["tiny"]["flobc"]["round_ms"]
        lines.append(f"2,000 trainers cost {growth:.2f} times as much as 1,000.")
    return lines


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))
    parser.add_argument("--passes", type=int, default=3)
    parser.add_argument("--on-disk", action="store_true", help="let FLoBC write its run directory; pfl writes nothing")
    parser.add_argument("--data-dir", type=Path, default=os.environ.get("FLOBC_DATA_DIR"), help="has fashion-mnist")
    parser.add_argument("--peer", type=Path, help="a Python interpreter that has pfl; by default, one is installed")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()

    peer = options.peer or ensure_environment()
    results = {name: measure(name, peer, options) for name in options.workloads}
    print(json.dumps(results) if options.json else "\n".join(describe(results)))


if __name__ == "__main__":
    main()
