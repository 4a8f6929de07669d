"""Fine-tune MiniLM with LoRA and differential privacy: on a chain, and with Opacus on the pooled data.

The model learns the section of Debian packages from their one-line descriptions, which ``apt-cache`` lists. Both sides
have the same examples, adapter, epsilon and number of passes over the data. The chain has its default rules.

The second part measures the peak memory of a private round, in which one trainer has 500 or 5,000 examples.
"""

import argparse
import itertools
import json
import os
import random
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from bench.peers.environment import ensure_environment
from bench.support.machine import format_machine, get_machine
from bench.support.virtual_trainers import PACKAGES
from examples.tutorial_data import SECTIONS, read_sections, write_table
from flobc.learning.data.task_uri import TEXT_MODEL, TaskUri

ROOT = Path(__file__).resolve().parents[1]
COLUMNS = ("text", "section")
EPSILON = "8"
TRAINERS = 3
PUBLIC_ROWS = 80
"""These rows are used only for the schema."""
SHARDS = (500, 5_000)
TRAINING_SHARE = 0.6
VALIDATION_EXAMPLES = "200"
"""The validator scores on all of its examples of the default table."""
FLOBC = [sys.executable, "-m", "flobc.cli.main"]

Rows = Sequence[tuple[str, str]]


def list_packages() -> Rows:
    """Return different descriptions with their sections, shuffled. The sections take turns."""
    rows = sorted(row for row in read_sections().items() if row[1] in SECTIONS)
    random.Random(0).shuffle(rows)
    groups = [[row for row in rows if row[1] == name] for name in SECTIONS]
    return [row for turn in zip(*groups, strict=False) for row in turn]


def write_task(folder: Path, public: Rows, rows: Rows) -> str:
    """Write a table, and a schema from the ``public`` rows. Return the name of their task."""
    schema = folder / "schema.json"
    if not schema.exists():
        described = folder / "public.csv"
        write_table(described, [COLUMNS, *public])
        measure([*FLOBC, "data", "describe", described, "--label=section", "--text=text", "--out", schema, "--json"])

    table = folder / f"packages-{len(rows)}.csv"
    write_table(table, [COLUMNS, *rows])
    return str(TaskUri(str(table), label="section", schema=str(schema), model=TEXT_MODEL))


def measure(command: Sequence[str | Path]) -> dict[str, Any]:
    """Run a program with one thread. Return the JSON that it prints, with ``cpu_s`` and ``peak_mib``."""
    changes = {"PYTHONPATH": str(ROOT), PACKAGES: sysconfig.get_path("purelib"), "OMP_NUM_THREADS": "1"}
    with subprocess.Popen(command, env=os.environ | changes, stdout=subprocess.PIPE, text=True) as process:
        output = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise SystemExit(f"This command failed: {' '.join(map(str, command))}")
    return {**json.loads(output), "cpu_s": usage.ru_utime + usage.ru_stime, "peak_mib": usage.ru_maxrss / 1024}


def run_chain(task: str, trainers: int, rounds: int, options: Sequence[str] = ()) -> dict[str, Any]:
    with tempfile.TemporaryDirectory() as folder:
        members = [f"--trainers={trainers}", "--validators=1", f"--rounds={rounds}", "--workers=1"]
        members.append(f"--validation-examples={VALIDATION_EXAMPLES}")
        command = [*FLOBC, "run", "--task", task, "--dp-epsilon", EPSILON, *members, *options]
        return measure([*command, "--dir", f"{folder}/run", "--json"])


def show(name: str, results: dict[str, Any]) -> None:
    usage = f"{results['cpu_s']:.0f} s of CPU time, peak memory {results['peak_mib']:.0f} MiB"
    print(f"{name}: test accuracy {results['test_accuracy']:.3f}, {usage}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--only", choices=("chain", "opacus", "memory"), action="append")
    parser.add_argument("--rows", type=int, default=1_000, help="rows of the table, of which 60 %% are for training")
    parser.add_argument("--passes", type=int, default=6, help="rounds of the chain, and epochs of Opacus")
    parser.add_argument("--opacus-rate", default="0.003", help="the learning rate of Opacus's AdamW")
    parser.add_argument("--options", default="", help="further options for the chain's flobc run")
    options = parser.parse_args()
    parts = options.only or ("chain", "opacus", "memory")

    packages = list_packages() if shutil.which("apt-cache") else []
    public = packages[:PUBLIC_ROWS]
    rows = packages[PUBLIC_ROWS:]
    if len(rows) < options.rows:
        raise SystemExit(f"apt-cache lists {len(rows)} usable packages; run apt-get update, or give fewer --rows.")

    print(format_machine(get_machine()))
    with tempfile.TemporaryDirectory() as folder:
        task = write_task(Path(folder), public, rows[: options.rows])
        if "chain" in parts:
            show(f"{TRAINERS} trainers", run_chain(task, TRAINERS, options.passes, options.options.split()))

        if "opacus" in parts:
            program = [ensure_environment(), "-m", "bench.peers.opacus_fine_tuning", task, "--epsilon", EPSILON]
            results = measure([*program, f"--epochs={options.passes}", f"--rate={options.opacus_rate}"])
            show(f"Opacus, {results['train']} training and {results['test']} test examples", results)

        if "memory" in parts:
            for size in SHARDS:
                # Both tables repeat the same texts, because the longest text decides how much memory a batch needs.
                repeated = list(itertools.islice(itertools.cycle(rows[: SHARDS[0]]), round(size / TRAINING_SHARE)))
                sized_task = write_task(Path(folder), public, repeated)
                show(f"one round with {size} examples", run_chain(sized_task, trainers=1, rounds=1))


if __name__ == "__main__":
    main()
