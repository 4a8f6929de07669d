"""Runs a validator's computations in separate processes, so that the service's own process stays responsive."""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import CancelledError
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, TypeVar

import psutil

from flobc.adapters.filesystem.stores import FileModels, FileSteps
from flobc.adapters.prometheus import Metrics
from flobc.errors import DataError, FlobcError, TransientError
from flobc.host.process_memory import (
    collecting_rarely,
)
from flobc.host.process_pool import PoolFactory, ProcessPool, WorkerDied
from flobc.learning.task_api.trigger_results import TriggerResult
from flobc.node.retention import LINGERING_ROUNDS
from flobc.ports.telemetry import get_current_trace, within
from flobc.protocol.blocks import Block, Header
from flobc.protocol.consensus.state import ClosedRound, build_closed_round
from flobc.protocol.genesis import Genesis
from flobc.protocol.messages import Measurement, RoundResult, UpdateHeader, Vote
from flobc.protocol.params import ChainParams
from flobc.protocol.roles.duty_types import Assess, BaseEvaluation, EvaluateBase, ScoreUpdate
from flobc.protocol.score_by_loss_or_accuracy import LOSS_LIMIT
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.settings import ValidatorSettings

if TYPE_CHECKING:
    from flobc_validator.scoring_worker import ScoringWorker

BATCH_SIZE = 8
"""Limit for the number of updates that are scored together.

Larger batches would delay votes, and other validators wait for them.
"""
CHECKED_NUMBERS = 1 << 22
"""Unless updates are scored alone, a job only checks them. It then takes more, up to this many numbers together.

Passing a job to a worker costs as much as checking several small updates.
"""
RETRY_S = 1.0
REMEMBERED_ROUNDS = 3
"""Each job tells its worker which updates were settled recently. This is the number of rounds that the list covers.

The worker evicts these updates from its caches. A worker that was idle for more rounds misses some of them, and evicts
them when its caches are full.
"""

T = TypeVar("T")

logger = logging.getLogger(__name__)


class _NoLoss(FlobcError):
    """The model cannot be evaluated on the validator's shard."""


class ScoringProcesses:
    """A ``Scorer`` that uses worker processes, each with its own task, shard and engine.

    If a worker ends unexpectedly, a new one replaces it, and its job is repeated. When the service stops, the workers
    are killed. This is safe, because each file that they write is either complete or ignored.
    """

    def __init__(
        self, settings: ValidatorSettings, genesis: Genesis, metrics: Metrics, pools: PoolFactory | None = None
    ) -> None:
        self._pools = pools or PoolFactory()
        self._metrics = metrics
        self._settings = settings
        self._genesis = genesis
        self._models = FileModels(settings.data / "models")
        self._steps = FileSteps(settings.data / "steps")
        self._certified: deque[tuple[Block, Header, ChainParams]] = deque(maxlen=LINGERING_ROUNDS + 1)
        self._catching_up = threading.Lock()
        self._lock = threading.Lock()
        self._pool = self._build_pool()
        self._closed = False
        self._settled: deque[frozenset[bytes]] = deque(maxlen=REMEMBERED_ROUNDS)
        self._has_triggers: bool | None = None
        self.max_jobs = settings.scorers + 1
        checked = 0 if genesis.params.scoring.mode == "alone" else CHECKED_NUMBERS // genesis.model.size
        self.batch_size = max(BATCH_SIZE, min(checked, genesis.params.max_votes_per_batch))
        self._has_nonfinite_loss: bool | None = False
        self.on_nonfinite_loss: Callable[[str | None], None] = lambda _: None
        """Function that is called with the cause when the validator's shard no longer gives a finite loss.

        It is called with None when the loss is finite again. It runs on a worker thread.
        """

    def prepare(self) -> int:
        """Wait until a worker has loaded its task and shard, and return the ``steps_per_model`` of its codec.

        **Raises** UsageError if the worker cannot start.
        """
        self._has_triggers, steps_per_model = self._call(_prepare)
        return steps_per_model

    def evaluate(self, duty: EvaluateBase) -> BaseEvaluation:
        """Return loss and metric of a certified model. **Raises** NotFoundError, TransientError."""
        self._catch_up()
        try:
            evaluation = self._call(_evaluate, duty)
        except _NoLoss as error:
            self._has_nonfinite_loss = None  # makes the next evaluation call ``on_nonfinite_loss``
            self.on_nonfinite_loss(f"it cannot score updates on its shard: {error}")
            raise TransientError(f"The shard gives no loss: {error}", RETRY_S) from error
        is_nonfinite = evaluation.report.loss >= LOSS_LIMIT
        if is_nonfinite != self._has_nonfinite_loss:
            cause = self._call(_explain) if is_nonfinite else None
            self._has_nonfinite_loss = (
                is_nonfinite  # set after the call, so that the next evaluation repeats a failed call
            )
            self.on_nonfinite_loss(cause)
        return evaluation

    def score(self, duties: Sequence[ScoreUpdate], elapsed_ms: int) -> list[Vote | None]:
        """Return a vote for each update, or None if the model or payload is missing. **Raises** TransientError."""
        return self._call(_score, tuple(duties), elapsed_ms, frozenset().union(*self._settled))

    def assess(self, duty: Assess) -> Measurement:
        """Return the measurement for a pass of joint scoring. **Raises** NotFoundError, TransientError."""
        self._catch_up()
        return self._call(_assess, duty)

    def read_boxes(self, headers: Sequence[UpdateHeader]) -> list[bytes]:
        """Return the first chunk of each masked update. **Raises** NotFoundError, TransientError."""
        return self._call(_read_boxes, tuple(headers))

    def aggregate(self, closed: ClosedRound, parent: Header) -> RoundResult:
        """Aggregate a closed round, and store its step and its vectors. **Raises** NotFoundError, TransientError."""
        self._catch_up()
        return self._call(_aggregate, closed, parent)

    def measure_triggers(self, model: bytes) -> list[TriggerResult]:
        """Return what this validator's triggers do to the certified model with this digest. **Raises** FlobcError."""
        if self._has_triggers is None:
            self.prepare()
        if not self._has_triggers:
            return []
        self._catch_up()
        return self._call(_measure_triggers, model)

    def keep_models(self, digests: frozenset[bytes]) -> None:
        """Delete all models and steps except these, and except the vectors that ``_catch_up`` still needs."""
        needed = [parent.vectors for block, parent, _ in tuple(self._certified) if not self._has_vectors(block.header)]
        self._models.keep_only(digests.union(*needed))
        self._steps.keep_only(digests)

    def on_certified(self, block: Block, parent: Header, params: ChainParams) -> None:
        """Register a block that was certified under ``params``, perhaps before this validator had aggregated it."""
        self._certified.append((block, parent, params))

    def _has_vectors(self, header: Header) -> bool:
        return all(map(self._models.has, header.vectors))

    def _catch_up(self) -> None:
        """Aggregate the newest blocks if a quorum was faster, because updates are much smaller than whole vectors.

        Otherwise a validator that once was late would fetch so much that it would be late in every round.
        """
        with self._catching_up:
            blocks = tuple(self._certified)
            if not blocks or self._has_vectors(blocks[-1][0].header):
                return
            for block, parent, params in blocks:
                if self._has_vectors(parent) and not self._has_vectors(block.header):
                    try:
                        self._call(_aggregate, build_closed_round(block, params), parent)
                    except FlobcError as error:
                        logger.info("fetching the model of block %d instead of computing it: %s", block.height, error)
                        with suppress(ValueError):  # so that it is not tried again
                            self._certified.remove((block, parent, params))

    def drop_updates(self, updates: Collection[bytes]) -> None:
        """Make the workers evict these updates from their caches."""
        self._settled.append(frozenset(updates))

    def list_workers(self) -> list[int]:
        """Return the process ids of the workers."""
        with self._lock:
            return self._pool.list_pids()

    def close(self) -> None:
        """Kill the workers."""
        with self._lock:
            self._closed = True
            self._pool.kill()

    def _call(self, work: Callable[..., T], *arguments: object) -> T:
        with self._lock:
            pool = self._pool
            if self._closed:
                raise TransientError("The scoring processes are closed.", RETRY_S)
        try:
            with self._metrics.time_job(work.__name__.strip("_")):
                result: T = pool.call(_do, get_current_trace(), work, *arguments)
                return result
        except (WorkerDied, CancelledError) as error:
            self._replace(pool)
            raise TransientError("A scoring process ended unexpectedly; a new one replaces it.", RETRY_S) from error

    def _replace(self, broken: ProcessPool) -> None:
        with self._lock:
            if self._pool is broken and not self._closed:
                broken.kill()
                self._pool = self._build_pool()

    def _build_pool(self) -> ProcessPool:
        return self._pools.build(self._settings.scorers, partial(_begin, self._settings, self._genesis))


def watch_workers(list_workers: Callable[[], Sequence[int]], loop: EventLoop) -> None:
    """Poll the CPU time and memory of a validator's scoring processes, because these processes serve no metrics."""
    used_s: dict[int, float] = {}

    def look() -> None:
        resident_bytes = 0
        for number in list_workers():
            cpu_s, memory_bytes = read_usage(number)
            loop.metrics.add("flobc_workers_cpu_seconds_total", max(0.0, cpu_s - used_s.get(number, 0.0)))
            used_s[number] = cpu_s
            resident_bytes += memory_bytes
        loop.metrics.set("flobc_workers_resident_bytes", resident_bytes)

    loop.repeat(look)


def read_usage(number: int) -> tuple[float, int]:
    """Return a process's CPU seconds and resident bytes; zeros if it has ended."""
    try:
        process = psutil.Process(number)
        with process.oneshot():
            times = process.cpu_times()
            return times.user + times.system, process.memory_info().rss
    except psutil.NoSuchProcess:
        return 0.0, 0


_worker: ScoringWorker
"""Exists only in a worker process, where the functions below run."""


@collecting_rarely()
def _begin(settings: ValidatorSettings, genesis: Genesis) -> None:
    """Load the worker's task and shard. **Raises** UsageError, which the pool raises again for every job."""
    from flobc_validator.scoring_worker import start_worker  # noqa: PLC0415 - not in the service's process

    global _worker  # noqa: PLW0603 - the state of this worker
    _worker = start_worker(settings, genesis)


def _do(trace: str, work: Callable[..., T], *arguments: object) -> T:
    """Run a job within a trace of the parent process."""
    try:
        with within(trace):
            return work(*arguments)
    except (TransientError, DataError, OSError) as error:
        raise TransientError(f"A scoring process cannot continue now: {error}", RETRY_S) from error


def _prepare() -> tuple[bool, int]:
    """Return whether the validator has triggers, and how many steps together are no larger than a model."""
    return bool(_worker.probes), _worker.steps_per_model


def _evaluate(duty: EvaluateBase) -> BaseEvaluation:
    """Evaluate a certified model. **Raises** _NoLoss if that is impossible on this shard."""
    try:
        return _worker.scorer.evaluate(duty)
    except DataError as error:
        _worker.engine.get_model(duty.model)  # raises DataError again if another validator's answer was the cause
        raise _NoLoss(str(error)) from error


def _explain() -> str:
    """Return why the newest model has no finite loss on the shard."""
    try:
        gap = _worker.find_nonfinite_value()
    except (FlobcError, OSError) as error:  # a retry would delay the evaluation, and with it all votes
        return f"its scores are all 0. The cause is unknown, because its data cannot be searched ({error})."
    if gap is not None:
        return f"its scores are all 0, because {gap}; fill in that value, or remove the example."
    return "its scores are all 0, because the model has no finite loss on its shard, although all its data is finite."


def _score(duties: tuple[ScoreUpdate, ...], elapsed_ms: int, settled: frozenset[bytes]) -> list[Vote | None]:
    _worker.engine.drop_updates(settled)
    return _worker.scorer.score(duties, elapsed_ms)


def _assess(duty: Assess) -> Measurement:
    return _worker.scorer.assess(duty)


def _measure_triggers(model: bytes) -> list[TriggerResult]:
    return _worker.measure_triggers(model)


def _read_boxes(headers: tuple[UpdateHeader, ...]) -> list[bytes]:
    return _worker.scorer.read_boxes(headers)


def _aggregate(closed: ClosedRound, parent: Header) -> RoundResult:
    return _worker.scorer.aggregate(closed, parent)
