"""The trainer service: one or several trainers that follow the chain and publish signed updates.

Theory of operation:
- *In*: certified blocks and steps from ledgers (gRPC). Certificates and digests are checked, so ledgers need no trust.
- *State*: its part of the newest state, and the model. On disk: a recent model, and per trainer its last signed
  header, the residual of its last update, and a spool of updates that the chain may still use.
- *Out*: signed updates, and requests to join, leave and return, to the updates topic (Kafka).
- *Why it is safe*: an update is on disk before it is sent. After a crash, the same bytes are sent again, and validators
  ignore duplicates. So a trainer never signs two different updates with the same base and number (ROUND-2). If its disk
  is lost, it first reads its last header back from the topic.
"""

import contextlib
import logging
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial

from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.memory_stores import MemoryModels
from flobc.errors import FlobcError, LogLostError, NotFoundError
from flobc.host.process_memory import FLOAT32_BYTES, keep_freed_models
from flobc.learning.learners.port import Workload
from flobc.learning.task_api.task import Vector
from flobc.node.batched_training import BatchedTraining
from flobc.node.chain_followers import Environment
from flobc.node.light_follower import LightFollower
from flobc.node.model_download import ModelUpdater
from flobc.node.payload_transfer import build_records
from flobc.node.peer_fetching import FetchedModels
from flobc.node.retention import compute_updates_window_s
from flobc.node.seeds import Durations
from flobc.node.trainer import TrainerContext, TrainerNode, TrainerSpec, WrapTrainer
from flobc.node.update_sender import UpdateSender, Upload
from flobc.node.warm_up import warm_up_trainer
from flobc.numerics.spare_arrays import keep_spare_arrays
from flobc.ports.ledger_client import read_certified_headers
from flobc.ports.stores import Payload
from flobc.ports.telemetry import NO_SPAN, Span, mark, within
from flobc.ports.topics import Topic
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.messages import Join, MaskingKey, Presence, Status, UpdateHeader, compute_update_id, decode_record
from flobc.protocol.roles.duty_types import Train
from flobc.protocol.sync_schemes import is_base_allowed
from flobc.runtime.chain_metrics import StopHeight, build_fetch_counter, describe_rounds, note_height
from flobc.runtime.disk_usage import DiskUsageMonitor
from flobc.runtime.early_stopping import EarlyStopping
from flobc.runtime.event_loop import EventLoop, open_updates
from flobc.runtime.participation_monitor import ParticipationMonitor
from flobc.runtime.settings import TrainerSettings, split_addresses
from flobc.runtime.study_guard import ServiceChain, load_chain
from flobc_trainer.monitors import TrainerMonitors, start_monitors
from flobc_trainer.task_setup import (
    KEPT_MODELS,
    add_training_threads,
    build_batching,
    build_trainer_context,
    load_trainers,
)
from flobc_trainer.update_spool import (
    SavedModelFiles,
    StoredTrainer,
    TrainerStorage,
    claim_keys,
    open_trainer,
    restore_last_headers,
)

THREAD_STOP_S = 1.0
"""How long a stopping trainer waits for its sender and its follower."""
WRITER_STOP_S = 1.5
"""How long a stopping trainer waits for Kafka to acknowledge its updates. The spool keeps them in any case."""
LEAVE_S = 2.0
"""How long a stopping trainer waits for Kafka to acknowledge that it leaves."""
RETRY_MS = 2_000
TOPIC_WATCH_MS = 10_000
REJOIN_MS = 5_000
"""A request to join is sent again with each block, and without one after this time. Validators keep none on disk."""
SPOOL_S = 0.004
"""About the time to store a small update durably. The trainers of a process store theirs one after the other."""
LONGEST_LINGER_S = 0.5

SHORTEST_REPEAT_S = 30.0
"""Updates are sent again if no new block has arrived for at least this long. Sending one update may take long."""

logger = logging.getLogger(__name__)


def run_trainer(settings: TrainerSettings, loop: EventLoop, wrap: WrapTrainer | None = None) -> None:
    """Load one or several trainers, connect them to the ledgers and to Kafka, and let them train.

    When a signal or an error stops the loop, the trainers tell the validators that they leave, the newest model is
    saved, and the connections are closed.

    Args:
        settings: Where to find the chain, the keys, the data, Kafka and the ledgers.
        loop: The service's event loop. If it stops while the service waits for Kafka, no trainer starts.
        wrap: For experiments only: a function that replaces each honest trainer, for example by an attacker.

    Raises:
        FlobcError: After an error that a retry cannot fix.
    """
    # Load the chain, and the trainers' keys, task and data.
    chain = load_chain(settings)
    genesis = chain.genesis
    loop.metrics.set("flobc_ready", 0)
    trainer_setup = load_trainers(chain, settings, loop.metrics)
    _tune_allocator_and_warm_up(genesis)

    with contextlib.ExitStack() as cleanup:
        DiskUsageMonitor(loop.metrics, settings.data).watch(loop)

        # Connect to the ledgers, from which blocks and models come.
        ledger = LedgerClient(split_addresses(settings.ledgers), settings.build_tls(), reports=loop.connections)
        cleanup.callback(ledger.close)
        saved_model = SavedModelFiles(settings.data / "model")
        model_updater = ModelUpdater(genesis, ledger, saved_model, on_fetch=build_fetch_counter(loop.metrics))
        cleanup.callback(model_updater.save)
        keys = list_keys_to_follow(chain, trainer_setup.specs)
        read_headers = partial(read_certified_headers, genesis, ledger)
        early = EarlyStopping(genesis, loop.metrics, settings.patience, settings.monitor, read_headers=read_headers)
        follower = LightFollower(
            genesis, ledger, loop.scheduler, keys, on_next_step=model_updater.prefetch_step, on_header=early.add
        )

        # Connect to Kafka, to which the updates go.
        updates_topic = _open_updates_topic(settings, genesis, loop, num_trainers=len(trainer_setup.specs))
        if updates_topic is None:
            return  # the loop was stopped while the service waited for Kafka
        cleanup.callback(updates_topic.close, WRITER_STOP_S)

        # Restore what the trainers signed before this start.
        trainers = _restore_trainers(settings, get_chain_id(genesis), trainer_setup.specs, updates_topic, loop)
        if trainers is None:
            return  # the loop was stopped while the service waited for Kafka

        # Build what all trainers share: the monitors, the engine that trains, and the host that drives them.
        monitors = start_monitors(trainer_setup, settings, ledger, loop)
        kept_models = KEPT_MODELS if len(trainers) > 1 else 1  # a single trainer's training starts at once
        models = build_model_store(model_updater, follower, loop, monitors.on_fetch, kept_models)
        context = build_trainer_context(trainer_setup.workload, genesis, models, settings)
        model_updater.on_step = context.engine.models.place_by_step
        batching = build_batching(context.engine, trainer_setup.specs, loop)
        add_training_threads(loop, len(trainer_setup.specs))
        pace = _build_pace(chain, settings, early, loop)
        host = TrainerHost(
            chain,
            trainer_setup.workload,
            context,
            updates_topic,
            follower,
            loop,
            pace=pace,
            monitors=monitors,
            batching=batching,
        )

        # Train until the loop stops.
        for spec, storage in trainers:
            cleanup.callback(storage.close)
            host.add_trainer(spec if wrap is None else wrap(spec, context), storage)
        host.run()


def _tune_allocator_and_warm_up(genesis: Genesis) -> None:
    """Tune the memory allocator for the model's size, and warm up the code that a trainer runs in each round.

    This happens before the trainers join the chain, because from then on the rounds wait for them.
    """
    keep_freed_models(model_bytes=FLOAT32_BYTES * genesis.model.size)
    keep_spare_arrays()
    warm_up_trainer(genesis)


def _open_updates_topic(
    settings: TrainerSettings, genesis: Genesis, loop: EventLoop, *, num_trainers: int
) -> Topic | None:
    """Wait for Kafka and return the updates topic, or None if the loop stops first."""
    kafka_settings = settings.build_kafka(f"trainer-{settings.index}")
    kafka_settings = replace(kafka_settings, linger_s=compute_linger_s(num_trainers))
    return open_updates(kafka_settings, genesis, loop, keep_updates=settings.keep_updates)


def _restore_trainers(
    settings: TrainerSettings, chain_id: bytes, specs: Sequence[TrainerSpec], updates_topic: Topic, loop: EventLoop
) -> list[StoredTrainer] | None:
    """Open each trainer's stores on disk, and read its last signed header back from Kafka if the disk has lost it.

    No trainer may sign an update before it knows which one it signed last (ROUND-2).

    Returns:
        The trainers with their stores, or None if the loop was stopped while this waited for Kafka.
    """
    trainers = [open_trainer(settings, chain_id, spec) for spec in specs]
    header_stores_of_used_keys = claim_keys(settings, trainers)
    is_restored = restore_last_headers(header_stores_of_used_keys, chain_id, updates_topic, loop)
    return trainers if is_restored else None


def _build_pace(chain: ServiceChain, settings: TrainerSettings, early: EarlyStopping, loop: EventLoop) -> Pace:
    return Pace(
        stop_height=StopHeight(loop.metrics, chain.limit_rounds(settings.rounds), early),
        min_interval_ms=settings.min_interval_ms,
        keeps_updates=settings.keep_updates,
    )


def compute_linger_s(num_trainers: int) -> float:
    """Return how long an update waits for those of the other trainers of its process, to share a request to Kafka."""
    return min(SPOOL_S * (num_trainers - 1), LONGEST_LINGER_S)


def list_keys_to_follow(chain: ServiceChain, specs: Sequence[TrainerSpec]) -> list[bytes]:
    """Return the public keys whose entries in the chain's state this process must download (CHAIN-47).

    These are the keys of its trainers and of their invitations. An empty list makes the follower download the whole
    state.
    """
    if chain.study is not None:
        # A site needs the whole state, to check that no trainer from outside the study takes part.
        return []

    invite_keys = set()
    for spec in specs:
        if spec.join is not None and spec.join.invitation is not None:
            invite_keys.add(spec.join.invitation.invite_key)
    return [spec.identity.public_key for spec in specs] + list(invite_keys)


def build_model_store(
    updater: ModelUpdater,
    follower: LightFollower,
    loop: EventLoop,
    on_fetch: Callable[[bool], None],
    kept_models: int = KEPT_MODELS,
) -> FetchedModels:
    """Return a model store that downloads the model of the follower's newest block when it is first needed.

    The store does not download older models, because the ledgers may no longer have them. ``on_fetch`` is called with
    False when a download starts, and with True when the model has arrived. The newest ``kept_models`` stay in memory.
    """

    def fetch(digest: bytes) -> Vector | None:
        head = follower.state.head.header
        return updater.get(head) if head.model == digest else None

    def is_newest(digest: bytes) -> bool:
        return digest == follower.state.head.header.model

    return FetchedModels(MemoryModels(kept_models), fetch, loop.stopping, is_wanted=is_newest, on_fetch=on_fetch)


@dataclass(frozen=True)
class Pace:
    """When the trainers of a process work and send.

    Attributes:
        stop_height: The height from which they no longer train.
        min_interval_ms: The shortest time between the starts of two rounds.
        keeps_updates: Whether Kafka keeps all updates, and so each copy of one.
    """

    stop_height: StopHeight
    min_interval_ms: int = 0
    keeps_updates: bool = False


class TrainerHost:
    """The trainer service: runs all trainers of one process, which share a follower, a sender and the loop.

    The methods run on the loop.

    Args:
        chain: The chain. If it is a study's, the trainers work only within the study's consents.
        workload: What the trainers learn.
        context: The engine, seed and privacy budget of all trainers.
        updates: The topic to which updates and requests are sent. The caller closes it.
        follower: Follows a ledger. ``run`` starts and stops it.
        loop: The service's event loop.
        pace: When to start rounds, and when to stop.
        monitors: Report trainers that do not take part.
        batching: Computes the trainings of all trainers together. By default, each training is a separate job.
    """

    def __init__(
        self,
        chain: ServiceChain,
        workload: Workload,
        context: TrainerContext,
        updates: Topic,
        follower: LightFollower,
        loop: EventLoop,
        *,
        pace: Pace,
        monitors: TrainerMonitors,
        batching: BatchedTraining | None = None,
    ) -> None:
        self._chain = chain
        self._workload = workload
        self._context = context
        self._updates = updates
        self._follower = follower
        self._loop = loop
        self._pace = pace
        self._monitors = monitors
        self._batching = batching

        self._is_script_ending = False

        self._has_kafka_failed = False
        self._sender = UpdateSender(updates, loop.scheduler, self._on_kafka_failure)
        # A second sender, because a Presence must not wait behind a large update on a slow link.
        self._presence_sender = UpdateSender(updates, loop.scheduler, self._on_kafka_failure)
        self._last_presence: Upload | None = None

        self._trainers: list[HostedTrainer] = []
        self._just_trained: list[HostedTrainer] = []  # those whose training has ended since the last step
        self._stepped_state: ChainState | None = None
        self._has_started = False
        self._entered_height = -1
        self._next_round_ms = 0

    def add_trainer(self, spec: TrainerSpec, storage: TrainerStorage) -> None:
        """Add a trainer, which continues from what it stored before a restart. Call this before ``run``."""
        state = self._follower.state
        spooled = storage.list_spooled(state.chain)
        trainer = HostedTrainer(
            spec=storage.restore(spec, spooled),
            storage=storage,
            context=self._context,
            follower=self._follower,
            sender=self._sender,
            loop=self._loop,
            participation=self._monitors.add_trainer(spec, state),
            batching=self._batching,
            on_trained=self._just_trained.append,
        )
        self._trainers.append(trainer)

        # It is unknown which updates in the spool reached Kafka before the restart, so all are sent again.
        # Validators ignore duplicates.
        for payload in spooled:
            trainer.store_and_send(payload)

    def run(self) -> None:
        """Follow the chain and let the trainers work until the loop stops.

        Raises:
            FlobcError: After an error that a retry cannot fix.
        """
        describe_rounds(self._loop.metrics, self._follower.state)
        self._loop.metrics.set("flobc_min_interval_seconds", self._pace.min_interval_ms / 1000)
        if self._pace.min_interval_ms:
            logger.info("starting at most one round in %d ms", self._pace.min_interval_ms)

        self._sender.start()
        self._presence_sender.start()
        self._follower.start(on_block=self._on_block, on_publish=self._send_request)

        self._watch_topic()
        self._repeat_updates()

        try:
            self._loop.run(step=self._step, on_stop=self._on_stop)
        finally:
            self._sender.stop(THREAD_STOP_S)
            self._presence_sender.stop(0)
            self._follower.stop(THREAD_STOP_S)

    def _step(self) -> None:
        """Start what the trainers have to do. The loop calls this after every event."""
        if not self._follower.caught_up:  # updates of an old model would come too late
            return
        self._loop.metrics.set("flobc_ready", 1)

        state = self._follower.state
        if self._pace.stop_height.is_reached(state.height):
            self._stop_trainings()
            self._end_script(state.head.header.model)
            return
        if not self._enter_round(state.height) or not self._chain.allows_work(state, self._loop.fail):
            return

        # While the state stays the same, only a trainer whose training has ended has something new to do.
        trainers_to_step = self._just_trained.copy() if state is self._stepped_state else self._trainers
        self._just_trained.clear()
        self._stepped_state = state
        for trainer in trainers_to_step:
            if not self._has_started:
                # Before a restart, the trainer may have left during this round. No block would show that yet.
                trainer.announce(Status.PRESENT)
            trainer.step()
        self._has_started = True

        if all(trainer.has_finished for trainer in self._trainers):
            self._loop.metrics.set("flobc_finished", 1)

        # The batch starts after all trainers have stepped, so that it contains the trainings of all of them.
        if self._batching is not None:
            self._batching.start()

    def _enter_round(self, height: int) -> bool:
        """Return whether the trainers may now train from the block at ``height``.

        With a minimum interval between rounds, they start on a new block only when that interval has passed since they
        started on the previous one. The next interval then begins.
        """
        interval_ms = self._pace.min_interval_ms
        if interval_ms == 0 or height == self._entered_height:
            return True

        scheduler = self._loop.scheduler
        if scheduler.now_ms < self._next_round_ms:
            return False

        self._entered_height = height
        self._next_round_ms = scheduler.now_ms + interval_ms
        scheduler.call_later(interval_ms, lambda: None)  # an empty event, which makes the loop call ``_step`` again
        return True

    def _stop_trainings(self) -> None:
        for trainer in self._trainers:
            trainer.stop_training()

    def _end_script(self, last_model: bytes) -> None:
        """Give the last model to the user's training script, so that the script can run to its end.

        This happens only once, and only if the trainers have started their own loops. ``last_model`` is the
        model's digest.
        """
        if self._workload.is_repeatable or not self._has_started or self._is_script_ending:
            return
        self._is_script_ending = True

        def finish() -> None:
            with contextlib.suppress(NotFoundError):  # the service is stopping, or others have continued the chain
                self._workload.finish(lambda: self._context.engine.models.get(last_model))

        self._loop.scheduler.submit("train", finish, duration_ms=0, done=lambda _: None)

    def _on_block(self, state: ChainState) -> None:
        note_height(self._loop.metrics, state.height)
        describe_rounds(self._loop.metrics, state)

        self._monitors.on_block(state)
        for trainer in self._trainers:
            trainer.on_block(state)

    def _send_request(self, record: bytes) -> None:
        """Send a trainer's record to the updates topic, because trainers may not write to the log."""
        request = decode_record(record)
        if isinstance(request, Presence):
            logger.info("telling the validators its status: %s", request.status.name.lower())
            self._last_presence = Upload(request.trainer, [record])
            self._presence_sender.send(self._last_presence, lambda _: None)  # the next block shows if it was lost
        elif isinstance(request, Join | MaskingKey):
            trainer = next(hosted for hosted in self._trainers if hosted.key == request.sender)
            trainer.send_request(record, request, self._follower.state.height)

    def _watch_topic(self) -> None:
        """While the chain makes no progress, check that Kafka still has the updates topic.

        If Kafka was lost, the service starts again, and then sends the updates in its spool to the new topic.
        """
        last_height = -1

        def check() -> None:
            nonlocal last_height
            is_stalled = last_height == self._follower.state.height
            last_height = self._follower.state.height
            if not is_stalled:
                return

            try:
                self._updates.require_unchanged()
            except LogLostError as error:
                self._loop.fail(error)
            except FlobcError as error:
                logger.debug("cannot check the updates topic: %s", error)

        self._loop.repeat(check, TOPIC_WATCH_MS)

    def _repeat_updates(self) -> None:
        """Send updates again while the chain makes no progress, because Kafka may have lost or deleted them.

        A round needs most trainers, so it would otherwise wait for these updates indefinitely (SYNC-30). If Kafka keeps
        all copies, the pauses double, so that a long stall does not fill its disk.
        """
        sync = self._follower.state.params.sync
        window_s = compute_updates_window_s(sync)
        keeps_all_copies = self._pace.keeps_updates or window_s is None

        wanted_period_s = sync.round_timeout_ms / 1000 if window_s is None else window_s / 2
        period_ms = int(1000 * max(SHORTEST_REPEAT_S, wanted_period_s))

        def repeat(last_height: int, num_stalled_periods: int) -> None:
            height = self._follower.state.height
            is_stalled = height == last_height and not self._pace.stop_height.is_reached(height)
            num_periods = num_stalled_periods + 1 if is_stalled else 0

            is_power_of_two = num_periods.bit_count() == 1  # sending only then doubles the pauses
            if is_stalled and (is_power_of_two or not keeps_all_copies):
                for trainer in self._trainers:
                    trainer.send_again()

            self._loop.scheduler.call_later(period_ms, lambda: repeat(height, num_periods))

        repeat(last_height=-1, num_stalled_periods=0)  # no block has this height, so this only starts the timer

    def _on_stop(self) -> None:
        """End trainings and scripts, and leave the chain. The loop calls this before it waits for its workers."""
        self._stop_trainings()
        self._workload.close()
        self._leave()

    def _on_kafka_failure(self, error: FlobcError) -> None:
        self._has_kafka_failed = True
        self._loop.fail(error)

    def _leave(self) -> None:
        """Tell the validators not to wait for these trainers, unless the chain is finished or Kafka ends the service.

        A trainer that has left is not due. So an error of Kafka's choosing must not make it sign a leave (SYNC-26).
        """
        is_over = self._pace.stop_height.is_reached(self._follower.state.height)
        if not self._has_started or is_over or self._has_kafka_failed or isinstance(self._loop.failure, LogLostError):
            return

        for trainer in self._trainers:
            trainer.announce(Status.FAILED if self._loop.has_failed else Status.STOPPED)

        if self._last_presence is not None and not self._last_presence.finished.wait(LEAVE_S):
            logger.warning("Kafka did not acknowledge that this trainer leaves, so a round may wait until its deadline")


class HostedTrainer:
    """One trainer of a ``TrainerHost``. It connects a ``TrainerNode`` with its stores and the updates topic.

    The methods run on the loop.

    Args:
        spec: The trainer, with the headers that it signed before a restart.
        storage: Its spool and its last signed header.
        context: What it shares with the other trainers of the process.
        follower: Gives the chain's state.
        sender: Sends its updates, and its requests to join.
        loop: The service's event loop.
        participation: Learns how far each update gets, and reports why none reaches a block.
        batching: Computes its trainings together with those of other trainers, unless it is None.
        on_trained: Called with this trainer when a training ends, because it then needs a ``step``.

    Attributes:
        key: The trainer's public key.
    """

    def __init__(
        self,
        spec: TrainerSpec,
        storage: TrainerStorage,
        context: TrainerContext,
        follower: LightFollower,
        sender: UpdateSender,
        loop: EventLoop,
        *,
        participation: ParticipationMonitor,
        batching: BatchedTraining | None,
        on_trained: Callable[[HostedTrainer], None],
    ) -> None:
        self.key = spec.identity.public_key
        self._storage = storage
        self._follower = follower
        self._sender = sender
        self._loop = loop
        self._participation = participation
        self._uploads: dict[UpdateHeader, Upload] = {}
        self._training_span: Span = NO_SPAN

        # Create the counters at 0, because Prometheus's rate would miss the first increase of a new counter.
        for reason in ("abandoned", "too_stale"):
            loop.metrics.add("flobc_updates_late_total", 0, reason=reason)

        self._node = TrainerNode(
            Environment(follower, loop.scheduler, Durations(context.seed)),
            context,
            spec,
            self._publish,
            add_training=None if batching is None else batching.add,
            trace_training=self._trace_training,
            on_trained=partial(on_trained, self),
            on_stop=lambda: self._training_span.end(stopped=True),
            on_abandoned=partial(self._count_late, "abandoned"),
            on_clipped=lambda count: loop.metrics.add("flobc_clipped_values_total", count),
        )

    @property
    def has_finished(self) -> bool:
        """Whether the trainer's script has reached its end."""
        return self._node.has_finished

    def step(self) -> None:
        """Start what the trainer has to do, and record why if it cannot train."""
        self._node.step()

        if self._node.has_finished:
            self._storage.mark_finished()  # on disk, because no block records that the last trainer has left
        elif self._node.has_diverged:
            self._participation.on_useless_training()
        elif self._node.has_spent_budget:
            self._participation.on_spent_budget()

    def stop_training(self) -> None:
        """Stop the running training after its current step, if there is one."""
        self._node.stop_training()

    def on_block(self, state: ChainState) -> None:
        """Check whether the trainer takes part in the chain. Stop, cancel and delete work that is too old."""
        self._node.stop_if_useless()  # a minimum interval between rounds may delay the next ``step``
        if not self._node.has_finished:
            self._participation.on_block(state)

        for header, upload in self._uploads.items():
            if not self._may_be_decided(header):
                upload.cancel()

        spool = self._storage.spool
        expired_headers = [header for header in spool.list_headers() if not self._may_be_decided(header)]
        spool.drop([compute_update_id(header) for header in expired_headers])

        # An expired update was late if it never reached the log. The trainer's entry in the chain's state shows this,
        # because it counts the trainer's updates up to the newest one in the log (PRIV-16).
        entry = state.core.trainers.get(self.key)
        for header in expired_headers:
            if entry is not None and entry.updates < header.updates and entry.last_used_base < header.base_height:
                self._count_late("too_stale", header.base_height)

    def announce(self, status: Status) -> None:
        """Tell the validators that the trainer leaves or is present. If it leaves, unsent updates stay in the spool."""
        if status.has_left:
            for upload in self._uploads.values():
                upload.cancel()
        self._node.announce(status)

    def send_request(self, record: bytes, request: Join | MaskingKey, height: int) -> None:
        """Publish a request to join or a masking key, and repeat it until a new block arrives.

        Args:
            record: The signed and encoded request.
            request: The same request, decoded.
            height: The height of the newest block when the trainer made the request.
        """
        state = self._follower.state
        if state.height != height:
            return  # the trainer asks again if the new block does not grant it

        if isinstance(request, Join):
            if not self._participation.on_join(state, request):
                return
            logger.info("asked to join")

        def repeat_later(_is_sent: bool) -> None:
            self._loop.scheduler.call_later(REJOIN_MS, lambda: self.send_request(record, request, height))

        self._sender.send(Upload(self.key, [record]), repeat_later)

    def send_again(self) -> None:
        """Send the updates in the spool that may still be decided, except those that are being sent."""
        spool = self._storage.spool
        for header in spool.list_headers():
            is_own = self._storage.is_own(header, self._follower.state.chain)
            is_being_sent = header in self._uploads
            if is_being_sent or not is_own or not self._may_be_decided(header):
                continue

            payload = spool.get(compute_update_id(header))
            if payload is not None:
                self.store_and_send(payload)

    def store_and_send(self, payload: Payload, trace: str = "") -> None:
        """Store an update and send it. If the disk is full, try again while the update may be decided.

        Updates from the spool take this way too, because the header of the newest one may not be stored yet.

        Args:
            payload: The signed update.
            trace: The trace of the update's training, or "" after a restart.
        """

        def finish(is_stored: bool) -> None:
            if is_stored:
                self._send(payload, trace)
            elif self._may_be_decided(payload.header):
                self._loop.scheduler.call_later(RETRY_MS, lambda: self.store_and_send(payload, trace))

        self._loop.scheduler.submit("spool", lambda: self._storage.store(payload), duration_ms=0, done=finish)

    @contextlib.contextmanager
    def _trace_training(self, duty: Train) -> Iterator[None]:
        """Start the trace of an update, and run the ``with`` block within it."""
        self._training_span.end(error="given up")  # this has no effect if the last training was published or stopped
        self._training_span = self._loop.tracer.start("train", base_height=duty.base_height, k=duty.k)
        with within(self._training_span.trace):
            yield

    def _publish(self, payload: Payload) -> None:
        self._participation.on_trained()
        self._training_span.end(update=compute_update_id(payload.header).hex(), trainer=self.key.hex())
        self.store_and_send(payload, self._training_span.trace)

    def _send(self, payload: Payload, trace: str) -> None:
        """Send a stored update to Kafka, and retry for as long as a block can still use it.

        ``trace`` is the trace of the update's training, in which the sending is recorded as a span.
        """
        header = payload.header
        update_id = compute_update_id(header).hex()
        span = self._loop.tracer.start("publish", trace, update=update_id, trainer=self.key.hex())
        upload = Upload(self.key, build_records(payload), span.trace)
        self._uploads[header] = upload

        def finish(is_sent: bool) -> None:
            if not is_sent and self._may_be_decided(header):
                logger.warning("Kafka did not acknowledge an update from base %d; continuing it", header.base_height)
                self._loop.scheduler.call_later(RETRY_MS, lambda: self._sender.send(upload, finish))
                return

            if is_sent:
                span.end()
                self._on_published(header.base_height, update_id, span.trace)
            else:
                span.end(error="not taken")
                logger.warning("gave up sending an update from base %d, because it is too old now", header.base_height)
            self._uploads.pop(header, None)

        self._sender.send(upload, finish)

    def _on_published(self, base_height: int, update: str, trace: str) -> None:
        self._participation.on_published(base_height)
        mark("published", base_height + 1)
        self._loop.metrics.add("flobc_updates_published_total")
        logger.info("published an update from base %d", base_height, extra={"trace": trace, "update": update})

    def _count_late(self, reason: str, base_height: int) -> None:
        self._loop.metrics.add("flobc_updates_late_total", reason=reason)
        logger.info("an update from base %d is too late for any block (%s)", base_height, reason)

    def _may_be_decided(self, header: UpdateHeader) -> bool:
        """Return whether a block can still use an update. Its base may be newer than a lagging follower's state."""
        state = self._follower.state
        return header.base_height > state.height or is_base_allowed(state.params.sync, header.base_height, state.height)
