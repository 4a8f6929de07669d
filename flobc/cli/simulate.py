"""``flobc simulate`` and ``flobc experiment``: simulate one scenario, or many cells of an experiment."""

from __future__ import annotations

import os
import shlex
import time
from argparse import Namespace
from pathlib import Path

from flobc.chain.run_directory import is_run_directory, load_height, validate_room
from flobc.cli.output import Talk, answer, print_table, require_packages, show_share
from flobc.cli.places import check_folder, check_run_place, move_aside
from flobc.cli.progress import answer_end, build_progress, describe_opening, open_watcher
from flobc.config.directories import get_data_directory, get_data_home
from flobc.errors import UsageError
from flobc.experiments.definition import Loaded, list_experiments, load_experiment
from flobc.experiments.trials import Extent, list_cells
from flobc.simulation.results import JSON_NAME, RoundRow
from flobc.simulation.scenario_loader import SimulationSpec, load_simulation
from flobc.simulation.simulate import simulate

MAX_ROWS = 20
"""Number of rounds, and of trainers, that are printed. The result files contain all of them."""
_ROUND_TITLES = ("round", "time", "test accuracy", "accepted", "rejected", "bytes", "staleness", "closed by")


def execute_simulate(arguments: Namespace) -> int:
    """Simulate a scenario and print its results."""
    started_s = time.monotonic()
    talk = Talk(arguments.quiet)
    given = {name: getattr(arguments, name) for name in ("seed", "rounds") if getattr(arguments, name) is not None}
    simulation = load_simulation(arguments.scenario, given, get_data_directory())
    root = arguments.dir
    out = arguments.out
    if root is not None:
        check_place(root, anew=arguments.new)
    if out is not None:
        check_folder(out, "--out")
    moved = move_aside(root) if root is not None and is_run_directory(root) else None
    kept = "in memory" if root is None else f"kept in {root}"
    progress, shown = build_progress(talk, describe_opening(simulation.settings, kept, moved, "a simulation of "))
    try:
        with shown:
            result = simulate(simulation, directory=root, out=out, observer=progress, workers=arguments.workers)
    except KeyboardInterrupt:
        talk.say(describe_stop(simulation, root, out))
        raise
    results = result.results
    places = [str(path) for path in (root, out) if path is not None]
    if not arguments.json:
        print_table(_ROUND_TITLES, map(describe_round, results.rounds[-MAX_ROWS:]))
        print()
    summary = {
        "height": results.height,
        "head": results.head,
        "virtual_s": results.virtual_ms / 1000,
        "test_accuracy": results.test_accuracy,
        "accepted": sum(row.accepted for row in results.rounds),
        "rejected": sum(sum(row.rejected.values()) for row in results.rounds),
        "kept": places,
    }
    answer_end(
        arguments,
        simulation.settings,
        time.monotonic() - started_s,
        summary,
        virtual_time=f"{results.virtual_ms / 1000:.1f} s",
        kept_in=", ".join(places) or "nowhere; to keep the chain, use --dir; to keep the results, use --out",
    )
    return 0


def check_place(root: Path, *, anew: bool) -> None:
    """Check that ``root`` can hold a new chain. **Raises** UsageError."""
    check_run_place(root)
    if not is_run_directory(root):
        validate_room(root)
    elif not anew:
        raise UsageError(
            f"There is already a run in {root}, and simulations cannot be resumed; start a new one with --new, which "
            "renames the old run, or choose another --dir."
        )


def describe_stop(simulation: SimulationSpec, root: Path | None, out: Path | None) -> str:
    """Return a message that says which results an interrupted simulation leaves."""
    places = [str(path) for path in (root, out) if path is not None and (path / JSON_NAME).is_file()]
    if not places:
        return "Stopped; no results are kept."
    reached = "" if root is None else f" at height {load_height(root)} of {simulation.settings.rounds}"
    anew = " with --new" if root is not None else ""
    return (
        f"Stopped{reached}. The results so far are in {' and '.join(places)}. A simulation cannot be resumed: "
        f"repeat the command{anew} to start again."
    )


def describe_round(row: RoundRow) -> tuple[str, ...]:
    """Return a round's cells in a table whose columns are ``_ROUND_TITLES``."""
    rejected = ", ".join(f"{count} {reason}" for reason, count in row.rejected.items())
    return (
        str(row.height),
        f"{row.virtual_ms / 1000:.1f} s",
        show_share(row.test_accuracy),
        str(row.accepted),
        rejected or "-",
        str(row.payload_bytes),
        f"{row.mean_staleness:.2f}",
        row.closing,
    )


EXIT_FAILED = 1
_VERDICTS = {True: "met", False: "NOT met", None: "open"}


def execute_experiment(arguments: Namespace) -> int:
    """Run an experiment, or list experiments or cells; return 1 if a cell failed."""
    extent = Extent(
        seeds=arguments.seeds, quick=arguments.quick, data_directory=get_data_directory(), rounds=arguments.rounds
    )
    if arguments.experiment is None:
        if not arguments.list:
            raise UsageError("flobc experiment needs the name of an experiment or a file; --list shows the names.")
        titles = {name: load_experiment(str(path)).experiment.title for name, path in list_experiments().items()}
        return answer(arguments, {"experiments": titles}, table=(("experiment", "about"), titles.items()))
    loaded = load_experiment(arguments.experiment)
    if arguments.list:
        names = [cell.name for cell in list_cells(f"{loaded.name}.yaml", loaded.experiment, extent)]
        return answer(arguments, {"experiment": loaded.name, "cells": names}, "\n".join(names))
    return run_cells(loaded, extent, arguments)


def run_cells(loaded: Loaded, extent: Extent, arguments: Namespace) -> int:
    """Run the missing cells and write the report."""
    require_packages("flobc experiment", "operator", "matplotlib")
    from flobc.experiments.runner import RunOptions, run_experiment  # noqa: PLC0415 - an optional package

    talk = Talk(arguments.quiet)
    folder = f"{loaded.name}-quick" if extent.quick else loaded.name  # keep results of --quick apart from full results
    directory = arguments.output or get_data_home() / "experiments" / folder
    order = RunOptions(extent, arguments.only, arguments.workers or os.cpu_count() or 1, build_command(arguments))
    try:
        with open_watcher(talk) as watcher:
            finding = run_experiment(loaded, order, directory, watcher)
    except KeyboardInterrupt:
        talk.say(f"Stopped; finished cells are in {directory}, and the same command continues from there.")
        raise
    data = {
        "experiment": loaded.name,
        "directory": str(directory),
        "cells": finding.cells,
        "missing": finding.missing,
        "failed": [failure.name for failure in finding.failures],
        "claims": [
            {"claim": verdict.claim.claim, "met": verdict.met, "found": verdict.words} for verdict in finding.verdicts
        ],
    }
    if not arguments.json:
        for verdict in finding.verdicts:
            print(f"{_VERDICTS[verdict.met]}: {verdict.claim.claim} Here: {verdict.words}.")
    fields = [
        ("cells", f"{finding.cells - finding.missing} of {finding.cells}"),
        ("report", directory / "report.md"),
        *([("failed", len(finding.failures))] if finding.failures else []),
    ]
    answer(arguments, data, fields)
    return EXIT_FAILED if finding.failures else 0


def build_command(arguments: Namespace) -> str:
    """Return the command line that repeats this experiment, without ``--output``."""
    words = ["flobc", "experiment", Path(arguments.experiment).name]
    for name in ("seeds", "rounds", "only"):
        if getattr(arguments, name) is not None:
            words += [f"--{name}", str(getattr(arguments, name))]
    return shlex.join([*words, *(["--quick"] if arguments.quick else [])])
