"""Measure the CPU time of the round of ``bench_services.py`` in another checkout of FLoBC.

Only its command line is used, because the code of the two checkouts differs. The ledger's log shows when each
round ends. Updates are encrypted if the other checkout does this by default.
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

from bench.bench_services import AGGREGATOR, PARAMETERS, SYNC, TRAINERS, VALIDATORS, WARM_UP
from bench.bench_verify import build_command, build_python_path
from bench.system_usage import measure_usage
from flobc.chain.local_system_directory import get_process

SYSTEM = (
    f"--task synthetic:parameters={PARAMETERS} --trainers {TRAINERS} --validators {VALIDATORS} --ledgers 1 "
    f"--sync {SYNC} --aggregator {AGGREGATOR} --codec int16"
)
LIMIT_S = 300.0
POLL_S = 0.05


def wait_for_block(root: Path, height: int) -> None:
    """Return when the ledger certifies this block. **Raises** SystemExit if it already has, or takes too long."""
    log = get_process(root, "ledger", 0).log
    line = f"block {height} is certified".encode()
    limit_s = time.monotonic() + LIMIT_S
    if line in log.read_bytes():
        raise SystemExit(f"Block {height} was certified before the measurement was ready; run this program again.")
    while line not in log.read_bytes():
        if time.monotonic() > limit_s:
            raise SystemExit(f"The other checkout did not make block {height} within {LIMIT_S:.0f} s.")
        time.sleep(POLL_S)


def measure_round_cpu_s(checkout: Path, rounds: int) -> float:
    """Return the mean CPU seconds of a round of the services in ``checkout``."""
    # The log level is that of bench_services.py.
    environment = {**os.environ, "PYTHONPATH": build_python_path(checkout), "FLOBC_LOG_LEVEL": "DEBUG"}

    def ask(*arguments: str) -> Any:
        """Return the JSON that a ``flobc`` command prints."""
        command = build_command(*arguments, "--json")
        return json.loads(subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True).stdout)

    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        root = f"{folder}/chain"

        processes = ask("up", "--dir", root, *SYSTEM.split(), "--no-explorer", "--quiet")["processes"]

        def measure_after(height: int) -> float:
            wait_for_block(Path(root), height)
            return sum(usage.cpu_s for usage in measure_usage(processes).values())

        try:
            before_s = measure_after(WARM_UP)
            return (measure_after(WARM_UP + rounds) - before_s) / rounds
        finally:
            ask("down", "--dir", root, "--quiet")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--json", action="store_true", help="accepted for symmetry; the output is JSON")
    parser.add_argument("--rounds", type=int, default=40)
    parser.add_argument("--against", type=Path, metavar="DIR", required=True, help="the other checkout")
    options = parser.parse_args()
    print(json.dumps({"other_round_cpu_s": measure_round_cpu_s(options.against.resolve(), options.rounds)}))


if __name__ == "__main__":
    main()
