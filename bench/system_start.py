"""Measure what ``flobc up`` costs until its fourth block, also beside another checkout of FLoBC.

Six trainers and four validators learn the task ``digits``. No kernel is compiled yet, as on a new machine. The figures
are sums over the command and all of FLoBC's processes, without Kafka and Redis. *Private* memory is that which no other
process shares. *Proportional* memory adds each shared page once, so sharing hides nothing. The checkouts take turns.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

import psutil

from bench.processes import MARK, list_marked, marking
from flobc.host.cache_directory import get_cache

BLOCKS = 4
OPTIONS = ("--task", "digits", "--trainers", "6", "--validators", "4", "--rounds", str(BLOCKS))
MIB = 1 << 20
TIMEOUT_S = 900

# Each checkout reads its own chain, because their protocol versions can differ.
_WAIT = f"""
import sys
from pathlib import Path
from flobc.adapters.grpc import LedgerClient
from flobc.chain.local_system_directory import load_plan
next(iter(LedgerClient(load_plan(Path(sys.argv[1])).ledgers).follow({BLOCKS})))
"""


@dataclass(frozen=True)
class Cost:
    """What one process has used until the last block."""

    name: str
    cpu_s: float
    private_mib: float
    proportional_mib: float


def measure(programs: Path) -> list[Cost]:
    """Start a system with the programs of an environment, and return the cost of each process."""
    with tempfile.TemporaryDirectory() as folder:
        root = Path(folder, "system")
        cache = Path(folder, "flobc")
        cache.mkdir()
        for kafka in get_cache().glob("kafka-*"):  # its download is not measured
            (cache / kafka.name).symlink_to(kafka)
        with marking({"XDG_CACHE_HOME": folder, "PYTHONPATH": "", "PYTHONDONTWRITEBYTECODE": ""}) as environment:

            def run(*command: object) -> None:
                subprocess.run(
                    list(map(str, command)),
                    env=environment,
                    cwd=folder,
                    check=True,
                    stdout=subprocess.DEVNULL,
                    timeout=TIMEOUT_S,
                )

            before_s = _read_children_cpu_s()
            run(programs / "flobc", "up", "--dir", root, *OPTIONS, "--quiet")
            costs = [Cost("flobc up", _read_children_cpu_s() - before_s, 0.0, 0.0)]
            run(programs / "python", "-c", _WAIT, root)
            for process in list_marked(environment[MARK]):
                if "python" in Path(process.command.partition(" ")[0]).name:
                    running = psutil.Process(process.pid)
                    memory = running.memory_full_info()
                    costs.append(Cost(running.name(), process.cpu_s, memory.uss / MIB, memory.pss / MIB))
            return costs


def _read_children_cpu_s() -> float:
    times = os.times()
    return times.children_user + times.children_system


def main() -> None:
    """Print each checkout's medians, and their ratios."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", type=Path, metavar="DIR", help="another checkout, with its own .venv")
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--processes", action="store_true", help="also print each process of the last turn")
    options = parser.parse_args()
    checkouts = {"this checkout": Path(sys.executable).parent}
    if options.against is not None:
        checkouts[str(options.against)] = options.against.resolve() / ".venv/bin"
    turns = [{name: measure(programs) for name, programs in checkouts.items()} for _ in range(options.repeats)]
    medians = []
    for name in checkouts:
        cpu_s = statistics.median(sum(cost.cpu_s for cost in turn[name]) for turn in turns)
        private_mib = statistics.median(sum(cost.private_mib for cost in turn[name]) for turn in turns)
        proportional_mib = statistics.median(sum(cost.proportional_mib for cost in turn[name]) for turn in turns)
        medians.append((cpu_s, private_mib, proportional_mib))
        print(f"{name}: {cpu_s:.1f} CPU-s, {private_mib:.0f} MiB private, {proportional_mib:.0f} MiB proportional")
        if options.processes:
            for cost in turns[-1][name]:
                print(f"  {cost.cpu_s:5.1f} s {cost.private_mib:5.0f} MiB  {cost.name}")
    if options.against is not None:
        cpu, private, proportional = (ours / theirs for ours, theirs in zip(*medians, strict=True))
        print(f"ratios: CPU time {cpu:.2f}, private memory {private:.2f}, proportional memory {proportional:.2f}")


if __name__ == "__main__":
    main()
