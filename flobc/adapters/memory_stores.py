"""Stores that keep their data in this process's memory, for runs without a directory."""

import sys
import threading
from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING

from flobc.ports.stores import (
    Payload,
    require_record,
    require_sealing,
)
from flobc.protocol.blocks import Block, Header, compute_header_digest
from flobc.protocol.messages import Seal, UpdateHeader

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector  # noqa: F401 - MemoryModels names it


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


class MemoryValues[V]:
    """Values by digest in a dict. If there are more than ``maximum``, the oldest are deleted."""

    def __init__(self, maximum: int = sys.maxsize) -> None:
        self._maximum = maximum
        self._values: dict[bytes, V] = {}

    def put(self, digest: bytes, value: V) -> None:
        """Store a value. It must not be changed afterwards."""
        self._values[digest] = value
        for old in list(self._values)[: -self._maximum]:
            self._values.pop(old, None)

    def get(self, digest: bytes) -> V | None:
        """Return a value, or None."""
        return self._values.get(digest)

    def has(self, digest: bytes) -> bool:
        """Return whether a value is stored."""
        return digest in self._values

    def keep_only(self, digests: frozenset[bytes]) -> None:
        """Delete all values except these."""
        for digest in list(self._values):  # in place, because another thread may add a value
            if digest not in digests:
                self._values.pop(digest, None)


MemoryModels = MemoryValues["Vector"]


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
        """Store the seal.

        Raises:
            LocalProtocolError: If the seal conflicts with the validator's last one.
        """
        with self._lock:
            require_sealing(seal, self.load(seal.validator))
            self._seals[seal.validator] = seal

    def load(self, validator: bytes) -> Seal | None:
        """Return a validator's last seal, or None."""
        return self._seals.get(validator)
