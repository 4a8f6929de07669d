"""Measure the CPU time of the round of ``bench_services.py`` in another checkout of FLoBC.

Only the command line is used, because the code of the two checkouts differs. The system runs for a fixed time after its
warm-up. Its CPU time is divided by the number of blocks that it made in this time.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))  # so that this file can be run by its path

from bench.bench_services import AGGREGATOR, PARAMETERS, PERIOD_S, SYNC, TRAINERS, VALIDATORS, WARM_UP
from bench.bench_verify import build_command
from bench.system_usage import measure_usage

SYSTEM = (
    f"--task synthetic:parameters={PARAMETERS} --trainers {TRAINERS} --validators {VALIDATORS} --ledgers 1 "
    f"--sync {SYNC} --aggregator {AGGREGATOR} --period {PERIOD_S}s --codec int16"
)
WARM_UP_LIMIT_S = 300.0
POLL_S = 2.0


def measure_round_cpu_s(checkout: Path, seconds: float) -> float:
    """Return the mean CPU seconds of a round of the services in ``checkout``."""
    environment = {**os.environ, "PYTHONPATH": str(checkout), "FLOBC_LOG_LEVEL": "DEBUG"}  # as in bench_services.py

    def ask(*arguments: str) -> Any:
        """Return the JSON that a ``flobc`` command prints."""
        command = build_command(*arguments, "--json")
        return json.loads(subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True).stdout)

    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        root = f"{folder}/chain"

        def get_height() -> int:
            return int(ask("status", root)["height"])

        processes = ask("up", "--dir", root, *SYSTEM.split(), "--no-explorer", "--quiet")["processes"]

        def get_cpu_s() -> float:
            return sum(usage.cpu_s for usage in measure_usage(processes).values())

        try:
            limit_s = time.monotonic() + WARM_UP_LIMIT_S
            while get_height() < WARM_UP:
                if time.monotonic() > limit_s:
                    raise SystemExit(f"The system of {checkout} made less than {WARM_UP} blocks.")
                time.sleep(POLL_S)
            first, before_s = get_height(), get_cpu_s()
            time.sleep(seconds)
            last, after_s = get_height(), get_cpu_s()
            return (after_s - before_s) / (last - first)
        finally:
            ask("down", "--dir", root, "--quiet")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--json", action="store_true", help="accepted for symmetry; the output is JSON")
    parser.add_argument("--seconds", type=float, default=30, help="how long the system is measured")
    parser.add_argument("--against", type=Path, metavar="DIR", required=True, help="the other checkout")
    options = parser.parse_args()
    print(json.dumps({"other_round_cpu_s": measure_round_cpu_s(options.against.resolve(), options.seconds)}))


if __name__ == "__main__":
    main()
