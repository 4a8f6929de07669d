"""The ledger service: writes certified blocks, their states and steps to Redis, and serves them over gRPC.

Theory of operation:
- *In*: the records of the chain's log (Kafka), and steps from validators (gRPC).
- *State*: the chain's state, computed from the log.
- *Out*: blocks, states, steps and snapshots to Redis, and over gRPC to trainers, explorers and commands. Blocks and the
  best model to the archive (``archiver.py``).
- *Why it is safe*: a ledger signs nothing, and every write is idempotent, so several ledgers can share one Redis and
  any write can be retried. After a restart, or if Redis has lost blocks, the ledger continues from a checkpoint in
  Redis (``pruning.py``).
"""

import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from flobc.adapters.grpc import BlobClient
from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.adapters.kafka import KafkaSettings, KafkaTopic, list_volumes
from flobc.adapters.redis.client import RedisClient, check_server
from flobc.adapters.redis.stores import LedgerStores, build_stores, get_prefix
from flobc.analysis.health import PulseMeter
from flobc.chain.annotations import NO_ANNOTATIONS, Annotations
from flobc.chain.archive import BUCKET, open_object_store
from flobc.chain.model_history import ModelHistory
from flobc.errors import FlobcError, TransientError
from flobc.node.chain_followers import LiveFollower
from flobc.node.log_monitor import LogMonitor
from flobc.node.topic_threads import TopicReader, compute_log_pause_s
from flobc.ports.object_store import ObjectStore
from flobc.ports.stores import Usage
from flobc.ports.telemetry import NO_SPAN, Span, within
from flobc.ports.topics import Entry, Topic, get_topic_names
from flobc.protocol.blocks import Header
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.consensus.state_machine import Step
from flobc.protocol.encoding import encode
from flobc.protocol.roles.log_checkpoint import Checkpoint, CheckpointKeeper
from flobc.runtime.chain_metrics import (
    SHOWN_DIGITS,
    ChainMetrics,
    CurrentNotices,
    build_fetch_counter,
    set_initial_chain_metrics,
)
from flobc.runtime.disk_usage import DiskUsageMonitor, measure_disk, measure_redis
from flobc.runtime.early_stopping import EarlyStopping
from flobc.runtime.event_loop import EventLoop, open_log
from flobc.runtime.flood_monitor import FloodMonitor
from flobc.runtime.health_issues import HealthIssues
from flobc.runtime.log_mismatch import MismatchReport
from flobc.runtime.log_start_position import StartPosition
from flobc.runtime.settings import LedgerSettings, find_validator_addresses
from flobc.runtime.study_guard import ServiceChain, load_chain
from flobc.runtime.tracing import list_trace_ids
from flobc_ledger.archiver import Archiver, ArchiveSource
from flobc_ledger.pruning import Pruner, get_readers_checkpoint
from flobc_ledger.recorder import Recorder, RedisMonitor
from flobc_ledger.tracing import LedgerTraces

STOP_S = 2.0
SERVER_STOP_S = 1.0
MEASURE_S = 2.0
"""How long the ledger waits for Kafka's free space. A stopping ledger waits for this too."""

logger = logging.getLogger(__name__)


def run_ledger(settings: LedgerSettings, loop: EventLoop) -> None:
    """Load a chain, start the ledger's server, connect to Redis and Kafka, and record the chain's blocks.

    When a signal or an error stops the loop, the log, the server and the connections to the validators are closed.

    Args:
        settings: Where to find the chain, Kafka, Redis and the validators, and how many blocks to keep.
        loop: The service's event loop. It may also stop while the service waits for Redis or Kafka.

    Raises:
        FlobcError: After an error that a retry cannot fix.
    """
    # Load the chain, and export metrics even while Redis or Kafka is down.
    chain = load_chain(settings)
    genesis = chain.genesis
    loop.metrics.set("flobc_ready", 0)
    set_initial_chain_metrics(loop.metrics, genesis, height=0)
    settings.data.mkdir(parents=True, exist_ok=True)
    disk_monitor = DiskUsageMonitor(loop.metrics, settings.data)

    # Build Kafka's settings, the Redis client and its stores. Nothing connects yet, but a wrong address or password
    # file fails here, before the server starts.
    kafka_settings = settings.build_kafka("ledger")
    redis = RedisClient(settings.build_redis(get_prefix(genesis)), loop.metrics)
    stores = build_stores(redis, genesis)
    archive_address = settings.find_archive()
    archive = None if archive_address is None else open_object_store(archive_address)

    with ExitStack() as cleanup:
        # Models and their steps are fetched from the validators.
        validators = find_validator_addresses(settings.validators)
        validator_client = BlobClient(validators, settings.build_tls(), genesis=genesis, reports=loop.connections)
        cleanup.callback(validator_client.close)
        models = ModelHistory(genesis, stores, validator_client, on_fetch=build_fetch_counter(loop.metrics))

        # Serve the chain. The server starts before Redis and Kafka answer, and reports that it is not ready.
        # ``notices`` holds the warnings about trainers: the service updates them, and the server hands them out.
        notices = CurrentNotices()
        read_headers = partial(_read_headers, stores)
        early = EarlyStopping(genesis, loop.metrics, settings.patience, settings.monitor, read_headers=read_headers)
        pulse = PulseMeter(has_stopped_early=early.has_ended)
        server = _build_server(chain, stores, models, notices, archive, pulse=pulse, settings=settings, loop=loop)
        cleanup.callback(server.stop, SERVER_STOP_S)
        address = server.start(settings.listen)
        logger.info("serving the chain on %s", address)

        # Connect to Redis and Kafka.
        if not loop.wait_for("Redis", lambda: _check_redis(redis, loop)):
            return  # the loop was stopped while the service waited for Redis
        log = open_log(kafka_settings, genesis, loop)
        if log is None:
            return  # the loop was stopped while the service waited for Kafka
        cleanup.callback(log.close, STOP_S)

        issues = HealthIssues(loop.metrics, loop.problems)
        archiver = None
        if archive is not None:
            source = _build_archive_source(chain, stores, models, settings)
            on_issue = partial(_post_issue, issues, loop)
            archiver = Archiver(source, archive, settings.keep_blocks, loop.stopping, on_issue)
            cleanup.callback(archiver.join, SERVER_STOP_S)

        # Find out where to continue in the log. The pruner knows this, because it keeps the checkpoints in Redis.
        pruner = Pruner(genesis, stores, log, validator_client.get_checkpoint, settings.keep_blocks, archiver)
        start = loop.wait_for_result(what="The log", attempt=pruner.find_start)
        if start is None:
            return  # the loop was stopped while the service waited for the log

        if not loop.wait_for("Redis", lambda: early.add(start.state.head.header)):
            return
        pulse.note_recorded(start.state.height)

        # Record blocks until the loop stops.
        _watch_stores(disk_monitor, redis, kafka_settings, archive, loop)
        service = LedgerService(
            log=log,
            stores=stores,
            models=models,
            pruner=pruner,
            start=start,
            loop=loop,
            annotations=chain.annotations,
            notices=notices,
            pulse=pulse,
            on_certified=partial(_count_block, early),
            on_step_locked=partial(models.prefetch_step, on_progress=server.relay_step),
            on_recorded=partial(_announce_block, pulse, server),
            on_caught_up=partial(_report_ready, server, archiver, loop),
            on_log_issue=partial(issues.update, f"ledger {address}"),
        )
        # The loop waits for its workers before ``cleanup`` runs. Closing the client early releases a worker that is
        # waiting for a validator.
        service.run(on_stop=validator_client.close)


def _build_server(
    chain: ServiceChain,
    stores: LedgerStores,
    models: ModelHistory,
    notices: CurrentNotices,
    archive: ObjectStore | None,
    *,
    pulse: PulseMeter,
    settings: LedgerSettings,
    loop: EventLoop,
) -> LedgerServer:
    """Return the gRPC server from which trainers, explorers and commands read blocks, states and models.

    The server is not started yet, and its health check reports that it is not ready.
    """
    server = LedgerServer(
        chain.genesis,
        stores.blocks,
        stores.states,
        models,
        tls=settings.build_tls(),
        meter=loop.metrics,
        tracer=loop.tracer,
        get_checkpoint=partial(get_readers_checkpoint, stores),
        steps=stores.steps,
        get_best=stores.index.get_best,
        study=chain.proof,
        get_notices=notices.get,
        get_pulse=pulse.read,
        archive=archive,
        reports=loop.connections,
    )
    server.set_serving(False)
    return server


def _read_headers(stores: LedgerStores, first_height: int, end_height: int) -> Iterator[Header]:
    blocks = map(stores.blocks.get, range(max(first_height, stores.blocks.first), end_height))
    return (block.header for block in blocks if block is not None)


def _count_block(early: EarlyStopping, header: Header) -> None:
    with suppress(TransientError):  # Redis is read only after a gap, and then again with the next block
        early.add(header)


def _announce_block(pulse: PulseMeter, server: LedgerServer, height: int) -> None:
    pulse.note_recorded(height)
    server.notify(height)


def _build_archive_source(
    chain: ServiceChain, stores: LedgerStores, models: ModelHistory, settings: LedgerSettings
) -> ArchiveSource:
    kafka = replace(settings.build_kafka("archive"), fetch_wait_s=0.01)  # a seek waits for the fetch that is under way
    topics = get_topic_names(chain.genesis)
    open_records = partial(KafkaTopic, kafka, topics.log)
    open_updates = partial(KafkaTopic, kafka, topics.updates, is_lossy=True) if settings.archive_payloads else None
    return ArchiveSource(chain.genesis, stores, models, open_records, open_updates, chain.proof)


def _post_issue(issues: HealthIssues, loop: EventLoop, cause: str | None) -> None:
    loop.scheduler.post(lambda: issues.update("the archive", cause))


def _report_ready(server: LedgerServer, archiver: Archiver | None, loop: EventLoop) -> None:
    server.set_serving(True)
    loop.metrics.set("flobc_ready", 1)
    if archiver is not None:
        archiver.start()


def _check_redis(redis: RedisClient, loop: EventLoop) -> None:
    loop.metrics.set("flobc_redis_up", 0)  # Redis's own statistics are read only after the start
    check_server(redis)
    loop.metrics.set("flobc_redis_up", 1)


def _watch_stores(
    disk_monitor: DiskUsageMonitor,
    redis: RedisClient,
    kafka: KafkaSettings,
    archive: ObjectStore | None,
    loop: EventLoop,
) -> None:
    """Poll Redis's statistics, and how full the disk, Redis, and the volumes of Kafka and the archive are."""
    RedisMonitor(loop.metrics).watch(redis, loop)

    with_short_timeouts = replace(kafka, connect_timeout_s=MEASURE_S, request_timeout_s=MEASURE_S)
    disk_monitor.watch(
        loop,
        lambda: [measure_redis(redis.get_info())],
        lambda: list_volumes(with_short_timeouts),
        partial(_measure_archive, archive),
    )


def _measure_archive(archive: ObjectStore | None) -> list[Usage]:
    if archive is None or archive.name.startswith(BUCKET):
        return []
    return [replace(measure_disk(Path(archive.name)), store="archive")]


class LedgerService:
    """Follows the log, and passes certified blocks to a ``Recorder``. Its methods run on the loop.

    Args:
        log: The chain's log. The caller closes it.
        stores: Receive the blocks and their states.
        models: Fetches and stores the steps and models of the blocks.
        pruner: Stores checkpoints, deletes old blocks, and finds a new start if the stores lose blocks.
        start: Where to start in the log. The stores must have all blocks up to there.
        loop: The service's event loop.
        annotations: Names and sites for messages.
        notices: Receives the notices about trainers after each block.
        pulse: Receives the state at the end of the log.
        on_certified: Called with the header of each block in the log.
        on_step_locked: Called with a live round's height and the digest of its step when a quorum has computed it
            (ROUND-14). So the step can travel while the seals do. A single ready is not enough, because its sender
            could then steer the ledger to itself and keep it waiting.
        on_recorded: Called with the height of each block when it is stored.
        on_caught_up: Called once, when all records that the log had at the start have been read.
        on_log_issue: Called with the reason why the log gives no next block, and with None when it has given one.
    """

    def __init__(
        self,
        log: Topic,
        stores: LedgerStores,
        models: ModelHistory,
        pruner: Pruner,
        start: StartPosition,
        loop: EventLoop,
        *,
        annotations: Annotations = NO_ANNOTATIONS,
        notices: CurrentNotices | None = None,
        pulse: PulseMeter | None = None,
        on_certified: Callable[[Header], None] = lambda _: None,
        on_step_locked: Callable[[int, bytes], None] = lambda _height, _step: None,
        on_recorded: Callable[[int], None] = lambda _: None,
        on_caught_up: Callable[[], None] = lambda: None,
        on_log_issue: Callable[[str | None], None] = lambda _: None,
    ) -> None:
        self._log = log
        self._log_id = log.topic_id
        self._pruner = pruner
        self._loop = loop
        self._on_certified = on_certified
        self._on_step_locked = on_step_locked
        self._on_caught_up = on_caught_up
        self._pulse = pulse or PulseMeter()

        self._start = start
        self._is_start_proved = False
        self._is_caught_up = False
        self._checkpoints = CheckpointKeeper(self._log_id)
        self._closed_state = encode(start.state.core)
        self._head_before_recovery: Header | None = None

        self._recorder = Recorder(
            stores,
            models,
            loop,
            on_recorded,
            on_behind=self._start_again,
            skip_to=pruner.skip_to,
            drop_old_blocks=pruner.make_room,
        )
        self._recorder.continue_after(start.state.height)
        self._chain_metrics = ChainMetrics(loop.metrics, start.state, annotations, notices)
        self._traces = LedgerTraces(loop.tracer)

        self._follower = LiveFollower(log, start.state, loop.scheduler, start.offset)
        self._follower.subscribe(
            on_record=self._on_record,
            on_refused=self._chain_metrics.on_refused,
            on_commit=self._on_commit,
            on_recovery=self._on_recovery,
            on_closed=self._on_closed,
        )

        self._floods = FloodMonitor(loop.metrics, loop.scheduler, lambda: self._follower.state, loop.problems)
        self._follower.subscribe(on_refused=lambda step: self._floods.note("log", step.record, step.broken))

        self._reader = TopicReader(
            log, loop.scheduler, self._on_log, loop.fail, self._get_log_pause_s, times_round_trips=True
        )
        loop.watchdog.watch("The reader of the log", self._reader.get_progress)
        self._monitor = LogMonitor(
            self._follower,
            loop.scheduler,
            self._reader.read_again,
            on_mismatch=MismatchReport(loop).restart,
            on_issue=on_log_issue,
        )

    def run(self, *, on_stop: Callable[[], None] = lambda: None) -> None:
        """Read the log and record its blocks until the loop stops.

        Args:
            on_stop: Releases blocked workers when the loop has ended.

        Raises:
            FlobcError: After an error that a retry cannot fix.
        """
        self._recorder.start()
        self._reader.start({0: self._start.offset}, self._on_ends)
        try:
            self._loop.run(on_stop=on_stop)
        finally:
            self._reader.stop(STOP_S)
            if self._monitor.has_mismatch:  # its newest checkpoints may follow from the wrong records
                with suppress(FlobcError):
                    self._pruner.roll_back(self._monitor.first_checked_offset)

    def _get_log_pause_s(self) -> float:
        return compute_log_pause_s(self._follower.state, self._reader.round_trip_s)

    def _start_again(self) -> None:
        """Read the log again from an earlier checkpoint, because the store has lost blocks."""

        def seek() -> Mapping[int, int]:
            start = self._pruner.find_start()
            ends = self._log.ends()
            self._loop.scheduler.post(lambda: self._reset(start, ends))
            return {0: start.offset}

        self._reader.rewind(seek)

    def _reset(self, start: StartPosition, ends: Mapping[int, int]) -> None:
        """Forget what was read, and continue from ``start``. ``ends`` has the log's end offset, by partition."""
        self._start = start
        self._is_start_proved = False
        self._checkpoints = CheckpointKeeper(self._log_id)
        self._closed_state = encode(start.state.core)

        self._follower.start_again(start.state, start.offset)
        self._follower.expect(ends)
        self._monitor.start_again()
        self._recorder.continue_after(start.state.height)

    def _on_ends(self, ends: Mapping[int, int]) -> None:
        self._follower.expect(ends)
        self._on_log([])  # if the log has no new record, the ledger has caught up already

    def _on_log(self, entries: list[Entry]) -> None:
        """Apply new entries of the log. At its end, check the start position and report readiness, once."""
        if self._is_caught_up:
            self._traces.take(self._follower.state, entries)
        self._monitor.take(entries)
        if not self._follower.caught_up:
            return

        self._pulse.add(self._follower.state)
        if not self._is_start_proved:
            self._start.require_proof(self._follower.state)
            self._is_start_proved = True
            if self._start.peer_checkpoint is not None:  # clients start to read from it
                self._submit_checkpoint(self._start.peer_checkpoint)

        if not self._is_caught_up:
            self._is_caught_up = True
            self._chain_metrics.start_counting()
            self._floods.start()
            self._on_caught_up()

    def _on_record(self, step: Step) -> None:
        self._checkpoints.take(step, self._follower.offset)
        if self._is_caught_up:
            self._announce_locked_step(step)
        self._chain_metrics.on_record(step)

    def _announce_locked_step(self, step: Step) -> None:
        """Call ``on_step_locked`` if a record has locked the closed round, and the round's result changes the model.

        A round is locked when a quorum of validators has sent a ready for the same result. ``step`` is the record's
        effect on the chain's state, while ``model_step`` is the digest of the round's change to the model.
        """
        round_before = step.before.closed
        round_after = step.after.closed
        was_unlocked = round_before is not None and round_before.locked is None
        if not was_unlocked or round_after is None or round_after.locked is None:
            return

        model_step = round_after.locked.result.model_step
        if model_step is not None:
            with within(self._traces.readys.get(round_after.height)):
                self._on_step_locked(round_after.height, model_step)

    def _on_recovery(self, state: ChainState) -> None:
        logger.warning("the log begins again with block %d, because Kafka has lost earlier records", state.height + 1)
        self._head_before_recovery = state.head.header

    def _on_closed(self, state: ChainState) -> None:
        """Encode the core state now: the closed round's block commits to it, and later records change it."""
        self._closed_state = encode(state.core)

    def _on_commit(self, state: ChainState) -> None:
        """Log a newly certified block, and pass it to the recorder with the state to which it commits."""
        block = state.head
        self._on_certified(block.header)
        span = self._traces.start_record(block) if self._is_caught_up else NO_SPAN
        update_traces = list_trace_ids(self._traces.updates.list_accepted(block))
        extra = {"height": state.height, "trace": span.trace, "linked_trace_ids": update_traces}
        logger.info("block %d is certified, head %s", state.height, state.head_digest.hex()[:SHOWN_DIGITS], extra=extra)

        on_recorded = partial(self._finish_block, self._checkpoints.newest, span)
        parent = self._head_before_recovery if self._begins_new_log(state.height) else None
        with within(span.trace):
            self._recorder.add(block, self._closed_state, on_recorded, parent)

    def _begins_new_log(self, height: int) -> bool:
        """Return whether the block at this height is the first one after Kafka lost the log (CHAIN-21)."""
        return self._head_before_recovery is not None and self._head_before_recovery.height + 1 == height

    def _finish_block(self, checkpoint: Checkpoint | None, span: Span) -> None:
        """Store a block's checkpoint if one is due. The store now has every block up to this one."""
        span.end()
        if checkpoint is None:
            return

        # If the store begins with the first block of a new log, readers need its checkpoint.
        if self._begins_new_log(checkpoint.height) or self._pruner.wants(checkpoint.height):
            self._submit_checkpoint(checkpoint)

    def _submit_checkpoint(self, checkpoint: Checkpoint) -> None:
        def store() -> None:
            try:
                self._pruner.take(checkpoint)
            except FlobcError as error:
                logger.warning("Old blocks are not deleted yet: %s", error)

        self._loop.scheduler.submit("history", store, duration_ms=0, done=lambda _: None)
