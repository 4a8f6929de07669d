"""What ``flobc run`` does: start a new run or resume a stopped one, and print its summary."""

import shutil
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from flobc.adapters.filesystem.directory_locks import find_holder, list_contents, lock_directory
from flobc.adapters.filesystem.key_files import generate_password
from flobc.analysis.convergence import describe_convergence
from flobc.analysis.directory_commands import find_commands
from flobc.analysis.idle_updates import describe_idle_updates
from flobc.analysis.problem_notices import list_sentences
from flobc.analysis.sample_masks import MASKS, SampleMasks, save_masks
from flobc.analysis.site_table import describe_cells, list_cells
from flobc.analysis.site_tests import SiteTests, build_site_tests, save_site_tests
from flobc.chain.annotations import Annotations
from flobc.chain.best_model import describe_best, describe_patience
from flobc.chain.privacy_spent import compute_spending, describe_spending, describe_uncounted
from flobc.chain.readers import open_chain
from flobc.chain.run_directory import (
    SCENARIO,
    is_run_directory,
    load_genesis,
    load_height,
    load_settings,
    validate_room,
)
from flobc.chain.seeded_keys import KEY_SEED_FILE
from flobc.chain.summary import TrainerSummary, TrainerTotals
from flobc.chain.verification import require_complete, verify_chain
from flobc.cli.output import Console, Fields, describe_rows, describe_test, print_table, show_share, show_steps
from flobc.cli.progress import TRAINER_TITLES, build_progress, describe_opening, describe_trainer, list_trainer_cells
from flobc.cli.run_directories import check_run_directory, claim_run, list_runs, move_aside
from flobc.cli.shared_options import DEFAULT_PORT
from flobc.config.parameters import Given
from flobc.config.run_parameters import ResolvedSettings
from flobc.errors import DataError, MissingExtraError, NotFoundError, UsageError
from flobc.extras import require_extras
from flobc.host.process_memory import keep_freed_memory, reduced_garbage_collection, release_freed_memory
from flobc.learning.data.site_results import omit_small_sites, withhold_rankings
from flobc.learning.learners.port import Workload
from flobc.preparation.genesis_builder import prepare_chain
from flobc.preparation.resolve import describe_codec, describe_settings, is_same_run, resolve, resolve_stored
from flobc.protocol.blocks import Reason, compute_header_digest
from flobc.protocol.consensus.presence import is_over
from flobc.protocol.update_protection import get_protection
from flobc.report.traffic import Traffic, compute_traffic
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

    Attributes:
        settings: Its resolved parameters.
        workload: Its model and data.
        root: Its directory, or None for the next free one in the default place.
        lock: Holds the lock of ``root``. Closing it releases the directory.
        moves_old_run: Whether ``root`` contains another run, which must be renamed first.
        simulation: Its scenario, if it has one.
    """

    settings: ResolvedSettings
    workload: Workload
    root: Path | None
    lock: ExitStack
    moves_old_run: bool = False
    simulation: SimulationSpec | None = None


def execute(
    plan: RunPlan, pages: BackgroundExplorer | None, compare_alone: bool, started_s: float, console: Console
) -> None:
    """Train, verify the chain, and print the results.

    Args:
        plan: The run to start or resume.
        pages: The explorer that shows the run, or None without ``--web``.
        compare_alone: Whether each site also trains alone afterwards.
        started_s: The monotonic time of the command's start.
        console: The output for the progress and the results.
    """
    with prepare_directory(plan) as (root, old_run_path):
        if pages is not None:
            pages.start(root)
            console.say(f"Open the run in a browser: {pages.address}")

        result = train(plan, root, old_run_path, console)
        check_chain(root, console)

        alone_results = train_alone(result, console) if compare_alone else []
        if result.site_tests:
            save_site_tests(root, _build_public_tests(result, alone_results))
        if result.masks:
            save_masks(root, SampleMasks(result.state.height, result.masks))
            console.say(
                f"{root / MASKS} holds {len(result.masks)} test images with their masks; see them with: flobc chain "
                f"report {root} --reveal-persons"
            )
        if result.no_test_reason:
            remove_results(root)
        has_results_page = result.site_tests and not result.script_tests
        closing_sentences = write_results_page(result, root, compare_alone) if has_results_page else []

        print_end(plan.settings, result, alone_results, time.monotonic() - started_s, console)
        for sentence in closing_sentences:
            console.say(sentence)
        for sentence in list_warnings(result):
            console.warn(sentence)

        release_freed_memory()  # a process with torch needs the most memory while it exits


def _build_public_tests(result: RunResult, alone: Sequence[Row]) -> SiteTests:
    """Return the results at each site that reports may show."""
    shards = result.learners.shards
    together = omit_small_sites(result.site_tests, result.prepared.workload.row_task, result.test_groups)
    shown_sites = {row["site"] for row in together}
    both = [together, [row for row in alone if row["site"] in shown_sites]]
    if shards is not None:
        both = [withhold_rankings(rows, shards.task, shards.test, shards.test_groups) for rows in both]
    return build_site_tests(result.state.height, *both)


def train(plan: RunPlan, root: Path, moved: Path | None, console: Console) -> RunResult:
    """Run the chain in ``root`` and show its progress. ``moved`` is the new path of an older run, if any."""
    prefix = "a simulation of " if plan.simulation else ""
    progress, display = build_progress(console, describe_opening(plan.settings, f"kept in {root}", moved, prefix))
    garbage_collection = reduced_garbage_collection() if plan.simulation else nullcontext()

    keep_freed_memory()
    try:
        with display, garbage_collection:
            result = run_chain(
                plan.settings,
                plan.workload,
                is_task_named=True,
                simulation=plan.simulation,
                directory=root,
                observer=progress,
            )
    except KeyboardInterrupt:
        console.say(describe_stop(plan.settings, root))
        raise

    if result.state.height < plan.settings.rounds:
        patience = describe_patience(plan.settings.monitor, plan.settings.patience)
        cause = "too few scripts have steps left" if is_over(result.state) else patience
        console.say(f"The run ended early, because {cause}.")
    return result


def print_settings(given: Given, scenario: Path | None, root: Path | None, console: Console) -> None:
    """Print the values with which a run would begin or continue. No code that a directory names is imported."""
    if scenario is not None:
        simulation = load_simulation(scenario, given)
        settings = prepare_simulation(simulation, simulation.workload).settings
    elif root is not None and is_run_directory(root):
        settings = resolve_stored(given, root)
    else:
        settings, workload = resolve(given)
        read_attacks(settings)
        settings = prepare_chain(settings, workload).settings  # the codec follows from the model

    rows = describe_settings(settings, "run" if scenario is None else "simulation")
    console.answer({"settings": rows}, table=(tuple(rows[0]), [tuple(row.values()) for row in rows]))


def train_alone(result: RunResult, console: Console) -> list[Row]:
    """Let each site train on its own data alone, and return the results. If that cannot work, warn and return none."""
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


def write_results_page(result: RunResult, root: Path, compare_alone: bool) -> list[str]:
    """Write the results page of a run whose data has sites, and return the sentences that end the run's output.

    The sentences summarise the results and give the page's path, or say why no page could be written.
    """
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
    """Return the warnings to print at the end of a run.

    If the updates change nothing, or all were found harmful, the only warning says what to try. Otherwise, the
    warnings are the notices about the last rounds and the advice about the model.
    """
    if idle_advice := describe_idle_updates(result.state.params, result.blocks):
        return [idle_advice]

    reasons = {decision.reason for block in result.blocks for decision in block.body.decisions if decision.is_scored}
    if Reason.ACCEPTED in reasons or reasons.isdisjoint((Reason.LOW_SCORE, Reason.BACKSTOP, Reason.NOT_UNMASKED)):
        annotations = Annotations(result.names, is_run=True, sites=result.site_nodes)
        return [*list_sentences(result.list_notices(), annotations), *result.advice]

    rate_setting = "--learning-rate" if result.prepared.workload.is_repeatable else "learning rate in the script"
    if not get_protection(result.state.params).validators_read_updates:
        return [
            "The model took no step, because each sum of masked updates made it worse or could not be unmasked. Try a "
            f"lower {rate_setting}. If a trainer sends garbage, the chain cannot tell which one it is."
        ]
    return [
        "No update was accepted, because the validators found that the updates make the model worse. Try a lower "
        f"{rate_setting}. If the loss cannot be compared between rounds, as with a queue of earlier examples, "
        "use --scoring alone:metric=accuracy."
    ]


def print_end(
    settings: ResolvedSettings, result: RunResult, alone: Sequence[Row], seconds: float, console: Console
) -> None:
    """Print the summary of a verified run: a JSON object, or fields and tables of rounds, trainers and sites."""
    keys = [identity.public_key for identity in result.prepared.trainers]
    trainers = TrainerTotals(result.blocks).summarize_admitted(result.state, keys)
    traffic = compute_traffic(result.state.genesis, len(result.state.validators))

    summary = describe_result(result, trainers, alone) | {
        "seconds": round(seconds, 3),
        "verified": True,
        "seed": settings.seed,
        "task": settings.task,
        "traffic": asdict(traffic),
    }
    console.answer(summary, show_result(settings, result, summary, traffic, seconds))
    if console.json:
        return

    print()
    if result.scenario is not None:
        print_table(_ROUND_TITLES, map(list_round_cells, list_rounds(result)[-_MAX_ROWS:]))
        print()
    if result.scenario is None or len(trainers) <= _MAX_ROWS:
        print_trainers(result, trainers)
    else:
        print(f"trainers.csv in the directory has a row for each of the {len(keys)} trainers.")
    if result.sites:
        print()
        print_sites(result, alone)


def describe_result(result: RunResult, trainers: Mapping[int, TrainerSummary], alone: Sequence[Row]) -> dict[str, Any]:
    """Return the results of a run as JSON data. ``trainers`` are the admitted ones, by their numbers."""
    state = result.state
    trust = [
        describe_trainer(index, state.get_name(trainer.key), trainer, result.attacks.get(index))
        for index, trainer in trainers.items()
    ]

    summary = {
        "height": state.height,
        "head": compute_header_digest(state.head.header).hex(),
        **describe_test(result.tests[max(result.tests)].values),
        "best_height": result.best_height,
        "accuracy_by_height": {str(height): test.accuracy for height, test in result.tests.items()},
        "history": describe_rows(result.history),
        "sites": describe_rows(result.sites),
        "sites_alone": describe_rows(alone),
        "accepted": sum(len(block.accepted) for block in result.blocks),
        "rejected": sum(len(block.rejected) for block in result.blocks),
        "trust": trust,
        "notices": result.notices,
        "converged": result.has_converged,
        "advice": result.advice,
        "deviations": result.deviations,
        "triggers": result.triggers,
        "directory": str(result.directory),
        **describe_spending(compute_spending(state)),
    }
    if result.scenario is not None:
        summary["virtual_s"] = result.virtual_ms / 1000
    return summary


def show_result(
    settings: ResolvedSettings, result: RunResult, summary: Mapping[str, Any], traffic: Traffic, seconds: float
) -> Fields:
    """Yield the results of a run as names and values for people. ``summary`` has them as JSON data."""
    height = result.state.height
    yield "height", height
    yield "head", summary["head"]

    tests = {name.removeprefix("test_"): value for name, value in summary.items() if name.startswith("test_")}
    for name, value in tests.items():
        if name != "loss" or len(tests) == 1:  # the loss only stands in for a missing metric
            yield f"test {name}", show_share(value)

    yield "verified", "yes: every certificate, and every step from the genesis to the head"
    yield "updates", f"{summary['accepted']} accepted, {summary['rejected']} rejected"
    yield "codec", describe_codec(settings)
    yield "traffic", traffic
    yield "seed", settings.seed
    yield "seconds", f"{seconds:.1f}"
    if result.scenario is not None:
        yield "virtual time", f"{result.virtual_ms / 1000:.1f} s"

    if result.has_converged:
        yield "converged", describe_convergence(height, find_commands(result.directory), Annotations(rounds=height))
    # While the model still improves, the newest one is the one to take.
    if result.best is not None and result.best.height + 1 < height and height not in result.better_tested:
        best = describe_best(result.best, settings.monitor, height)
        yield (
            "validators' choice" if result.better_tested else "best model",
            f"{best}; flobc model export --height best writes it",
        )

    yield "privacy", describe_privacy(result, summary)
    yield "directory", result.directory


def print_trainers(result: RunResult, trainers: Mapping[int, TrainerSummary]) -> None:
    """Print the table of trainers after the last block."""
    rows = [
        list_trainer_cells(result.state.get_name(trainer.key), trainer, result.attacks.get(index))
        for index, trainer in trainers.items()
    ]
    print_table(TRAINER_TITLES, rows)


def list_round_cells(row: Row) -> tuple[str, ...]:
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
    ranked_sites = sorted(result.sites, key=lambda site: (not site.get("finding"), -site.get("loss", 0.0)))
    # A site can have two rows: one for the shared model, and one for the model that it trained alone.
    hidden_rows = {name for site in ranked_sites[_MAX_SITES:] for name in (site["site"], f"{site['site']} alone")}
    tests = build_site_tests(result.state.height, result.site_tests, alone) if result.site_tests else None
    titles, rows = list_cells(result.site_table, tests)

    print_table(titles, (row for row in rows if row[0] not in hidden_rows))
    if hidden_rows:
        print(f"... and {len(ranked_sites) - _MAX_SITES} more sites; --json shows all")
    print(f"\n{describe_cells(result.site_table, tests)}")


def describe_privacy(result: RunResult, summary: Mapping[str, object]) -> str:
    """Return who can read the updates, and whether noise hides single examples in them."""
    has_secret_keys = result.prepared.secret_key_seed is not None
    if not get_protection(result.prepared.settings.params).is_confidential:
        readers = "updates are public"
    elif has_secret_keys:
        readers = f"only the keys in {KEY_SEED_FILE} of the run's directory can read updates"
    else:
        readers = "keys follow from the seed, so anyone with the files can read updates"

    if "epsilon" in summary and result.scenario is not None and not has_secret_keys:
        return f"{readers}; the noise follows from the seed, so epsilon {summary['epsilon']:.4g} protects no data"
    if "epsilon" not in summary:
        return f"{readers}; no differential privacy"
    uncounted = describe_uncounted(result.prepared.genesis)
    return f"{readers}; each trainer spent at most epsilon {summary['epsilon']:.4g}{uncounted}"


def build_plan(
    given: Given, scenario: Path | None, root: Path | None, lock: ExitStack, *, anew: bool, console: Console
) -> RunPlan:
    """Return the plan for a new run, or for an existing run that is resumed.

    Args:
        given: The parameters that the user gave.
        scenario: The file of ``--scenario``, if any.
        root: The directory of ``--dir``. Without it, the newest run is resumed if it is unfinished and fits.
        lock: Receives the lock of that directory, before anything in it is read.
        anew: Whether to start a new run even if one could be resumed.
        console: The output for the message that says from which height a run continues.

    Raises:
        UsageError: If the parameters are invalid or differ from the stored run's, or the directory is in use.
        DataError: If the directory cannot be read or written.
        VerificationError: If the stored chain is damaged.
    """
    if root is not None:
        check_run_directory(root)
        lock.enter_context(lock_directory(root))

    if scenario is not None:
        return plan_scenario(load_simulation(scenario, given), root, lock, anew=anew)
    if root is None:
        settings, workload = resolve(given)
        return RunPlan(settings, workload, None if anew else find_unfinished(settings, workload, lock, console), lock)

    exists = is_run_directory(root)
    settings, workload = resolve(given, directory=None if anew else root)
    if not exists:
        validate_room(root)
    elif not anew:
        check_resumable(root, settings, console)
    return RunPlan(settings, workload, root, lock, moves_old_run=exists and anew)


def plan_scenario(simulation: SimulationSpec, root: Path | None, lock: ExitStack, *, anew: bool) -> RunPlan:
    """Return the plan for a scenario, which is always a new run.

    Raises:
        UsageError: If the directory holds other files, or a run that is not to be renamed.
    """
    moves_old_run = anew and root is not None and is_run_directory(root)
    if root is not None and not moves_old_run:
        validate_no_run(root)
        validate_room(root)
    return RunPlan(simulation.settings, simulation.workload, root, lock, moves_old_run, simulation)


def check_resumable(root: Path, settings: ResolvedSettings, console: Console) -> None:
    """Check that a stored run can continue, and say from where.

    Raises:
        VerificationError: If its chain is damaged.
    """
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


def find_unfinished(
    new_settings: ResolvedSettings, workload: Workload, lock: ExitStack, console: Console
) -> Path | None:
    """Lock and return the directory of the task's newest run if it can be resumed with ``new_settings``, or else None.

    The run must be unfinished, have the same settings, not be a scenario, and not be in use by another process.
    """
    runs = list_runs(new_settings.task)
    if not runs:
        return None
    _, root = runs[-1]
    if (root / SCENARIO).exists() or not is_run_directory(root):
        return None
    if find_holder(root) is not None or load_height(root) >= new_settings.rounds:
        return None

    try:
        genesis = load_genesis(root)
        stored_settings = load_settings(root, genesis.params)
        has_other_settings = not is_same_run(stored_settings, new_settings, workload, genesis.model)
    except DataError as error:
        console.warn(f"{error} A new run begins.")
        return None
    if has_other_settings:
        return None

    lock.enter_context(lock_directory(root))
    console.say(f"Resuming the unfinished run in {root}; use --new to start another.")
    return root


@contextmanager
def prepare_directory(plan: RunPlan) -> Iterator[tuple[Path, Path | None]]:
    """Yield the run's directory. Also yield the new path of the older run, if that run had to be renamed.

    If the new run fails before it begins, this restores the previous state. The directory is released at the end.
    """
    root = plan.root or claim_run(plan.settings.task)
    moved = move_aside(root) if plan.moves_old_run else None
    was_empty = False

    try:
        if plan.root is None or moved:
            plan.lock.close()
            plan.lock.enter_context(lock_directory(root))
        was_empty = not list_contents(root)
        yield root, moved
    except UsageError:
        if was_empty and is_run_directory(root) and not load_height(root):
            remove_contents(root)  # the command was wrong and no block exists yet, so there is nothing to keep
        raise
    finally:
        plan.lock.close()
        if plan.root is None:
            with suppress(OSError):  # it is empty only if the run did not begin
                root.rmdir()
        if moved and not root.exists():
            moved.rename(root)


def remove_contents(root: Path) -> None:
    """Delete everything in a locked directory, except its lock."""
    for path in list_contents(root):
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()


def describe_stop(settings: ResolvedSettings, root: Path) -> str:
    """Return a message that says where a run stopped and how to resume it."""
    if not is_run_directory(root):
        return "Stopped before the run began; no files are kept."
    opening = f"Stopped at height {load_height(root)} of {settings.rounds}"
    if (root / SCENARIO).exists():
        return (
            f"{opening}. The results so far are in {root}. A scenario cannot be resumed: repeat the command with --new "
            "to start again."
        )
    return f"{opening}; continue with: flobc run --dir {root}"


def check_chain(root: Path, console: Console) -> None:
    """Verify a run's own chain without recomputing its models.

    Raises:
        VerificationError: If the chain is invalid or incomplete.
    """
    with show_steps("verifying", console) as progress:
        require_complete(verify_chain(open_chain(root), full=False, progress=progress))


@contextmanager
def open_run_pages(web: bool, web_port: int | None, console: Console) -> Iterator[BackgroundExplorer | None]:
    """Yield the explorer of a run, whose port is already open. Without ``--web``, yield None.

    After a successful run at a terminal, the pages stay up until Ctrl-C.

    Raises:
        UsageError: If the port is taken, or the libraries are missing.
    """
    if not web:
        if web_port is not None:
            raise UsageError("--web-port requires --web; add --web, or leave out --web-port.")
        yield None
        return

    require_extras("explorer")
    from flobc.explorer.background_process import BackgroundExplorer  # noqa: PLC0415 - loads the whole library

    explorer = BackgroundExplorer(DEFAULT_PORT if web_port is None else web_port, generate_password())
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
