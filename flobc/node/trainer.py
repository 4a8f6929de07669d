"""A running trainer: it trains from each certified model and publishes signed updates.

Theory of operation: the driver calls ``step`` after every event. ``step`` asks the role's rules
(``flobc/protocol/roles/trainer.py``) what to do and starts the next training if none is running. A worker thread trains
from the certified model, encodes the update and signs it. The loop then publishes the signed update.

The trainer remembers the highest (base height, k) that it signed, so it never signs two headers with the same pair.
After a restart, ``TrainerSpec.signed`` restores this memory.

*One training at a time.* If a block makes the running training useless, the trainer stops it after its current step,
and starts the next one only when it has ended.

*Carry.* If the chain allows several updates per base, the trainer continues from its own model as soon as it has sent
an update. The next block stops this further training. The progress since the update that the chain has used is added to
the new model, and the next training starts from this sum (ROUND-31). A task that cannot be stopped gets no further
training, because the next round would have to wait for its end.

A trainer that cannot deliver an update leaves, so that the round does not wait for it. If a block shows it as overdue
or absent although it can train, it asks to return (SYNC-26). A trainer whose script has finished never returns.

If the codec has error feedback, each update leaves a residual, which is stored under the update's id before the update
is sent. The next update includes it, unless the chain rejected the first one (AGG-15).

With secure aggregation, the trainer first announces a masking key, and trains once a block has it (MASK-2).
"""

import contextlib
import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial
from typing import cast

import numpy as np

from flobc.errors import DataError, LocalProtocolError
from flobc.learning.learners.port import Learner
from flobc.learning.task_api.stopping import StopSignal
from flobc.learning.task_api.task import TrainSettings, Vector
from flobc.learning.task_api.train_settings import decode_train_settings
from flobc.node.batched_training import AddTraining, train_batch
from flobc.node.chain_followers import Environment
from flobc.node.learning_engine import encode_metric
from flobc.node.local_update import TrainedUpdate, Training, TrainingEngine, load_nothing
from flobc.node.masked_updates import MaskedUpdate, mask_update
from flobc.node.payload_encryption import build_context, encrypt_chunks
from flobc.node.seeds import derive_seed
from flobc.numerics.codecs.chunking import EncodedUpdate
from flobc.numerics.codecs.quantization import decode_floats
from flobc.numerics.handles import Model
from flobc.numerics.thread_pool import for_each
from flobc.ports.stores import LocalStateStore, ModelStore, Payload
from flobc.ports.telemetry import mark
from flobc.protocol.chain_metric import NO_METRIC
from flobc.protocol.consensus.key_rotation import get_recipients
from flobc.protocol.consensus.presence import may_return
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.encoding import tagged
from flobc.protocol.identity import Identity
from flobc.protocol.masking import Party, derive_masking_key
from flobc.protocol.merkle import chunk_digest, merkle_root
from flobc.protocol.messages import Join, MaskingKey, Presence, Status, UpdateHeader, encode_record, sign
from flobc.protocol.roles import trainer as rules
from flobc.protocol.roles.duty_types import Duty, Publish, Train
from flobc.protocol.update_protection import get_protection
from flobc.text.warning_once import warn_once

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class TrainerContext:
    """Objects that all trainers of one process share.

    Attributes:
        engine: Trains and encodes.
        seed: The run's seed, from which the order of batches follows.
        on_signed: Called on the worker thread with each signed payload and its update. Returns the payload to publish.
        ahead: Whether to compute the candidates of updates too, because validators in this process will need them.
        hold: Gets each vector that the trainer needs again later, and returns it or a copy, for example in a file.
        max_updates: How many updates each trainer's privacy budget allows, or None if there is no budget (PRIV-17).
        noise_key: The key from which all noise of a training follows. If it is None, each trainer uses its own.
        has_public_noise: Whether the task's own random numbers follow from ``seed`` although the keys are secret.
        states: Where trainers keep their own states, or None if the task has none.
        feedback: The results of the evaluations of the models 1, 2 and so on, if the task uses them. The list grows.
    """

    engine: TrainingEngine
    seed: int
    on_signed: Callable[[Payload, EncodedUpdate], Payload] | None = None
    ahead: bool = False
    hold: Callable[[Vector], Vector] = lambda vector: vector
    max_updates: int | None = None
    noise_key: Identity | None = None
    has_public_noise: bool = False
    states: LocalStateStore | None = None
    feedback: Sequence[bytes] = ()


class UpdateMaker:
    """Makes a trainer's updates and releases them. This class is honest; experiments replace it by a subclass."""

    def takes_part(self) -> bool:
        """Return whether the trainer trains at all. If not, it leaves the chain."""
        return True

    def prepare(self, training: Training) -> Training:
        """Return the training to run."""
        return training

    def make(self, duty: Train, training: Training, base: Vector, trained: TrainedUpdate) -> EncodedUpdate | None:
        """Return the update to sign, or None to publish nothing. This runs on a worker thread.

        Args:
            duty: The base and the number of the update that the chain expects.
            training: What ``prepare`` returned.
            base: The certified model on which the update is based, of shape (D,).
            trained: The result of the training.
        """
        return trained.update

    def count_examples(self, examples: int) -> int:
        """Return the number of examples that the header states. ``examples`` is the true number."""
        return examples

    def releases(self, header: UpdateHeader, state: ChainState) -> bool:
        """Return whether a signed update is published now. If not, the trainer asks again when the state changes."""
        return True


@dataclass(frozen=True)
class TrainerSpec:
    """One trainer with its number, key and data.

    Attributes:
        index: Its number, from which the seeds of its trainings follow.
        identity: Its signing key.
        learner: Trains on its private data.
        signed: The headers that it signed before a restart.
        join: Its request to join the chain, if the genesis does not name it.
        residuals: Stores its residuals by update id. Without it, there is no error feedback.
        maker: Makes and releases its updates. Only experiments replace the honest one.
        started_ms: The Unix time at which its service started. The numbers of its Presence records begin there, so
            that they are above those of the process that it replaces.
        has_finished: Whether its script had reached its end before a restart.
    """

    index: int
    identity: Identity
    learner: Learner
    signed: Iterable[UpdateHeader] = ()
    join: Join | None = None
    residuals: ModelStore | None = None
    maker: UpdateMaker = field(default_factory=UpdateMaker)
    started_ms: int = 0
    has_finished: bool = False


WrapTrainer = Callable[[TrainerSpec, TrainerContext], TrainerSpec]
"""Returns the trainer that runs in place of an honest one, or this one itself."""


@dataclass(frozen=True)
class LocalResult:
    """The result of a local training: the payload, and the vector and state with which the next training starts.

    ``payload`` is None if the training was stopped or diverged, or if its base model is no longer stored. ``clipped``
    counts the values that were too large for secure aggregation. ``steps`` is 1 if the training cannot be stopped.
    """

    payload: Payload | None
    vector: Vector | None
    state: bytes = b""
    clipped: int = 0
    steps: int = 1


_NO_UPDATE = LocalResult(None, None)


@dataclass
class _LocalModels:
    """The models that a trainer has trained from one base. All have the shape (D,).

    Attributes:
        newest: The model after the last step. A further training continues from it.
        sent: The model that each published update describes, by k.
    """

    newest: Vector
    sent: dict[int, Vector]


def derive_noise_secret(key: Identity, chain: bytes, trainer: bytes, base_height: int, k: int) -> bytes:
    """Return the secret from which all noise of one training follows (PRIV-14).

    Args:
        key: Only its owner can compute the secret. In a simulation on public data, all keys follow from the seed,
            so any user who knows the seed can remove the noise.
        chain: The chain's id.
        trainer: The trainer's public key.
        base_height: The height of the block from whose model the training starts.
        k: The training's number among those of this trainer from that base.
    """
    return key.derive_secret(tagged("Noise", build_context(chain, trainer, base_height, k)))


def _encode_loss(loss: float) -> int | None:
    micros = encode_metric(float(loss))
    return None if micros == NO_METRIC else micros


@lru_cache(maxsize=8)  # all trainers of a process ask for the same
def _get_settings(training: str, base_height: int, first_round: int) -> TrainSettings:
    return replace(decode_train_settings(training).at_round(base_height), first_round=first_round)


class TrainerNode:
    """One trainer. All its methods and callbacks run on the scheduler's loop.

    Args:
        environment: Its copy of the chain's state, and its clock.
        context: What it shares with the other trainers of its process.
        spec: Its key and data, and what it remembers from before a restart.
        publish: Called with each signed payload.
        add_training: Adds a training to a batch with those of other trainers. By default, each is a separate job.
        trace_training: Returns a context manager that is entered around the start of each training.
        on_trained: Called when a training ends. Only this and a new state of the chain need a ``step``.
        on_stop: Called when the trainer has set the signal that stops its training.
        on_abandoned: Called with the height of a base that has become too old before the first update from it.
        on_clipped: Called with the number of values that secure aggregation clipped in an update, unless it is 0.
    """

    def __init__(
        self,
        environment: Environment,
        context: TrainerContext,
        spec: TrainerSpec,
        publish: Callable[[Payload], None],
        *,
        add_training: AddTraining | None = None,
        trace_training: Callable[[Train], AbstractContextManager[None]] = lambda _: contextlib.nullcontext(),
        on_trained: Callable[[], None] = lambda: None,
        on_stop: Callable[[], None] = lambda: None,
        on_abandoned: Callable[[int], None] = lambda _: None,
        on_clipped: Callable[[int], None] = lambda _: None,
    ) -> None:
        self._environment = environment
        self._context = context
        self._spec = spec
        self._publish = publish
        self._add_training = add_training
        self._trace_training = trace_training
        self._on_trained = on_trained
        self._on_stop = on_stop
        self._on_abandoned = on_abandoned
        self._on_clipped = on_clipped

        self._role = rules.TrainerRole(spec.identity.public_key, spec.join)
        self._masking_key: Identity | None = None
        if self._state.core.cohort is not None:
            self._masking_key = derive_masking_key(spec.identity, environment.entropy)
            examples = spec.maker.count_examples(spec.learner.size)
            self._role = replace(self._role, masking_key=self._masking_key.public_key, examples=examples)

        self._last_headers: dict[int, UpdateHeader] = {}  # the updates from the last base, by k
        for header in spec.signed:  # so that no other header with the same base and k is signed (ROUND-2)
            self._remember(header)

        self._running_duty: Train | None = None  # the training that runs
        self._stop = StopSignal()  # of that training
        self._is_stoppable = True  # as far as the last training has shown
        self._local_models: _LocalModels | None = None  # from the last base
        self._diverged_base = -1
        self._unreleased: list[Payload] = []  # signed updates that the maker has not released yet

        # ``step`` skips its work while these two stay the same.
        self._last_seen: tuple[object, object, object] = (None, None, None)
        self._last_inputs: tuple[object, ...] = ()

        self._residuals = spec.residuals if context.engine.coding.codec.error_feedback else None
        self._residual_header: UpdateHeader | None = None  # the update whose residual enters the next ones
        self._load_residual: Callable[[], Model | None] = load_nothing
        self._placed_residuals: dict[bytes, Model] = {}  # by update id; a store in files would return host arrays

        self._last_presence: Presence | None = None  # the last one that was sent
        self._has_finished = spec.has_finished

    @property
    def _state(self) -> ChainState:
        return self._environment.follower.state

    @property
    def has_diverged(self) -> bool:
        """Whether training from the newest model diverged: its result cannot be encoded, so no update was published."""
        return self._diverged_base == self._state.height

    @property
    def has_finished(self) -> bool:
        """Whether the trainer's loop has ended, as this process or the chain knows (SYNC-27)."""
        entry = self._state.core.trainers.get(self._role.key)
        return self._has_finished or (entry is not None and entry.status is Status.FINISHED)

    @property
    def has_spent_budget(self) -> bool:
        """Whether the trainer refuses its next update, because it would exceed the privacy budget (PRIV-17)."""
        if self._context.max_updates is None:  # a service asks for each of its trainers after every event
            return False
        return any(isinstance(duty, Train) and self._exceeds_budget(duty) for duty in self._get_duties())

    def _exceeds_budget(self, duty: Train) -> bool:
        max_updates = self._context.max_updates
        return max_updates is not None and duty.updates > max_updates

    def _get_duties(self) -> tuple[Duty, ...]:
        return rules.get_duties(self._role, self._state)

    def step(self) -> bool:
        """Do what the chain's state asks of this trainer. The driver calls this after every event.

        The trainer publishes signed updates that were held back, tells the validators if it leaves or returns, sends
        its request to join or its masking key, stops a training that has become useless, and starts the next one if
        it is due.

        Returns:
            Whether a record of this trainer changed the chain's state at once, so that the driver must step again.
            This happens only in a simulation; a service learns of the change when it reads the next block.
        """
        # Most events change nothing. These three objects are immutable, so if they are the same objects as in the last
        # call, there is nothing new to do.
        state = self._state
        last_state, last_role, last_duty = self._last_seen
        if state is last_state and self._role is last_role and self._running_duty is last_duty:
            return False
        self._last_seen = (state, self._role, self._running_duty)

        self._publish_released()

        # Most records of the log, such as votes on others' updates, change the state but not this trainer's duties.
        duty_inputs = (*rules.get_duty_inputs(self._role, state), self._running_duty)
        if duty_inputs == self._last_inputs:
            return False
        self._last_inputs = duty_inputs

        self._correct_status()
        self.stop_if_useless()

        for duty in self._get_duties():
            if isinstance(duty, Publish) and isinstance(duty.message, Join | MaskingKey):
                record = encode_record(sign(duty.message, self._spec.identity))
                has_state_changed = self._environment.follower.publish(record)
                if has_state_changed:
                    return True  # the remaining duties belong to the old state
            if isinstance(duty, Train) and not self.has_finished and self._may_start(duty):
                self._start(duty)

        # A trainer that rests in this round carries nothing into a later one, in which its progress would be stale.
        if self._running_duty is None and self._role.signed[0] < state.height:
            self._local_models = None
        return False

    def stop_training(self) -> None:
        """Stop the running training after its current step, if there is one. It then gives no update."""
        if self._running_duty is not None and not self._stop.is_set():
            self._stop.set()
            self._on_stop()

    def stop_if_useless(self) -> None:
        """Stop the running training if no block can use its update any more (ROUND-31)."""
        duty = self._running_duty
        if duty is None or self._stop.is_set() or rules.is_of_use(self._role, self._state, duty):
            return

        is_first_from_base = duty.k == 0
        if is_first_from_base:
            self._on_abandoned(duty.base_height)
        elif self._unreleased:  # an attacker that holds updates back wants as many as it can get
            return
        self.stop_training()

    def announce(self, status: Status) -> None:
        """Tell the validators that this trainer leaves or is present.

        Nothing is sent if the trainer is not a member of the chain, or has already announced this status since the
        newest block. A trainer whose script has finished always announces ``FINISHED``.
        """
        state = self._state
        entry = state.core.trainers.get(self._role.key)
        previous = self._last_presence
        status = Status.FINISHED if self.has_finished else status
        is_repetition = previous is not None and (previous.height, previous.status) == (state.height, status)
        if entry is None or is_repetition:
            return

        # The record's number must exceed all that this trainer has used, also before a restart.
        previous_number = self._spec.started_ms if previous is None else previous.number
        number = 1 + max(entry.presence_number, previous_number)
        self._last_presence = Presence(state.chain, self._role.key, state.height, number, status)
        self._environment.follower.publish(encode_record(sign(self._last_presence, self._spec.identity)))

    def _correct_status(self) -> None:
        """Announce a new status if the trainer's entry in the chain's state no longer fits what the trainer can do.

        The trainer leaves if its script has finished, its privacy budget is spent or its training has diverged, so that
        the round does not wait for it. It returns if it can train, but the chain no longer expects it (SYNC-26).
        """
        state = self._state
        entry = state.core.trainers.get(self._role.key)
        if entry is None:
            return

        max_updates = self._context.max_updates
        last_signed_base, _ = self._role.signed
        has_published = last_signed_base >= state.height
        if self.has_finished:
            if not entry.status.has_left:
                self.announce(Status.FINISHED)
        elif not self._spec.maker.takes_part():
            if not entry.status.has_left:
                self.announce(Status.STOPPED)
        elif max_updates is not None and max(self._role.updates, entry.updates) >= max_updates:
            # A restarted service announces that it is present, even if the newest block shows that it has left.
            has_returned = self._last_presence is not None and self._last_presence.status is Status.PRESENT
            if not has_published and (has_returned or not entry.status.has_left):
                self.announce(Status.BUDGET_SPENT)
        elif self.has_diverged and not has_published:
            self.announce(Status.FAILED)
        elif entry.status is not Status.PRESENT and may_return(state.params.sync, entry, state.height):
            self.announce(Status.PRESENT)

    def _may_start(self, duty: Train) -> bool:
        """Return whether the trainer may start this training now."""
        if self._running_duty is not None or not self._spec.maker.takes_part():
            return False
        if duty.base_height == self._diverged_base or self._exceeds_budget(duty):
            return False

        if duty.k > 0 and not self._is_stoppable:
            warn_once(
                "Trainers wait for the block after each update, as with --sync bsp, because a training of "
                f"{self._spec.learner.workload.name} has only one step or cannot be stopped; see "
                "`flobc docs choose-values`."
            )
            return False
        return True

    def _start(self, duty: Train) -> None:
        """Start a training on a worker."""
        self._running_duty = duty
        self._stop = StopSignal()

        carry = None
        if duty.k == 0:  # updates from one base are cumulative, so all of them start with the same residual
            self._choose_residual()
            carry = self._take_carry()
        state = self._state
        training = self._spec.maker.prepare(self._build_training(duty, state, carry))

        def sign_on_worker(base: Vector, trained: TrainedUpdate) -> LocalResult:
            if trained.is_stopped:
                return LocalResult(None, trained.vector)
            return self._sign(duty, state, training, base, trained)

        def publish_on_loop(result: LocalResult | None) -> None:
            self._take_result(duty, result or _NO_UPDATE)

        def train_alone() -> LocalResult | None:
            return train_batch(self._context.engine, [training], [sign_on_worker])[0]

        with self._trace_training(duty):
            if self._add_training is not None:
                self._add_training(training, sign_on_worker, publish_on_loop)
            else:
                durations = self._environment.durations
                duration_ms = durations.draw(durations.train_ms, self._role.key.hex(), duty.base_height, duty.k)
                self._environment.clock.submit("train", train_alone, duration_ms, publish_on_loop)

    def _take_carry(self) -> Vector | None:
        """Return the carry, or None if there is none, and forget the local models (ROUND-31).

        The carry is the newest local model minus the local model of the update that the chain has used or may use.
        Running statistics are left out, because the sum of a variance and a difference could be negative.
        """
        models = self._local_models
        self._local_models = None
        if models is None:
            return None

        headers = [self._last_headers[k] for k in sorted(self._last_headers)]
        used_header = rules.choose_residual(self._state, headers)
        used_model = None if used_header is None else models.sent.get(used_header.k)
        if used_model is None or used_model is models.newest:
            return None

        num_parameters = self._context.engine.coding.layout.trained
        carry = models.newest[:num_parameters] - used_model[:num_parameters]
        return self._context.hold(carry) if np.isfinite(carry).all() else None

    def _build_training(self, duty: Train, state: ChainState, carry: Vector | None) -> Training:
        """Return all inputs of the training that ``duty`` asks for, so that a worker needs nothing of this node."""
        context = self._context
        spec = self._spec

        # The first update starts from the base. A further one of the same base continues the last training.
        start = None if self._local_models is None else self._local_models.newest

        first_round = get_protection(state.params).first_training_round
        noise_key = context.noise_key or spec.identity
        secret = derive_noise_secret(noise_key, state.chain, self._role.key, duty.base_height, duty.k)
        return Training(
            model=duty.model,
            start=start,
            learner=spec.learner,
            settings=_get_settings(state.configuration.training, duty.base_height, first_round),
            seed=derive_seed(context.seed, "train", spec.index, duty.base_height, duty.k),
            encodes=True,
            load_residual=self._load_residual,
            ahead=context.ahead,
            continues=rules.is_k_wanted(state.params, 1),
            secret=b"" if context.has_public_noise and not state.params.privacy.noise else secret,
            state=b"" if context.states is None else context.states.read(spec.index, duty.base_height + 1, duty.k),
            feedback=context.feedback[: duty.base_height],
            carry=carry,
            stop=self._stop,
        )

    def _remember(self, header: UpdateHeader) -> None:
        """Record that the trainer signed this header, and forget the headers of older bases."""
        self._role = rules.on_published(self._role, header)

        last_base, _ = self._role.signed
        headers = [*self._last_headers.values(), header]
        self._last_headers = {signed.k: signed for signed in headers if signed.base_height == last_base}

    def _choose_residual(self) -> None:
        """Choose the residual that is added to the updates from a new base, and delete all other residuals.

        A residual is what the codec left out of an earlier update (AGG-15).
        """
        self._load_residual = load_nothing
        if self._residuals is None or not self._last_headers:
            return

        chosen = rules.choose_residual(self._state, [self._last_headers[k] for k in sorted(self._last_headers)])
        self._residual_header = chosen
        kept = frozenset() if chosen is None else frozenset({chosen.update_id})
        self._residuals.keep_only(kept)
        self._placed_residuals = {key: self._placed_residuals[key] for key in kept if key in self._placed_residuals}
        if chosen is not None:
            self._load_residual = partial(self._read_residual, self._residuals, chosen)

    def _read_residual(self, residuals: ModelStore, header: UpdateHeader) -> Model | None:
        """Return an update's residual, or None if it is lost. This runs on a worker thread."""
        residual = self._placed_residuals.get(header.update_id)
        if residual is None:
            with contextlib.suppress(DataError, OSError):
                residual = residuals.get(header.update_id)
        if residual is not None and len(residual) == self._context.engine.coding.layout.size:
            return residual

        if header is self._residual_header:  # otherwise a simulation has computed a training that was stopped later
            logger.warning(
                "%s lacks the residual of its update from base %d, so that part of its training is lost.",
                self._state.get_name(self._spec.identity.public_key),
                header.base_height,
            )
        return None

    def _store_residual(self, header: UpdateHeader, residual: Model | None) -> None:
        if self._residuals is None or residual is None:
            return

        if isinstance(residual, np.ndarray):
            residual.flags.writeable = False  # a store may return this array, and several updates may start with it
        else:
            self._placed_residuals[header.update_id] = residual
        try:
            # A store in memory keeps a handle as it is, and one in files reads it.
            self._residuals.put(header.update_id, cast(Vector, residual))
        except OSError as error:
            logger.error("Cannot store the residual of an update (%s), which slows learning; free disk space.", error)

    def _sign(
        self, duty: Train, state: ChainState, training: Training, base: Vector, trained: TrainedUpdate
    ) -> LocalResult:
        """Turn a finished training into a signed update: mask or encrypt it if required, sign it, store its residual.

        This runs on a worker thread and therefore reads only immutable data.

        Args:
            duty: The base and the number of the update.
            state: The chain's state when the training started.
            training: What was trained.
            base: The certified model on which the update is based.
            trained: The result of the training.

        Returns:
            The signed payload and what the next training continues from, or ``_NO_UPDATE`` if there is no update.
        """
        spec = self._spec
        context = self._context
        update = spec.maker.make(duty, training, base, trained)
        if update is None:
            return _NO_UPDATE

        masked = self._mask(update, state)
        if masked is not None:
            update = EncodedUpdate(masked.chunks, norm=0, residual=None)

        chunks: Sequence[bytes] = update.chunks
        if not context.engine.coding.is_open:
            update_context = build_context(state.chain, spec.identity.public_key, duty.base_height, duty.k)
            chunks = encrypt_chunks(chunks, spec.identity, update_context, get_recipients(state, duty.base_height))

        digests = update.digests or tuple(for_each(chunks, chunk_digest))
        header = UpdateHeader(
            chain=state.chain,
            trainer=spec.identity.public_key,
            base_height=duty.base_height,
            k=duty.k,
            num_examples=spec.maker.count_examples(trained.examples),
            codec=state.params.codec,
            norm=update.norm,
            payload_root=merkle_root(digests),
            num_chunks=len(chunks),
            size_bytes=sum(map(len, chunks)),
            updates=duty.updates,
            masking=None if masked is None else masked.fields,
            loss=_encode_loss(trained.loss) if state.genesis.params.publish_loss else None,
        )
        payload = Payload(sign(header, spec.identity), chunks, digests)

        self._store_residual(payload.header, update.residual)  # before the update is sent (AGG-15)
        mark("signed", duty.base_height + 1)
        if context.on_signed is not None:
            payload = context.on_signed(payload, update)

        vector = None
        if training.continues and trained.vector is not None:
            vector = context.hold(trained.vector)
        clipped = 0 if masked is None else masked.clipped
        return LocalResult(payload, vector, trained.state, clipped=clipped, steps=trained.steps)

    def _mask(self, update: EncodedUpdate, state: ChainState) -> MaskedUpdate | None:
        """Mask an update from the head of ``state``, if the chain has secure aggregation. A worker thread runs this."""
        coding = self._context.engine.coding.masked
        if coding is None:
            return None
        if self._masking_key is None or state.core.cohort is None:
            raise LocalProtocolError("MASK-5", "a masking key and a cohort", "a trainer that lacks one")

        party = Party(self._spec.identity.public_key, self._masking_key, state.head_digest, state.core.cohort)
        return mask_update(coding, decode_floats(memoryview(update.chunks[0])), party, state.quorum)

    def _take_result(self, duty: Train, result: LocalResult) -> None:
        """Publish the update of a training that has ended, or leave if it gave none. Keep a stopped one's progress."""
        self._running_duty = None
        self._on_trained()

        if self._stop.is_set():  # the training may have been complete by then, but no block would use its update
            if self._local_models is not None and result.vector is not None:
                self._local_models.newest = result.vector
            return

        if result.payload is None:
            self._has_finished = self._spec.learner.has_finished
            if not self._has_finished:
                self._diverged_base = duty.base_height
            self._correct_status()  # now, because ``step`` sees the same inputs as before the training
            return

        if self._context.states is not None:
            self._context.states.write(self._spec.index, duty.base_height + 1, duty.k, result.state)
        self._is_stoppable = result.steps > 1
        if self._is_stoppable and result.vector is not None:
            earlier_models = {} if self._local_models is None else self._local_models.sent
            self._local_models = _LocalModels(result.vector, earlier_models | {duty.k: result.vector})
        self._remember(result.payload.header)

        if result.clipped:
            self._on_clipped(result.clipped)
            logger.warning(
                "Secure aggregation clipped %d of the %d values in %s's update for round %d; its ranges follow "
                "the updates from the next step on.",
                result.clipped,
                self._state.genesis.model.size,
                self._state.get_name(self._spec.identity.public_key),
                duty.base_height + 1,
            )

        self._unreleased.append(result.payload)
        self._publish_released()

    def _publish_released(self) -> None:
        """Publish the signed updates that the maker releases. Only in experiments does a maker hold any back."""
        for payload in list(self._unreleased):
            if self._spec.maker.releases(payload.header, self._state):
                self._unreleased.remove(payload)
                self._publish(payload)
