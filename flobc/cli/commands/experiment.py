"""``flobc experiment``: run the trials of an experiment, and write its report."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

import click

from flobc.cli.framework import argument, command, flag, option
from flobc.cli.options import DIR, WORKERS
from flobc.cli.output import Console, require_packages
from flobc.cli.progress import open_trial_progress
from flobc.config.directories import get_data_directory, get_data_home
from flobc.config.parameters import PARAMETERS
from flobc.config.value_types import text, whole
from flobc.errors import UsageError
from flobc.experiments.definition import ExperimentFile, list_experiments, load_experiment
from flobc.experiments.trials import Overrides, list_trials

EXIT_FAILED = 1
_VERDICTS = {True: "met", False: "NOT met", None: "open"}


@command(example="experiment reward-penalty --out results")
@argument("name", text("a name", metavar="NAME|FILE.yaml"), required=False)
@option("--out", DIR, "directory for results and report; trials with a result there are not run again")
@option("--seeds", whole(1, 1_000), "run seeds 1 to N instead of the experiment's own seeds")
@option("--rounds", PARAMETERS["rounds"].kind, "number of rounds instead of the experiment's own")
@option(
    "--only",
    text("a trial", metavar="TRIAL"),
    "run only trials whose name contains TRIAL, or matches a pattern such as grid/*",
)
@option("--workers", WORKERS, "number of cores to use; 0 means all", default=0)
@flag("--quick", "run only one seed and few rounds, to try the experiment")
@flag("--list", "list all experiments, or the trials of the given experiment", "is_listing")
def experiment(
    name: str | None,
    out: Path | None,
    seeds: int | None,
    rounds: int | None,
    only: str | None,
    workers: int,
    quick: bool,
    is_listing: bool,
    console: Console,
) -> None:
    """Run an experiment with every seed, and write its report.

    NAME is an experiment that --list shows. docs/experiments.md lists every key of FILE.yaml.
    """
    overrides = Overrides(seeds=seeds, quick=quick, data_directory=get_data_directory(), rounds=rounds)
    if name is None:
        if not is_listing:
            raise UsageError("flobc experiment needs the name of an experiment or a file; --list shows the names.")
        titles = {name: load_experiment(str(path)).experiment.title for name, path in list_experiments().items()}
        console.answer({"experiments": titles}, table=(("experiment", "about"), titles.items()))
        return
    experiment_file = load_experiment(name)
    if is_listing:
        names = [
            trial.name for trial in list_trials(f"{experiment_file.name}.yaml", experiment_file.experiment, overrides)
        ]
        console.answer({"experiment": experiment_file.name, "trials": names}, "\n".join(names))
        return
    run_trials(experiment_file, overrides, only, workers, out, build_command(name, overrides, only), console)


def run_trials(
    experiment_file: ExperimentFile,
    overrides: Overrides,
    only: str | None,
    workers: int,
    out: Path | None,
    command_line: str,
    console: Console,
) -> None:
    """Run the missing trials and write the report."""
    require_packages("flobc experiment", "operator", "matplotlib")
    from flobc.experiments.runner import RunOptions, run_experiment  # noqa: PLC0415 - an optional package

    folder = (
        f"{experiment_file.name}-quick" if overrides.quick else experiment_file.name
    )  # keep results of --quick apart from full results
    directory = out or get_data_home() / "experiments" / folder
    options = RunOptions(overrides, only, workers or os.cpu_count() or 1, command_line)
    try:
        with open_trial_progress(console) as observer:
            summary = run_experiment(experiment_file, options, directory, observer)
    except KeyboardInterrupt:
        console.say(f"Stopped; finished trials are in {directory}, and the same command continues from there.")
        raise
    data = {
        "experiment": experiment_file.name,
        "directory": str(directory),
        "trials": summary.trials,
        "missing": summary.missing,
        "failed": [failure.name for failure in summary.failures],
        "claims": [
            {"claim": verdict.claim.claim, "met": verdict.met, "found": verdict.explanation}
            for verdict in summary.verdicts
        ],
    }
    if not console.json:
        for verdict in summary.verdicts:
            print(f"{_VERDICTS[verdict.met]}: {verdict.claim.claim} Here: {verdict.explanation}.")
    fields = [
        ("trials", f"{summary.trials - summary.missing} of {summary.trials}"),
        ("report", directory / "report.md"),
        *([("failed", len(summary.failures))] if summary.failures else []),
    ]
    console.answer(data, fields)
    if summary.failures:
        raise click.exceptions.Exit(EXIT_FAILED)


def build_command(name: str, overrides: Overrides, only: str | None) -> str:
    """Return the command line that repeats this experiment, without ``--out``."""
    words = ["flobc", "experiment", Path(name).name]
    for option_name, value in (("--seeds", overrides.seeds), ("--rounds", overrides.rounds), ("--only", only)):
        if value is not None:
            words += [option_name, str(value)]
    return shlex.join([*words, *(["--quick"] if overrides.quick else [])])
