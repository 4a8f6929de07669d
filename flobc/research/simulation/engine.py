"""All nodes of a chain in one process and on one clock: the core of ``flobc run`` and of simulations.

Theory of operation: a round passes through this module in the order of its methods. Trainers get a certified model
(``_spread_head``). Each trains on its own shard and publishes a signed payload (``_publish``), which reaches the
validators (``_arrive``). They score it, vote, aggregate and seal on a shared log (``_step_validators``). The last seal
commits a block (``_on_commit``): it is stored and counted, its model is tested, and the next round begins.

Log, blocks, payloads, models and seals are in the stores, so a stopped run can resume.

The network is perfect here: every validator sees the end of the log at once. ``faulty_engine.py`` adds
a network between the nodes, and lets them crash, lag and lie.
"""

import functools
import logging
import math
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from weakref import WeakValueDictionary

from flobc.analysis.stalled_round import find_stalled_round
from flobc.chain.liar_tolerance import describe_unused
from flobc.chain.round_observers import Observer, TestReport
from flobc.chain.run_directory import Stores
from flobc.config.run_parameters import ResolvedSettings
from flobc.errors import DataError, FlobcError, UsageError
from flobc.host.process_memory import limit_kept_memory
from flobc.learning.data.site_results import measure_public_sites
from flobc.learning.frameworks.thread_limits import limited_threads, prepare_worker
from flobc.learning.learners.port import Learner, Learners
from flobc.learning.privacy.accountant import count_affordable
from flobc.node.certified_models import CertifiedModels
from flobc.node.chain_followers import Environment, SharedLog
from flobc.node.learning_engine import LearningEngine
from flobc.node.local_update import TrainingEngine
from flobc.node.mapped_vectors import move_to_file, release
from flobc.node.novelty import PublicDirections
from flobc.node.payload_encryption import PayloadReader
from flobc.node.payload_transfer import is_genuine
from flobc.node.retention import Retention
from flobc.node.schedulers import VirtualScheduler, WallScheduler
from flobc.node.trainer import TrainerContext
from flobc.node.validator import ValidatorNode
from flobc.node.validator_jobs import LocalScorer
from flobc.numerics.codecs.chunking import EncodedUpdate
from flobc.numerics.thread_pool import available_cores, inline
from flobc.ports.scheduler import Scheduler
from flobc.ports.stores import LazyChunks, Payload
from flobc.preparation.genesis_builder import PreparedChain, list_first_vectors
from flobc.protocol.best_model import BestModel, Plateau, apply_header, choose_best, get_monitored
from flobc.protocol.consensus.presence import is_over
from flobc.protocol.consensus.state import ChainState, build_initial_state, exceeds_norm_bound
from flobc.protocol.messages import Announcement, Join, UpdateHeader, compute_update_id
from flobc.protocol.params import ChainParams
from flobc.protocol.roles.update_queue import is_open
from flobc.protocol.sync_schemes import is_base_allowed
from flobc.research.attacks.attacker_builder import fit_attack
from flobc.research.simulation.attacker_knowledge import Adversary
from flobc.research.simulation.memory_budget import (
    DECODED_BYTES,
    HELD_BYTES,
    LARGE_BYTES,
    count_model_bytes,
    has_room,
    scores_ahead,
)
from flobc.research.simulation.node_behaviour import choose_behaviour
from flobc.research.simulation.result_collector import ResultCollector
from flobc.research.simulation.scenario import Scenario
from flobc.research.simulation.steering import build_approval, build_training_plan, describe_steering
from flobc.research.simulation.trainer_states import TrainerStates
from flobc.research.simulation.trainers import FIRST_ENTROPY, Trainers, TrainingPool
from flobc.research.simulation.worker_learners import WorkerLearner, Workers

logger = logging.getLogger(__name__)

_MAX_KEPT_FREE_BYTES = 1 << 26
NETWORK_MS = 5
"""Virtual time from publishing a payload until all validators have it."""
TEST_MS = 1
"""Virtual time of a test, which does not affect the chain."""
_TASK_JOBS = ("train", "evaluate", "score", "assess", "test")
"""The jobs that call the task, which can be in other processes."""


class ChainStoppedError(FlobcError):
    """The nodes that run cannot make the next block."""


@dataclass(frozen=True)
class EngineDeps:
    """The parts of which a simulation is built.

    Attributes:
        prepared: The task, the genesis, the first model and the keys of all nodes.
        learners: The learner of each node, and of the test.
        stores: Where log, blocks, payloads, models and seals are kept.
        observer: An object that is notified of each update, round and test.
        workers: The number of worker threads; 0 means one per core.
        processes: Train and score in place of this process, or None.
        tests_from: The models before this height are not tested, except the first and the last.
    """

    prepared: PreparedChain
    learners: Learners
    stores: Stores
    observer: Observer
    workers: int = 0
    processes: Workers | None = None
    tests_from: int = 0


class SimulationEngine:
    """All nodes of one chain. The methods must be called on the clock's loop.

    Args:
        settings: The value of every parameter of the run.
        deps: Members, data, stores and the observer.
        scenario: The speeds of the nodes and the attacks by validators. Default: an empty scenario.

    Attributes:
        clock: Runs all callbacks and jobs, in virtual or in real time.
        log: The chain's log, with the state at its end.
        behaviour: Which nodes attack, and which are slow.
        speeds: The virtual durations of the nodes' work.
        adversary: The attacking trainers.
        collector: Collects times, tests and undecided updates for the result.
        best: The best model that the validators have measured so far, or None.
        refusals: A sentence for each validator that refuses the common examples, by its number.
    """

    lags = False
    """Whether validators see new log records with a delay."""

    def __init__(self, settings: ResolvedSettings, deps: EngineDeps, scenario: Scenario | None = None) -> None:
        scenario = scenario or Scenario()
        prepared = deps.prepared
        stores = deps.stores
        genesis = prepared.genesis

        self._settings = settings
        self._monitored_metric = get_monitored(genesis, settings.monitor)
        self._deps = deps
        self._scenario = scenario
        self._common_examples = prepared.common_examples

        in_processes = deps.processes is not None
        self._is_virtual = settings.clock == "virtual"
        self._scores_ahead = scores_ahead(
            genesis, is_virtual=self._is_virtual, in_processes=in_processes, lags=self.lags
        )
        self._checks_together = self._is_virtual and not self.lags and can_check_together(genesis.params)
        self._holds_updates = has_room(genesis, settings.trainers)
        if not self._holds_updates:
            limit_kept_memory(_MAX_KEPT_FREE_BYTES)

        # If worker processes compute, half of the threads only wait for them. The others can encode.
        self._executor = build_executor(2 * deps.workers if in_processes else deps.workers)
        self.clock = self._build_clock()

        self.behaviour = choose_behaviour(settings, scenario, prepared, deps.learners.shards)
        self.speeds = self.behaviour.speeds
        self._attackers = {prepared.trainers[index].public_key for index in self.behaviour.attacks}

        for digest, vector in list_first_vectors(prepared.workload, genesis, prepared.initial_model).items():
            if stores.models.get(digest) is None:
                stores.models.put(digest, vector)
        release(prepared.initial_model)
        self._engine = self._build_learning_engine()
        pruned_payloads = None if stores.keep_payloads else stores.payloads
        self._retention = Retention(self._engine, pruned_payloads, genesis.first_vectors, serves_trainers=True)

        self.log = SharedLog(stores.log, build_initial_state(genesis), remembers=self.lags, on_append=self._on_append)
        self.log.subscribe(on_commit=self._record_block)
        self.collector = ResultCollector(prepared, self.behaviour.attack_names, deps.observer, self.clock)

        self._states = TrainerStates(prepared.workload, stores.state_directory, settings.trainers)
        self.adversary = self._build_adversary()
        self._trainers = self._build_trainers()
        self._nodes: Sequence[ValidatorNode] = ()
        self._scorers: list[LocalScorer] = []
        self.refusals: dict[int, str] = {}

        # The payloads that trainers in this process have signed, by update id. They need no check of the signature.
        self._local_payloads: WeakValueDictionary[bytes, Payload] = WeakValueDictionary()
        # The ids of the updates that were signed before a restart, by trainer, base height and k.
        self._ids_before_restart: dict[tuple[bytes, int, int], bytes] = {}
        self._open: dict[bytes, UpdateHeader] = {}  # the delivered updates that a block can still decide
        self._arrivals: Counter[int] = Counter()  # how many updates are on their way, by the time of their arrival
        self._awaits_more_arrivals = False

        self._rounds = 0
        self._parent_header = self.state.head.certified_header
        self.best: BestModel | None = None
        self._plateau = Plateau(settings.monitor)

    @property
    def state(self) -> ChainState:
        """The state at the end of the log."""
        return self.log.state

    def run(self, rounds: int) -> None:
        """Continue until the chain has ``rounds`` blocks and the last model is tested.

        The run ends earlier if an observer asks for it, if the trainers' scripts have finished, or as
        ``patience`` in the settings says.

        Raises:
            ChainStoppedError: If no running node can close the next round.
        """
        self._rounds = rounds
        self._start_nodes()
        if self._has_stalled():  # --patience had already ended the run that is being resumed
            self._rounds = self.state.height
            if build_training_plan(self.state, self._deps.prepared.settings.training) is not None:
                logger.warning(
                    "The new training settings are not used, because --patience ended the run in round %d; to "
                    "continue, give them with a higher --patience.",
                    self.state.height,
                )

        # Subscribe only now: the blocks that a resumed run has replayed must not open rounds.
        self.log.subscribe(on_commit=self._on_commit)
        self.collector.on_start(self.state, rounds, self.log.size_bytes)
        if self.state.height < self._rounds:
            for sentence in describe_steering(self.state, self._deps.prepared.settings.training, rounds):
                logger.warning("%s", sentence)
            self._open_round(self.state)
        self._test_model()

        workload = self._deps.prepared.workload
        is_finished = self._is_finished if workload.is_repeatable else self._is_finished_or_over
        # The loop runs short jobs itself, so it must compute exactly like the workers.
        with limited_threads(), inline():
            if not self.clock.run_until(is_finished):
                raise ChainStoppedError(self._explain_stop())

        workload.finish(lambda: self._engine.models.get(self.state.head.header.model))

    def close(self) -> None:
        """Stop the workers and drop their jobs."""
        self._executor.shutdown(wait=True, cancel_futures=True)
        self._states.close()

    def _on_append(self, offset: int, record: bytes) -> None:
        """Pass a new record to the nodes. Here they all read the shared log's state, so there is nothing to do."""

    def _build_clock(self) -> Scheduler:
        if not self._is_virtual:
            return WallScheduler(self._executor)
        remote_jobs = () if self._deps.processes is None else _TASK_JOBS
        return VirtualScheduler(self._executor, remote_jobs)

    def _build_learning_engine(self) -> LearningEngine:
        """Return the engine that all nodes share. It has the keys of all validators."""
        deps = self._deps
        genesis = deps.prepared.genesis
        cache_bytes = HELD_BYTES if self._holds_updates else 0
        place = deps.prepared.workload.place if deps.processes is None else None  # a handle cannot leave its process
        return LearningEngine(
            genesis,
            CertifiedModels(deps.stores.models, cache_bytes // 4, place),
            deps.stores.payloads.get,
            cache_bytes,
            reader=PayloadReader(genesis, deps.prepared.validators),
            saves_memory=count_model_bytes(genesis) > LARGE_BYTES,
            decoded_bytes=DECODED_BYTES if self._settings.validators > 1 else 0,
        )

    def _build_adversary(self) -> Adversary:
        """Return the coordinator of all attacking trainers, with each attack fitted to the task and the data."""
        deps = self._deps
        attacks = {
            index: fit_attack(attack, deps.prepared.workload, lambda: deps.learners, index)
            for index, attack in self.behaviour.attacks.items()
        }

        return Adversary(
            attacks=attacks,
            engine=self._engine,
            prepared=deps.prepared,
            learners=deps.learners,
            common_examples=self._common_examples,
            blocks=deps.stores.blocks,
            clock=self.clock,
            drift_ppm=self._scenario.clocks.drift,
        )

    def _build_trainers(self) -> Trainers:
        """Return the simulated trainers, which send their updates and requests through this engine's methods."""
        prepared = self._deps.prepared
        stores = self._deps.stores

        caches_candidates = self._holds_updates and self.state.params.scoring.mode == "alone"
        engine = TrainingEngine(self._engine.coding, self._engine.models)
        if self._deps.processes is not None:
            engine = replace(engine, compute=self._deps.processes.train_updates)

        context = TrainerContext(
            engine,
            self._settings.seed,
            on_signed=self._remember_local_update,
            ahead=caches_candidates or self._scores_ahead,
            hold=(lambda vector: vector) if self._holds_updates else move_to_file,
            max_updates=count_affordable(prepared.genesis.params.privacy, self._settings.dp_epsilon),
            noise_key=stores.noise_key,
            has_public_noise=prepared.secret_key_seed is not None and self._settings.task_noise == "seeded",
            states=self._states.files,
            feedback=self._states.feedback,
        )

        return Trainers(
            context=context,
            identities=prepared.trainers,
            learners=self._deps.learners,
            adversary=self.adversary,
            clock=self.clock,
            speeds=self.speeds,
            pool=TrainingPool(engine, self.clock, is_virtual=self._is_virtual),
            publish=self._publish,
            on_trained=self.collector.on_trained,
            on_abandoned=self.collector.on_abandoned,
            ask_to_join=self._ask_to_join,
            announce=self._announce,
            build_join=self._build_join,
            open_residuals=stores.open_residuals,
        )

    def _build_join(self, index: int) -> Join | None:
        """Return a trainer's request to join. It is None in this class, because all trainers are in the genesis."""
        return None

    def _ask_to_join(self, index: int, record: bytes) -> None:
        """Deliver a request to join. This does nothing, because in this class no trainer asks to join."""

    def _announce(self, index: int, record: Announcement) -> None:
        """Tell the validators that a trainer leaves, returns or has a new masking key."""
        for node in self._nodes:
            self.clock.call_later(NETWORK_MS, functools.partial(node.on_announcement, record))

    def _start_nodes(self) -> None:
        """Start every validator, and continue the run that is in the stores.

        Updates that were signed before a restart stay valid (ROUND-2).

        Under ``bsp`` and the virtual clock, no work is in progress when a round opens. The open round is then repeated
        from its beginning, so that a resumed run produces the same blocks as an uninterrupted one.
        """
        sync = self.state.params.sync
        accepts_stale_updates = is_base_allowed(sync, base_height=0, head_height=1)
        repeats_round = self._is_virtual and sync.scheme == "bsp" and not accepts_stale_updates
        if repeats_round:
            self.log.rewind_to_last_block()
        else:
            self.log.catch_up()
            if self._is_virtual and 0 < self.state.height < self._rounds:
                logger.warning(
                    "Trainings that the stop interrupted begin again from the newest model. With this --sync, the "
                    "resumed run therefore differs from one that was never stopped."
                )

        self._nodes = [self._build_validator(index) for index in range(self._settings.validators)]
        self._restore_updates(repeats_round=repeats_round)

    def _restore_updates(self, *, repeats_round: bool) -> None:
        """Tell trainers and validators of the updates that were stored before a restart."""
        sync = self.state.params.sync
        last_trained_base = self.state.height - 1 if repeats_round else self.state.height

        newest_headers = {}
        for header in self._deps.stores.payloads.list_headers():
            if header.base_height <= last_trained_base:
                # An update that came too late for any block counts too, because it has cost privacy (PRIV-16).
                newest_headers[header.trainer] = header

            if repeats_round:  # after a power failure, the log may lack records of updates whose payloads survived
                self._ids_before_restart[header.trainer, header.base_height, header.k] = compute_update_id(header)
            elif is_base_allowed(sync, header.base_height, self.state.height):
                self._arrive_again(header)

        self._trainers.remember(newest_headers)

    def _arrive_again(self, header: UpdateHeader) -> None:
        """Deliver an update that was published before the run was resumed."""
        if is_open(self.state, header):
            self.collector.on_published(header)
            payload = self._load_genuine(header.update_id) if self.adversary.omniscient else None
            if payload is not None:
                self.adversary.see(payload, self.state)
        self._arrive(header)

    def _build_scorer(self, kind: type[LocalScorer], index: int) -> LocalScorer:
        """Return the scorer of a validator, and note if it refuses the common examples."""
        deps = self._deps
        identity = deps.prepared.validators[index]
        public_directions = PublicDirections(self._engine, deps.stores.open_sketches(index), identity)
        learner = self._in_processes(deps.learners.get_validator(index))
        scorer = kind(self._engine, learner, public_directions, self._common_examples)

        if scorer.refusal:
            name = deps.prepared.names[identity.public_key]
            self.refusals[index] = f"{name} {describe_unused(scorer.refusal)}"
        return scorer

    def _in_processes(self, learner: Learner) -> Learner:
        return learner if self._deps.processes is None else WorkerLearner(learner, self._deps.processes)

    def _build_validator(self, index: int) -> ValidatorNode:
        prepared = self._deps.prepared
        stores = self._deps.stores
        scorer = self._build_scorer(LocalScorer, index)
        if self._checks_together:
            scorer.batch_size = self._settings.trainers
        self._scorers.append(scorer)

        environment = Environment(self.log, self.clock, self.speeds.durations, FIRST_ENTROPY)
        return ValidatorNode(environment, prepared.validators[index], scorer, stores.seals)

    def _wake_trainers(self, state: ChainState) -> list[int]:
        """Put the members that were not sampled for this round to sleep, so that they need no memory.

        Returns:
            The numbers of all other trainers: those that were sampled, and those that may still want to join.
        """
        sample = state.core.samples.get(state.height)
        if sample is None:
            return list(range(self._settings.trainers))

        unsampled_keys = state.core.trainers.keys() - sample
        keys = [identity.public_key for identity in self._deps.prepared.trainers]
        for index, key in enumerate(keys):
            if key in unsampled_keys:
                self._trainers.let_sleep(index, state)
        return [index for index, key in enumerate(keys) if key not in unsampled_keys]

    def _open_round(self, state: ChainState) -> None:
        """Let the trainers start from the newest model, after the evaluation that may change their configuration."""
        with limited_threads():
            self._states.store_feedback(state.height, lambda: self._engine.models.get(state.head.header.model))
        self._spread_head(state)

    def _spread_head(self, state: ChainState) -> None:
        """Send the newest certified model to every trainer that may train from it."""
        for index in self._wake_trainers(state):
            self.clock.call_later(0, functools.partial(self._trainers.on_head, index, state))

    def _publish(self, index: int, payload: Payload, waited_ms: int = 0) -> None:
        """Send a trainer's update to the validators, as if it had been sent ``waited_ms`` ago.

        A payload that its trainer did not sign, or that does not match the signed root, is ignored and never stored.
        Otherwise anyone could send a false payload that takes the place of the real payload (ROUND-4).
        """
        header = payload.header
        id_before_restart = self._ids_before_restart.get((header.trainer, header.base_height, header.k))
        if id_before_restart is not None and id_before_restart != compute_update_id(header):
            stored_payload = self._load_genuine(id_before_restart)
            if stored_payload is None:
                return
            payload = stored_payload  # only the update that was signed first counts (ROUND-2)
        update_id = compute_update_id(payload.header)

        transit_ms = self._send(index, payload.header, self.clock.now_ms - waited_ms)
        delay_ms = max(0, transit_ms - waited_ms)
        self.collector.on_published(payload.header)
        if self.adversary.omniscient:
            # The attackers see the update 1 ms before the validators, who might close the round with it.
            self.clock.call_later(max(0, delay_ms - 1), lambda: self.adversary.see(payload, self.state))

        due_ms = self.clock.now_ms + delay_ms
        self._arrivals[due_ms] += 1

        def receive() -> bool:
            """Store the payload if its trainer has signed it, and return whether this is so."""
            is_authentic = self._local_payloads.get(update_id) is payload or is_genuine(payload)
            if is_authentic and not is_stored():
                self._deps.stores.payloads.put(update_id, payload)
            return is_authentic

        def is_stored() -> bool:
            if isinstance(payload.chunks, LazyChunks):  # such chunks are read from the store
                return True
            return update_id == id_before_restart and self._load_genuine(update_id) is not None

        def arrive(is_authentic: bool) -> None:
            """Deliver the update, and note whether more updates arrive in the same millisecond."""
            self._arrivals[due_ms] -= 1
            if not self._arrivals[due_ms]:
                del self._arrivals[due_ms]
            self._awaits_more_arrivals = self._checks_together and due_ms in self._arrivals
            if is_authentic:
                self._arrive(payload.header)

        self.clock.submit("receive", receive, delay_ms, arrive)

    def _send(self, index: int, header: UpdateHeader, sent_ms: int) -> int:
        """Return how many milliseconds after ``sent_ms`` an update needs to reach the validators."""
        return NETWORK_MS

    def _load_genuine(self, update: bytes) -> Payload | None:
        """Return a stored payload, or None if it is missing or damaged."""
        try:
            payload = self._deps.stores.payloads.get(update)
        except DataError:
            return None
        return payload if payload is not None and is_genuine(payload) else None

    def _remember_local_update(self, payload: Payload, encoded_update: EncodedUpdate) -> Payload:
        """Remember an update that a trainer in this process has just signed, and return the payload to publish.

        The update's candidate model is evaluated at once or cached, so that validators need not decode the update. If
        the updates of a round are too large to stay in memory, the payload is stored at once. The stored payload is
        then returned, because its chunks need no memory.
        """
        header = payload.header
        payloads = self._deps.stores.payloads
        update_id = compute_update_id(header)

        first_signed_id = self._ids_before_restart.get((header.trainer, header.base_height, header.k), update_id)
        if not self._holds_updates and first_signed_id == update_id:
            payloads.put(update_id, payload)
            payload = payloads.get(update_id) or payload
        self._local_payloads[update_id] = payload
        if header.trainer not in self._attackers:
            self._engine.updates.remember_faultless(update_id)

        candidate = encoded_update.candidate
        # This runs on a worker thread, so ``self.state`` may be newer than the update's base. That does no harm: the
        # norm bound of a base never changes, so a newer state has the same bound, or none.
        if self._scores_ahead and candidate is not None and not exceeds_norm_bound(self.state, header):
            for scorer in self._scorers:
                scorer.evaluate_ahead(update_id, candidate)
        if self._holds_updates:
            self._engine.updates.remember_own(
                update_id, encoded_update.chunks, None if self._scores_ahead else candidate
            )
        return payload

    def _arrive(self, header: UpdateHeader) -> None:
        """Deliver an update to the validators."""
        self._open[compute_update_id(header)] = header
        self._retention.on_update(header)
        self._deliver(header)

        view = self.state.round_view
        self._deps.observer.on_update(
            self.state.height + 1, len(self._open), len(view.decided_trainers), len(view.active)
        )

    def _deliver(self, header: UpdateHeader) -> None:
        for node in self._nodes:
            node.on_payloads([header])

    def _is_finished(self) -> bool:
        """Run the validators until the chain stops changing. Return whether the run is finished."""
        self._step_validators()
        self._step_attackers()
        return self.state.height >= self._rounds and self.state.height in self.collector.tests

    def _is_finished_or_over(self) -> bool:
        """Like ``_is_finished``, but end the run at the newest block if too many trainers' scripts have finished."""
        is_finished = self._is_finished()
        if is_finished or self.state.height >= self._rounds or not is_over(self.state):
            return is_finished

        self._rounds = self.state.height
        if 0 < self._rounds < self._deps.tests_from:  # the test of this model was skipped, but now it is the last
            self._test_model()
        return self._is_finished()

    def _step_attackers(self) -> None:
        if self.state.height < self._rounds:
            self.adversary.step(self.state)

    def _step_validators(self) -> None:
        """Let all validators act until none of them has anything left to do, or the last block is committed."""
        if self._awaits_more_arrivals:  # wait for all updates of this millisecond, so that one job checks them together
            return

        while self.state.height < self._rounds:
            self._approve_training()
            has_acted = [node.step() for node in self._nodes]  # a list, so that every validator takes its step
            if not any(has_acted):
                return

    def _approve_training(self) -> None:
        """Let the validators approve the run's training settings, if the chain has others."""
        prepared = self._deps.prepared
        plan = build_training_plan(self.state, prepared.settings.training)
        if plan is None and not self.state.core.approvals:
            return

        for validator in prepared.validators:
            approval = build_approval(self.state, validator, plan) if self.state.closed is None else None
            if approval is not None:
                self.log.publish(approval)

    def _record_block(self, state: ChainState) -> None:
        """Store the newest block, and update the best model and the choice of models that are retained."""
        self.best = choose_best(self.best, self._parent_header, state.head.certified_header, self._monitored_metric)
        self._plateau = apply_header(self._plateau, state.head.header, self._monitored_metric)
        self._parent_header = state.head.certified_header

        self._retention.keep_best(0 if self.best is None else self.best.height)
        self._retention.on_block(state.head.header)
        self._deps.stores.blocks.append(state.head)

    def _on_commit(self, state: ChainState) -> None:
        """Forget the updates that a new block has settled, report it, and test its model.

        The next round starts unless this block was the last one.
        """
        decided_ids = {decision.update for decision in state.head.body.decisions}
        self._open = {
            update_id: header
            for update_id, header in self._open.items()
            if update_id not in decided_ids and is_base_allowed(state.params.sync, header.base_height, state.height)
        }
        self._forget_old(state)
        if not self._holds_updates or not self.lags:
            self._engine.updates.drop(decided_ids)  # at once, because the next trainings need the memory

        self.collector.on_commit(state, self.log.size_bytes, self._trainers.awake)
        if self._has_stalled():
            self._rounds = state.height
        if state.height < self._rounds:
            self._open_round(state)
        self._test_model()

    def _forget_old(self, state: ChainState) -> None:
        """Evict models and payloads that no validator needs any more."""
        self._retention.on_commit(state)

    def _test_model(self) -> None:
        """Measure the newest model on the test set. Trainers and validators never get this data."""
        height = self.state.height
        if 0 < height < min(self._deps.tests_from, self._rounds):  # the first and the last model are always tested
            return

        test = self._in_processes(self._deps.learners.test).at_round(height, lambda: self._states.read(height))
        digest = self.state.head.header.model
        vector = self._engine.models.get(digest)

        def record(report: TestReport) -> None:
            if report.is_measured:
                self._deps.stores.record_test(report)
            should_stop = self.collector.on_test(report)
            if should_stop:
                self._rounds = min(self._rounds, self.state.height)

        def measure() -> TestReport:
            metrics = test.measure(self._engine.models.place(digest, vector)) if test.size else {}
            shards = self._deps.learners.shards if self._settings.track and test.size else None
            sites = [] if shards is None else measure_public_sites(shards.task, vector, shards.test, shards.test_groups)
            return TestReport(height, metrics.pop("loss", math.nan), metrics, is_measured=test.size > 0, sites=sites)

        self.clock.submit("test", measure, TEST_MS, record)

    def _has_stalled(self) -> bool:
        """Return whether the validators' median of the monitored metric has not improved for ``patience`` rounds."""
        patience = self._settings.patience
        if patience <= 0:
            return False

        if self.best is not None:
            return self._plateau.exhausts(patience)

        # There is no best model although the validators report a loss, so the monitored metric must be missing.
        if self.state.height > patience and self.state.head.header.loss is not None:
            raise UsageError(
                f"The chain has no {self._monitored_metric.name} that --patience could watch, because too few "
                "validators report one; use --monitor loss."
            )
        return False

    def _explain_stop(self) -> str:
        """Return a message that says why no further block can be made. Causes at the trainers are checked first."""
        if self.state.closed is None and self._trainers.has_diverged():
            return (
                f"The chain stopped at height {self.state.height}: every trainer's update became infinite or not a "
                "number; check that the loss is defined for every batch, or lower the learning rate."
            )
        if self.state.closed is None and self._trainers.have_spent_budgets():
            return (
                f"The chain stopped at height {self.state.height}: the privacy budget of every trainer is spent; raise "
                "--dp-epsilon if less privacy is acceptable."
            )
        return explain_stop(self.state)


def explain_stop(state: ChainState) -> str:
    """Return a message that says why the chain can make no more blocks, and what to do (ROUND-16)."""
    quorum = state.quorum
    num_validators = len(state.validators)

    if state.closed is not None:
        return (
            f"The chain stopped at height {state.height}: block {state.height + 1} has {len(state.closed.readys)} "
            f"readys and {len(state.closed.seals)} seals, but needs both from {quorum} of {num_validators} validators; "
            "start the missing validators."
        )

    if state.scoring is not None and state.scoring.masked is not None:
        return (
            f"The chain stopped at height {state.height}: {len(state.scoring.masked.shares)} of {num_validators} "
            f"validators helped to unmask the round's sum, but {quorum} must; start the missing validators."
        )
    if state.scoring is not None:
        return (
            f"The chain stopped at height {state.height}: {len(state.scoring.current.measurements)} of "
            f"{num_validators} validators assessed the round's model, but {quorum} must and then continue; start the "
            "missing validators."
        )

    stalled_round = find_stalled_round(state)
    if stalled_round is not None:
        advice = "start more trainers"
        if stalled_round.option is not None:
            advice = f"start them, or set min_attendance: {stalled_round.option} in a scenario"
        return f"The chain stopped at height {state.height}: {stalled_round.describe()}; {advice}."

    voters = {key for pending_update in state.core.pending.values() for key in pending_update.votes}
    voters |= set(state.core.timeouts)
    return (
        f"The chain stopped at height {state.height}: {len(voters)} of {num_validators} validators voted in the "
        f"open round, but {quorum} must; start the missing validators or trainers."
    )


def can_check_together(params: ChainParams) -> bool:
    """Return whether the chain stays the same if one job checks all updates that arrive in the same millisecond.

    If updates are not scored one by one, such a job takes 1 ms for any number of updates. The scheme must be ``bsp``,
    because other schemes may close the round between two of these updates.
    """
    return params.sync.scheme == "bsp" and params.scoring.mode != "alone"


def build_executor(workers: int) -> ThreadPoolExecutor:
    """Return a pool of ``workers`` threads; 0 means one per core.

    In each thread, libraries compute without further threads.
    """
    return ThreadPoolExecutor(workers or available_cores(), "flobc-worker", initializer=prepare_worker)
