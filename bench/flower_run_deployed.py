"""Train the same Flower app in Flower's deployment mode and with ``flobc run``, and print the seconds that each took.

This is ``flower_run.py`` with a SuperLink and ten SuperNodes, which run before the time begins. On two cores, 20 rounds
would take Flower about half an hour. So Flower is stopped when it has taken ``--patience`` times as long as FLoBC.
``deployed_s`` is then a lower bound, and ``deployed_rounds`` says how many rounds Flower had finished.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import signal
import sys
import tempfile
import time
from importlib import metadata
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))  # so that this file can be run by its path

from bench import flower_quiet  # noqa: F401 - sets environment variables
from bench.flower_deployment import Deployment
from bench.flower_run import CLIENTS, copy_app, time_flobc
from bench.virtual_trainers import PACKAGES


def time_deployed(folder: Path, rounds: int, limit_s: float) -> tuple[float, int]:
    """Return the seconds from ``flwr run`` to the end of the run or to ``limit_s``, and the finished rounds."""
    deployment = Deployment(folder)
    try:
        deployment.start(CLIENTS)
        start = time.monotonic()
        run = deployment.start_program(
            "flwr", "run", str(folder / "app"), "bench", "--stream", "--run-config", f"rounds={rounds}"
        )
        deployment.wait_until(lambda: run.poll() is not None, limit_s)
        seconds = time.monotonic() - start
        if run.poll():
            raise SystemExit(f"Flower's run failed: {deployment.get_last_line()}")
        log = deployment.log.read_text(encoding="utf-8", errors="replace")
        finished = len(set(re.findall(r"Aggregated MetricRecord: .*eval_acc.*", log)))
        is_silent = time.time() - deployment.log.stat().st_mtime > seconds / 3
        if not finished or is_silent:  # a deployment that hangs must not count as slow
            raise SystemExit(f"Flower makes no progress after {seconds:.0f} s: {deployment.get_last_line()}")
        return seconds, finished
    finally:
        deployment.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--patience", type=float, default=21, help="stop Flower after this multiple of our time")
    parser.add_argument("--json", action="store_true", help="accepted for symmetry; the output is JSON")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("Stopped."))  # so that ``finally`` stops Flower
    os.environ.setdefault(PACKAGES, "")
    with tempfile.TemporaryDirectory(prefix="flower-", ignore_cleanup_errors=True) as folder:
        copy_app(Path(folder) / "app")
        flobc_s = time_flobc(folder, options.rounds)["flobc_s"]
        deployed_s, finished = time_deployed(Path(folder), options.rounds, options.patience * flobc_s)
    figures = {"deployed_s": deployed_s, "deployed_rounds": finished, "flobc_s": flobc_s, "rounds": options.rounds}
    sys.stdout.write(json.dumps({**figures, "flwr": metadata.version("flwr")}) + "\n")


if __name__ == "__main__":
    main()
