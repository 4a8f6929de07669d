"""The results of a simulation: one row per round and one per trainer."""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import Mapping
from dataclasses import asdict, dataclass, fields, replace
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.chain.callbacks import (
    Observer,
    RoundReport,
    TestReport,
    build_trainer_reports,
    describe_outcome,
    get_trust_shares,
)
from flobc.chain.genesis import Federation
from flobc.chain.node_shards import Shards
from flobc.config.run_settings import RunSettings, describe_fault_tolerance
from flobc.learning.attacks import Attack
from flobc.ports.scheduler import Scheduler
from flobc.protocol.blocks import Reason
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.trust import WEIGHT_ONE
from flobc.report.tables import build_block_csv, build_csv
from flobc.simulation.stragglers import Speeds
from flobc.version import __version__

JSON_NAME = "results.json"
CSV_NAME = "results.csv"
TRAINERS_NAME = "trainers.csv"


@dataclass(frozen=True)
class RoundRow:
    """One block. ``loss`` and ``accuracy`` are the validators' medians for the model that the round started from.

    ``virtual_ms``: virtual time at which the block was certified. ``payload_bytes``, ``log_bytes``: bytes that this
    round added to the updates and to the log. ``rejected``: number of rejected updates by reason. ``unused``: number of
    valid updates that were superseded, duplicates, or left out by the rule or the backstop. ``mean_staleness``,
    ``max_staleness``: by how many blocks the base models of the accepted updates were older than the round's model.
    """

    height: int
    virtual_ms: int
    closing: str
    test_accuracy: float | None
    test_loss: float | None
    accuracy: float | None
    loss: float | None
    accepted: int
    rejected: dict[str, int]
    unused: int
    payload_bytes: int
    log_bytes: int
    mean_staleness: float
    max_staleness: int
    awake: int
    head: str


@dataclass(frozen=True)
class TrainerRow:
    """One trainer at the end of a run: share of all trust, mean weight in a block, and counts of updates."""

    trainer: int
    key: str
    examples: int
    training_ms: int
    trust_share: float
    weight_share: float
    accepted: int
    rejected: int
    attack: str


@dataclass(frozen=True)
class Results:
    """All results of a simulation."""

    scenario: str
    settings: dict[str, Any]
    head: str
    height: int
    virtual_ms: int
    rounds: tuple[RoundRow, ...]
    trainers: tuple[TrainerRow, ...]
    network_bytes: dict[str, int]

    @property
    def test_accuracy(self) -> float | None:
        """The last model's accuracy on the test set."""
        return self.rounds[-1].test_accuracy if self.rounds else None


def build_row(state: ChainState, virtual_ms: int, log_bytes: int, awake: int) -> RoundRow:
    """Return the row of a new block. Its test results are missing, because its model is tested later."""
    head = state.head
    rejected = Counter(describe_outcome(decision) for decision in head.rejected)
    unused = len(head.body.decisions) - len(head.accepted) - len(head.rejected)
    staleness = [decision.staleness for decision in head.accepted]
    header = head.header
    return RoundRow(
        height=head.height,
        virtual_ms=virtual_ms,
        closing=header.closing.name.lower(),
        test_accuracy=None,
        test_loss=None,
        accuracy=None if header.accuracy is None else header.accuracy / SCORE_ONE,
        loss=None if header.loss is None else header.loss / SCORE_ONE,
        accepted=len(head.accepted),
        rejected=dict(sorted(rejected.items())),
        unused=unused,
        payload_bytes=sum(item.size_bytes for item in head.body.headers),
        log_bytes=log_bytes,
        mean_staleness=sum(staleness) / len(staleness) if staleness else 0.0,
        max_staleness=max(staleness, default=0),
        awake=awake,
        head=state.head_digest.hex(),
    )


def save_results(directory: Path, results: Results) -> None:
    """Write results.json, results.csv and trainers.csv. **Raises** OSError.

    The files contain nothing about the machine, so the same simulation always gives the same files.
    """
    directory.mkdir(parents=True, exist_ok=True)
    texts = {
        JSON_NAME: json.dumps({"version": __version__, **asdict(results)}, indent=1) + "\n",
        CSV_NAME: build_block_csv(RoundRow, results.rounds),
        TRAINERS_NAME: build_csv([item.name for item in fields(TrainerRow)], map(asdict, results.trainers)),
    }
    for name, text in texts.items():
        write_atomically(directory / name, [text.encode()])


class ResultCollector:
    """Collects the rows of rounds and trainers. It has no influence on the chain."""

    def __init__(
        self,
        settings: RunSettings,
        federation: Federation,
        attacks: Mapping[int, Attack],
        observer: Observer,
        clock: Scheduler,
    ) -> None:
        self._settings = settings
        self._federation = federation
        self._attacks = attacks
        self._observer = observer
        self._clock = clock
        self._indices = {key.public_key: index for index, key in enumerate(federation.trainers)}
        self._attack_names = {federation.trainers[index].public_key: item.name for index, item in attacks.items()}
        self._rows: dict[int, RoundRow] = {}
        self._accepted: Counter[bytes] = Counter()
        self._rejected: Counter[bytes] = Counter()
        self._weights: Counter[bytes] = Counter()
        self._last = (0.0, 0, 0)
        self._rounds = 0
        self.tests: dict[int, TestReport] = {}

    @property
    def rows(self) -> tuple[RoundRow, ...]:
        """One row per block. A row contains test results if the block's model was tested."""
        tests = self.tests
        return tuple(
            replace(row, test_loss=tests[height].loss, test_accuracy=tests[height].accuracy) if height in tests else row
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
        row = self._rows[state.height] = build_row(state, now_ms, log_bytes - last_bytes, awake)
        for decision in state.head.body.decisions:
            if decision.reason is Reason.ACCEPTED and not decision.is_left_out:
                self._accepted[decision.trainer] += 1
                self._weights[decision.trainer] += decision.share
            elif decision.is_rejected:
                self._rejected[decision.trainer] += 1
        report = RoundReport(
            height=row.height,
            rounds=self._rounds,
            closing=row.closing,
            accepted=row.accepted,
            rejected=len(state.head.rejected),
            seconds=self._last[0] - last_s,
            virtual_ms=now_ms - last_ms,
            trainers=build_trainer_reports(state, self._indices, self._attack_names),
            backstop=state.head.header.backstop,
        )
        self._observer.on_round(report)

    def on_test(self, report: TestReport) -> bool | None:
        """Record a model's results on the test set. Return True if the observer ends the run."""
        self.tests[report.height] = report
        return self._observer.on_test(report)

    def build_trainer_rows(self, state: ChainState, shards: Shards, speeds: Speeds) -> tuple[TrainerRow, ...]:
        """Return a row for each trainer, including trainers that were never admitted."""
        shares = get_trust_shares(state)
        blocks = max(1, state.height)
        rows = []
        for index, identity in enumerate(self._federation.trainers):
            key = identity.public_key
            attack = self._attacks.get(index)
            rows.append(
                TrainerRow(
                    trainer=index,
                    key=key.hex(),
                    examples=len(shards.trainers[index]),
                    training_ms=round(speeds.get_mean_ms(index)),
                    trust_share=shares.get(key, 0.0),
                    weight_share=self._weights[key] / WEIGHT_ONE / blocks,
                    accepted=self._accepted[key],
                    rejected=self._rejected[key],
                    attack="" if attack is None else attack.name,
                )
            )
        return tuple(rows)


def explain_stop(state: ChainState) -> str:
    """Return a message that says why the chain can make no more blocks, and what to do (ROUND-16)."""
    quorum = state.quorum
    validators = len(state.genesis.validators)
    if state.closed is not None:
        return (
            f"The chain stopped at height {state.height}: block {state.height + 1} has {len(state.closed.readys)} "
            f"readys and {len(state.closed.seals)} seals, but needs both from {quorum} of {validators} validators; "
            "start the missing validators."
        )
    if state.scoring is not None:
        return (
            f"The chain stopped at height {state.height}: {len(state.scoring.current.losses)} of {validators} "
            f"validators assessed the round's model, but {quorum} must and then go on; start the missing validators."
        )
    voters = {key for item in state.core.pending.values() for key in item.votes} | set(state.core.timeouts)
    return (
        f"The chain stopped at height {state.height}: {len(voters)} of {validators} validators voted in the "
        f"open round, but {quorum} must; start the missing validators or trainers."
    )
