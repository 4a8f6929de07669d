"""``flobc simulate``: simulate one scenario, and print its results."""

from __future__ import annotations

import time
from pathlib import Path

from flobc.analysis.absences import compute_attendance
from flobc.analysis.problem_notices import list_sentences
from flobc.chain.annotations import Annotations
from flobc.chain.run_directory import is_run_directory, load_height, validate_room
from flobc.cli.click_extensions import argument, command, flag, option
from flobc.cli.output import Console, print_table, show_share
from flobc.cli.progress import answer_end, build_progress, describe_opening
from flobc.cli.run_directories import check_folder, check_run_directory, move_aside
from flobc.cli.shared_options import DIR, WORKERS
from flobc.config.parameters import PARAMETERS
from flobc.config.value_types import path
from flobc.errors import UsageError
from flobc.host.process_memory import keep_freed_memory, reduced_garbage_collection
from flobc.research.simulation.result_tables import JSON_NAME, SimulatedRound
from flobc.research.simulation.scenario_loader import SimulationSpec, load_simulation
from flobc.research.simulation.simulate import SimulationResult, run_simulation

MAX_ROWS = 20
"""Number of rounds, and of trainers, that are printed. The result files contain all of them."""
_ROUND_TITLES = ("round", "time", "test accuracy", "accepted", "rejected", "bytes", "staleness", "closed by")


@command(example="init --example scenarios && flobc simulate scenarios/stragglers.yaml --out results")
@argument("scenario", path("SCENARIO.yaml"))
@option("--dir", DIR, "directory for the chain and the results", "root")
@option("--out", DIR, "directory for results.json, results.csv and trainers.csv")
@flag("--new", "start a new simulation; a run in --dir is renamed to DIR.old-N")
@option("--seed", PARAMETERS["seed"].kind, "seed to use instead of the scenario's seed")
@option("--rounds", PARAMETERS["rounds"].kind, "number of rounds, instead of the scenario's number")
@option("--workers", WORKERS, "number of cores to use; 0 means all", default=0)
def simulate(
    scenario: Path,
    root: Path | None,
    out: Path | None,
    new: bool,
    seed: int | None,
    rounds: int | None,
    workers: int,
    console: Console,
) -> None:
    """Simulate a scenario on a virtual clock: a network, faults and attackers.

    `flobc docs simulation` lists every key of SCENARIO.yaml.
    """
    started_s = time.monotonic()
    given = {name: value for name, value in (("seed", seed), ("rounds", rounds)) if value is not None}
    simulation = load_simulation(scenario, given)
    if root is not None:
        check_directory(root, anew=new)
    if out is not None:
        check_folder(out, "--out")
    moved = move_aside(root) if root is not None and is_run_directory(root) else None
    kept = "in memory" if root is None else f"kept in {root}"
    progress, shown = build_progress(console, describe_opening(simulation.settings, kept, moved, "a simulation of "))
    keep_freed_memory()
    try:
        with shown, reduced_garbage_collection():
            result = run_simulation(simulation, directory=root, out=out, observer=progress, workers=workers)
    except KeyboardInterrupt:
        console.say(describe_stop(simulation, root, out))
        raise
    results = result.results
    kept_in = [str(path) for path in (root, out) if path is not None]
    if not console.json:
        print_table(_ROUND_TITLES, map(describe_round, results.rounds[-MAX_ROWS:]))
        print()
    warn_of_absences(result, console)
    summary = {
        "height": results.height,
        "head": results.head,
        "virtual_s": results.virtual_ms / 1000,
        "test_accuracy": results.test_accuracy,
        "accepted": sum(row.block.accepted for row in results.rounds),
        "rejected": sum(row.block.num_rejected for row in results.rounds),
        "kept": kept_in,
    }
    answer_end(
        console,
        simulation.settings,
        result.state,
        time.monotonic() - started_s,
        summary,
        virtual_time=f"{results.virtual_ms / 1000:.1f} s",
        kept_in=", ".join(kept_in) or "nowhere; to keep the chain, use --dir; to keep the results, use --out",
    )


def warn_of_absences(result: SimulationResult, console: Console) -> None:
    """Name the trainers that are absent at the end of a simulation."""
    names = {item.summary.key: f"trainer {item.index}" for item in result.results.trainers}
    for sentence in list_sentences(
        compute_attendance(result.state.params, result.state.core).list_notices(), Annotations(names)
    ):
        console.warn(sentence)


def check_directory(root: Path, *, anew: bool) -> None:
    """Check that ``root`` can hold a new chain. **Raises** UsageError."""
    check_run_directory(root)
    if not is_run_directory(root):
        validate_room(root)
    elif not anew:
        raise UsageError(
            f"There is already a run in {root}, and simulations cannot be resumed; start a new one with --new, which "
            "renames the old run, or choose another --dir."
        )


def describe_stop(simulation: SimulationSpec, root: Path | None, out: Path | None) -> str:
    """Return a message that says which results an interrupted simulation leaves."""
    kept_in = [str(path) for path in (root, out) if path is not None and (path / JSON_NAME).is_file()]
    if not kept_in:
        return "Stopped; no results are kept."
    reached = "" if root is None else f" at height {load_height(root)} of {simulation.settings.rounds}"
    anew = " with --new" if root is not None else ""
    return (
        f"Stopped{reached}. The results so far are in {' and '.join(kept_in)}. A simulation cannot be resumed: "
        f"repeat the command{anew} to start again."
    )


def describe_round(row: SimulatedRound) -> tuple[str, ...]:
    """Return a round's cells in a table whose columns are ``_ROUND_TITLES``."""
    rejected = ", ".join(f"{count} {reason}" for reason, count in row.block.rejected.items())
    return (
        str(row.block.height),
        f"{row.virtual_ms / 1000:.1f} s",
        show_share(row.block.test.get("accuracy")),
        str(row.block.accepted),
        rejected or "-",
        str(row.block.payload_bytes),
        f"{row.block.mean_staleness:.2f}",
        row.block.closing,
    )
