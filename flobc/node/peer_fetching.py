"""Stores that fetch missing models and payloads by digest from other nodes."""

import logging
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING

from flobc.errors import DataError, FlobcError
from flobc.ports.stores import ModelStore, Payload, PayloadStore

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector

RETRY_S = 0.5

Fetch = Callable[[bytes], "Vector | None"]

logger = logging.getLogger(__name__)


def fetch_with_retries(
    fetch: Fetch, digest: bytes, stopping: threading.Event, is_wanted: Callable[[bytes], bool]
) -> Vector | None:
    """Fetch a model, with retries. Return None if the service stops or the model is no longer needed."""
    while is_wanted(digest):
        try:
            model = fetch(digest)
        except FlobcError as error:
            logger.warning("model %s is not available yet, retrying: %s", digest.hex()[:12], error)
            model = None

        if model is not None or stopping.wait(RETRY_S):
            return model
    return None


def get_if_intact[V](get: Callable[[bytes], V | None], name: bytes) -> V | None:
    """Return a value from a store.

    Return None if it is missing or damaged, because other nodes may have a good copy.
    """
    try:
        return get(name)
    except DataError as error:
        logger.warning("%s", error)
        return None


class FetchedModels:
    """A model store that fetches missing models from other nodes.

    ``get`` can take long, so it must not run on the event loop.

    Args:
        local: The store that is asked first, and that keeps what was fetched.
        fetch: Returns the model with a digest from another node, or None. Without it, nothing is fetched.
        stopping: If given, ``get`` retries until this event is set. Otherwise it tries once.
        is_wanted: Returns whether the model with a digest is still worth a retry.
        on_fetch: Called with False when a fetch starts, and with True when the model has arrived. It runs on the
            thread that called ``get``.
    """

    def __init__(
        self,
        local: ModelStore,
        fetch: Fetch | None,
        stopping: threading.Event | None = None,
        is_wanted: Callable[[bytes], bool] = lambda _: True,
        on_fetch: Callable[[bool], None] = lambda _: None,
    ) -> None:
        self.local = local
        self._fetch = fetch
        self._stopping = stopping
        self._is_wanted = is_wanted
        self._on_fetch = on_fetch

    def put(self, digest: bytes, model: Vector) -> None:
        """Add a model to the local store."""
        self.local.put(digest, model)

    def get(self, digest: bytes) -> Vector | None:
        """Return a model from the local store, or from the first node that has it."""
        model = get_if_intact(self.local.get, digest)
        if model is not None or self._fetch is None:
            return model

        self._on_fetch(False)
        if self._stopping is None:
            model = self._fetch(digest)
        else:
            model = fetch_with_retries(self._fetch, digest, self._stopping, self._is_wanted)

        if model is not None:
            self._on_fetch(True)
            self.local.put(digest, model)
        return model

    def has(self, digest: bytes) -> bool:
        """Return whether the local store has a model."""
        return self.local.has(digest)

    def keep_only(self, digests: frozenset[bytes]) -> None:
        """Delete all models from the local store except these."""
        self.local.keep_only(digests)


def get_payload(local: PayloadStore, fetch: Callable[[bytes], Payload | None] | None, update: bytes) -> Payload | None:
    """Return a payload from the local store, or else from the first node that has it.

    This can take long and must not run on the event loop.

    Args:
        local: The store that is asked first, and that keeps what was fetched.
        fetch: Returns an update's payload from another node, or None. Without it, nothing is fetched.
        update: The update's id.

    Raises:
        TransientError: If the payload cannot be fetched now.
    """
    payload = get_if_intact(local.get, update)
    if payload is None and fetch is not None:
        payload = fetch(update)
        if payload is not None:
            local.put(update, payload)
    return payload
