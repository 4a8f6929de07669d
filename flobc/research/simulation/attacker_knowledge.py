"""Show omniscient attackers the updates that honest trainers really publish.

Theory of operation: an attacker trains like any trainer, and then waits. The adversary watches the updates that
reach the validators. As soon as the round would close with these and the waiting attackers, or its deadline is near,
the attackers forge their updates from the honest ones. Their upload counts from the end of their training. So waiting
costs them no place in a round, and makes rounds longer only under a scheme that reads arrival times.

This is the omniscient adversary of Blanchard and others, NeurIPS 2017 (arXiv 1703.02757), section 2.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import Any

import numpy as np

from flobc.learning.learners.port import Learner, Learners
from flobc.learning.task_api.common_examples import CommonExamples
from flobc.learning.task_api.task import TrainSettings, Vector, concatenate
from flobc.node.learning_engine import LearningEngine
from flobc.node.local_update import TrainedUpdate, Training
from flobc.node.memo import ByteBoundedMemo
from flobc.node.plugin_calls import build_train, view_read_only
from flobc.node.seeds import derive_seed
from flobc.node.trainer import TrainerContext, TrainerSpec, UpdateMaker
from flobc.numerics.codecs.chunking import EncodedUpdate, decode_update
from flobc.numerics.codecs.quantization import decode_floats
from flobc.ports.scheduler import Scheduler
from flobc.ports.stores import BlockStore, Payload
from flobc.preparation.genesis_builder import PreparedChain
from flobc.protocol.consensus.rule_inputs import describe_arrival, describe_arrivals
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.consensus.voting import is_base_open
from flobc.protocol.context import Lazy, Update
from flobc.protocol.messages import UpdateHeader
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.roles.duty_types import Train
from flobc.protocol.roles.update_queue import is_open
from flobc.protocol.sync_schemes import decide, get_timer_ms
from flobc.research.attacks.attacker_builder import build_attacker
from flobc.research.attacks.poisoning import Attack, OmniscientAttack

Seen = dict[tuple[bytes, int, int], frozenset[bytes]]
"""The ids of the honest updates behind each forged one, by that update's trainer, base height and k."""

PATIENCE_PPM = 900_000
"""Attackers wait for this share of a round's timer. Validators need the rest to fetch the updates and to vote."""


@dataclass(frozen=True)
class WaitingAttacker:
    """An attacker that has trained the model ``trained`` from ``base``. ``forge`` lets it make and send its update."""

    index: int
    settings: TrainSettings
    base: Vector
    trained: Vector
    is_running: Callable[[], bool]
    forge: Callable[[], None]

    @property
    def base_height(self) -> int:
        """The height of ``base``."""
        return self.settings.round - 1


@dataclass
class Adversary:
    """All attacking trainers of a run.

    Attributes:
        attacks: The attack of each attacking trainer, by its number.
        engine: Decodes updates and loads models.
        prepared: The task, the settings and the keys of all nodes.
        learners: Has each trainer's learner.
        common_examples: The examples that all validators know, and so do attackers, or None.
        blocks: The certified blocks, for the model before a base.
        clock: The simulation's clock.
        drift_ppm: How much faster than ``clock`` a validator's timer may be.
        omniscient: The numbers of the attackers that wait for the honest updates.
        seen: What each forged update was made from.
    """

    attacks: Mapping[int, Attack]
    engine: LearningEngine
    prepared: PreparedChain
    learners: Learners
    common_examples: CommonExamples | None
    blocks: BlockStore
    clock: Scheduler
    drift_ppm: int

    def __post_init__(self) -> None:
        self.omniscient = {index for index, attack in self.attacks.items() if isinstance(attack, OmniscientAttack)}
        self.seen: Seen = {}

        self._keys = [identity.public_key for identity in self.prepared.trainers]
        self._arrived_payloads: dict[bytes, Payload] = {}
        self._unmasked_updates: dict[tuple[bytes, int], bytes] = {}
        self._waiting: list[WaitingAttacker] = []
        self._knowledge: dict[tuple[int, int], tuple[dict[str, Any], frozenset[bytes]]] = {}

        # The last state in which ``step`` ran. Any other change resets it, so that ``step`` runs again.
        self._examined_state: ChainState | None = None
        self._height = -1
        self._timer: object = None  # identifies the round's current timer
        self._ending_timer: object = None  # the last timer whose deadline is near

    def wrap(self, spec: TrainerSpec, context: TrainerContext) -> TrainerSpec:
        """Return the spec of an attacker if ``spec`` is one, and otherwise the honest trainer's spec.

        Under secure aggregation, an honest trainer also shows omniscient attackers its update before it is masked.
        """
        if spec.index in self.attacks:
            get_knowledge = partial(self._take_knowledge, spec.index)
            return build_attacker(spec, context, self.attacks[spec.index], get_knowledge, self.common_examples)
        if self.omniscient and self.engine.coding.masked is not None:
            return replace(spec, maker=_WatchedMaker(spec.identity.public_key, self._unmasked_updates))
        return spec

    def see(self, payload: Payload, state: ChainState) -> None:
        """Register an update that is about to reach the validators."""
        if is_open(state, payload.header):
            self._arrived_payloads[payload.header.update_id] = payload
            self._examined_state = None

    def hold(self, attacker: WaitingAttacker) -> None:
        """Let an attacker wait for the honest updates."""
        self._waiting.append(attacker)
        self._examined_state = None

    def step(self, state: ChainState) -> None:
        """Let the waiting attackers forge if it is time. Call this after every event."""
        is_round_closed = state.closed or state.scoring
        if not self.omniscient or state is self._examined_state or is_round_closed:
            return
        self._examined_state = state

        if state.height != self._height:
            self._forget_decided(state)
        self._dismiss_late(state)
        self._follow_timer(state)

        is_deadline_near = self._ending_timer == self._timer
        if self._waiting and (is_deadline_near or self._would_close(state)):
            self._release(state)

    def _forget_decided(self, state: ChainState) -> None:
        """After a new block, forget the updates on which validators can no longer vote."""
        self._height = state.height
        self._arrived_payloads = {
            update: payload for update, payload in self._arrived_payloads.items() if is_open(state, payload.header)
        }
        for trainer, base_height in list(self._unmasked_updates):
            if not is_base_open(state, trainer, base_height):
                del self._unmasked_updates[trainer, base_height]

    def _dismiss_late(self, state: ChainState) -> None:
        """Drop the attackers that have stopped, and release those whose update no round can use any more."""
        running = [attacker for attacker in self._waiting if attacker.is_running()]
        self._waiting = []
        for attacker in running:
            if is_base_open(state, self._keys[attacker.index], attacker.base_height):
                self._waiting.append(attacker)
            else:
                attacker.forge()

    def _follow_timer(self, state: ChainState) -> None:
        """Keep a copy of the round's timer that ends a little early, so that the attackers can forge in time.

        If the round has no timer yet, copy the timer that the waiting attackers' updates would start (SYNC-8).
        """
        duration_ms = get_timer_ms(state.params.sync, state.round_view)
        timer = (state.height, state.core.step, duration_ms is None)  # a new value means that a new timer starts
        if timer == self._timer or (duration_ms is None and not self._waiting):
            return
        self._timer = timer

        def end() -> None:
            if timer == self._timer:
                self._ending_timer = timer
                self._examined_state = None

        duration_ms = duration_ms or state.params.sync.round_timeout_ms
        self.clock.call_later(duration_ms * PATIENCE_PPM // (PPM + self.drift_ppm), end)

    def _would_close(self, state: ChainState) -> bool:
        """Return whether the round would close with the arrived updates and those of the waiting attackers."""
        senders = [payload.header.trainer for payload in self._arrived_payloads.values()]
        senders += [self._keys[attacker.index] for attacker in self._waiting]

        view = replace(state.round_view, decided_trainers=tuple(sorted(set(senders))), decided_updates=len(senders))
        view_values = {**view.known, "updates": Lazy(self._list_expected, state)}
        return decide(state.params.sync, replace(view, known=view_values)) is not None

    def _list_expected(self, state: ChainState) -> list[Update]:
        headers = [payload.header for payload in self._arrived_payloads.values()]
        arrived = describe_arrivals(state.params, state.height, headers)
        return arrived + [self._describe(state, attacker) for attacker in self._waiting]

    def _describe(self, state: ChainState, attacker: WaitingAttacker) -> Update:
        """Return the update that a waiting attacker will send, as a synchronisation scheme would see it."""
        return Update(
            self._keys[attacker.index],
            attacker.base_height,
            staleness=state.height - attacker.base_height,
            examples=self.learners.get_trainer(attacker.index).size,
            stated_loss=np.nan,
        )

    def _release(self, state: ChainState) -> None:
        """Show the waiting attackers the round's honest updates, and let them forge theirs."""
        waiting_attackers = sorted(self._waiting, key=lambda attacker: attacker.index)
        self._waiting = []
        waiting_numbers = [attacker.index for attacker in waiting_attackers]

        newest_payloads = self._find_newest_payloads()
        honest_updates = self._decode_honest(newest_payloads)
        honest_ids = frozenset(header.update_id for header, _ in honest_updates)
        if honest_updates:
            updates = tuple(describe_arrival(state.params, state.height, header) for header, _ in honest_updates)
            vectors = [vector for _, vector in honest_updates]
        else:  # the attackers know only their own true updates
            updates = tuple(self._describe(state, attacker) for attacker in waiting_attackers)
            vectors = [attacker.trained - attacker.base for attacker in waiting_attackers]

        attackers_in_round = {index for index in newest_payloads if index in self.attacks}.union(waiting_numbers)
        round_knowledge = {
            "updates": updates,
            "vectors": view_read_only(np.stack(vectors)),
            "attackers": len(attackers_in_round),
        }
        attacker_by_base = {attacker.base_height: attacker for attacker in waiting_attackers}
        knowledge_by_base = {
            height: round_knowledge | self._build_knowledge(attacker) for height, attacker in attacker_by_base.items()
        }

        # An attacker's accomplices are the waiting attackers with the same kind of attack, including itself.
        for attacker in waiting_attackers:
            kind = type(self.attacks[attacker.index])
            accomplices = [index for index in waiting_numbers if type(self.attacks[index]) is kind]
            knowledge = knowledge_by_base[attacker.base_height] | {"accomplices": accomplices}
            self._knowledge[attacker.index, attacker.base_height] = (knowledge, honest_ids)
            attacker.forge()

    def _find_newest_payloads(self) -> dict[int, Payload]:
        """Return each trainer's newest update that has arrived, in the order of the trainers' numbers."""
        ordered = sorted(
            self._arrived_payloads.values(), key=lambda payload: (payload.header.base_height, payload.header.k)
        )
        newest = {payload.header.trainer: payload for payload in ordered}
        return {index: newest[key] for index, key in enumerate(self._keys) if key in newest}

    def _decode_honest(self, payloads: Mapping[int, Payload]) -> list[tuple[UpdateHeader, Vector]]:
        honest = []
        for index, payload in payloads.items():
            vector = None if index in self.attacks else self._decode(payload)
            if vector is not None:
                honest.append((payload.header, vector))
        return honest

    def _take_knowledge(self, index: int, duty: Train) -> dict[str, Any] | None:
        """Return and forget what attacker ``index`` was shown for this training, or None if it was shown nothing.

        The ids of the honest updates that it saw are recorded in ``seen``.
        """
        if (index, duty.base_height) not in self._knowledge:
            return None

        knowledge, honest_ids = self._knowledge.pop((index, duty.base_height))
        self.seen[self._keys[index], duty.base_height, duty.k] = honest_ids
        return knowledge

    def _decode(self, payload: Payload) -> Vector | None:
        """Return an honest update, or None if an earlier process has masked it."""
        coding = self.engine.coding
        if coding.masked is not None:
            chunk = self._unmasked_updates.get((payload.header.trainer, payload.header.base_height))
            return None if chunk is None else decode_floats(memoryview(chunk))
        return decode_update(self.engine.reader.read(payload), coding.layout, coding.codec, coding.chunk_size).update

    def _build_knowledge(self, attacker: WaitingAttacker) -> dict[str, Any]:
        """Return the values of ``AttackContext`` that all attackers with this base share."""
        prepared = self.prepared
        height = attacker.base_height
        previous_block = self.blocks.get(height - 1) if height > 1 else None
        previous_model = (
            prepared.initial_model if previous_block is None else self.engine.models.get(previous_block.header.model)
        )

        # Results that the attackers compute once and share. Each counts as 0 bytes, so none is evicted.
        shared_results: ByteBoundedMemo[Any] = ByteBoundedMemo(limit_bytes=0, measure=lambda _: 0)
        seed = derive_seed(prepared.settings.seed, "attackers", height)
        return {
            "last_step": attacker.base - previous_model,
            "first": prepared.initial_model,
            "rounds": prepared.settings.rounds,
            "layout": self.engine.coding.layout,
            "examples": self._pooled.examples,
            "train": build_train(self._pooled, attacker.settings, seed),
            "once": lambda name, compute: shared_results.get(name.encode(), compute),
        }

    @cached_property
    def _pooled(self) -> Learner:
        """A learner with all attackers' examples, or with one's if the workload divides its data itself."""
        first = self.learners.get_trainer(min(self.attacks))
        shards = self.learners.shards
        if shards is None or self.prepared.settings.partition == "shared":
            return first
        return first.with_examples(concatenate([shards.trainers[index] for index in sorted(self.attacks)]))


@dataclass(frozen=True)
class _WatchedMaker(UpdateMaker):
    """Keeps an honest trainer's update before it is masked, because no key opens a single masked payload."""

    trainer: bytes
    unmasked: dict[tuple[bytes, int], bytes]

    def make(self, duty: Train, training: Training, base: Vector, trained: TrainedUpdate) -> EncodedUpdate | None:
        if trained.update is not None:
            self.unmasked[self.trainer, duty.base_height] = bytes(trained.update.chunks[0])
        return trained.update
