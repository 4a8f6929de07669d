"""Keep the directions for which no update earns a reward, because they are not new (JOINT-3).

Theory of operation: anyone can compute an update from the chain's models, or from training on its common examples. A
validator removes these *public directions* from its reference. It also removes its own directions of the last rounds,
because old updates already follow them. An update's novelty is its product with the rest, so any sum of public
directions has the novelty 0. The contribution statement pays by novelties.

The validator keeps old models and directions only as sketches (:mod:`flobc.numerics.sketches`), in a store that
survives a restart. It finds the new part among sketches, and expands it part by part. The signs of its sketches are
secret, because a trainer that knew them could shape its update to count several times.

A validator that lacks the sketch of a model states no novelties. They would pay for the steps that it has not seen.
"""

import hashlib
import itertools
import logging
import math
from collections.abc import Callable
from contextlib import suppress

from flobc.errors import DataError, NotFoundError, TransientError
from flobc.learning.task_api.task import Vector
from flobc.node.learning_engine import LearningEngine
from flobc.numerics.sketches import SKETCH_SIZE, Sketcher
from flobc.ports.stores import ModelStore
from flobc.protocol.encoding import tagged
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.identity import Identity
from flobc.protocol.roles.duty_types import Assess

PUBLIC_STEPS = 4
"""This many recent steps and directions are removed. With 16 steps, cheats earned hardly less."""

logger = logging.getLogger(__name__)


class PublicDirections:
    """One validator's sketches of the chain's models, and of its own directions at them.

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
        # Release 3.0.0 stored a tensor beyond an equal part of the sketch in another form, which must not be read.
        self._form = b"2" if max(sizes) > SKETCH_SIZE // len(sizes) else b""

    def list_known(self, duty: Assess, parent_direction: Vector) -> list[Vector] | None:
        """Return the sketches of the directions that are not new in a round, or None if a model's sketch is missing.

        These directions are the parent, the chain's last steps, the sum of all earlier steps, and the validator's own
        directions at the models before the parent, except for rounds that it missed. Older sketches are deleted.

        Args:
            duty: A pass of the round.
            parent_direction: The sketch of the validator's direction at the parent. It is stored for later rounds.
        """
        recent_heights = range(max(duty.parent.height - PUBLIC_STEPS, 0), duty.parent.height + 1)
        model_heights = sorted({0, *recent_heights})
        model_keys = [self._compute_key(b"model", height) for height in model_heights]
        direction_keys = [self._compute_key(b"direction", height) for height in recent_heights]
        *earlier_direction_keys, parent_direction_key = direction_keys

        # Both calls store the sketches that this round adds.
        self._find_sketch(parent_direction_key, lambda: parent_direction)
        steps = self._list_steps(duty, model_heights)
        self._store.keep_only(frozenset(model_keys + direction_keys))
        if steps is None:
            return None

        earlier_directions = map(self._find_sketch, earlier_direction_keys)
        return steps + [sketch for sketch in earlier_directions if sketch is not None]

    def _list_steps(self, duty: Assess, heights: list[int]) -> list[Vector] | None:
        """Return the sketches of the parent and of the steps between the models at ``heights``.

        Return None if the sketch of one of these models is missing. The first of such rounds in a row logs a warning.
        """
        # Only these models can still be loaded. The sketches of all others must be in the store.
        digests = {
            duty.parent.height - 1: duty.previous_model,
            duty.parent.height: duty.parent.model,
            0: self._engine.genesis.initial_model,
        }
        sketches = [self._find_model_sketch(height, digests.get(height)) for height in heights]
        models = [sketch for sketch in sketches if sketch is not None]

        if len(models) < len(heights):
            self._warn_of_missed_steps()
            return None

        self._has_warned = False
        steps = [newer - older for older, newer in itertools.pairwise(models)]
        return [models[-1], *steps]

    def _warn_of_missed_steps(self) -> None:
        if not self._has_warned:
            logger.warning(
                "A validator has missed some of the chain's last %d steps, so the contribution statement does without "
                "it for the next few blocks. Its scores still count.",
                PUBLIC_STEPS,
            )
        self._has_warned = True

    def _find_model_sketch(self, height: int, digest: bytes | None) -> Vector | None:
        """Return the sketch of a block's model: the stored one, or a new one of the model ``digest``, or None."""
        key = self._compute_key(b"model", height)
        if digest is None:
            return self._find_sketch(key)
        return self._find_sketch(key, lambda: self.sketcher.sketch(self._engine.models.load(digest)))

    def _find_sketch(self, key: bytes, compute: Callable[[], Vector] | None = None) -> Vector | None:
        """Return a stored sketch. If it is missing, store and return the result of ``compute``, or return None."""
        # A validator that has just started may not get an older model from any peer. The round must not wait for it.
        with suppress(NotFoundError, TransientError, DataError):
            sketch = self._store.get(key)
            if sketch is None and compute is not None:
                sketch = compute()
                self._store.put(key, sketch)
            return sketch
        return None

    def _compute_key(self, kind: bytes, height: int) -> bytes:
        """Return the key of a sketch in the store. Sketches with other signs or another form have other keys."""
        return hashlib.sha256(self._secret + self._form + kind + height.to_bytes(8)).digest()
