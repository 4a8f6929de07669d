"""A chain of services on one broker in memory: each on a thread and a loop of its own, as in a process of its own."""

import shutil
import sys
import threading
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from functools import partial
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from flobc.adapters.filesystem.decryption_key_store import FileReadingKeys, FileSecrets
from flobc.adapters.filesystem.object_store import FolderStore
from flobc.adapters.filesystem.record_log import FileLastHeader
from flobc.adapters.filesystem.stores import FileModels, FilePayloads
from flobc.adapters.memory_stores import MemoryBlocks, MemoryModels, MemoryPayloads, MemorySeals
from flobc.adapters.redis.stores import LedgerStores
from flobc.chain.model_history import ModelHistory
from flobc.config.run_parameters import ResolvedSettings
from flobc.learning.frameworks.thread_limits import prepare_worker
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.model_spec import build_step_coding
from flobc.learning.tasks import get_task
from flobc.node.batched_training import BatchedTraining
from flobc.node.certified_models import CertifiedModels
from flobc.node.learning_engine import LearningEngine
from flobc.node.light_follower import LightFollower
from flobc.node.model_download import ModelUpdater
from flobc.node.novelty import PublicDirections
from flobc.node.payload_encryption import PayloadReader
from flobc.node.peer_fetching import FetchedModels
from flobc.node.trainer import TrainerContext, TrainerSpec
from flobc.node.validator_jobs import LocalScorer
from flobc.ports.ledger_client import read_certified_headers
from flobc.ports.stores import ReadingStores
from flobc.ports.telemetry import NO_TRACES, Meter, Tracer
from flobc.preparation.genesis_builder import prepare_chain
from flobc.preparation.node_learners import open_learners
from flobc.protocol.blocks import Block
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.identity import Identity
from flobc.protocol.messages import Join, UpdateHeader, read_record
from flobc.protocol.roles.log_checkpoint import Checkpoint
from flobc.runtime.chain_metrics import StopHeight
from flobc.runtime.early_stopping import EarlyStopping
from flobc.runtime.event_loop import UPDATE_PARTITIONS, EventLoop, Topics
from flobc.runtime.health_issues import HealthIssues
from flobc.runtime.log_start_position import Snapshots, find_validator_start
from flobc.runtime.study_guard import ServiceChain
from flobc_ledger.archiver import Archiver, ArchiveSource
from flobc_ledger.pruning import Pruner
from flobc_ledger.service import LedgerService
from flobc_trainer.monitors import TrainerMonitors
from flobc_trainer.service import Pace, TrainerHost, build_model_store, list_keys_to_follow
from flobc_trainer.update_spool import TrainerStorage, restore_last_headers
from flobc_validator.service import ServiceParts, ValidatorService
from tests.support.learners import bind, build_training_engine
from tests.support.memory_peers import MemoryLedgerPeer
from tests.support.memory_stores import LedgerModels, MemoryCheckpoints, MemoryModelIndex, MemoryStates, MemorySteps
from tests.support.memory_topics import MemoryBroker
from tests.support.study_chain import start_study
from tests.support.waiting import PATIENCE_S, wait_until

TASK = "examples.numpy_task:task"
ENDLESS_MS = 600_000
"""A round timeout that does not pass during a test."""


class SilentUpdates:
    """The updates topic of a Kafka that takes records but never acknowledges them."""

    def __init__(self) -> None:
        self.taken = threading.Event()
        self._inner = MemoryBroker().open("updates", UPDATE_PARTITIONS)
        self.partitions = UPDATE_PARTITIONS
        self.read = self._inner.read
        self.seek = self._inner.seek
        self.ends = self._inner.ends
        self.starts = self._inner.starts
        self.close = self._inner.close
        self.require_unchanged = self._inner.require_unchanged

    def find_partition(self, key: bytes) -> int:
        return self._inner.find_partition(key)

    def append(self, key: bytes, value: bytes, traces: object = ()) -> Future[None]:
        if isinstance(read_record(value), UpdateHeader):
            self.taken.set()
        return Future()


class PausingStopHeight(StopHeight):
    """Also keeps trainers from working while the chain is at the simulation's ``pause_height``."""

    def __init__(self, meter: Meter, simulation: ServiceSimulation, early: EarlyStopping) -> None:
        super().__init__(meter, simulation.chain.limit_rounds(simulation.rounds), early)
        self._simulation = simulation

    def is_reached(self, height: int) -> bool:
        return super().is_reached(height) or height >= self._simulation.pause_height


class Service:
    """One service's thread, which calls ``run`` with a new loop."""

    def __init__(self, run: Callable[[EventLoop], None], tracer: Tracer = NO_TRACES) -> None:
        self.loop = EventLoop(prepare_worker, tracer=tracer)
        self.error: BaseException | None = None
        self._thread = threading.Thread(target=self._run, args=(run,), daemon=True)
        self._thread.start()

    def _run(self, run: Callable[[EventLoop], None]) -> None:
        try:
            run(self.loop)
        except BaseException as error:
            self.error = error

    def stop(self) -> None:
        self.loop.stop()
        self._thread.join(PATIENCE_S)
        assert not self._thread.is_alive()
        if self.error is not None:
            raise self.error


class ServiceSimulation:
    """Validators, trainers and a ledger that know each other by topics and peers alone."""

    def __init__(self, settings: ResolvedSettings, directory: Path, *, is_study: bool = False) -> None:
        self.settings = settings
        self.directory = directory
        self.task = get_task(settings.task)
        self.prepared = prepare_chain(settings, as_workload(self.task))
        self.chain = ServiceChain(self.prepared.genesis)
        if is_study:
            self.prepared, self.chain = start_study(self.prepared)
        self.genesis = self.prepared.genesis

        self.learners = open_learners(settings, self.prepared.workload)
        self.shards = self.learners.shards
        self.identities = list(self.prepared.trainers)
        self.trainer_shards = list(self.shards.trainers)
        self.joins: dict[int, Join | None] = {}

        # A test may change these before it starts a service.
        self.tracer: Tracer = NO_TRACES
        self.keep_payloads = True
        self.keep_blocks = 0
        self.keeps_best = False
        self.rests = False
        self.rounds = 0
        self.patience = 0
        self.pause_height = sys.maxsize
        self.min_interval_ms = 0
        self.keeps_updates = False

        # The services that run.
        self.validators: dict[int, tuple[Service, ValidatorService]] = {}
        self.followers: dict[int, LightFollower] = {}
        self.trainers: dict[int, Service] = {}
        self.others: list[Service] = []
        self.archiver: Archiver | None = None
        self.snapshots: dict[int, Snapshots] = {}
        self.fetched: Counter[str] = Counter()
        """How many steps and whole models all trainers have fetched."""

        # What survives the restart of a service.
        self.archive = FolderStore(directory / "ledger-archive")
        self.archive_issues: list[str | None] = []
        self.broker = MemoryBroker()
        self.open_topics()
        self._validator_models = [self._build_models() for _ in self.prepared.validators]
        self.validator_payloads = [MemoryPayloads() for _ in self.prepared.validators]
        self.validator_seals = [MemorySeals() for _ in self.prepared.validators]
        self._validator_steps = [MemorySteps() for _ in self.prepared.validators]
        self._open_ledger(LedgerModels())

    def _open_ledger(self, models: MemoryModels) -> None:
        self.blocks = MemoryBlocks(build_initial_state(self.genesis).head_digest)
        self.states = MemoryStates()
        self.models = models
        self.checkpoints = MemoryCheckpoints()
        self.steps = MemorySteps()
        self.index = MemoryModelIndex()

    @property
    def stores(self) -> LedgerStores:
        return LedgerStores(self.blocks, self.states, self.models, self.checkpoints, self.steps, self.index)

    def open_models(self) -> ModelHistory:
        """The models of a ledger; the simulation stands for the validators."""
        return ModelHistory(self.genesis, self.stores, self)

    def get_model(self, digest: bytes) -> NDArray[np.float32] | None:
        return self.fetch_model(digest)

    def get_step(self, digest: bytes, size_bytes: int, on_piece: object = None) -> bytes | None:
        return next((step for steps in self._validator_steps if (step := steps.get(digest)) is not None), None)

    def ask(self) -> Checkpoint | None:
        """A checkpoint of the first validator that has one."""
        actual = (snapshots.get_checkpoint() for snapshots in list(self.snapshots.values()))
        return next((checkpoint for checkpoint in actual if checkpoint is not None), None)

    def open_topics(self) -> Topics:
        """New handles to both topics, with their own read positions."""
        return Topics(self.broker.open("log"), self.broker.open("updates", UPDATE_PARTITIONS))

    def _build_models(self) -> MemoryModels:
        models = LedgerModels()
        models.put(self.genesis.initial_model, self.prepared.initial_model)
        return models

    def fetch_model(self, digest: bytes) -> NDArray[np.float32] | None:
        """A model from the first validator that has it."""
        actual = (models.get(digest) for models in self._validator_models)
        return next((model for model in actual if model is not None), None)

    def start(self) -> None:
        """Start all validators, a ledger and all trainers."""
        for index in range(len(self.prepared.validators)):
            self.start_validator(index)
        self.start_ledger()
        for index in range(len(self.prepared.trainers)):
            self.start_trainer(index)

    def start_validator(self, index: int) -> None:
        """Start a validator with what it has stored, and wait until it has read the log."""
        caught_up: list[ValidatorService] = []

        def run(loop: EventLoop) -> None:
            service = ValidatorService(self._build_validator_parts(index, loop), loop)
            service.limit_steps(build_step_coding(self.genesis).steps_per_model)
            service.run(on_caught_up=lambda: caught_up.append(service))

        thread = Service(run, self.tracer)
        wait_until(lambda: bool(caught_up) or thread.error is not None, f"validator {index}'s start")
        if thread.error is not None:
            raise thread.error
        self.validators[index] = (thread, caught_up[0])

    def _build_validator_parts(self, index: int, loop: EventLoop) -> ServiceParts:
        identity = self.prepared.validators[index]
        models = FetchedModels(self._validator_models[index], self.fetch_model, loop.stopping)
        payloads = self.validator_payloads[index]
        reading = self.open_reading_stores(index)
        reader = PayloadReader(self.genesis, [identity], stores=reading)
        engine = LearningEngine(
            self.genesis,
            CertifiedModels(models, 1 << 27),
            payloads.get,
            reader=reader,
            steps=self._validator_steps[index],
        )
        public = PublicDirections(engine, MemoryModels(), identity)

        topics = self.open_topics()
        snapshots = Snapshots(self.directory / f"snapshot-{index}", loop)
        self.snapshots[index] = snapshots
        snapshot = snapshots.load(get_chain_id(self.genesis))

        return ServiceParts(
            chain=self.chain,
            identity=identity,
            scorer=LocalScorer(engine, self.learners.validators[index], public, self.shards.common_examples),
            payloads=payloads,
            seals=self.validator_seals[index],
            caches=engine,
            topics=topics,
            snapshots=snapshots,
            start=find_validator_start(self.genesis, topics, snapshot, self.ask, identity.public_key),
            round_path=self.directory / f"round-{index}",
            keep_payloads=self.keep_payloads,
            rounds=self.rounds,
            reading=reading,
            best_path=self.directory / f"best-{index}" if self.keeps_best else None,
            early_stopping=EarlyStopping(
                self.genesis, loop.metrics, self.patience, path=self.directory / f"plateau-{index}"
            ),
            rest_directory=self.directory / f"validator-{index}" if self.rests else None,
        )

    def open_reading_stores(self, index: int) -> ReadingStores | None:
        """A validator's reading keys and secrets on disk, if updates are encrypted."""
        if self.genesis.params.payloads == "open":
            return None

        chain = get_chain_id(self.genesis)
        place = self.directory / f"validator-{index}"
        place.mkdir(exist_ok=True)
        return ReadingStores(FileReadingKeys(place, chain), FileSecrets(place, chain), self.validator_payloads[index])

    def stop_validator(self, index: int) -> None:
        self.validators.pop(index)[0].stop()

    def start_ledger(self) -> None:
        def run(loop: EventLoop) -> None:
            stores = self.stores
            log = self.open_topics().log
            archiver = self.open_archiver(loop.stopping) if self.keep_blocks else None
            self.archiver = archiver
            pruner = Pruner(self.genesis, stores, log, self.ask, self.keep_blocks, archiver)
            start = loop.wait_for_result("The log", pruner.find_start)
            start_archiver = (lambda: None) if archiver is None else archiver.start
            if start is not None:
                LedgerService(log, stores, self.open_models(), pruner, start, loop, on_caught_up=start_archiver).run()

        self.others.append(Service(run, self.tracer))

    def open_archiver(self, stopping: threading.Event) -> Archiver:
        source = ArchiveSource(self.genesis, self.stores, self.open_models(), lambda: self.broker.open("log"))
        return Archiver(source, self.archive, self.keep_blocks, stopping, self.archive_issues.append)

    def start_trainer(self, index: int) -> None:
        """Start a trainer, anew or with what it kept."""
        self.start_trainers((index,))

    def start_newcomer(self, identity: Identity, join: Join | None, shard: int) -> None:
        """Start a trainer that is not in the genesis and learns on another one's shard."""
        self.identities.append(identity)
        self.trainer_shards.append(self.shards.trainers[shard])
        self.joins[len(self.identities) - 1] = join
        self.start_trainer(len(self.identities) - 1)

    def start_trainers(self, indices: Sequence[int], seed: int = 0, *, batched: bool = False) -> None:
        """Start a process of these trainers. With another ``seed``, their trainings differ from earlier ones."""
        ledger = MemoryLedgerPeer(self.genesis, self.blocks, self.states, self.open_models(), self.steps)
        specs = [
            TrainerSpec(
                index, self.identities[index], bind(self.task, self.trainer_shards[index]), join=self.joins.get(index)
            )
            for index in indices
        ]

        def run(loop: EventLoop) -> None:
            read_headers = partial(read_certified_headers, self.genesis, ledger)
            early = EarlyStopping(self.genesis, loop.metrics, self.patience, read_headers=read_headers)
            keys = list_keys_to_follow(self.chain, specs)
            follower = LightFollower(self.genesis, ledger, loop.scheduler, keys, on_header=early.add)
            updates = self.open_topics().updates
            storages = [self.open_storage(index) for index in indices]
            if not restore_last_headers([storage.signed for storage in storages], follower.state.chain, updates, loop):
                return

            monitors = TrainerMonitors(HealthIssues(loop.metrics), loop.scheduler)
            updater = ModelUpdater(self.genesis, ledger, on_fetch=lambda form, _: self.fetched.update([form]))
            models = build_model_store(updater, follower, loop, monitors.on_fetch)
            engine = build_training_engine(self.genesis, models)
            host = TrainerHost(
                self.chain,
                self.prepared.workload,
                TrainerContext(engine, self.settings.seed + seed),
                updates,
                follower,
                loop,
                pace=Pace(PausingStopHeight(loop.metrics, self, early), self.min_interval_ms, self.keeps_updates),
                monitors=monitors,
                batching=BatchedTraining(engine, loop.scheduler) if batched else None,
            )

            for spec, storage in zip(specs, storages, strict=True):
                host.add_trainer(spec, storage)
            self.followers[indices[0]] = follower
            host.run()

        self.trainers[indices[0]] = Service(run, self.tracer)

    def open_storage(self, index: int) -> TrainerStorage:
        """What a trainer keeps on disk."""
        place = self.directory / f"trainer-{index}"
        (place / "spool").mkdir(parents=True, exist_ok=True)
        identity = self.identities[index]
        signed = FileLastHeader(place / "signed", build_initial_state(self.genesis).chain, identity.public_key)
        return TrainerStorage(FilePayloads(place / "spool"), signed, FileModels(place / "residuals"))

    def lose_volume(self, index: int) -> None:
        """Leave nothing of what a trainer kept."""
        shutil.rmtree(self.directory / f"trainer-{index}")

    def wipe_ledger(self) -> None:
        """Begin with the first model alone, as a ledger whose Redis was wiped. Stop ledgers and trainers first."""
        self._open_ledger(self._build_models())

    def stop_trainers(self, first: int) -> None:
        """Stop the process that begins with this trainer."""
        self.trainers.pop(first).stop()
        self.followers.pop(first, None)  # it has none if it was still starting

    def stop_ledgers(self) -> None:
        while self.others:
            self.others.pop().stop()

    def require_no_error(self) -> None:
        for service in self._list_services():
            if service.error is not None:
                raise service.error

    def _list_services(self) -> list[Service]:
        validators = [thread for thread, _ in self.validators.values()]
        return [*validators, *self.trainers.values(), *self.others]

    def get_height(self, index: int) -> int:
        """The height that a validator has reached."""
        _, service = self.validators[index]
        return service.state.height

    def wait_for_height(self, height: int) -> None:
        """Wait until every running validator, every trainer and the ledger have reached this height."""

        def arrived() -> bool:
            self.require_no_error()
            if len(self.followers) < len(self.trainers):
                return False
            heights = [self.get_height(index) for index in self.validators]
            heights += [follower.state.height for follower in self.followers.values()]
            return min(*heights, self.blocks.height) >= height

        wait_until(arrived, f"block {height} everywhere")

    def pause_at(self, height: int) -> None:
        """Let trainers work only on bases below ``height``. Under bsp, no block can then follow that height."""
        self.pause_height = height
        for trainer in self.trainers.values():
            trainer.loop.scheduler.post(lambda: None)  # a loop steps after each event

    def advance_to(self, height: int) -> None:
        """Move a paused chain to ``height``, block by block, so that no service falls behind by more than one."""
        for next_height in range(self.pause_height, height + 1):
            self.pause_at(next_height)
            self.wait_for_height(next_height)

    def read_log(self) -> list[bytes]:
        """Every record of the log, good or bad."""
        topic = self.broker.open("log")
        topic.seek({0: 0})
        return [entry.value for entry in topic.read(0.0)]

    def get_blocks(self) -> list[Block]:
        actual = [self.blocks.get(height) for height in range(1, self.blocks.height + 1)]
        return [block for block in actual if block is not None]

    def stop(self) -> None:
        """Stop all services. If one of them has failed, raise its error."""
        services = self._list_services()
        for service in services:
            service.loop.stop()
        for service in services:
            service.stop()
