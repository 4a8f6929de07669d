"""Time rounds, commands and aggregation rules, beside Flower.

Each side of a row is a separate program that prints one JSON object. FLoBC's programs run in the current environment.
Flower's programs run in ``.bench/venv``, which is created if it is missing. The programs take turns, so that other
work on the machine does not slow down only one side.

The exit code is 1 if one of our own benchmarks failed, or if Flower was not measured and --require-peer is given.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import sysconfig
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path

from bench.peers.environment import ROOT, PeerError, ensure_environment, print_progress
from bench.speed.table import COMPARISONS, Comparison, Report, Row, build_row_of_passes, format_stages, merge_reports
from bench.support.machine import format_machine, get_machine
from bench.support.virtual_trainers import PACKAGES

BENCH_TIMEOUT_S = 600
PASSES = 2
QUICK_ARGUMENTS = {
    "speed.aggregation": ["--repeats", "2"],
    "peers.flower_aggregation": ["--repeats", "1"],
    "peers.flower_simulation": ["--rounds", "14", "--warm-up", "3"],
    "speed.services": ["--rounds", "15"],
    "peers.flower_deployment": ["--rounds", "1"],
    "speed.simulation": ["--rounds", "3"],
    "peers.flower_training": ["--rounds", "2"],
    "speed.start": ["--repeats", "1"],
}


class BenchError(Exception):
    """Raised if a benchmark gives no measurements. The message is shown to users."""


@dataclass
class Outcome:
    """All results: the reports and the errors by program, and the versions of Flower's packages."""

    reports: dict[str, list[Report]] = field(default_factory=dict)
    versions: dict[str, str] = field(default_factory=dict)
    errors: dict[str, str] = field(default_factory=dict)


def is_peer(bench: str) -> bool:
    return bench.startswith("peers.")


def select_comparisons(only: Sequence[str] = ()) -> list[Comparison]:
    """Return the comparisons whose names contain one of the texts in ``only``, or all if there is none."""
    for part in only:
        if not any(part.lower() in comparison.name.lower() for comparison in COMPARISONS):
            names = "; ".join(comparison.name for comparison in COMPARISONS)
            raise SystemExit(f"No comparison's name contains '{part}'. The comparisons are: {names}.")

    return [
        comparison
        for comparison in COMPARISONS
        if not only or any(part.lower() in comparison.name.lower() for part in only)
    ]


def list_benches(comparisons: Sequence[Comparison]) -> dict[str, list[str]]:
    """Return the programs to run, in the order of the comparisons, each with the keys that the comparisons need."""
    wanted: dict[str, list[str]] = {}
    for comparison in comparisons:
        for source in (comparison.ours, comparison.peer):
            if source is not None:
                keys = wanted.setdefault(source.bench, [])
                keys += [key for key in source.keys if key not in keys]
    return wanted


def run_benches(
    comparisons: Sequence[Comparison],
    passes: int,
    quick: bool,
    on_pass: Callable[[Outcome], None],
) -> Outcome:
    """Run all programs in turn, ``passes`` times. A program that fails is not run again.

    ``on_pass`` gets the results after each pass.
    """
    outcome = Outcome()
    wanted = list_benches(comparisons)
    peer_python = prepare_peer(wanted, outcome)

    for turn in range(1, passes + 1):
        for bench, keys in wanted.items():
            if bench in outcome.errors:
                continue
            print_progress(f"pass {turn} of {passes}: {bench}")
            python = peer_python if is_peer(bench) else Path(sys.executable)
            quick_arguments = QUICK_ARGUMENTS.get(bench, []) if quick else []
            arguments = ["--json", *quick_arguments, *choose_parts(bench, keys)]

            try:
                collect(outcome, bench, run_program(python, bench, arguments))
            except BenchError as error:
                outcome.errors[bench] = str(error)
                print_progress(str(error))
        on_pass(outcome)
    return outcome


def choose_parts(bench: str, keys: Sequence[str]) -> list[str]:
    """Return the arguments with which a program measures only ``keys``. Most programs always measure everything."""
    if bench == "peers.flower_aggregation":
        return ["--keys", *keys]
    if bench == "speed.rounds":
        return ["--stages", "--fedavg"] if "fedavg_round_s" in keys else ["--stages"]
    if bench == "peers.flower_simulation":
        return ["--phases", *(key.removesuffix("_s") for key in keys)]
    if bench == "speed.services":
        return [f"--coding={coding}" for coding in dict.fromkeys(key.partition("_")[0] for key in keys)]
    return []


def prepare_peer(wanted: dict[str, list[str]], outcome: Outcome) -> Path:
    """Return the interpreter for Flower's programs. If there is none, record the reason for each of them."""
    benches = [bench for bench in wanted if is_peer(bench)]
    try:
        return ensure_environment() if benches else Path(sys.executable)
    except PeerError as error:
        print_progress(str(error))
        outcome.errors.update(dict.fromkeys(benches, str(error)))
        return Path(sys.executable)


def collect(outcome: Outcome, bench: str, printed: dict[str, object]) -> None:
    numbers = {
        key: float(value)
        for key, value in printed.items()
        if isinstance(value, int | float) and not isinstance(value, bool)
    }
    outcome.reports.setdefault(bench, []).append(numbers)
    if is_peer(bench):
        names = ("flwr", "ray", "numpy")
        outcome.versions.update({name: str(printed[name]) for name in names if name in printed})


def run_program(python: Path, bench: str, arguments: Sequence[str]) -> dict[str, object]:
    """Run one benchmark and return the JSON object that it printed.

    Raises:
        BenchError: If it fails, takes too long, or prints no such object.
    """
    environment = {**os.environ, "PYTHONPATH": str(ROOT), PACKAGES: sysconfig.get_path("purelib")}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)  # installed programs have their bytecode

    # A new session, so that a timeout can also kill the program's children.
    process = subprocess.Popen(
        [str(python), "-m", f"bench.{bench}", *arguments],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=environment,
        start_new_session=True,
    )
    try:
        output, errors = process.communicate(timeout=BENCH_TIMEOUT_S)
    except subprocess.TimeoutExpired as error:
        raise BenchError(f"{bench} is not measured: it took longer than {BENCH_TIMEOUT_S} s.") from error
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.communicate()

    if process.returncode != 0:
        lines = errors.strip().splitlines() or ["no output"]
        raise BenchError(f"{bench} is not measured: exit code {process.returncode} ({lines[-1]}).")
    return parse_report(bench, output)


def parse_report(bench: str, output: str) -> dict[str, object]:
    try:
        report = json.loads(output[output.index("{") :])
    except ValueError as error:
        raise BenchError(f"{bench} is not measured: expected one JSON object, found {output[:80]!r}.") from error
    return dict(report)


def format_table(rows: Sequence[Row]) -> str:
    """Return the rows as aligned columns. ``~`` marks a noisy measurement."""
    lines = [("comparison", "ours", "peer", "ratio", "all passes")]
    lines += [
        (
            row.comparison.name,
            format_value(row.ours),
            "-" if row.comparison.peer is None else format_value(row.peer),
            "-" if row.ratio is None else f"{row.ratio:.3g}",
            format_span(row) + ("~" if row.noisy else ""),
        )
        for row in rows
    ]

    name_width, *widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    aligned = []
    for name, *cells in lines:
        values = [cell.rjust(width) for cell, width in zip(cells, widths, strict=True)]
        aligned.append("  ".join([name.ljust(name_width), *values]))
    return "\n".join(aligned)


def format_span(row: Row) -> str:
    if row.span is None:
        return "-"
    low, high = (f"{value:.3g}" if row.comparison.peer else format_value(value) for value in row.span)
    return f"{low} to {high}"


def format_value(value: float | None) -> str:
    if value is None:
        return "not measured"
    return f"{value * 1000:.4g} ms" if value < 1 else f"{value:.4g} s"


def choose_exit_code(errors: dict[str, str], require_peer: bool) -> int:
    ours_failed = any(not is_peer(bench) for bench in errors)
    peer_failed = any(is_peer(bench) for bench in errors)
    return 1 if ours_failed or (require_peer and peer_failed) else 0


def parse_options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument(
        "--only", metavar="NAME", action="append", default=[], help="only rows whose name contains NAME; repeatable"
    )
    parser.add_argument("--quick", action="store_true", help="run each program with few repeats")
    parser.add_argument(
        "--passes", type=int, help=f"how often the programs take turns; default: {PASSES}, or 1 with --quick"
    )
    parser.add_argument("--require-peer", action="store_true", help="exit with 1 if Flower was not measured")
    parser.add_argument("--out", type=Path, metavar="FILE.json", help="file to write all measurements to")
    return parser.parse_args(arguments)


def main(arguments: Sequence[str] | None = None) -> int:
    options = parse_options(arguments)
    comparisons = select_comparisons(options.only)
    machine = get_machine()

    def save(outcome: Outcome) -> None:
        if options.out:
            rows = [build_row_of_passes(comparison, outcome.reports) for comparison in comparisons]
            write_results(options.out, machine, outcome, rows)

    passes = options.passes or (1 if options.quick else PASSES)
    outcome = run_benches(comparisons, passes, options.quick, save)

    print(format_table([build_row_of_passes(comparison, outcome.reports) for comparison in comparisons]))
    print(
        "The values are medians. all passes: the smallest and largest ratio, or our own value if there is no peer. "
        "~: noisy value."
    )
    versions = ", ".join(f"{name} {version}" for name, version in sorted(outcome.versions.items()))
    print(f"{format_machine(machine)}; peer: {versions or 'not measured'}")

    for bench, reports in outcome.reports.items():
        print(format_stages(bench, merge_reports(reports)), end="")
    for error in dict.fromkeys(outcome.errors.values()):
        print(error)
    if options.out:
        print(f"wrote {options.out}")
    return choose_exit_code(outcome.errors, options.require_peer)


def write_results(path: Path, machine: dict[str, object], outcome: Outcome, rows: Sequence[Row]) -> None:
    content = {
        "machine": machine,
        "peer": outcome.versions,
        "rows": [asdict(row) for row in rows],
        "reports": outcome.reports,
        "troubles": outcome.errors,
    }
    path.write_text(json.dumps(content, indent=2, sort_keys=True) + "\n", encoding="utf-8")


if __name__ == "__main__":
    sys.exit(main())
