"""``flobc run``: start a new run or resume a stopped one, and print its summary."""

from __future__ import annotations

import shutil
import time
from argparse import Namespace
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from flobc.chain.callbacks import build_trainer_reports
from flobc.chain.notices import list_sentences
from flobc.chain.privacy_budget import compute_spending, describe_spending
from flobc.chain.run_directory import (
    find_holder,
    is_run_directory,
    load_genesis,
    load_height,
    load_settings,
    validate_no_simulation,
    validate_room,
    validate_unused,
)
from flobc.cli.output import Talk, describe_test, print_table, replace_infinite
from flobc.cli.own_data import read_given
from flobc.cli.places import check_run_place, check_settings, claim_run, complete, list_runs, move_aside
from flobc.cli.progress import (
    TRAINER_TITLES,
    answer_end,
    build_progress,
    describe_opening,
    describe_trainer,
    list_values,
)
from flobc.cli.verify import check_chain
from flobc.cli.web import open_run_pages
from flobc.config.parameters import Given, build_settings, change_settings, find_conflict
from flobc.config.run_settings import RunSettings, end_schedule
from flobc.errors import DataError, UsageError
from flobc.protocol.blocks import Reason, compute_header_digest
from flobc.report.tables import show_count
from flobc.simulation.run_result import RunResult
from flobc.simulation.runner import run


@dataclass(frozen=True)
class RunPlan:
    """The run to start or resume.

    ``root``: directory of the run, or None if the directory does not exist yet. ``aside``: whether ``root`` contains
    another run, which must be renamed first.
    """

    settings: RunSettings
    root: Path | None
    aside: bool = False


def execute_run(arguments: Namespace) -> int:
    """Run, verify the run's own chain, and print the summary."""
    started_s = time.monotonic()
    talk = Talk(arguments.quiet)
    plan = build_plan(read_given(arguments), arguments.dir, anew=arguments.new, talk=talk)
    check_settings(plan.settings, talk)
    with open_run_pages(arguments, talk) as pages, prepare_directory(plan) as (root, moved):
        if pages is not None:
            pages.start(root)
            talk.say(f"Open the run in a browser: {pages.address}")
        progress, shown = build_progress(talk, describe_opening(plan.settings, f"kept in {root}", moved))
        try:
            with shown:
                result = run(plan.settings, directory=root, observer=progress)
        except KeyboardInterrupt:
            talk.say(describe_stop(plan.settings, root))
            raise
        if result.state.height < plan.settings.rounds:
            talk.say(f"The run ended early, because {describe_patience(plan.settings)}.")
        check_chain(root, talk)
        print_end(plan.settings, result, root, time.monotonic() - started_s, arguments)
        for sentence in list_warnings(result):
            talk.warn(sentence)
    return 0


def list_warnings(result: RunResult) -> list[str]:
    """Return what to try if the run learnt nothing, and otherwise the notices about its last rounds."""
    reasons = {item.reason for block in result.blocks for item in block.body.decisions if item.is_scored}
    if not reasons or Reason.ACCEPTED in reasons:
        return list_sentences(result.list_notices(), result.names)
    options = "--score-metric accuracy"
    if result.state.params.scoring.mode != "alone":
        options = f"--scoring alone {options}"
    return [
        "No update was accepted, because the validators found that the updates make the model worse. Try a lower "
        "--learning-rate. If the loss cannot be compared between rounds, as with a queue of earlier examples, "
        f"use {options}."
    ]


def describe_patience(settings: RunSettings) -> str:
    """Return the reason why a run ends before its last round."""
    return f"the validators' {settings.monitor} has not improved for {show_count(settings.patience, 'round')}"


def print_end(settings: RunSettings, result: RunResult, root: Path, seconds: float, arguments: Namespace) -> None:
    """Print the summary: a JSON object, or fields and a table of trainers after the last block."""
    keys = {identity.public_key: index for index, identity in enumerate(result.federation.trainers)}
    attackers = {key: result.attacks[index] for key, index in keys.items() if index in result.attacks}
    trainers = build_trainer_reports(result.state, keys, attackers)
    summary = {
        "height": result.state.height,
        "head": compute_header_digest(result.state.head.header).hex(),
        **describe_test(result.tests[max(result.tests)].values),
        "accuracy_by_height": {str(height): test.accuracy for height, test in result.tests.items()},
        "history": [{name: replace_infinite(value) for name, value in row.items()} for row in result.history],
        "accepted": sum(len(block.accepted) for block in result.blocks),
        "rejected": sum(len(block.rejected) for block in result.blocks),
        "trust": [dict(zip(TRAINER_TITLES, list_values(trainer), strict=True)) for trainer in trainers],
        "notices": result.notices,
        "directory": str(root),
        **describe_spending(compute_spending(result.state)),
    }
    answer_end(arguments, settings, seconds, summary, privacy=describe_privacy(settings, summary), directory=root)
    if not arguments.json:
        print()
        print_table(TRAINER_TITLES, map(describe_trainer, trainers))


def describe_privacy(settings: RunSettings, summary: Mapping[str, object]) -> str:
    """Return who can read the updates, and whether noise hides single examples in them."""
    readers = "updates are public"
    if settings.params.payloads == "encrypted":
        readers = "keys follow from the seed, so anyone with the files can read updates"
    if "epsilon" not in summary:
        return f"{readers}; no differential privacy"
    return f"{readers}; each trainer spent at most epsilon {summary['epsilon']:.4g}"


def build_plan(given: Given, root: Path | None, *, anew: bool, talk: Talk) -> RunPlan:
    """Return the plan for a new run, or for an existing run that is resumed. **Raises** UsageError, DataError."""
    fresh = complete(end_schedule(build_settings(given)))
    if root is None:
        return RunPlan(fresh, None if anew else find_unfinished(fresh, talk))
    check_run_place(root)
    validate_unused(root)
    if not is_run_directory(root):
        validate_room(root)
        return RunPlan(fresh, root)
    return RunPlan(fresh, root, aside=True) if anew else RunPlan(resume(root, given, talk), root)


def resume(root: Path, given: Given, talk: Talk) -> RunSettings:
    """Return the settings of a stored run, changed by ``given``.

    **Raises** UsageError if ``given`` conflicts with the run.
    """
    validate_no_simulation(root)
    stored = load_settings(root, load_genesis(root).params)
    conflict = find_conflict(stored, given)
    if conflict:
        flag, stored_value, asked = conflict
        raise UsageError(
            f"The run in {root} has {flag} {stored_value}, but you asked for {flag} {asked}; leave {flag} out to "
            "resume it, choose another --dir, or start a new run with --new."
        )
    settings = change_settings(stored, given)
    height = load_height(root)
    if height > settings.rounds:
        raise UsageError(
            f"The run in {root} already has {show_count(height, 'block')}, more than --rounds {settings.rounds}; "
            "blocks are final, so leave --rounds out or give a larger number."
        )
    if height:
        check_chain(root, talk)  # never continue a damaged chain
    if height == settings.rounds:
        talk.say(
            f"The run in {root} is finished at height {height}; extend it with --rounds {height + 10}, "
            "or start a new run with --new."
        )
    else:
        talk.say(f"Resuming at height {height} of {settings.rounds}.")
    return settings


def find_unfinished(fresh: RunSettings, talk: Talk) -> Path | None:
    """Return the newest run in the default directory, if it is unfinished and has the settings ``fresh``."""
    runs = list_runs(fresh.task)
    if not runs:
        return None
    root = runs[-1][1]
    if not is_run_directory(root) or find_holder(root) is not None or load_height(root) >= fresh.rounds:
        return None
    try:
        is_other = load_settings(root, load_genesis(root).params) != fresh
    except DataError as error:
        talk.warn(f"{error} A new run begins.")
        return None
    if is_other:
        return None
    talk.say(f"Resuming the unfinished run in {root}; use --new to start another.")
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


def describe_stop(settings: RunSettings, root: Path) -> str:
    """Return a message that says where a run stopped and how to resume it."""
    if not is_run_directory(root):
        return "Stopped before the run began; no files are kept."
    return f"Stopped at height {load_height(root)} of {settings.rounds}; continue with: flobc run --dir {root}"
