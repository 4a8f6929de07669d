"""Measure the CPU time of an update in a system of many trainers, with real Kafka, Redis and gRPC.

``flobc up`` starts the trainers in four processes, the validators and a ledger, with the default parameters. The result
is the CPU time of each role, divided by the number of accepted updates. It also has the bytes that a round adds to the
log, and those that the last process of trainers gets from the ledger. With the synthetic task, it has one trainer.
"""

import argparse
import json
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from bench.support.processes import Usage, read_process
from bench.support.system_usage import measure_usage
from flobc.chain.local_system_directory import get_process, load_plan
from flobc.text.formatting import build_table

PROGRAM = "import sys; from flobc.cli.main import main; sys.exit(main())"
_SYNTHETIC = "--task synthetic:parameters=20000"
SYSTEMS = {
    "digits": ("--trainers 100 --trainers-per-process 25 --validators 4", 8),
    "100:4": (f"{_SYNTHETIC} --trainers 100 --trainers-per-process 33 --validators 4", 8),
    "100:16": (f"{_SYNTHETIC} --trainers 100 --trainers-per-process 33 --validators 16", 3),
    "1000:4": (f"{_SYNTHETIC} --trainers 1000 --trainers-per-process 333 --validators 4", 2),
}
"""Options, and the rounds that are not measured, in which kernels are compiled and Java compiles Kafka."""
SILENCE_S = 180.0
POLL_S = 0.05
_BLOCK = re.compile(rb"block (\d+): (\d+) accepted")


@contextmanager
def running(root: Path, options: Sequence[str]) -> Iterator[dict[str, int | None]]:
    """Context manager: run a system, and yield its process ids by name."""

    def ask(*arguments: str) -> Any:
        command = [sys.executable, "-P", "-c", PROGRAM, *arguments, "--dir", str(root), "--quiet", "--json"]
        return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)

    try:
        yield ask("up", *options, "--no-explorer")["processes"]
    finally:
        if (root / "system.json").exists():
            ask("down")


def read_accepted(root: Path) -> dict[int, int]:
    """Return the number of accepted updates by height, from the log of a validator."""
    lines = _BLOCK.findall(get_process(root, "validator", 0).log.read_bytes())
    return {int(height): int(count) for height, count in lines}


def wait_for_blocks(root: Path, count: int) -> int:
    """Wait for this many new blocks, and return the height. Exit if the chain stalls."""
    first = max(read_accepted(root), default=0)
    height = first
    last_block_s = time.monotonic()

    while height < first + count:
        time.sleep(POLL_S)
        newest = max(read_accepted(root), default=0)
        if newest > height:
            height = newest
            last_block_s = time.monotonic()
        elif time.monotonic() > last_block_s + SILENCE_S:
            raise SystemExit(f"The system made no block for {SILENCE_S:.0f} s after block {height}.")
    return height


def count_received(root: Path, pid: int | None) -> int:
    """Return the bytes that a process has received from the ledger."""
    port = load_plan(root).ledgers[0].rpartition(":")[2]
    sockets = subprocess.check_output(["ss", "-tinpHO", "state", "established", f"dport = :{port}"], text=True)
    return sum(map(int, re.findall(rf"pid={pid},.*bytes_received:(\d+)", sockets)))


def measure_system(name: str, options: Sequence[str], rounds: int) -> dict[str, float]:
    """Return the measurements of a new system by their titles."""
    system, warm_up = SYSTEMS[name]
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        root = Path(folder) / "chain"
        with running(root, [*system.split(), "--ledgers", "1", *options]) as processes:
            if read_process(Path(f"/proc/{processes['kafka']}")).command.startswith("docker"):
                raise SystemExit("Kafka runs in Docker, where its CPU time is not counted; stop the Docker engine.")
            trainer = [pid for process, pid in processes.items() if process.startswith("trainer")][-1]

            def measure_after(blocks: int) -> tuple[int, dict[str, Usage], dict[str, int]]:
                height = wait_for_blocks(root, blocks)
                sizes = {
                    "log": sum(path.stat().st_size for path in root.glob("kafka/data/*.log-0/*.log")),
                    "to a trainer": count_received(root, trainer),
                }
                return height, measure_usage(processes), sizes

            first, before, bytes_before = measure_after(warm_up)
            last, after, bytes_after = measure_after(rounds)
            updates = sum(count for height, count in read_accepted(root).items() if first < height <= last)

    cpu_ms = {role: 1000 * (after[role].cpu_s - before[role].cpu_s) / updates for role in before}
    cpu_ms["all"] = sum(cpu_ms.values())
    cpu_ms["all but trainers"] = cpu_ms["all"] - cpu_ms["trainer"]
    traffic = {
        f"kB per round: {way}": (bytes_after[way] - bytes_before[way]) / 1000 / (last - first) for way in bytes_after
    }
    return {f"CPU ms per update: {role}": value for role, value in cpu_ms.items()} | traffic


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("system", nargs="?", choices=list(SYSTEMS), default="digits")
    parser.add_argument("--passes", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=16, help="default: 16, with one change of the reading keys")
    parser.add_argument("--options", default="", help="more options of flobc up")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()

    passes = [measure_system(options.system, options.options.split(), options.rounds) for _ in range(options.passes)]
    medians = {title: statistics.median(each[title] for each in passes) for title in passes[0]}
    rows = [[title, f"{value:.2f}"] for title, value in medians.items()]
    print(json.dumps(medians) if options.json else "\n".join(build_table([options.system, "median"], rows)))


if __name__ == "__main__":
    main()
