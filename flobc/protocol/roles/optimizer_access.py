"""Which nodes may fetch the state of the server optimiser from a validator (PRIV-19).

The moments and the residual of two blocks give the exact weighted mean of a round's updates. With most codecs, the
models give the same mean. An update of the codecs ``sign`` and ``sparse``, however, has only one or two magnitudes in
each block of coordinates. An exact mean of such updates can be taken apart again, which would undo their encryption.
The step does not allow this, because it has as few magnitudes itself.

The state of a plug-in rule can hold whole updates, so it is private with every codec.
"""

from flobc.protocol.blocks import Header
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.encoding import tagged
from flobc.protocol.identity import PUBLIC_KEY_BYTES, Identity, verify_signature
from flobc.protocol.params import ChainParams
from flobc.protocol.roles.validator import takes_part

_TAG = "VectorRequest"


def is_optimizer_state_private(params: ChainParams) -> bool:
    """Return whether only validators may read the moments and the residual of a chain."""
    return params.payloads == "encrypted" and params.codec in ("sign", "sparse")


def list_public_vectors(params: ChainParams, header: Header) -> tuple[bytes, ...]:
    """Return the digests of a block's vectors that anyone may read: the model, and perhaps the optimiser's state."""
    if params.payloads == "open":
        return header.vectors
    if is_optimizer_state_private(params):
        return (header.model,)
    return header.model, *header.optimizer.vectors


def build_credential(identity: Identity, chain: bytes, digest: bytes) -> bytes:
    """Return what proves that the owner of a key asks for the vector ``digest``: the key, then its signature."""
    return identity.public_key + identity.sign(tagged(_TAG, chain + digest))


def is_validator_credential(state: ChainState, digest: bytes, credential: bytes) -> bool:
    """Return whether a validator that is in force or incoming made ``credential`` for the vector ``digest``."""
    key = credential[:PUBLIC_KEY_BYTES]
    signature = credential[PUBLIC_KEY_BYTES:]
    return takes_part(state, key) and verify_signature(key, tagged(_TAG, state.chain + digest), signature)
