"""Ports: requests to ledgers, and stored chains. Callers must verify all data that they receive."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Protocol

from flobc.learning.task import Vector
from flobc.ports.stores import Payload
from flobc.protocol.blocks import Block
from flobc.protocol.consensus.state import ChainState, build_initial_state
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import Identity
from flobc.protocol.roles.checkpoint import Checkpoint, resume


class LedgerPeer(Protocol):
    """A ledger replica. Every method raises TransientError while the replica is unreachable."""

    def get_head(self) -> Block | None:
        """Return the newest certified block with an empty body, or None if the chain has only its genesis."""

    def get_block(self, height: int) -> Block | None:
        """Return the block at this height with its body, or None."""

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


class ChainReader:
    """A stored chain: genesis, log, blocks, and all payloads and models that were not deleted.

    The data is not trusted; ``verify_chain`` checks it. All methods that read raise DataError if the data is damaged. A
    subclass overrides the methods for the kinds of data that it stores. The methods of this base class find no data.
    """

    name: str
    """Where the chain is stored, for messages."""
    genesis: Genesis
    height: int = 0
    """The height of the newest stored block; blocks below it may be missing."""
    is_excerpt: bool = False
    """Whether the chain may have gone on after ``height`` was read. If so, the log can contain later blocks too."""
    checkpoint: Checkpoint | None = None
    """Where blocks and records begin if older ones were deleted; None if the whole chain is stored."""
    end: Checkpoint | None = None
    """In a part of an archive: the checkpoint of the newest block, at which the next part begins."""
    lost: range = range(0)
    """In a part of an archive: the heights before it that were deleted before anything archived them."""
    keys: Sequence[Identity] = ()
    """Keys of the chain's validators that are stored beside the chain. They decrypt its updates."""
    secrets: Mapping[bytes, bytes] = MappingProxyType({})
    """Secrets of encrypted updates, by update id, that the owner of a key has passed on."""
    torn_bytes: int = 0
    """The size of an incomplete record at the log's end. Known after ``records`` was read to the end."""

    @property
    def first(self) -> int:
        """The height of the oldest block that is surely stored."""
        return 1 if self.checkpoint is None else self.checkpoint.height

    def begin(self) -> ChainState:
        """Return the state of the chain before the first of ``records``.

        **Raises** VerificationError if the checkpoint is not proved.
        """
        if self.checkpoint is None:
            return build_initial_state(self.genesis)
        return resume(self.genesis, self.checkpoint)

    def records(self) -> Iterator[bytes]:
        """Yield the log's records in order, from the checkpoint on if there is one."""
        return iter(())

    def get_log_id(self) -> bytes:
        """Return the id of the log's topic, to which the offsets of checkpoints refer; empty for logs in files."""
        return b""

    def get_log_start(self) -> int:
        """Return the offset of the oldest record. It can be before the checkpoint's."""
        return 0 if self.checkpoint is None else self.checkpoint.offset

    def records_from(self, offset: int) -> Iterator[bytes]:
        """Yield the log's records from this offset on. It must not be before ``get_log_start``."""
        return itertools.islice(self.records(), offset - self.get_log_start(), None)

    def block(self, height: int) -> Block | None:
        """Return the stored block at this height, or None."""
        return None

    def has_block(self, block: Block) -> bool:
        """Return whether exactly this block is stored. A subclass may compare bytes, which is faster than decoding."""
        return self.block(block.height) == block

    def payload(self, update: bytes) -> Payload | None:
        """Return the stored payload of an update, or None."""
        return None

    def model(self, digest: bytes) -> Vector | None:
        """Return the stored model with this digest, or None. **Shapes**: (D,)."""
        return None

    def state(self, digest: bytes) -> bytes | None:
        """Return the encoded core state with this digest, or None if the archive stores no states.

        States can be computed again from a complete log.
        """
        return None

    def tests(self) -> dict[int, dict[str, float]]:
        """Return the loss and the metrics of each model that was tested, by the height of its block.

        Values that are not finite are left out.
        """
        return {}

    def close(self) -> None:
        """Close all files and connections."""
