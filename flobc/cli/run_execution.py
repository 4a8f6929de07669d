"""What ``flobc run`` does: start a new run or resume a stopped one, and print its summary."""

from __future__ import annotations

import shutil
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from flobc.adapters.filesystem.directory_locks import find_holder, validate_unused
from flobc.analysis.convergence import describe_convergence
from flobc.analysis.directory_commands import find_commands
from flobc.analysis.problem_notices import list_sentences
from flobc.analysis.sample_masks import MASKS, SampleMasks, save_masks
from flobc.analysis.site_table import describe_cells, list_cells
from flobc.analysis.site_tests import build_site_tests, save_site_tests
from flobc.chain.annotations import Annotations
from flobc.chain.best_model import describe_best
from flobc.chain.privacy_spent import compute_spending, describe_spending
from flobc.chain.readers import open_chain
from flobc.chain.run_directory import (
    SCENARIO,
    is_run_directory,
    load_genesis,
    load_height,
    load_settings,
    validate_room,
)
from flobc.chain.summary import TrainerTotals
from flobc.chain.verification import require_complete, verify_chain
from flobc.cli.output import (
    Console,
    describe_test,
    print_table,
    replace_infinite,
    show_share,
    show_steps,
)
from flobc.cli.progress import (
    TRAINER_TITLES,
    answer_end,
    build_progress,
    describe_opening,
    describe_trainer,
    list_trainer_cells,
)
from flobc.cli.run_directories import check_run_directory, claim_run, list_runs, move_aside
from flobc.cli.shared_options import DEFAULT_PORT
from flobc.config.parameters import Given
from flobc.config.run_parameters import ResolvedSettings
from flobc.errors import DataError, MissingExtraError, NotFoundError, UsageError
from flobc.extras import require_extras
from flobc.host.process_memory import keep_freed_memory, reduced_garbage_collection, release_freed_memory
from flobc.learning.task_api.capabilities import ProcessTask, has_capability
from flobc.learning.task_api.task import Task
from flobc.preparation.genesis_builder import prepare_chain
from flobc.preparation.resolve import describe_settings, is_same_run, resolve, resolve_stored
from flobc.protocol.blocks import Reason, compute_header_digest
from flobc.protocol.consensus.presence import is_over
from flobc.protocol.update_protection import get_protection
from flobc.research.attacks.registry import read_attacks
from flobc.research.simulation.result_files import list_rounds
from flobc.research.simulation.run_result import Row, RunResult
from flobc.research.simulation.runner import run_chain, validate_no_run
from flobc.research.simulation.scenario_loader import SimulationSpec, load_simulation, prepare_simulation
from flobc.studies.page.results_of_run import measure_run, remove_results
from flobc.studies.page.results_page import PAGE, summarise_results, write_page
from flobc.studies.results.measuring import is_cheap_alone
from flobc.text.formatting import show_count

if TYPE_CHECKING:
    from flobc.explorer.background_process import BackgroundExplorer

_MAX_SITES = 50
_MAX_ROWS = 20
"""A scenario prints at most this many rounds and trainers. Its files have all of them."""
_ROUND_TITLES = ("round", "time", "test accuracy", "accepted", "rejected", "late", "bytes", "staleness", "closed by")


@dataclass(frozen=True)
class RunPlan:
    """The run to start or resume.

    ``root``: directory of the run, or None if the directory does not exist yet. ``aside``: whether ``root`` contains
    another run, which must be renamed first. ``simulation``: its scenario, if it has one.
    """

    settings: ResolvedSettings
    task: Task
    root: Path | None
    aside: bool = False
    simulation: SimulationSpec | None = None


def execute(
    plan: RunPlan, pages: BackgroundExplorer | None, compare_alone: bool, started_s: float, console: Console
) -> None:
    """Train, verify the chain, and print the results. ``started_s`` is the monotonic time of the command's start."""
    with prepare_directory(plan) as (root, moved):
        if pages is not None:
            pages.start(root)
            console.say(f"Open the run in a browser: {pages.address}")
        what = "a simulation of " if plan.simulation else ""
        progress, shown = build_progress(console, describe_opening(plan.settings, f"kept in {root}", moved, what))
        keep_freed_memory()
        try:
            with shown, reduced_garbage_collection() if plan.simulation else nullcontext():
                result = run_chain(
                    plan.settings,
                    plan.task,
                    is_named=True,
                    simulation=plan.simulation,
                    directory=root,
                    observer=progress,
                )
        except KeyboardInterrupt:
            console.say(describe_stop(plan.settings, root))
            raise
        if result.state.height < plan.settings.rounds:
            cause = "too few scripts have steps left" if is_over(result.state) else describe_patience(plan.settings)
            console.say(f"The run ended early, because {cause}.")
        check_chain(root, console)
        alone = train_alone(result, console) if compare_alone else []
        if result.site_tests:
            save_site_tests(root, build_site_tests(result.state.height, result.site_tests, alone))
        if result.masks:
            save_masks(root, SampleMasks(result.state.height, result.masks))
            console.say(f"{root / MASKS} holds {len(result.masks)} test images with their masks, which reports show.")
        closing = report_results(result, root, compare_alone) if result.site_tests and not result.script_tests else []
        print_end(plan.settings, result, alone, time.monotonic() - started_s, console)
        for sentence in closing:
            console.say(sentence)
        for sentence in list_warnings(result):
            console.warn(sentence)
        release_freed_memory()  # a process with torch needs the most memory while it exits


def print_settings(given: Given, scenario: Path | None, root: Path | None, console: Console) -> None:
    """Print the values with which a run would begin or continue. No code that a directory names is imported."""
    if scenario is not None:
        simulation = load_simulation(scenario, given)
        settings = prepare_simulation(simulation, simulation.task).settings
    elif root is not None and is_run_directory(root):
        settings = resolve_stored(given, root)
    else:
        settings, task = resolve(given)
        read_attacks(settings)
        settings = prepare_chain(settings, task).settings  # the codec follows from the model
    rows = describe_settings(settings, "run" if scenario is None else "simulation")
    console.answer({"settings": rows}, table=(tuple(rows[0]), [tuple(row.values()) for row in rows]))


def train_alone(result: RunResult, console: Console) -> list[Row]:
    """Return the results of each site alone, or warn that the data has no sites."""
    if result.script_tests:
        console.warn("--compare-alone has no effect on a script; run it with python on each site's data instead.")
        return []
    if result.site_tests:
        console.say(f"Training {show_count(len(result.site_tests), 'site')} alone ...")
    if not result.sites_alone:
        console.warn(
            "--compare-alone has no effect, because the data has no sites; use --partition-by, or a file each."
        )
    return result.sites_alone


def report_results(result: RunResult, root: Path, compare_alone: bool) -> list[str]:
    """Write the results page of a run with sites. Return its result and its path, or why there is none."""
    remove_results(root)
    try:
        require_extras("results")
        with_alone = compare_alone or is_cheap_alone(result.state.genesis.model)
        results = measure_run(result, root.name, with_alone=with_alone)
    except (DataError, MissingExtraError, NotFoundError, UsageError) as error:  # the run itself has succeeded
        return [f"The run has no results page. {error}"]
    write_page(results, root)
    model = dict(results.provenance)["model"]
    return [*(text for _, text in summarise_results(results)), f"Results of the model of {model}: {root / PAGE}"]


def list_warnings(result: RunResult) -> list[str]:
    """Return what to try if the run learnt nothing, and otherwise notices about its last rounds and its model."""
    reasons = {item.reason for block in result.blocks for item in block.body.decisions if item.is_scored}
    if not reasons or Reason.ACCEPTED in reasons:
        return [
            *list_sentences(result.list_notices(), Annotations(result.names, sites=result.site_nodes)),
            *result.advice,
        ]
    rate = "learning rate in the script" if has_capability(result.prepared.task, ProcessTask) else "--learning-rate"
    if not get_protection(result.state.params).validators_read_updates:
        return [
            "The model took no step, because each sum of masked updates made it worse or could not be unmasked. Try a "
            f"lower {rate}. If a trainer sends garbage, the chain cannot tell which one it is."
        ]
    return [
        "No update was accepted, because the validators found that the updates make the model worse. Try a lower "
        f"{rate}. If the loss cannot be compared between rounds, as with a queue of earlier examples, "
        "use --scoring alone:metric=accuracy."
    ]


def describe_patience(settings: ResolvedSettings) -> str:
    """Return the reason why a run ends before its last round."""
    return f"the validators' {settings.monitor} has not improved for {show_count(settings.patience, 'round')}"


def print_end(
    settings: ResolvedSettings, result: RunResult, alone: Sequence[Row], seconds: float, console: Console
) -> None:
    """Print the summary: a JSON object, or fields and tables of trainers and sites after the last block."""
    keys = [identity.public_key for identity in result.prepared.trainers]
    admitted = TrainerTotals(result.blocks).summarize_admitted(result.state, keys)
    trainers = [
        (index, result.state.get_name(trainer.key), trainer, result.attacks.get(index))
        for index, trainer in admitted.items()
    ]
    summary = {
        "height": result.state.height,
        "head": compute_header_digest(result.state.head.header).hex(),
        **describe_test(result.tests[max(result.tests)].values),
        "best_height": result.best_height,
        "accuracy_by_height": {str(height): test.accuracy for height, test in result.tests.items()},
        "history": [{name: replace_infinite(value) for name, value in row.items()} for row in result.history],
        "sites": [{name: replace_infinite(value) for name, value in row.items()} for row in result.sites],
        "sites_alone": [{name: replace_infinite(value) for name, value in row.items()} for row in alone],
        "accepted": sum(len(block.accepted) for block in result.blocks),
        "rejected": sum(len(block.rejected) for block in result.blocks),
        "trust": [describe_trainer(*trainer) for trainer in trainers],
        "notices": result.notices,
        "converged": result.has_converged,
        "advice": result.advice,
        "deviations": result.deviations,
        "triggers": result.triggers,
        "directory": str(result.directory),
        **describe_spending(compute_spending(result.state)),
    }
    shown = {"privacy": describe_privacy(settings, summary), "directory": result.directory}
    # While the model still improves, the newest one is the one to take.
    if result.best is not None and result.best.height + 1 < result.state.height:
        best = describe_best(result.best, settings.monitor, result.state.height)
        shown = {"best_model": f"{best}; flobc model export --height best writes it", **shown}
    if result.has_converged:
        height = result.state.height
        converged = describe_convergence(height, find_commands(result.directory), Annotations(rounds=height))
        shown = {"converged": converged, **shown}
    if result.scenario is not None:
        summary["virtual_s"] = result.virtual_ms / 1000
        shown = {"virtual_time": f"{result.virtual_ms / 1000:.1f} s", **shown}
    answer_end(console, settings, result.state, seconds, summary, **shown)
    if not console.json:
        print()
        if result.scenario is not None:
            print_table(_ROUND_TITLES, map(describe_round, list_rounds(result)[-_MAX_ROWS:]))
            print()
        if result.scenario is None or len(trainers) <= _MAX_ROWS:
            print_table(TRAINER_TITLES, (list_trainer_cells(*trainer[1:]) for trainer in trainers))
        else:
            print(f"trainers.csv in the directory has a row for each of the {len(keys)} trainers.")
        if result.sites:
            print()
            print_sites(result, alone)


def describe_round(row: Row) -> tuple[str, ...]:
    """Return the cells of a row of results.csv, in a table whose columns are ``_ROUND_TITLES``."""
    return (
        str(row["height"]),
        f"{row['virtual_ms'] / 1000:.1f} s",
        show_share(row["test_accuracy"]),
        str(row["accepted"]),
        ", ".join(f"{count} {reason}" for reason, count in row["rejected"].items()) or "-",
        str(row["late"]),
        str(row["payload_bytes"]),
        f"{row['mean_staleness']:.2f}",
        row["closing"],
    )


def print_sites(result: RunResult, alone: Sequence[Row]) -> None:
    """Print the table of sites. Of many sites, print those that stand out or have the highest test loss."""
    ranked = sorted(result.sites, key=lambda site: (not site.get("finding"), -site["loss"]))
    hidden = {name for site in ranked[_MAX_SITES:] for name in (site["site"], f"{site['site']} alone")}
    tests = build_site_tests(result.state.height, result.site_tests, alone) if result.site_tests else None
    titles, rows = list_cells(result.site_table, tests)
    print_table(titles, (row for row in rows if row[0] not in hidden))
    if hidden:
        print(f"... and {len(ranked) - _MAX_SITES} more sites; --json shows all")
    print(f"\n{describe_cells(result.site_table, tests)}")


def describe_privacy(settings: ResolvedSettings, summary: Mapping[str, object]) -> str:
    """Return who can read the updates, and whether noise hides single examples in them."""
    readers = "updates are public"
    if get_protection(settings.params).is_confidential:
        readers = "keys follow from the seed, so anyone with the files can read updates"
    if "epsilon" not in summary:
        return f"{readers}; no differential privacy"
    return f"{readers}; each trainer spent at most epsilon {summary['epsilon']:.4g}"


def build_plan(given: Given, scenario: Path | None, root: Path | None, *, anew: bool, console: Console) -> RunPlan:
    """Return the plan for a new run, or for an existing run that is resumed. **Raises** UsageError, DataError."""
    if scenario is not None:
        return plan_scenario(load_simulation(scenario, given), root, anew=anew)
    if root is None:
        settings, task = resolve(given)
        return RunPlan(settings, task, None if anew else find_unfinished(settings, task, console))
    check_run_directory(root)
    validate_unused(root)
    exists = is_run_directory(root)
    settings, task = resolve(given, directory=None if anew else root)
    if not exists:
        validate_room(root)
    elif not anew:
        check_resumable(root, settings, console)
    return RunPlan(settings, task, root, aside=exists and anew)


def plan_scenario(simulation: SimulationSpec, root: Path | None, *, anew: bool) -> RunPlan:
    """Return the plan for a scenario, which is always a new run. **Raises** UsageError, DataError."""
    aside = anew and root is not None and is_run_directory(root)
    if root is not None:
        check_run_directory(root)
        validate_unused(root)
        if not aside:
            validate_no_run(root)
            validate_room(root)
    return RunPlan(simulation.settings, simulation.task, root, aside, simulation)


def check_resumable(root: Path, settings: ResolvedSettings, console: Console) -> None:
    """Check that a stored run can continue, and say from where. **Raises** VerificationError."""
    height = load_height(root)
    if height:
        check_chain(root, console)  # never continue a damaged chain
    if height == settings.rounds:
        console.say(
            f"The run in {root} is finished at height {height}; extend it with --rounds {height + 10}, "
            "or start a new run with --new."
        )
    else:
        console.say(f"Resuming at height {height} of {settings.rounds}.")


def find_unfinished(fresh: ResolvedSettings, task: Task, console: Console) -> Path | None:
    """Return the newest run in the default directory, if it is unfinished and has the settings ``fresh``."""
    runs = list_runs(fresh.task)
    if not runs or (runs[-1][1] / SCENARIO).exists():
        return None
    root = runs[-1][1]
    if not is_run_directory(root) or find_holder(root) is not None or load_height(root) >= fresh.rounds:
        return None
    try:
        genesis = load_genesis(root)
        stored = load_settings(root, genesis.params)
        is_other = not is_same_run(stored, fresh, task, genesis.model)
    except DataError as error:
        console.warn(f"{error} A new run begins.")
        return None
    if is_other:
        return None
    console.say(f"Resuming the unfinished run in {root}; use --new to start another.")
    return root


@contextmanager
def prepare_directory(plan: RunPlan) -> Iterator[tuple[Path, Path | None]]:
    """Yield the run's directory. Also yield the new path of the older run, if that run had to be renamed.

    If the new run fails before it begins, this restores the previous state.
    """
    existed = plan.root is not None and plan.root.exists()
    root = plan.root or claim_run(plan.settings.task)
    moved = move_aside(root) if plan.aside else None
    try:
        yield root, moved
    except UsageError:
        if not existed and is_run_directory(root) and not load_height(root):
            shutil.rmtree(root)  # the command was wrong and no block exists yet, so there is nothing to keep
        raise
    finally:
        if not is_run_directory(root):
            undo_directory(root, moved, existed=existed)


def undo_directory(root: Path, moved: Path | None, *, existed: bool) -> None:
    """Remove the empty directory of a run that did not begin, and move the previous run back."""
    if root.is_dir() and (moved or not existed) and not any(root.iterdir()):
        root.rmdir()
    if moved and not root.exists():
        moved.rename(root)


def describe_stop(settings: ResolvedSettings, root: Path) -> str:
    """Return a message that says where a run stopped and how to resume it."""
    if not is_run_directory(root):
        return "Stopped before the run began; no files are kept."
    stopped = f"Stopped at height {load_height(root)} of {settings.rounds}"
    if (root / SCENARIO).exists():
        return (
            f"{stopped}. The results so far are in {root}. A scenario cannot be resumed: repeat the command with --new "
            "to start again."
        )
    return f"{stopped}; continue with: flobc run --dir {root}"


def check_chain(root: Path, console: Console) -> None:
    """Verify a run's own chain without recomputing its models. **Raises** VerificationError."""
    with show_steps("verifying", console) as progress:
        require_complete(verify_chain(open_chain(root), full=False, progress=progress))


@contextmanager
def open_run_pages(web: bool, web_port: int | None, console: Console) -> Iterator[BackgroundExplorer | None]:
    """Yield the explorer of a run, whose port is already open. Without ``--web``, yield None.

    After a successful run at a terminal, the pages stay up until Ctrl-C. **Raises** UsageError if the port is taken or
    the libraries are missing.
    """
    if not web:
        if web_port is not None:
            raise UsageError("--web-port requires --web; add --web, or leave out --web-port.")
        yield None
        return
    require_extras("explorer")
    from flobc.explorer.background_process import BackgroundExplorer  # noqa: PLC0415 - loads the whole library

    explorer = BackgroundExplorer(DEFAULT_PORT if web_port is None else web_port)
    try:
        yield explorer
        if is_attended():
            console.say(f"The run has ended; its pages stay up at {explorer.address} until Ctrl-C.")
            with suppress(KeyboardInterrupt):
                explorer.wait()
    finally:
        explorer.stop()


def is_attended() -> bool:
    """Return whether the command runs at a terminal. In a script, commands must end by themselves."""
    return sys.stdin is not None and sys.stdin.isatty() and sys.stderr.isatty()
