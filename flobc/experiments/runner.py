"""Run an experiment: compute missing cells in parallel processes, then write the report.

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
from flobc.experiments.definition import Loaded
from flobc.experiments.metrics import Outcome, Record, measure
from flobc.experiments.report import Summary, write_report
from flobc.experiments.statistics import Points, choose_worst, gather, judge
from flobc.experiments.trials import Cell, CellStore, Extent, Run, count_seeds, has_cell, list_cells
from flobc.memory import keep_freed_memory, sparing_collector
from flobc.node.thread_limits import limit_threads
from flobc.numerics.thread_pool import inline
from flobc.numerics.vectors import Layout, build_candidate
from flobc.process_pool import ProcessPool, WorkerDied
from flobc.report.tables import describe_machine

_KIB = 1024


@dataclass(frozen=True)
class Finished:
    """A cell that ended. It has a record, or the reason why it failed. ``seconds`` is its processor time."""

    cell: Cell
    record: Record | None
    reason: str
    seconds: float
    memory_bytes: int


def carry_out(cells: Sequence[Cell], workers: int, data_directory: Path | None) -> Generator[Finished, None, None]:
    """Run cells in ``workers`` processes. Yield each cell when it ends. Closing the generator stops all processes.

    Each cell has a pool of its own. So a killed process loses only its cell, and its peak memory is that of the cell.
    """
    waiting = list(reversed(cells))
    running: dict[Future[Finished], tuple[Cell, ProcessPool]] = {}
    try:
        while waiting or running:
            while waiting and len(running) < workers:
                cell = waiting.pop()
                pool = ProcessPool(1, preload=[__name__])  # load torch once instead of in each worker
                running[pool.submit(_carry_out, cell, data_directory)] = (cell, pool)
            for future in wait(running, return_when=FIRST_COMPLETED).done:
                yield _collect(future, *running.pop(future))
    finally:
        for _, pool in running.values():
            pool.kill()


def _collect(future: Future[Finished], cell: Cell, pool: ProcessPool) -> Finished:
    with pool:
        try:
            return pool.get_result(future)
        except WorkerDied as error:
            return Finished(cell, None, str(error), 0.0, 0)


def _carry_out(cell: Cell, data_directory: Path | None) -> Finished:
    limit_threads()
    keep_freed_memory()
    started_s = time.process_time()
    record: Record | None = None
    reason = ""
    try:
        with sparing_collector():
            record = measure(cell.text, cell.centralised, cell.leakage, data_directory)
    except FlobcError as error:
        reason = str(error)
    except Exception:  # report a bug with its location, and continue with the other cells
        reason = traceback.format_exc(limit=-3)
    return Finished(cell, record, reason, round(time.process_time() - started_s, 3), get_max_memory())


def get_max_memory() -> int:
    """Return this process's peak memory in bytes."""
    maximum = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return maximum if sys.platform == "darwin" else maximum * _KIB


class Watcher(Protocol):
    """The interface of objects that follow the progress of an experiment."""

    def on_start(self, cells: int, missing: int) -> None:
        """Called before the first cell: ``cells`` are requested, and ``missing`` of them have no result yet."""

    def on_cell(self, finished: Finished) -> None:
        """Called when a cell ended."""


@dataclass(frozen=True)
class RunOptions:
    """The options with which an experiment is run: its extent, the selected cells, and the number of processes."""

    extent: Extent
    only: str | None = None
    workers: int = 1
    command: str = ""


def run_experiment(loaded: Loaded, order: RunOptions, directory: Path, watcher: Watcher) -> Summary:
    """Run all cells that have no result in ``directory`` yet, then write a report about all cells.

    An interrupt loses only the cells in progress. The same command continues with the missing cells.

    **Raises** UsageError if a simulation is invalid or ``directory`` contains other files, DataError if a data set is
    missing.
    """
    cells = list_cells(f"{loaded.name}.yaml", loaded.experiment, order.extent)
    chosen = choose_cells(cells, order.only)
    require_data_sets([cell for cell in chosen if not has_cell(directory, cell)])
    store = CellStore(directory, loaded.text)
    with lock_directory(directory):
        missing = [cell for cell in unite(chosen) if store.find(cell) is None]
        watcher.on_start(len(unite(chosen)), len(missing))
        machine = describe_machine()
        with closing(carry_out(missing, order.workers, order.extent.data_directory)) as ended:
            for finished in ended:
                if finished.record is None:
                    store.keep_failure(finished.cell, finished.reason)
                else:
                    run = Run(finished.cell.digest, finished.seconds, finished.memory_bytes, machine)
                    store.keep(finished.cell, finished.record, run)
                watcher.on_cell(finished)
        store.finish()
        return report(loaded, order, cells, store)


def require_data_sets(cells: Sequence[Cell]) -> None:
    """Check that all data sets exist, before anything is computed or written. **Raises** DataError."""
    for folder in sorted({cell.data_set for cell in cells if cell.data_set is not None}):
        if not folder.is_dir():
            raise DataError(
                f"The data set {folder.name} is not in {folder.parent}. Cells such as "
                f"{next(cell.name for cell in cells if cell.data_set == folder)} need it; run: flobc data fetch "
                f"{folder.name} --data-dir {folder.parent} (or select other cells with --only)."
            )


def report(loaded: Loaded, order: RunOptions, cells: Sequence[Cell], store: CellStore) -> Summary:
    """Write the report about every cell that has a result."""
    tried: dict[tuple[str, Points], dict[str | None, dict[int, Outcome]]] = {}
    spent: dict[str, float] = {}
    for cell in cells:
        outcome = store.find(cell)
        points = tuple(point for _, point in cell.points)
        by_seed = tried.setdefault((cell.part, points), {}).setdefault(cell.attack, {})
        if outcome is not None:
            by_seed[cell.seed] = dataclasses.replace(outcome, position=cell.position)
            spent[cell.digest] = outcome.seconds or 0.0
    outcomes = {
        (part, points, seed): outcome
        for (part, points), attacks in tried.items()
        for seed, outcome in choose_worst(attacks).items()
    }
    all_results = gather(loaded.experiment, outcomes)
    parts = {part.part.name: part for part in all_results}
    finding = Summary(
        verdicts=[judge(claim, parts[claim.part]) for claim in loaded.experiment.paper],
        command=order.command,
        seeds=describe_seeds(loaded, order.extent),
        machines=store.machines,
        cells=len(unite(cells)),
        missing=len(unite(cells)) - len(spent),
        failures=[failure for _, failure in sorted(store.failures.items())],
        seconds=sum(spent.values()),
    )
    write_report(store.directory, loaded.name, loaded.experiment, all_results, finding)
    return finding


def unite(cells: Sequence[Cell]) -> list[Cell]:
    """Return the cells without duplicates.

    Two cells with the same digest are duplicates, even if their names differ.
    """
    return list({cell.digest: cell for cell in reversed(cells)}.values())[::-1]


def choose_cells(cells: Sequence[Cell], only: str | None) -> list[Cell]:
    """Return the cells whose name contains or matches the pattern ``only``. **Raises** UsageError if there are none."""
    if only is None:
        return list(cells)
    pattern = only if any(sign in only for sign in "*?[") else f"*{only}*"
    chosen = [cell for cell in cells if fnmatch.fnmatchcase(cell.name, pattern)]
    if not chosen:
        names = [cell.name for cell in cells]
        raise UsageError(f"No cell matches --only {only}{suggest(only, names)} --list shows all {len(names)}.")
    return chosen


def describe_seeds(loaded: Loaded, extent: Extent) -> str:
    """Return a description of the seeds."""
    counts = {part.name: count_seeds(loaded.experiment, part, extent) for part in loaded.experiment.parts}
    if len(set(counts.values())) == 1:
        return f"seeds 1 to {next(iter(counts.values()))}"
    return "seeds from 1 on: " + ", ".join(f"{count} for {name}" for name, count in counts.items())


# Load the compiled numerics now, so that every worker inherits them when it is forked.
with inline():
    build_candidate(np.zeros(1, np.float32), np.zeros(1, np.float32), Layout.uniform(1))
