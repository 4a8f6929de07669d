"""Merkle trees over SHA-256, with the leaf and node prefixes of RFC 6962.

The tree is built level by level: neighbours are paired, and a last node without a neighbour moves up unchanged. The
result equals the RFC's recursive definition, which splits at the largest power of two below the number of leaves.

The leaves of a payload's or a model's tree are not its chunks, but their BLAKE3 digests, which are faster.

RFC 6962 defines the tree in section 2.1, and RFC 9162 the verification of a proof in section 2.1.3.2.
"""

from collections.abc import Iterable, Sequence
from hashlib import sha256

from blake3 import blake3

from flobc.errors import LocalProtocolError

EMPTY_ROOT = sha256(b"").digest()

_LEAF_PREFIX = b"\x00"
_NODE_PREFIX = b"\x01"


def leaf_hash(leaf: bytes | memoryview) -> bytes:
    """Return the hash of one leaf, SHA-256(0x00 || leaf), without copying the leaf."""
    hasher = sha256(_LEAF_PREFIX)
    hasher.update(leaf)
    return hasher.digest()


def merkle_root(leaves: Sequence[bytes] | Sequence[memoryview]) -> bytes:
    """Return the root over the leaves in the given order. Without leaves, it is the SHA-256 of the empty string."""
    return root_of_hashes([leaf_hash(leaf) for leaf in leaves])


def chunk_digest(chunk: bytes | memoryview) -> bytes:
    """Return the leaf that stands for a chunk in the tree of its payload or model (WIRE-16)."""
    return blake3(chunk).digest()


def compute_step_digest(step: bytes) -> bytes:
    """Return the digest by which a header names its encoded step (AGG-50)."""
    return blake3(step).digest()


def payload_root(chunks: Iterable[bytes]) -> bytes:
    """Return the root that a trainer signs for these chunks (WIRE-16)."""
    return merkle_root([chunk_digest(chunk) for chunk in chunks])


def root_of_hashes(hashes: Sequence[bytes]) -> bytes:
    """Return the Merkle root over leaves, given their hashes instead of the leaves themselves."""
    return MerkleTree(hashes).root


def inclusion_proof(leaves: Sequence[bytes], index: int) -> tuple[bytes, ...]:
    """Return the inclusion proof of one leaf: the sibling hashes from the leaf at ``index`` up to the root.

    Raises:
        LocalProtocolError: There is no such leaf (WIRE-14).
    """
    if not 0 <= index < len(leaves):
        raise LocalProtocolError("WIRE-14", f"a leaf index below {len(leaves)}", str(index))
    return MerkleTree([leaf_hash(leaf) for leaf in leaves]).prove(index)


def proofs_from_hashes(hashes: Sequence[bytes]) -> list[tuple[bytes, ...]]:
    """Return the inclusion proof of every leaf, computed from the hashes of the leaves."""
    tree = MerkleTree(hashes)
    return [tree.prove(index) for index in range(len(hashes))]


class MerkleTree:
    """All levels of the tree over the hashes of some leaves, for many proofs."""

    def __init__(self, hashes: Sequence[bytes]) -> None:
        self._levels = [list(hashes)]
        while len(self._levels[-1]) > 1:
            self._levels.append(_parent_level(self._levels[-1]))
        self.root = self._levels[-1][0] if hashes else EMPTY_ROOT

    def prove(self, index: int) -> tuple[bytes, ...]:
        """Return the sibling hashes from the leaf at ``index`` up to the root."""
        path = []
        for level in self._levels:
            sibling = index ^ 1
            if sibling < len(level):  # a last node may have none
                path.append(level[sibling])
            index >>= 1
        return tuple(path)


def verify_inclusion(leaf: bytes, index: int, size: int, proof: Sequence[bytes], root: bytes) -> bool:
    """Return whether a proof shows that a tree contains a leaf at this position.

    Args:
        leaf: The leaf itself, not its hash.
        index: Its position, from 0.
        size: The number of leaves in the tree.
        proof: The sibling hashes from the leaf up to the root.
        root: The trusted root of the tree.
    """
    if not 0 <= index < size:
        return False

    # The positions of the current node and of the last node, in the current level.
    node = index
    last = size - 1
    digest = leaf_hash(leaf)
    for sibling in proof:
        if last == 0:  # the proof is too long
            return False

        is_right_child = node % 2 == 1
        if is_right_child or node == last:  # the sibling is on the left
            digest = _node_hash(sibling, digest)
            while node and not node & 1:  # a last node has moved up unchanged until it met this sibling
                node >>= 1
                last >>= 1
        else:
            digest = _node_hash(digest, sibling)
        node >>= 1
        last >>= 1

    return last == 0 and digest == root


def _node_hash(left: bytes, right: bytes) -> bytes:
    return sha256(_NODE_PREFIX + left + right).digest()


def _parent_level(level: Sequence[bytes]) -> list[bytes]:
    parents = [_node_hash(level[i], level[i + 1]) for i in range(0, len(level) - 1, 2)]
    if len(level) & 1:
        parents.append(level[-1])
    return parents
