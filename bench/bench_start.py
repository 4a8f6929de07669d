"""Measure the CPU seconds that ``flobc run`` needs from the command to the end of its first round.

The first start is not counted, because it compiles and caches code. The stages are measured in another process.
"""

from __future__ import annotations

import argparse
import itertools
import json
import resource
import subprocess
import sys
import tempfile

from bench.figures import Report, format_stages, merge_reports, name_stages

TASK = "digits"
PROGRAM = "import sys; from flobc.cli.main import main; sys.exit(main())"
STAGED = """
import gc, sys, time
gc.disable()
times = [time.process_time()]
import torch
times.append(time.process_time())
import flobc.cli.main, flobc.cli.run, flobc.learning.torch_task, flobc.world.runner
times.append(time.process_time())
code = flobc.cli.main.main()
print(*times, time.process_time())
sys.exit(code)
"""
STAGES = ("start Python", "import torch", "import FLoBC", "load the data, train, score, seal, verify", "end Python")


def run_round(program: str, task: str) -> tuple[float, str]:
    """Run one round in a new process. Return its CPU seconds, and the last line that it printed."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.executable, "-c", program, "run", "--task", task, "--rounds", "1", "--dir", folder, "--quiet"]
        output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime, output.splitlines()[-1]


def measure(task: str) -> Report:
    total_s, line = run_round(STAGED, task)
    ends = itertools.pairwise([0, *map(float, line.split()), total_s])
    stages = {name: end - start for name, (start, end) in zip(STAGES, ends, strict=True)}
    return {"start_cpu_s": run_round(PROGRAM, task)[0], **name_stages("start_cpu_s", stages)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--task", default=TASK)
    parser.add_argument("--repeats", type=int, default=5)
    options = parser.parse_args()
    run_round(PROGRAM, options.task)
    report = merge_reports([measure(options.task) for _ in range(options.repeats)])
    print(json.dumps(report) if options.json else format_stages("start", report).strip())


if __name__ == "__main__":
    main()
