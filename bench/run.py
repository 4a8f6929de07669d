"""Run all benchmarks of FLoBC and Flower on this machine, and print a table. ``make bench`` calls this program.

Each benchmark is a separate program that prints one JSON object. FLoBC's benchmarks run in the current environment.
Flower's benchmarks run in ``.bench/venv``, which is created if it is missing. The programs take turns, so that other
work on the machine does not slow down only one side.

The exit code is 1 if one of our own benchmarks failed, or if Flower was not measured and --require-peer is given.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path

from bench.figures import FIGURES, Figure, Report, Row, build_row_of_passes, format_stages, merge_reports
from bench.machine import format_machine, get_machine
from bench.peer import BENCH_FOLDER, PeerError, ensure_environment, say
from bench.virtual_trainers import PACKAGES

ROOT = BENCH_FOLDER.parent
BENCH_TIMEOUT_S = 600
PASSES = 2
QUICK_ARGUMENTS = {
    "bench_numerics": ["--repeats", "2"],
    "flower_aggregation": ["--repeats", "1"],
    "flower_simulation": ["--rounds", "14", "--warm-up", "3"],
    "bench_services": ["--rounds", "15"],
    "bench_verify": ["--repeats", "2"],
    "flower_deployment": ["--rounds", "1"],
    "bench_simulation": ["--rounds", "3"],
    "flower_training": ["--rounds", "2"],
    "bench_start": ["--repeats", "1"],
}


class BenchError(Exception):
    """Raised if a benchmark gives no figures. The message is shown to users."""


@dataclass
class Outcome:
    """All results: the reports and the errors by program, and the versions of Flower's packages."""

    reports: dict[str, list[Report]] = field(default_factory=dict)
    versions: dict[str, str] = field(default_factory=dict)
    troubles: dict[str, str] = field(default_factory=dict)


def is_peer(bench: str) -> bool:
    return bench.startswith("flower_")


def select_figures(only: Sequence[str] = (), *, against: bool = False, main: bool = False) -> list[Figure]:
    """Return the figures whose names contain one of the texts in ``only``; all figures if there is none.

    Without ``against``, leave out the figures that compare this checkout with another one. With ``main``, leave out
    those that are not in the main table.
    """
    figures = [each for each in FIGURES if (against or not each.compares_checkouts) and (each.is_main or not main)]
    for part in only:
        if not any(part.lower() in figure.name.lower() for figure in figures):
            names = "; ".join(figure.name for figure in figures)
            raise SystemExit(f"No figure's name contains '{part}'. The figures are: {names}.")
    return [figure for figure in figures if not only or any(part.lower() in figure.name.lower() for part in only)]


def list_benches(figures: Sequence[Figure]) -> dict[str, list[str]]:
    """Return the programs to run, in the order of the figures, each with the keys that the figures need."""
    wanted: dict[str, list[str]] = {}
    for figure in figures:
        for source in (figure.ours, figure.peer):
            if source is not None:
                keys = wanted.setdefault(source.bench, [])
                keys += [key for key in source.keys if key not in keys]
    return wanted


def run_benches(
    figures: Sequence[Figure],
    passes: int,
    quick: bool,
    further: Mapping[str, list[str]],
    on_pass: Callable[[Outcome], None],
) -> Outcome:
    """Run all programs in turn, ``passes`` times. A program that fails is not run again.

    ``further`` are more arguments for some programs. ``on_pass`` gets the results after each pass.
    """
    outcome = Outcome()
    wanted = list_benches(figures)
    peer_python = prepare_peer(wanted, outcome)
    for turn in range(1, passes + 1):
        for bench, keys in wanted.items():
            if bench in outcome.troubles:
                continue
            say(f"pass {turn} of {passes}: {bench}")
            python = peer_python if is_peer(bench) else Path(sys.executable)
            arguments = ["--json", *(QUICK_ARGUMENTS.get(bench, []) if quick else [])]
            arguments += [*choose_parts(bench, keys), *further.get(bench, [])]
            try:
                collect(outcome, bench, run_program(python, bench, arguments))
            except BenchError as error:
                outcome.troubles[bench] = str(error)
                say(str(error))
        on_pass(outcome)
    return outcome


def choose_parts(bench: str, keys: Sequence[str]) -> list[str]:
    """Return the arguments with which a program measures only ``keys``. Most programs always measure everything."""
    if bench == "flower_aggregation":
        return ["--keys", *keys]
    if bench == "bench_round":
        return ["--stages", *(["--fedavg"] if "fedavg_round_s" in keys else [])]
    if bench == "flower_simulation":
        return ["--phases", *(key.removesuffix("_s") for key in keys)]
    if bench == "bench_services":
        return [f"--coding={coding}" for coding in dict.fromkeys(key.partition("_")[0] for key in keys)]
    return []


def prepare_peer(wanted: dict[str, list[str]], outcome: Outcome) -> Path:
    """Return the interpreter for Flower's programs. If there is none, record the reason for each of them."""
    benches = [bench for bench in wanted if is_peer(bench)]
    try:
        return ensure_environment() if benches else Path(sys.executable)
    except PeerError as error:
        say(str(error))
        outcome.troubles.update(dict.fromkeys(benches, str(error)))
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
    """Run one benchmark and return the JSON object that it printed. **Raises** BenchError."""
    script = BENCH_FOLDER / f"{bench}.py"
    if not script.is_file():
        raise BenchError(f"{bench} is not measured: {script.relative_to(ROOT)} does not exist.")
    environment = {**os.environ, "PYTHONPATH": str(ROOT), PACKAGES: sysconfig.get_path("purelib")}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)  # installed programs have their bytecode
    # A new session, so that a timeout can also kill the program's children.
    process = subprocess.Popen(
        [str(python), str(script), *arguments],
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
        lines = errors.strip().splitlines() or ["it said nothing"]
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
    lines = [("figure", "ours", "peer", "ratio", "all passes")]
    lines += [
        (
            row.figure.name,
            format_value(row.ours, row.figure.unit),
            "-" if row.figure.peer is None else format_value(row.peer, row.figure.unit),
            "-" if row.ratio is None else f"{row.ratio:.3g}",
            format_span(row) + ("~" if row.noisy else ""),
        )
        for row in rows
    ]
    widths = [max(len(line[column]) for line in lines) for column in range(len(lines[0]))]
    return "\n".join(
        "  ".join(
            cell.ljust(width) if column == 0 else cell.rjust(width)
            for column, (cell, width) in enumerate(zip(line, widths, strict=True))
        )
        for line in lines
    )


def format_span(row: Row) -> str:
    if row.span is None:
        return "-"
    low, high = (f"{value:.3g}" if row.figure.peer else format_value(value, row.figure.unit) for value in row.span)
    return f"{low} to {high}"


def format_value(value: float | None, unit: str) -> str:
    if value is None:
        return "not measured"
    return f"{value * 1000:.4g} ms" if unit == "s" and value < 1 else f"{value:.4g} {unit}"


def choose_exit_code(troubles: dict[str, str], require_peer: bool) -> int:
    ours_failed = any(not is_peer(bench) for bench in troubles)
    return 1 if ours_failed or (require_peer and any(is_peer(bench) for bench in troubles)) else 0


def parse_options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument(
        "--only", metavar="NAME", action="append", default=[], help="only figures whose name contains NAME; repeatable"
    )
    parser.add_argument("--main", action="store_true", help="only the main table: whole rounds and commands")
    parser.add_argument("--against", type=Path, metavar="DIR", help="another checkout of FLoBC, to measure in turn")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep the chains to verify there, for the next run")
    parser.add_argument("--quick", action="store_true", help="run each program with few repeats")
    parser.add_argument(
        "--passes", type=int, help=f"how often the programs take turns; default: {PASSES}, or 1 with --quick"
    )
    parser.add_argument("--require-peer", action="store_true", help="exit with 1 if Flower was not measured")
    parser.add_argument("--out", type=Path, metavar="FILE.json", help="file to write all measurements to")
    return parser.parse_args(arguments)


def main(arguments: Sequence[str] | None = None) -> int:
    options = parse_options(arguments)
    against = None if options.against is None else options.against.resolve()
    figures = select_figures(options.only, against=against is not None, main=options.main)
    machine = get_machine()

    def save(outcome: Outcome) -> None:
        if options.out:
            write_results(
                options.out, machine, outcome, [build_row_of_passes(figure, outcome.reports) for figure in figures]
            )

    other = [] if against is None else ["--against", str(against)]
    with tempfile.TemporaryDirectory() as chains:  # the passes verify the same chains
        further = {"bench_verify": [*other, "--keep", str(options.keep or chains)]}
        passes = options.passes or (1 if options.quick else PASSES)
        outcome = run_benches(figures, passes, options.quick, further, save)
    print(format_table([build_row_of_passes(figure, outcome.reports) for figure in figures]))
    print(
        "The values are medians. all passes: the smallest and largest ratio, or our own value if there is no peer. "
        "~: noisy value."
    )
    versions = ", ".join(f"{name} {version}" for name, version in sorted(outcome.versions.items()))
    print(f"{format_machine(machine)}; peer: {versions or 'not measured'}")
    for bench, reports in outcome.reports.items():
        print(format_stages(bench, merge_reports(reports)), end="")
    for trouble in dict.fromkeys(outcome.troubles.values()):
        print(trouble)
    if options.out:
        print(f"wrote {options.out}")
    return choose_exit_code(outcome.troubles, options.require_peer)


def write_results(path: Path, machine: dict[str, object], outcome: Outcome, rows: Sequence[Row]) -> None:
    content = {
        "machine": machine,
        "peer": outcome.versions,
        "rows": [asdict(row) for row in rows],
        "reports": outcome.reports,
        "troubles": outcome.troubles,
    }
    path.write_text(json.dumps(content, indent=2, sort_keys=True) + "\n", encoding="utf-8")


if __name__ == "__main__":
    sys.exit(main())
