"""Check that a quorum of the validators in force signed a header (CHAIN-6, CHAIN-17).

Theory of operation: the genesis names the first validators. A *reconfiguration* is a certified header that names
the next ones. So the list of a chain's reconfigurations proves, starting from the genesis alone, who certifies each
block. All functions here take such a list, whose items ``verify_certified_headers`` has checked.
"""

from collections.abc import Iterable, Sequence

from flobc.errors import VerificationError
from flobc.protocol.blocks import CertifiedHeader, Header, Reconfigurations, compute_header_digest
from flobc.protocol.configuration import Configuration, get_first_configuration
from flobc.protocol.genesis import Genesis
from flobc.protocol.messages import Ready, Seal, verify_message


def find_configuration(genesis: Genesis, known: Reconfigurations, height: int) -> tuple[int, Configuration]:
    """Return the configuration that certifies the block at ``height``, with the height of the block that made it."""
    for item in reversed(known):
        if item.header.height < height and item.header.next_configuration is not None:
            return item.header.height, item.header.next_configuration
    return 0, get_first_configuration(genesis)


def list_all_validators(genesis: Genesis, known: Reconfigurations) -> tuple[bytes, ...]:
    """Return every validator that was ever in force, in the order of their first appointment."""
    keys = list(genesis.validators)
    for item in known:
        if item.header.next_configuration is not None:
            keys += item.header.next_configuration.validators
    return tuple(dict.fromkeys(keys))


def get_configured_at(known: Reconfigurations) -> int:
    """Return the height of the newest reconfiguration, or 0 if there is none."""
    return known[-1].header.height if known else 0


def require_quorum(
    genesis: Genesis, reconfigurations: Reconfigurations, header: Header, signatures: Sequence[Seal] | Sequence[Ready]
) -> None:
    """Check that a quorum of the validators in force signed ``header``. The caller has checked the header's chain.

    This is stricter than counting a quorum. Every signature must be valid, and they must be distinct and in ascending
    order of validator, so that nothing can be added to a certificate unnoticed.

    Args:
        genesis: The genesis of the header's chain.
        reconfigurations: The checked reconfigurations, at least all before the header.
        header: The header that was signed.
        signatures: The seals of a certificate, or the readys that locked the header.

    Raises:
        VerificationError: The header names other validators than those in force, or the signatures are too few, out of
            order or invalid.
    """
    height = header.height
    configured_at, configuration = find_configuration(genesis, reconfigurations, height)
    if (header.configured_at, header.validators) != (configured_at, configuration.validators):
        source = f"block {configured_at}" if configured_at else "the genesis"
        raise VerificationError(height, "CHAIN-17", f"the block does not name the validators that {source} appointed")

    signers = [signature.validator for signature in signatures]
    if signers != sorted(set(signers)):
        raise VerificationError(height, "CHAIN-6", "the certificate contains a seal twice or out of order")
    if len(signers) < configuration.quorum:
        raise VerificationError(
            height, "CHAIN-6", f"the certificate has {len(signers)} seals, but {configuration.quorum} are required"
        )

    expected = (header.chain, height, compute_header_digest(header))
    for signature in signatures:
        is_of_header = (signature.chain, signature.height, signature.header) == expected
        if signature.validator not in configuration.validators or not is_of_header or not verify_message(signature):
            short_key = signature.validator.hex()[:12]
            raise VerificationError(height, "CHAIN-6", f"the seal of {short_key} is invalid for this header")


def require_chain(chain: bytes, header: Header, height: int) -> None:
    """Check that a header belongs to the chain with this id.

    Raises:
        VerificationError: It belongs to another chain. The error names ``height``.
    """
    if header.chain != chain:
        raise VerificationError(
            height, "CHAIN-1", f"the block belongs to chain {header.chain.hex()[:12]}, not {chain.hex()[:12]}"
        )


def verify_certified_headers(
    genesis: Genesis, chain: bytes, known: Reconfigurations, items: Iterable[CertifiedHeader]
) -> Reconfigurations:
    """Check certified headers, and return ``known`` with the reconfigurations among them.

    Args:
        genesis: The chain's genesis.
        chain: The chain id, which is the digest of ``genesis``.
        known: The reconfigurations that were checked before, oldest first.
        items: The headers to check, oldest first. No unknown reconfiguration may be missing before one of them.

    Raises:
        VerificationError: A header belongs to another chain, or no quorum of its validators has sealed it.
    """
    for item in items:
        require_chain(chain, item.header, item.header.height)
        require_quorum(genesis, known, item.header, item.certificate)
        known = add_if_reconfiguration(known, item)
    return known


def add_if_reconfiguration(known: Reconfigurations, item: CertifiedHeader) -> Reconfigurations:
    """Return ``known`` with ``item`` if this is the next reconfiguration. The caller has checked its certificate."""
    is_next = item.header.next_configuration is not None and item.header.height > get_configured_at(known)
    return (*known, item) if is_next else known
