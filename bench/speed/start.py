"""Measure the CPU seconds that ``flobc run`` needs from the command to the end of its first round.

The first start is not counted, because it compiles and caches code. Verifying the chain and ending Python come after
the round, and are not counted either. Nor are worker processes, which the task ``digits`` does not have.
"""

import argparse
import itertools
import json
import subprocess
import sys
import tempfile

from bench.speed.table import Report, format_stages, merge_reports, name_stages

TASK = "digits"
PROGRAM = """
import sys, time
times = [time.process_time()]
from flobc.cli.main import main, spare_collector
spare_collector()
import flobc.cli.run_execution
from flobc.research.simulation.runner import RoundRecorder, SimulationEngine
times.append(time.process_time())
import torch
times.append(time.process_time())
def note_before(function):
    return lambda *arguments: (times.append(time.process_time()), function(*arguments))[1]
SimulationEngine.run, RoundRecorder.on_round = note_before(SimulationEngine.run), note_before(RoundRecorder.on_round)
code = main()
print(*times)
sys.exit(code)
"""
STAGES = (
    "start Python",
    "import FLoBC and numpy",
    "import torch",
    "load the data, create the chain",
    "the first round: train, score, seal",
)


def measure(task: str) -> Report:
    """Run one round in a new process. Return its CPU seconds until the round's block is certified, and their stages."""
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.executable, "-c", PROGRAM, "run", "--task", task, "--rounds", "1", "--dir", folder, "--quiet"]
        output = subprocess.run(command, capture_output=True, text=True, check=True).stdout

    times = [0, *map(float, output.splitlines()[-1].split())]
    stages = {name: end - start for name, (start, end) in zip(STAGES, itertools.pairwise(times), strict=True)}
    return {"start_cpu_s": times[-1], **name_stages("start_cpu_s", stages)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--task", default=TASK)
    parser.add_argument("--repeats", type=int, default=5)
    options = parser.parse_args()

    measure(options.task)  # compiles and caches code
    report = merge_reports([measure(options.task) for _ in range(options.repeats)])
    print(json.dumps(report) if options.json else format_stages("start", report).strip())


if __name__ == "__main__":
    main()
