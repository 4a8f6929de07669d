"""Stores that keep their data in this process's memory, for runs without a directory and for tests."""

from __future__ import annotations

import sys
import threading
from collections.abc import Collection, Iterator

from flobc.learning.task import Vector
from flobc.ports.stores import (
    Payload,
    require_record,
    require_sealing,
    require_state,
)
from flobc.protocol.blocks import Block, Header, compute_header_digest
from flobc.protocol.messages import Seal, UpdateHeader
from flobc.protocol.roles.log_checkpoint import Checkpoint


class MemoryLog:
    """A record log in a list."""

    def __init__(self) -> None:
        self._records: list[bytes] = []

    def append(self, record: bytes) -> int:
        """Append a record and return its offset."""
        require_record(record)
        self._records.append(record)
        return len(self._records) - 1

    def read(self, start: int = 0) -> Iterator[bytes]:
        """Yield the records from ``start`` on."""
        yield from self._records[start:]

    def __len__(self) -> int:
        return len(self._records)


class MemoryPayloads:
    """Payloads in a dict."""

    def __init__(self) -> None:
        self._payloads: dict[bytes, Payload] = {}

    def put(self, update: bytes, payload: Payload) -> None:
        """Store a payload."""
        self._payloads[update] = payload

    def get(self, update: bytes) -> Payload | None:
        """Return a payload, or None."""
        return self._payloads.get(update)

    def drop(self, updates: Collection[bytes]) -> None:
        """Delete these payloads, if stored."""
        for update in updates:
            self._payloads.pop(update, None)

    def list_headers(self) -> list[UpdateHeader]:
        """Return the headers of all stored payloads. Updates with the oldest base come first."""
        headers = [payload.header for payload in list(self._payloads.values())]
        return sorted(headers, key=lambda header: (header.base_height, header.trainer, header.k))


class MemoryModels:
    """Models in a dict. If there are more than ``maximum``, the oldest are deleted."""

    def __init__(self, maximum: int = sys.maxsize) -> None:
        self._maximum = maximum
        self._models: dict[bytes, Vector] = {}

    def put(self, digest: bytes, model: Vector) -> None:
        """Store a model. The array must not be changed afterwards."""
        self._models[digest] = model
        for old in list(self._models)[: -self._maximum]:
            self._models.pop(old, None)

    def get(self, digest: bytes) -> Vector | None:
        """Return a model, or None."""
        return self._models.get(digest)

    def has(self, digest: bytes) -> bool:
        """Return whether a model is stored."""
        return digest in self._models

    def keep_only(self, digests: frozenset[bytes]) -> None:
        """Delete all models except these."""
        self._models = {digest: model for digest, model in self._models.items() if digest in digests}


class MemoryBlocks:
    """Blocks in a dict."""

    def __init__(self, genesis_header_digest: bytes) -> None:
        self._blocks: dict[int, Block] = {}
        self._head = genesis_header_digest
        self.first = 1

    @property
    def height(self) -> int:
        """The newest block's height."""
        return max(self._blocks, default=self.first - 1)

    def append(self, block: Block) -> bool:
        """Append the block if the newest block is its parent."""
        if block.header.parent != self._head or block.height != self.height + 1:
            return False
        self._blocks[block.height] = block
        self._head = compute_header_digest(block.header)
        return True

    def get(self, height: int) -> Block | None:
        """Return the block at this height, or None."""
        return self._blocks.get(height)

    def drop(self, height: int) -> None:
        """Delete the oldest block if it has this height."""
        if height == self.first and self._blocks.pop(height, None) is not None:
            self.first += 1

    def begin(self, parent: Header) -> None:
        """Continue after the block with this header, unless the store has it."""
        if parent.height > self.height:
            self._blocks.clear()
            self._head = compute_header_digest(parent)
            self.first = parent.height + 1


class MemorySeals:
    """Seals in a dict.

    They are lost with the process, which is acceptable because a run in memory ends with the process too.
    """

    def __init__(self) -> None:
        self._seals: dict[bytes, Seal] = {}
        self._lock = threading.Lock()

    def save(self, seal: Seal) -> None:
        """Store the seal. **Raises** LocalProtocolError if the validator must not seal."""
        with self._lock:
            require_sealing(seal, self.load(seal.validator))
            self._seals[seal.validator] = seal

    def load(self, validator: bytes) -> Seal | None:
        """Return a validator's last seal, or None."""
        return self._seals.get(validator)


class MemoryStates:
    """Encoded core states in a dict."""

    def __init__(self) -> None:
        self._states: dict[bytes, bytes] = {}

    def put(self, digest: bytes, state: bytes) -> None:
        """Store an encoded state."""
        self._states[digest] = state

    def get(self, digest: bytes) -> bytes | None:
        """Return the encoded state with this digest, or None. **Raises** DataError if the stored data is damaged."""
        state = self._states.get(digest)
        if state is not None:
            require_state(digest, state, "memory")
        return state

    def drop(self, digest: bytes) -> None:
        """Delete a state, if it is stored."""
        self._states.pop(digest, None)


class MemoryCheckpoints:
    """Checkpoints in a dict."""

    def __init__(self) -> None:
        self._checkpoints: dict[int, Checkpoint] = {}

    def put(self, checkpoint: Checkpoint) -> None:
        """Store a checkpoint."""
        self._checkpoints[checkpoint.height] = checkpoint

    def get(self, height: int) -> Checkpoint | None:
        """Return the checkpoint at this height, or None."""
        return self._checkpoints.get(height)

    def list_heights(self) -> list[int]:
        """Return the heights of all checkpoints in ascending order."""
        return sorted(self._checkpoints)

    def drop(self, height: int) -> None:
        """Delete a checkpoint, if it is stored."""
        self._checkpoints.pop(height, None)
