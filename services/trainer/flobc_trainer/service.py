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

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial

from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.memory_stores import MemoryModels
from flobc.errors import FlobcError, LogLostError, NotFoundError
from flobc.host.process_memory import keep_freed_models
from flobc.learning.task_api.capabilities import ProcessTask, has_capability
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
from flobc.ports.stores import Payload
from flobc.ports.telemetry import NO_SPAN, Span, mark, within
from flobc.ports.topics import Topic
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.messages import Join, MaskingKey, Presence, Status, UpdateHeader, compute_update_id, decode_record
from flobc.protocol.roles.duty_types import Train
from flobc.protocol.sync_schemes import is_base_allowed
from flobc.runtime.chain_metrics import StopHeight, count_fetched, describe_rounds, note_height
from flobc.runtime.disk_usage import lock_data_directory
from flobc.runtime.event_loop import EventLoop, open_updates
from flobc.runtime.participation_monitor import Participation
from flobc.runtime.settings import TrainerSettings, split_addresses
from flobc.runtime.study_guard import ServiceChain, load_chain
from flobc_trainer.monitors import TrainerMonitors, start_monitors
from flobc_trainer.task_setup import KEPT_MODELS, build_batching, build_engine, build_trainer_context, load_trainers
from flobc_trainer.update_spool import SavedModelFiles, TrainerStorage, list_used_keys, open_trainer, recall_headers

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


def run_trainer(settings: TrainerSettings, loop: EventLoop, wrap: WrapTrainer = lambda spec, _: spec) -> None:
    """Run one or several trainers until the loop stops.

    Args:
        settings: Where to find the chain, the keys, the data, Kafka and the ledgers.
        loop: The service's event loop. If it stops while the service waits for Kafka, no trainer starts.
        wrap: Replaces an honest trainer. Only experiments give it.

    Raises:
        FlobcError: After an error that a retry cannot fix.
    """
    chain = load_chain(settings)
    genesis = chain.genesis
    loop.metrics.set("flobc_ready", 0)
    loaded = load_trainers(chain, settings, loop.metrics)

    keep_freed_models(4 * genesis.model.size)
    warm_up_trainer(genesis)  # before it joins, because rounds wait for it from then on

    with contextlib.ExitStack() as stack:
        stack.enter_context(lock_data_directory(settings.data, loop))

        # Blocks and models come from the ledgers.
        ledger = LedgerClient(split_addresses(settings.ledgers), settings.build_tls())
        stack.callback(ledger.close)
        follower = LightFollower(genesis, ledger, loop.scheduler, list_followed(chain, loaded.specs))
        saved_model = SavedModelFiles(settings.data / "model")
        updater = ModelUpdater(genesis, ledger, saved_model, on_fetch=count_fetched(loop.metrics))
        stack.callback(updater.save)

        # Updates go to Kafka.
        kafka = settings.build_kafka(f"trainer-{settings.index}")
        kafka = replace(kafka, linger_s=compute_linger_s(len(loaded.specs)))
        updates = open_updates(kafka, genesis, loop, keep_updates=settings.keep_updates)
        if updates is None:
            return
        stack.callback(updates.close, WRITER_STOP_S)

        # No trainer may sign an update before it knows which one it signed last (ROUND-2).
        trainers = [open_trainer(settings, follower.state.chain, spec) for spec in loaded.specs]
        if not recall_headers(list_used_keys(settings, trainers), follower.state.chain, updates, loop):
            return

        monitors = start_monitors(loaded, settings, ledger, loop)
        engine = build_engine(loaded.task, genesis, follow_models(updater, follower, loop, monitors.on_fetch))
        context = build_trainer_context(engine, settings)
        batching = build_batching(engine, loaded.specs, loop)
        pace = Pace(
            StopHeight(loop.metrics, chain.limit_rounds(settings.rounds)),
            min_interval_ms=settings.min_interval_ms,
            repeats_updates=not settings.keep_updates,
        )

        host = TrainerHost(chain, context, updates, follower, loop, pace=pace, monitors=monitors, batching=batching)
        for trainer in trainers:
            host.add_trainer(wrap(trainer.spec, context), trainer.storage)
        host.run()


def compute_linger_s(trainers: int) -> float:
    """Return how long an update waits for those of the other trainers of its process, to share a request to Kafka."""
    return min(SPOOL_S * (trainers - 1), LONGEST_LINGER_S)


def list_followed(chain: ServiceChain, specs: Sequence[TrainerSpec]) -> list[bytes]:
    """Return the keys whose part of the state this process needs, or an empty list for the whole state (CHAIN-47)."""
    if chain.study is not None:  # each site checks that no stranger trains
        return []

    invite_keys = set()
    for spec in specs:
        if spec.join is not None and spec.join.invitation is not None:
            invite_keys.add(spec.join.invitation.invite_key)
    return [spec.identity.public_key for spec in specs] + list(invite_keys)


def follow_models(
    updater: ModelUpdater, follower: LightFollower, loop: EventLoop, on_fetch: Callable[[bool], None]
) -> FetchedModels:
    """Return a store that fetches the model of the follower's newest block. Older ones may no longer exist."""

    def fetch(digest: bytes) -> Vector | None:
        head = follower.state.head.header
        return updater.get(head) if head.model == digest else None

    def is_newest(digest: bytes) -> bool:
        return digest == follower.state.head.header.model

    return FetchedModels(MemoryModels(KEPT_MODELS), fetch, loop.stopping, is_wanted=is_newest, on_fetch=on_fetch)


@dataclass(frozen=True)
class Pace:
    """When the trainers of a process work and send.

    Attributes:
        stop_height: The height from which they no longer train.
        min_interval_ms: The shortest time between the starts of two rounds.
        repeats_updates: Whether to send updates again while the chain makes no progress, because Kafka deletes them.
    """

    stop_height: StopHeight
    min_interval_ms: int = 0
    repeats_updates: bool = False


class TrainerHost:
    """Runs the trainers of one process, which share a follower, a sender and the loop. The methods run on the loop.

    Args:
        chain: The chain. If it is a study's, the trainers work only within the study's consents.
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
        self._context = context
        self._updates = updates
        self._follower = follower
        self._loop = loop
        self._pace = pace
        self._monitors = monitors
        self._batching = batching

        task = context.engine.task
        self._script = task if has_capability(task, ProcessTask) else None
        self._is_script_ending = False

        self._sender = UpdateSender(updates, loop.scheduler, loop.fail)
        # A second sender, because a Presence must not wait behind a large update on a slow link.
        self._presence_sender = UpdateSender(updates, loop.scheduler, loop.fail)
        self._last_presence: Upload | None = None

        self._services: list[TrainerService] = []
        self._trained: list[TrainerService] = []  # those whose training has ended since the last step
        self._stepped_state: ChainState | None = None
        self._has_started = False
        self._base_height = -1
        self._next_round_ms = 0

    def add_trainer(self, spec: TrainerSpec, storage: TrainerStorage) -> None:
        """Add a trainer, which continues from what it stored before a restart. Call this before ``run``."""
        state = self._follower.state
        spooled = storage.list_spooled(state.chain)
        service = TrainerService(
            storage.restore(spec, spooled),
            storage,
            self._context,
            self._follower,
            self._sender,
            self._loop,
            participation=self._monitors.add_trainer(spec, state),
            batching=self._batching,
            on_trained=self._trained.append,
        )
        self._services.append(service)

        # The service cannot know which of these arrived before the restart. Validators ignore duplicates.
        for payload in spooled:
            service.store_and_send(payload)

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
        window_s = compute_updates_window_s(self._follower.state.params.sync)
        if self._pace.repeats_updates and window_s is not None:
            self._repeat_updates(window_s)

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
            self._end_script(state.head.header.model)
            return
        if not self._enter_round(state.height) or not self._chain.allows_work(state, self._loop.fail):
            return

        # While the state stays the same, only a trainer whose training has ended has something new to do.
        due = self._trained.copy() if state is self._stepped_state else self._services
        self._trained.clear()
        self._stepped_state = state
        for service in due:
            if not self._has_started:  # an earlier process may have left in this round, which no block shows yet
                service.announce(Status.PRESENT)
            service.step()
        self._has_started = True

        if all(service.has_finished for service in self._services):
            self._loop.metrics.set("flobc_finished", 1)
        if self._batching is not None:  # last, so that the batch has the trainings of all trainers
            self._batching.start()

    def _enter_round(self, height: int) -> bool:
        """Return whether the trainers may work on this base now. A new base must wait for the next interval."""
        interval_ms = self._pace.min_interval_ms
        if not interval_ms or height == self._base_height:
            return True

        scheduler = self._loop.scheduler
        if scheduler.now_ms < self._next_round_ms:
            return False

        self._base_height = height
        self._next_round_ms = scheduler.now_ms + interval_ms
        scheduler.call_later(interval_ms, lambda: None)  # the loop steps after each event
        return True

    def _end_script(self, last_model: bytes) -> None:
        """Let the task's processes end with the model that has this digest, if the task has started any."""
        script = self._script
        if script is None or not self._has_started or self._is_script_ending:
            return
        self._is_script_ending = True

        def finish() -> None:
            with contextlib.suppress(NotFoundError):  # the service is stopping, or others have continued the chain
                script.finish(self._context.engine.get_model(last_model))

        self._loop.scheduler.submit("train", finish, 0, lambda _: None)

    def _on_block(self, state: ChainState) -> None:
        note_height(self._loop.metrics, state.height)
        describe_rounds(self._loop.metrics, state)

        self._monitors.on_block(state)
        for service in self._services:
            service.on_block(state)

    def _send_request(self, record: bytes) -> None:
        """Send a trainer's record to the updates topic, because trainers may not write to the log."""
        request = decode_record(record)
        if isinstance(request, Presence):
            logger.info("telling the validators its status: %s", request.status.name.lower())
            self._last_presence = Upload(request.trainer, [record])
            self._presence_sender.send(self._last_presence, lambda _: None)  # the next block shows if it was lost
        elif isinstance(request, Join | MaskingKey):
            service = next(each for each in self._services if each.key == request.sender)
            service.send_request(record, request, self._follower.state.height)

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

    def _repeat_updates(self, window_s: float) -> None:
        """Send updates again while the chain makes no progress, because Kafka deletes them after ``window_s``.

        Otherwise validators that return after a long outage would wait for them indefinitely.
        """
        delay_ms = int(1000 * max(SHORTEST_REPEAT_S, window_s / 2))

        def repeat(last_height: int) -> None:
            height = self._follower.state.height
            if height == last_height and not self._pace.stop_height.is_reached(height):
                for service in self._services:
                    service.send_again()
            self._loop.scheduler.call_later(delay_ms, lambda: repeat(height))

        repeat(-1)

    def _on_stop(self) -> None:
        """Do what must happen before the loop waits for a training that still runs."""
        if self._script is not None:
            self._script.stop_processes()
        self._leave()

    def _leave(self) -> None:
        """Tell the validators not to wait for these trainers, unless the chain is finished or Kafka was lost."""
        is_over = self._pace.stop_height.is_reached(self._follower.state.height)
        if not self._has_started or is_over or isinstance(self._loop.failure, LogLostError):
            return

        for service in self._services:
            service.announce(Status.FAILED if self._loop.has_failed else Status.STOPPED)

        if self._last_presence is not None and not self._last_presence.finished.wait(LEAVE_S):
            logger.warning("Kafka did not acknowledge that this trainer leaves, so a round may wait until its deadline")


class TrainerService:
    """Connects one ``TrainerNode`` with its stores and the updates topic. The methods run on the loop.

    Args:
        spec: The trainer, with the headers that it signed before a restart.
        storage: Its spool and its last signed header.
        context: What it shares with the other trainers of the process.
        follower: Gives the chain's state.
        sender: Sends its updates, and its requests to join.
        loop: The service's event loop.
        participation: Learns how far each update gets, and reports why none reaches a block.
        batching: Computes its trainings together with those of other trainers, unless it is None.
        on_trained: Called with this service when a training ends, because it then needs a ``step``.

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
        participation: Participation,
        batching: BatchedTraining | None,
        on_trained: Callable[[TrainerService], None],
    ) -> None:
        self.key = spec.identity.public_key
        self._storage = storage
        self._follower = follower
        self._sender = sender
        self._loop = loop
        self._participation = participation
        self._uploads: dict[UpdateHeader, Upload] = {}
        self._training_span: Span = NO_SPAN

        for reason in ("abandoned", "too_stale"):  # a rate misses the first event of a counter that is new
            loop.metrics.add("flobc_updates_late_total", 0, reason=reason)

        self._node = TrainerNode(
            Environment(follower, loop.scheduler, Durations(context.seed)),
            context,
            spec,
            self._publish,
            add_training=None if batching is None else batching.add,
            trace_training=self._trace_training,
            on_trained=partial(on_trained, self),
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
            self._storage.mark_finished()  # the last trainer's leave is in no block
        elif self._node.has_diverged:
            self._participation.on_useless_training()
        elif self._node.has_spent_budget:
            self._participation.on_spent_budget()

    def on_block(self, state: ChainState) -> None:
        """Check whether the trainer takes part in the chain. Cancel and delete updates that are too old."""
        if not self._node.has_finished:
            self._participation.on_block(state)

        for header, upload in self._uploads.items():
            if not self._may_be_decided(header):
                upload.cancel()

        spool = self._storage.spool
        expired = [header for header in spool.list_headers() if not self._may_be_decided(header)]
        spool.drop([compute_update_id(header) for header in expired])

        entry = state.core.trainers.get(self.key)
        for header in expired:
            # The entry counts the trainer's updates up to the newest one in the log (PRIV-16).
            if entry is not None and entry.updates < header.updates and entry.last_used_base < header.base_height:
                self._count_late("too_stale", header.base_height)

    def announce(self, status: Status) -> None:
        """Tell the validators that the trainer leaves or is present. If it leaves, unsent updates stay in the spool."""
        if status.has_left:
            for upload in self._uploads.values():
                upload.cancel()
        self._node.announce(status)

    def send_request(self, record: bytes, request: Join | MaskingKey, height: int) -> None:
        """Publish a request to join or a masking key, and repeat it while the newest block is at ``height``."""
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
            if header in self._uploads or not is_own or not self._may_be_decided(header):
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

        self._loop.scheduler.submit("spool", lambda: self._storage.store(payload), 0, finish)

    @contextlib.contextmanager
    def _trace_training(self, duty: Train) -> Iterator[None]:
        """Start the trace of an update, and run the ``with`` block within it."""
        self._training_span.end(error="given up")  # this has no effect if the last training was published
        self._training_span = self._loop.tracer.start("train", base_height=duty.base_height, k=duty.k)
        with within(self._training_span.trace):
            yield

    def _publish(self, payload: Payload) -> None:
        self._participation.on_trained()
        self._training_span.end(update=compute_update_id(payload.header).hex(), trainer=self.key.hex())
        self.store_and_send(payload, self._training_span.trace)

    def _send(self, payload: Payload, trace: str) -> None:
        """Send a stored update, with retries while it may be decided."""
        header = payload.header
        update = compute_update_id(header).hex()
        span = self._loop.tracer.start("publish", trace, update=update, trainer=self.key.hex())
        upload = Upload(self.key, build_records(payload), span.trace)
        self._uploads[header] = upload

        def finish(is_sent: bool) -> None:
            if not is_sent and self._may_be_decided(header):
                logger.warning("Kafka did not acknowledge an update from base %d; continuing it", header.base_height)
                self._loop.scheduler.call_later(RETRY_MS, lambda: self._sender.send(upload, finish))
                return

            if is_sent:
                span.end()
                self._on_published(header.base_height, update, span.trace)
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
