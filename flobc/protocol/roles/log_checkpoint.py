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
import functools
import hashlib
from collections.abc import Callable

from flobc.protocol.blocks import Block, Body, CertifiedHeader, Header, Reconfigurations, compute_header_digest
from flobc.protocol.certificates import extend
from flobc.protocol.consensus.log_recovery import LockedRound
from flobc.protocol.consensus.state import ChainState, CoreState, build_closed_state
from flobc.protocol.consensus.state_machine import Step
from flobc.protocol.encoding import U64, encode
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.messages import Ready, Seal, decode_record, get_record_type


@dataclasses.dataclass(frozen=True)
class Checkpoint:
    """A certified block and the core state to which its header commits.

    - ``parent``, ``certificate``: the header of the block before, and its seals. The genesis has no seals.
    - ``offset``: the offset in the log after the record that closed the block's round.
    - ``log_id``: the id of the log's topic, for which the offset is valid; empty for other logs.
    - ``reconfigurations``: all reconfigurations before the block. They prove who certified it.
    - ``last_record``: the SHA-256 of the record before ``offset``, or empty. It shows whether Kafka has lost the end of
      the log, and has filled these offsets with other records.
    """

    block: Block
    parent: Header
    certificate: tuple[Seal, ...]
    core: CoreState
    offset: U64 = 0
    log_id: bytes = b""
    reconfigurations: Reconfigurations = ()
    last_record: bytes = b""

    @property
    def height(self) -> int:
        """The block's height."""
        return self.block.height

    def find_reconfiguration(self, height: int) -> CertifiedHeader | None:
        """Return the reconfiguration at this height, or None if there is none before the block."""
        return next((item for item in self.reconfigurations if item.header.height == height), None)


def resume(genesis: Genesis, checkpoint: Checkpoint) -> ChainState:
    """Return the state of the chain right after the round of the checkpoint's block closed.

    The checkpoint can come from any source, because everything in it except the offset is checked.

    **Raises** VerificationError if the checkpoint is not proved by quorums of the validators in force.
    """
    parent = CertifiedHeader(checkpoint.parent, checkpoint.certificate)
    block = checkpoint.block
    headers = (*checkpoint.reconfigurations, *([parent] if block.height > 1 else []), block.certified_header)
    known = extend(genesis, get_chain_id(genesis), (), headers)
    return build_closed_state(genesis, known, parent, block, checkpoint.core)


class CheckpointKeeper:
    """Remembers the newest checkpoints of a log that is being read. ``take`` must get every step.

    ``last`` is the checkpoint of the newest certified block, and ``newest`` the newest checkpoint whose next block is
    certified too. Each is None if there is none.
    """

    def __init__(self, log_id: bytes = b"") -> None:
        self.newest: Checkpoint | None = None
        self.last: Checkpoint | None = None
        self._log_id = log_id
        self._closed: tuple[Step, int] | None = None

    def take(self, step: Step, offset: int) -> None:
        """Process a step of the log. ``offset`` is the offset after its record."""
        if step.committed is not None:
            built = self._build(step.committed)
            self.newest = self.last
            self.last = built
        if step.is_recovery:
            self.last = None  # the log lacks the records between that checkpoint and the next block
        if step.closed is not None:
            self._closed = step, offset

    def _build(self, block: Block) -> Checkpoint | None:
        if self._closed is None:  # reading began after this round had closed
            return None
        step, offset = self._closed
        state = step.after
        head = state.head
        last = hashlib.sha256(step.record).digest()
        return Checkpoint(
            block, head.header, head.certificate, state.core, offset, self._log_id, state.reconfigurations, last
        )


class LockKeeper:
    """Remembers the newest locked round of a log that is being read (CHAIN-22). ``take`` must get every step.

    ``state`` is the one from which the log is read.
    """

    def __init__(self, state: ChainState) -> None:
        self._closed = state
        self._readys: dict[bytes, Ready] = {}
        self._newest: Callable[[], LockedRound] | None = None
        self._encoded: tuple[bytes, Callable[[], tuple[bytes, bytes]]] | None = None
        self.progress = (0, True)
        """The ``progress`` of the newest round."""

    def take(self, step: Step) -> None:
        """Process a valid step of the log."""
        if step.committed is not None:
            self._keep(step.committed.header, step.committed.body, step.committed.certificate)
        if step.closed is not None:
            self._closed = step.after
            self._readys = {}
        elif step.record[0] == get_record_type(Ready) and isinstance(ready := decode_record(step.record), Ready):
            self._readys[ready.validator] = ready
            if step.after.closed is not None and (locked := step.after.closed.locked) is not None:
                self._keep(locked.header, locked.body, ())

    def _keep(self, header: Header, body: Body, certificate: tuple[Seal, ...]) -> None:
        """Remember a round without encoding it, because a node that catches up needs only the last one."""
        closed = self._closed
        digest = compute_header_digest(header)
        readys = tuple(ready for _, ready in sorted(self._readys.items()) if ready.header == digest)
        parent = closed.head.certified_header
        if self._encoded is None or self._encoded[0] != digest:  # a round is kept when locked, and when certified
            self._encoded = (digest, functools.cache(lambda: (encode(body), encode(closed.core))))
        encoded = self._encoded[1]
        self._newest = lambda: LockedRound(closed.reconfigurations, parent, header, readys, *encoded(), certificate)
        self.progress = (header.height, bool(certificate))

    def build(self) -> LockedRound | None:
        """Return the newest round that was locked, with its certificate if it has one. Return None if there is none."""
        return None if self._newest is None else self._newest()
