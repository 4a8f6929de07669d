"""Compute the honest trainers' updates that some attacks need."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field

import numpy as np

from flobc.attacks.poisoning import AttackerKnowledge
from flobc.errors import NotFoundError
from flobc.federation.genesis_builder import Federation
from flobc.node.learning_engine import ByteBoundedMemo, LearningEngine
from flobc.node.local_update import Training
from flobc.node.seeds import derive_seed
from flobc.node.trainer import derive_noise_secret
from flobc.ports.stores import BlockStore
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.identity import Identity
from flobc.protocol.roles.duty_types import Train
from flobc.simulation.memory_budget import HELD_BYTES
from flobc.task_api.calls import prefers_many
from flobc.task_api.task import Examples, Vector

MAX_KNOWN = 50
"""Attackers know the updates of at most this many honest trainers. More updates would hardly help them."""


@dataclass(frozen=True)
class HonestUpdateOracle:
    """Computes the updates that honest trainers will send, by training from the same model with the same seeds.

    The result is the same for all attackers, so it is computed once.
    """

    engine: LearningEngine
    federation: Federation
    get_shard: Callable[[int], Examples]
    blocks: BlockStore
    seed: int
    attackers: Collection[int]
    noise_key: Identity | None = None
    _trained: ByteBoundedMemo[Vector] = field(
        default_factory=lambda: ByteBoundedMemo(HELD_BYTES, lambda vector: vector.nbytes)
    )

    def know(self, duty: Train) -> AttackerKnowledge:
        """Return what an attacker knows when it trains.

        **Raises** NotFoundError if the model to train from was deleted.
        """
        base = self.engine.get_model(duty.model)
        honest = [index for index in range(len(self.federation.trainers)) if index not in self.attackers]
        known = honest[:MAX_KNOWN] or [0]
        # Small models train several times faster in one pass.
        is_stacked = prefers_many(self.engine.task, self.get_shard(known[0]))
        groups = [known] if is_stacked else [[index] for index in known]
        updates = [vector - base for group in groups for vector in self._train(group, duty)]
        return AttackerKnowledge(updates, len(self.attackers), base - self._get_previous(duty, base))

    def _train(self, indices: Sequence[int], duty: Train) -> Vector:
        """Return the models that trainers get from their first training at this height. **Shapes**: (trainers, D)."""

        def compute() -> Vector:
            trainings = [self._build_training(index, duty) for index in indices]
            trained = self.engine.train_updates(duty.model, trainings)[1]
            # Every result has its vector, because no update was requested.
            return np.stack([each.vector for each in trained if each.vector is not None])

        return self._trained.get(f"{duty.base_height}/{indices[0]}".encode(), compute)

    def _build_training(self, index: int, duty: Train) -> Training:
        height = duty.base_height
        chain = get_chain_id(self.federation.genesis)
        trainer = self.federation.trainers[index]
        secret = derive_noise_secret(self.noise_key or trainer, chain, trainer.public_key, height, 0)
        seed = derive_seed(self.seed, "train", index, height, 0)
        settings = self.federation.settings.training.at_round(height)
        return Training(duty.model, None, self.get_shard(index), settings, seed, secret=secret)

    def _get_previous(self, duty: Train, base: Vector) -> Vector:
        """Return the model one height before ``base``, or ``base`` if that model does not exist or was deleted."""
        block = None if duty.base_height < 2 else self.blocks.get(duty.base_height - 1)
        digest = self.federation.genesis.initial_model if block is None else block.header.model
        try:
            return self.engine.get_model(digest)
        except NotFoundError:
            return base
