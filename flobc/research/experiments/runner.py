"""Run an experiment: compute the trials that have no result yet, store them, and write the report."""

import dataclasses
import fnmatch
import shlex
from collections.abc import Sequence
from concurrent.futures import Executor
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

from flobc.adapters.filesystem.directory_locks import lock_directory
from flobc.config.directories import get_data_directory
from flobc.errors import DataError, UsageError
from flobc.research.experiments.callbacks import TrialObserver
from flobc.research.experiments.definition import ExperimentFile
from flobc.research.experiments.measures import TrialResult
from flobc.research.experiments.report import ExperimentSummary, write_report
from flobc.research.experiments.statistics import Points, check_claim, choose_worst, group_by_part
from flobc.research.experiments.trial_execution import EndedTrial, FailedTrial, run_locally, run_on_executor
from flobc.research.experiments.trials import (
    SOURCE,
    Overrides,
    Trial,
    TrialStore,
    count_seeds,
    has_trial,
    list_trials,
)
from flobc.text.did_you_mean import suggest


@dataclass(frozen=True)
class RunOptions:
    """The options with which an experiment is run.

    Attributes:
        overrides: Values that replace those of the experiment's file.
        only: A part of the names of the trials to run, a pattern, or several of these. Default: all trials.
        workers: How many trials run at a time, if there is no executor.
        command: The command line that the report names. Default: one for the copy of the experiment beside the report.
    """

    overrides: Overrides = field(default_factory=Overrides)
    only: str | Sequence[str] = ()
    workers: int = 1
    command: str = ""


def run_experiment(
    experiment_file: ExperimentFile,
    directory: Path,
    options: RunOptions | None = None,
    *,
    executor: Executor | None = None,
    observer: TrialObserver | None = None,
) -> ExperimentSummary:
    """Run all trials that have no result in ``directory`` yet, then write a report about all trials.

    A trial that fails is listed in the summary, and the others continue. An interrupt loses only the trials in
    progress. The same call continues with the missing trials.

    This function is provisional.

    Args:
        experiment_file: The result of ``load_experiment``.
        directory: The folder for the results and the report.
        options: The command line's options. By default all trials run, and each machine uses its own data directory.
        executor: The executor that runs the trials. By default they run on this machine. Each trial is a picklable call
            that returns its result, so only the caller needs ``directory``. The caller also shuts the executor down.
        observer: An object that is notified of each trial's end. The command line shows the progress with it.

    Returns:
        A summary with the number of ``trials``, and how many of them are ``missing``.

    Raises:
        UsageError: If a simulation is invalid, ``directory`` contains other files, or a worker has another FLoBC
            version.
        DataError: If a data set is missing, and there is no executor.

    Examples:
        >>> from pathlib import Path
        >>> from flobc import load_experiment, run_experiment
        >>> run_experiment(load_experiment("byzantine"), Path("out")).missing  # doctest: +SKIP
        0
    """
    options = options or RunOptions()
    observer = observer or TrialObserver()
    data_directory = options.overrides.data_directory
    if executor is None:
        data_directory = data_directory or get_data_directory()

    overrides = dataclasses.replace(options.overrides, data_directory=data_directory)
    trials = list_trials(f"{experiment_file.name}.yaml", experiment_file.experiment, overrides)
    chosen_trials = deduplicate(choose_trials(trials, options.only))
    if executor is None:  # the data of an executor's workers need not be on this machine
        require_data_sets([trial for trial in chosen_trials if not has_trial(directory, trial)])

    with lock_directory(directory):
        store = TrialStore(directory, experiment_file.text)
        missing_trials = [trial for trial in chosen_trials if store.load(trial) is None]
        observer.on_start(len(chosen_trials), len(missing_trials))

        if executor is None:
            ended_trials = run_locally(missing_trials, options.workers, data_directory)
        else:
            ended_trials = run_on_executor(missing_trials, executor, data_directory)
        with closing(ended_trials):
            for ended_trial in ended_trials:
                _record(ended_trial, store, observer)

        store.write_failures()
        return report(experiment_file, options, trials, store)


def _record(ended: EndedTrial, store: TrialStore, observer: TrialObserver) -> None:
    if isinstance(ended, FailedTrial):
        store.save_failure(ended.trial, ended.reason, ended.host)
        observer.on_failure(ended.trial, ended.reason)
    else:
        store.save(ended.trial, ended.record, ended.usage)
        observer.on_result(ended.trial, ended.usage)


def require_data_sets(trials: Sequence[Trial]) -> None:
    """Check that all data sets exist, before anything is computed or written.

    Raises:
        DataError: If a trial needs a data set that is not on this machine.
    """
    for folder in sorted({trial.data_set for trial in trials if trial.data_set is not None}):
        if not folder.is_dir():
            example = next(trial.name for trial in trials if trial.data_set == folder)
            raise DataError(
                f"The data set {folder.name} is not in {folder.parent}. Trials such as {example} need it; run: "
                f"flobc data fetch {folder.name} --data-dir {folder.parent} (or select other trials with --only)."
            )


def report(
    experiment_file: ExperimentFile, options: RunOptions, trials: Sequence[Trial], store: TrialStore
) -> ExperimentSummary:
    """Check the experiment's claims, write the report about every trial that has a result, and return its summary."""
    experiment = experiment_file.experiment
    results, seconds_by_digest = _load_results(trials, store)
    all_results = group_by_part(experiment, options.overrides, results)

    parts = {part.part.name: part for part in all_results}
    verdicts = [check_claim(claim, parts[claim.part]) for claim in experiment.answer + experiment.paper]

    distinct_trials = len(deduplicate(trials))
    summary = ExperimentSummary(
        verdicts=verdicts,
        command=options.command or build_command(SOURCE, options.overrides, options.only),
        seeds=describe_seeds(experiment_file, options.overrides),
        machines=store.describe_machines(seconds_by_digest),
        trials=distinct_trials,
        missing=distinct_trials - len(seconds_by_digest),
        failures=[failure for _, failure in sorted(store.failures.items())],
        seconds=sum(seconds_by_digest.values()),
    )
    write_report(store.directory, experiment_file.name, experiment, all_results, summary)
    return summary


def _load_results(
    trials: Sequence[Trial], store: TrialStore
) -> tuple[dict[tuple[str, Points, int], TrialResult], dict[str, float]]:
    """Load the stored results. Of a point with several attacks (``worst_of``), only the worst attack is kept.

    Returns:
        The results by part, points and seed, and the processor seconds of each finished trial by its digest.
    """
    results_by_point: dict[tuple[str, Points], dict[str | None, dict[int, TrialResult]]] = {}
    seconds_by_digest = {}
    for trial in trials:
        # An attack without results gets an entry too, so that ``choose_worst`` sees that it is missing.
        points = tuple(point for _, point in trial.points)
        by_seed = results_by_point.setdefault((trial.part, points), {}).setdefault(trial.attack, {})
        result = store.load(trial)
        if result is not None:
            by_seed[trial.seed] = dataclasses.replace(result, position=trial.position)
            seconds_by_digest[trial.digest] = result.seconds or 0.0

    results = {}
    for (part, points), results_by_attack in results_by_point.items():
        for seed, worst_result in choose_worst(results_by_attack).items():
            results[part, points, seed] = worst_result
    return results, seconds_by_digest


def deduplicate(trials: Sequence[Trial]) -> list[Trial]:
    """Return the trials without duplicates.

    Two trials with the same digest are duplicates, even if their names differ.
    """
    first_by_digest = {trial.digest: trial for trial in reversed(trials)}
    return list(reversed(first_by_digest.values()))


def choose_trials(trials: Sequence[Trial], only: str | Sequence[str]) -> list[Trial]:
    """Return the trials whose name contains or matches any pattern of ``only``, or all trials if it is empty.

    Raises:
        UsageError: If a pattern matches no trial.
    """
    if not only:
        return list(trials)

    names = [trial.name for trial in trials]
    chosen_names: set[str] = set()
    for text in _list_patterns(only):
        has_wildcard = any(wildcard in text for wildcard in "*?[")
        pattern = text if has_wildcard else f"*{text}*"
        matching_names = [name for name in names if fnmatch.fnmatchcase(name, pattern)]
        if not matching_names:
            raise UsageError(f"No trial matches --only {text}{suggest(text, names)} --list shows all {len(names)}.")
        chosen_names.update(matching_names)

    return [trial for trial in trials if trial.name in chosen_names]


def _list_patterns(only: str | Sequence[str]) -> Sequence[str]:
    return [only] if isinstance(only, str) else only


def describe_seeds(experiment_file: ExperimentFile, overrides: Overrides) -> str:
    """Return a description of the seeds."""
    experiment = experiment_file.experiment
    first_seed = experiment.first_seed
    counts = {part.name: count_seeds(experiment, part, overrides) for part in experiment.parts}

    distinct_counts = set(counts.values())
    if len(distinct_counts) == 1:
        return f"seeds {first_seed} to {first_seed + distinct_counts.pop() - 1}"
    return f"seeds from {first_seed} on: " + ", ".join(f"{count} for {name}" for name, count in counts.items())


def build_command(name: str, overrides: Overrides, only: str | Sequence[str]) -> str:
    """Return the command line that repeats this experiment, without ``--out``."""
    words = ["flobc", "experiment", Path(name).name]
    for option_name, value in (("--seeds", overrides.seeds), ("--rounds", overrides.rounds)):
        if value is not None:
            words += [option_name, str(value)]
    for pattern in _list_patterns(only):
        words += ["--only", pattern]
    if overrides.quick:
        words.append("--quick")
    return shlex.join(words)
