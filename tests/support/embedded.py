"""Whole embedded runs on stores that a test can look into, and a reader of what they leave."""

import dataclasses
from typing import Any

from examples.numpy_task import task as numpy_task
from flobc.chain.readers.in_process import StoresReader
from flobc.chain.round_observers import Observer, RoundReport
from flobc.chain.run_directory import Stores, build_memory_stores
from flobc.chain.verification import VerifyReport, verify_chain
from flobc.config.run_parameters import ResolvedSettings
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.task import Task
from flobc.preparation.genesis_builder import PreparedChain, prepare_chain
from flobc.preparation.node_learners import open_learners
from flobc.protocol.blocks import Block, Decision
from flobc.protocol.consensus.state import ChainState
from flobc.research.simulation.engine import EngineDeps, SimulationEngine
from tests.support.dialogue import build_joint_params
from tests.support.settings import make_settings

CHUNK_SIZE = 4
"""Cuts the numpy task's nine coordinates into three chunks."""


def build_settings(scheme: str = "bsp", *, params: dict[str, Any] | None = None, **changes: Any) -> ResolvedSettings:
    """Settings of a tiny run: four trainers, four validators, two workers."""
    settings = make_settings(
        numpy_task,
        trainers=4,
        rounds=3,
        params=build_joint_params(scheme, **(params or {})),
        chunk_size=CHUNK_SIZE,
        workers=2,
    )
    return dataclasses.replace(settings, **changes)


class RoundRecorder(Observer):
    """Keeps every round's report."""

    def __init__(self) -> None:
        self.rounds: list[RoundReport] = []

    def on_round(self, report: RoundReport) -> None:
        self.rounds.append(report)


class Simulation:
    """One chain's federation, shards and stores: runs come and go on it."""

    def __init__(self, settings: ResolvedSettings, task: Task = numpy_task, stores: Stores | None = None) -> None:
        self.settings = settings
        self.prepared: PreparedChain = prepare_chain(settings, as_workload(task))
        self.learners = open_learners(settings, self.prepared.workload)
        self.shards = self.learners.shards
        self.stores = stores or build_memory_stores(self.prepared.genesis)
        self.recorder = RoundRecorder()

    def run(
        self, rounds: int | None = None, kind: type[SimulationEngine] = SimulationEngine, **seams: Any
    ) -> ChainState:
        """Continue up to ``rounds`` blocks; ``seams`` are handed to a run that has some."""
        observer: Observer = self.recorder
        simulation = kind(
            self.settings,
            EngineDeps(self.prepared, self.learners, self.stores, observer, self.settings.workers),
            **seams,
        )
        try:
            simulation.run(rounds or self.settings.rounds)
        finally:
            simulation.close()
        return simulation.state

    @property
    def blocks(self) -> list[Block]:
        return [self.get_block(height) for height in range(1, self.stores.blocks.height + 1)]

    def get_block(self, height: int) -> Block:
        block = self.stores.blocks.get(height)
        assert block is not None
        return block

    def trainer_key(self, index: int) -> bytes:
        return self.prepared.trainers[index].public_key

    def get_decisions(self, index: int) -> list[Decision]:
        """Everything decided on a trainer's updates, by its index."""
        key = self.trainer_key(index)
        return [item for block in self.blocks for item in block.body.decisions if item.trainer == key]

    def verify(self) -> VerifyReport:
        """Recompute the whole chain, and require that nothing was skipped and nothing was rejected for a fork."""
        report = verify_chain(StoresReader(self.prepared.genesis, self.stores), full=True)
        assert report.complete
        assert report.height == len(self.blocks)
        assert report.recomputed == tuple(range(1, report.height + 1))
        return report
