"""``flobc experiment``: run the trials of an experiment, and write its report."""

from pathlib import Path
from typing import TYPE_CHECKING

import click

from flobc.cli.click_extensions import argument, command, flag, option
from flobc.cli.output import Console
from flobc.cli.progress import open_trial_progress
from flobc.cli.shared_options import DIR, WORKERS
from flobc.config.directories import get_data_home
from flobc.config.parameters import PARAMETERS
from flobc.config.value_types import text, whole
from flobc.errors import UsageError
from flobc.extras import require_extras
from flobc.numerics.thread_pool import available_cores

if TYPE_CHECKING:  # flobc.research.experiments loads torch, so the functions import it, and --help does not
    from flobc.research.experiments.definition import ExperimentFile
    from flobc.research.experiments.report import ExperimentSummary

EXIT_FAILED = 1


@command(example="experiment reward-penalty --out results")
@argument("name", text("a name", metavar="NAME|FILE.yaml"), required=False)
@option("--out", DIR, "directory for results and report; trials with a result there are not run again")
@option("--seeds", whole(1, 1_000), "number of seeds instead of the experiment's own")
@option("--rounds", PARAMETERS["rounds"].kind, "number of rounds instead of the experiment's own")
@option(
    "--only",
    text("a trial", metavar="TRIAL"),
    "run only trials whose name contains TRIAL, or matches a pattern such as grid/*; may be repeated",
    multiple=True,
)
@option("--workers", WORKERS, "number of cores to use; 0 means all", default=0)
@flag("--quick", "run only one seed and few rounds, to try the experiment")
@flag("--list", "list all experiments, or the trials of the given experiment", "is_listing")
def experiment(
    name: str | None,
    out: Path | None,
    seeds: int | None,
    rounds: int | None,
    only: tuple[str, ...],
    workers: int,
    quick: bool,
    is_listing: bool,
    console: Console,
) -> None:
    """Run an experiment with every seed, and write its report.

    NAME is an experiment that --list shows. `flobc docs experiments` lists every key of FILE.yaml.

    This command is provisional: a minor release may change it.
    """
    require_extras("operator", "torch")
    from flobc.research.experiments.definition import list_experiments, load_experiment  # noqa: PLC0415
    from flobc.research.experiments.trials import Overrides, list_trials  # noqa: PLC0415

    overrides = Overrides(seeds=seeds, quick=quick, rounds=rounds)
    if name is None:
        if not is_listing:
            raise UsageError("flobc experiment needs the name of an experiment or a file; --list shows the names.")
        titles = {name: load_experiment(str(path)).experiment.title for name, path in list_experiments().items()}
        console.answer({"experiments": titles}, table=(("experiment", "about"), titles.items()))
        return

    from flobc.research.experiments.runner import (  # noqa: PLC0415 - needs matplotlib
        RunOptions,
        build_command,
        choose_trials,
        run_experiment,
    )

    experiment_file = load_experiment(name)
    if is_listing:
        trials = list_trials(f"{experiment_file.name}.yaml", experiment_file.experiment, overrides)
        names = [trial.name for trial in choose_trials(trials, only)]
        console.answer({"experiment": experiment_file.name, "trials": names}, "\n".join(names))
        return

    # Results of --quick stay apart from full results.
    folder = f"{experiment_file.name}-quick" if quick else experiment_file.name
    directory = out or get_data_home() / "experiments" / folder
    num_workers = workers or available_cores()  # --workers 0 means all that this process may use
    options = RunOptions(overrides, only, num_workers, build_command(name, overrides, only))
    try:
        with open_trial_progress(console) as observer:
            summary = run_experiment(experiment_file, directory, options, observer=observer)
    except KeyboardInterrupt:
        console.say(f"Stopped; finished trials are in {directory}, and the same command continues from there.")
        raise

    print_summary(experiment_file, directory, summary, console)
    if summary.failures:
        raise click.exceptions.Exit(EXIT_FAILED)


def print_summary(
    experiment_file: ExperimentFile, directory: Path, summary: ExperimentSummary, console: Console
) -> None:
    """Print the verdicts, the number of trials and the path of the report."""
    data = {
        "experiment": experiment_file.name,
        "directory": str(directory),
        "trials": summary.trials,
        "missing": summary.missing,
        "failed": [failure.name for failure in summary.failures],
        "claims": [verdict.describe() for verdict in summary.verdicts],
    }
    if not console.json:
        for verdict in summary.verdicts:
            print(f"{verdict.outcome}: {verdict.claim.claim} Here: {verdict.explanation}.")

    fields: list[tuple[str, object]] = [
        ("trials", f"{summary.trials - summary.missing} of {summary.trials}"),
        ("report", directory / "report.md"),
    ]
    if summary.failures:
        fields.append(("failed", len(summary.failures)))
    console.answer(data, fields)
