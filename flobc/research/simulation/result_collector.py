"""Collect what a run knows beyond its blocks: times, test results, and the updates that no block decides."""

import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from flobc.chain.round_observers import Observer, RoundReport, TestReport
from flobc.chain.summary import TrainerTotals, summarize_block
from flobc.config.run_parameters import describe_fault_tolerance
from flobc.ports.scheduler import Scheduler
from flobc.preparation.genesis_builder import PreparedChain
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.messages import UpdateHeader
from flobc.protocol.roles.update_queue import is_open
from flobc.protocol.sync_schemes import is_base_allowed

Reason = Literal["too_stale", "abandoned", "superseded", "removed", "open"]


@dataclass(frozen=True)
class UndecidedUpdate:
    """An update that is in no block; ``RunResult.undecided`` describes the fields."""

    height: int
    trainer: int
    base_height: int
    reason: Reason

    @property
    def is_late(self) -> bool:
        """Whether the trainer's work was lost because it took too long."""
        return self.reason in ("too_stale", "abandoned")


@dataclass(frozen=True)
class _Checkpoint:
    """The real time, the run's time and the size of the log at the start of a round."""

    real_s: float
    clock_ms: int
    log_bytes: int


class ResultCollector:
    """Follows a run and tells its observer. It has no influence on the chain."""

    def __init__(
        self, prepared: PreparedChain, attacks: Mapping[int, str], observer: Observer, clock: Scheduler
    ) -> None:
        self._num_validators = len(prepared.validators)
        self._observer = observer
        self._clock = clock
        self._numbers = {identity.public_key: number for number, identity in enumerate(prepared.trainers)}
        self._attacks = attacks

        self._totals = TrainerTotals()
        self._round_start = _Checkpoint(real_s=0.0, clock_ms=0, log_bytes=0)
        self._rounds = 0
        self._height = 0
        self._published: dict[bytes, UpdateHeader] = {}
        self._losses: dict[bytes, tuple[UpdateHeader, float]] = {}
        self._undecided: list[UndecidedUpdate] = []
        self._num_reported = 0  # how many of the undecided updates earlier rounds have counted
        self.tests: dict[int, TestReport] = {}

    def list_undecided(self) -> list[UndecidedUpdate]:
        """Return all updates without a decision, including those that a further block could decide."""
        return self._undecided + [self._describe(header, "open") for header in self._published.values()]

    def on_start(self, state: ChainState, rounds: int, log_bytes: int = 0) -> None:
        """Record the time at which the run starts, and the size of the log at that time."""
        self._rounds = rounds
        self._height = state.height
        self._round_start = _Checkpoint(time.monotonic(), clock_ms=0, log_bytes=log_bytes)
        self._observer.on_start(state, rounds, describe_fault_tolerance(self._num_validators))

    def on_trained(self, header: UpdateHeader, loss: float) -> None:
        """Record the mean training loss of an update, which its header does not state. Any thread may call this."""
        self._losses[header.update_id] = (header, loss)

    def on_published(self, header: UpdateHeader) -> None:
        """Record an update that waits for a decision."""
        if header.trainer in self._numbers:
            self._published[header.update_id] = header

    def on_abandoned(self, trainer: int, base_height: int) -> None:
        """Record a training whose base has become too old."""
        self._undecided.append(UndecidedUpdate(self._height + 1, trainer, base_height, "abandoned"))

    def on_commit(self, state: ChainState, log_bytes: int, awake: int) -> None:
        """Record a new block, and send the report on its round to the observer.

        Args:
            state: The state whose head is the new block.
            log_bytes: The size of the whole log.
            awake: The number of trainers that are in memory.
        """
        start = self._round_start
        end = _Checkpoint(time.monotonic(), self._clock.now_ms, log_bytes)
        self._totals.add(state.head)
        self._settle(state)

        report = RoundReport(
            block=summarize_block(state.genesis, state.head, end.log_bytes - start.log_bytes),
            trainers=self._totals.summarize_admitted(state, list(self._numbers)),
            attacks=self._attacks,
            rounds=self._rounds,
            seconds=end.real_s - start.real_s,
            duration_ms=end.clock_ms - start.clock_ms,
            virtual_ms=end.clock_ms,
            awake=awake,
            late=sum(update.is_late for update in self._undecided[self._num_reported :]),
            training_losses=self._take_losses(state),
        )

        self._round_start = end
        self._num_reported = len(self._undecided)
        self._height = state.height
        self._observer.on_round(report)

    def on_test(self, report: TestReport) -> bool | None:
        """Record a model's results on the test set. Return True if the observer ends the run."""
        self.tests[report.height] = report
        return self._observer.on_test(report)

    def _take_losses(self, state: ChainState) -> dict[bytes, float]:
        """Return the losses of the newest block's updates. Forget them, and those that no later block can decide."""
        decided = {update: self._losses.pop(update)[1] for update in state.head.body.updates if update in self._losses}
        for update, (header, _) in self._losses.copy().items():
            if not is_base_allowed(state.params.sync, header.base_height, state.height):
                del self._losses[update]
        return decided

    def _settle(self, state: ChainState) -> None:
        """Forget the updates that the newest block has decided, and record those that no later block can decide."""
        for decision in state.head.body.decisions:
            self._published.pop(decision.update, None)

        expired = [header for header in self._published.values() if not is_open(state, header)]
        for header in expired:
            del self._published[header.update_id]
            self._undecided.append(self._describe(header, _find_reason(state, header)))

    def _describe(self, header: UpdateHeader, reason: Reason) -> UndecidedUpdate:
        return UndecidedUpdate(self._height + 1, self._numbers[header.trainer], header.base_height, reason)


def _find_reason(state: ChainState, header: UpdateHeader) -> Reason:
    entry = state.core.trainers.get(header.trainer)
    if entry is None:
        return "removed"
    return "superseded" if header.base_height <= entry.last_used_base else "too_stale"
