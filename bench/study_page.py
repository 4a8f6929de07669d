"""Measure the time from the last approval of a study without training to its page, beside a training's first block.

Two federations of four sites take turns on the tutorial's cohort. The one that trains may run another installation.
All times begin with the command ``flobc study approve`` at the last site, after a steward's time to read the review.
"""

from __future__ import annotations

import argparse
import json
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from flobc.chain.machine_info import describe_machine
from flobc.ops.local.kafka import start_kafka
from tests.support.running_sites import PATIENCE_S, ROOT, find_free_ports

SITES = ("north", "south", "east", "west")
FLOBC = Path(sys.executable).with_name("flobc")


class Federation:
    """Running sites of the program ``flobc``. All but the last consent by themselves."""

    def __init__(self, flobc: Path, folder: Path, kafka: str, stack: ExitStack) -> None:
        self._flobc = flobc
        self._folder = folder
        folder.mkdir()
        port = find_free_ports(2 * len(SITES))
        for number, name in enumerate(SITES):
            standing = "--approve without-code" * (name != SITES[-1])
            address = f"localhost:{port + 2 * number}"
            self.run(f"site init {name} --dataset patients=../cohort/{name}.csv --address {address} {standing}")
        identifier = self.run(f"federation new bench {' '.join(f'{n}/{n}.card' for n in SITES)} --kafka {kafka}")
        for name in SITES:
            command = [flobc, "site", "run", name, "--federation", "bench.json", "--id", identifier]
            stack.callback(
                stack.enter_context(subprocess.Popen(command, cwd=folder, stderr=subprocess.DEVNULL)).terminate
            )
        wait(lambda: all((folder / name / "public/overview.json").exists() for name in SITES))

    def run(self, words: str) -> str:
        done = subprocess.run(
            [self._flobc, *shlex.split(words)], cwd=self._folder, capture_output=True, text=True, check=False
        )
        assert not done.returncode, done.stderr
        return done.stdout.strip()

    def read(self, site: str, name: str) -> dict[str, Any]:
        studies = json.loads((self._folder / site / "public/overview.json").read_text())["studies"]
        return next((study for study in studies if study["name"] == name), {"sites": {}})

    def approve(self, name: str, options: str) -> float:
        """Propose a study, let the last site approve it, and return when that command began."""
        digest = self.run(f"study propose {name} --dataset patients {options} --purpose Time --dir {SITES[0]}")
        last = SITES[-1]
        wait(lambda: [each["state"] for each in self.read(last, name)["sites"].values()].count("waiting") == 1)
        wait(lambda: not self.read(last, name).get("is_checking"))
        start_s = time.monotonic()
        self.run(f"study approve {name} --digest {digest} --dir {last}")
        return start_s

    def time_page(self, name: str, options: str) -> float:
        start_s = self.approve(name, f"{options} --rounds 0")
        self.run(f"study export {name} --out {name} --wait --dir {SITES[0]}")
        return time.monotonic() - start_s

    def time_block(self, name: str) -> float:
        start_s = self.approve(name, "--label died --rounds 3")
        wait(lambda: (self.read(SITES[0], name).get("progress") or {}).get("height"))
        took_s = time.monotonic() - start_s
        wait(lambda: not any((self._folder / site / "studies" / name).exists() for site in SITES))
        return took_s


def wait(condition: Callable[[], object]) -> None:
    until_s = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < until_s, "The sites make no progress."
        time.sleep(0.05)


def main() -> None:
    """Print each turn, the medians, and their ratios."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--baseline", type=Path, default=FLOBC, help="the program flobc that trains")
    parser.add_argument("--repeats", type=int, default=3)
    options = parser.parse_args()
    print(describe_machine(), flush=True)
    turns = []
    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        subprocess.run([sys.executable, ROOT / "examples/tutorial_data.py", "cohort"], cwd=name, check=True)
        kafka = start_kafka(Path(name, "kafka"))
        stack.callback(kafka.stop)
        baseline = Federation(options.baseline.absolute(), Path(name, "baseline"), kafka.address, stack)
        ours = Federation(FLOBC, Path(name, "ours"), kafka.address, stack)
        for federation in (baseline, ours):  # this fills the caches, and gives the model to validate
            federation.time_block("model")
        for turn in range(options.repeats):
            block_s = baseline.time_block(f"train-{turn}")
            pages_s = [
                ours.time_page(f"describe-{turn}", "--label died"),
                ours.time_page(f"validate-{turn}", "--start-from model"),
            ]
            turns.append((block_s, *pages_s))
            print("first block {:.1f} s; description {:.1f} s; validation {:.1f} s".format(*turns[-1]), flush=True)
    block_s, *pages_s = map(statistics.median, zip(*turns, strict=True))
    for kind, page_s in zip(("description", "validation"), pages_s, strict=True):
        print(f"medians: {kind} {page_s:.1f} s, first block {block_s:.1f} s; ratio {page_s / block_s:.2f}")


if __name__ == "__main__":
    main()
