"""Measure the CPU time that a study of three sites needs until its first block.

It counts everything from the start of Kafka: the commands that found the federation, the sites, their checks, and their
nodes. The study is a no-code study of a small table. CPU time is that of the whole machine, which must be idle.
"""

import argparse
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import numpy as np
import psutil

from flobc.chain.machine_info import describe_machine
from flobc.ops.local.kafka import start_kafka
from tests.support.running_sites import find_free_ports, running_sites

PATIENTS = {"north": 1500, "south": 1200, "west": 900}
"""With far fewer, a site would ask its steward."""


def write_table(path: Path, patients: int) -> None:
    generator = np.random.default_rng(patients)
    age, pressure, noise = generator.normal([60, 130, 0], [12, 15, 15], (patients, 3)).T
    rows = np.column_stack([age, pressure, age + pressure + noise > 200])
    np.savetxt(path, rows, "%d", ",", header="age,pressure,died", comments="")


def start_study(folder: Path) -> Iterator[str]:
    """Yield the name of each stage when it has ended."""
    with ExitStack() as stack:
        kafka = start_kafka(folder / "kafka")
        stack.callback(kafka.stop)
        yield "Kafka"

        sites = stack.enter_context(running_sites(folder))
        sites.is_warm = False
        port = find_free_ports(2 * len(PATIENTS))
        for number, (name, patients) in enumerate(PATIENTS.items()):
            write_table(folder / f"{name}.csv", patients)
            address = f"localhost:{port + 2 * number}"
            sites.run(f"flobc site init {name} --dataset rows={name}.csv --address {address} --approve without-code")
        identifier = sites.ask(f"flobc federation new bench */*.card --kafka {kafka.address}")["id"]
        for name in PATIENTS:
            sites.start(name, f"flobc site run {name} --federation bench.json --id {identifier}")
        yield "sites"

        sites.run("flobc study propose risk --dataset rows --label died --purpose Time --dir north", answer="yes")
        yield "proposal"

        sites.wait_for("north", "risk", lambda view: view.progress and view.progress.height)
        yield "checks and nodes"


def read_cpu_s() -> float:
    times = psutil.cpu_times()
    return times.user + times.nice + times.system


def measure_stages() -> dict[str, float]:
    """Return the CPU seconds of each stage."""
    stages_s: dict[str, float] = {}
    with tempfile.TemporaryDirectory() as folder, closing(start_study(Path(folder))) as stages:
        start_s = read_cpu_s()
        for stage in stages:
            stages_s[stage] = read_cpu_s() - start_s - sum(stages_s.values())
    return stages_s


def main() -> None:
    """Print the stages of each repeat, and the median of their sums."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--repeats", type=int, default=3)
    options = parser.parse_args()

    print(describe_machine(), flush=True)
    subprocess.run([sys.executable, "-m", "flobc.ops.compile_kernels"], check=True)

    totals_s = []
    for _ in range(options.repeats):
        stages_s = measure_stages()
        print(", ".join(f"{stage} {cpu_s:.1f}" for stage, cpu_s in stages_s.items()), flush=True)
        totals_s.append(sum(stages_s.values()))
    print(f"median: {statistics.median(totals_s):.1f} CPU-seconds until block 1")


if __name__ == "__main__":
    main()
