"""Log recovery: a chain continues on a log that has lost its records, or on a new one (CHAIN-21, CHAIN-22).

Theory of operation: before a validator seals a block, it stores the block's round: header, body, core state and the
readys of a quorum. It adds the certificate when there is one. If it later reads a log that does not lead to this round,
it writes the round to that log. A node that applies the last piece continues from the moment at which the round closed.
Readys and seals follow as ordinary records, and the next round begins. So validators that this block removed are not
needed again.

*Why no certified block is lost.* A quorum sealed each certified block, and a validator writes its round before any
other record. Any quorum that makes a block on the new log contains an honest validator that sealed the newest certified
block. So the new log has reached this block before. Even if it had not, no validator seals two headers at one height.

*Why no approval is needed in the log.* A round proves itself by signatures, and it can only move a log forward. The
chain continues only if the operators of a quorum have connected their validators to the new log.
"""

from __future__ import annotations

import dataclasses
from dataclasses import replace

from flobc.errors import RemoteProtocolError, VerificationError
from flobc.protocol.blocks import Block, Body, CertifiedHeader, Header, Reconfigurations
from flobc.protocol.certificates import require_chain, require_quorum, verify_certified_headers
from flobc.protocol.consensus.state import ChainState, build_closed_state, decode_state
from flobc.protocol.encoding import decode, encode
from flobc.protocol.messages import Ready, RecoveryPiece, Seal

PIECE_BYTES = 255 * 1024
"""Size of every piece but the last. With its other fields, a piece fits into a record of the log (WIRE-11)."""
MAX_PIECES = 160
"""How many pieces a state holds, of all senders together. That is enough for the largest round."""


@dataclasses.dataclass(frozen=True)
class LockedRound:
    """A round whose header a quorum has agreed on, with everything that proves it from the genesis alone.

    ``body`` and ``core`` are encoded, so that nothing large is decoded before the header is proved. ``certificate`` is
    empty if the block is not known to be certified.
    """

    reconfigurations: Reconfigurations
    parent: CertifiedHeader
    header: Header
    readys: tuple[Ready, ...]
    body: bytes
    core: bytes
    certificate: tuple[Seal, ...] = ()

    @property
    def progress(self) -> tuple[int, bool]:
        """The height, and whether the block is certified. This sorts rounds by how far they take a log."""
        return self.header.height, bool(self.certificate)

    @property
    def senders(self) -> tuple[bytes, ...]:
        """The validators that may write this round to a log: its own, and those that its certified block appoints."""
        following = self.header.next_configuration
        if following is None or not self.certificate:
            return self.header.validators
        return self.header.validators + following.validators


def split_round(chain: bytes, validator: bytes, locked: LockedRound) -> list[RecoveryPiece]:
    """Return the unsigned pieces that carry a round, in the order in which to write them."""
    data = encode(locked)
    starts = range(0, len(data), PIECE_BYTES)
    height = locked.header.height
    return [
        RecoveryPiece(chain, validator, height, index, count=len(starts), data=data[start : start + PIECE_BYTES])
        for index, start in enumerate(starts)
    ]


def is_behind(state: ChainState, locked: LockedRound) -> bool:
    """Return whether the log has not come as far as this round.

    Kafka may be lost twice before the next block. The log can then have locked an abandoned header of the same height.
    """
    is_locked = state.closed is not None and state.closed.locked is not None
    progress = (state.height + 1, False) if is_locked else (state.height, True)
    return progress < locked.progress


def apply_recovery_piece(state: ChainState, piece: RecoveryPiece) -> ChainState:
    """Add a piece of a locked round. After the last piece, continue from this round (CHAIN-21).

    The sender may be unknown so far, because a new log does not show who has joined the chain. So pieces are bounded in
    memory, and the sender is checked when the round is complete.

    Raises:
        RemoteProtocolError: The log has reached the round, the piece is not the sender's next one, or the round is not
            proved.
    """
    if piece.height <= state.height:
        raise RemoteProtocolError(
            "CHAIN-21", expected="a round that the log has not reached", actual=f"height {piece.height}"
        )

    # With piece 0, a sender starts again, and its earlier pieces are discarded.
    earlier_pieces = state.recovery.get(piece.validator, ()) if piece.index > 0 else ()
    if piece.index != len(earlier_pieces) or not piece.index < piece.count <= MAX_PIECES:
        raise RemoteProtocolError(
            "CHAIN-21", expected=f"piece {len(earlier_pieces)}", actual=f"piece {piece.index} of {piece.count}"
        )
    pieces = (*earlier_pieces, piece.data)

    if len(pieces) == piece.count:
        try:
            return _continue_from(state, piece, decode(LockedRound, b"".join(pieces)))
        except VerificationError as error:
            raise RemoteProtocolError(
                "CHAIN-21", expected="a round that a quorum has locked", actual=str(error)
            ) from error

    # Only the last piece may be short.
    is_repeated = state.recovery.get(piece.validator) == pieces
    if len(piece.data) != PIECE_BYTES or is_repeated:
        raise RemoteProtocolError(
            "CHAIN-21", expected=f"a new piece of {PIECE_BYTES} bytes", actual=f"{len(piece.data)} bytes"
        )
    return _store_pieces(state, piece.validator, pieces)


def _store_pieces(state: ChainState, sender: bytes, pieces: tuple[bytes, ...]) -> ChainState:
    """Store a sender's pieces. If there are too many, evict the senders that have been silent for the longest time."""
    recovery = dict(state.recovery)
    recovery.pop(sender, None)  # so that it moves to the end of the order
    recovery[sender] = pieces

    while sum(map(len, recovery.values())) > MAX_PIECES:
        del recovery[next(iter(recovery))]
    return replace(state, recovery=recovery)


def _continue_from(state: ChainState, piece: RecoveryPiece, locked: LockedRound) -> ChainState:
    """Verify a locked round whose pieces have all arrived, and return the state right after this round closed.

    Args:
        state: The state of the log that lacks the round.
        piece: The last piece, which names the sender and the height.
        locked: The round that was decoded from the pieces.

    Raises:
        VerificationError: Quorums have not signed the round and the reconfigurations before it, or its parent or body
            does not match its header.
        RemoteProtocolError: The log has already reached the round, the sender may not write it, or its body or core
            state is invalid.
    """
    header = locked.header
    genesis = state.genesis

    certified_headers = list(locked.reconfigurations)
    if header.height > 1:  # the parent of block 1 is the genesis, which has no certificate
        certified_headers.append(locked.parent)
    # Verification starts from the reconfigurations that this log has already shown, not from the genesis. Otherwise
    # validators that have since been removed could sign another history, in which they appoint others.
    reconfigurations = verify_certified_headers(genesis, state.chain, state.reconfigurations, certified_headers)

    require_chain(state.chain, header, header.height)
    require_quorum(genesis, reconfigurations, header, locked.readys)
    if locked.certificate:
        require_quorum(genesis, reconfigurations, header, locked.certificate)

    if not is_behind(state, locked):
        raise RemoteProtocolError(
            "CHAIN-21", expected="a round that the log has not reached", actual=f"height {piece.height}"
        )
    if header.height != piece.height or piece.validator not in locked.senders:
        raise RemoteProtocolError(
            "CHAIN-21", expected=f"round {piece.height} from one of its validators", actual="another"
        )

    block = Block(header, certificate=(), body=decode(Body, locked.body))
    core = decode_state(locked.core, header.state)
    recovered = build_closed_state(genesis, reconfigurations, locked.parent, block, core)

    has_closed_same_round = (
        state.closed is not None and recovered.closed is not None and state.closed.template == recovered.closed.template
    )
    if has_closed_same_round:
        raise RemoteProtocolError(
            "CHAIN-21", expected="a round that the log has not reached", actual="the closed round"
        )
    return recovered
