"""The results of a simulation: one row per round and one per trainer."""

from __future__ import annotations

import time
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from flobc.chain.round_observers import Observer, RoundReport, TestReport
from flobc.chain.summary import (
    BlockSummary,
    TrainerSummary,
    TrainerTotals,
    summarize_block,
)
from flobc.config.attack_notation import name_attackers
from flobc.config.run_parameters import ResolvedSettings, describe_fault_tolerance
from flobc.ports.scheduler import Scheduler
from flobc.preparation.data_shards import Shards
from flobc.preparation.genesis_builder import PreparedChain
from flobc.protocol.consensus.state import ChainState
from flobc.report.writer import build_json, build_rows_csv, write_files
from flobc.research.simulation.stragglers import Speeds
from flobc.version import __version__

JSON_NAME = "results.json"
CSV_NAME = "results.csv"
TRAINERS_NAME = "trainers.csv"


@dataclass(frozen=True)
class SimulatedRound:
    """A block, the virtual time at which it was certified, and the number of trainers that were awake then."""

    block: BlockSummary
    virtual_ms: int
    awake: int

    def to_row(self) -> dict[str, Any]:
        """Return a row of ``results.csv``."""
        return {"height": self.block.height, "virtual_ms": self.virtual_ms, "awake": self.awake} | self.block.to_row()


@dataclass(frozen=True)
class SimulatedTrainer:
    """A trainer at the end of a run, with its number, its data, its mean virtual training time and its attack."""

    summary: TrainerSummary
    index: int
    examples: int
    training_ms: int
    attack: str

    def to_row(self) -> dict[str, Any]:
        """Return a row of ``trainers.csv``."""
        simulated = {"examples": self.examples, "training_ms": self.training_ms, "attack": self.attack}
        return {"trainer": self.index} | self.summary.to_row() | simulated


@dataclass(frozen=True)
class Results:
    """All results of a simulation."""

    scenario: str
    settings: dict[str, Any]
    head: str
    height: int
    virtual_ms: int
    rounds: tuple[SimulatedRound, ...]
    trainers: tuple[SimulatedTrainer, ...]
    network_bytes: dict[str, int]

    @property
    def test_accuracy(self) -> float | None:
        """The last model's accuracy on the test set."""
        return self.rounds[-1].block.test.get("accuracy") if self.rounds else None


def save_results(directory: Path, results: Results) -> None:
    """Write results.json, results.csv and trainers.csv. **Raises** OSError.

    The files contain nothing about the machine, so the same simulation always gives the same files.
    """
    rounds = [item.to_row() for item in results.rounds]
    trainers = [item.to_row() for item in results.trainers]
    data = {"version": __version__, **vars(results), "rounds": rounds, "trainers": trainers}
    texts = {JSON_NAME: build_json(data), CSV_NAME: build_rows_csv(rounds), TRAINERS_NAME: build_rows_csv(trainers)}
    write_files(directory, texts)


class ResultCollector:
    """Collects the rows of rounds and trainers. It has no influence on the chain."""

    def __init__(
        self,
        settings: ResolvedSettings,
        prepared: PreparedChain,
        observer: Observer,
        clock: Scheduler,
    ) -> None:
        self._settings = settings
        self._observer = observer
        self._clock = clock
        self._keys = [identity.public_key for identity in prepared.trainers]
        self._attacks = name_attackers(settings.attacks, settings.trainers)
        self._rows: dict[int, SimulatedRound] = {}
        self._totals = TrainerTotals()
        self._last = (0.0, 0, 0)
        self._rounds = 0
        self.tests: dict[int, TestReport] = {}

    @property
    def rows(self) -> tuple[SimulatedRound, ...]:
        """One row per block. A row contains test results if the block's model was tested."""
        tests = self.tests
        return tuple(
            replace(row, block=replace(row.block, test=tests[height].values)) if height in tests else row
            for height, row in sorted(self._rows.items())
        )

    def on_start(self, state: ChainState, rounds: int, log_bytes: int = 0) -> None:
        """Record the time at which the run starts, and the size of the log at that time."""
        self._rounds = rounds
        self._last = (time.monotonic(), 0, log_bytes)
        self._observer.on_start(state, rounds, describe_fault_tolerance(self._settings.validators))

    def on_commit(self, state: ChainState, log_bytes: int, awake: int) -> None:
        """Record a new block; ``log_bytes`` is the size of the whole log."""
        (last_s, last_ms, last_bytes) = self._last
        now_ms = self._clock.now_ms
        self._last = (time.monotonic(), now_ms, log_bytes)
        block = summarize_block(state.genesis, state.head, log_bytes - last_bytes)
        self._rows[state.height] = SimulatedRound(block, now_ms, awake)
        self._totals.add(state.head)
        report = RoundReport(
            block=block,
            trainers=self._totals.summarize_admitted(state, self._keys),
            attacks=self._attacks,
            rounds=self._rounds,
            seconds=self._last[0] - last_s,
            duration_ms=now_ms - last_ms,
        )
        self._observer.on_round(report)

    def on_test(self, report: TestReport) -> bool | None:
        """Record a model's results on the test set. Return True if the observer ends the run."""
        self.tests[report.height] = report
        return self._observer.on_test(report)

    def build_trainer_rows(self, state: ChainState, shards: Shards, speeds: Speeds) -> tuple[SimulatedTrainer, ...]:
        """Return a row for each trainer, including trainers that were never admitted."""
        return tuple(
            SimulatedTrainer(
                summary=summary,
                index=index,
                examples=len(shards.trainers[index]),
                training_ms=round(speeds.get_mean_ms(index)),
                attack=self._attacks.get(index, ""),
            )
            for index, summary in enumerate(self._totals.summarize(state, self._keys))
        )


def explain_stop(state: ChainState) -> str:
    """Return a message that says why the chain can make no more blocks, and what to do (ROUND-16)."""
    quorum = state.quorum
    validators = len(state.validators)
    if state.closed is not None:
        return (
            f"The chain stopped at height {state.height}: block {state.height + 1} has {len(state.closed.readys)} "
            f"readys and {len(state.closed.seals)} seals, but needs both from {quorum} of {validators} validators; "
            "start the missing validators."
        )
    if state.scoring is not None and state.scoring.masked is not None:
        return (
            f"The chain stopped at height {state.height}: {len(state.scoring.masked.shares)} of {validators} "
            f"validators helped to unmask the round's sum, but {quorum} must; start the missing validators."
        )
    if state.scoring is not None:
        return (
            f"The chain stopped at height {state.height}: {len(state.scoring.current.measurements)} of {validators} "
            f"validators assessed the round's model, but {quorum} must and then continue; start the missing validators."
        )
    voters = {key for item in state.core.pending.values() for key in item.votes} | set(state.core.timeouts)
    if len(voters) >= quorum and state.core.cohort is not None:
        return (
            f"The chain stopped at height {state.height}: secure aggregation needs the updates of "
            f"{state.params.sync.min_updates} trainers, but has {state.round_view.decided_updates}; start others."
        )
    return (
        f"The chain stopped at height {state.height}: {len(voters)} of {validators} validators voted in the "
        f"open round, but {quorum} must; start the missing validators or trainers."
    )
