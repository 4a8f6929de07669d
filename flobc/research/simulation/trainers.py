"""Simulated trainers. Only awake trainers are in memory. Several models are trained together if this is faster."""

from __future__ import annotations

import functools
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

from flobc.learning.task_api.calls import prefers_many
from flobc.learning.task_api.task import Examples, TrainSettings, Vector
from flobc.node.batched_training import Finish, train_batch
from flobc.node.chain_followers import Environment, Follower
from flobc.node.learning_engine import LearningEngine
from flobc.node.local_update import TrainedUpdate, Training
from flobc.node.trainer import TrainerContext, TrainerNode, TrainerSpec
from flobc.ports.scheduler import Scheduler
from flobc.ports.stores import ModelStore, Payload
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.identity import Identity
from flobc.protocol.messages import Announcement, Join, UpdateHeader, decode_record
from flobc.research.simulation.attacker_knowledge import Adversary, WaitingAttacker
from flobc.research.simulation.clock_skew import NodeClock
from flobc.research.simulation.stragglers import Speeds

R = TypeVar("R")

MAX_BLOCK_FLOATS = 1 << 25
"""Largest number of values in the trained models that are in memory at a time (128 MiB).

Their updates need up to three times as much.
"""
MAX_PASS_FLOATS = 1 << 20
"""Largest number of values in models that are trained together.

With more values, a step would not fit into the processor's cache.
"""
MAX_PASS_MODELS = 256
FIRST_ENTROPY = bytes(8)
"""What a simulated node draws at its first start. A later start draws its count, or the time, in as many bytes."""


@dataclass(frozen=True)
class _PendingTraining:
    training: Training
    due_ms: int
    finish: Finish[Any]
    done: Callable[[Any], None]
    is_wanted: Callable[[], bool]


@dataclass
class _Queue:
    """The trainings of a group that have not begun. ``planned_ms``: when the group is examined next, or -1."""

    waiting: list[_PendingTraining] = field(default_factory=list)
    planned_ms: int = -1


_Group = tuple[bytes, TrainSettings]
"""What trainings must share to be computed together: the digest of their base model, and their settings."""


class TrainingPool:
    """Collects trainings that start from the same model, and computes them together when the first one is due.

    Which trainings are computed together depends only on virtual time. So the result is the same with any number of
    threads. Models that do not profit from batched training are trained separately on all threads. With a real-time
    clock, each training starts at once. All methods run on the simulation's loop.
    """

    def __init__(self, engine: LearningEngine, clock: Scheduler, *, is_virtual: bool = True) -> None:
        self._is_virtual = is_virtual
        self._engine = engine
        self._clock = clock
        self._groups: dict[_Group, _Queue] = {}

        model_size = max(1, engine.genesis.model.size)
        self._pass_size = min(MAX_PASS_MODELS, max(2, MAX_PASS_FLOATS // model_size))
        self._block_size = max(self._pass_size, MAX_BLOCK_FLOATS // model_size)

    def add(
        self,
        training: Training,
        duration_ms: int,
        finish: Finish[R],
        done: Callable[[R | None], None],
        is_wanted: Callable[[], bool],
    ) -> None:
        """Schedule a training.

        Args:
            training: The base model, the examples and the settings.
            duration_ms: The virtual time after which the result is delivered.
            finish: A function that turns the trained model into the result, on the worker that trained it.
            done: The callback that receives the result.
            is_wanted: A function that returns False once the trainer has stopped. ``done`` is then not called.
        """
        if not self._is_virtual:
            self._submit([_PendingTraining(training, self._clock.now_ms, finish, done, is_wanted)])
            return

        group = (training.model, training.settings)
        pending_training = _PendingTraining(training, self._clock.now_ms + duration_ms, finish, done, is_wanted)
        queue = self._groups.setdefault(group, _Queue())
        queue.waiting.append(pending_training)
        is_planned = queue.planned_ms >= 0
        if not is_planned or pending_training.due_ms < queue.planned_ms:
            self._plan(group, pending_training.due_ms)

    def _plan(self, group: _Group, due_ms: int) -> None:
        now_ms = self._clock.now_ms
        self._groups[group].planned_ms = max(now_ms, due_ms)
        self._clock.call_later(max(0, due_ms - now_ms), lambda: self._begin(group))

    def _begin(self, group: _Group) -> None:
        """If a group's earliest training is due, compute it together with the next ones, and plan the rest.

        At most one block of ``_block_size`` trainings is computed, to limit memory. The block is divided into passes,
        each of which is one job for a worker.
        """
        queue = self._groups.get(group)
        now_ms = self._clock.now_ms
        if queue is None or queue.planned_ms != now_ms:  # this call was superseded by one for another time
            return

        wanted_trainings = [pending for pending in queue.waiting if pending.is_wanted()]
        # The sort is stable, so trainings that are due at the same time keep their order.
        wanted_trainings.sort(key=lambda pending: pending.due_ms)
        block: list[_PendingTraining] = []
        if wanted_trainings and wanted_trainings[0].due_ms <= now_ms:
            block = wanted_trainings[: self._block_size]
            wanted_trainings = wanted_trainings[self._block_size :]

        queue.waiting = wanted_trainings
        if wanted_trainings:
            self._plan(group, wanted_trainings[0].due_ms)
        else:
            del self._groups[group]

        # Group similar shards, because in one pass all models take as many steps as the longest.
        block.sort(key=lambda pending: len(pending.training.shard))
        is_batched = bool(block) and prefers_many(self._engine.task, block[0].training.shard)
        pass_size = self._pass_size if is_batched else 1
        for start in range(0, len(block), pass_size):
            self._submit(block[start : start + pass_size])

    def _submit(self, pending_trainings: list[_PendingTraining]) -> None:
        """Compute trainings in one job, and deliver each result at the time at which it is due."""
        trainings = [pending.training for pending in pending_trainings]
        finishes = [pending.finish for pending in pending_trainings]
        first_due_ms = min(pending.due_ms for pending in pending_trainings)

        def schedule_deliveries(results: list[Any]) -> None:
            for pending, result in zip(pending_trainings, results, strict=True):
                delay_ms = pending.due_ms - self._clock.now_ms
                self._clock.call_later(max(0, delay_ms), functools.partial(_deliver, pending, result))

        self._clock.submit(
            "train",
            lambda: train_batch(self._engine, trainings, finishes),
            first_due_ms - self._clock.now_ms,
            schedule_deliveries,
        )


def _deliver(item: _PendingTraining, result: Any) -> None:
    if item.is_wanted():
        item.done(result)


@dataclass
class Trainers:
    """All trainers. Only awake trainers have a node. For every trainer, the last header that it signed is kept.

    The first argument of each callback, from ``publish`` on, is a trainer's number.

    Attributes:
        context: What all trainers' nodes share.
        identities: Each trainer's key, by its number.
        shards: Each trainer's examples, by its number.
        adversary: Turns some trainers into attackers.
        clock: The simulation's clock.
        speeds: The virtual duration of each training.
        pool: Computes the trainings.
        publish: Called with a signed payload, and the milliseconds for which its trainer has held it back.
        on_abandoned: Called with the base height of a training that took too long.
        ask_to_join: Called with an encoded request to join.
        announce: Called with an announcement.
        build_join: Returns the trainer's request to join, or None if it is in the genesis.
        open_residuals: Returns the store of the trainer's residuals.
    """

    context: TrainerContext
    identities: Sequence[Identity]
    shards: Sequence[Examples]
    adversary: Adversary
    clock: Scheduler
    speeds: Speeds
    pool: TrainingPool
    publish: Callable[[int, Payload, int], None]
    on_abandoned: Callable[[int, int], None]
    ask_to_join: Callable[[int, bytes], None]
    announce: Callable[[int, Announcement], None]
    build_join: Callable[[int], Join | None]
    open_residuals: Callable[[int], ModelStore]

    def __post_init__(self) -> None:
        self._awake: dict[int, _AwakeTrainer] = {}
        self._signed: dict[int, UpdateHeader] = {}
        self.starts: Counter[int] = Counter()
        self.open_residuals = functools.cache(self.open_residuals)  # they last while a trainer sleeps

    @property
    def awake(self) -> int:
        """The number of trainers that are awake."""
        return len(self._awake)

    def on_head(self, index: int, state: ChainState) -> None:
        """Deliver a newer head to a trainer, and wake it if it sleeps."""
        trainer = self._awake.get(index)
        if trainer is None:
            signed_headers = [self._signed[index]] if index in self._signed else []
            trainer = _AwakeTrainer(self, index, state, signed_headers)
            self._awake[index] = trainer
        elif trainer.state.height < state.height:
            trainer.state = state

        trainer.is_leaving = False
        trainer.node.step()

    def let_sleep(self, index: int) -> None:
        """Stop a trainer when its current training ends."""
        if index in self._awake:
            self._awake[index].is_leaving = True
            self.stop_if_leaving(index)

    def stop_if_leaving(self, index: int) -> None:
        """Stop a trainer if ``let_sleep`` was called for it and none of its trainings is running."""
        trainer = self._awake.get(index)
        if trainer is not None and trainer.is_leaving and trainer.num_trainings == 0:
            self.stop(index)

    def stop(self, index: int) -> None:
        """Stop a trainer at once. The results of its running trainings are dropped."""
        if index in self._awake:
            self._awake.pop(index).clock.stop()

    def has_diverged(self) -> bool:
        """Return whether the newest update of every awake trainer is infinite or too large to encode."""
        return bool(self._awake) and all(trainer.node.has_diverged for trainer in self._awake.values())

    def have_spent_budgets(self) -> bool:
        """Return whether the privacy budget of every awake trainer is spent."""
        return bool(self._awake) and all(trainer.node.has_spent_budget for trainer in self._awake.values())

    def remember(self, headers: Mapping[bytes, UpdateHeader]) -> None:
        """Record the last header that each trainer signed before a restart, given by the trainer's key."""
        for index, identity in enumerate(self.identities):
            if identity.public_key in headers:
                self._record_signed(index, headers[identity.public_key])

    def send(self, index: int, payload: Payload) -> None:
        """Publish a signed payload and remember its header."""
        self._record_signed(index, payload.header)
        self.publish(index, payload, self._awake[index].waited_ms)

    def _record_signed(self, index: int, header: UpdateHeader) -> None:
        last = self._signed.get(index)
        if last is None or (header.base_height, header.k) > (last.base_height, last.k):
            self._signed[index] = header


class _AwakeTrainer(Follower):
    """A trainer that is awake. It knows the chain up to the newest head that has reached it."""

    def __init__(self, trainers: Trainers, index: int, state: ChainState, signed: list[UpdateHeader]) -> None:
        self.state = state
        self.clock = NodeClock(trainers.clock, lambda: None)
        self.num_trainings = 0
        self.waited_ms = 0
        self.is_leaving = False
        self._trainers = trainers
        self._index = index

        spec = TrainerSpec(
            index,
            trainers.identities[index],
            trainers.shards[index],
            signed=signed,
            join=trainers.build_join(index),
            residuals=trainers.open_residuals(index),
        )

        # The masking key follows from the entropy. A trainer needs a new key after a crash, but a resumed run must
        # repeat its round with the old key. So the entropy is the number of earlier starts in this process.
        entropy = trainers.starts[index].to_bytes(8)
        trainers.starts[index] += 1
        environment = Environment(self, self.clock, trainers.speeds.durations, entropy)

        send = functools.partial(trainers.send, index)
        self.node = TrainerNode(
            environment,
            trainers.context,
            trainers.adversary.wrap(spec, trainers.context),
            send,
            add_training=self.train,
            on_abandoned=functools.partial(trainers.on_abandoned, index),
        )

    def publish(self, record: bytes) -> bool:
        """Send a Join or an announcement. Return False, because this does not change the trainer's state yet."""
        request = decode_record(record)
        if isinstance(request, Announcement):
            self._trainers.announce(self._index, request)
        else:
            self._trainers.ask_to_join(self._index, record)
        return False

    def train(self, training: Training, finish: Finish[R], done: Callable[[R | None], None]) -> None:
        """Add a training to the pool of all trainers, with a randomly drawn duration.

        Args:
            training: This trainer's model, shard and settings.
            finish: The function that turns the base model and the trained update into the node's result.
            done: The node's callback for that result. It gets None if the training gave none.
        """
        self.num_trainings += 1

        def deliver(result: R | None) -> None:
            self.num_trainings -= 1
            done(result)
            if self.clock.is_running:
                self.node.step()
                self._trainers.stop_if_leaving(self._index)

        duration_ms = self._trainers.speeds.draw_training_ms(self._index, training.seed)
        if self._index in self._trainers.adversary.omniscient:
            # The pool only passes the trained model on. ``finish`` runs later, when the honest updates are known.
            def pass_on(base: Vector, trained_update: TrainedUpdate) -> tuple[Vector, TrainedUpdate]:
                return base, trained_update

            hand_to_adversary = functools.partial(self._hand_to_adversary, training, finish, deliver)
            self._trainers.pool.add(training, duration_ms, pass_on, hand_to_adversary, self._is_running)
        else:
            self._trainers.pool.add(training, duration_ms, finish, deliver, self._is_running)

    def _is_running(self) -> bool:
        return self.clock.is_running

    def _hand_to_adversary(
        self,
        training: Training,
        finish: Finish[R],
        deliver: Callable[[R | None], None],
        result: tuple[Vector, TrainedUpdate] | None,
    ) -> None:
        """Hand a trained omniscient attacker to the adversary, which lets it forge once the honest updates are known.

        Args:
            training: The training that has just ended.
            finish: The function that forges and signs the update.
            deliver: The callback that receives the forged update, or None if the training gave no model.
            result: The base model and the outcome of the training, or None if there is no outcome.
        """
        if result is None:
            deliver(None)
            return
        base, trained_update = result
        if trained_update.vector is None:
            deliver(None)
            return

        trained_ms = self.clock.now_ms

        def send(forged_update: R) -> None:
            self.waited_ms = self.clock.now_ms - trained_ms
            deliver(forged_update)

        def forge() -> None:
            self.clock.submit("forge", lambda: finish(base, trained_update), duration_ms=0, done=send)

        attacker = WaitingAttacker(self._index, training.settings, base, trained_update.vector, self._is_running, forge)
        self._trainers.adversary.hold(attacker)
