"""Runs a validator's computations in separate processes, so that the service's own process stays responsive.

Theory of operation: each trainer belongs to one worker, which opens, checks and keeps its updates. For a round's
model, each worker adds its own updates, and later compares them with the reference. The first worker does all that
needs the whole model. It can also read every update from the disk, which it does for rules that compare updates.

With a large model, the newest vectors are only in the first worker's memory. A round's updates are on the disk before
the validator's ready, so a new worker can replay the journal. Checkpoints are written after a block, while trainers
train (:mod:`flobc.chain.validator_journal`).
"""

import contextvars
import logging
import threading
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import CancelledError, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import psutil

from flobc.adapters.filesystem.stores import FilePayloads, FileSteps
from flobc.adapters.prometheus import Metrics
from flobc.chain.liar_tolerance import describe_unused
from flobc.chain.validator_journal import (
    LATE_ROUNDS,
    CertifiedRound,
    Journal,
    ValidatorModels,
)
from flobc.errors import DataError, FlobcError, MachineError, TransientError
from flobc.host.process_memory import FLOAT32_BYTES, collecting_rarely
from flobc.host.process_pool import PoolFactory, ProcessPool, WorkerDied
from flobc.learning.task_api.trigger_results import TriggerResult
from flobc.node.retention import CHECKPOINT_ROUNDS, is_large
from flobc.ports.stores import LazyVector
from flobc.ports.telemetry import get_current_trace, within
from flobc.protocol.blocks import EMPTY_BODY, Block, Body, Header
from flobc.protocol.consensus.ballots import MAX_LIST_LENGTH
from flobc.protocol.consensus.state import ClosedRound
from flobc.protocol.genesis import Genesis
from flobc.protocol.messages import Measurement, RoundResult, UpdateHeader, Vote
from flobc.protocol.params import RULES, ChainParams
from flobc.protocol.roles.duty_types import Assess, BaseEvaluation, EvaluateBase, ScoreUpdate
from flobc.protocol.score_by_loss_or_accuracy import LOSS_LIMIT
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.health_issues import COMMON_EXAMPLES_WARNING_FILE
from flobc.runtime.settings import ValidatorSettings
from flobc_validator.requested_checkpoints import RequestedCheckpoints

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector
    from flobc.node.round_results import Summand
    from flobc.numerics.directions import Reference
    from flobc.numerics.numba_support import Float64s
    from flobc_validator.scoring_worker import ScoringWorker

BATCH_SIZE = 8
"""Limit for the number of updates that are scored together.

Larger batches would delay votes, and other validators wait for them.
"""
CHECKED_NUMBERS = 1 << 22
"""Unless updates are scored alone, a job only checks them. It then takes more, up to this many numbers together.

Passing a job to a worker costs as much as checking several small updates.
"""
FEWEST_DIVIDED = 16
"""Workers add their own updates if each has this many. Peaks, sums and directions are as large as that many updates."""
LARGEST_DIVIDED = 1 << 22
"""A model with more numbers has enough chunks for the threads of one worker, and its sums would take much memory."""
RETRY_S = 1.0
REMEMBERED_ROUNDS = 3
"""A worker learns with its next job which updates were settled in up to this many rounds, and evicts them.

A worker that was idle for more rounds misses some of them, and evicts them when its caches are full.
"""


logger = logging.getLogger(__name__)


class _NoLoss(FlobcError):
    """The model cannot be evaluated on the validator's shard."""


class _Round(NamedTuple):
    """All that determines a round's model."""

    params: ChainParams
    body: Body
    parent: Header
    restart: bool


class ScoringProcesses:
    """A ``Scorer`` that uses worker processes, each with its own task, shard and engine.

    If a worker ends unexpectedly, a new one replaces it, and its job raises TransientError, so that the node repeats
    it. When the service stops, the workers are killed. This is safe, because each file that they write is either
    complete or ignored.

    Args:
        settings: Say how many workers to start, and where they find the shard and the stores.
        genesis: The chain, which names the task.
        metrics: Records how long each job takes.
        pools: Builds the workers. By default, each is a new interpreter.
        on_nonfinite_loss: Called with the cause when the validator's shard no longer gives a finite loss, and with
            None when it does again. It runs on a worker thread.

    Attributes:
        journal: The certified rounds whose vectors are not stored.
    """

    def __init__(
        self,
        settings: ValidatorSettings,
        genesis: Genesis,
        metrics: Metrics,
        pools: PoolFactory | None = None,
        *,
        on_nonfinite_loss: Callable[[str | None], None] = lambda _: None,
    ) -> None:
        self._settings = settings
        self._genesis = genesis
        self._metrics = metrics
        self._pools = pools or PoolFactory()
        self._on_nonfinite_loss = on_nonfinite_loss

        self._models = ValidatorModels(settings.data, genesis)
        self._steps = FileSteps(settings.data / "steps")
        self._payloads = FilePayloads(settings.data / "payloads")
        self.journal = Journal(settings.data, genesis)
        self._has_large_vectors = is_large(genesis.model.size)
        self._computed_model = b""  # the newest model whose vectors the first worker has computed
        self._disk_work = ThreadPoolExecutor(1, "flobc-disk")
        self._requested_checkpoints = RequestedCheckpoints()

        self._has_triggers: bool | None = None
        self._has_nonfinite_loss: bool | None = False

        self._lock = threading.Lock()  # for the next four fields
        self._workers = [self._build_pool() for _ in range(settings.scorers)]
        self._worker_of: dict[bytes, int] = {}  # by trainer
        self._settled = [deque[frozenset[bytes]](maxlen=REMEMBERED_ROUNDS) for _ in self._workers]
        self._closed = False

        checked_updates = 0 if genesis.params.scoring.mode == "alone" else CHECKED_NUMBERS // genesis.model.size
        self.batch_size = settings.scorers * max(BATCH_SIZE, min(checked_updates, MAX_LIST_LENGTH))
        self.max_jobs = settings.scorers + 1

    def prepare(self) -> int:
        """Wait until the workers have loaded task and shard, and return the ``steps_per_model`` of the codec.

        This also reports whether the validator uses the chain's common examples.

        Raises:
            UsageError: If a worker cannot start.
        """
        self._has_triggers, steps_per_model, why_unused = self._call_all(_prepare)[0]
        self._report_common_examples(why_unused)
        return steps_per_model

    def _report_common_examples(self, why_unused: str | None) -> None:
        """Say in the log, a metric and a file why the validator does not use the common examples, or that it does."""
        self._metrics.set("flobc_common_examples_unused", why_unused is not None)
        path = self._settings.data / COMMON_EXAMPLES_WARNING_FILE

        with suppress(OSError):  # other parts report a full disk
            if why_unused is None:
                path.unlink(missing_ok=True)
            else:
                warning = " ".join(describe_unused(why_unused).split())  # a task's error may have several lines
                logger.warning("This validator %s", warning)
                path.write_text(f"{warning}\n")

    def evaluate(self, duty: EvaluateBase) -> BaseEvaluation:
        """Return loss and metric of a certified model.

        Raises:
            NotFoundError: If no node has the model at the moment.
            TransientError: If the worker has ended, or the shard gives no loss.
        """
        self._catch_up()
        try:
            evaluation = self._call(_evaluate, duty)
        except _NoLoss as error:
            self._has_nonfinite_loss = None  # makes the next evaluation call ``on_nonfinite_loss``
            self._on_nonfinite_loss(f"it cannot score updates on its shard: {error}")
            raise TransientError(f"The shard gives no loss: {error}", RETRY_S) from error

        is_nonfinite = evaluation.report.loss >= LOSS_LIMIT
        if is_nonfinite != self._has_nonfinite_loss:
            cause = self._call(_explain) if is_nonfinite else None
            # Set after the call, so that the next evaluation repeats a failed call.
            self._has_nonfinite_loss = is_nonfinite
            self._on_nonfinite_loss(cause)
        return evaluation

    def score(self, duties: Sequence[ScoreUpdate], elapsed_ms: int) -> list[Vote | None]:
        """Return a vote for each update, or None if the model or payload is missing.

        Raises:
            TransientError: If a worker has ended or cannot continue now.
        """
        if self._has_large_vectors:  # an early start, so that ``aggregate`` need not wait for the disk
            self._start_disk_work(partial(self._payloads.flush, [duty.update for duty in duties]))
        return self._map(_score, duties, [duty.header for duty in duties], elapsed_ms)

    def assess(self, duty: Assess) -> Measurement:
        """Return the measurement for a pass of joint scoring.

        Raises:
            NotFoundError: If no node has a payload, the parent model or one of its moments at the moment.
            TransientError: If a worker has ended or cannot continue now.
        """
        self._catch_up()

        # The votes are removed before the duty is sent to the workers, which do not need them. There is one vote for
        # each pair of a trainer and a validator.
        scoring = replace(duty.scoring, updates=EMPTY_BODY, body=replace(duty.scoring.body, votes=()))
        duty = replace(duty, scoring=scoring)

        headers = scoring.scored_headers
        cosines = None  # the first worker then computes all cosines itself
        if self._is_worth_dividing(len(headers)) and not scoring.params.scoring.is_plugin:
            self._add_in_parts(_Round(scoring.params, scoring.body, duty.parent, scoring.restart))
            reference = self._call(_build_reference, duty)
            cosines = self._map(_compare, headers, headers, reference)
        return self._call(_assess, duty, cosines)

    def read_boxes(self, headers: Sequence[UpdateHeader]) -> list[bytes]:
        """Return the first chunk of each masked update.

        Raises:
            NotFoundError: If no node has one of the payloads.
            TransientError: If the worker has ended or cannot continue now.
        """
        return self._call(_read_boxes, tuple(headers))

    def aggregate(self, closed: ClosedRound, parent: Header) -> RoundResult:
        """Aggregate a closed round, store its step, and make sure that its vectors survive a power failure.

        Raises:
            NotFoundError: If no node has a payload, the parent model or one of its moments at the moment.
            TransientError: If a worker has ended or cannot continue now, or the disk does not take the updates.
        """
        self._catch_up()

        is_plugin = closed.params.aggregation.rule not in RULES  # only a plug-in reads the votes
        body = replace(closed.body, votes=closed.body.votes if is_plugin else (), passes=())
        if self._is_worth_dividing(len(body.decisions)):
            self._add_in_parts(_Round(closed.params, body, parent, closed.template.restart))
        result = self._call(_aggregate, ClosedRound(closed.params, closed.template, body), parent)
        self._computed_model = result.model

        try:
            if self._has_large_vectors:
                self._payloads.flush(body.updates)
        except OSError as error:
            raise TransientError(f"Cannot store the round's updates ({error}); free disk space.", RETRY_S) from error
        return result

    def _is_worth_dividing(self, updates: int) -> bool:
        """Return whether it pays to let all workers add and compare this many updates."""
        num_workers = len(self._workers)
        has_enough_updates = num_workers <= updates // FEWEST_DIVIDED
        return num_workers > 1 and has_enough_updates and self._genesis.model.size <= LARGEST_DIVIDED

    def _add_in_parts(self, round_inputs: _Round) -> None:
        """Compute the round's weighted sum on all workers, and leave the round's model in the first worker's cache.

        Each worker adds the updates of its own trainers. Nothing happens if the aggregation rule is not a sum, or if
        the first worker has the model already.
        """
        summands = self._call(_list_summands, round_inputs)
        if not summands:
            return

        positions_by_worker = self._divide([summand.header for summand in summands])
        summands_by_worker = {
            worker: [summands[position] for position in positions] for worker, positions in positions_by_worker.items()
        }

        # To add exactly, each worker first needs the peaks of all workers: the largest magnitude of each coordinate.
        peaks = self._call_each(_find_peaks, {worker: (part,) for worker, part in summands_by_worker.items()})
        sums = self._call_each(_add, {worker: (part, peaks) for worker, part in summands_by_worker.items()})
        self._call(_combine, round_inputs, peaks, sums)

    def measure_triggers(self, model: bytes) -> list[TriggerResult]:
        """Return what this validator's triggers do to the certified model with this digest.

        Raises:
            FlobcError: If the model is not available, or the worker fails.
        """
        if self._has_triggers is None:
            self.prepare()
        if not self._has_triggers:
            return []

        self._catch_up()
        return self._call(_measure_triggers, model)

    def on_certified(self, block: Block, parent: Header, params: ChainParams) -> None:
        """Register a block that was certified under ``params``, perhaps before this validator had aggregated it."""
        self.journal.append(CertifiedRound(block, parent, params))

    def keep_models(self, digests: frozenset[bytes]) -> None:
        """Delete all models and steps except these and those that the journal needs. Then start a due checkpoint."""
        rounds = self.journal.rounds
        checkpoints = [certified.parent for certified in rounds if self._is_stored(certified.parent)]
        recent_parents = [certified.parent for certified in rounds[-LATE_ROUNDS:]]  # late nodes may still fetch them
        needed_vectors = {digest for header in checkpoints + recent_parents for digest in header.vectors}

        self._models.keep_only(digests.union(needed_vectors))
        self._steps.keep_only(digests.union(_list_steps(rounds)))
        self._start_disk_work(partial(self._shorten_journal, digests))

    def get(self, digest: bytes) -> Vector | LazyVector | None:
        """Return a vector for another node, or None.

        A node that asks for a vector of the newest block usually needs the others too, so all are stored first. If
        clients ask too often, they get only the model, which follows from its steps.

        Raises:
            DataError: If the vector is damaged.
        """
        rounds = self.journal.rounds
        if rounds and digest in rounds[-1].block.header.vectors:
            self._store_requested_checkpoint(rounds[-1].block.header)
        return self._models.open(digest) or self._models.get(digest)

    def _store_requested_checkpoint(self, newest: Header) -> None:
        """Store the newest block's vectors if they are only in the worker's memory, and the rate limit allows it."""
        # A worker that lacks the vectors must not be called, because it may be waiting for the very node that asks.
        is_only_in_memory = newest.model == self._computed_model and not self._is_stored(newest)
        if is_only_in_memory and self._requested_checkpoints.admit(newest.height):
            with suppress(TransientError):  # with a full disk, the model still follows from its steps
                self.store_checkpoint()

    def store_checkpoint(self) -> None:
        """Store the vectors of the newest certified block, unless they are stored or cannot be computed here.

        Raises:
            TransientError: If they cannot be computed or stored now.
        """
        rounds = self.journal.rounds
        if rounds and not self._is_stored(rounds[-1].block.header):
            self._call(_store_checkpoint, rounds)

    def _catch_up(self) -> None:
        """Have the first worker compute the vectors of the newest certified block, unless they are small and stored."""
        rounds = self.journal.rounds
        if not rounds:
            return

        newest = rounds[-1].block.header
        needs_worker = self._has_large_vectors or not self._is_stored(newest)
        if needs_worker and self._call(_catch_up, rounds):
            self._computed_model = newest.model

    def _is_stored(self, header: Header) -> bool:
        return all(map(self._models.has, header.vectors))

    def _shorten_journal(self, kept_digests: frozenset[bytes]) -> None:
        """Store a checkpoint if one is due, and drop the rounds up to the newest checkpoint from the journal.

        The models of dropped rounds can no longer be computed. So those in ``kept_digests``, such as the best model,
        are stored first.
        """
        rounds = self.journal.rounds
        if self._has_large_vectors:
            self._steps.flush(_list_steps(rounds[-1:]))
            rounds_since_checkpoint = rounds[self._count_covered(rounds) :]
            if self._is_checkpoint_due(rounds_since_checkpoint):
                self.store_checkpoint()

        covered_rounds = rounds[: self._count_covered(rounds)]  # counted again, because of a new checkpoint
        if not covered_rounds:
            return

        kept_models = kept_digests.intersection(certified.block.header.model for certified in covered_rounds)
        if self._has_large_vectors and not all(map(self._models.has, kept_models)):
            self._call(_save, kept_models)
        self.journal.drop_through(covered_rounds[-1].block.height)

    def _count_covered(self, rounds: Sequence[CertifiedRound]) -> int:
        """Return how many of the journal's rounds lead up to the newest checkpoint."""
        counts = (count for count, certified in enumerate(rounds, 1) if self._is_stored(certified.block.header))
        return max(counts, default=0)

    def _is_checkpoint_due(self, rounds: Sequence[CertifiedRound]) -> bool:
        """Return whether a new checkpoint is due, given the rounds since the last one.

        It is due after ``CHECKPOINT_ROUNDS`` rounds, or once their updates take more space than a checkpoint.
        """
        if not rounds:
            return False

        update_bytes = sum(header.size_bytes for certified in rounds for header in certified.block.body.headers)
        checkpoint_bytes = len(rounds[-1].block.header.vectors) * FLOAT32_BYTES * self._genesis.model.size
        return len(rounds) >= CHECKPOINT_ROUNDS or update_bytes > checkpoint_bytes

    def _start_disk_work(self, work: Callable[[], None]) -> None:
        """Run ``work`` on a thread for which no round waits. A failure is logged; a later call makes up for it."""

        def attempt() -> None:
            try:
                work()
            except (FlobcError, OSError) as error:
                if not self._closed:
                    logger.warning("This validator cannot store its model or updates now: %s", error)

        with self._lock:
            if not self._closed:
                self._disk_work.submit(attempt)

    def drop_updates(self, updates: Collection[bytes]) -> None:
        """Make the workers evict these updates from their caches."""
        with self._lock:
            for settled in self._settled:
                settled.append(frozenset(updates))

    def drop_sessions(self) -> None:
        """Wait until each worker has forgotten the session secrets of deleted reading keys, or has ended (PRIV-7)."""
        with suppress(TransientError):
            self._call_all(_drop_sessions)

    def list_workers(self) -> list[int]:
        """Return the process ids of the workers."""
        with self._lock:
            return [pid for pool in self._workers for pid in pool.list_pids()]

    def close(self) -> None:
        """Kill the workers."""
        with self._lock:
            self._closed = True
            for pool in self._workers:
                pool.kill()
        self._disk_work.shutdown(cancel_futures=True)

    def _divide(self, headers: Sequence[UpdateHeader]) -> dict[int, list[int]]:
        """Return, for each worker, the positions in ``headers`` of the updates that belong to that worker.

        All updates of a trainer belong to the same worker. New trainers are assigned to the workers in turn.
        """
        positions_by_worker: dict[int, list[int]] = {}
        with self._lock:
            for position, header in enumerate(headers):
                worker = self._worker_of.setdefault(header.trainer, len(self._worker_of) % len(self._workers))
                positions_by_worker.setdefault(worker, []).append(position)
        return positions_by_worker

    def _map[T](
        self, work: Callable[..., list[T]], items: Sequence[object], headers: Sequence[UpdateHeader], argument: object
    ) -> list[T]:
        """Divide ``items`` among the workers, and return one result for each item, in the order of the items.

        Args:
            work: The job. Each worker calls it with the list of its own items, and with ``argument``.
            items: One item for each update.
            headers: The header of each item's update, whose trainer determines the worker.
            argument: A value that all workers get.
        """
        positions_by_worker = self._divide(headers)
        jobs = {
            worker: ([items[position] for position in positions], argument)
            for worker, positions in positions_by_worker.items()
        }

        results: dict[int, T] = {}
        for positions, worker_results in zip(positions_by_worker.values(), self._call_each(work, jobs), strict=True):
            results.update(zip(positions, worker_results, strict=True))
        return [results[position] for position in range(len(items))]

    def _call_all[T](self, work: Callable[[], T]) -> list[T]:
        """Run a job without arguments on every worker at the same time."""
        return self._call_each(work, dict.fromkeys(range(len(self._workers)), ()))

    def _call_each[T](self, work: Callable[..., T], arguments: Mapping[int, tuple[object, ...]]) -> list[T]:
        """Run a job on each of these workers at the same time, and return the results in the same order."""
        calls = [
            partial(self._call, work, *worker_arguments, worker=worker)
            for worker, worker_arguments in arguments.items()
        ]
        if len(calls) <= 1:
            return [call() for call in calls]

        with ThreadPoolExecutor(len(calls)) as threads:
            futures = [threads.submit(contextvars.copy_context().run, call) for call in calls]
        return [future.result() for future in futures]

    def _call[T](self, work: Callable[..., T], *arguments: object, worker: int = 0) -> T:
        """Run a job on one worker, which first evicts the updates that were settled since its last job."""
        with self._lock:
            pool = self._workers[worker]
            settled_updates = tuple(self._settled[worker])
            self._settled[worker].clear()
            if self._closed:
                raise TransientError("The scoring processes are closed.", RETRY_S)

        try:
            with self._metrics.time_job(work.__name__.strip("_")):
                result: T = pool.call(_do, get_current_trace(), settled_updates, work, *arguments)
                return result
        except (WorkerDied, CancelledError) as error:
            self._replace(pool)
            raise TransientError("A scoring process ended unexpectedly; a new one replaces it.", RETRY_S) from error

    def _replace(self, broken: ProcessPool) -> None:
        with self._lock:
            if broken in self._workers and not self._closed:
                broken.kill()
                self._workers[self._workers.index(broken)] = self._build_pool()

    def _build_pool(self) -> ProcessPool:
        return self._pools.build(1, partial(_begin, self._settings, self._genesis))


def _list_steps(rounds: Sequence[CertifiedRound]) -> list[bytes]:
    return [step for certified in rounds if (step := certified.block.header.model_step) is not None]


def watch_workers(list_workers: Callable[[], Sequence[int]], loop: EventLoop) -> None:
    """Poll the CPU time and memory of a validator's scoring processes, because these processes serve no metrics."""
    counted_s: dict[int, float] = {}

    def poll() -> None:
        resident_bytes = 0
        for pid in list_workers():
            cpu_s, memory_bytes = read_usage(pid)
            loop.metrics.add("flobc_workers_cpu_seconds_total", max(0.0, cpu_s - counted_s.get(pid, 0.0)))
            counted_s[pid] = cpu_s
            resident_bytes += memory_bytes
        loop.metrics.set("flobc_workers_resident_bytes", resident_bytes)

    loop.repeat(poll)


def read_usage(pid: int) -> tuple[float, int]:
    """Return a process's CPU seconds and resident bytes; zeros if it has ended."""
    try:
        process = psutil.Process(pid)
        with process.oneshot():
            times = process.cpu_times()
            return times.user + times.system, process.memory_info().rss
    except psutil.NoSuchProcess:
        return 0.0, 0


_worker: ScoringWorker
"""Exists only in a worker process, where the functions below run."""


@collecting_rarely()
def _begin(settings: ValidatorSettings, genesis: Genesis) -> None:
    """Load the worker's task and shard. If that fails, the pool raises the UsageError again for every job."""
    from flobc_validator.scoring_worker import start_worker  # noqa: PLC0415 - not in the service's process

    global _worker  # noqa: PLW0603 - the state of this worker
    _worker = start_worker(settings, genesis)


def _do[T](trace: str, settled: Sequence[frozenset[bytes]], work: Callable[..., T], *arguments: object) -> T:
    """Evict the ``settled`` updates, and run a job within a trace of the parent process."""
    try:
        with within(trace):
            for updates in settled:
                _worker.engine.drop_updates(updates)
            return work(*arguments)
    except (TransientError, DataError, OSError) as error:
        raise TransientError(f"A scoring process cannot continue now: {error}", RETRY_S) from error


def _prepare() -> tuple[bool, int, str | None]:
    """Return whether the worker has triggers, its ``steps_per_model``, and why it does not use the common examples."""
    return bool(_worker.probes), _worker.steps_per_model, _worker.why_unused


def _catch_up(rounds: Sequence[CertifiedRound]) -> bool:
    """Compute the vectors of the last round if that is possible, and return whether the worker has them."""
    with suppress(TransientError):  # the next job fetches them instead
        _worker.rounds.catch_up(rounds)
    return _worker.rounds.has_vectors(rounds[-1].block.header)


def _store_checkpoint(rounds: Sequence[CertifiedRound]) -> None:
    _worker.rounds.catch_up(rounds)
    _worker.rounds.store_checkpoint()


def _save(digests: frozenset[bytes]) -> None:
    _worker.vectors.save(digests)


def _evaluate(duty: EvaluateBase) -> BaseEvaluation:
    """Evaluate a certified model, or raise _NoLoss if that is impossible on this shard."""
    _worker.computed_tensors.check()
    try:
        return _worker.scorer.evaluate(duty)
    except (DataError, MachineError) as error:
        _worker.engine.get_model(duty.model)  # raises DataError again if another validator's answer was the cause
        raise _NoLoss(str(error)) from error


def _explain() -> str:
    """Return why the newest model has no finite loss on the shard."""
    try:
        place = _worker.find_nonfinite_value()
    except (FlobcError, OSError) as error:  # a retry would delay the evaluation, and with it all votes
        return f"its scores are all 0. The cause is unknown, because its data cannot be searched ({error})."

    if place is not None:
        return f"its scores are all 0, because {place}; fill in that value, or remove the example."
    return "its scores are all 0, because the model has no finite loss on its shard, although all its data is finite."


def _score(duties: Sequence[ScoreUpdate], elapsed_ms: int) -> list[Vote | None]:
    return _worker.scorer.score(duties, elapsed_ms)


def _drop_sessions() -> None:
    _worker.engine.reader.drop_old_sessions()


def _list_summands(round_inputs: _Round) -> list[Summand]:
    return _worker.engine.list_summands(
        round_inputs.params, round_inputs.body, round_inputs.parent, restart=round_inputs.restart
    )


def _find_peaks(summands: Sequence[Summand]) -> Vector:
    return _worker.engine.compute_peaks(summands)


def _add(summands: Sequence[Summand], peaks: Sequence[Vector]) -> Float64s:
    return _worker.engine.compute_partial_sum(summands, peaks)


def _combine(round_inputs: _Round, peaks: Sequence[Vector], sums: Sequence[Float64s]) -> None:
    _worker.engine.build_round(
        round_inputs.params, round_inputs.body, round_inputs.parent, restart=round_inputs.restart, sums=(peaks, sums)
    )


def _build_reference(duty: Assess) -> Reference:
    return _worker.scorer.build_reference(duty)


def _compare(headers: Sequence[UpdateHeader], reference: Reference) -> list[list[float]]:
    return list(_worker.engine.compute_cosines(headers, reference).tolist())


def _assess(duty: Assess, cosines: list[list[float]] | None) -> Measurement:
    _worker.rounds.require_current(duty.parent)
    return _worker.scorer.assess(duty, cosines)


def _measure_triggers(model: bytes) -> list[TriggerResult]:
    return _worker.measure_triggers(model)


def _read_boxes(headers: tuple[UpdateHeader, ...]) -> list[bytes]:
    return _worker.scorer.read_boxes(headers)


def _aggregate(closed: ClosedRound, parent: Header) -> RoundResult:
    _worker.rounds.require_current(parent)
    return _worker.scorer.aggregate(closed, parent)
