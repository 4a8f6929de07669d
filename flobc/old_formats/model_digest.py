"""The digest of a model before protocol 13."""

from flobc.numerics.thread_pool import for_each
from flobc.protocol.merkle import leaf_hash, root_of_hashes


def has_raw_leaves(version: int) -> bool:
    """Return whether the leaves of a model's Merkle tree are its chunks themselves, and not their BLAKE3 digests."""
    return version < 13


def compute_raw_digest(data: memoryview, chunk_size: int) -> bytes:
    """Return the Merkle root over the chunks of a model's little-endian float32 bytes."""
    width = 4 * chunk_size
    return root_of_hashes(for_each(range(0, len(data), width), lambda start: leaf_hash(data[start : start + width])))
