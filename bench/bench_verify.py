"""Time ``flobc verify --full`` of a chain whose models were trivial to train.

The default chain has 1,000 blocks, 6 trainers, 4 validators and 40,000 parameters. With ``--against``, another checkout
of FLoBC makes its own chain with the same settings, and both verify their chains in turn.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

from bench.figures import Report, format_stages, name_stages
from bench.stopwatch import Stopwatch, TimedFunctions
from flobc.adapters.filesystem.stores import get_block_name
from flobc.chain import model_replay
from flobc.chain.readers import open_chain
from flobc.chain.readers.directory import DirectoryReader
from flobc.chain.verification import verify_chain
from flobc.host.process_memory import keep_freed_memory, reduced_garbage_collection
from flobc.node.aggregation import UpdateEngine
from flobc.node.payload_encryption import PayloadReader
from flobc.protocol import identity
from flobc.protocol.consensus import state_machine

ROOT = Path(__file__).resolve().parent.parent
PROGRAM = "import sys; from flobc.cli.main import main; sys.exit(main())"
TASK = "synthetic:parameters=40000"
STAGES: TimedFunctions = (
    ("check signatures", identity, "crypto_sign_open"),
    ("decode and apply the log", state_machine, "take_record"),
    ("compare with stored blocks and models", DirectoryReader, "has_block"),
    ("compare with stored blocks and models", DirectoryReader, "model"),
    ("read updates", model_replay.ModelReplay, "_load_payload"),
    ("hash updates", model_replay, "is_complete"),
    ("agree on keys", PayloadReader, "find_secret"),
    ("decrypt updates", PayloadReader, "read"),
    ("decode, filter and average", UpdateEngine, "aggregate"),
    ("hash models", UpdateEngine, "compute_digest"),
)


@dataclass(frozen=True)
class Duration:
    """How long a command took. ``cpu_s`` includes its child processes."""

    wall_s: float
    cpu_s: float


def build_command(*arguments: str) -> list[str]:
    """Return the command that runs ``flobc`` from the checkout in PYTHONPATH."""
    # -P: the current directory must not hide the checkout
    return [sys.executable, "-P", "-c", PROGRAM, *arguments]


def build_python_path(checkout: Path) -> str:
    """Return the PYTHONPATH for the library and the services of a checkout."""
    return os.pathsep.join(map(str, [checkout, *sorted(checkout.glob("services/*/"))]))


def execute(checkout: Path, folder: Path, *arguments: str) -> Duration:
    """Run a ``flobc`` command with the code in ``checkout``. **Raises** SystemExit if it fails.

    Python keeps its bytecode in ``folder``, because installed programs have it too.
    """
    start_s = time.monotonic()
    environment = {**os.environ, "PYTHONPATH": str(checkout), "PYTHONPYCACHEPREFIX": str(folder / "bytecode")}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    process = subprocess.Popen(build_command(*arguments, "--quiet"), stdout=subprocess.DEVNULL, env=environment)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise SystemExit(f"flobc {arguments[0]} of {checkout} failed with exit code {process.returncode}")
    return Duration(time.monotonic() - start_s, usage.ru_utime + usage.ru_stime)


def make_chain(checkout: Path, folder: Path, blocks: int) -> Path:
    """Return a chain of this length that ``checkout`` has made. An existing one in ``folder`` is continued."""
    if not (folder / "blocks" / get_block_name(blocks)).exists():
        members = ["--trainers", "6", "--validators", "4"]
        execute(checkout, folder.parent, "run", "--task", TASK, *members, "--rounds", str(blocks), "--dir", str(folder))
        execute(checkout, folder.parent, "verify", "--full", str(folder))  # not counted: it writes bytecode
    return folder


def measure(checkouts: dict[str, Path], folder: Path, options: argparse.Namespace) -> dict[str, float]:
    """Return the medians and minima of all repeats, for each checkout."""
    chains = {
        name: make_chain(checkout, folder / f"{name}-{options.blocks}", options.blocks)
        for name, checkout in checkouts.items()
    }
    timings: dict[str, list[float]] = {}
    for _ in range(options.repeats):
        for name, checkout in checkouts.items():
            duration = execute(checkout, folder, "verify", "--full", str(chains[name]))
            timings.setdefault(f"{name}_s", []).append(duration.wall_s)
            timings.setdefault(f"{name}_cpu_s", []).append(duration.cpu_s)
    report = {key: statistics.median(values) for key, values in timings.items()}
    return report | {f"{key}_min": min(values) for key, values in timings.items()} | measure_stages(chains["verify"])


def measure_stages(chain: Path) -> Report:
    """Verify a chain in this process. Return the CPU seconds of the process and of its stages."""
    start_s = time.process_time()
    watch = Stopwatch(STAGES)
    keep_freed_memory()
    with reduced_garbage_collection(), closing(open_chain(chain)) as reader:
        verify_chain(reader, full=True)
    cpu_s = time.process_time()
    return {"staged_cpu_s": cpu_s, **name_stages("staged_cpu_s", {"start and import": start_s, **watch.add_up()})}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--blocks", type=int, default=1000)
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--against", type=Path, metavar="DIR", help="another checkout of FLoBC, to measure in turn")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="directory in which to keep the chains for later")
    options = parser.parse_args()
    checkouts = {"verify": ROOT} | ({} if options.against is None else {"other": options.against.resolve()})
    with ExitStack() as stack:
        folder = options.keep or Path(stack.enter_context(tempfile.TemporaryDirectory()))
        report = measure(checkouts, folder, options)
    if options.json:
        print(json.dumps(report))
        return
    for name, checkout in checkouts.items():
        print(f"{report[f'{name}_s']:7.2f} s, {report[f'{name}_cpu_s']:7.2f} s of CPU time: {checkout}")
    if options.against is not None:
        wall, cpu = (report[f"verify_{unit}"] / report[f"other_{unit}"] for unit in ("s", "cpu_s"))
        print(f"ratio: {wall:.2f}, {cpu:.2f} of the CPU time")
    print(format_stages("verify", report), end="")


if __name__ == "__main__":
    main()
