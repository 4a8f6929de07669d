"""Port: requests to ledgers. Callers must verify all data that they receive."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol

from flobc.learning.task import Vector
from flobc.protocol.blocks import Block
from flobc.protocol.roles.log_checkpoint import Checkpoint


class LedgerPeer(Protocol):
    """A ledger replica. Every method raises TransientError while the replica is unreachable."""

    def get_head(self) -> Block | None:
        """Return the newest certified block with an empty body, or None if the chain has only its genesis."""

    def get_block(self, height: int) -> Block | None:
        """Return the block at this height with its body, or None."""

    def list_blocks(self, height: int, limit: int = 0) -> list[Block]:
        """Return consecutive blocks from ``height`` on, with empty bodies: at most ``limit``, unless it is 0."""

    def follow(self, height: int) -> Iterator[Block]:
        """Yield each certified block from ``height`` on, with an empty body.

        After the newest block, wait for the next.
        """

    def distrust(self) -> None:
        """Report that the last answer was invalid. Later requests go to another replica first, if there is one."""

    def get_state(self, digest: bytes) -> bytes | None:
        """Return the encoded core state with this digest, or None."""

    def get_model(self, digest: bytes) -> Vector | None:
        """Return the model with this digest, or None.

        The model was already checked against its digest. **Shapes**: (D,).
        """

    def get_checkpoint(self) -> Checkpoint | None:
        """Return the checkpoint from which to read the chain, or None if the replica has all blocks.

        The caller must check it.
        """

    def close(self) -> None:
        """Close all connections. This ends a running ``follow``."""
