"""Core states, ledgers and validators in this process's memory."""

import dataclasses
import threading
from collections.abc import Iterator, Sequence

from flobc.errors import DataError, UsageError
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.learning.task_api.task import Vector
from flobc.ports.ledger_client import FollowedBlock, TrainerNotice
from flobc.ports.pulse import Pulse
from flobc.ports.stores import (
    BlockStore,
    ModelStore,
    StateStore,
    StepStore,
)
from flobc.protocol.blocks import EMPTY_BODY, Block, Header
from flobc.protocol.consensus.state import CoreState
from flobc.protocol.consensus.state_proofs import StateProof, StateTree
from flobc.protocol.encoding import decode
from flobc.protocol.genesis import Genesis

POLL_S = 0.02
"""How often a follower checks for the next block, because stores do not report new ones."""


class MemoryLedgerPeer:
    """A LedgerPeer without a network. Errors of the stores reach the caller unchanged."""

    def __init__(
        self,
        genesis: Genesis,
        blocks: BlockStore,
        states: StateStore,
        models: ModelStore,
        steps: StepStore | None = None,
    ) -> None:
        self._steps = steps
        self._genesis = genesis
        self._blocks = blocks
        self._states = states
        self._models = models
        self._closed = threading.Event()

    def get_head(self) -> Block | None:
        """Return the newest block with an empty body, or None if the chain has only its genesis."""
        block = self._blocks.get(self._blocks.height)
        return None if block is None else _drop_body(block)

    def get_block(self, height: int) -> Block | None:
        """Return the block at this height, or None."""
        return self._blocks.get(height)

    def list_blocks(self, height: int, limit: int = 0) -> list[Block]:
        """Return up to ``limit`` blocks from ``height`` on, with empty bodies; with a limit of 0, all of them."""
        blocks = map(self._blocks.get, range(height, self._blocks.height + 1)[: limit or None])
        return [_drop_body(block) for block in blocks if block is not None]

    def follow(self, height: int) -> Iterator[Block]:
        """Yield each block from ``height`` on, with an empty body, until closed. The first block is block 1."""
        if height < 1:
            raise UsageError(f"Cannot start at block {height}; the first block is block 1.")
        while not self._closed.is_set():
            block = self._blocks.get(height)
            if block is None:
                self._closed.wait(POLL_S)
            else:
                yield _drop_body(block)
                height += 1

    def follow_as_trainer(self, height: int, keys: Sequence[bytes], on_next_step: object) -> Iterator[FollowedBlock]:
        """Yield the blocks of ``follow``, without states and announcements."""
        return map(FollowedBlock, self.follow(height))

    def get_study(self, check: object = None) -> None:
        return None

    def get_best(self) -> None:
        """Return None, because all blocks are there."""

    def get_checkpoint(self) -> None:
        """Return None: these stores have all blocks."""

    def pin_genesis(self, genesis: Genesis) -> None:
        """Do nothing: there is no other replica."""

    def get_state(self, digest: bytes) -> bytes | None:
        """Return the encoded core state with this digest, or None."""
        return self._states.get(digest)

    def get_state_proof(self, header: Header, keys: Sequence[bytes]) -> StateProof | None:
        """Return what a header's state has about ``keys``, or None."""
        state = self.get_state(header.state)
        return None if state is None else StateTree(decode(CoreState, state)).prove(keys)

    def get_pulse(self) -> Pulse:
        """Return no times."""
        return Pulse()

    def list_notices(self, trainers: Sequence[bytes]) -> list[TrainerNotice]:
        """Return no notices."""
        return []

    def get_model(self, digest: bytes) -> Vector | None:
        """Return the model with this digest, or None. Raise DataError if it is damaged."""
        return _read_model(self._models, digest, self._genesis)

    def get_step(self, digest: bytes, size_bytes: int, on_piece: object = None) -> bytes | None:
        """Return the step with this digest, or None."""
        return None if self._steps is None else self._steps.get(digest)

    def close(self) -> None:
        """End every ``follow``."""
        self._closed.set()


def _read_model(models: ModelStore, digest: bytes, genesis: Genesis) -> Vector | None:
    model = models.get(digest)
    if model is not None and compute_model_digest(model, genesis.model.chunk_size) != digest:
        raise DataError(f"The model stored as {digest.hex()[:12]} has another digest; delete it.")
    return model


def _drop_body(block: Block) -> Block:
    return dataclasses.replace(block, body=EMPTY_BODY)
