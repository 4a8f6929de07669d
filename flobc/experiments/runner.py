"""Run an experiment: compute missing trials in parallel processes, then write the report.

Importing this module must not start a thread or compute gradients, because both break the processes that are forked
later.
"""

from __future__ import annotations

import dataclasses
import fnmatch
import resource
import sys
import time
import traceback
from collections.abc import Generator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

import numpy as np

from flobc.chain.run_directory import lock_directory
from flobc.did_you_mean import suggest
from flobc.errors import DataError, FlobcError, UsageError
from flobc.experiments.definition import ExperimentFile
from flobc.experiments.metrics import Record, TrialResult, measure
from flobc.experiments.report import ExperimentSummary, write_report
from flobc.experiments.statistics import Points, check_claim, choose_worst, group_by_part
from flobc.experiments.trials import Overrides, ResourceUsage, Trial, TrialStore, count_seeds, has_trial, list_trials
from flobc.memory import keep_freed_memory, sparing_collector
from flobc.node.thread_limits import limit_threads
from flobc.numerics.thread_pool import inline
from flobc.numerics.vectors import Layout, build_candidate
from flobc.process_pool import ProcessPool, WorkerDied
from flobc.report.tables import describe_machine

_KIB = 1024


@dataclass(frozen=True)
class FinishedTrial:
    """A trial that ended. It has a record, or the reason why it failed. ``seconds`` is its processor time."""

    trial: Trial
    record: Record | None
    reason: str
    seconds: float
    memory_bytes: int


def carry_out(
    trials: Sequence[Trial], workers: int, data_directory: Path | None
) -> Generator[FinishedTrial, None, None]:
    """Run trials in ``workers`` processes. Yield each trial when it ends. Closing the generator stops all processes.

    Each trial has a pool of its own. So a killed process loses only its trial, and its peak memory is that of the
    trial.
    """
    waiting = list(reversed(trials))
    running: dict[Future[FinishedTrial], tuple[Trial, ProcessPool]] = {}
    try:
        while waiting or running:
            while waiting and len(running) < workers:
                trial = waiting.pop()
                pool = ProcessPool(1, preload=[__name__])  # load torch once instead of in each worker
                running[pool.submit(_carry_out, trial, data_directory)] = (trial, pool)
            for future in wait(running, return_when=FIRST_COMPLETED).done:
                yield _collect(future, *running.pop(future))
    finally:
        for _, pool in running.values():
            pool.kill()


def _collect(future: Future[FinishedTrial], trial: Trial, pool: ProcessPool) -> FinishedTrial:
    with pool:
        try:
            return pool.get_result(future)
        except WorkerDied as error:
            return FinishedTrial(trial, None, str(error), 0.0, 0)


def _carry_out(trial: Trial, data_directory: Path | None) -> FinishedTrial:
    limit_threads()
    keep_freed_memory()
    started_s = time.process_time()
    record: Record | None = None
    reason = ""
    try:
        with sparing_collector():
            record = measure(trial.text, trial.centralised, trial.leakage, data_directory)
    except FlobcError as error:
        reason = str(error)
    except Exception:  # report a bug with its location, and continue with the other trials
        reason = traceback.format_exc(limit=-3)
    return FinishedTrial(trial, record, reason, round(time.process_time() - started_s, 3), get_max_memory())


def get_max_memory() -> int:
    """Return this process's peak memory in bytes."""
    maximum = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return maximum if sys.platform == "darwin" else maximum * _KIB


class TrialObserver(Protocol):
    """The interface of objects that follow the progress of an experiment."""

    def on_start(self, trials: int, missing: int) -> None:
        """Called before the first trial: ``trials`` are requested, and ``missing`` of them have no result yet."""

    def on_trial(self, finished: FinishedTrial) -> None:
        """Called when a trial ended."""


@dataclass(frozen=True)
class RunOptions:
    """The options with which an experiment is run: its overrides, the selected trials, and the number of processes."""

    overrides: Overrides
    only: str | None = None
    workers: int = 1
    command: str = ""


def run_experiment(
    experiment_file: ExperimentFile, options: RunOptions, directory: Path, observer: TrialObserver
) -> ExperimentSummary:
    """Run all trials that have no result in ``directory`` yet, then write a report about all trials.

    An interrupt loses only the trials in progress. The same command continues with the missing trials.

    **Raises** UsageError if a simulation is invalid or ``directory`` contains other files, DataError if a data set is
    missing.
    """
    trials = list_trials(f"{experiment_file.name}.yaml", experiment_file.experiment, options.overrides)
    chosen = choose_trials(trials, options.only)
    require_data_sets([trial for trial in chosen if not has_trial(directory, trial)])
    store = TrialStore(directory, experiment_file.text)
    with lock_directory(directory):
        missing = [trial for trial in deduplicate(chosen) if store.load(trial) is None]
        observer.on_start(len(deduplicate(chosen)), len(missing))
        machine = describe_machine()
        with closing(carry_out(missing, options.workers, options.overrides.data_directory)) as ended:
            for finished in ended:
                if finished.record is None:
                    store.save_failure(finished.trial, finished.reason)
                else:
                    run = ResourceUsage(finished.trial.digest, finished.seconds, finished.memory_bytes, machine)
                    store.save(finished.trial, finished.record, run)
                observer.on_trial(finished)
        store.finish()
        return report(experiment_file, options, trials, store)


def require_data_sets(trials: Sequence[Trial]) -> None:
    """Check that all data sets exist, before anything is computed or written. **Raises** DataError."""
    for folder in sorted({trial.data_set for trial in trials if trial.data_set is not None}):
        if not folder.is_dir():
            raise DataError(
                f"The data set {folder.name} is not in {folder.parent}. Trials such as "
                f"{next(trial.name for trial in trials if trial.data_set == folder)} need it; run: flobc data fetch "
                f"{folder.name} --data-dir {folder.parent} (or select other trials with --only)."
            )


def report(
    experiment_file: ExperimentFile, options: RunOptions, trials: Sequence[Trial], store: TrialStore
) -> ExperimentSummary:
    """Write the report about every trial that has a result."""
    by_attack: dict[tuple[str, Points], dict[str | None, dict[int, TrialResult]]] = {}
    seconds: dict[str, float] = {}
    for trial in trials:
        result = store.load(trial)
        points = tuple(point for _, point in trial.points)
        by_seed = by_attack.setdefault((trial.part, points), {}).setdefault(trial.attack, {})
        if result is not None:
            by_seed[trial.seed] = dataclasses.replace(result, position=trial.position)
            seconds[trial.digest] = result.seconds or 0.0
    results = {
        (part, points, seed): result
        for (part, points), attacks in by_attack.items()
        for seed, result in choose_worst(attacks).items()
    }
    all_results = group_by_part(experiment_file.experiment, results)
    parts = {part.part.name: part for part in all_results}
    summary = ExperimentSummary(
        verdicts=[check_claim(claim, parts[claim.part]) for claim in experiment_file.experiment.paper],
        command=options.command,
        seeds=describe_seeds(experiment_file, options.overrides),
        machines=store.machines,
        trials=len(deduplicate(trials)),
        missing=len(deduplicate(trials)) - len(seconds),
        failures=[failure for _, failure in sorted(store.failures.items())],
        seconds=sum(seconds.values()),
    )
    write_report(store.directory, experiment_file.name, experiment_file.experiment, all_results, summary)
    return summary


def deduplicate(trials: Sequence[Trial]) -> list[Trial]:
    """Return the trials without duplicates.

    Two trials with the same digest are duplicates, even if their names differ.
    """
    return list({trial.digest: trial for trial in reversed(trials)}.values())[::-1]


def choose_trials(trials: Sequence[Trial], only: str | None) -> list[Trial]:
    """Return the trials whose name contains or matches the pattern ``only``.

    **Raises** UsageError if there are none.
    """
    if only is None:
        return list(trials)
    pattern = only if any(sign in only for sign in "*?[") else f"*{only}*"
    chosen = [trial for trial in trials if fnmatch.fnmatchcase(trial.name, pattern)]
    if not chosen:
        names = [trial.name for trial in trials]
        raise UsageError(f"No trial matches --only {only}{suggest(only, names)} --list shows all {len(names)}.")
    return chosen


def describe_seeds(experiment_file: ExperimentFile, overrides: Overrides) -> str:
    """Return a description of the seeds."""
    counts = {
        part.name: count_seeds(experiment_file.experiment, part, overrides) for part in experiment_file.experiment.parts
    }
    if len(set(counts.values())) == 1:
        return f"seeds 1 to {next(iter(counts.values()))}"
    return "seeds from 1 on: " + ", ".join(f"{count} for {name}" for name, count in counts.items())


# Load the compiled numerics now, so that every worker inherits them when it is forked.
with inline():
    build_candidate(np.zeros(1, np.float32), np.zeros(1, np.float32), Layout.uniform(1))
