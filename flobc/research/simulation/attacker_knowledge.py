"""Compute what attackers with full knowledge know, especially the honest trainers' updates."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from flobc.errors import NotFoundError
from flobc.learning.task_api.calls import prefers_many
from flobc.learning.task_api.capabilities import PartitionedTask, has_capability
from flobc.learning.task_api.task import Examples, TrainSettings, Vector, concatenate
from flobc.node.learning_engine import ByteBoundedMemo, LearningEngine
from flobc.node.local_update import TrainedUpdate, Training, finish_training
from flobc.node.seeds import derive_seed
from flobc.node.trainer import derive_noise_secret
from flobc.ports.stores import BlockStore
from flobc.preparation.genesis_builder import PreparedChain
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.identity import Identity
from flobc.protocol.roles.duty_types import Train
from flobc.research.attacks.poisoning import Attack, AttackerKnowledge, OmniscientAttack
from flobc.research.simulation.memory_budget import HELD_BYTES

MAX_KNOWN = 50
"""Attackers know the updates of at most this many honest trainers. More updates would hardly help them."""

_Trained = tuple[Vector, int | None]
"""A trained model, and the number of examples if the task reports it."""


def _count_bytes(group: Mapping[int, _Trained]) -> int:
    return sum(vector.nbytes for vector, _ in group.values())


@dataclass(frozen=True)
class HonestUpdateOracle:
    """Computes the updates that honest trainers will send, by training from the same model with the same seeds.

    Attackers and the trainers themselves get the same result, so each training is computed once. Models that train in
    one pass always form the same group, so the result does not depend on who asks first.
    """

    engine: LearningEngine
    prepared: PreparedChain
    get_shard: Callable[[int], Examples]
    get_training: Callable[[int], TrainSettings]
    blocks: BlockStore
    seed: int
    attacks: Mapping[int, Attack]
    noise_key: Identity | None = None
    _trained: ByteBoundedMemo[dict[int, _Trained]] = field(
        default_factory=lambda: ByteBoundedMemo(HELD_BYTES, _count_bytes)
    )
    _agreed: ByteBoundedMemo[Any] = field(default_factory=lambda: ByteBoundedMemo(0, lambda _: 1))

    def know(self, duty: Train) -> AttackerKnowledge:
        """Return what an attacker knows when it trains.

        **Raises** NotFoundError if the model to train from was deleted.
        """
        height = duty.base_height
        base = self.engine.get_model(duty.model)
        settings = self.prepared.settings

        def train(start: Vector, examples: Examples, training: TrainSettings) -> Vector:
            seed = derive_seed(self.seed, "attackers", height)
            return self.prepared.task.train(start, examples, training, seed).vector - start

        return AttackerKnowledge(
            honest=[self._train(index, duty.model, height)[0] - base for index in self._known],
            attackers=len(self.attacks),
            last_step=base - self._get_previous(duty, base),
            base=base,
            first=self.prepared.initial_model,
            round=height + 1,
            rounds=settings.rounds,
            layout=self.engine.coding.layout,
            examples=self._pooled,
            settings=self.get_training(height),
            train=train,
            once=lambda name, compute: self._agreed.get(f"{height}/{name}".encode(), compute),
        )

    def train_updates(self, model: bytes, trainings: Sequence[Training]) -> tuple[Vector, list[TrainedUpdate]]:
        """Return the same as ``LearningEngine.train_updates``, and reuse the trainings that attackers know."""
        if not self._shared or trainings[0].state is not None:  # attackers do not know a trainer's own state
            return self.engine.train_updates(model, trainings)
        height = trainings[0].settings.round - 1
        base = self.engine.get_model(model)
        indices = {self._derive_seed(index, height): index for index in self._shared}
        others = [each for each in trainings if each.seed not in indices]
        computed = iter(self.engine.train_updates(model, others)[1] if others else ())

        def reuse(training: Training) -> TrainedUpdate:
            vector, examples = self._train(indices[training.seed], model, height)
            return replace(finish_training(self.engine.coding, base, training, vector), examples=examples)

        return base, [reuse(each) if each.seed in indices else next(computed) for each in trainings]

    @cached_property
    def _known(self) -> list[int]:
        """The trainers whose honest updates the attackers know."""
        return [index for index in range(len(self.prepared.trainers)) if index not in self.attacks][:MAX_KNOWN] or [0]

    @cached_property
    def _shared(self) -> list[int]:
        """The trainers that get their first training from this object. Attackers with true examples are among them."""
        knowing = {index: attack for index, attack in self.attacks.items() if isinstance(attack, OmniscientAttack)}
        true = [index for index, attack in knowing.items() if type(attack).poison_examples is Attack.poison_examples]
        return [*(index for index in self._known if index not in self.attacks), *true[:MAX_KNOWN]] if knowing else []

    @cached_property
    def _pooled(self) -> Examples:
        """The attackers' examples. A task that divides its data itself can train on only one shard at a time."""
        count = 1 if has_capability(self.prepared.task, PartitionedTask) else MAX_KNOWN
        return concatenate([self.get_shard(index) for index in sorted(self.attacks)[:count]])

    @cached_property
    def _is_stacked(self) -> bool:
        """Whether the models train in one pass, which is several times faster for small ones."""
        return prefers_many(self.engine.task, self.get_shard(self._known[0]))

    def _train(self, index: int, model: bytes, height: int) -> _Trained:
        """Return the result of a trainer's first training at this height."""
        group = sorted({*self._known, *self._shared}) if self._is_stacked else [index]

        def compute() -> dict[int, _Trained]:
            trained = self.engine.train_updates(model, [self._build_training(each, model, height) for each in group])[1]
            # Every result has its vector, because no update was requested.
            pairs = zip(group, trained, strict=True)
            return {number: (each.vector, each.examples) for number, each in pairs if each.vector is not None}

        return self._trained.get(f"{height}/{group[0]}".encode(), compute)[index]

    def _derive_seed(self, index: int, height: int) -> int:
        return derive_seed(self.seed, "train", index, height, 0)

    def _build_training(self, index: int, model: bytes, height: int) -> Training:
        chain = get_chain_id(self.prepared.genesis)
        trainer = self.prepared.trainers[index]
        secret = derive_noise_secret(self.noise_key or trainer, chain, trainer.public_key, height, 0)
        settings = self.get_training(height)
        return Training(model, None, self.get_shard(index), settings, self._derive_seed(index, height), secret=secret)

    def _get_previous(self, duty: Train, base: Vector) -> Vector:
        """Return the model one height before ``base``, or ``base`` if that model does not exist or was deleted."""
        block = None if duty.base_height < 2 else self.blocks.get(duty.base_height - 1)
        digest = self.prepared.genesis.initial_model if block is None else block.header.model
        try:
            return self.engine.get_model(digest)
        except NotFoundError:
            return base
