"""Checkpoints: start in the middle of a log, without the records before (CHAIN-20).

Theory of operation: when a round closes, its header commits to the whole core state. So a certified block, together
with this core state, proves the state of the chain right after the record that closed the round. A node that has a
checkpoint continues with the next record, and the records before it can be deleted.

Only the offset in the log is not proved, because headers do not contain offsets. But the header of the next block
contains the digest of all valid records, so a node that started at a wrong offset can never certify this block.
Therefore a node does not act before it has read the log up to the next certified block, and ``CheckpointKeeper`` only
hands out checkpoints whose next block is certified.
"""

import dataclasses
import functools
import hashlib

from flobc.protocol.blocks import Block, Body, CertifiedHeader, Header, Reconfigurations, compute_header_digest
from flobc.protocol.certificates import verify_certified_headers
from flobc.protocol.consensus.log_recovery import LockedRound
from flobc.protocol.consensus.state import ChainState, CoreState, build_closed_state
from flobc.protocol.consensus.state_machine import Step
from flobc.protocol.encoding import U64, decode, encode
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.messages import Ready, Seal, get_record_type


@dataclasses.dataclass(frozen=True)
class Checkpoint:
    """A certified block and the core state to which its header commits.

    Attributes:
        block: The certified block, with its body.
        parent: The header of the block before.
        certificate: The seals on ``parent``. The genesis has none.
        core: The core state after the block's round.
        offset: The offset in the log after the record that closed this round.
        log_id: The id of the log's topic, for which the offset is valid; empty for other logs.
        reconfigurations: All reconfigurations before the block. They prove which validators certified it.
        last_record: The SHA-256 of the record before ``offset``, or empty. It shows whether Kafka has lost the end of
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

    Raises:
        VerificationError: The checkpoint is not proved by quorums of the validators in force.
    """
    parent = CertifiedHeader(checkpoint.parent, checkpoint.certificate)
    block = checkpoint.block

    headers = list(checkpoint.reconfigurations)
    if block.height > 1:  # the parent of block 1 is the genesis, which has no certificate
        headers.append(parent)
    headers.append(block.certified_header)

    reconfigurations = verify_certified_headers(genesis, get_chain_id(genesis), known=(), items=headers)
    return build_closed_state(genesis, reconfigurations, parent, block, checkpoint.core)


class CheckpointKeeper:
    """Remembers the newest checkpoints of a log that is being read. ``take`` must get every step.

    Args:
        log_id: The id of the log's topic, for which the offsets are valid.

    Attributes:
        last: The checkpoint of the newest certified block, or None.
        newest: The newest checkpoint whose next block is certified too, or None.
    """

    def __init__(self, log_id: bytes = b"") -> None:
        self.newest: Checkpoint | None = None
        self.last: Checkpoint | None = None
        self._log_id = log_id
        self._closed: tuple[Step, int] | None = None

    def take(self, step: Step, offset: int) -> None:
        """Process a step of the log. ``offset`` is the offset after its record."""
        # One seal can certify a block and close the next round. So the block comes first, while its round is known.
        if step.committed is not None:
            self.newest = self.last
            self.last = self._build(step.committed)
        if step.is_recovery:
            self.last = None  # the log lacks the records between that checkpoint and the next block
        if step.closed is not None:
            self._closed = step, offset

    def _build(self, block: Block) -> Checkpoint | None:
        """Return the checkpoint of a block that was just certified, or None if its closing record was not read."""
        if self._closed is None:  # reading began after this round had closed
            return None

        step, offset = self._closed
        state = step.after
        return Checkpoint(
            block=block,
            parent=state.head.header,
            certificate=state.head.certificate,
            core=state.core,
            offset=offset,
            log_id=self._log_id,
            reconfigurations=state.reconfigurations,
            last_record=hashlib.sha256(step.record).digest(),
        )


@dataclasses.dataclass(frozen=True)
class _Lock:
    """A locked round that is encoded only on demand, because a node that catches up needs only the last one."""

    closed_state: ChainState
    header: Header
    body: Body
    readys: tuple[Ready, ...]

    @functools.cached_property
    def encoded(self) -> LockedRound:
        """The round without its certificate."""
        return LockedRound(
            reconfigurations=self.closed_state.reconfigurations,
            parent=self.closed_state.head.certified_header,
            header=self.header,
            readys=self.readys,
            body=encode(self.body),
            core=encode(self.closed_state.core),
        )


class LockKeeper:
    """Remembers the newest locked round of a log that is being read (CHAIN-22). ``take`` must get every step.

    Args:
        state: The state from which the log is read.

    Attributes:
        progress: The ``progress`` of the newest round. Reading it encodes nothing.
    """

    def __init__(self, state: ChainState) -> None:
        self.progress = (0, True)
        self._closed_state = state
        self._readys: dict[tuple[bytes, bytes], Ready] = {}  # by validator and header
        self._lock: _Lock | None = None
        self._certificate: tuple[Seal, ...] = ()

    def take(self, step: Step) -> None:
        """Process a valid step of the log: collect the readys, and remember a round that is locked or certified."""
        if step.committed is not None:
            self._remember(step.committed.header, step.committed.body, step.committed.certificate)

        if step.closed is not None:
            self._closed_state = step.after
            self._readys = {}
        elif step.record[0] == get_record_type(Ready):
            ready = decode(Ready, step.record, start=1)  # the first byte is the record's type
            self._readys[ready.validator, ready.header] = ready
            locked = None if step.after.closed is None else step.after.closed.locked
            if locked is not None:
                self._remember(locked.header, locked.body, certificate=())

    def _remember(self, header: Header, body: Body, certificate: tuple[Seal, ...]) -> None:
        """Keep this round as the newest, with the readys for its header. A round that is only locked has no seals."""
        digest = compute_header_digest(header)
        readys = tuple(ready for _, ready in sorted(self._readys.items()) if ready.header == digest)

        # A round comes here when it is locked, and again when it is certified. It is encoded only once.
        if self._lock is None or (self._lock.header, self._lock.readys) != (header, readys):
            self._lock = _Lock(self._closed_state, header, body, readys)
        self._certificate = certificate
        self.progress = (header.height, bool(certificate))

    def build(self) -> LockedRound | None:
        """Return the newest round that was locked, with its certificate if it has one. Return None if there is none."""
        if self._lock is None:
            return None
        return dataclasses.replace(self._lock.encoded, certificate=self._certificate)
