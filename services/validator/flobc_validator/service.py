"""The validator service: receives updates, scores them on its own shard, votes, aggregates and seals.

Theory of operation:
- *In*: records of the chain's log and updates from the updates topic (Kafka); missing models and payloads from other
  validators (gRPC).
- *State*: the chain's state, computed from the log. On disk: payloads, steps, models, its last seal with that round,
  and a snapshot with the offsets of both topics.
- *Out*: votes, readys, seals and other signed records to the log. Payloads, steps and models over gRPC.
- *Why it is safe*: what a validator has to do follows from the log alone. After a restart it first reads the log to its
  end, so it does not repeat messages that the log already contains. Its seal is on disk before it is sent, so it never
  seals two blocks of one height (ROUND-15). A lost snapshot costs only time (``flobc/runtime/log_start_position.py``).
  If Kafka loses the log, the validator writes its last sealed round to the new one (``log_recovery.py``).
- *Before and after its term*: a validator whose key is not in force follows the log, and says that it waits for a plan.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import remove_unfinished
from flobc.adapters.filesystem.decryption_key_store import FileSecrets
from flobc.adapters.filesystem.stores import FileModels, FilePayloads, FileSeals, FileSteps
from flobc.adapters.grpc import BlobClient, BlobServer
from flobc.errors import UsageError
from flobc.host.process_pool import PoolFactory
from flobc.learning.user_code.plugins import require_rules
from flobc.learning.user_code.task_code import validate_same_code
from flobc.node.chain_followers import Environment, LiveFollower
from flobc.node.payload_transfer import Receiver, is_genuine
from flobc.node.peer_fetching import get_if_intact
from flobc.node.retention import Prunable, Retention
from flobc.node.seeds import Durations
from flobc.node.topic_threads import Outbox, TopicReader, compute_log_pause_s, compute_updates_pause_s
from flobc.node.validator import ValidatorNode
from flobc.ports.scorer import Scorer
from flobc.ports.stores import PayloadStore, ReadingStores, SealStore
from flobc.ports.telemetry import mark
from flobc.protocol.blocks import Block, Header
from flobc.protocol.consensus.joins_and_equivocation import count_free_places
from flobc.protocol.consensus.reconfiguration import list_unconfirmed
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.consensus.state_machine import Step, take_record
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.identity import Identity
from flobc.protocol.messages import Announcement, Join, Request, UpdateHeader, compute_update_id, encode_record
from flobc.protocol.params import ChainParams
from flobc.protocol.roles.log_checkpoint import Checkpoint, CheckpointKeeper
from flobc.protocol.roles.optimizer_access import (
    is_optimizer_state_private,
    is_validator_credential,
    list_public_vectors,
)
from flobc.protocol.roles.validator import is_wanted, takes_part
from flobc.protocol.sync_schemes import get_target
from flobc.runtime.chain_metrics import SHOWN_DIGITS, ChainMetrics, StopHeight, announce_chain
from flobc.runtime.disk_usage import lock_data_directory
from flobc.runtime.event_loop import EventLoop, Topics, open_topics
from flobc.runtime.health_issues import BACKDOORS_FILE_NAME, FILE_NAME, HealthIssues
from flobc.runtime.log_start_position import Snapshot, Snapshots, Start, find_validator_start
from flobc.runtime.settings import ValidatorSettings, find_validator_addresses
from flobc.runtime.study_guard import ServiceChain, load_chain
from flobc.runtime.tracing import list_trace_ids
from flobc_validator.best_model_keeper import BestModelKeeper
from flobc_validator.log_recovery import LogRecovery
from flobc_validator.reading_stores import open_reading_stores
from flobc_validator.scoring_pool import ScoringProcesses, watch_workers
from flobc_validator.tracing import TracedLog, TracedScorer, ValidatorTraces
from flobc_validator.trigger_monitor import TriggerMonitor

STOP_S = 2.0
FEWEST_STEPS = 4
"""A validator keeps as many steps as are no larger than a model, but at least this many."""

logger = logging.getLogger(__name__)


def _load_chain(settings: ValidatorSettings) -> tuple[ServiceChain, ValidatorSettings]:
    """Return the chain, and the settings with their number of shards. **Raises** UsageError for other code."""
    chain = load_chain(settings)
    genesis = chain.genesis
    # Now, because a scoring process reports other code only after the first messages are sent.
    validate_same_code(genesis.task, genesis.code)
    require_rules(genesis.params)
    return chain, settings.model_copy(update={"shards": settings.shards or len(genesis.validators)})


def run_validator(settings: ValidatorSettings, loop: EventLoop, pools: PoolFactory | None = None) -> None:
    """Run a validator until the loop stops. **Raises** FlobcError after an error that a retry cannot fix."""
    chain, settings = _load_chain(settings)
    genesis = chain.genesis
    loop.metrics.set("flobc_ready", 0)
    identity = chain.load_key("validator", settings.key)
    lock = lock_data_directory(settings.data, loop)
    models, payloads, seals, reading = open_stores(settings, genesis)
    snapshots = Snapshots(settings.data / "snapshot", loop)
    snapshot = snapshots.load(get_chain_id(genesis))
    announce_chain(loop.metrics, genesis, 0 if snapshot is None else snapshot.checkpoint.height)
    scorer = ScoringProcesses(settings, genesis, loop.metrics, pools)
    loop.on_stop.append(scorer.close)
    health_issues = HealthIssues(loop.metrics, settings.data / FILE_NAME)
    name = chain.name_node(identity.public_key, settings.name_node("validator", settings.index))
    scorer.on_nonfinite_loss = build_loss_monitor(loop, health_issues, name)
    access = VectorAccess(genesis, runs_plugins=bool(settings.allow_rules))
    server = _build_server(settings, genesis, (payloads, models), snapshots, access, loop)
    topics = None
    try:
        logger.info("serving payloads, steps and models on %s", server.start(settings.listen))
        kafka = settings.build_kafka(f"validator-{settings.index}")
        topics = open_topics(kafka, genesis, loop, keep_updates=settings.keep_updates)
        start = None if topics is None else wait_for_start(settings, genesis, identity, topics, snapshot, loop)
        if topics is not None and start is not None:
            parts = ServiceParts(
                chain,
                identity,
                scorer,
                payloads,
                seals,
                held=scorer,
                topics=topics,
                snapshots=snapshots,
                start=start,
                round_path=settings.data / "seals" / "round",
                best_path=settings.data / "best" if chain.study else None,
                keep_payloads=settings.keep_payloads,
                rounds=settings.rounds,
                reading=reading and replace(reading, drop_sessions=scorer.drop_sessions),
            )
            service = ValidatorService(parts, loop)
            service.on_membership = build_membership_monitor(health_issues, name, identity.public_key, chain)
            service.on_certified = build_block_handler(scorer, settings, loop)
            access.service = service
            drop_unused_secrets(settings, genesis, reading)
            _serve(service, scorer, server, loop)
    finally:
        scorer.close()
        server.stop(1.0)
        if topics is not None:
            topics.close(STOP_S)
        lock.close()


def _build_server(
    settings: ValidatorSettings,
    genesis: Genesis,
    stores: tuple[FilePayloads, FileModels],
    snapshots: Snapshots,
    access: VectorAccess,
    loop: EventLoop,
) -> BlobServer:
    """Return the validator's gRPC server. It reports that it is not ready."""
    server = BlobServer(
        genesis,
        *stores,
        settings.build_tls(),
        loop.metrics,
        loop.tracer,
        snapshots.get_checkpoint,
        steps=FileSteps(settings.data / "steps"),
        may_read=access.may_read,
    )
    server.set_serving(False)
    return server


def _serve(service: ValidatorService, scorer: ScoringProcesses, server: BlobServer, loop: EventLoop) -> None:
    """Run the service until the loop stops. It is ready when it has read the log and a scoring process has started."""
    missing = {"log", "scorer"}

    def have(what: str) -> None:
        missing.discard(what)
        server.set_serving(not missing)
        loop.metrics.set("flobc_ready", not missing)

    def on_prepared(steps_per_model: int) -> None:
        service.limit_steps(steps_per_model)
        have("scorer")

    service.start(lambda: have("log"))
    watch_workers(scorer.list_workers, loop)
    loop.scheduler.submit("prepare", scorer.prepare, 0, on_prepared)
    try:
        loop.run()
    finally:
        service.stop()


def wait_for_start(
    settings: ValidatorSettings,
    genesis: Genesis,
    identity: Identity,
    topics: Topics,
    snapshot: Snapshot | None,
    loop: EventLoop,
) -> Start | None:
    """Return where the validator starts to read, or None if the loop stops first."""
    peers = find_validator_addresses(settings.validators)
    addresses = list(peers() if callable(peers) else peers)
    starts: list[Start] = []

    def ask() -> Checkpoint | None:
        random.shuffle(addresses)  # the first one may be this validator itself, or one that lies
        with closing(BlobClient(addresses, settings.build_tls())) as client:
            return client.get_checkpoint()

    def attempt() -> None:
        asking = ask if addresses else lambda: None
        starts.append(find_validator_start(genesis, topics, snapshot, asking, identity.public_key))

    return starts[0] if loop.wait_for("The log", attempt) else None


def build_loss_monitor(loop: EventLoop, health_issues: HealthIssues, name: str) -> Callable[[str | None], None]:
    """Return the function for ``ScoringProcesses.on_nonfinite_loss``.

    It passes the cause to ``health_issues``, on the loop.
    """

    def take(cause: str | None) -> None:
        loop.scheduler.post(lambda: health_issues.update(name, cause))

    return take


def build_block_handler(
    scorer: ScoringProcesses, settings: ValidatorSettings, loop: EventLoop
) -> Callable[[Block, Header, ChainParams], None]:
    """Return the function for ``ValidatorService.on_certified``. It also has the block's model tested for backdoors."""
    monitor = TriggerMonitor(scorer.measure_triggers, loop.scheduler, loop.metrics, settings.data / BACKDOORS_FILE_NAME)

    def take(block: Block, parent: Header, params: ChainParams) -> None:
        scorer.on_certified(block, parent, params)
        monitor.on_block(block.header)

    return take


def build_membership_monitor(
    health_issues: HealthIssues, name: str, key: bytes, chain: ServiceChain
) -> Callable[[bool], None]:
    """Return the function for ``ValidatorService.on_membership``. It reports a validator that is not in force."""
    cause = (
        f"its key {key.hex()} is not one of the chain's validators, and no approved plan adds it; correct FLOBC_KEY, "
        "add it with flobc ops reconfigure, or stop it."
    )
    if chain.study is not None:  # its key is in the genesis
        cause = "the validators have removed it from the study's chain; stop it."
    return lambda is_member: health_issues.clear(name) if is_member else health_issues.report(name, cause)


def open_stores(
    settings: ValidatorSettings, genesis: Genesis
) -> tuple[FileModels, FilePayloads, FileSeals, ReadingStores | None]:
    """Open the stores in the validator's directory, and copy the chain's first model there.

    The caller must have locked the directory, because unfinished files of a killed process are deleted. **Raises**
    UsageError if the first model is missing.
    """
    for name in ("payloads", "models", "steps", "seals", "reading", "secrets"):
        (settings.data / name).mkdir(exist_ok=True)
        remove_unfinished(settings.data / name)
    models = FileModels(settings.data / "models")
    if settings.initial_model is not None and models.get(genesis.initial_model) is None:
        first = FileModels(settings.initial_model).get(genesis.initial_model)
        if first is None:
            raise UsageError(
                f"The chain's first model is not in {settings.initial_model}; correct FLOBC_INITIAL_MODEL."
            )
        models.put(genesis.initial_model, first)
    # No flush is needed for the log or for payloads: Kafka has already acknowledged everything that was read from it.
    payloads = FilePayloads(settings.data / "payloads", flush=False)
    reading = open_reading_stores(settings, genesis)
    # Before a validator seals a block, the secrets of its updates are on disk. So a certified block can be audited.
    flush = _nothing if reading is None or reading.secrets is None else reading.secrets.flush
    return models, payloads, FileSeals(settings.data / "seals", flush), reading


def drop_unused_secrets(settings: ValidatorSettings, genesis: Genesis, reading: ReadingStores | None) -> None:
    """Delete all secrets if settled updates are not kept any more.

    Call this only when the validator has accepted the genesis. A wrong genesis would otherwise cost it its secrets.
    """
    if reading is None or reading.secrets is None:
        FileSecrets(settings.data / "secrets", get_chain_id(genesis)).drop_all()


def compute_vote_delay_ms(round_timeout_ms: int) -> int:
    """Return how long each validator has to list an update, before the next one does (ROUND-21).

    A longer delay saves records of the log, which every validator and ledger must read. A round waits for it only
    if the first validator fails.
    """
    return min(max(50, round_timeout_ms // 100), 2_000)


def _nothing() -> None:
    pass


@dataclass(frozen=True)
class ServiceParts:
    """The parts of a validator service.

    ``round_path``: the file for the last sealed round. ``held``: caches from which old models and updates are evicted.
    ``rounds``: the height at which the validator stops its work; 0 means never. ``reading``: stores for reading keys
    that change; None if updates are not encrypted. ``best_path``: the file of a ``BestModelKeeper``, if there is one.
    """

    chain: ServiceChain
    identity: Identity
    scorer: Scorer
    payloads: PayloadStore
    seals: SealStore
    held: Prunable
    topics: Topics
    snapshots: Snapshots
    start: Start
    round_path: Path
    keep_payloads: bool
    rounds: int = 0
    reading: ReadingStores | None = None
    best_path: Path | None = None


class VectorAccess:
    """Decides who may fetch a stored vector (PRIV-19). Until ``service`` is set, only the first model is known."""

    def __init__(self, genesis: Genesis, *, runs_plugins: bool) -> None:
        self._genesis = genesis
        # Not by the params in force: after a restart, the stores can have the state of a rule that a later plan names.
        has_rule_states = runs_plugins and genesis.params.payloads == "encrypted"
        self._has_secrets = has_rule_states or is_optimizer_state_private(genesis.params)
        self.service: ValidatorService | None = None

    def may_read(self, digest: bytes, credential: bytes) -> bool:
        """Return whether the vector is public, or ``credential`` is a validator's. Any thread may call this."""
        if not self._has_secrets or digest == self._genesis.initial_model:
            return True
        service = self.service
        return service is not None and (
            digest in service.certified_models
            or digest in list_public_vectors(self._genesis.params, service.state.head.header)
            or is_validator_credential(service.state, digest, credential)
        )


class ValidatorService:
    """Connects one validator with its topics and its stores. The methods run on the loop.

    ``on_membership`` is called with False when the validator is neither in force nor incoming, and with True when it is
    again. ``on_certified`` is called with each block, its parent, and the params of its round.
    """

    def __init__(self, parts: ServiceParts, loop: EventLoop) -> None:
        self._loop = loop
        self._chain = parts.chain
        self._key = parts.identity.public_key
        self.on_membership: Callable[[bool], None] = lambda _: None
        self._is_member = True
        self._updates_topic = parts.topics.updates
        self._payloads = parts.payloads
        self._keep_payloads = parts.keep_payloads
        self._snapshots = parts.snapshots
        self._from = parts.start
        self._updates_id = parts.topics.updates.topic_id
        self._retention = Retention(
            parts.held,
            None if parts.keep_payloads else parts.payloads,
            parts.chain.genesis.initial_model,
            kept_steps=None,
        )
        self._best = None if parts.best_path is None else BestModelKeeper(parts.best_path, self._retention)
        self._traces = ValidatorTraces(loop.tracer)
        self._outbox = Outbox(parts.topics.log)
        log = TracedLog(self._outbox, self._traces, lambda: self.state)
        scorer = TracedScorer(parts.scorer, self._traces)
        self._follower = LiveFollower(log, self._from.state, loop.scheduler, self._from.offset)
        self._follower.vote_delay_ms = compute_vote_delay_ms(self._from.state.params.sync.round_timeout_ms)
        self._checkpoints = CheckpointKeeper(parts.topics.log.topic_id)
        self._follower.subscribe(on_record=lambda step: self._checkpoints.take(step, self._follower.offset))
        environment = Environment(self._follower, loop.scheduler, Durations(0))
        self._recovery = LogRecovery(parts.round_path, parts.seals, parts.identity, self._follower, self._outbox, loop)
        self._follower.subscribe(on_record=self._recovery.on_record)
        self._node = ValidatorNode(environment, parts.identity, scorer, self._recovery, parts.reading)
        self._follower.subscribe(on_recovery=lambda state: self._retention.on_block(state.head.header))
        self._follower.subscribe(on_commit=self._on_commit)
        self.on_certified: Callable[[Block, Header, ChainParams], None] = lambda *_: None
        self._follower.subscribe(on_record=self._on_record)
        self._follower.subscribe(on_closed=lambda state: mark("closed", state.core.height))
        self._follower.on_failure = loop.fail
        self._receiver = Receiver(
            parts.payloads, loop.scheduler, self._wants, self._deliver, self._relay, self._traces.on_begun
        )
        self._log = TopicReader(
            parts.topics.log, loop.scheduler, self._follower.take, loop.fail, lambda: compute_log_pause_s(self.state)
        )
        self._updates = TopicReader(
            parts.topics.updates, loop.scheduler, self._receiver.take, loop.fail, self._get_pause_s
        )
        loop.watchdog.watch("The reader of the log", self._log.get_progress)
        loop.watchdog.watch("The reader of updates", self._updates.get_progress)
        self._progress = ChainMetrics(loop.metrics, self._from.state, parts.chain.annotations)
        self._stop_height = StopHeight(loop.metrics, parts.chain.limit_rounds(parts.rounds))
        self._follower.subscribe(on_record=self._progress.on_record)
        self._follower.subscribe(on_refused=self._progress.on_refused)
        self._on_caught_up = _nothing
        self._is_caught_up = False
        self._is_looked_over = False
        self._awaited = 0

    @property
    def state(self) -> ChainState:
        """The chain's state, as far as the log is read. Any thread may read it."""
        return self._follower.state

    @property
    def certified_models(self) -> frozenset[bytes]:
        """The digests of the blocks' models that the validator keeps. Any thread may read them."""
        return self._retention.models

    def start(self, on_caught_up: Callable[[], None]) -> None:
        """Start to read the log. When all of its current records are read, start to read the updates topic too."""
        self._on_caught_up = on_caught_up
        self._loop.step = self._step
        self._retention.on_block(self._from.state.head.header)
        self._log.start({0: self._from.offset}, self._follower.expect)

    def limit_steps(self, steps_per_model: int) -> None:
        """Start to delete old steps. Only the scorer loads the codec, and so knows how many are as large as a model."""
        self._retention.limit_steps(max(FEWEST_STEPS, steps_per_model))

    def stop(self) -> None:
        """Stop reading."""
        self._log.stop(STOP_S)
        self._outbox.stop(STOP_S)
        self._updates.stop(STOP_S)

    def _step(self) -> None:
        """Start what the validator has to do.

        Do nothing before the log is read, because the log may show that the work is done.
        """
        if not self._follower.caught_up:
            return
        state = self._follower.state
        self._from.require_proof(state)  # first, because a wrong offset looks like a log that has lost records
        if not self._recovery.restore_log():
            return
        if not self._is_caught_up:
            self._is_caught_up = True
            self._progress.start_counting()
            self._loop.scheduler.submit("look over", self._list_intact, 0, self._deliver_all)
            is_unconfirmed = self._key in list_unconfirmed(state)
            if is_unconfirmed or not takes_part(state, self._key):
                # It will judge only updates from after it has confirmed a plan (CHAIN-15).
                self._updates.rewind(self._updates_topic.ends)
            self._updates.start(self._from.updates)
            self._on_caught_up()
            logger.info("caught up at height %d", state.height)
        with suppress(OSError):  # the next seal reports a full disk, and is tried again
            self._recovery.store_newest()
        if takes_part(state, self._key) != self._is_member:
            self._is_member = not self._is_member
            self.on_membership(self._is_member)
        self._stop_height.note_trainers(state)
        if not self._is_looked_over or self._stop_height.is_reached(state.height):
            return
        if self._chain.allows_work(state, self._loop.fail):
            self._node.step()

    def _wants(self, header: UpdateHeader) -> bool:
        """Return whether an update may still be voted on, or is part of a round that waits for its certificate."""
        state = self._follower.state
        if not takes_part(state, self._key):
            return False
        last = state.closed or state.scoring
        return (last is not None and header.update_id in last.body.updates) or is_wanted(state, header)

    def _relay(self, request: Request) -> None:
        """Append to the log a member's request, for example to join the chain or to leave it.

        Duplicates from several validators are harmless.

        Requests that the chain would refuse are dropped. Otherwise anyone could fill the log with them.
        """
        if isinstance(request, Announcement):  # a trainer that has left cannot repeat it, so the node keeps it
            self._node.on_announcement(request)
            return
        if self._key not in self._follower.state.validators or not self._has_room(request):
            return
        step = take_record(self._follower.state, encode_record(request))
        if step.broken is None:
            self._follower.publish(step.record)
        else:
            # Trainers repeat a request until a block shows it, so a refusal is usual.
            logger.debug("dropped a request that the chain would refuse: %s", step.broken)

    def _has_room(self, request: Request) -> bool:
        """Return whether the log can still take this request after those that are on their way to it.

        Newcomers are relayed together, but only as many as the round can admit, and each of them once.
        """
        follower = self._follower
        if not isinstance(request, Join):
            return not follower.is_waiting(type(request))
        is_free = follower.count_waiting(Join) < count_free_places(follower.state)
        return is_free and not follower.is_waiting(Join, request.trainer)

    def _list_intact(self) -> list[UpdateHeader]:
        """Return the headers of stored payloads that may still be voted on or aggregated.

        Delete damaged payloads: a power failure may have damaged the newest ones. Also delete payloads of settled
        updates, unless they must be kept. After a restart, the class ``Retention`` does not know these updates.
        """
        sound = []
        for header in self._payloads.list_headers():
            if not self._wants(header):
                if not self._keep_payloads:
                    self._payloads.drop([compute_update_id(header)])
                continue
            payload = get_if_intact(self._payloads.get, compute_update_id(header))
            if payload is not None and is_genuine(payload):
                sound.append(header)
            else:
                self._payloads.drop([compute_update_id(header)])
        return sound

    def _deliver_all(self, headers: list[UpdateHeader]) -> None:
        self._is_looked_over = True
        self._deliver(headers)

    def _deliver(self, headers: list[UpdateHeader]) -> None:
        self._loop.metrics.add("flobc_updates_received_total", len(headers))
        self._loop.metrics.add("flobc_update_received_bytes_total", sum(header.size_bytes for header in headers))
        for header in headers:
            mark("received", header.base_height + 1)
            self._traces.on_received(compute_update_id(header), header.size_bytes)
            self._retention.on_update(header)
        self._node.on_payloads(headers)

    def _get_pause_s(self) -> float:
        """Return the pause between two reads of the updates topic. Any thread may call this."""
        longest_s = compute_vote_delay_ms(self.state.params.sync.round_timeout_ms) / 1000  # far below the deadline
        return min(compute_updates_pause_s(self._awaited - self._node.held_updates), longest_s)

    def _on_record(self, step: Step) -> None:
        if step.committed is not None and self._best is not None:
            self._best.on_block(step.before.head.certified_header, step.committed.certified_header)
        if step.committed is not None:
            self.on_certified(step.committed, step.before.head.header, step.before.params)

    def _on_commit(self, state: ChainState) -> None:
        self._retention.on_block(state.head.header)
        self._awaited = get_target(state.params.sync, state.round_view) or 0
        self._follower.vote_delay_ms = compute_vote_delay_ms(state.params.sync.round_timeout_ms)
        if self._is_caught_up:
            self._retention.on_commit(state)
            self._receiver.forget_unwanted()
            shown = (state.height, len(state.head.accepted), state.head_digest.hex()[:SHOWN_DIGITS])
            linked = list_trace_ids(self._traces.updates.list_accepted(state.head))
            extra = {"height": state.height, "trace": self._traces.blocks.get(state.height), "linked_trace_ids": linked}
            logger.info("block %d: %d accepted, head %s", *shown, extra=extra)
            if self._checkpoints.newest is not None:
                positions = self._receiver.get_positions()
                self._snapshots.save(Snapshot(self._checkpoints.newest, positions, self._updates_id))
