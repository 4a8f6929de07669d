"""Read an update's payload from a source that may be damaged or dishonest, and return only what its trainer signed."""

from flobc.chain.block_checks import damage_breaks
from flobc.chain.readers import ChainReader
from flobc.errors import VerificationError
from flobc.node.payload_transfer import is_complete
from flobc.ports.stores import Payload
from flobc.protocol.messages import UpdateHeader, compute_update_id, verify_header


def load_payload(reader: ChainReader, height: int, update: bytes, header: UpdateHeader) -> Payload | None:
    """Return an update's payload as it is stored, after checking it, or None if it is not stored.

    Args:
        reader: Where the payload is stored.
        height: The height of the block that decided the update.
        update: The update's id.
        header: Its header in that block, which the caller has checked. The stored one may have another signature.

    Raises:
        VerificationError: The payload is damaged, or is not the one that the trainer signed.
    """
    with damage_breaks(height, "ROUND-4"):
        payload = reader.payload(update)
    if payload is None:
        return None

    if payload.header != header:
        _require_valid_header(height, update, payload.header)
    if not is_complete(Payload(header, payload.chunks)):
        raise VerificationError(
            height,
            "ROUND-4",
            f"the stored chunks of update {update.hex()[:12]} do not hash to the root that its trainer signed",
        )
    return payload


def _require_valid_header(height: int, update: bytes, stored_header: UpdateHeader) -> None:
    """Check that the header which is stored with a payload is that of this update, and that its trainer signed it."""
    name = update.hex()[:12]
    actual_id = compute_update_id(stored_header)
    if actual_id != update:
        raise VerificationError(
            height, "ROUND-4", f"the payload stored as update {name} belongs to update {actual_id.hex()[:12]}"
        )
    if not verify_header(stored_header):
        raise VerificationError(height, "WIRE-9", f"the signature stored with update {name} is not its trainer's")
