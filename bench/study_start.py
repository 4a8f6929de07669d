"""Measure the time from a study's last approval to its first block, beside ``flobc up`` with the same nodes.

Four sites each run a ledger, a trainer and a validator, and ``flobc up`` starts four of each. The two take turns. Both
times begin with the command, and end when a ledger has block 1. The sites use a Kafka that already runs, as in a real
federation, whereas ``flobc up`` starts its own. So its time is also given without the start of Kafka.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

from flobc.adapters.grpc import LedgerClient
from flobc.chain.local_system_directory import load_plan
from flobc.chain.machine_info import describe_machine
from flobc.ops.local.kafka import start_kafka
from tests.support.running_sites import RunningSites, find_free_ports, running_sites

SITES = ("east", "north", "south", "west")
FLOBC = Path(sys.executable).with_name("flobc")


def found(sites: RunningSites, kafka: str) -> None:
    """Create and start the sites. All but the last consent by themselves."""
    (sites.folder / "data").mkdir()
    port = find_free_ports(2 * len(SITES))
    for number, name in enumerate(SITES):
        standing = "--approve without-code" * (name != SITES[-1])
        sites.run(f"flobc site init {name} --dataset rows=data --address localhost:{port + 2 * number} {standing}")
    identifier = sites.ask(f"flobc federation new bench */*.card --kafka {kafka}")["id"]
    for name in SITES:
        sites.start(name, f"flobc site run {name} --federation bench.json --id {identifier}")


def time_study(sites: RunningSites, task: str, name: str) -> float:
    """Return the seconds from the last approval to the first block."""
    last = SITES[-1]
    digest = sites.ask(f"flobc study propose {name} {task} --dataset rows --rounds 3 --purpose Time --dir east")[
        "digest"
    ]
    sites.wait_for(last, name, lambda view: sum(answer.state == "waiting" for answer in view.sites.values()) == 1)
    start_s = time.monotonic()
    sites.run(f"flobc study approve {name} --digest {digest} --dir {last}")
    sites.wait_for(SITES[0], name, lambda view: view.progress and view.progress.height)
    took_s = time.monotonic() - start_s
    while any((sites.folder / site / "studies" / name).exists() for site in SITES):
        time.sleep(0.2)
    return took_s


def time_up(root: Path, task: str) -> tuple[float, float]:
    """Return the seconds from ``flobc up`` to the first block, and those of them in which Kafka started."""
    nodes = [word for role in ("trainers", "validators", "ledgers") for word in (f"--{role}", str(len(SITES)))]
    command = [FLOBC, "up", "--dir", root, "--task", task, "--rounds", "3", "--no-explorer", *nodes]
    start_s = time.monotonic()
    try:
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
            said_s = {line.split()[0]: time.monotonic() for line in process.stderr if line.strip()}
        with closing(LedgerClient(load_plan(root).ledgers[:1])) as ledger:
            next(iter(ledger.follow(1)))
        return time.monotonic() - start_s, said_s["Redis"] - said_s["Kafka"]
    finally:
        subprocess.run([FLOBC, "down", "--dir", root], capture_output=True, check=True)


def main() -> None:
    """Print each turn, the medians, and their ratios."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--task", default="digits", help="a shipped task (default: digits)")
    parser.add_argument("--repeats", type=int, default=3)
    options = parser.parse_args()
    print(describe_machine(), flush=True)
    subprocess.run([sys.executable, "-m", "flobc.ops.compile_kernels"], check=True)
    turns = []
    with tempfile.TemporaryDirectory() as name:
        kafka = start_kafka(Path(name, "kafka"))
        try:
            with running_sites(Path(name)) as sites:
                found(sites, kafka.address)
                for turn in range(options.repeats):
                    study_s = time_study(sites, options.task, f"turn-{turn}")
                    up_s, kafka_s = time_up(Path(name, f"up-{turn}"), options.task)
                    print(f"study {study_s:.1f} s; flobc up {up_s:.1f} s, with {kafka_s:.1f} s for Kafka", flush=True)
                    turns.append((study_s, up_s, up_s - kafka_s))
        finally:
            kafka.stop()
    study_s, up_s, nodes_s = map(statistics.median, zip(*turns, strict=True))
    print(f"medians: study {study_s:.1f} s, flobc up {up_s:.1f} s; ratio {study_s / up_s:.2f}")
    print(f"without the start of Kafka: flobc up {nodes_s:.1f} s; ratio {study_s / nodes_s:.2f}")


if __name__ == "__main__":
    main()
