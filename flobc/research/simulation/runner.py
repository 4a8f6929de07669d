"""Start or resume a run in one process: the function behind ``flobc run`` and ``from flobc import run``."""

from __future__ import annotations

import dataclasses
import logging
import secrets
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np

from flobc.adapters.experiment_trackers import Tracker, open_tracker
from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.filesystem.directory_locks import lock_directory
from flobc.adapters.filesystem.stores import FilePayloads
from flobc.chain.annotations import SiteNodes
from flobc.chain.machine_info import describe_machine
from flobc.chain.named_code import mark_own
from flobc.chain.offchain_metadata import save_sites
from flobc.chain.round_observers import Observer, RoundReport, TestReport
from flobc.chain.run_directory import (
    SCENARIO,
    Stores,
    build_memory_stores,
    create_run_directory,
    is_run_directory,
    load_genesis,
    load_settings,
    load_tests,
    open_file_stores,
    open_noise_key,
    record_machine,
    save_settings,
    validate_no_simulation,
    validate_room,
)
from flobc.config.attack_notation import name_attackers
from flobc.config.run_parameters import ResolvedSettings
from flobc.config.value_types import SHARD_SIZES
from flobc.errors import UsageError
from flobc.learning.data.site_results import measure_scripts
from flobc.learning.frameworks.pytorch.device import set_device
from flobc.learning.task_api.calls import assign_all_nodes, closing_task
from flobc.learning.task_api.capabilities import ProcessTask, SerialTask, has_capability
from flobc.learning.task_api.task import DatasetExamples, Task
from flobc.learning.task_api.triggers import build_probes
from flobc.learning.tasks import get_task
from flobc.learning.user_code.task_code import validate_same_code
from flobc.node.mapped_vectors import move_to_file
from flobc.preparation.data_shards import Shards, build_shards, find_source, list_data_notes
from flobc.preparation.genesis_builder import PreparedChain, prepare_chain, validate_same_model
from flobc.preparation.resolve import describe_settings, end_at, fit_training
from flobc.preparation.run_sites import list_sites
from flobc.preparation.stored_encoding import record_data, restore_encoding
from flobc.protocol.best_model import get_monitored
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.identity import SEED_BYTES, Identity
from flobc.protocol.params import get_sizes, set_sizes
from flobc.research.attacks.registry import build_attacks
from flobc.research.simulation.engine import EngineDeps, SimulationEngine
from flobc.research.simulation.memory_budget import LARGE_BYTES, count_workers, has_room, move_to_disk
from flobc.research.simulation.run_result import Callback, RunResult, build_history_row
from flobc.research.simulation.task_fingerprint import record_fingerprint, validate_same_task
from flobc.research.simulation.task_workers import TaskInProcesses

logger = logging.getLogger(__name__)

KEPT_BYTES = 2**30
"""A run in memory keeps its updates if they need at most about this much. Its models can then be recomputed."""
MAX_TRACKED = 50
"""Trackers get the trust of at most this many trainers."""


class Recorder(Observer):
    """Forwards all events to ``observer``, and gives the row of each round to ``callbacks`` and ``trackers``."""

    def __init__(self, observer: Observer, callbacks: Sequence[Callback], trackers: Sequence[Tracker]) -> None:
        self._observer = observer
        self._callbacks = callbacks
        self._trackers = trackers
        self._rounds: dict[int, RoundReport] = {}

    @property
    def seconds(self) -> dict[int, float]:
        """The duration of each round."""
        return {height: report.seconds for height, report in self._rounds.items()}

    def on_start(self, state: ChainState, rounds: int, warning: str | None) -> None:
        """Forward the start of the run."""
        self._observer.on_start(state, rounds, warning)

    def on_update(self, height: int, received: int, decided: int, expected: int) -> None:
        """Forward the progress of the open round."""
        self._observer.on_update(height, received, decided, expected)

    def on_round(self, report: RoundReport) -> None:
        """Keep the round until its model is tested."""
        self._rounds[report.block.height] = report
        self._observer.on_round(report)

    def on_test(self, report: TestReport) -> bool:
        """Call the callbacks with the row of the round. Return True if one of them ends the run."""
        ends = [self._observer.on_test(report)]
        round_row = self._rounds.get(report.height)
        if round_row is not None:  # the first test measures a model that this run did not train
            row = build_history_row(round_row.block, report, round_row.seconds)
            ends += [is_true(callback(dict(row))) for callback in self._callbacks]
            del row["height"]
            tracked = list(round_row.trainers.items())[:MAX_TRACKED]
            row |= {f"trust/trainer_{index}": trainer.trust_share for index, trainer in tracked}
            for tracker in self._trackers:
                tracker.log(report.height, row)
            self._rounds[report.height] = dataclasses.replace(round_row, trainers={})
        return any(ends)


def is_true(answer: object) -> bool:
    """Return whether a callback returned True, also as numpy's bool. Other answers are accidents."""
    return isinstance(answer, bool | np.bool_) and bool(answer)


def run_chain(
    settings: ResolvedSettings,
    task: Task,
    *,
    is_named: bool,
    directory: Path | str | None = None,
    callbacks: Callback | Sequence[Callback] = (),
    observer: Observer | None = None,
) -> RunResult:
    """Do the work of :func:`flobc.api.run`.

    ``is_named`` says whether the settings name the task. Then workers can load it, and a resumed run finds it again.
    """
    build_attacks(settings)  # finds mistakes before the data is loaded
    set_device(settings.device)
    root = None if directory is None else Path(directory)
    restore_encoding(root, task)
    shards = build_shards(settings, task)  # before the model, because some tasks build it from examples
    validation = shards.validators[0] if shards.splits is None else shards.splits.validation
    probes = build_probes(task, find_source(settings.data_directory, settings.seed), validation)
    observer = observer or Observer()
    prepared = prepare_run(settings, task, shards, root)
    observer.on_data(list_data_notes(settings, task, shards, prepared.genesis))
    workers = settings.workers or count_workers(prepared.genesis)
    trackers = [open_tracker(name, root) for name in settings.track]
    recorder = Recorder(observer, [callbacks] if callable(callbacks) else callbacks, trackers)
    is_serial = _needs_processes(task, shards)
    sites = list_sites(prepared, shards)
    with (
        closing_task(task),
        open_stores(root, settings, prepared, sites=sites) as stores,
        tracking(trackers, prepared) as results,
        open_processes(settings, task, workers if is_serial else 1, is_named=is_named) as computing,
    ):
        if root is not None:
            _record_task(root, prepared, shards, is_named=is_named)
        simulation = SimulationEngine(settings, EngineDeps(prepared, shards, stores, recorder, workers, computing))
        with closing(simulation):
            simulation.run(settings.rounds)
        if root is not None and simulation.state.height < settings.rounds:  # it ended early, and is finished
            save_settings(root, end_at(fit_training(settings, task), simulation.state.height))
        results["head"] = simulation.state.head_digest.hex()
        result = RunResult(
            state=simulation.state,
            blocks=tuple(filter(None, map(stores.blocks.get, range(1, simulation.state.height + 1)))),
            tests=dict(sorted({**({} if root is None else load_tests(root)), **simulation.collector.tests}.items())),
            directory=root,
            prepared=prepared,
            stores=stores,
            seconds=recorder.seconds,
            attacks=name_attackers(settings.attacks, settings.trainers),
            test_set=shards.test,
            test_groups=shards.test_groups,
            splits=shards.splits,
            probes=probes,
            best=simulation.best,
            site_nodes=sites,
        )
        return _add_script_tests(result) if has_capability(task, ProcessTask) else result


def _add_script_tests(result: RunResult) -> RunResult:
    return replace(result, script_tests=measure_scripts(result.prepared.task, result.vector, result.test_set))


def _record_task(root: Path, prepared: PreparedChain, shards: Shards, *, is_named: bool) -> None:
    """Write what shows a resumed run that it has the same data and the same task."""
    record_data(root, prepared.task, shards.splits)
    if not is_named:
        record_fingerprint(root, prepared, shards)


def _needs_processes(task: Task, shards: Shards) -> bool:
    # Worker processes would get a copy of the whole dataset with each call, and its open files cannot be copied.
    has_dataset = shards.splits is not None and isinstance(shards.splits.train, DatasetExamples)
    return has_capability(task, SerialTask) and task.is_serial and not has_dataset


@contextmanager
def open_processes(settings: ResolvedSettings, task: Task, workers: int, *, is_named: bool) -> Iterator[Task | None]:
    """Yield a task that computes in ``workers`` processes, or None if this process computes alone.

    If the task ``is_named`` by the settings, workers load it themselves. Otherwise they get a copy of the object.
    """
    computing = None
    if workers > 1:
        try:
            computing = TaskInProcesses(
                task, partial(_build_worker_task, settings, None if is_named else task), workers
            )
        except Exception as error:  # copying or loading a user's task may raise anything
            logger.warning(
                "The task %s computes in one process, because worker processes cannot get it (%s: %s); to use all "
                "cores, give a task that can be pickled, or its name as package.module:object.",
                task.name,
                type(error).__name__,
                error,
            )
    try:
        yield computing
    finally:
        if computing is not None:
            computing.close()


def _build_worker_task(settings: ResolvedSettings, task: Task | None) -> Task:
    """In a worker process, return ``task``, or else the task that the settings name."""
    set_device(settings.device)
    if task is None:
        task = get_task(settings.task)
        build_shards(settings, task)  # some tasks build their model from examples
    return task


@contextmanager
def tracking(trackers: Sequence[Tracker], prepared: PreparedChain) -> Iterator[dict[str, str]]:
    """Context manager: tell the trackers about the run, and at its end about the results that the caller enters."""
    chain = {"chain": get_chain_id(prepared.genesis).hex()}
    facts = {row["parameter"]: row["value"] for row in describe_settings(prepared.settings)}
    for tracker in trackers:
        tracker.start(prepared.task.name, facts | dataclasses.asdict(prepared.settings.training) | chain)
    try:
        yield chain
    finally:
        for tracker in trackers:
            tracker.end(chain)


def prepare_run(settings: ResolvedSettings, task: Task, shards: Shards, root: Path | None) -> PreparedChain:
    """Return the federation of a new run, or of the one in ``root``, whose genesis keeps sizes, training and metric.

    **Raises** UsageError if anything else differs from the run in ``root``.
    """
    assign_all_nodes(task)
    prepared = prepare_chain(settings, task, shards=shards)
    if root is not None and is_run_directory(root):
        first = load_genesis(root)
        params = prepared.genesis.params
        if settings.sizes == SHARD_SIZES:  # other sizes mean other data, which validate_same_task judges
            params = set_sizes(params, get_sizes(first.params))
        genesis = dataclasses.replace(prepared.genesis, params=params, training=first.training, metric=first.metric)
        prepared = dataclasses.replace(prepared, genesis=genesis)
        validate_same_run(root, prepared)
        validate_same_task(root, prepared, shards)
    get_monitored(prepared.genesis, settings.monitor)  # refuses before anything is written
    if has_room(prepared.genesis, settings.trainers) and prepared.initial_model.nbytes <= LARGE_BYTES:
        return prepared
    return dataclasses.replace(prepared, initial_model=move_to_file(prepared.initial_model))


def validate_same_run(root: Path, prepared: PreparedChain) -> None:
    """Check that a directory contains this run. **Raises** UsageError if it contains a simulation or another chain."""
    validate_no_simulation(root)
    genesis = load_genesis(root)
    if genesis != prepared.genesis:
        validate_same_model(prepared.task, genesis)
        if genesis.task == prepared.genesis.task:
            validate_same_code(genesis.task, genesis.code)
        raise UsageError(
            f"The run in {root} was started with other settings, seed or model; "
            "resume it with its own settings, start a new run with --new, or choose another --dir."
        )


@contextmanager
def open_stores(
    root: Path | None,
    settings: ResolvedSettings,
    prepared: PreparedChain,
    scenario: str | None = None,
    sites: Sequence[SiteNodes] = (),
) -> Iterator[Stores]:
    """Open the stores of a run in the directory ``root``, or in memory if ``root`` is None.

    A new directory is created. An existing one must hold the same run. A simulation passes the text of its
    ``scenario``, and always requires a new directory.

    **Raises** UsageError if the directory holds a run with another genesis, or is in use.
    """
    is_secret = scenario is None and (prepared.genesis.params.privacy.noise > 0 or settings.task_noise == "secret")
    if root is None:
        updates_bytes = 4 * prepared.genesis.model.size * settings.trainers * settings.rounds
        keeps = scenario is None and updates_bytes <= KEPT_BYTES
        noise_key = Identity.from_seed(secrets.token_bytes(SEED_BYTES)) if is_secret else None
        stores = dataclasses.replace(build_memory_stores(prepared.genesis, keeps_payloads=keeps), noise_key=noise_key)
        yield stores if has_room(prepared.genesis, settings.trainers) else move_to_disk(stores)
        return
    settings = fit_training(settings, prepared.task)  # so that a resumed run shows and compares the rate in force
    root.mkdir(parents=True, exist_ok=True)
    with lock_directory(root):
        if scenario is not None or not is_run_directory(root):
            validate_room(root)
            save_sites(root, sites)  # first, because an explorer reads them as soon as the run exists
            create_run_directory(root, settings, prepared.genesis)
        else:
            validate_same_run(root, prepared)
            if load_settings(root, settings.params) != settings:
                save_settings(root, settings)
        mark_own(root)
        record_machine(root, describe_machine())
        if scenario:
            write_atomically(root / SCENARIO, [scenario.encode()])
        with open_file_stores(root, prepared.genesis) as stores:
            if scenario is None:
                yield dataclasses.replace(stores, noise_key=open_noise_key(root) if is_secret else None)
            else:  # simulations are not resumed, so payloads need not survive a power failure
                yield dataclasses.replace(stores, payloads=FilePayloads(root / "payloads", flush=False))
