"""The digest of a model. This module imports neither torch nor numpy, so stores and clients load quickly."""

from typing import TYPE_CHECKING

from flobc.numerics.thread_pool import for_each
from flobc.old_formats.model_digest import compute_raw_digest, has_raw_leaves
from flobc.protocol.merkle import chunk_digest, merkle_root
from flobc.protocol.versions import PROTOCOL_VERSION

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray


def compute_model_digest(model: NDArray[np.float32], chunk_size: int, version: int = PROTOCOL_VERSION) -> bytes:
    """Return the model's Merkle root over the BLAKE3 digests of its chunks as little-endian float32 (AGG-3).

    Args:
        model: A float32 vector of shape (D,).
        chunk_size: The number of coordinates in a chunk.
        version: The protocol version of the model's chain. An earlier one may have hashed otherwise.
    """
    return compute_encoded_digest(_encode(model), chunk_size, version)


def hash_chunks(part: NDArray[np.float32], chunk_size: int) -> list[bytes]:
    """Return the leaves of a model's Merkle tree for a part of the model that consists of whole chunks."""
    return _hash_encoded_chunks(_encode(part), chunk_size)


def _encode(part: NDArray[np.float32]) -> memoryview:
    return part.astype("<f4", order="C", copy=False).data.cast("B")


def compute_encoded_digest(data: memoryview, chunk_size: int, version: int = PROTOCOL_VERSION) -> bytes:
    """Return ``compute_model_digest`` of a model from its little-endian float32 bytes."""
    if has_raw_leaves(version):
        return compute_raw_digest(data, chunk_size)
    return merkle_root(_hash_encoded_chunks(data, chunk_size))


def _hash_encoded_chunks(data: memoryview, chunk_size: int) -> list[bytes]:
    width = 4 * chunk_size
    return for_each(range(0, len(data), width), lambda start: chunk_digest(data[start : start + width]))
