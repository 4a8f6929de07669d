"""Log recovery: a chain continues on a log that has lost its records, or on a new one (CHAIN-21, CHAIN-22).

Theory of operation: before a validator seals a block, it stores the block's round: header, body, core state and the
readys of a quorum. It adds the certificate when there is one. If it later reads a log that does not lead to this round,
it writes the round to that log. A node that applies the last piece continues from the moment at which the round closed.
Readys and seals follow as ordinary records, and the next round begins. So validators that this block removed are not
needed again.

*Why no certified block is lost.* A quorum sealed each certified block, and a validator writes its round before any
other record. Any quorum that makes a block on the new log contains an honest validator that sealed the newest certified
block. So the new log has reached this block before. Even if it had not, no validator seals two headers at one height.

*Why this costs little.* Each step is proved before the next one is decoded or stored (CHAIN-53, CHAIN-54). A
``ReconfigurationProof`` for each change of the validators shows who may send pieces. A round's first piece proves that
a quorum has locked a header that the log lacks. On a log that has lost nothing, no such proof exists, so no piece is
valid. The other pieces carry the body and the core state, which are decoded once for each proof.

*Why no approval is needed in the log.* A round proves itself by signatures, and it can only move a log forward. The
chain continues only if the operators of a quorum have connected their validators to the new log.
"""

import dataclasses
import hashlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace

from flobc.errors import RemoteProtocolError, VerificationError
from flobc.protocol.blocks import Block, Body, CertifiedHeader, Header, Reconfigurations, compute_header_digest
from flobc.protocol.certificates import find_configuration, get_configured_at, require_quorum
from flobc.protocol.consensus.state import ChainState, RecoveryAttempt, build_closed_state, decode_state
from flobc.protocol.encoding import decode, encode, tagged
from flobc.protocol.identity import PUBLIC_KEY_BYTES, SIGNATURE_BYTES, Identity
from flobc.protocol.messages import (
    LogRecord,
    Ready,
    ReconfigurationProof,
    RecoveryPiece,
    RoundResult,
    Seal,
    sign,
    verify_message,
)

PIECE_BYTES = 255 * 1024
"""With its other fields, a piece of this size fits into a record of the log (WIRE-11)."""
MAX_PIECES = 160
"""How many pieces a round may have. That is enough for the largest body and the largest state (WIRE-5)."""

_SIGNER_BYTES = PUBLIC_KEY_BYTES + SIGNATURE_BYTES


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
        """The validators that may write this round to a log."""
        return _list_senders(self.header, is_certified=bool(self.certificate))


@dataclasses.dataclass(frozen=True)
class RoundProof:
    """The data of a round's first piece. Signatures are packed, so that it fits into one record.

    Attributes:
        parent: The header before the round.
        parent_signatures: Those of its certificate.
        header: The header that a quorum has locked.
        result: The result in this quorum's readys, or None if the block is certified.
        signatures: Those of the readys, or else of the certificate.
    """

    parent: Header
    parent_signatures: bytes
    header: Header
    result: RoundResult | None
    signatures: bytes


@dataclasses.dataclass(frozen=True)
class RoundContent:
    """What the further pieces of a round carry: its encoded body and core state. The header determines both."""

    body: bytes
    core: bytes


def _list_senders(header: Header, *, is_certified: bool) -> tuple[bytes, ...]:
    """Return a round's own validators, and those that its block appoints if it is certified."""
    if header.next_configuration is None or not is_certified:
        return header.validators
    return header.validators + header.next_configuration.validators


def build_recovery_records(sender: Identity, locked: LockedRound) -> list[LogRecord]:
    """Return the signed records that take a log to this round, in the order in which to write them (CHAIN-22)."""
    header = locked.header
    reconfigurations = list(locked.reconfigurations)
    if sender.public_key not in header.validators:  # this round's block appoints the sender, so it is part of the proof
        reconfigurations.append(CertifiedHeader(header, locked.certificate))

    records: list[LogRecord] = [
        ReconfigurationProof(item.header.height, encode(item.header), _pack_signatures(item.certificate))
        for item in reconfigurations
    ]
    records += [sign(piece, sender) for piece in split_round(sender.public_key, locked)]
    return [*records, *locked.readys, *locked.certificate]


def split_round(validator: bytes, locked: LockedRound) -> list[RecoveryPiece]:
    """Return the unsigned pieces that carry a round: its proof, and then its content."""
    header = locked.header
    proof = RoundProof(
        parent=locked.parent.header,
        parent_signatures=_pack_signatures(locked.parent.certificate),
        header=header,
        result=None if locked.certificate else locked.readys[0].result,
        signatures=_pack_signatures(locked.certificate or locked.readys),
    )
    content = encode(RoundContent(locked.body, locked.core))
    parts = [encode(proof), *(content[start : start + PIECE_BYTES] for start in range(0, len(content), PIECE_BYTES))]

    digest = compute_header_digest(header)
    return [
        RecoveryPiece(header.chain, validator, header.height, index, count=len(parts), data=part, header=digest)
        for index, part in enumerate(parts)
    ]


def _pack_signatures(messages: Sequence[Seal] | Sequence[Ready]) -> bytes:
    """Return each signer's key, followed by its signature. A reader knows the other fields."""
    return b"".join(message.validator + message.signature for message in messages)


def _unpack_signatures(data: bytes, max_signers: int) -> list[tuple[bytes, bytes]]:
    """Return the pairs of key and signature that ``_pack_signatures`` has packed.

    Raises:
        RemoteProtocolError: ``data`` has an incomplete pair, or more than ``max_signers`` pairs.
    """
    if len(data) % _SIGNER_BYTES or len(data) > max_signers * _SIGNER_BYTES:
        raise RemoteProtocolError("CHAIN-6", expected=f"at most {max_signers} signatures", actual=f"{len(data)} bytes")

    pairs = (data[start : start + _SIGNER_BYTES] for start in range(0, len(data), _SIGNER_BYTES))
    return [(pair[:PUBLIC_KEY_BYTES], pair[PUBLIC_KEY_BYTES:]) for pair in pairs]


def _unpack_certificate(state: ChainState, header: Header, data: bytes) -> CertifiedHeader:
    """Return a header of this chain with the seals whose signatures are in ``data``. They are not verified."""
    digest = compute_header_digest(header)
    signers = _unpack_signatures(data, len(header.validators))
    seals = tuple(Seal(state.chain, key, header.height, digest, signature) for key, signature in signers)
    return CertifiedHeader(header, seals)


@contextmanager
def _refusing(rule: str, expected: str) -> Iterator[None]:
    """Turn a failed verification into the rejection of a record."""
    try:
        yield
    except VerificationError as error:
        raise RemoteProtocolError(rule, expected=expected, actual=str(error)) from error


def _get_progress(state: ChainState) -> tuple[int, bool]:
    is_locked = state.closed is not None and state.closed.locked is not None
    return (state.height + 1, False) if is_locked else (state.height, True)


def is_behind(state: ChainState, locked: LockedRound) -> bool:
    """Return whether the log has not come as far as this round.

    Kafka may be lost twice before the next block. The log can then have locked an abandoned header of the same height.
    """
    return _get_progress(state) < locked.progress


def _get_known_reconfigurations(state: ChainState) -> Reconfigurations:
    """Return the reconfigurations that this log has certified or proved.

    Verification starts from them, not from the genesis. Otherwise validators that have since been removed could sign
    another history, in which they appoint others.
    """
    return max(state.reconfigurations, state.recovery.reconfigurations, key=len)


def may_send_pieces(state: ChainState, key: bytes) -> bool:
    """Return whether a key may send recovery pieces.

    The validators in force may. So may the old and the new validators of the newest proved reconfiguration.
    """
    if key in state.validators:
        return True

    reconfigurations = state.recovery.reconfigurations
    return bool(reconfigurations) and key in _list_senders(reconfigurations[-1].header, is_certified=True)


def apply_reconfiguration_proof(state: ChainState, proof: ReconfigurationProof) -> ChainState:
    """Record the next reconfiguration of the lost log, so that its validators may send recovery pieces (CHAIN-53).

    Raises:
        RemoteProtocolError: It is not the next reconfiguration, or no quorum has sealed it.
    """
    reconfigurations = _get_known_reconfigurations(state)
    if proof.height <= max(state.height, get_configured_at(reconfigurations)):
        raise RemoteProtocolError(
            "CHAIN-53", expected="a block that the log has not reached", actual=f"height {proof.height}"
        )

    # Any client can write this record, so its seals are verified before its header is decoded.
    _validate_proof_seals(state, reconfigurations, proof)
    header = decode(Header, proof.header)
    if header.next_configuration is None or header.height != proof.height:
        raise RemoteProtocolError("CHAIN-53", expected=f"a reconfiguration at {proof.height}", actual="another block")

    certified = _unpack_certificate(state, header, proof.signatures)
    with _refusing("CHAIN-53", expected="a certified block"):
        require_quorum(state.genesis, reconfigurations, header, certified.certificate)

    return replace(state, recovery=replace(state.recovery, reconfigurations=(*reconfigurations, certified)))


def _validate_proof_seals(state: ChainState, reconfigurations: Reconfigurations, proof: ReconfigurationProof) -> None:
    """Check that a quorum of the validators at a proof's height has sealed its encoded header (CHAIN-53)."""
    _, configuration = find_configuration(state.genesis, reconfigurations, proof.height)
    signatures = dict(_unpack_signatures(proof.signatures, len(configuration.validators)))

    # The signers are counted first, so that a forgery must be as long as a true proof to cost a signature check.
    if len(signatures.keys() & configuration.validators) < configuration.quorum:
        raise RemoteProtocolError("CHAIN-53", expected="a quorum of known validators", actual="fewer")

    digest = hashlib.sha256(tagged(Header.__name__, proof.header)).digest()
    seals = (Seal(state.chain, key, proof.height, digest, signature) for key, signature in signatures.items())
    if not all(seal.validator in configuration.validators and verify_message(seal) for seal in seals):
        raise RemoteProtocolError("CHAIN-53", expected="seals of known validators", actual="another")


def apply_recovery_piece(state: ChainState, piece: RecoveryPiece) -> ChainState:
    """Add a piece of a locked round. After the last piece, continue from this round (CHAIN-21, CHAIN-54).

    Raises:
        RemoteProtocolError: The log has reached the round, the round is not proved, or the piece is not its sender's
            next one.
    """
    if piece.height <= state.height:
        raise RemoteProtocolError(
            "CHAIN-21", expected="a round that the log has not reached", actual=f"height {piece.height}"
        )
    if not piece.index < piece.count <= MAX_PIECES:
        raise RemoteProtocolError(
            "CHAIN-21", expected=f"at most {MAX_PIECES} pieces", actual=f"piece {piece.index} of {piece.count}"
        )
    if piece.index == 0:
        return _store_attempt(state, piece, _begin_attempt(state, piece))

    attempt = state.recovery.attempts.get(piece.validator, {}).get(piece.header)
    if attempt is None or attempt.pieces is None or piece.index != len(attempt.pieces) + 1:
        raise RemoteProtocolError("CHAIN-54", expected="the next piece of a proved round", actual=str(piece.index))
    _validate_needed(state, attempt.block.header, is_certified=bool(attempt.block.certificate))

    pieces = (*attempt.pieces, piece.data)
    if piece.index + 1 < piece.count:
        return _store_attempt(state, piece, replace(attempt, pieces=pieces))

    try:
        return _continue_from(state, attempt, decode(RoundContent, b"".join(pieces)))
    except RemoteProtocolError, VerificationError:
        # The sender has signed false content. The record is still accepted, and ends the attempt. Rejecting it would
        # leave the state unchanged, so the content would be decoded again for each copy of the record.
        return _store_attempt(state, piece, replace(attempt, pieces=None))


def _validate_needed(state: ChainState, header: Header, *, is_certified: bool) -> None:
    """Check that a round would take the log forward."""
    closed = state.closed
    is_closed_round = closed is not None and closed.template.log_digest == header.log_digest
    log_progress = max(_get_progress(state), state.recovery.progress)

    if is_closed_round or (header.height, is_certified) <= log_progress:
        raise RemoteProtocolError(
            "CHAIN-21", expected="a round that the log has not reached", actual=f"height {header.height}"
        )


def _begin_attempt(state: ChainState, piece: RecoveryPiece) -> RecoveryAttempt:
    """Verify the proof in a round's first piece, and return its sender's attempt without any content yet."""
    proof = decode(RoundProof, piece.data)
    header = proof.header
    is_certified = proof.result is None
    _validate_needed(state, header, is_certified=is_certified)

    piece_names_header = (piece.height, piece.header) == (header.height, compute_header_digest(header))
    if not piece_names_header or piece.validator not in _list_senders(header, is_certified=is_certified):
        raise RemoteProtocolError(
            "CHAIN-21", expected=f"round {piece.height} from one of its validators", actual="another"
        )

    # A sender's rounds only move forward. It may have several of one height if Kafka was lost twice.
    for digest, earlier in state.recovery.attempts.get(piece.validator, {}).items():
        adds_certificate = is_certified and not earlier.block.certificate
        is_repeated = digest == piece.header and not adds_certificate
        if is_repeated or earlier.block.header.height > header.height:
            raise RemoteProtocolError("CHAIN-54", expected="a new round of this sender", actual="an earlier one")

    with _refusing("CHAIN-21", expected="a round that a quorum has locked"):
        return _verify_round_proof(state, proof, header_digest=piece.header)


def _verify_round_proof(state: ChainState, proof: RoundProof, header_digest: bytes) -> RecoveryAttempt:
    """Verify the signatures of a round and of its parent, and return an attempt without content.

    Raises:
        VerificationError: No quorum has locked or certified the round, or no quorum has certified its parent.
        RemoteProtocolError: The signatures are not well formed.
    """
    header = proof.header
    reconfigurations = _get_known_reconfigurations(state)

    if proof.result is None:
        block = _unpack_certificate(state, header, proof.signatures)
        require_quorum(state.genesis, reconfigurations, header, block.certificate)
    else:
        block = CertifiedHeader(header, certificate=())
        readys = [
            Ready(state.chain, key, header.height, header_digest, proof.result, signature)
            for key, signature in _unpack_signatures(proof.signatures, len(header.validators))
        ]
        require_quorum(state.genesis, reconfigurations, header, readys)

    parent = _unpack_certificate(state, proof.parent, proof.parent_signatures)
    if header.height > 1:  # the parent of block 1 is the genesis, which has no certificate
        require_quorum(state.genesis, reconfigurations, parent.header, parent.certificate)
    return RecoveryAttempt(parent, block)


def _store_attempt(state: ChainState, piece: RecoveryPiece, attempt: RecoveryAttempt) -> ChainState:
    """Store the attempt of a piece's sender, and drop this sender's attempts at lower heights."""
    height = attempt.block.header.height
    earlier_attempts = state.recovery.attempts.get(piece.validator, {})
    sender_attempts = {
        digest: earlier for digest, earlier in earlier_attempts.items() if earlier.block.header.height == height
    }
    sender_attempts[piece.header] = attempt

    attempts = state.recovery.attempts | {piece.validator: sender_attempts}
    return replace(state, recovery=replace(state.recovery, attempts=attempts))


def _continue_from(state: ChainState, attempt: RecoveryAttempt, content: RoundContent) -> ChainState:
    """Return the state right after a proved round closed.

    Raises:
        VerificationError: The parent or the body does not match the round's header.
        RemoteProtocolError: The core state does not match it, or the body is not well formed.
    """
    header = attempt.block.header
    core = decode_state(content.core, header.state)
    block = Block(header, attempt.block.certificate, decode(Body, content.body))
    return build_closed_state(state.genesis, _get_known_reconfigurations(state), attempt.parent, block, core)
