"""The ledger service: writes certified blocks, their states and steps to Redis, and serves them over gRPC.

Theory of operation:
- *In*: the records of the chain's log (Kafka), and steps from validators (gRPC).
- *State*: the chain's state, computed from the log.
- *Out*: blocks, states, steps and snapshots to Redis, and over gRPC to trainers, explorers and commands.
- *Why it is safe*: a ledger signs nothing, and every write is idempotent, so several ledgers can share one Redis and
  any write can be retried. After a restart, or if Redis has lost blocks, the ledger continues from a checkpoint in
  Redis (``pruning.py``).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial

from flobc.adapters.grpc import BlobClient
from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.adapters.kafka import list_volumes
from flobc.adapters.redis.client import RedisClient, check_server
from flobc.adapters.redis.stores import LedgerStores, build_stores, get_prefix
from flobc.chain.annotations import NO_ANNOTATIONS, Annotations
from flobc.chain.model_history import ModelHistory
from flobc.errors import FlobcError
from flobc.node.chain_followers import LiveFollower
from flobc.node.topic_threads import TopicReader, compute_log_pause_s
from flobc.ports.telemetry import NO_SPAN, Span, within
from flobc.ports.topics import Entry, Topic
from flobc.protocol.blocks import Header
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.consensus.state_machine import Step
from flobc.protocol.encoding import encode
from flobc.protocol.roles.log_checkpoint import Checkpoint, CheckpointKeeper
from flobc.runtime.chain_metrics import SHOWN_DIGITS, ChainMetrics, CurrentNotices, announce_chain, count_fetched
from flobc.runtime.disk_usage import DiskUsageMonitor, measure_redis
from flobc.runtime.event_loop import EventLoop, open_log
from flobc.runtime.log_start_position import Start
from flobc.runtime.settings import LedgerSettings, find_validator_addresses
from flobc.runtime.study_guard import ServiceChain, load_chain
from flobc.runtime.tracing import list_trace_ids
from flobc_ledger.pruning import Pruner, get_readers_checkpoint
from flobc_ledger.recorder import Recorder, watch_redis
from flobc_ledger.tracing import LedgerTraces

STOP_S = 2.0
MEASURE_S = 2.0
"""How long the ledger waits for Kafka's free space. A stopping ledger waits for this too."""

logger = logging.getLogger(__name__)


def run_ledger(settings: LedgerSettings, loop: EventLoop) -> None:
    """Run a ledger until the loop stops. **Raises** FlobcError after an error that a retry cannot fix."""
    chain = load_chain(settings)
    genesis = chain.genesis
    loop.metrics.set("flobc_ready", 0)
    redis = RedisClient(settings.build_redis(get_prefix(genesis)), loop.metrics)
    stores = build_stores(redis, genesis)
    announce_chain(loop.metrics, genesis, 0)
    settings.data.mkdir(parents=True, exist_ok=True)
    capacity = DiskUsageMonitor(loop.metrics, settings.data)
    kafka = settings.build_kafka("ledger")

    peers = BlobClient(find_validator_addresses(settings.validators), settings.build_tls())
    models = ModelHistory(genesis, stores, peers, on_fetch=count_fetched(loop.metrics))
    notices = CurrentNotices()
    server = _build_server(chain, stores, models, notices, settings, loop)
    server.set_serving(False)
    log = None
    try:
        logger.info("serving the chain on %s", server.start(settings.listen))
        if not loop.wait_for("Redis", lambda: _check_redis(redis, loop)):
            return
        log = open_log(kafka, genesis, loop)
        if log is None:
            return

        def ask() -> Checkpoint | None:
            checkpoint = peers.get_checkpoint()
            peers.distrust()  # ask another validator next time, because this one may lie
            return checkpoint

        history = Pruner(genesis, stores, log, ask, settings.keep_blocks)
        checkpoint: list[Start] = []
        if loop.wait_for("The log", lambda: checkpoint.append(history.find_start())):
            watch_redis(redis, loop)
            hasty = replace(kafka, connect_timeout_s=MEASURE_S, request_timeout_s=MEASURE_S)
            capacity.watch(loop, lambda: [measure_redis(redis.get_info())], lambda: list_volumes(hasty))
            recorder = Recorder(stores, models, loop, server.notify)
            recorder.skip_to = history.skip_to
            recorder.make_room = history.make_room
            loop.on_stop.append(peers.close)
            service = LedgerService(
                log, recorder, loop, history, checkpoint[0], annotations=chain.annotations, notices=notices
            )
            service.on_step_locked = models.prefetch_step
            _serve(service, server, loop)
    finally:
        server.stop(1.0)
        peers.close()
        if log is not None:
            log.close(STOP_S)


def _serve(service: LedgerService, server: LedgerServer, loop: EventLoop) -> None:
    """Run the service until the loop stops. It is ready when it has read the log."""

    def have_caught_up() -> None:
        server.set_serving(True)
        loop.metrics.set("flobc_ready", 1)

    service.start(have_caught_up)
    try:
        loop.run()
    finally:
        service.stop()


def _build_server(
    chain: ServiceChain,
    stores: LedgerStores,
    models: ModelHistory,
    notices: CurrentNotices,
    settings: LedgerSettings,
    loop: EventLoop,
) -> LedgerServer:
    return LedgerServer(
        chain.genesis,
        stores.blocks,
        stores.states,
        models,
        settings.build_tls(),
        loop.metrics,
        loop.tracer,
        partial(get_readers_checkpoint, stores),
        steps=stores.steps,
        get_best=stores.index.get_best,
        study=chain.proof,
        get_notices=notices.get,
    )


def _check_redis(redis: RedisClient, loop: EventLoop) -> None:
    loop.metrics.set("flobc_redis_up", 0)  # Redis's own statistics are read only after the start
    check_server(redis)
    loop.metrics.set("flobc_redis_up", 1)


class LedgerService:
    """Follows the log from ``found`` on, and passes certified blocks to the recorder. Its methods run on the loop.

    ``on_step_locked`` is called with the digest of a live round's step when a quorum has computed it (ROUND-14). So the
    step can travel while the seals do. A single ready is not enough, because its sender could then steer the ledger to
    itself and keep it waiting.
    """

    def __init__(
        self,
        log: Topic,
        recorder: Recorder,
        loop: EventLoop,
        history: Pruner,
        start: Start,
        *,
        annotations: Annotations = NO_ANNOTATIONS,
        notices: CurrentNotices | None = None,
    ) -> None:
        self._recorder = recorder
        self._recorder.on_behind = self._start_again
        self._recorder.remember(start.state.height)
        self._history = history
        self._scheduler = loop.scheduler
        self._start = start
        self._follower = LiveFollower(log, self._start.state, loop.scheduler, self._start.offset)
        self._topic = log
        self._log_id = log.topic_id
        self._is_proved = False
        self._checkpoints = CheckpointKeeper(self._log_id)
        self._follower.subscribe(on_record=lambda step: self._checkpoints.take(step, self._follower.offset))
        self.on_step_locked: Callable[[bytes], None] = lambda _: None
        self._follower.subscribe(on_record=self._on_record)
        self._follower.subscribe(on_closed=self._on_closed)
        self._follower.subscribe(on_commit=self._on_commit)
        self._follower.subscribe(on_recovery=self._on_recovery)
        self._before_recovery: Header | None = None
        self._log = TopicReader(
            log, loop.scheduler, self._on_log, loop.fail, lambda: compute_log_pause_s(self._follower.state)
        )
        loop.watchdog.watch("The reader of the log", self._log.get_progress)
        self._progress = ChainMetrics(loop.metrics, self._start.state, annotations, notices)
        self._traces = LedgerTraces(loop.tracer)
        self._follower.subscribe(on_record=self._progress.on_record)
        self._follower.subscribe(on_refused=self._progress.on_refused)
        self._closed_state = encode(self._start.state.core)
        self._on_caught_up: Callable[[], None] | None = None

    def start(self, on_caught_up: Callable[[], None]) -> None:
        """Start to read the log. Call ``on_caught_up`` when all records that exist now have been read."""
        self._on_caught_up = on_caught_up
        self._recorder.start()
        self._log.start({0: self._start.offset}, self._on_ends)

    def stop(self) -> None:
        """Stop reading."""
        self._log.stop(STOP_S)

    def _start_again(self) -> None:
        """Read the log again from an earlier checkpoint, because the store has lost blocks."""

        def seek() -> Mapping[int, int]:
            start = self._history.find_start()
            ends = self._topic.ends()
            self._scheduler.post(lambda: self._begin(start, ends))
            return {0: start.offset}

        self._log.rewind(seek)

    def _begin(self, start: Start, ends: Mapping[int, int]) -> None:
        self._start = start
        self._is_proved = False
        self._follower.start_again(start.state, start.offset)
        self._follower.expect(ends)
        self._checkpoints = CheckpointKeeper(self._log_id)
        self._closed_state = encode(start.state.core)
        self._recorder.remember(start.state.height)

    def _on_ends(self, ends: Mapping[int, int]) -> None:
        self._follower.expect(ends)
        self._on_log([])

    def _on_log(self, entries: list[Entry]) -> None:
        if self._on_caught_up is None:
            self._traces.take(entries)
        self._follower.take(entries)
        if not self._is_proved and self._follower.caught_up:
            self._start.require_proof(self._follower.state)
            self._is_proved = True
            if self._start.given is not None:  # readers need it at once
                self._submit_checkpoint(self._start.given)
        if self._on_caught_up is not None and self._follower.caught_up:
            self._progress.start_counting()
            self._on_caught_up()
            self._on_caught_up = None

    def _on_record(self, step: Step) -> None:
        before, after = step.before.closed, step.after.closed
        if not self._progress.live or before is None or before.locked is not None or after is None:
            return
        if after.locked is not None and after.locked.result.model_step is not None:
            with within(self._traces.readys.get(after.height)):
                self.on_step_locked(after.locked.result.model_step)

    def _on_recovery(self, state: ChainState) -> None:
        logger.warning("the log begins again with block %d, because Kafka has lost earlier records", state.height + 1)
        self._before_recovery = state.head.header

    def _on_closed(self, state: ChainState) -> None:
        """Encode the core state when a round is closed.

        The round's block commits to this state, and later records change it.
        """
        self._closed_state = encode(state.core)

    def _on_commit(self, state: ChainState) -> None:
        head = state.head_digest.hex()[:SHOWN_DIGITS]
        span = self._traces.start_record(state.head) if self._on_caught_up is None else NO_SPAN
        linked = list_trace_ids(self._traces.updates.list_accepted(state.head))
        extra = {"height": state.height, "trace": span.trace, "linked_trace_ids": linked}
        logger.info("block %d is certified, head %s", state.height, head, extra=extra)
        checkpoint = self._checkpoints.newest
        before = self._before_recovery
        parent = before if before is not None and before.height + 1 == state.height else None
        with within(span.trace):
            self._recorder.add(state.head, self._closed_state, lambda: self._end(checkpoint, span), parent)

    def _end(self, checkpoint: Checkpoint | None, span: Span) -> None:
        """Call this when the store contains every block up to the checkpoint's."""
        span.end()
        if checkpoint is None:
            return
        # If the store begins with the first block of a new log, readers need its checkpoint.
        is_first = self._before_recovery is not None and self._before_recovery.height + 1 == checkpoint.height
        if is_first or self._history.wants(checkpoint.height):
            self._submit_checkpoint(checkpoint)

    def _submit_checkpoint(self, checkpoint: Checkpoint) -> None:
        self._scheduler.submit("history", lambda: self._keep(checkpoint), 0, lambda _: None)

    def _keep(self, checkpoint: Checkpoint) -> None:
        try:
            self._history.take(checkpoint)
        except FlobcError as error:
            logger.warning("Old blocks are not deleted yet: %s", error)
