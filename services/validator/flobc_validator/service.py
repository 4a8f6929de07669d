"""The validator service: receives updates, scores them on its own shard, votes, aggregates and seals.

Theory of operation:
- *In*: records of the chain's log and updates from the updates topic (Kafka); missing models and payloads from other
  validators (gRPC).
- *State*: the chain's state, computed from the log. On disk: payloads, steps, models, the journal since they were
  stored, its last seal with that round, and a snapshot with the offsets of both topics.
- *Out*: votes, readys, seals and other signed records to the log. Payloads, steps and models over gRPC.
- *Why it is safe*: what a validator has to do follows from the log alone. After a restart it first reads the log to its
  end, so it does not repeat messages that the log already contains. Its seal is on disk before it is sent, so it never
  seals two blocks of one height (ROUND-15). A lost snapshot costs only time (``flobc/runtime/log_start_position.py``).
  If Kafka loses the log, the validator writes its last sealed round to the new one (``log_recovery.py``).
  If it has missed a record, it notices and starts again (``flobc/node/log_monitor.py``).
- *Before and after its term*: a validator whose key is not in force follows the log, and says that it waits for a plan.
"""

import logging
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from flobc.adapters.filesystem.atomic_files import make_private, remove_unfinished
from flobc.adapters.filesystem.decryption_key_store import FileSecrets
from flobc.adapters.filesystem.stores import FileModels, FilePayloads, FileSeals, FileSteps
from flobc.adapters.grpc import BlobClient, BlobServer
from flobc.chain.local_system_directory import PLATEAU_FILE
from flobc.errors import FlobcError, UsageError
from flobc.host.process_pool import PoolFactory
from flobc.learning.user_code.plugins import require_rules
from flobc.learning.user_code.task_code import validate_same_code
from flobc.learning.user_code.task_names import is_script
from flobc.node.chain_followers import Environment, LiveFollower
from flobc.node.log_monitor import LogMonitor
from flobc.node.payload_transfer import Receiver, is_genuine
from flobc.node.peer_fetching import get_if_intact
from flobc.node.retention import FEWEST_STEPS, Prunable, Retention
from flobc.node.seeds import Durations
from flobc.node.topic_threads import Outbox, TopicReader, compute_log_pause_s, compute_updates_pause_s
from flobc.node.validator import ValidatorNode
from flobc.ports.scorer import Scorer
from flobc.ports.stores import PayloadStore, ReadingStores, SealStore
from flobc.ports.telemetry import mark
from flobc.ports.topics import Entry
from flobc.protocol.blocks import Block, Header
from flobc.protocol.consensus.authentication import authenticate
from flobc.protocol.consensus.joins_and_equivocation import count_free_places
from flobc.protocol.consensus.reconfiguration import list_unconfirmed
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.consensus.state_machine import Step, take_record
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.identity import Identity
from flobc.protocol.messages import (
    Announcement,
    Join,
    Presence,
    Request,
    UpdateHeader,
    compute_update_id,
    encode_record,
)
from flobc.protocol.params import ChainParams
from flobc.protocol.roles.log_checkpoint import Checkpoint, CheckpointKeeper
from flobc.protocol.roles.optimizer_access import (
    is_optimizer_state_private,
    is_validator_credential,
    list_public_vectors,
)
from flobc.protocol.roles.validator import is_wanted, takes_part
from flobc.protocol.sync_schemes import get_target
from flobc.runtime.chain_metrics import SHOWN_DIGITS, ChainMetrics, StopHeight, set_initial_chain_metrics
from flobc.runtime.disk_usage import DiskUsageMonitor
from flobc.runtime.early_stopping import EarlyStopping
from flobc.runtime.event_loop import EventLoop, Topics, open_topics
from flobc.runtime.flood_monitor import FloodMonitor
from flobc.runtime.health_issues import HealthIssues
from flobc.runtime.log_mismatch import MismatchReport
from flobc.runtime.log_start_position import Snapshot, Snapshots, StartPosition, find_validator_start
from flobc.runtime.resting import RESTING_FILE, Rest
from flobc.runtime.settings import ValidatorSettings, find_validator_addresses
from flobc.runtime.study_guard import ServiceChain, load_chain
from flobc.runtime.tracing import list_trace_ids
from flobc_validator.best_model_keeper import BestModelKeeper
from flobc_validator.journaled_payloads import JournaledPayloads
from flobc_validator.log_recovery import LogRecovery
from flobc_validator.reading_stores import open_reading_stores
from flobc_validator.scoring_pool import watch_workers
from flobc_validator.scoring_processes import ScoringProcesses
from flobc_validator.tracing import TracedLog, TracedScorer, ValidatorTraces
from flobc_validator.trigger_monitor import TriggerMonitor
from flobc_validator.vector_keeper import VectorKeeper

OnCertified = Callable[[Block, Header, ChainParams], None]
"""Gets a certified block, its parent, and the params of its round."""

STOP_S = 2.0
SERVER_STOP_S = 1.0

logger = logging.getLogger(__name__)


def run_validator(settings: ValidatorSettings, loop: EventLoop, pools: PoolFactory | None = None) -> None:
    """Load a validator, start its scoring processes and its server, connect it to Kafka, and let it validate.

    When a signal or an error stops the loop, the scoring processes are killed, and the topics and the server are
    closed.

    Args:
        settings: Where to find the chain, the key, the data, Kafka and the other validators.
        loop: The service's event loop. It may also stop while the service waits for Kafka.
        pools: The factory that starts the scoring processes, or None for the default one. A caller passes its own to
            hand over a process that it has forked early, before the service started any thread.

    Raises:
        FlobcError: After an error that a retry cannot fix.
    """
    # Load the chain and the validator's key.
    chain = load_chain(settings)
    genesis = chain.genesis
    _require_usable_task_and_rules(genesis)
    settings = _default_to_one_shard_per_validator(settings, genesis)
    loop.metrics.set("flobc_ready", 0)
    identity = chain.load_key("validator", settings.key)
    early = EarlyStopping(genesis, loop.metrics, settings.patience, settings.monitor, path=settings.data / PLATEAU_FILE)

    with ExitStack() as cleanup:
        # Open what the validator stored before this start.
        DiskUsageMonitor(loop.metrics, settings.data).watch(loop)
        (settings.data / RESTING_FILE).unlink(missing_ok=True)  # a start ends a rest
        stores = open_stores(settings, genesis)
        snapshot_store = Snapshots(settings.data / "snapshot", loop)
        last_snapshot = snapshot_store.load(get_chain_id(genesis))
        last_height = 0 if last_snapshot is None else last_snapshot.checkpoint.height
        set_initial_chain_metrics(loop.metrics, genesis, last_height)

        # Problems that keep this validator from taking part are reported as health issues.
        health = _HealthReporter(chain, identity, settings, loop)

        # Start the processes that score and aggregate updates.
        scorer = ScoringProcesses(
            settings, genesis, loop.metrics, pools, problems=loop.problems, on_nonfinite_loss=health.on_nonfinite_loss
        )
        cleanup.callback(scorer.close)

        # Serve the stores to other nodes. The server starts before Kafka answers, and reports that it is not ready.
        # ``access`` decides which clients may fetch which vector, because the optimiser's state can be private.
        access = VectorAccess(genesis, runs_plugins=bool(settings.allow_rules))
        server = _build_server(
            settings, genesis, stores, snapshot_store, vectors=scorer.vectors, access=access, loop=loop
        )
        cleanup.callback(server.stop, SERVER_STOP_S)
        address = server.start(settings.listen)
        logger.info("serving payloads, steps and models on %s", address)

        # Connect to Kafka, and find out where to continue in its topics.
        kafka_settings = settings.build_kafka(f"validator-{settings.index}")
        topics = open_topics(kafka_settings, genesis, loop, keep_updates=settings.keep_updates)
        if topics is None:
            return  # the loop was stopped while the service waited for Kafka
        cleanup.callback(topics.close, STOP_S)
        start = _find_start_position(settings, genesis, identity, topics, snapshot=last_snapshot, loop=loop)
        if start is None:
            return  # the loop was stopped while the service waited for the log

        # Build the service.
        parts = _collect_parts(
            settings, chain, identity, stores, scorer=scorer, topics=topics, snapshots=snapshot_store, start=start
        )
        on_certified = _build_block_handler(scorer, loop)
        service = ValidatorService(
            replace(parts, early_stopping=early),
            loop,
            on_membership=health.on_membership,
            on_certified=on_certified,
            on_log_issue=health.on_log_issue,
        )
        access.attach(service)  # until now, ``access`` knew only the genesis's model

        # If settled updates are no longer kept, delete the stored secrets that decrypt them. This comes last, because
        # a start with a wrong genesis must fail before it can delete secrets that the right chain still needs.
        drop_unused_secrets(settings, genesis, stores.reading)

        # Validate until the loop stops.
        _run_until_stopped(service, scorer, server, loop)


def _require_usable_task_and_rules(genesis: Genesis) -> None:
    """Refuse to start if the task's code differs from the chain's, or if a rule of the chain cannot be used here.

    The scoring processes check this too, but they would report it only after the validator has sent its first messages.
    """
    validate_same_code(genesis.task, genesis.code)
    require_rules(genesis.params)


def _default_to_one_shard_per_validator(settings: ValidatorSettings, genesis: Genesis) -> ValidatorSettings:
    """Return the settings with the number of validators in the genesis as ``shards``, unless that is set."""
    return settings.model_copy(update={"shards": settings.shards or len(genesis.validators)})


def _build_server(
    settings: ValidatorSettings,
    genesis: Genesis,
    stores: ValidatorStores,
    snapshots: Snapshots,
    *,
    vectors: VectorKeeper,
    access: VectorAccess,
    loop: EventLoop,
) -> BlobServer:
    """Return the gRPC server from which other nodes fetch this validator's payloads, steps, models and checkpoint.

    The server is not started yet, and its health check reports that it is not ready.
    """
    server = BlobServer(
        genesis,
        stores.payloads,
        vectors,
        tls=settings.build_tls(),
        meter=loop.metrics,
        tracer=loop.tracer,
        get_checkpoint=snapshots.get_checkpoint,
        steps=stores.steps,
        may_read=access.may_read,
        reports=loop.connections,
    )
    server.set_serving(False)
    return server


def _find_start_position(
    settings: ValidatorSettings,
    genesis: Genesis,
    identity: Identity,
    topics: Topics,
    *,
    snapshot: Snapshot | None,
    loop: EventLoop,
) -> StartPosition | None:
    """Return where the validator starts to read both topics, or None if the loop stops before that is known.

    The validator continues from its own ``snapshot`` if it can. Otherwise it reads the log from the beginning, or from
    another validator's checkpoint. The search is repeated while Kafka or a needed checkpoint is unavailable.
    """
    peers = find_validator_addresses(settings.validators)
    addresses = list(peers() if callable(peers) else peers)

    def ask_for_checkpoint() -> Checkpoint | None:
        if not addresses:
            return None
        with closing(BlobClient(addresses, settings.build_tls(), genesis=genesis, reports=loop.connections)) as client:
            return client.get_checkpoint()

    find_start = partial(find_validator_start, genesis, topics, snapshot, ask_for_checkpoint, identity.public_key)
    return loop.wait_for_result(what="The log", attempt=find_start)


def _collect_parts(
    settings: ValidatorSettings,
    chain: ServiceChain,
    identity: Identity,
    stores: ValidatorStores,
    *,
    scorer: ScoringProcesses,
    topics: Topics,
    snapshots: Snapshots,
    start: StartPosition,
) -> ServiceParts:
    """Return the parts of a ``ValidatorService`` that works with the stores on disk and with scoring processes."""
    # When a key for decrypting updates is deleted, the scoring processes must forget what they derived from it.
    # Before that, they store a checkpoint, because no restart can replay these updates afterwards.
    reading = stores.reading
    if reading is not None:
        reading = replace(
            reading, drop_sessions=scorer.pool.drop_sessions, release_updates=scorer.vectors.store_checkpoint
        )

    return ServiceParts(
        chain=chain,
        identity=identity,
        scorer=scorer,
        payloads=JournaledPayloads(stores.payloads, scorer.vectors.journal),
        seals=stores.seals,
        caches=scorer.vectors,
        topics=topics,
        snapshots=snapshots,
        start=start,
        round_path=settings.data / "seals" / "round",
        keep_payloads=settings.keep_payloads,
        rounds=settings.rounds,
        reading=reading,
        best_path=settings.data / "best",
        # A script must reach its own end.
        rest_directory=settings.data if settings.rest and not is_script(chain.genesis.task) else None,
    )


def _build_block_handler(scorer: ScoringProcesses, loop: EventLoop) -> OnCertified:
    """Return a function that adds a block to the journal, and has the block's model tested for backdoors."""
    monitor = TriggerMonitor(scorer.measure_triggers, loop.scheduler, loop.metrics, loop.problems)

    def on_certified(block: Block, parent: Header, params: ChainParams) -> None:
        scorer.vectors.on_certified(block, parent, params)
        monitor.on_block(block.header)

    return on_certified


def _run_until_stopped(
    service: ValidatorService, scorer: ScoringProcesses, server: BlobServer, loop: EventLoop
) -> None:
    """Run the service until the loop stops.

    The server and the metrics report that the validator is ready once it has read the log to its end, and the scoring
    processes have loaded their task and shard.
    """
    unready_parts = {"log", "scorer"}

    def mark_ready(part: str) -> None:
        unready_parts.discard(part)
        is_ready = not unready_parts
        server.set_serving(is_ready)
        loop.metrics.set("flobc_ready", is_ready)

    def on_scorer_prepared(steps_per_model: int) -> None:
        service.limit_steps(steps_per_model)
        mark_ready("scorer")

    watch_workers(scorer.pool.list_workers, loop)
    loop.scheduler.submit("prepare", scorer.prepare, duration_ms=0, done=on_scorer_prepared)
    service.run(on_caught_up=lambda: mark_ready("log"), on_stop=scorer.close)


class _HealthReporter:
    """Reports why this validator does not take part in the chain."""

    def __init__(self, chain: ServiceChain, identity: Identity, settings: ValidatorSettings, loop: EventLoop) -> None:
        self._chain = chain
        self._key = identity.public_key
        self._scheduler = loop.scheduler
        self._issues = HealthIssues(loop.metrics, loop.problems)
        self._name = chain.name_node(self._key, settings.name_node("validator", settings.index))

    def on_nonfinite_loss(self, cause: str | None) -> None:
        """Report why the shard gives no finite loss, or with None that it does again. Any thread may call this."""
        self._scheduler.post(lambda: self._issues.update(self._name, cause))

    def on_log_issue(self, cause: str | None) -> None:
        """Report why the log gives this validator no next block, or with None that it has given one."""
        self._issues.update(self._name, cause)

    def on_membership(self, is_member: bool) -> None:
        """Report that the validator is neither in force nor incoming, or that it is again."""
        if is_member:
            self._issues.clear(self._name)
        elif self._chain.study is not None:  # its key is in the genesis
            self._issues.report(self._name, "the validators have removed it from the study's chain; stop it.")
        else:
            self._issues.report(
                self._name,
                f"its key {self._key.hex()} is not one of the chain's validators, and no approved plan adds it; "
                "correct FLOBC_KEY, add it with flobc ops reconfigure, or stop it.",
            )


class ValidatorStores(NamedTuple):
    """The stores in a validator's directory. ``reading`` is None if updates are not encrypted."""

    models: FileModels
    payloads: FilePayloads
    seals: FileSeals
    reading: ReadingStores | None
    steps: FileSteps


def open_stores(settings: ValidatorSettings, genesis: Genesis) -> ValidatorStores:
    """Open the stores in the validator's directory, and copy the chain's first model there.

    The caller must have locked the directory, because unfinished files of a killed process are deleted.

    Raises:
        UsageError: If FLOBC_INITIAL_MODEL does not have the first model.
    """
    for name in ("payloads", "sketches", "reading", "secrets"):
        make_private(settings.data / name)
    for name in ("payloads", "models", "steps", "journal", "sketches", "seals", "reading", "secrets"):
        (settings.data / name).mkdir(exist_ok=True)
        remove_unfinished(settings.data / name)

    models = FileModels(settings.data / "models")
    for digest in genesis.first_vectors:
        if settings.initial_model is not None and models.open(digest) is None:
            vector = FileModels(settings.initial_model).open(digest)
            if vector is None:
                raise UsageError(
                    f"The chain's first model is not in {settings.initial_model}; correct FLOBC_INITIAL_MODEL."
                )
            models.put_pieces(digest, vector)

    # Kafka has stored the payloads already, so only those that a restart would replay are flushed to disk, later.
    payloads = FilePayloads(settings.data / "payloads", fsync=False)
    reading = open_reading_stores(settings, genesis)

    # The secrets that decrypt a block's updates are flushed before its seal, so that a certified block can be audited.
    flush_secrets = _do_nothing if reading is None or reading.secrets is None else reading.secrets.flush
    seals = FileSeals(settings.data / "seals", flush_secrets)
    steps = FileSteps(settings.data / "steps")
    return ValidatorStores(models, payloads, seals, reading, steps)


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


def _choose_vote_delay_ms(state: ChainState) -> int:
    return compute_vote_delay_ms(state.params.sync.round_timeout_ms)


def _do_nothing() -> None:
    pass


class VectorAccess:
    """Decides which clients may fetch a stored vector (PRIV-19). Before ``attach``, only the first model is known.

    Args:
        genesis: The chain, whose params say whether the optimiser's state is private.
        runs_plugins: Whether this validator may run plug-in rules, whose state can hold whole updates.
    """

    def __init__(self, genesis: Genesis, *, runs_plugins: bool) -> None:
        self._genesis = genesis
        self._service: ValidatorService | None = None

        # This does not ask whether the params in force name a plug-in rule. After a restart, the stores can already
        # hold the state of a rule that only a later plan names.
        has_rule_states = runs_plugins and genesis.params.payloads == "encrypted"
        self._has_secrets = has_rule_states or is_optimizer_state_private(genesis.params)

    def attach(self, service: ValidatorService) -> None:
        """Decide by this service's state from now on. The server answers earlier, while the service waits for Kafka."""
        self._service = service

    def may_read(self, digest: bytes, credential: bytes) -> bool:
        """Return whether the vector is public, or ``credential`` is a validator's. Any thread may call this."""
        if not self._has_secrets or digest in self._genesis.first_vectors:
            return True

        service = self._service
        if service is None:
            return False

        return (
            digest in service.certified_models
            or digest in list_public_vectors(self._genesis.params, service.state.head.header)
            or is_validator_credential(service.state, digest, credential)
        )


@dataclass(frozen=True)
class ServiceParts:
    """What a ``ValidatorService`` is built from.

    Attributes:
        chain: The chain. If it is a study's, the validator works only within the study's consents.
        identity: The validator's signing key.
        scorer: Evaluates, scores and aggregates on the validator's shard.
        payloads: Stores the updates that arrive.
        seals: Stores the last seal durably (ROUND-15).
        caches: Holds the models and updates from which old ones are evicted.
        topics: The log and the updates topic. The caller closes them.
        snapshots: Stores where to continue after a restart.
        start: Where to start in both topics.
        round_path: The file for the last sealed round (CHAIN-22).
        keep_payloads: Whether settled updates stay in ``payloads``.
        rounds: The height at which the validator stops its work; 0 means never.
        reading: The stores for reading keys that change, or None if updates are not encrypted.
        best_path: The file that names the best model, or None if that model is not kept (CHAIN-35).
        early_stopping: Ends the work before ``rounds``, or None.
        rest_directory: The folder for the files of ``Rest``, or None if the validator never rests.
    """

    chain: ServiceChain
    identity: Identity
    scorer: Scorer
    payloads: PayloadStore
    seals: SealStore
    caches: Prunable
    topics: Topics
    snapshots: Snapshots
    start: StartPosition
    round_path: Path
    keep_payloads: bool
    rounds: int = 0
    reading: ReadingStores | None = None
    best_path: Path | None = None
    early_stopping: EarlyStopping | None = None
    rest_directory: Path | None = None


class ValidatorService:
    """Connects one ``ValidatorNode`` with its topics and its stores. The methods run on the loop.

    Args:
        parts: The validator's key, scorer, stores and topics.
        loop: The service's event loop.
        on_membership: Called with False when the validator is neither in force nor incoming, and with True when it is
            again.
        on_certified: Called with each block, its parent, and the params of its round.
        on_log_issue: Called with the reason why the log gives no next block, and with None when it has given one.

    Raises:
        DataError: If the file of the last sealed round is damaged.
    """

    def __init__(
        self,
        parts: ServiceParts,
        loop: EventLoop,
        *,
        on_membership: Callable[[bool], None] = lambda _: None,
        on_certified: OnCertified = lambda *_: None,
        on_log_issue: Callable[[str | None], None] = lambda _: None,
    ) -> None:
        self._parts = parts
        self._loop = loop
        self._key = parts.identity.public_key
        self._on_membership = on_membership
        self._on_certified = on_certified

        self._is_member = True
        self._is_caught_up = False
        self._has_checked_payloads = False
        self._awaited_updates = 0

        # What is measured, kept and deleted after each block.
        start = parts.start
        self._chain_metrics = ChainMetrics(loop.metrics, start.state, parts.chain.annotations)
        self._floods = FloodMonitor(loop.metrics, loop.scheduler, lambda: self.state, loop.problems)
        self._stop_height = StopHeight(loop.metrics, parts.chain.limit_rounds(parts.rounds), parts.early_stopping)
        self._rest = None if parts.rest_directory is None else Rest(parts.rest_directory, loop.metrics, loop.scheduler)
        self._traces = ValidatorTraces(loop.tracer)
        self._checkpoints = CheckpointKeeper(parts.topics.log.topic_id)
        self._updates_topic_id = parts.topics.updates.topic_id
        pruned_payloads = None if parts.keep_payloads else parts.payloads
        self._retention = Retention(parts.caches, pruned_payloads, parts.chain.genesis.first_vectors, kept_steps=None)
        self._best = None if parts.best_path is None else BestModelKeeper(parts.best_path, self._retention)

        self._build_node()
        self._build_topic_readers()
        self._monitor = LogMonitor(
            self._follower,
            loop.scheduler,
            self._log_reader.read_again,
            on_mismatch=MismatchReport(loop).restart,
            on_issue=on_log_issue,
        )

    def _build_node(self) -> None:
        """Build the node, the follower that computes its state from the log, and the outbox that writes its records."""
        parts = self._parts
        loop = self._loop

        self._outbox = Outbox(parts.topics.log)
        self._follower = LiveFollower(
            TracedLog(self._outbox, self._traces, lambda: self.state),
            parts.start.state,
            loop.scheduler,
            parts.start.offset,
            choose_vote_delay_ms=_choose_vote_delay_ms,
            on_failure=loop.fail,
        )

        self._recovery = LogRecovery(parts.round_path, parts.seals, parts.identity, self._follower, self._outbox, loop)
        self._node = ValidatorNode(
            Environment(self._follower, loop.scheduler, Durations(0)),
            parts.identity,
            TracedScorer(parts.scorer, self._traces),
            seals=self._recovery,
            reading=parts.reading,
        )

        self._follower.subscribe(
            on_record=self._on_record,
            on_refused=self._chain_metrics.on_refused,
            on_commit=self._on_commit,
            on_recovery=lambda state: self._retention.on_block(state.head.header),
            on_closed=lambda state: mark("closed", state.core.height),
        )
        self._follower.subscribe(on_refused=lambda step: self._floods.note("log", step.record, step.broken))

    def _build_topic_readers(self) -> None:
        """Build the threads that pass the log to the follower and the updates to the receiver, and watch them."""
        parts = self._parts
        loop = self._loop

        self._receiver = Receiver(
            parts.payloads,
            loop.scheduler,
            wants=self._wants,
            deliver=self._deliver,
            relay=self._relay,
            on_begun=self._traces.on_begun,
            authenticate=lambda kind, record: authenticate(self.state, kind, record),
            on_unused=partial(self._floods.note, "updates"),
        )

        self._log_reader = TopicReader(
            parts.topics.log, loop.scheduler, self._on_log, loop.fail, self._get_log_pause_s, times_round_trips=True
        )
        self._updates_reader = TopicReader(
            parts.topics.updates, loop.scheduler, self._receiver.take, loop.fail, self._get_updates_pause_s
        )

        loop.watchdog.watch("The reader of the log", self._log_reader.get_progress)
        loop.watchdog.watch("The reader of updates", self._updates_reader.get_progress)

    @property
    def state(self) -> ChainState:
        """The chain's state, as far as the log is read. Any thread may read it."""
        return self._follower.state

    @property
    def certified_models(self) -> frozenset[bytes]:
        """The digests of the blocks' models that the validator keeps. Any thread may read them."""
        return self._retention.models

    def run(self, *, on_caught_up: Callable[[], None], on_stop: Callable[[], None] = _do_nothing) -> None:
        """Read the log to its end, then receive updates and do the validator's work until the loop stops.

        Args:
            on_caught_up: Called once, when all records that the log has now have been read.
            on_stop: Releases blocked workers when the loop has ended.

        Raises:
            FlobcError: After an error that a retry cannot fix.
        """
        start = self._parts.start
        self._retention.on_block(start.state.head.header)
        self._log_reader.start({0: start.offset}, self._follower.expect)

        try:
            self._loop.run(step=partial(self._step, on_caught_up), on_stop=on_stop)
        finally:
            self._log_reader.stop(STOP_S)
            self._outbox.stop(STOP_S)
            self._updates_reader.stop(STOP_S)
            if self._monitor.has_mismatch:  # its newest checkpoints may follow from the wrong records
                with suppress(FlobcError, OSError):
                    log_start = self._parts.topics.log.starts().get(0, 0)
                    self._parts.snapshots.roll_back(self._monitor.first_checked_offset, log_start)

    def limit_steps(self, steps_per_model: int) -> None:
        """Start to delete old steps. Only the scorer loads the codec, and so knows how many are as large as a model."""
        self._retention.limit_steps(max(FEWEST_STEPS, steps_per_model))

    def _step(self, on_caught_up: Callable[[], None]) -> None:
        """Start what the validator has to do. The loop calls this after every event.

        The node works only after the log is read to its end, the log leads to the round that this validator sealed
        last, and the stored payloads are checked. It stops working at the stop height, while it rests, or if a study
        does not allow it.
        """
        if not self._follower.caught_up:  # the rest of the log may show that the work is done
            return

        state = self.state
        # The start position is checked before the log, because a wrong offset looks like a log that has lost records.
        self._parts.start.require_proof(state)
        if not self._recovery.restore_log():
            return

        if not self._is_caught_up:
            self._is_caught_up = True
            self._chain_metrics.start_counting()
            self._floods.start()
            self._start_receiving()
            on_caught_up()
            logger.info("caught up at height %d", state.height)

        # If the disk is full, storing the next seal reports that and is retried.
        with suppress(OSError):
            self._recovery.store_newest()

        is_member = takes_part(state, self._key)
        if is_member != self._is_member:
            self._is_member = is_member
            self._on_membership(is_member)

        self._stop_height.note_trainers(state)
        if not self._has_checked_payloads or self._stop_height.is_reached(state.height):
            return
        if self._rest is not None and self._rest.is_resting(state, has_converged=self._chain_metrics.has_converged):
            return
        if self._parts.chain.allows_work(state, self._loop.fail):
            self._node.step()

    def _start_receiving(self) -> None:
        """Check the payloads that were stored before this start, and start to read the updates topic."""

        def on_checked(headers: list[UpdateHeader]) -> None:
            self._has_checked_payloads = True
            self._deliver(headers)

        self._loop.scheduler.submit("check payloads", self._check_stored_payloads, duration_ms=0, done=on_checked)

        is_unconfirmed = self._key in list_unconfirmed(self.state)
        if is_unconfirmed or not takes_part(self.state, self._key):
            # A new validator judges only updates from after it has confirmed the plan that adds it (CHAIN-15). So it
            # skips to the end of the topic.
            self._updates_reader.rewind(self._parts.topics.updates.ends)
        self._updates_reader.start(self._parts.start.updates)

    def _check_stored_payloads(self) -> list[UpdateHeader]:
        """Check the payloads on disk after a start, and return the headers of those that are intact and still needed.

        Damaged payloads are deleted, because a power failure may have damaged the newest ones. Payloads that no round
        needs any more are deleted too, unless all payloads are kept: ``Retention`` deletes only those that it has seen
        since this start. A worker thread runs this.
        """
        payloads = self._parts.payloads
        intact = []
        for header in payloads.list_headers():
            update = compute_update_id(header)
            if not self._wants(header):
                if not self._parts.keep_payloads:
                    payloads.drop([update])
                continue

            payload = get_if_intact(payloads.get, update)
            if payload is not None and is_genuine(payload):
                intact.append(header)
            else:
                payloads.drop([update])
        return intact

    def _wants(self, header: UpdateHeader) -> bool:
        """Return whether an update may still be voted on, or is part of a round that waits for its certificate."""
        state = self.state
        if not takes_part(state, self._key):
            return False

        uncertified = state.closed or state.scoring
        is_in_round = uncertified is not None and header.update_id in uncertified.body.updates
        return is_in_round or is_wanted(state, header)

    def _deliver(self, headers: list[UpdateHeader]) -> None:
        """Pass updates whose payloads are stored to the node."""
        self._loop.metrics.add("flobc_updates_received_total", len(headers))
        self._loop.metrics.add("flobc_update_received_bytes_total", sum(header.size_bytes for header in headers))
        for header in headers:
            mark("received", header.base_height + 1)
            self._traces.on_received(compute_update_id(header), header.size_bytes)
            self._retention.on_update(header)

        self._node.on_payloads(headers)

    def _relay(self, request: Request) -> None:
        """Append a member's request to the log, for example to join the chain or to leave it.

        Duplicates from several validators are harmless. Requests that the chain would refuse are dropped, because
        anyone could fill the log with them.
        """
        if isinstance(request, Presence) and self._rest is not None:
            self._rest.on_presence(self.state, request)
        if isinstance(request, Announcement):  # a trainer that has left cannot repeat it, so the node keeps it
            self._node.on_announcement(request)
            return
        if self._key not in self.state.validators or not self._has_room(request):
            return

        # Try the request on the current state. ``broken`` names the rule that it would break.
        step = take_record(self.state, encode_record(request))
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

        has_free_place = follower.count_waiting(Join) < count_free_places(follower.state)
        return has_free_place and not follower.is_waiting(Join, request.trainer)

    def _get_log_pause_s(self) -> float:
        return compute_log_pause_s(self.state, self._log_reader.round_trip_s)

    def _get_updates_pause_s(self) -> float:
        """Return the pause between two reads of the updates topic. Any thread may call this."""
        longest_s = _choose_vote_delay_ms(self.state) / 1000  # far below the deadline
        return min(compute_updates_pause_s(self._awaited_updates - self._node.held_updates), longest_s)

    def _on_log(self, entries: list[Entry]) -> None:
        self._monitor.take(entries)

    def _on_record(self, step: Step) -> None:
        """Pass a record's effect on the state to all that follow the log, and announce a block that it certified."""
        self._checkpoints.take(step, self._follower.offset)
        self._recovery.on_record(step)
        if self._rest is not None:
            self._rest.on_record(step)

        if step.committed is not None:
            parent = step.before.head
            if self._best is not None:
                self._best.on_block(parent.certified_header, step.committed.certified_header)
            if self._parts.early_stopping is not None:
                self._parts.early_stopping.add(step.committed.header)
            self._on_certified(step.committed, parent.header, step.before.params)

        self._chain_metrics.on_record(step)

    def _on_commit(self, state: ChainState) -> None:
        """After a new block, delete what is no longer needed, log the block, and save a snapshot for a restart."""
        self._retention.on_block(state.head.header)
        self._awaited_updates = get_target(state.params.sync, state.round_view) or 0
        if not self._is_caught_up:
            return

        self._retention.on_commit(state)
        self._receiver.forget_unwanted()
        self._log_block(state)

        checkpoint = self._checkpoints.newest
        if checkpoint is not None:
            self._parts.snapshots.save(Snapshot(checkpoint, self._receiver.get_positions(), self._updates_topic_id))

    def _log_block(self, state: ChainState) -> None:
        head = state.head_digest.hex()[:SHOWN_DIGITS]
        extra = {
            "height": state.height,
            "trace": self._traces.blocks.get(state.height),
            "linked_trace_ids": list_trace_ids(self._traces.updates.list_accepted(state.head)),
        }
        logger.info("block %d: %d accepted, head %s", state.height, len(state.head.accepted), head, extra=extra)
