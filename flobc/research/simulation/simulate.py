"""Simulate a scenario: the function behind ``flobc simulate`` and ``from flobc import simulate``."""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from flobc.chain.readers.in_process import StoresReader
from flobc.chain.round_observers import Observer
from flobc.chain.run_directory import settings_to_json
from flobc.chain.verification import VerifyReport, verify_chain
from flobc.learning.frameworks.pytorch.device import get_device, set_device
from flobc.learning.task_api.calls import assign_all_nodes, prefers_many
from flobc.learning.task_api.task import Task
from flobc.learning.tasks import get_task
from flobc.numerics.thread_pool import available_cores
from flobc.preparation.data_shards import Shards, build_shards, list_data_notes
from flobc.preparation.genesis_builder import PreparedChain, build_genesis, derive_identities, find_agreements
from flobc.preparation.resolve import fit_to_model
from flobc.preparation.run_sites import list_sites
from flobc.protocol.best_model import get_monitored
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.params import get_sizes
from flobc.research.simulation.engine import EngineDeps
from flobc.research.simulation.faulty_engine import FaultyEngine
from flobc.research.simulation.result_tables import Results, save_results
from flobc.research.simulation.runner import open_processes, open_stores
from flobc.research.simulation.scenario_loader import SimulationSpec, list_joiners

MIN_FOR_PROCESSES = 200
"""With fewer trainers per round, no worker processes are used, because starting them takes longer than they save."""


@dataclass(frozen=True)
class SimulationResult:
    """What ``simulate`` returns. Its tables are lists of dictionaries, which ``pandas.DataFrame`` accepts.

    Attributes:
        results: Everything that results.json contains, such as ``head`` and ``virtual_ms``.
        state: The chain's last state.
        verified: What the verification of the chain checked.
    """

    results: Results
    state: ChainState
    verified: VerifyReport

    @property
    def history(self) -> list[dict[str, Any]]:
        """One row per round, with the columns of results.csv (`flobc docs simulation`)."""
        return [item.to_row() for item in self.results.rounds]

    @property
    def trainers(self) -> list[dict[str, Any]]:
        """One row per trainer, with the columns of trainers.csv."""
        return [item.to_row() for item in self.results.trainers]

    @property
    def test_accuracy(self) -> float | None:
        """The last model's accuracy on the test set. It is None if the task has other metrics."""
        return self.results.test_accuracy


def run_simulation(
    simulation: SimulationSpec,
    *,
    task: Task | None = None,
    directory: Path | None = None,
    out: Path | None = None,
    observer: Observer | None = None,
    workers: int = 0,
) -> SimulationResult:
    """Run a simulation until its last round, and verify its chain.

    The chain is stored in ``directory``, in the format of ``flobc run``. The directory must be new. Without
    ``directory``, the chain exists only in memory. Results are written to ``directory`` and ``out``, even if the
    simulation is interrupted. ``task`` replaces the task that the scenario names.

    **Raises** UsageError for invalid input, DataError if data is missing, FlobcError if the chain stops,
    VerificationError if the chain is invalid.
    """
    settings = simulation.settings
    set_device(settings.device)
    workers = workers or available_cores()
    named = task is None
    task = task or get_task(settings.task)
    observer = observer or Observer()
    shards = build_shards(settings, task)  # before the model, because some tasks build it from examples
    prepared = prepare_chain(simulation, task, shards)
    observer.on_data(list_data_notes(settings, task, shards, prepared.genesis))
    get_monitored(prepared.genesis, simulation.settings.monitor)  # refuses before anything is written
    uses_processes = named and workers > 1 and gains_from_processes(simulation, task, shards)
    processes = open_processes(settings, task, workers if uses_processes else 1, is_named=named)
    sites = list_sites(prepared, shards)
    with open_stores(directory, settings, prepared, simulation.text, sites) as stores, processes as computing:
        deps = EngineDeps(prepared, shards, stores, observer, workers, computing)
        simulated = FaultyEngine(simulation, deps)
        try:
            simulated.run(settings.rounds)
        finally:
            simulated.close()
            results = build_results(simulation, simulated, shards)
            for path in (directory, out):
                if path is not None:
                    save_results(path, results)
        verified = verify_chain(StoresReader(prepared.genesis, stores), full=False)
        return SimulationResult(results, simulated.state, verified)


def gains_from_processes(simulation: SimulationSpec, task: Task, shards: Shards) -> bool:
    """Return whether worker processes would make the simulation faster."""
    awake = simulation.settings.trainers * simulation.settings.params.sync.participation_ppm // PPM
    return awake >= MIN_FOR_PROCESSES and get_device().type == "cpu" and prefers_many(task, shards.test)


def prepare_chain(simulation: SimulationSpec, task: Task, shards: Shards | None = None) -> PreparedChain:
    """Return the keys, the genesis and the first model. The genesis lacks the nodes that must be admitted later."""
    settings = simulation.settings
    trainers, validators = derive_identities(settings)
    late = list_joiners(simulation.scenario, settings) if settings.params.admission.mode != "allowlist" else frozenset()
    members = [key.public_key for index, key in enumerate(trainers) if index not in late]
    added = list_joiners(simulation.scenario, settings, "validator")
    first = [key.public_key for index, key in enumerate(validators) if index not in added]
    assign_all_nodes(task)
    genesis, initial = build_genesis(settings, task, members, first, find_agreements(settings, task, trainers, shards))
    return PreparedChain(task, fit_to_model(settings, task, genesis.model), genesis, initial, trainers, validators)


def build_results(simulation: SimulationSpec, simulated: FaultyEngine, shards: Shards) -> Results:
    """Return the results of the rounds that are finished."""
    settings = simulation.settings
    state = simulated.state
    asked = settings_to_json(settings)
    for name in ("data_directory", "workers", "device"):  # specific to the machine
        del asked[name]
    params = dataclasses.asdict(state.genesis.params)
    operator = state.genesis.params.admission.operator
    params["admission"]["operator"] = operator and operator.hex()
    params["weights"]["sizes"] = {key.hex(): size for key, size in get_sizes(state.genesis.params).items()}
    params["scoring"]["known_to_differ"] = [key.hex() for key in state.genesis.params.scoring.known_to_differ]
    return Results(
        scenario=simulation.text,
        settings=asked | {"params": params},
        head=state.head_digest.hex(),
        height=state.height,
        virtual_ms=simulated.clock.now_ms,
        rounds=simulated.collector.rows,
        trainers=simulated.collector.build_trainer_rows(state, shards, simulated.speeds),
        network_bytes=dict(sorted(simulated.network.bytes.items())),
    )
