"""The digest of a model. This module imports neither torch nor numpy, so stores and clients load quickly."""

from typing import TYPE_CHECKING

from flobc.numerics.thread_pool import for_each
from flobc.protocol.merkle import chunk_digest, merkle_root

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray


def compute_model_digest(model: NDArray[np.float32], chunk_size: int) -> bytes:
    """Return the model's Merkle root over the BLAKE3 digests of its chunks as little-endian float32 (AGG-3).

    Args:
        model: A float32 vector of shape (D,).
        chunk_size: The number of coordinates in a chunk.
    """
    return merkle_root(hash_chunks(model, chunk_size))


def hash_chunks(part: NDArray[np.float32], chunk_size: int) -> list[bytes]:
    """Return the leaves of a model's Merkle tree for a part of the model that consists of whole chunks."""
    return _hash_encoded_chunks(part.astype("<f4", order="C", copy=False).data.cast("B"), chunk_size)


def compute_encoded_digest(data: memoryview, chunk_size: int) -> bytes:
    """Return the digest of a model from its little-endian float32 bytes."""
    return merkle_root(_hash_encoded_chunks(data, chunk_size))


def _hash_encoded_chunks(data: memoryview, chunk_size: int) -> list[bytes]:
    width = 4 * chunk_size
    return for_each(range(0, len(data), width), lambda start: chunk_digest(data[start : start + width]))
