"""Train the same Flower app with ``flwr run`` and with ``flobc run``, and print the seconds that each command took.

This program runs in Flower's environment (``.bench/venv``). The app is ``examples/flower/digits-app``, with 10 clients.
Each command starts from nothing and ends after the last round. ``flwr run`` uses Flower's simulation with its default
settings. ``flobc run`` also has four validators, which score every update, and it verifies its chain at the end.

Both train a copy of the app that names no dependencies. Otherwise ``flwr run`` would first install them again, which
takes longer than the training.
"""

import argparse
import itertools
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from importlib import metadata
from pathlib import Path

from bench.peers import flower_quiet  # noqa: F401 - flower_quiet sets environment variables
from bench.speed.table import Report, merge_reports, name_stages
from bench.support import processes
from bench.support.virtual_trainers import PACKAGES

ROOT = Path(__file__).resolve().parents[2]
APP = ROOT / "examples" / "flower" / "digits-app"
CLIENTS = 10
VALIDATORS = 4
TIMEOUT_S = 500
FLOBC = f"""
import os, sys, time
sys.path.append(os.environ['{PACKAGES}'])
from flobc.cli.main import main, spare_collector
spare_collector()
from flobc.research.simulation.engine import SimulationEngine
times, run = [time.monotonic()], SimulationEngine.run
def run_timed(*arguments):
    times.append(time.monotonic())
    run(*arguments)
    times.append(time.monotonic())
SimulationEngine.run = run_timed
code = main()
print("stages end at", *times, time.monotonic())
sys.exit(code)
"""
STAGES = ("start and import FLoBC", "load the app and its libraries", "all rounds", "verify the chain", "end Python")


def copy_app(folder: Path) -> None:
    """Copy the app to ``folder``, without the list of its dependencies."""
    shutil.copytree(APP, folder)
    project = folder / "pyproject.toml"
    text = re.sub(r"(?m)^dependencies = .*$", "dependencies = []", project.read_text(encoding="utf-8"))
    project.write_text(text, encoding="utf-8")


def time_command(command: list[str], folder: str, accuracy: str) -> tuple[list[float], float]:
    """Run a command on the app's copy in ``folder``, and end all its processes.

    Return the seconds of its stages, and the last accuracy that it printed. A command can print the times
    between its stages after "stages end at".
    """
    changes = {
        "PATH": f"{Path(sys.prefix) / 'bin'}{os.pathsep}{os.environ['PATH']}",
        "PYTHONPATH": str(ROOT),
        "FLWR_HOME": folder,
    }

    with processes.marking(changes) as environment:
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        start = time.monotonic()
        done = subprocess.run(
            command,
            cwd=f"{folder}/app",
            env=environment,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        end = time.monotonic()

    accuracies = re.findall(accuracy, done.stdout + done.stderr)
    if done.returncode != 0 or not accuracies:
        raise SystemExit(f"{command[0]} ended with {done.returncode} and no accuracy: {done.stderr[-300:]}")

    between = map(float, done.stdout.partition("stages end at")[2].split())
    stages_s = [later - earlier for earlier, later in itertools.pairwise([start, *between, end])]
    return stages_s, float(accuracies[-1])


def time_flobc(folder: str, rounds: int) -> Report:
    """Run the app in ``folder`` with ``flobc run``. Return time and accuracy."""
    members = ["--trainers", str(CLIENTS), "--validators", str(VALIDATORS), "--rounds", str(rounds)]
    command = [sys.executable, "-c", FLOBC, "run", "--task", "flower:.", *members, "--dir", f"{folder}/chain"]
    seconds, accuracy = time_command(command, folder, r"test accuracy\s+([\d.]+)")
    stages = name_stages("flobc_s", dict(zip(STAGES, seconds, strict=True)))
    return {"flobc_s": sum(seconds), "flobc_accuracy": accuracy, **stages}


def time_flwr(folder: str, rounds: int) -> Report:
    """Run the app in ``folder`` with ``flwr run``. Return time and accuracy."""
    command = ["flwr", "run", ".", "--stream", "--federation-config", f"num-supernodes={CLIENTS}"]
    command += ["--run-config", f"rounds={rounds}"]
    (seconds,), accuracy = time_command(command, folder, r"'eval_acc': '([\d.e+-]+)'")
    return {"flwr_s": seconds, "flwr_accuracy": accuracy}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--repeats", type=int, default=1)
    parser.add_argument("--json", action="store_true", help="accepted for symmetry; the output is JSON")
    options = parser.parse_args()

    os.environ.setdefault(PACKAGES, "")
    reports = []
    for _ in range(options.repeats):
        with tempfile.TemporaryDirectory(prefix="flower-", ignore_cleanup_errors=True) as folder:
            copy_app(Path(folder) / "app")
            reports.append(time_flwr(folder, options.rounds) | time_flobc(folder, options.rounds))
    sys.stdout.write(json.dumps({**merge_reports(reports), "flwr": metadata.version("flwr")}) + "\n")


if __name__ == "__main__":
    main()
