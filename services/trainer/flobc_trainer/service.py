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
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial

from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.memory_stores import MemoryModels
from flobc.chain.invitations import find_join
from flobc.errors import FlobcError, LogLostError, NotFoundError
from flobc.host.process_memory import keep_freed_models
from flobc.learning.task_api.capabilities import ProcessTask, has_capability
from flobc.learning.task_api.task import Task, Vector
from flobc.node.batched_training import BatchedTraining
from flobc.node.chain_followers import Environment
from flobc.node.learning_engine import LearningEngine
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
from flobc.preparation.data_shards import find_nonfinite_training_value
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.identity import Identity
from flobc.protocol.messages import Join, MaskingKey, Presence, Status, UpdateHeader, compute_update_id, decode_record
from flobc.protocol.roles.duty_types import Train
from flobc.protocol.sync_schemes import is_base_allowed
from flobc.runtime.chain_metrics import StopHeight, count_fetched, describe_rounds, note_height
from flobc.runtime.disk_usage import lock_data_directory
from flobc.runtime.event_loop import EventLoop, open_updates
from flobc.runtime.health_issues import FILE_NAME, HealthIssues
from flobc.runtime.participation_monitor import Participation, ShareReview
from flobc.runtime.settings import TrainerSettings, split_addresses
from flobc.runtime.study_guard import ServiceChain, load_chain
from flobc_trainer.task_setup import KEPT_MODELS, build_batching, build_engine, build_trainer_context, load_task
from flobc_trainer.update_spool import SavedModelFiles, TrainerStorage, list_used, open_storage, recall_headers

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


def run_trainer(settings: TrainerSettings, loop: EventLoop, wrap: WrapTrainer = lambda member, _: member) -> None:
    """Run one or several trainers until the loop stops. Only experiments give ``wrap``.

    **Raises** FlobcError after an error that a retry cannot fix.
    """
    chain = load_chain(settings)
    genesis = chain.genesis
    loop.metrics.set("flobc_ready", 0)
    indices = settings.list_indices()
    identities = [chain.load_key("trainer", settings.get_key_path(index)) for index in indices]
    names = name_trainers(chain, settings, identities)
    joins = [find_join(genesis, identity, names[identity.public_key], settings.invitation) for identity in identities]
    task, shards, shares = load_task(genesis, settings, len(indices))
    for number, share in shares.items():
        loop.metrics.set("flobc_shard_share_ratio", share, shard=str(number))
    keep_freed_models(4 * genesis.model.size)
    warm_up_trainer(genesis)  # before it joins, because rounds wait for it from then on
    with contextlib.ExitStack() as closing:
        closing.enter_context(lock_data_directory(settings.data, loop))
        ledger = LedgerClient(split_addresses(settings.ledgers), settings.build_tls())
        closing.callback(ledger.close)
        follower = LightFollower(genesis, ledger, loop.scheduler, list_followed(chain, identities, joins))
        updater = ModelUpdater(genesis, ledger, SavedModelFiles(settings.data / "model"))
        closing.callback(updater.save)
        models = follow_models(updater, follower, loop)
        kafka = replace(settings.build_kafka(f"trainer-{settings.index}"), linger_s=compute_linger_s(len(indices)))
        updates = open_updates(kafka, genesis, loop, keep_updates=settings.keep_updates)
        if updates is None:
            return
        closing.callback(updates.close, WRITER_STOP_S)
        who = zip(identities, indices, strict=True)
        keeps = [open_storage(settings, follower.state.chain, identity, index) for identity, index in who]
        if not recall_headers(list_used(settings, keeps), follower.state.chain, updates, loop):
            return
        engine = build_engine(task, genesis, models)
        host = TrainerHost(updates, follower, loop, build_batching(engine, shards, loop))
        host.stop_height = StopHeight(loop.metrics, chain.limit_rounds(settings.rounds))
        host.chain = chain
        host.min_interval_ms = settings.min_interval_ms
        assignment = settings.get_shard_assignment()
        host.health_issues = HealthIssues(loop.metrics, settings.data / FILE_NAME)
        watch_task(task, host.health_issues, loop)
        if has_capability(task, ProcessTask):
            host.on_last_model.append(partial(finish_task, task, engine))
        host.find_nonfinite_value = lambda index: find_nonfinite_training_value(task, assignment, index - indices[0])
        host.review = ShareReview(names, ledger.list_notices, loop.scheduler, loop.metrics)
        models.on_fetch = host.on_fetch
        learning = build_trainer_context(engine, settings)
        for index, identity, shard, keep, join in zip(indices, identities, shards, keeps, joins, strict=True):
            TrainerService(host, keep).start_node(
                learning, wrap(TrainerSpec(index, identity, shard, join=join), learning)
            )
        host.start(repeats=not settings.keep_updates)
        try:
            loop.run()
        finally:
            host.stop()
            ledger.close()  # otherwise the follower would wait for the next block
            follower.stop(THREAD_STOP_S)


def compute_linger_s(trainers: int) -> float:
    """Return how long an update waits for those of the other trainers of its process, to share a request to Kafka."""
    return min(SPOOL_S * (trainers - 1), LONGEST_LINGER_S)


def watch_task(task: Task, health_issues: HealthIssues, loop: EventLoop) -> None:
    """Report why the task's processes have stopped. End them with the loop, which would wait for their training."""
    if not has_capability(task, ProcessTask):
        return

    def look() -> None:
        health_issues.update("the script", " ".join(task.list_stopped()) or None)
        loop.scheduler.call_later(RETRY_MS, look)

    look()
    loop.on_stop.append(task.stop_processes)


def finish_task(task: ProcessTask, engine: LearningEngine, digest: bytes) -> None:
    """Let the task's processes end with the last model. This runs on a worker."""
    with contextlib.suppress(NotFoundError):  # the service is stopping, or others have continued the chain
        task.finish(engine.get_model(digest))


def name_trainers(chain: ServiceChain, settings: TrainerSettings, identities: Sequence[Identity]) -> dict[bytes, str]:
    """Return the names of this process's trainers by public key. **Raises** UsageError if FLOBC_NAME is invalid."""
    names = {}
    for identity, index in zip(identities, settings.list_indices(), strict=True):
        asked = settings.name_node("trainer", index, settings.trainers_per_process)
        names[identity.public_key] = chain.name_node(identity.public_key, asked)
    return names


def list_followed(chain: ServiceChain, identities: Sequence[Identity], joins: Sequence[Join | None]) -> list[bytes]:
    """Return the keys whose part of the state this process needs, or none for all (CHAIN-47)."""
    if chain.study is not None:  # each site checks that no stranger trains
        return []
    invitations = {join.invitation.invite_key for join in joins if join is not None and join.invitation is not None}
    return [*(identity.public_key for identity in identities), *invitations]


def follow_models(updater: ModelUpdater, follower: LightFollower, loop: EventLoop) -> FetchedModels:
    """Return a store that gets the model of the follower's newest block. Older ones may no longer exist."""
    updater.on_fetch = count_fetched(loop.metrics)

    def fetch(digest: bytes) -> Vector | None:
        head = follower.state.head.header
        return updater.get(head) if head.model == digest else None

    def is_newest(digest: bytes) -> bool:
        return digest == follower.state.head.header.model

    return FetchedModels(MemoryModels(KEPT_MODELS), fetch, loop.stopping, is_newest)


class TrainerHost:
    """Holds what all trainers of a process share: a follower, a writer to the updates topic, and the loop."""

    def __init__(
        self, updates: Topic, follower: LightFollower, loop: EventLoop, joint: BatchedTraining | None = None
    ) -> None:
        self.follower = follower
        self.loop = loop
        self.joint = joint
        self.sender = UpdateSender(updates, loop.scheduler, loop.fail)
        self.chain = ServiceChain(follower.state.genesis)
        self.stop_height = StopHeight(loop.metrics)
        self.min_interval_ms = 0
        self.health_issues = HealthIssues(loop.metrics)
        self.find_nonfinite_value: Callable[[int], str | None] = lambda _: None
        self.review: ShareReview | None = None
        self.on_last_model: list[Callable[[bytes], None]] = []
        self._updates = updates
        # A second sender, because a Presence must not wait behind a large update on a slow link.
        self._presence_sender = UpdateSender(updates, loop.scheduler, loop.fail)
        self._last_presence: Upload | None = None
        self._has_started = False
        self._base_height = -1
        self._next_round_ms = 0
        self._services: list[TrainerService] = []
        self._stepped: ChainState | None = None
        self.trained: list[TrainerService] = []  # those whose training has ended since the last step

    def on_fetch(self, came: bool) -> None:
        """Record that a model was requested (``came`` is False) or has arrived (True). Any thread may call this."""

        def note() -> None:
            for service in self._services:
                service.on_fetch(came)

        self.loop.scheduler.post(note)

    def add(self, service: TrainerService) -> None:
        """Add a trainer. Call this before the loop runs."""
        self._services.append(service)

    def start(self, *, repeats: bool = False) -> None:
        """Start to follow the chain and to send updates. The loop then starts what each trainer has to do.

        With ``repeats``, updates are sent again while the chain makes no progress, because Kafka deletes old ones.
        """
        self.follower.on_block = self._on_block
        describe_rounds(self.loop.metrics, self.follower.state)
        self.loop.metrics.set("flobc_min_interval_seconds", self.min_interval_ms / 1000)
        if self.min_interval_ms:
            logger.info("starting at most one round in %d ms", self.min_interval_ms)
        self.follower.on_publish = self._send_request
        self.loop.on_stop.append(self._leave)  # before the loop waits for a training that still runs
        self.loop.step = self._step
        self.sender.start()
        self._presence_sender.start()
        self.follower.start()
        self._watch_topic()
        window_s = compute_updates_window_s(self.follower.state.params.sync)
        if repeats and window_s is not None:
            self._repeat_updates(window_s)

    def stop(self) -> None:
        """Stop sending. The caller must stop the follower."""
        self.sender.stop(THREAD_STOP_S)
        self._presence_sender.stop(0)

    def _leave(self) -> None:
        """Tell the validators not to wait for these trainers, unless the chain is finished or Kafka was lost."""
        is_over = self.stop_height.is_reached(self.follower.state.height)
        if not self._has_started or is_over or isinstance(self.loop.failure, LogLostError):
            return
        for service in self._services:
            service.announce(Status.FAILED if self.loop.has_failed else Status.STOPPED)
        if self._last_presence is not None and not self._last_presence.finished.wait(LEAVE_S):
            logger.warning("Kafka did not acknowledge that this trainer leaves, so a round may wait until its deadline")

    def _watch_topic(self) -> None:
        """While the chain makes no progress, check that Kafka still has the updates topic.

        If Kafka was lost, the service starts again, and then sends the updates in its spool to the new topic.
        """
        height = -1

        def look() -> None:
            nonlocal height
            is_stalled = height == self.follower.state.height
            height = self.follower.state.height
            if is_stalled:
                try:
                    self._updates.require_unchanged()
                except LogLostError as error:
                    self.loop.fail(error)
                except FlobcError as error:
                    logger.debug("cannot check the updates topic: %s", error)

        self.loop.repeat(look, TOPIC_WATCH_MS)

    def _repeat_updates(self, window_s: float) -> None:
        """Send updates again while the chain makes no progress, because Kafka deletes them after ``window_s``.

        Otherwise validators that return after a long outage would wait for them indefinitely.
        """
        delay_ms = int(1000 * max(SHORTEST_REPEAT_S, window_s / 2))

        def repeat(last_height: int) -> None:
            height = self.follower.state.height
            if height == last_height and not self.stop_height.is_reached(height):
                for service in self._services:
                    service.send_again()
            self.loop.scheduler.call_later(delay_ms, lambda: repeat(height))

        repeat(-1)

    def _on_block(self, state: ChainState) -> None:
        note_height(self.loop.metrics, state.height)
        describe_rounds(self.loop.metrics, state)
        if self.review is not None:
            self.review.on_block(state.height, state.core.names)
        for service in self._services:
            service.on_block(state)

    def _send_request(self, record: bytes) -> None:
        request = decode_record(record)
        if isinstance(request, Presence):
            logger.info("telling the validators its status: %s", request.status.name.lower())
            self._last_presence = Upload(request.trainer, [record])
            self._presence_sender.send(self._last_presence, lambda _: None)  # the next block shows if it was lost
        elif isinstance(request, Join | MaskingKey):
            service = next(each for each in self._services if each.key == request.sender)
            service.send_request(record, request, self.follower.state.height)

    def _enter_round(self, height: int) -> bool:
        """Return whether the trainers may work on this base now. A new base must wait for the next interval."""
        if self.min_interval_ms and height != self._base_height:
            if self.loop.scheduler.now_ms < self._next_round_ms:
                return False
            self._base_height = height
            self._next_round_ms = self.loop.scheduler.now_ms + self.min_interval_ms
            self.loop.scheduler.call_later(self.min_interval_ms, lambda: None)  # the loop steps after each event
        return True

    def _step(self) -> None:
        """Start what the trainers have to do, unless the chain is finished or the follower lags.

        Updates of an old model would come too late.
        """
        if not self.follower.caught_up:
            return
        self.loop.metrics.set("flobc_ready", 1)
        height = self.follower.state.height
        while self.on_last_model and self._has_started and self.stop_height.is_reached(height):
            finish = partial(self.on_last_model.pop(), self.follower.state.head.header.model)
            self.loop.scheduler.submit("train", finish, 0, lambda _: None)
        if self.stop_height.is_reached(height) or not self._enter_round(height):
            return
        if not self.chain.allows_work(self.follower.state, self.loop.fail):
            return
        due = self.trained.copy() if self.follower.state is self._stepped else self._services
        self.trained.clear()
        self._stepped = self.follower.state
        for service in due:
            if not self._has_started:  # an earlier process may have left in this round, which no block shows yet
                service.announce(Status.PRESENT)
            service.step()
        self._has_started = True
        if all(service.has_finished for service in self._services):
            self.loop.metrics.set("flobc_finished", 1)
        if self.joint is not None:
            self.joint.start()


class TrainerService:
    """Connects one trainer with its stores and the updates topic. The methods run on the loop."""

    def __init__(self, host: TrainerHost, keep: TrainerStorage) -> None:
        for reason in ("abandoned", "too_stale"):  # a rate misses the first event of a counter that is new
            host.loop.metrics.add("flobc_updates_late_total", 0, reason=reason)
        self._host = host
        self._keep = keep
        self._follower = host.follower
        self._loop = host.loop
        self._sending: dict[UpdateHeader, Upload] = {}
        self._training: Span = NO_SPAN
        self.key = keep.signed.trainer
        host.add(self)

    def start_node(self, learning: TrainerContext, member: TrainerSpec) -> None:
        """Build the trainer with the headers that it signed before a restart, and send the updates in its spool again.

        The service cannot know which of them arrived before the restart. Validators ignore duplicates.
        """
        host = self._host
        last = self._keep.signed.load()
        payloads = [self._keep.spool.get(compute_update_id(header)) for header in self._keep.spool.list_headers()]
        spooled = [payload for payload in payloads if payload is not None and self._is_own(payload.header)]
        signed = [*([] if last is None else [last]), *(payload.header for payload in spooled)]
        member = replace(member, has_finished=self._keep.finished is not None and self._keep.finished.exists())
        self._node = TrainerNode(
            Environment(self._follower, self._loop.scheduler, Durations(learning.seed)),
            learning,
            replace(member, signed=signed, residuals=self._keep.residuals, started_ms=time.time_ns() // 1_000_000),
            self.publish,
            add_training=None if host.joint is None else host.joint.add,
            trace_training=self.trace_training,
            on_trained=partial(host.trained.append, self),
            on_abandoned=partial(self._count_late, "abandoned"),
            on_clipped=lambda count: self._loop.metrics.add("flobc_clipped_values_total", count),
        )
        self._participation = Participation(
            self._follower.state.get_name(self.key) if member.join is None else member.join.name,
            self.key,
            host.health_issues,
            self._loop.scheduler,
            partial(host.find_nonfinite_value, member.index),
        )
        for payload in spooled:
            self._store_and_send(payload)

    @contextlib.contextmanager
    def trace_training(self, duty: Train) -> Iterator[None]:
        """Context manager: start the trace of an update and run the ``with`` block within it."""
        self._training.end(error="given up")
        self._training = self._loop.tracer.start("train", base_height=duty.base_height, k=duty.k)
        with within(self._training.trace):
            yield

    def publish(self, payload: Payload) -> None:
        """Store an update, then send it. After a crash, the same bytes are sent again."""
        trace = self._training.trace
        self._participation.on_trained()
        self._training.end(update=compute_update_id(payload.header).hex(), trainer=self.key.hex())

        self._store_and_send(payload, trace)

    def _store_and_send(self, payload: Payload, trace: str = "") -> None:
        """Store an update and send it. If the disk is full, try again while the update is useful.

        Updates from the spool take this way too, because the header of the newest one may not be stored yet.
        """

        def finish(is_stored: bool) -> None:
            if is_stored:
                self._send(payload, trace)
            elif self._is_of_use(payload.header):
                self._loop.scheduler.call_later(RETRY_MS, lambda: self._store_and_send(payload, trace))

        self._loop.scheduler.submit("spool", lambda: self._keep.store(payload), 0, finish)

    @property
    def has_finished(self) -> bool:
        """Whether the trainer's script has reached its end."""
        return self._node.has_finished

    def step(self) -> None:
        """Start what the trainer has to do."""
        self._node.step()
        if self._node.has_finished:
            if self._keep.finished is not None:  # the last trainer's leave is in no block
                with contextlib.suppress(OSError):  # other parts report a full disk
                    self._keep.finished.touch()
        elif self._node.has_diverged:
            self._participation.on_useless_training()
        elif self._node.has_spent_budget:
            self._participation.on_spent_budget()

    def on_fetch(self, came: bool) -> None:
        """Record that a model for training was requested (``came`` is False) or has arrived (True)."""
        self._participation.on_fetch(came)

    def on_block(self, state: ChainState) -> None:
        """Cancel and delete updates that are too old. Check whether the trainer takes part in the chain."""
        if not self._node.has_finished:
            self._participation.on_block(state)
        for header, upload in self._sending.items():
            if not self._is_of_use(header):
                upload.cancel()
        old = [header for header in self._keep.spool.list_headers() if not self._is_of_use(header)]
        self._keep.spool.drop([compute_update_id(header) for header in old])
        entry = state.core.trainers.get(self.key)
        for header in old:
            # The entry counts the trainer's updates up to the newest one in the log (PRIV-16).
            if entry is not None and entry.updates < header.updates and entry.last_used_base < header.base_height:
                self._count_late("too_stale", header.base_height)

    def _count_late(self, reason: str, base_height: int) -> None:
        self._loop.metrics.add("flobc_updates_late_total", reason=reason)
        logger.info("an update from base %d is too late for any block (%s)", base_height, reason)

    def announce(self, status: Status) -> None:
        """Tell the validators that the trainer leaves or is present. If it leaves, unsent updates stay in the spool."""
        if status.has_left:
            for upload in self._sending.values():
                upload.cancel()
        self._node.announce(status)

    def send_again(self) -> None:
        """Send the updates in the spool that may still be decided, except those that are being sent."""
        for header in self._keep.spool.list_headers():
            update = compute_update_id(header)
            if header in self._sending or not self._is_own(header) or not self._is_of_use(header):
                continue
            payload = self._keep.spool.get(update)
            if payload is not None:
                self._store_and_send(payload)

    def send_request(self, record: bytes, request: Join | MaskingKey, height: int) -> None:
        """Publish a request to join or a masking key, and repeat it while the newest block is at ``height``."""
        state = self._follower.state
        if state.height != height:
            return  # the trainer asks again if the new block does not grant it

        def repeat(_: bool) -> None:
            self._loop.scheduler.call_later(REJOIN_MS, lambda: self.send_request(record, request, height))

        if isinstance(request, Join):
            if not self._participation.on_join(state, request):
                return
            logger.info("asked to join")
        self._host.sender.send(Upload(self.key, [record]), repeat)

    def _send(self, payload: Payload, trace: str) -> None:
        """Send an update, with retries while it is useful.

        ``trace`` is the trace of the update's training, or "" after a restart.
        """
        update = compute_update_id(payload.header).hex()
        span = self._loop.tracer.start("publish", trace, update=update, trainer=self.key.hex())
        upload = Upload(self.key, build_records(payload), span.trace)
        self._sending[payload.header] = upload

        def finish(sent: bool) -> None:
            header = payload.header
            if sent:
                span.end()
                self._participation.on_published(header.base_height)
                mark("published", header.base_height + 1)
                self._loop.metrics.add("flobc_updates_published_total")
                extra = {"trace": span.trace, "update": update}
                logger.info("published an update from base %d", header.base_height, extra=extra)
            elif self._is_of_use(header):
                logger.warning("Kafka did not acknowledge an update from base %d; continuing it", header.base_height)
                self._loop.scheduler.call_later(RETRY_MS, lambda: self._host.sender.send(upload, finish))
                return
            else:
                span.end(error="not taken")
                logger.warning("gave up sending an update from base %d, because it is too old now", header.base_height)
            self._sending.pop(header, None)

        self._host.sender.send(upload, finish)

    def _is_own(self, header: UpdateHeader) -> bool:
        return (header.chain, header.trainer) == (self._follower.state.chain, self.key)

    def _is_of_use(self, header: UpdateHeader) -> bool:
        """Return whether an update may still be decided. Its base may be newer than the state of a lagging follower."""
        state = self._follower.state
        return header.base_height > state.height or is_base_allowed(state.params.sync, header.base_height, state.height)
