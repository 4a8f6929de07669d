"""The certified models of one process: their store, and the copies with which its nodes compute."""

from collections.abc import Callable
from functools import partial

from flobc.errors import NotFoundError
from flobc.learning.task_api.task import Vector
from flobc.node.memo import ByteBoundedMemo
from flobc.numerics.codecs.placed_updates import apply_placed
from flobc.numerics.codecs.steps import StepCoding
from flobc.numerics.handles import Model
from flobc.ports.stores import ModelStore

_PLACED_MODELS = 2
"""A validator compares a round's model with its parent."""


class CertifiedModels:
    """Caches the models of a store. Thread-safe.

    Args:
        store: Has the certified models and the server optimiser's vectors, by digest.
        cache_bytes: The size of the cache. It always has the model that was used last.
        place: The workload's method of this name. By default, models stay on the host.
    """

    def __init__(
        self, store: ModelStore, cache_bytes: int = 0, place: Callable[[Vector], Model | None] | None = None
    ) -> None:
        self.store = store
        self._place = place
        self._cached = ByteBoundedMemo[Vector](cache_bytes, lambda model: model.nbytes, minimum=1)
        self._placed = ByteBoundedMemo[Model | None](_PLACED_MODELS, lambda _: 1)

    def get(self, digest: bytes) -> Vector:
        """Return the certified model with this digest, of shape (D,).

        Raises:
            NotFoundError: If it is not stored.
        """
        return self._cached.get(digest, partial(self.load, digest))

    def load(self, digest: bytes) -> Vector:
        """Return a stored vector like ``get``, but leave the cache to the models that are used again."""
        model = self.store.get(digest)
        if model is None:
            raise NotFoundError(f"Model {digest.hex()[:12]} is not stored here; nodes keep only the newest models.")
        return model

    def place(self, digest: bytes, vector: Vector) -> Model:
        """Return the model ``vector`` where the learners compute. The last two models stay there."""
        placed = None if self._place is None else self._placed.get(digest, partial(self._place, vector))
        return vector if placed is None else placed

    def place_by_step(self, coding: StepCoding, parent: bytes, step: bytes, digest: bytes, vector: Vector) -> None:
        """Place the model ``vector`` by applying its step on the device, if the model ``parent`` is there."""
        placed_parent = self._placed.get(parent, lambda: None) if parent in self._placed else None
        if placed_parent is not None and (placed := apply_placed(coding, placed_parent, step, vector)) is not None:
            self._placed.put(digest, placed)

    def remember(self, digest: bytes, model: Vector) -> None:
        """Cache a model that was just computed, because the next round starts from it."""
        self._cached.put(digest, model)

    def keep_only(self, digests: frozenset[bytes]) -> None:
        """Delete all vectors except these from the store and the caches."""
        self.store.keep_only(digests)
        self._cached.drop(lambda digest: digest not in digests)
        self._placed.drop(lambda digest: digest not in digests)
