"""Simulate the runs of a search, in this process or in workers. A process loads the data of a seed only once."""

import pickle
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from dataclasses import dataclass, field
from itertools import islice

import cloudpickle  # type: ignore[import-untyped]

from flobc.analysis.problem_notices import NoticeWatch
from flobc.chain.annotations import Annotations
from flobc.config.yaml_loader import build_node, merge, parse_document, write_node
from flobc.errors import UsageError
from flobc.host.process_memory import keep_freed_memory, reduced_garbage_collection
from flobc.host.process_pool import ProcessPool
from flobc.learning.frameworks.pytorch.device import set_device
from flobc.learning.learners.port import Learners, Workload
from flobc.learning.tasks.registry import get_workload
from flobc.preparation.node_learners import open_learners
from flobc.protocol.trust import WEIGHT_ONE
from flobc.research.simulation.run_result import RunResult
from flobc.research.simulation.runner import run_trial
from flobc.research.simulation.scenario_loader import SimulationSpec, read_simulation

LAST_ROUNDS = 3
"""A run's result is the mean of this many last models, because a single model varies by about a point."""

_worker: Simulator
"""In a worker process: its simulator."""


@dataclass(frozen=True)
class Run:
    """One simulation. The attacks include their shares. Without ``has_curve``, only the last models are tested."""

    attack: str
    validator_attack: str
    seed: int
    has_curve: bool = True


@dataclass(frozen=True)
class Outcome:
    """The result of a run.

    Attributes:
        heights: The heights of the tested models, from 0.
        tests: The loss and the metrics of each of these models.
        weight: The attackers' share of a round's weight, as a mean over all rounds.
        notices: The notices about the last rounds, as ``flobc run`` prints them.
        named: How many attacking trainers these notices name.
        accused: How many honest trainers they name.
        stopped: Why the chain stopped before its last round, or no text.
        seconds: How long the run took.
        deviations: Where the run differs from what its settings suggest.
    """

    heights: list[int]
    tests: list[dict[str, float]]
    weight: float
    notices: list[str]
    named: int
    accused: int
    stopped: str
    seconds: float
    deviations: list[str] = field(default_factory=list)


class Simulator:
    """Simulates the chain of a ``scenario``, which is YAML. ``workload`` replaces the task that the scenario names."""

    def __init__(self, scenario: str, workload: Workload | None) -> None:
        self._scenario = scenario
        self._task = workload
        self._workload = workload
        self._learners: dict[int, Learners] = {}

    def write_scenario(self, run: Run) -> str:
        """Return the scenario with the attacks and the seed of a run."""
        attacks = {"trainers": [run.attack]}
        if run.validator_attack:
            attacks["validators"] = [run.validator_attack]

        _, root = parse_document("scenario", self._scenario)
        changes = build_node({"run": {"seed": run.seed}, "attacks": attacks})
        return write_node(merge(root, changes))

    def simulate(self, run: Run) -> Outcome:
        """Return the outcome of a run, even if the chain stops.

        Raises:
            UsageError: If the scenario or an attack is invalid.
        """
        started_s = time.monotonic()
        simulation = read_simulation("scenario", self.write_scenario(run), workload=self._task)
        settings = simulation.settings

        # Test only the last models, unless the whole curve is wanted, or ``patience`` may end the run at any round.
        tests_from = 0 if run.has_curve or settings.patience else settings.rounds - LAST_ROUNDS + 1
        outcome = self._simulate(simulation, tests_from, started_s)

        # The last models of a chain that stopped early were not tested, so repeat it with all tests.
        if outcome.stopped and tests_from > 1:
            return self._simulate(simulation, tests_from=0, started_s=started_s)
        return outcome

    def _simulate(self, simulation: SimulationSpec, tests_from: int, started_s: float) -> Outcome:
        """Run a simulation with the cached task and data. Only the data of the most recent seed is kept."""
        settings = simulation.settings
        set_device(settings.device)
        workload = self._workload or get_workload(settings.task)
        self._workload = workload
        if settings.seed not in self._learners:
            self._learners = {settings.seed: open_learners(settings, workload)}

        # A chain that stops early is no error here, because that is a success for an attacker.
        result, stop_reason = run_trial(
            simulation, workload, learners=self._learners[settings.seed], tests_from=tests_from
        )
        return _build_outcome(result, stop_reason, started_s)


def _build_outcome(result: RunResult, stop_reason: str, started_s: float) -> Outcome:
    """Reduce a run's result to what a search stores. ``started_s`` is the ``time.monotonic()`` of the run's start."""
    blocks = result.blocks
    attackers = {result.prepared.trainers[index].public_key for index in result.attacks}
    decisions = [decision for block in blocks for decision in block.body.decisions]
    attackers_share = sum(decision.share for decision in decisions if decision.trainer in attackers)

    notices = NoticeWatch(result.prepared.genesis.params, blocks, result.site_nodes).list_notices()
    annotations = Annotations(result.names, is_run=True, sites=result.site_nodes)
    keys_in_notices = {key for notice in notices for key in notice.parties}

    tests = result.tests
    return Outcome(
        heights=list(tests),
        tests=[test.values for test in tests.values()],
        weight=attackers_share / WEIGHT_ONE / max(1, len(blocks)),
        notices=[notice.describe(annotations) for notice in notices],
        named=len(keys_in_notices & attackers),
        accused=len(keys_in_notices - attackers),
        stopped=stop_reason,
        seconds=time.monotonic() - started_s,
        deviations=list(result.deviations),
    )


class Workers:
    """Simulates ``count`` runs at a time; a single one in this process. Call ``close`` to end the processes."""

    def __init__(self, simulator: Simulator, count: int) -> None:
        self._simulator = simulator
        self._count = count
        self._pool = None if count == 1 else ProcessPool(count, _initialize_worker, (_pickle(simulator),))

    def simulate(self, runs: Iterable[Run]) -> Iterator[tuple[Run, Outcome]]:
        """Yield each run when it ends. The next one is taken from ``runs`` only when a worker is free."""
        if self._pool is None:
            for run in runs:
                yield run, self._simulator.simulate(run)
            return

        waiting_runs = iter(runs)
        run_by_future: dict[Future[Outcome], Run] = {}
        while True:
            for run in islice(waiting_runs, self._count - len(run_by_future)):
                run_by_future[self._pool.submit(_simulate, run)] = run
            if not run_by_future:
                return

            for future in wait(run_by_future, return_when=FIRST_COMPLETED).done:
                yield run_by_future.pop(future), self._pool.get_result(future)

    def close(self) -> None:
        """End the worker processes."""
        if self._pool is not None:
            self._pool.kill()


def _pickle(simulator: Simulator) -> bytes:
    # Unlike pickle, cloudpickle sends the classes and functions of a script, which workers cannot import.
    try:
        pickled: bytes = cloudpickle.dumps(simulator)
    except Exception as error:  # copying a user's task may raise anything
        raise UsageError(f"Workers cannot get the task ({error}); give its name, or use one worker.") from error
    return pickled


def _initialize_worker(pickled_simulator: bytes) -> None:
    global _worker  # noqa: PLW0603 - the state of this worker
    keep_freed_memory()
    _worker = pickle.loads(pickled_simulator)


def _simulate(run: Run) -> Outcome:
    with reduced_garbage_collection():
        return _worker.simulate(run)
