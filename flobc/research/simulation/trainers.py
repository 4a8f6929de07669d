"""Simulated trainers. Only awake trainers are in memory. Several models are trained together if this is faster."""

import functools
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from flobc.learning.frameworks.pytorch.device import uses_gpu
from flobc.learning.learners.port import Learners
from flobc.learning.task_api.stopping import StopSignal
from flobc.learning.task_api.task import TrainSettings, Vector
from flobc.node.batched_training import Finish, train_batch
from flobc.node.chain_followers import Environment, Follower
from flobc.node.local_update import TrainedUpdate, Training, TrainingEngine
from flobc.node.trainer import LocalResult, TrainerContext, TrainerNode, TrainerSpec
from flobc.ports.scheduler import Scheduler
from flobc.ports.stores import ModelStore, Payload
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.identity import Identity
from flobc.protocol.messages import Announcement, Join, UpdateHeader, decode_record
from flobc.protocol.parameter_fields import divide_up
from flobc.research.simulation.attacker_knowledge import Adversary, WaitingAttacker
from flobc.research.simulation.clock_skew import NodeClock
from flobc.research.simulation.stragglers import Speeds

MAX_BLOCK_FLOATS = 1 << 25
"""Largest number of values in the trained models that are in memory at a time (128 MiB).

Their updates need up to three times as much.
"""
MAX_PASS_FLOATS = 1 << 20
"""Largest number of values in models that a CPU trains together.

With more values, a step would not fit into its cache. A GPU takes a whole block.
"""
MAX_PASS_MODELS = 256
FIRST_ENTROPY = bytes(8)
"""What a simulated node draws at its first start. A later start draws its count, or the time, in as many bytes."""


@dataclass(eq=False)
class _PendingTraining:
    """A training on the virtual clock. It ``is_over`` once it was delivered, or replaced by a stopped one."""

    training: Training
    started_ms: int
    due_ms: int
    finish: Finish[Any]
    done: Callable[[Any], None]
    is_trainer_running: Callable[[], bool]
    is_over: bool = False

    def is_wanted(self) -> bool:
        return not self.is_over and self.is_trainer_running()

    def deliver(self, result: Any) -> None:
        if self.is_wanted():
            self.is_over = True
            self.done(result)


@dataclass
class _Queue:
    """The trainings of a group that have not begun. ``planned_ms``: when the group is examined next, or -1."""

    waiting: list[_PendingTraining] = field(default_factory=list)
    planned_ms: int = -1


_Group = tuple[bytes, TrainSettings, int | None]
"""What trainings must share to be computed together: their base model's digest, settings, and step of their stop."""


class TrainingPool:
    """Collects trainings that start from the same model, and computes them together when the first one is due.

    Which trainings are computed together depends only on virtual time. So the result is the same with any number of
    threads. Models that do not profit from batched training are trained separately on all threads. With a real-time
    clock, each training starts at once. All methods run on the simulation's loop.

    A training that is stopped costs what it costs a service: it ends with the step that is running at that virtual
    time. All its steps take equally long. One that cannot be stopped is a single step.
    """

    def __init__(self, engine: TrainingEngine, clock: Scheduler, *, is_virtual: bool = True) -> None:
        self._is_virtual = is_virtual
        self._engine = engine
        self._clock = clock
        self._groups: dict[_Group, _Queue] = {}

        # The steps of the last complete training, by the size of its shard, and of any size.
        self._steps_by_size: dict[int, int] = {}
        self._last_steps = 1

        model_size = max(1, engine.coding.layout.size)
        pass_floats = MAX_BLOCK_FLOATS if uses_gpu() else MAX_PASS_FLOATS
        self._pass_size = min(MAX_PASS_MODELS, max(2, pass_floats // model_size))
        self._block_size = max(self._pass_size, MAX_BLOCK_FLOATS // model_size)

    def add[R](
        self,
        training: Training,
        duration_ms: int,
        finish: Finish[R],
        done: Callable[[R | None], None],
        is_wanted: Callable[[], bool],
    ) -> Callable[[], None]:
        """Schedule a training.

        Args:
            training: The base model, the examples and the settings.
            duration_ms: The virtual time after which the result is delivered.
            finish: A function that turns the trained model into the result, on the worker that trained it.
            done: The callback that receives the result.
            is_wanted: A function that returns False once the trainer has stopped. ``done`` is then not called.

        Returns:
            A function to call when the trainer sets the training's signal to stop.
        """
        now_ms = self._clock.now_ms
        if not self._is_virtual:
            self._submit([_PendingTraining(training, now_ms, now_ms, finish, done, is_wanted)])
            return _do_nothing

        # The workers must not see the trainer's signal, because the step that it hits would depend on their speed.
        pending = _PendingTraining(replace(training, stop=None), now_ms, now_ms + duration_ms, finish, done, is_wanted)
        self._enqueue(pending)
        return functools.partial(self._stop, pending)

    def _stop(self, pending: _PendingTraining) -> None:
        """Replace a training by one that ends with the step which is running now."""
        if pending.is_over:
            return

        # The training is assumed to have as many steps as the last complete one, and all of them take equally long.
        training = pending.training
        total_steps = self._steps_by_size.get(training.learner.size, self._last_steps)
        duration_ms = pending.due_ms - pending.started_ms
        elapsed_ms = self._clock.now_ms - pending.started_ms
        steps_begun = max(1, divide_up(elapsed_ms * total_steps, duration_ms))
        due_ms = max(self._clock.now_ms, pending.started_ms + divide_up(duration_ms * steps_begun, total_steps))

        stopped = replace(pending, training=replace(training, stop=StopSignal(steps_begun)), due_ms=due_ms)
        pending.is_over = True

        # A trainer keeps the progress of a stopped training only if that continued from its own vector. One that
        # started from the certified model need not be computed.
        if training.start is None:
            self._clock.call_later(due_ms - self._clock.now_ms, functools.partial(stopped.deliver, None))
        else:
            self._enqueue(stopped)

    def _enqueue(self, pending_training: _PendingTraining) -> None:
        training = pending_training.training
        group = (training.model, training.settings, None if training.stop is None else training.stop.get_max_steps())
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
            block = [pending for pending in wanted_trainings if self._may_compute(pending)][: self._block_size]
            computed = set(block)
            wanted_trainings = [pending for pending in wanted_trainings if pending not in computed]

        queue.waiting = wanted_trainings
        if wanted_trainings:
            self._plan(group, wanted_trainings[0].due_ms)
        else:
            del self._groups[group]

        # Group similar shards, because in one pass all models take as many steps as the longest.
        block.sort(key=lambda pending: pending.training.learner.size)
        is_batched = bool(block) and block[0].training.learner.prefers_batches
        pass_size = self._pass_size if is_batched else 1
        for start in range(0, len(block), pass_size):
            self._submit(block[start : start + pass_size])

    def _may_compute(self, pending: _PendingTraining) -> bool:
        """Return whether a training may be computed now, which can be before it is due.

        A training that continues from the trainer's own vector may still be stopped, and is then computed again with
        fewer steps. A script cannot take steps back, so such a training of a script must wait until it is due.
        """
        if pending.due_ms <= self._clock.now_ms:
            return True

        may_be_recomputed = pending.training.start is not None and pending.training.stop is None
        return pending.training.learner.workload.is_repeatable or not may_be_recomputed

    def _submit(self, pending_trainings: list[_PendingTraining]) -> None:
        """Compute trainings in one job, and deliver each result at the time at which it is due."""
        trainings = [pending.training for pending in pending_trainings]
        finishes = [functools.partial(_finish_with_steps, pending.finish) for pending in pending_trainings]
        first_due_ms = min(pending.due_ms for pending in pending_trainings)

        def schedule_deliveries(outcomes: list[tuple[Any, int] | None]) -> None:
            for pending, outcome in zip(pending_trainings, outcomes, strict=True):
                result, steps = outcome or (None, 0)
                if steps and pending.training.stop is None:  # ``_stop`` needs the length of a complete training
                    self._steps_by_size[pending.training.learner.size] = steps
                    self._last_steps = steps

                delay_ms = pending.due_ms - self._clock.now_ms
                self._clock.call_later(max(0, delay_ms), functools.partial(pending.deliver, result))

        self._clock.submit(
            "train",
            lambda: train_batch(self._engine, trainings, finishes),
            first_due_ms - self._clock.now_ms,
            schedule_deliveries,
        )


def _do_nothing() -> None:
    pass


def _finish_with_steps[R](finish: Finish[R], base: Vector, trained: TrainedUpdate) -> tuple[R, int]:
    return finish(base, trained), trained.steps


@dataclass
class Trainers:
    """All trainers. Only awake trainers have a node. For every trainer, the last header that it signed is kept.

    The first argument of each callback, from ``publish`` on, is a trainer's number.

    Attributes:
        context: What all trainers' nodes share.
        identities: Each trainer's key, by its number.
        learners: Has each trainer's learner.
        adversary: Turns some trainers into attackers.
        clock: The simulation's clock.
        speeds: The virtual duration of each training.
        pool: Computes the trainings.
        on_trained: Called on a worker with a signed header, and the mean loss of its training.
        publish: Called with a signed payload, and the milliseconds for which its trainer has held it back.
        on_abandoned: Called with the base height of a training that took too long.
        ask_to_join: Called with an encoded request to join.
        announce: Called with an announcement.
        build_join: Returns the trainer's request to join, or None if it is in the genesis.
        open_residuals: Returns the store of the trainer's residuals.
    """

    context: TrainerContext
    identities: Sequence[Identity]
    learners: Learners
    adversary: Adversary
    clock: Scheduler
    speeds: Speeds
    pool: TrainingPool
    on_trained: Callable[[UpdateHeader, float], None]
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

    def let_sleep(self, index: int, state: ChainState) -> None:
        """Deliver a head for which a trainer was not drawn, and stop the trainer when its current training ends."""
        if index in self._awake:
            self.on_head(index, state)
            self._awake[index].is_leaving = True
            self.stop_if_leaving(index)

    def stop_if_leaving(self, index: int) -> None:
        """Stop a trainer if ``let_sleep`` was called for it and it is not training."""
        trainer = self._awake.get(index)
        if trainer is not None and trainer.is_leaving and not trainer.is_training:
            self.stop(index)

    def stop(self, index: int) -> None:
        """Stop a trainer at once. The result of its running training is dropped."""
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
        self.is_training = False
        self.waited_ms = 0
        self.is_leaving = False
        self._trainers = trainers
        self._index = index
        self._stop_training: Callable[[], None] = _do_nothing

        spec = TrainerSpec(
            index,
            trainers.identities[index],
            trainers.learners.get_trainer(index),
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
            on_stop=self._on_stop,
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

    def train[R](self, training: Training, finish: Finish[R], done: Callable[[R | None], None]) -> None:
        """Add a training to the pool of all trainers, with a randomly drawn duration.

        Args:
            training: This trainer's model, shard and settings.
            finish: The function that turns the base model and the trained update into the node's result.
            done: The node's callback for that result. It gets None if the training gave none.
        """
        self.is_training = True

        def deliver(result: R | None) -> None:
            self.is_training = False
            self._stop_training = _do_nothing  # the pool's function refers to the training's vectors
            done(result)
            if self.clock.is_running:
                self.node.step()
                self._trainers.stop_if_leaving(self._index)

        def finish_with_loss(base: Vector, trained_update: TrainedUpdate) -> R:
            result = finish(base, trained_update)
            if isinstance(result, LocalResult) and result.payload is not None:
                self._trainers.on_trained(result.payload.header, trained_update.loss)
            return result

        duration_ms = self._trainers.speeds.draw_training_ms(self._index, training.seed)
        if self._index in self._trainers.adversary.omniscient:
            # The pool only passes the trained model on. ``finish`` runs later, when the honest updates are known.
            def pass_on(base: Vector, trained_update: TrainedUpdate) -> tuple[Vector, TrainedUpdate]:
                return base, trained_update

            hand_to_adversary = functools.partial(self._hand_to_adversary, training, finish, deliver)
            self._stop_training = self._trainers.pool.add(
                training, duration_ms, pass_on, hand_to_adversary, self._is_running
            )
        else:
            self._stop_training = self._trainers.pool.add(
                training, duration_ms, finish_with_loss, deliver, self._is_running
            )

    def _on_stop(self) -> None:
        self._stop_training()

    def _is_running(self) -> bool:
        return self.clock.is_running

    def _hand_to_adversary[R](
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

        def end_without_update() -> None:
            deliver(finish(base, replace(trained_update, is_stopped=True)))

        if trained_update.is_stopped:
            end_without_update()
            return

        trained_ms = self.clock.now_ms

        def send(forged_update: R) -> None:
            self.waited_ms = self.clock.now_ms - trained_ms
            deliver(forged_update)

        def forge() -> None:
            self._stop_training = _do_nothing
            self.clock.submit("forge", lambda: finish(base, trained_update), duration_ms=0, done=send)

        def stop_waiting() -> None:
            self._stop_training = _do_nothing
            self.clock.post(end_without_update)

        def is_waiting() -> bool:
            return self.clock.is_running and self._stop_training is stop_waiting

        self._stop_training = stop_waiting
        attacker = WaitingAttacker(self._index, training.settings, base, trained_update.vector, is_waiting, forge)
        self._trainers.adversary.hold(attacker)
