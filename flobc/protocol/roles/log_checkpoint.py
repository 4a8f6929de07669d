"""Checkpoints: start in the middle of a log, without the records before (CHAIN-20).

**Theory of operation.** When a round closes, its header commits to the whole core state. So a certified block, together
with this core state, proves the state of the chain right after the record that closed the round. A node that has a
checkpoint continues with the next record, and the records before it can be deleted.

Only the offset in the log is not proved, because headers do not contain offsets. But the header of the next block
contains the digest of all valid records, so a node that started at a wrong offset can never certify this block.
Therefore a node does not act before it has read the log up to the next certified block, and ``CheckpointKeeper`` only
hands out checkpoints whose next block is certified.
"""

from __future__ import annotations

import dataclasses

from flobc.errors import VerificationError
from flobc.protocol.blocks import EMPTY_BODY, Block, Header, find_body_defect
from flobc.protocol.consensus.state import ChainState, CoreState, build_closed_round, build_initial_state
from flobc.protocol.consensus.state_machine import Step
from flobc.protocol.encoding import U64, compute_digest
from flobc.protocol.genesis import Genesis
from flobc.protocol.messages import Seal
from flobc.protocol.roles.light_client import LightClient


@dataclasses.dataclass(frozen=True)
class Checkpoint:
    """A certified block and the core state to which its header commits.

    - ``parent``, ``certificate``: the header of the block before, and its seals. The genesis has no seals.
    - ``offset``: the offset in the log after the record that closed the block's round.
    - ``log_id``: the id of the log's topic, for which the offset is valid; empty for other logs.
    """

    block: Block
    parent: Header
    certificate: tuple[Seal, ...]
    core: CoreState
    offset: U64 = 0
    log_id: bytes = b""

    @property
    def height(self) -> int:
        """The block's height."""
        return self.block.height


def resume(genesis: Genesis, checkpoint: Checkpoint) -> ChainState:
    """Return the state of the chain right after the round of the checkpoint's block closed.

    The checkpoint can come from anybody, because everything in it except the offset is checked.

    **Raises** VerificationError if the checkpoint is not proved by a quorum of the genesis validators.
    """
    block = checkpoint.block
    header = checkpoint.block.header
    initial = build_initial_state(genesis)
    client = LightClient(genesis)
    if checkpoint.parent.height:
        client.jump(checkpoint.parent, checkpoint.certificate)
    client.accept(header, block.certificate)
    defect = find_body_defect(header, block.body)
    if defect is not None:
        raise VerificationError(block.height, *defect)
    if compute_digest(checkpoint.core) != header.state:
        raise VerificationError(block.height, "CHAIN-20", "the state in the checkpoint is not the one in the header")
    head = Block(checkpoint.parent, checkpoint.certificate, EMPTY_BODY) if header.height > 1 else initial.head
    return dataclasses.replace(initial, head=head, core=checkpoint.core, closed=build_closed_round(block))


class CheckpointKeeper:
    """Remembers the newest checkpoints of a log that is being read. ``take`` must get every step.

    ``last`` is the checkpoint of the newest certified block, and ``newest`` the newest checkpoint whose next block is
    certified too. Each is None if there is none.
    """

    def __init__(self, log_id: bytes = b"") -> None:
        self.newest: Checkpoint | None = None
        self.last: Checkpoint | None = None
        self._log_id = log_id
        self._closed: tuple[ChainState, int] | None = None

    def take(self, step: Step, offset: int) -> None:
        """Process a step of the log. ``offset`` is the offset after its record."""
        if step.committed is not None:
            built = self._build(step.committed)
            self.newest = self.last
            self.last = built
        if step.closed is not None:
            self._closed = step.after, offset

    def _build(self, block: Block) -> Checkpoint | None:
        if self._closed is None:  # reading began after this round had closed
            return None
        state, offset = self._closed
        return Checkpoint(block, state.head.header, state.head.certificate, state.core, offset, self._log_id)
