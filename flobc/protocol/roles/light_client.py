"""The light client: verify a chain's headers with only its genesis, without reading the log (CHAIN-6, CHAIN-8).

It works because validators never change within a chain, so a quorum of the genesis validators proves any header.
"""

from __future__ import annotations

from flobc.errors import VerificationError
from flobc.protocol.blocks import Header, compute_header_digest
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.genesis import Genesis, get_quorum
from flobc.protocol.messages import Seal, verify_message

Certificate = tuple[Seal, ...]


class LightClient:
    """Follows a chain by its headers and certificates. It trusts only a quorum of the genesis validators.

    ``head`` is the newest accepted header. Before the first one, it is the header of the genesis.
    """

    def __init__(self, genesis: Genesis) -> None:
        self.genesis = genesis
        self.head = build_initial_state(genesis).head.header
        self.head_digest = compute_header_digest(self.head)

    def accept(self, header: Header, certificate: Certificate) -> None:
        """Accept the header of the next block as the new head.

        **Raises** VerificationError if the header does not follow the head or is not certified. The head then stays the
        same.
        """
        self.require_link(header, certificate, self.head_digest, self.head.height + 1)
        self.follow(header)

    def follow(self, header: Header) -> None:
        """Accept a header that the caller has verified itself."""
        self.head = header
        self.head_digest = compute_header_digest(header)

    def require_link(self, header: Header, certificate: Certificate, parent: bytes, height: int) -> None:
        """Check that ``header`` is certified, has this height, and follows the header with the digest ``parent``.

        **Raises** VerificationError.
        """
        self._require_own_chain(header, height)
        if header.height != height:
            raise VerificationError(
                height, "CHAIN-8", f"the block at height {height} claims to be block {header.height}"
            )
        if header.parent != parent:
            named = header.parent.hex()[:12]
            raise VerificationError(
                height, "CHAIN-8", f"the block names parent {named}, but block {height - 1} is {parent.hex()[:12]}"
            )
        self.require_certified(header, certificate)

    def jump(self, header: Header, certificate: Certificate) -> None:
        """Accept any later header as the new head, without the headers in between. The certificate is enough proof.

        **Raises** VerificationError if the header is not later than the head or is not certified. The head then stays
        the same.
        """
        self._require_own_chain(header, header.height)
        if header.height <= self.head.height:
            raise VerificationError(
                header.height, "CHAIN-8", f"the block must come after the newest accepted block, {self.head.height}"
            )
        self.require_certified(header, certificate)
        self.follow(header)

    def _require_own_chain(self, header: Header, height: int) -> None:
        if header.chain != self.head.chain:
            raise VerificationError(
                height, "CHAIN-1", f"the block is of chain {header.chain.hex()[:12]}, not {self.head.chain.hex()[:12]}"
            )

    def require_certified(self, header: Header, certificate: Certificate) -> None:
        """Check that any header belongs to this chain, and that its certificate proves it.

        This is stricter than counting a quorum. Every seal must be valid, and the seals must be distinct and in
        ascending order of validator, so that nothing can be added to a certificate unnoticed.

        **Raises** VerificationError.
        """
        self._require_own_chain(header, header.height)
        validators = self.genesis.validators
        quorum = get_quorum(len(validators))
        signers = [seal.validator for seal in certificate]
        if signers != sorted(set(signers)):
            raise VerificationError(header.height, "CHAIN-6", "the certificate contains a seal twice or out of order")
        if len(certificate) < quorum:
            raise VerificationError(
                header.height, "CHAIN-6", f"the certificate has {len(certificate)} seals, but {quorum} are required"
            )
        expected = (header.chain, header.height, compute_header_digest(header))
        for seal in certificate:
            is_of_header = (seal.chain, seal.height, seal.header) == expected
            if seal.validator not in validators or not is_of_header or not verify_message(seal):
                name = seal.validator.hex()[:12]
                raise VerificationError(header.height, "CHAIN-6", f"the seal of {name} is invalid for this header")
