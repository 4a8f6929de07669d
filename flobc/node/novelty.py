"""Find the part of a validator's reference that no public knowledge explains (JOINT-3).

Theory of operation: anyone can compute an update from the chain's models, or from training on its common examples. A
validator removes these *public directions* from its reference. An update's novelty is its product with the rest, so
any sum of public directions has the novelty 0. The contribution statement pays by novelties.

The validator keeps old models only as sketches (:mod:`flobc.numerics.sketches`), in a store that survives a restart.
It removes the public directions from the sketch of the reference, and expands the rest part by part. The signs of
its sketches are secret, because a trainer that knew them could shape its update to count several times.

A validator that lacks one of the sketches states no novelties. They would pay for the steps that it has not seen.
"""

from __future__ import annotations

import hashlib
import itertools
import logging
import math
from contextlib import suppress

from flobc.errors import DataError, NotFoundError, TransientError
from flobc.learning.task_api.task import Vector
from flobc.node.learning_engine import LearningEngine
from flobc.numerics.sketches import Sketcher
from flobc.ports.stores import ModelStore
from flobc.protocol.encoding import tagged
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.identity import Identity
from flobc.protocol.roles.duty_types import Assess

PUBLIC_STEPS = 4
"""This many of the chain's last steps are removed. With 16, older steps earned hardly less (ADR 102)."""

logger = logging.getLogger(__name__)


class PublicDirections:
    """One validator's sketches of the chain's models.

    Args:
        engine: Has the newest two models and the first one.
        store: Keeps the sketches. No other validator may use it.
        identity: The validator's key, from which the secret signs follow.

    Attributes:
        sketcher: Makes this validator's sketches.
    """

    def __init__(self, engine: LearningEngine, store: ModelStore, identity: Identity) -> None:
        self._engine = engine
        self._store = store
        self._secret = identity.derive_secret(tagged("Sketch", get_chain_id(engine.genesis)))
        self._has_warned = False

        sizes = [math.prod(tensor.shape) for tensor in engine.genesis.model.tensors if tensor.kind == "train"]
        self.sketcher = Sketcher(sizes, int.from_bytes(self._secret))

    def list_steps(self, duty: Assess) -> list[Vector] | None:
        """Return the sketches of the parent, of the chain's last steps, and of the sum of all earlier steps.

        It stores the parent's sketch, and deletes those that are too old. If a sketch is missing, it returns None.
        """
        newest = duty.parent.height
        heights = sorted({0, *range(max(newest - PUBLIC_STEPS, 0), newest + 1)})
        digests = {newest - 1: duty.previous_model, newest: duty.parent.model, 0: self._engine.genesis.initial_model}

        found = [self._find_sketch(height, digests.get(height)) for height in heights]
        self._store.keep_only(frozenset(map(self._compute_key, heights)))

        models = [sketch for sketch in found if sketch is not None]
        is_complete = len(models) == len(heights)
        if not is_complete and not self._has_warned:
            logger.warning(
                "A validator has missed some of the chain's last %d steps, so the contribution statement does without "
                "it for the next few blocks. Its scores still count.",
                PUBLIC_STEPS,
            )
        self._has_warned = not is_complete
        if not is_complete:
            return None
        return [models[-1], *(newer - older for older, newer in itertools.pairwise(models))]

    def _find_sketch(self, height: int, digest: bytes | None) -> Vector | None:
        """Return the sketch of a block's model: the stored one, or a new one of the model ``digest``, or None."""
        key = self._compute_key(height)

        # A validator that has just started may not get an older model from any peer. The round must not wait for it.
        with suppress(NotFoundError, TransientError, DataError):
            sketch = self._store.get(key)
            if sketch is None and digest is not None:
                sketch = self.sketcher.sketch(self._engine.load_model(digest))
                self._store.put(key, sketch)
            return sketch
        return None

    def _compute_key(self, height: int) -> bytes:
        """Return the key of a sketch in the store. Sketches with other signs have other keys."""
        return hashlib.sha256(self._secret + height.to_bytes(8)).digest()
