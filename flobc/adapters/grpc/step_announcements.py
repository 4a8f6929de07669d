"""Decide which ledger's announcement of the next step a follower acts on (CHAIN-65)."""

import threading
from collections.abc import Callable
from typing import NamedTuple

from flobc.adapters.grpc.connections import Connections
from flobc.protocol.blocks import Header

DISTRUST_BLOCKS = 100
"""A ledger whose announcement was false is ignored for this many blocks. Not for ever, because an honest one can be
wrong if Kafka loses the log."""


class _Announcement(NamedTuple):
    address: str
    step_digest: bytes


class StepAnnouncements:
    """Passes on one announcement for each block, and checks it against that block. Thread-safe.

    Nothing proves an announcement, so a false one costs the download of a step. Only the ledger that is asked first is
    heard, because the others may know of a step before that one can send it.

    Args:
        servers: The ledgers.
        height: The first block that the follower will get.
        on_step: Called with a block's height and the digest of the step that it is said to name.
    """

    def __init__(self, servers: Connections, height: int, on_step: Callable[[int, bytes], None]) -> None:
        self._servers = servers
        self._on_step = on_step

        self._lock = threading.Lock()
        self._next_height = height
        self._unchecked: dict[int, _Announcement] = {}  # by height

    def add(self, address: str, height: int, digest: bytes) -> None:
        """Pass on the chosen ledger's first announcement for a coming block, and ignore all other announcements."""
        if address != self._choose_ledger(height):
            return

        with self._lock:
            if height < self._next_height or height in self._unchecked:
                return
            self._unchecked[height] = _Announcement(address, digest)
        self._on_step(height, digest)

    def _choose_ledger(self, height: int) -> str | None:
        """Return the address of the first ledger that is not ignored at this height, or None."""
        for address, _ in self._servers.list_servers():
            if height > self._servers.ignored_until_height.get(address, 0):
                return address
        return None

    def check(self, header: Header) -> None:
        """Compare the next certified block with its announcement, and report a ledger that has made a false one."""
        with self._lock:
            self._next_height = header.height + 1
            announcement = self._unchecked.pop(header.height, None)

        if announcement is not None and announcement.step_digest != header.model_step:
            address = announcement.address
            self._servers.ignored_until_height[address] = header.height + DISTRUST_BLOCKS
            self._servers.report(address, "wrong", f"It announced another step than block {header.height} names.")
