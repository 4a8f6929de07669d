"""Measure rounds between organisations: their bytes, their time over slow links, their CPU time and their memory.

The other side of a row is another checkout (--against) or Flower's deployment. The two sides take turns. The parts
links and accuracy create network namespaces, so they need Linux and root. The exit code is 1 if a measurement failed.
"""

from __future__ import annotations

import argparse
import shlex
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from bench.figures import Figure, Report, Row, Source, build_row_of_passes, format_stages, merge_reports
from bench.machine import format_machine, get_machine
from bench.peer import PeerError, say
from bench.run import BenchError, Outcome, format_table, write_results
from bench.wide_area import accuracy, memory, rounds
from bench.wide_area.network import Link, Loopback, measure_link
from bench.wide_area.system import ROOT, Chain
from flobc.errors import FlobcError

PARTS = ("links", "cpu", "accuracy", "memory")
MEMORY_TRAINERS = (10, 40)

Measurements = dict[str, Callable[[], Report]]


def list_figures(measurements: Sequence[str]) -> list[Figure]:
    """Return the rows that these measurements fill. The other side of the measurement NAME is ``other NAME``."""
    rows = [
        ("bits per parameter, round and trainer, on sockets", "links", "bits", "bits"),
        ("the same on links, with headers and retransmissions", "links", "link_bits", "bits"),
        ("all traffic of a round", "links", "all_mb", "MB"),
        ("round over links", "links", "round_s", "s"),
        ("CPU time of a round on loopback", "cpu", "round_cpu_s", "s"),
        ("time to FedAvg's final accuracy / Flower's deployment", "accuracy", "time_s", "s"),
    ]
    for trainers in MEMORY_TRAINERS:
        rows.append((f"memory of a validator, {trainers} trainers", f"memory {trainers}", "peak_gib", "GiB"))
        rows.append(("the same as the sum of its processes' peaks", f"memory {trainers}", "bound_gib", "GiB"))
    return [
        Figure(
            name,
            Source(bench, (key,)),
            Source(f"other {bench}", (key,)) if f"other {bench}" in measurements else None,
            unit,
            "lower",
        )
        for name, bench, key, unit in rows
        if bench in measurements
    ]


def list_measurements(options: argparse.Namespace, outcome: Outcome, folder: Path) -> Measurements:
    """Return the measurements of one pass, in their order."""
    link = Link(congestion_control=options.congestion_control)
    measurements: Measurements = {}
    if {"links", "accuracy"} & set(options.only):
        measurements["link"] = partial(measure_link, link)
    sides = {"": (ROOT, options.options)} | ({"other ": (options.against.resolve(), [])} if options.against else {})
    for part, measure in (
        ("links", partial(rounds.measure_over_links, link=link)),
        ("cpu", partial(rounds.measure_rounds, network=Loopback())),
    ):
        for side, (checkout, further) in sides.items() if part in options.only else ():
            chain = _build_chain(checkout, options.parameters, further)
            measurements[side + part] = partial(measure, chain, options.parameters)
    if "accuracy" in options.only:
        prepare = partial(accuracy.prepare_target, folder, options.fedavg_rounds)

        def measure_flower() -> Report:
            if "accuracy" in outcome.troubles:
                raise BenchError("its time limit follows from our time, which is missing.")
            limit_s = options.patience * outcome.reports["accuracy"][-1]["time_s"]
            return accuracy.measure_flower(prepare(), link, limit_s)

        measurements["accuracy"] = lambda: accuracy.measure_flobc(prepare(), link, options.options)
        measurements["other accuracy"] = measure_flower
    for trainers in MEMORY_TRAINERS if "memory" in options.only else ():
        chain = _build_chain(ROOT, options.memory_parameters, options.options, trainers=trainers, validators=1)
        measurements[f"memory {trainers}"] = partial(memory.measure_validator, chain, options.memory_rounds)
    return measurements


def _build_chain(checkout: Path, parameters: int, options: Sequence[str], **members: int) -> Chain:
    return Chain(
        checkout,
        "noisy_task:task",
        options=["--aggregator", "weighted_mean", *options],
        environment={"FLOBC_BENCH_PARAMETERS": str(parameters)},
        **members,
    )


def run_pass(measurements: Measurements, outcome: Outcome, title: str) -> None:
    """Run each measurement once, except those that have failed before."""
    for name, measure in measurements.items():
        if name in outcome.troubles:
            continue
        say(f"{title}: {name}")
        start_s = time.monotonic()
        try:
            outcome.reports.setdefault(name, []).append(measure())
        except (BenchError, PeerError, FlobcError) as error:
            outcome.troubles[name] = f"{name} is not measured: {error}"
            say(outcome.troubles[name])
        say(f"{name} took {time.monotonic() - start_s:.0f} s")


def describe_conditions(options: argparse.Namespace, reports: dict[str, list[Report]]) -> list[str]:
    """Return sentences that say how the figures were measured."""
    merged = {name: merge_reports(passes) for name, passes in reports.items() if passes}
    lines = []
    if link := merged.get("link"):
        lines.append(
            f"Links: a round trip of {link['round_trip_ms']:.0f} ms, {link['up_mbit_s']:.0f} Mbit/s up and "
            f"{link['down_mbit_s']:.0f} down, measured with TCP {options.congestion_control}. Each trainer and "
            "validator has its own. The hub (Kafka, Redis and ledger, or SuperLink) has the delay, but no rate limit."
        )
    if {"links", "cpu"} & set(merged):
        other = f"; the peer is {options.against}" if options.against else ""
        lines.append(f"Rounds: {options.parameters:,} parameters, 10 trainers, 4 validators{other}.")
    if ours := merged.get("links"):
        received = ", ".join(f"{role} {ours[f'{role}_mb']:.1f} MB" for role in ("trainer", "validator", "hub"))
        lines.append(f"Our traffic of a round, by the role that receives it: {received}.")
    if ours := merged.get("accuracy"):
        lines.append(
            f"Accuracy: FLoBC reached that of {options.fedavg_rounds} rounds of FedAvg with {ours['accuracy']:.1%} "
            f"in round {ours['rounds']:g}."
        )
    if flower := merged.get("other accuracy"):
        lines.append(f"Flower needs {flower['needed_rounds']:g} rounds, and one took {flower['round_s']:.1f} s.")
        if stopped := sum(report["stopped"] for report in reports["other accuracy"]):
            lines.append(f"Flower was stopped early in {stopped} passes: their ratio is below 1/{options.patience:g}.")
    if any(name.startswith("memory") for name in merged):
        lines.append(
            f"Memory: {options.memory_parameters:,} parameters, {options.memory_rounds} rounds, the only validator of "
            "a chain. One process with all trainers' keys published real updates through Kafka."
        )
    return lines


def parse_options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("--only", action="append", choices=PARTS, help="measure only this part; repeatable")
    add("--against", type=Path, metavar="DIR", help="another checkout of FLoBC, for the parts links and cpu")
    add("--passes", type=int, default=5, help="how often the two sides take turns; default: %(default)s")
    add("--out", type=Path, metavar="FILE.json", help="file to write all measurements to, after each pass")
    add("--keep", type=Path, metavar="DIR", help="keep the data and FedAvg's accuracies there, for the next run")
    add("--options", type=shlex.split, default=[], help="for flobc up in this checkout: --options='--codec sign'")
    add("--congestion-control", default=Link.congestion_control, help="of TCP; default: %(default)s, as in Linux")
    add("--parameters", type=int, default=11_000_000, help="in the parts links and cpu; default: %(default)s")
    add("--fedavg-rounds", type=int, default=10, help="after which FedAvg's accuracy is final; default: %(default)s")
    add("--patience", type=float, default=11, help="stop Flower after this multiple of our time; default: %(default)s")
    add("--memory-parameters", type=int, default=110_000_000, help="in the part memory; default: %(default)s")
    add("--memory-rounds", type=int, default=3, help="in the part memory; default: %(default)s")
    options = parser.parse_args(arguments)
    options.only = options.only or PARTS
    return options


def main(arguments: Sequence[str] | None = None) -> int:
    options = parse_options(arguments)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("Stopped."))  # so that processes and namespaces are removed
    machine = get_machine()
    outcome = Outcome()
    rows: list[Row] = []
    with tempfile.TemporaryDirectory() as folder:
        measurements = list_measurements(options, outcome, (options.keep or Path(folder)).resolve())
        for turn in range(1, options.passes + 1):
            run_pass(measurements, outcome, f"pass {turn} of {options.passes}")
            rows = [build_row_of_passes(figure, outcome.reports) for figure in list_figures(list(measurements))]
            if options.out:
                write_results(options.out, machine, outcome, rows)
    print(format_table(rows))
    print("The values are medians. all passes: the smallest and largest ratio, or our own value if there is no peer.")
    print(format_machine(machine), *describe_conditions(options, outcome.reports), sep="\n")
    for name, reports in outcome.reports.items():
        print(format_stages(name, merge_reports(reports)), end="")
    for trouble in outcome.troubles.values():
        print(trouble)
    return 1 if outcome.troubles else 0


if __name__ == "__main__":
    sys.exit(main())
