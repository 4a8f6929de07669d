"""Measure how much memory ``flobc run`` needs for a large model, in copies of the model.

There are four validators, and the training is trivial. The result is the highest resident memory of the process. It
contains about 0.4 GB for Python and its libraries, whatever the model's size.
"""

import argparse
import json
import subprocess
import sys
import tempfile

CASES = {"25m_10": (25_600_000, 10), "124m_4": (124_000_000, 4), "124m_10": (124_000_000, 10)}
"""The number of parameters and of trainers, by the name of each case."""
ROUNDS = 2
PROGRAM = """
import resource, sys
from flobc.cli.main import main
code = main()
print(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss)
sys.exit(code)
"""


def measure_peak_bytes(task: str, trainers: int, workers: int) -> int:
    """Run a chain in a new process, and return the highest resident memory of this process."""
    members = ["--trainers", str(trainers), "--validators", "4", "--rounds", str(ROUNDS), "--workers", str(workers)]
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.executable, "-c", PROGRAM, "run", "--task", task, *members, "--quiet", "--dir", folder]
        output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return 1024 * int(output.split()[-1])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--parameters", type=int, help="measure only one case, with this model")
    parser.add_argument("--trainers", type=int, default=10, help="number of trainers, with --parameters or --task")
    parser.add_argument("--task", help="measure only this task, such as bench.update_size:whole")
    parser.add_argument("--workers", type=int, default=0, help="as in flobc run")
    options = parser.parse_args()

    if options.task:
        print(json.dumps({"task_gb": measure_peak_bytes(options.task, options.trainers, options.workers) / 1e9}))
        return

    cases = CASES if options.parameters is None else {"chosen": (options.parameters, options.trainers)}
    results: dict[str, float] = {}
    for name, (parameters, trainers) in cases.items():
        peak_bytes = measure_peak_bytes(f"synthetic:parameters={parameters}", trainers, options.workers)
        copies = peak_bytes / (4 * parameters)
        results |= {f"{name}_gb": peak_bytes / 1e9, f"{name}_copies": copies}
        if not options.json:
            print(f"{parameters:,} parameters, {trainers} trainers: {peak_bytes / 1e9:.2f} GB, {copies:.1f} copies")

    if options.json:
        print(json.dumps(results))


if __name__ == "__main__":
    main()
