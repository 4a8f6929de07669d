"""Start or resume a run in one process: the function behind ``flobc run`` and ``from flobc import run``."""

import dataclasses
import logging
import secrets
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import numpy as np

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.filesystem.stores import FileModels, FilePayloads
from flobc.chain.annotations import SiteNodes
from flobc.chain.machine_info import describe_machine
from flobc.chain.named_code import mark_own
from flobc.chain.offchain_metadata import save_sites
from flobc.chain.round_observers import Observer, RoundReport, TestReport
from flobc.chain.run_directory import (
    CODE,
    SCENARIO,
    Stores,
    build_memory_stores,
    create_run_directory,
    is_run_directory,
    load_genesis,
    load_height,
    load_settings,
    load_tests,
    open_file_stores,
    open_noise_key,
    record_machine,
    save_settings,
    validate_no_simulation,
    validate_room,
)
from flobc.chain.seeded_keys import KEY_SEED_FILE, derive_identity, draw_key_seed, load_key_seed, save_key_seed
from flobc.config.run_parameters import ResolvedSettings
from flobc.config.value_types import SHARD_SIZES
from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.pytorch.device import set_device
from flobc.learning.learners.port import Learners, Workload, measure_site
from flobc.learning.learners.shards import Shards
from flobc.learning.learners.triggers import Probe, build_probes
from flobc.learning.task_api.calls import has_public_data
from flobc.learning.task_api.model_spec import is_same_model
from flobc.learning.task_api.task import DatasetExamples
from flobc.learning.tasks.registry import get_workload
from flobc.learning.user_code.code_copy import list_copy
from flobc.learning.user_code.task_code import find_task_code, validate_same_code
from flobc.node.mapped_vectors import move_to_file
from flobc.preparation.data_shards import find_source, list_data_notes, warn_of_small_shards
from flobc.preparation.genesis_builder import (
    PreparedChain,
    derive_identities,
    is_same_first_model,
    prepare_chain,
    validate_same_model,
)
from flobc.preparation.held_out import HeldOut, describe_no_test, inherit_parts, save_record
from flobc.preparation.member_names import order_by_site
from flobc.preparation.missing_classes import warn_of_missing_classes
from flobc.preparation.node_learners import open_learners
from flobc.preparation.resolve import end_at, fit_training, note_codec_reason, set_start
from flobc.preparation.run_sites import list_sites
from flobc.preparation.stored_encoding import find_test_set, record_data, restore_encoding
from flobc.preparation.unserved_sites import require_decisions
from flobc.protocol.best_model import get_monitored
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.consensus.trainer_sampling import count_sample
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import SEED_BYTES, Identity
from flobc.protocol.params import get_sizes, set_sizes
from flobc.research.attacks.registry import read_attacks
from flobc.research.simulation.deviations import list_deviations, validate_rule
from flobc.research.simulation.engine import ChainStoppedError, EngineDeps, SimulationEngine
from flobc.research.simulation.faulty_engine import FaultyEngine
from flobc.research.simulation.memory_budget import (
    LARGE_BYTES,
    count_model_bytes,
    count_workers,
    has_room,
    move_to_disk,
)
from flobc.research.simulation.node_behaviour import choose_behaviour
from flobc.research.simulation.result_files import save_results
from flobc.research.simulation.run_result import Callback, RunResult, build_history_row
from flobc.research.simulation.run_tracking import RunTracking
from flobc.research.simulation.scenario import Scenario
from flobc.research.simulation.scenario_loader import SimulationSpec, prepare_simulation
from flobc.research.simulation.task_fingerprint import record_fingerprint, validate_same_task
from flobc.research.simulation.worker_learners import Workers

logger = logging.getLogger(__name__)

KEPT_BYTES = 2**30
"""A run in memory keeps its updates if they need at most about this much. Its models can then be recomputed."""
MIN_FOR_PROCESSES = 200
"""With fewer trainers per round, a scenario gains less from worker processes than it takes to start them."""


class RoundRecorder(Observer):
    """Forwards all events to ``observer``, and gives the row of each round to ``callbacks`` and ``tracking``."""

    def __init__(
        self, observer: Observer, callbacks: Sequence[Callback], tracking: RunTracking, *, has_scenario: bool
    ) -> None:
        self._has_scenario = has_scenario
        self._observer = observer
        self._callbacks = callbacks
        self._tracking = tracking
        self.reports: dict[int, RoundReport] = {}

    def on_start(self, state: ChainState, rounds: int, warning: str | None) -> None:
        """Forward the start of the run."""
        self._tracking.on_start(state)
        self._observer.on_start(state, rounds, warning)

    def on_update(self, height: int, received: int, decided: int, expected: int) -> None:
        """Forward the progress of the open round."""
        self._observer.on_update(height, received, decided, expected)

    def on_round(self, report: RoundReport) -> None:
        """Keep the round's report, from which ``on_test`` builds the history row, and forward it."""
        self.reports[report.block.height] = report
        self._observer.on_round(report)

    def on_test(self, report: TestReport) -> bool:
        """Call the callbacks with the row of the round. Return True if one of them, or the observer, ends the run."""
        should_stop = bool(self._observer.on_test(report))
        round_report = self.reports.get(report.height)
        if round_report is None:  # the first test measures a model that this run did not train
            return should_stop

        row = build_history_row(round_report.block, report, round_report, has_scenario=self._has_scenario)
        for callback in self._callbacks:
            if is_true(callback(dict(row))):
                should_stop = True
        self._tracking.on_round(row, round_report, report)

        # Only the trackers need a row for each trainer, and the reports are kept for the whole run.
        self.reports[report.height] = dataclasses.replace(round_report, trainers={}, training_losses={})
        return should_stop


def is_true(answer: object) -> bool:
    """Return whether a callback returned True, also as numpy's bool. Other truthy values do not count."""
    return isinstance(answer, bool | np.bool_) and bool(answer)


@dataclass(frozen=True)
class RunRequest:
    """What to run.

    Attributes:
        settings: The value of every parameter.
        workload: The task that the settings are for.
        is_task_named: Whether the task was given by its name, and not as a Python object. Worker processes and a
            resumed run can load a named task themselves.
        simulation: The scenario from which the settings come, if there is one.
        root: The run's directory, or None for a run in memory.
        learners: The nodes' learners, if the workload is open already.
        tests_from: The models before this height are not tested, except the first and the last.
        is_trial: Whether the run is one of an experiment's many runs. Such a run uses one core, and keeps no updates
            in memory.
    """

    settings: ResolvedSettings
    workload: Workload
    is_task_named: bool
    simulation: SimulationSpec | None
    root: Path | None
    learners: Learners | None = None
    tests_from: int = 0
    is_trial: bool = False

    @property
    def scenario(self) -> Scenario:
        """The scenario; an empty one for a plain run."""
        return Scenario() if self.simulation is None else self.simulation.scenario

    @property
    def scenario_text(self) -> str | None:
        """The scenario's YAML, or None for a plain run."""
        return None if self.simulation is None else self.simulation.text


def run_chain(
    settings: ResolvedSettings,
    workload: Workload,
    *,
    is_task_named: bool,
    simulation: SimulationSpec | None = None,
    directory: Path | str | None = None,
    callbacks: Callback | Sequence[Callback] = (),
    observer: Observer | None = None,
) -> RunResult:
    """Run a chain to its last round. Log a warning for each way in which the run deviated from its settings.

    Args:
        settings: The value of every parameter.
        workload: The task that the settings are for.
        is_task_named: Whether the task was given by its name, and not as a Python object. Worker processes and a
            resumed run can load a named task themselves.
        simulation: The scenario from which the settings come, if there is one.
        directory: Where the run is stored or resumed, or None for a run in memory. The caller has locked it.
        callbacks: Functions that are called after each round with the new row of ``RunResult.history``. If any of
            them returns True, the run ends.
        observer: An object that is notified of each update, round and test.

    Returns:
        The history, the decision on each update, and the trained model.

    Raises:
        UsageError: If the settings are invalid, or contradict the run in ``directory``.
        DataError: If data is missing or malformed.
        ChainStoppedError: If the chain stops before its last round.
    """
    root = None if directory is None else Path(directory)
    request = RunRequest(settings, workload, is_task_named=is_task_named, simulation=simulation, root=root)
    callback_list = [callbacks] if callable(callbacks) else callbacks
    result, stop_reason = _run(request, observer or Observer(), callback_list)
    if stop_reason:
        raise ChainStoppedError(stop_reason)

    for deviation in result.deviations:
        logger.warning("%s", deviation)
    if simulation is not None and result.state.params.privacy.noise and result.prepared.secret_key_seed is None:
        logger.warning(
            "In a scenario on shipped data, the noise follows from the seed, so the stated epsilon protects no data."
        )
    return result


def run_trial(
    simulation: SimulationSpec,
    workload: Workload,
    *,
    directory: Path | None = None,
    observer: Observer | None = None,
    learners: Learners | None = None,
    tests_from: int = 0,
) -> tuple[RunResult, str]:
    """Run one of many scenarios, on one core. A chain that stops early is no error here.

    Args:
        simulation: The scenario with its settings.
        workload: The task that the settings are for.
        directory: A temporary directory for the chain, or None to keep it in memory.
        observer: An object that is notified of each update, round and test.
        learners: The nodes' learners, if an earlier trial has opened the workload.
        tests_from: The models before this height are not tested, except the first and the last.

    Returns:
        The result, and a message that says why the chain stopped early. The message is empty if it did not.
    """
    request = RunRequest(
        simulation.settings,
        workload,
        is_task_named=False,
        simulation=simulation,
        root=directory,
        learners=learners,
        tests_from=tests_from,
        is_trial=True,
    )
    return _run(request, observer or Observer(), callbacks=())


def _run(request: RunRequest, observer: Observer, callbacks: Sequence[Callback]) -> tuple[RunResult, str]:
    """Load the data, open the stores, and run the engine.

    Returns:
        The result, and a message that says why the chain stopped early. The message is empty if it did not.
    """
    settings = request.settings
    workload = request.workload
    root = request.root

    prepared, learners, probes = _prepare(request)
    shards = learners.shards
    held_out = _hold_out(request, shards)
    observer.on_data(list_data_notes(settings, learners, prepared.genesis))
    sites = list_sites(prepared, shards)
    keep_updates = not request.is_trial

    num_workers = 1 if request.is_trial else (settings.workers or count_workers(prepared.genesis))
    num_processes = num_workers if num_workers > 1 and _needs_processes(request, learners) else 1
    tracking = RunTracking(prepared, root, sites)
    recorder = RoundRecorder(observer, callbacks, tracking, has_scenario=request.simulation is not None)

    with (
        closing(workload),
        open_stores(root, settings, prepared, request.scenario_text, sites, keep_updates=keep_updates) as stores,
        tracking.open(stores.blocks),
        open_processes(settings, workload, num_processes, is_task_named=request.is_task_named) as processes,
    ):
        if root is not None:
            _record_for_resuming(request, root, prepared, learners, held_out)
        if held_out is not None:
            learners = learners.with_splits(held_out.splits)

        deps = EngineDeps(
            prepared,
            learners,
            stores,
            recorder,
            workers=num_workers,
            processes=processes,
            tests_from=request.tests_from,
        )
        engine = FaultyEngine(request.simulation, deps) if request.simulation else SimulationEngine(settings, deps)
        build_result = partial(_build_result, request, engine, deps, recorder, probes, held_out)

        stop_reason = ""
        try:
            with closing(engine):
                engine.run(settings.rounds)
        except ChainStoppedError as error:
            stop_reason = str(error)
        finally:  # a scenario cannot be resumed, so even an interrupted one leaves its results
            if root is not None and request.simulation is not None:
                save_results(root, build_result())
        if stop_reason:
            return build_result(), stop_reason

        # If the run was ended early on purpose, store its real number of rounds, so that it counts as finished.
        if root is not None and engine.state.height < settings.rounds:
            stored_settings = note_codec_reason(fit_training(settings, workload), prepared.settings)
            save_settings(root, end_at(stored_settings, engine.state.height))

        result = build_result()
        # The sites measure now, because the workload is closed after this block.
        site_tests = [measure_site(site, learner, result.vector) for site, learner in learners.site_tests.items()]
        tracking.end("finished")
        return replace(result, script_tests=site_tests), ""


def _hold_out(request: RunRequest, shards: Shards | None) -> HeldOut | None:
    """Return the data with its valid test examples, or None if the task divides its data itself.

    Raises:
        UsageError: If a scenario has none, because its results are all that it is run for.
    """
    if shards is None:
        return None

    held_out = find_test_set(request.root, shards.task, shards.splits)
    if held_out.reason and request.simulation is not None:
        raise UsageError(f"The scenario would have no results, because {held_out.reason}; give it other test examples.")
    if held_out.reason:
        logger.warning("%s", describe_no_test(held_out.reason))
    return held_out


def _record_for_resuming(
    request: RunRequest, root: Path, prepared: PreparedChain, learners: Learners, held_out: HeldOut | None
) -> None:
    """Store the facts with which a resumed run can notice that its data, its code or its task object has changed."""
    record_data(root, learners.shards)
    if held_out is not None and held_out.record is not None and load_height(root) < request.settings.rounds:
        save_record(root, held_out.record)

    code = find_task_code(prepared.genesis.task)
    if code is not None and code.compute_digest() == prepared.genesis.code:
        for name, contents in list_copy(code).items():
            write_atomically(root / CODE / name, [contents])

    if not request.is_task_named and request.simulation is None:
        record_fingerprint(root, prepared, learners)


def _prepare(request: RunRequest) -> tuple[PreparedChain, Learners, Sequence[Probe]]:
    """Load the data and build the genesis. This writes nothing, so a mistake in the request leaves no files."""
    settings = request.settings
    workload = request.workload

    read_attacks(settings)  # called only for its errors, which should come before the data is loaded
    validate_rule(settings)
    if request.simulation is not None and request.root is not None:
        validate_no_run(request.root)

    set_device(settings.device)
    restore_encoding(request.root, workload.row_task)
    inherit_parts(workload.row_task, settings.data_directory)
    # The data is loaded before the model, because some tasks build their model from examples.
    learners = request.learners or open_learners(settings, workload)
    shards = learners.shards
    validator = learners.validators[0] if shards is None else learners.test.with_examples(shards.splits.validation)
    probes = build_probes(validator, find_source(settings.data_directory, settings.seed))

    prepared = prepare_run(
        settings, workload, learners, request.root, request.simulation, _find_secret_key_seed(request)
    )
    choose_behaviour(settings, request.scenario, prepared, shards)  # raises if a node or site name is unknown
    is_resumed = request.root is not None and is_run_directory(request.root)
    if request.simulation is None and not is_resumed:  # a scenario is there to show what happens to such a site
        require_decisions(prepared, learners, can_leave_out=True)
    warn_of_small_shards(shards, prepared.genesis)
    warn_of_missing_classes(prepared, learners)
    _warn_if_keys_change_model(prepared, has_scenario=request.simulation is not None)
    return prepared, learners, probes


def _warn_if_keys_change_model(prepared: PreparedChain, *, has_scenario: bool) -> None:
    """Say so if secret keys make two runs with one seed end with different models."""
    params = prepared.genesis.params
    is_sampled = count_sample(params.sync, prepared.settings.trainers) < prepared.settings.trainers
    decided_by_keys = {
        "which trainers are drawn": is_sampled,
        "how masked updates are rounded": params.secure_aggregation,
        "when updates arrive": has_scenario or params.sync.scheme != "bsp",
    }
    effects = [effect for effect, applies in decided_by_keys.items() if applies]
    if prepared.secret_key_seed is not None and effects:
        logger.warning(
            "The nodes' keys are random, to protect your data. They decide %s, so another run with the same seed can "
            "give another model.",
            " and ".join(effects),
        )


def _find_secret_key_seed(request: RunRequest) -> int | None:
    """Return the secret from which the run's keys follow, or None if they follow from its seed (PRIV-14).

    Raises:
        DataError: If a stored run has lost its secret.
    """
    root = request.root
    if root is None or not is_run_directory(root):
        # Of a trial, only measurements are kept, and experiments compare trials with equal keys.
        return None if request.is_trial or has_public_data(request.workload.row_task) else draw_key_seed()

    genesis = load_genesis(root)
    seed = load_settings(root, genesis.params).seed
    key_seed = load_key_seed(root, seed)
    if (
        derive_identity(key_seed, "validator", 0).public_key not in genesis.validators
        and not (root / SCENARIO).exists()
    ):
        raise DataError(
            f"The run in {root} cannot continue without its keys; restore {root / KEY_SEED_FILE} from a copy."
        )
    return None if key_seed == seed else key_seed


def validate_no_run(root: Path) -> None:
    """Check that the directory for a scenario holds no run.

    Raises:
        UsageError: If it holds one, because a scenario cannot resume a run.
    """
    if is_run_directory(root):
        raise UsageError(
            f"There is already a run in {root}, and a scenario cannot resume it; start a new one with --new, which "
            "renames the old run, or choose another --dir."
        )


def _build_result(
    request: RunRequest,
    engine: SimulationEngine,
    deps: EngineDeps,
    recorder: RoundRecorder,
    probes: Sequence[Probe],
    held_out: HeldOut | None,
) -> RunResult:
    """Collect the blocks, tests and counters of the run so far. A resumed run includes its earlier tests."""
    earlier_tests = {} if request.root is None else load_tests(request.root)
    blocks = [deps.stores.blocks.get(height) for height in range(1, engine.state.height + 1)]
    validator_sets = {block.header.validators for block in blocks if block is not None}
    network_bytes = engine.network.bytes if isinstance(engine, FaultyEngine) else {}

    result = RunResult(
        state=engine.state,
        blocks=tuple(block for block in blocks if block is not None),
        tests=dict(sorted((earlier_tests | engine.collector.tests).items())),
        directory=request.root,
        prepared=deps.prepared,
        stores=deps.stores,
        reports=recorder.reports,
        attacks=engine.behaviour.attack_names,
        learners=deps.learners,
        speeds=engine.speeds,
        probes=probes,
        best=engine.best if len(validator_sets) <= 1 else None,  # other validators measure on other data
        site_nodes=list_sites(deps.prepared, deps.learners.shards),
        scenario=request.scenario_text,
        virtual_ms=engine.clock.now_ms,
        network_bytes=dict(sorted(network_bytes.items())),
        trainer_bytes=engine.trainer_bytes if isinstance(engine, FaultyEngine) else {},
        undecided_updates=engine.collector.list_undecided(),
        no_test_reason="" if held_out is None else held_out.reason,
    )
    deviations = list_deviations(result, request.scenario, engine.adversary.seen)
    return replace(result, deviations=[*engine.refusals.values(), *deviations])


def _needs_processes(request: RunRequest, learners: Learners) -> bool:
    """Return whether worker processes should call the task, instead of threads.

    This is so for a scenario with many trainers per round that train in batches on the CPU, and for a task that
    can serve only one thread at a time.
    """
    trainers_per_round = count_sample(request.settings.params.sync, request.settings.trainers)
    is_large_scenario = request.simulation is not None and trainers_per_round >= MIN_FOR_PROCESSES
    is_on_cpu = request.settings.device == "cpu"
    if is_large_scenario and request.is_task_named and learners.test.prefers_batches and is_on_cpu:
        return True

    # Worker processes would get a copy of the whole dataset with each call, and its open files cannot be copied.
    has_dataset = learners.shards is not None and isinstance(learners.shards.splits.train, DatasetExamples)
    return request.workload.is_serial and not has_dataset


@contextmanager
def open_processes(
    settings: ResolvedSettings, workload: Workload, workers: int, *, is_task_named: bool
) -> Iterator[Workers | None]:
    """Yield ``workers`` processes that compute for the workload, or None if this process computes alone.

    If ``is_task_named``, the workers load the task by its name in the settings. Otherwise they get a copy of the
    object. If they cannot get the task, this logs a warning and yields None.
    """
    processes = None
    if workers > 1:
        build_workload = partial(_build_own_workload, settings, None if is_task_named else workload)
        try:
            processes = Workers(build_workload, workers)
        except Exception as error:  # copying or loading a user's task may raise anything
            logger.warning(
                "The task %s computes in one process, because worker processes cannot get it (%s: %s); to use all "
                "cores, give a task that can be pickled, or its name as package.module:object.",
                workload.name,
                type(error).__name__,
                error,
            )

    try:
        yield processes
    finally:
        if processes is not None:
            processes.close()


def _build_own_workload(settings: ResolvedSettings, workload: Workload | None) -> Workload:
    """In a worker process, return ``workload``, or else the one that the settings name."""
    set_device(settings.device)
    if workload is None:
        workload = get_workload(settings.task)
        open_learners(settings, workload)  # some tasks build their model from examples
    return workload


def prepare_run(
    settings: ResolvedSettings,
    workload: Workload,
    learners: Learners,
    root: Path | None,
    simulation: SimulationSpec | None = None,
    secret_key_seed: int | None = None,
) -> PreparedChain:
    """Return the keys, the genesis and the first model of a new or a resumed run.

    A resumed run keeps the names, sizes, training settings, metric and salt of its genesis.

    Args:
        settings: The value of every parameter.
        workload: The task that the settings are for.
        learners: The nodes' learners, from whose data the names and sizes of sites follow.
        root: The run's directory, or None for a run in memory.
        simulation: The scenario, whose joining nodes are not in the genesis.
        secret_key_seed: The secret from which the keys follow. Without it, they follow from the seed.

    Raises:
        UsageError: If anything else differs from the run in ``root``.
    """
    shards = learners.shards
    stored_genesis = load_genesis(root) if root is not None and is_run_directory(root) else None

    # A resumed run has its first model. The chain that it started from may be gone by now, or may have trained on.
    start_from = settings.start_from
    if root and stored_genesis and FileModels(root / "models").has(stored_genesis.initial_model):
        settings = set_start(settings, None)

    if simulation:
        prepared = prepare_simulation(simulation, workload, shards, secret_key_seed)
    else:
        trainers, validators = derive_identities(settings, secret_key_seed)
        if stored_genesis is not None:
            trainers = order_by_site(trainers, shards, stored_genesis.names)
        prepared = prepare_chain(settings, workload, (trainers, validators), shards)

    prepared = dataclasses.replace(prepared, secret_key_seed=secret_key_seed)
    if root is not None and stored_genesis is not None:
        prepared = _adopt_code(root, prepared, stored_genesis)
        params = prepared.genesis.params
        # If the shards' sizes have changed, so has the data. That is left to validate_same_task below.
        if settings.sizes == SHARD_SIZES:
            params = set_sizes(params, get_sizes(stored_genesis.params))
        genesis = dataclasses.replace(
            prepared.genesis,
            params=params,
            training=stored_genesis.training,
            metric=stored_genesis.metric,
            names=stored_genesis.names,
            salt=stored_genesis.salt,
        )
        prepared = dataclasses.replace(
            prepared,
            genesis=genesis,
            names={**prepared.names, **stored_genesis.names},
            settings=set_start(prepared.settings, start_from),
        )
        prepared = _adopt_first_model(root, prepared, stored_genesis)
        validate_same_run(root, prepared)
        validate_same_task(root, prepared, learners)
    get_monitored(prepared.genesis, settings.monitor)  # raises for an unknown metric, before anything is written

    # If memory is scarce, the first model is kept in a file.
    if has_room(prepared.genesis, settings.trainers) and prepared.initial_model.nbytes <= LARGE_BYTES:
        return prepared
    return dataclasses.replace(prepared, initial_model=move_to_file(prepared.initial_model))


def _adopt_code(root: Path, prepared: PreparedChain, stored: Genesis) -> PreparedChain:
    """Return the chain with the digest of the stored run's code, if the code differs from it only in comments.

    Raises:
        UsageError: If it differs otherwise.
    """
    if prepared.genesis.task != stored.task or prepared.genesis.code == stored.code:
        return prepared
    validate_same_code(stored.task, stored.code, root / CODE)
    return replace(prepared, genesis=replace(prepared.genesis, code=stored.code))


def _adopt_first_model(root: Path, prepared: PreparedChain, stored: Genesis) -> PreparedChain:
    """Return the chain with the stored run's first model, if this machine's model differs from it only by rounding.

    This lets a run resume on another machine. A run that started from an earlier model always keeps it. Any other
    difference stays, so that ``validate_same_run`` reports it.
    """
    is_identical = prepared.genesis.first_vectors == stored.first_vectors and prepared.genesis.model == stored.model
    if is_identical:
        return prepared

    first_model = FileModels(root / "models").get(stored.initial_model)
    if first_model is None or not is_same_model(prepared.genesis.model, stored.model):
        return prepared
    is_earlier_model = prepared.settings.start_from is not None
    if not is_earlier_model and not is_same_first_model(first_model, prepared.initial_model, stored.model):
        return prepared

    genesis = dataclasses.replace(
        prepared.genesis,
        model=stored.model,
        initial_model=stored.initial_model,
        computed_tensors=stored.computed_tensors,
    )
    return dataclasses.replace(prepared, genesis=genesis, initial_model=first_model)


def validate_same_run(root: Path, prepared: PreparedChain) -> None:
    """Check that a directory contains this run.

    Raises:
        UsageError: If it contains a simulation or another chain.
    """
    validate_no_simulation(root)
    genesis = load_genesis(root)
    if genesis == prepared.genesis:
        return

    validate_same_model(prepared.workload, genesis)  # its message names the difference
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
    *,
    keep_updates: bool = True,
) -> Iterator[Stores]:
    """Context manager: open the stores of a run.

    Args:
        root: The run's directory, which the caller has locked, or None for stores in memory.
        settings: The settings to store with the run.
        prepared: The chain. An existing directory must hold the same one.
        scenario: The YAML of a simulation, which always requires a new directory.
        sites: The names and keys of the sites, to store with a new run.
        keep_updates: Whether stores in memory keep decided updates, as far as they fit into ``KEPT_BYTES``.

    Raises:
        UsageError: If the directory holds a run with another genesis.
    """
    has_noise = prepared.genesis.params.privacy.noise > 0 or settings.task_noise == "secret"
    needs_noise_key = has_noise and scenario is None  # a scenario's noise follows from its trainers' keys

    if root is None:
        updates_bytes = count_model_bytes(prepared.genesis) * settings.trainers * settings.rounds
        keep_payloads = keep_updates and updates_bytes <= KEPT_BYTES
        noise_key = Identity.from_seed(secrets.token_bytes(SEED_BYTES)) if needs_noise_key else None
        stores = build_memory_stores(prepared.genesis, keep_payloads=keep_payloads)
        stores = dataclasses.replace(stores, noise_key=noise_key)
        yield stores if has_room(prepared.genesis, settings.trainers) else move_to_disk(stores)
        return

    settings = fit_training(settings, prepared.workload)  # store the learning rate that is really used
    settings = note_codec_reason(settings, prepared.settings)
    if scenario is not None or not is_run_directory(root):
        validate_room(root)
        save_key_seed(root, prepared.key_seed, settings.seed)
        save_sites(root, sites)  # before the run exists, because an explorer then reads the sites at once
        create_run_directory(root, settings, prepared.genesis)
    else:
        validate_same_run(root, prepared)
        if load_settings(root, settings.params) != settings:
            save_settings(root, settings)

    mark_own(root)
    record_machine(root, describe_machine())
    if scenario is not None:
        write_atomically(root / SCENARIO, [scenario.encode()])

    with open_file_stores(root, prepared.genesis) as stores:
        if scenario is None:
            yield dataclasses.replace(stores, noise_key=open_noise_key(root) if needs_noise_key else None)
        else:  # simulations are not resumed, so payloads need not survive a power failure
            yield dataclasses.replace(stores, payloads=FilePayloads(root / "payloads", fsync=False))
