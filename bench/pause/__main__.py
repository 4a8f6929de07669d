"""Measure how long trainers wait between two trainings, and what a round costs, with real Kafka and Redis.

FLoBC, torchft's DiLoCo and an all-reduce of gloo take turns. The table has the median of the passes. The peers run in
``.bench/torchft``, which is created if it is missing. It needs Linux, torch, Java and Redis, 16 GiB of memory, and a
machine that does nothing else.
"""

import argparse
import json
import statistics
import subprocess
import tempfile
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from bench.pause.rows import MEASUREMENTS, PEER_OPTIONS, ROWS, Results, Row
from bench.pause.system import Setup
from bench.peers.environment import ROOT, PeerError, ensure_environment, print_progress
from bench.support.machine import format_machine, get_machine
from bench.support.processes import marking
from flobc.ops.local.kafka import start_kafka

OURS = "FLoBC"
COMPARED_PEER = "torchft"
PEER_ENVIRONMENT = ROOT / ".bench" / "torchft"
PEER_REQUIREMENTS = ROOT / "bench" / "peers" / "torchft-requirements.txt"
PEER_PYTHON = "python3.13"
"""The newest for which torchft has a wheel. uv downloads it if it is missing."""
PEER_TIMEOUT_S = 600

Pass = dict[str, Results]
"""The results of one pass, by side: FLoBC or a peer."""


def run_pass(names: Sequence[str], setup: Setup, peer_python: Path | None) -> Pass:
    """Run each named measurement once for every side.

    The sides take turns within a measurement, so that a drift of the machine's speed affects them alike.
    """
    results: dict[str, dict] = defaultdict(dict)
    for name in names:
        numbers_by_side = {OURS: MEASUREMENTS[name](setup)}
        if peer_python is not None and name in PEER_OPTIONS:
            numbers_by_side |= measure_peers(peer_python, PEER_OPTIONS[name])

        for side, numbers in numbers_by_side.items():
            results[side][name] = numbers
            print_progress(f"{name}, {side}: " + ", ".join(f"{key} {value:.4g}" for key, value in numbers.items()))
    return dict(results)


def measure_peers(python: Path, options: str) -> dict[str, dict[str, float]]:
    """Run ``peers/diloco.py`` with these options, and return its measurements by peer and then by key."""
    command = [str(python), "-m", "bench.peers.diloco", *options.split()]
    with marking({"PYTHONPATH": str(ROOT), "OMP_NUM_THREADS": "1"}) as environment:
        process = subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=PEER_TIMEOUT_S, check=False
        )

    if process.returncode:
        raise SystemExit(f"The peers failed; --no-peers leaves them out.\n{process.stderr[-2000:]}")
    return json.loads(process.stdout.splitlines()[-1])


def format_table(rows: Sequence[Row], passes: Sequence[Pass]) -> str:
    """Return a Markdown table with the median of each side, and the ratio of FLoBC to torchft."""
    sides = list(passes[0])
    header = ["", *sides]
    if COMPARED_PEER in sides:
        header.append(f"ratio to {COMPARED_PEER}")

    lines = [header, ["---"] * len(header)]
    for row in rows:
        values = {side: [row.compute(results[side]) for results in passes] for side in sides}
        cells = [format_median(values[side]) for side in sides]
        if COMPARED_PEER in sides:
            theirs = values[COMPARED_PEER]
            cells.append("" if None in theirs else format_ratio(values[OURS], theirs))
        lines.append([row.label, *cells])
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def format_median(values: Sequence[float | None]) -> str:
    """Return the median over the passes, or an empty cell if a pass has no value."""
    return "" if None in values else f"{statistics.median(values):.4g}"


def format_ratio(ours: Sequence[float], theirs: Sequence[float]) -> str:
    """Return the median of the passes' ratios, with the smallest and the largest."""
    ratios = [mine / other for mine, other in zip(ours, theirs, strict=True)]
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def parse_options() -> argparse.Namespace:
    choices = list(dict.fromkeys(row.measurement for row in ROWS))
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=choices, default=choices, help="the rows of these measurements")
    parser.add_argument("--passes", type=int, default=3, help="how often the sides take turns; default: 3")
    parser.add_argument("--rounds", type=int, help="measured rounds of each system; default: those in rows.py")
    parser.add_argument("--no-peers", action="store_true", help="leave out torchft and gloo")
    parser.add_argument("--out", type=Path, metavar="FILE.json", help="gets all numbers after each pass")

    options = parser.parse_args()
    if options.passes < 1 or (options.rounds is not None and options.rounds < 1):
        parser.error("--passes and --rounds must be at least 1")
    return options


def prepare_peers() -> Path:
    """Return the Python of the peers' environment, which is created if it is missing."""
    try:
        return ensure_environment(PEER_ENVIRONMENT, PEER_REQUIREMENTS, PEER_PYTHON)
    except PeerError as error:
        raise SystemExit(f"{error} --no-peers leaves them out.") from error


def main() -> None:
    """Run all passes on one Kafka broker, and print the table."""
    options = parse_options()
    rows = [row for row in ROWS if row.measurement in options.only]
    names = list(dict.fromkeys(name for row in rows for name in row.list_measurements()))
    machine = get_machine()

    needs_peers = not options.no_peers and any(name in PEER_OPTIONS for name in names)
    peer_python = prepare_peers() if needs_peers else None

    PEER_ENVIRONMENT.parent.mkdir(exist_ok=True)
    passes = []
    with tempfile.TemporaryDirectory(prefix="pause-", dir=PEER_ENVIRONMENT.parent) as folder:
        kafka = start_kafka(Path(folder) / "kafka")
        try:
            setup = Setup(kafka, Path(folder), options.rounds)
            for number in range(1, options.passes + 1):
                print_progress(f"pass {number} of {options.passes}")
                passes.append(run_pass(names, setup, peer_python))
                if options.out:
                    options.out.write_text(json.dumps({"machine": machine, "passes": passes}, indent=2) + "\n")
        finally:
            kafka.stop(0)

    print(format_table(rows, passes))
    print(f"\nMedians of {options.passes} passes. {format_machine(machine)}.")


if __name__ == "__main__":
    main()
