"""Compute trials, on this machine or through any ``concurrent.futures.Executor``.

Either way, each trial gets a new process. So a killed process loses only its trial, its peak memory is that of the
trial, and trials never share torch's global random generator.

Importing this module must not start a thread or compute gradients, because both break the processes that are forked
later.
"""

import socket
import time
import traceback
from collections.abc import Generator, Sequence
from concurrent.futures import FIRST_COMPLETED, Executor, Future, as_completed, wait
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from flobc.chain.machine_info import describe_machine
from flobc.config.directories import get_data_directory
from flobc.errors import FlobcError, UsageError
from flobc.host.process_memory import get_max_memory, keep_freed_memory, reduced_garbage_collection
from flobc.host.process_pool import ProcessPool, WorkerDied
from flobc.learning.frameworks.thread_limits import limit_threads
from flobc.numerics.flat_vectors import Layout, build_candidate
from flobc.numerics.thread_pool import inline
from flobc.research.experiments.measures import Record, measure
from flobc.research.experiments.trials import ResourceUsage, Trial
from flobc.version import __version__


@dataclass(frozen=True)
class FinishedTrial:
    """A trial that has its result, with the resources that it used."""

    trial: Trial
    record: Record
    usage: ResourceUsage


@dataclass(frozen=True)
class FailedTrial:
    """A trial that ended without a result. ``host``: the name of the machine that tried it, if this is known."""

    trial: Trial
    reason: str
    host: str | None


EndedTrial = FinishedTrial | FailedTrial


def run_locally(trials: Sequence[Trial], workers: int, data_directory: Path | None) -> Generator[EndedTrial]:
    """Run ``workers`` trials at a time, and yield each when it ends. Closing the generator stops all processes."""
    waiting_trials = list(reversed(trials))
    running_trials: dict[Future[EndedTrial], tuple[Trial, ProcessPool]] = {}
    try:
        while waiting_trials or running_trials:
            while waiting_trials and len(running_trials) < workers:
                trial = waiting_trials.pop()
                pool = ProcessPool(1, preload=[__name__])  # load torch once instead of in each worker
                running_trials[pool.submit(_compute, trial, data_directory)] = (trial, pool)

            for future in wait(running_trials, return_when=FIRST_COMPLETED).done:
                trial, pool = running_trials.pop(future)
                yield _collect(future, trial, pool)
    finally:
        for _, pool in running_trials.values():
            pool.kill()


def run_on_executor(trials: Sequence[Trial], executor: Executor, data_directory: Path | None) -> Generator[EndedTrial]:
    """Submit all trials, and yield each when it ends. Closing the generator cancels those that have not started.

    Raises:
        UsageError: If a worker has another FLoBC version.
    """
    futures: dict[Future[EndedTrial], Trial] = {}
    try:
        for trial in trials:
            futures[executor.submit(run_in_worker, __version__, trial, data_directory)] = trial

        for future in as_completed(futures):
            # Forget the future, so that the records of a large sweep do not pile up in memory.
            yield _receive(future, futures.pop(future))
    finally:
        for future in futures:
            future.cancel()


def run_in_worker(version: str, trial: Trial, data_directory: Path | None) -> EndedTrial:
    """Run one trial in a child process of an executor's worker.

    Raises:
        UsageError: If this worker's FLoBC version is not the caller's ``version``.
    """
    if version != __version__:  # results are stored under the caller's version
        raise UsageError(
            f"The worker on {socket.gethostname()} has FLoBC {__version__}, but the experiment runs with {version}; "
            "install the same there."
        )

    (ended,) = run_locally([trial], workers=1, data_directory=data_directory)
    return ended


def _receive(future: Future[EndedTrial], trial: Trial) -> EndedTrial:
    """Return the outcome of an executor's future. Its errors become a ``FailedTrial``, except for ``UsageError``."""
    if future.cancelled():
        return FailedTrial(trial, "The executor cancelled the trial; check that its cluster still runs.", None)
    try:
        return future.result()
    except UsageError:
        raise
    except Exception as error:  # each executor has its own errors, such as Dask's KilledWorker
        return FailedTrial(trial, f"The executor could not run the trial: {type(error).__name__}: {error}", None)


def _collect(future: Future[EndedTrial], trial: Trial, pool: ProcessPool) -> EndedTrial:
    with pool:
        try:
            return pool.get_result(future)
        except WorkerDied as error:
            return FailedTrial(trial, str(error), socket.gethostname())


def _compute(trial: Trial, data_directory: Path | None) -> EndedTrial:
    """Run one trial in this worker process, and measure its time and memory. Any error gives a ``FailedTrial``."""
    limit_threads()
    keep_freed_memory()
    host = socket.gethostname()

    started_s = time.process_time()
    try:
        with reduced_garbage_collection():
            record = measure(trial.text, trial.centralised, trial.leakage, data_directory or get_data_directory())
    except FlobcError as error:
        return FailedTrial(trial, str(error), host)
    except Exception:  # report a bug with its location, and continue with the other trials
        return FailedTrial(trial, traceback.format_exc(limit=-3), host)
    seconds = round(time.process_time() - started_s, 3)

    usage = ResourceUsage(trial.digest, seconds, get_max_memory(), describe_machine(), host)
    return FinishedTrial(trial, record, usage)


# Load the compiled numerics now, so that every worker inherits them when it is forked.
with inline():
    build_candidate(np.zeros(1, np.float32), np.zeros(1, np.float32), Layout.uniform(1))
