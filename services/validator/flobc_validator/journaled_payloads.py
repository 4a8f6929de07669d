"""A validator's payloads, of which those in its journal outlast their deletion."""

import threading
from collections.abc import Collection

from flobc.chain.validator_journal import Journal
from flobc.ports.stores import Payload, PayloadStore
from flobc.protocol.messages import UpdateHeader


class JournaledPayloads:
    """A ``PayloadStore`` that deletes a payload from ``store`` only when ``journal`` no longer has its round."""

    def __init__(self, store: PayloadStore, journal: Journal) -> None:
        self._store = store
        self._journal = journal
        self._lock = threading.Lock()
        self._postponed: set[bytes] = set()

    def put(self, update: bytes, payload: Payload) -> None:
        """Store a payload."""
        self._store.put(update, payload)

    def get(self, update: bytes) -> Payload | None:
        """Return a payload, or None."""
        return self._store.get(update)

    def list_headers(self) -> list[UpdateHeader]:
        """Return the headers of all stored payloads. Updates with the oldest base come first."""
        return self._store.list_headers()

    def drop(self, updates: Collection[bytes]) -> None:
        """Delete payloads. A payload that a restart would replay from the journal is left for a later call."""
        journaled = {update for certified in self._journal.rounds for update in certified.block.body.updates}
        with self._lock:
            unwanted = self._postponed.union(updates)
            self._postponed = unwanted & journaled
        self._store.drop(unwanted - journaled)
