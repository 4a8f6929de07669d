"""Prove to a trainer its own part of the state, so that its traffic does not grow with the chain (CHAIN-47).

Theory of operation: all that the state says about one key is a *leaf*. The leaves form a Merkle tree in the order
of their keys, and each names the key of the next one. So a leaf also proves that the keys between the two are unknown.
The *summary* has the tree's root, and the fields of the state that are not by trainer. A header has its digest.

Proofs of absence by the next key come from DNSSEC (RFC 4034, section 4).
"""

import bisect
from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from itertools import zip_longest

from flobc.errors import RemoteProtocolError
from flobc.protocol.blocks import Header, InclusionProof
from flobc.protocol.consensus.state import CoreState, KnownHeader, PendingUpdate
from flobc.protocol.consensus.trainer_entry import TrainerEntry
from flobc.protocol.encoding import U32, U64, Digest, Key, compute_digest, decode, encode
from flobc.protocol.merkle import MerkleTree, leaf_hash, verify_inclusion
from flobc.protocol.trust import TrustState

_FIRST_KEY = bytes(32)


@dataclass(frozen=True)
class StateLeaf:
    """What the state has about the key of a trainer or of an invitation. The last leaf has no ``next_key``.

    ``drawn`` has the bases for which the trainer is in the sample. The other fields are as in ``CoreState``, but
    ``known`` has only its newest and its newest acceptable update, and ``pending`` only the newest (AGG-15).
    """

    key: Key
    next_key: Key | None
    entry: TrainerEntry | None
    removed: U32 | None
    invitations: U32 | None
    name: str | None
    drawn: tuple[U64, ...]
    known: dict[bytes, KnownHeader]
    pending: PendingUpdate | None


@dataclass(frozen=True)
class StateSummary:
    """The state without all that is by trainer, with the number of trainers, and the size and root of the tree."""

    core: CoreState
    num_trainers: U32
    num_leaves: U32
    root: Digest


@dataclass(frozen=True)
class ProvenLeaf:
    """An encoded ``StateLeaf`` with its path to the summary's root."""

    leaf: bytes
    inclusion: InclusionProof


@dataclass(frozen=True)
class StateProof:
    """What a ledger sends to trainers instead of the state."""

    summary: StateSummary
    leaves: tuple[ProvenLeaf, ...]


class StateTree:
    """The summary of a core state, and proofs of its leaves."""

    def __init__(self, core: CoreState) -> None:
        self._keys = sorted({_FIRST_KEY, *core.trainers, *core.removed, *core.invitations})
        self._leaves = [encode(leaf) for leaf in _build_leaves(core, self._keys)]
        self._tree = MerkleTree([leaf_hash(leaf) for leaf in self._leaves])

        # Every trainer receives the summary, so it omits what the leaves hold and what trainers do not need.
        shared_core = replace(
            core,
            trust=TrustState(),
            trainers={},
            pending={},
            known={},
            invitations={},
            norm_bounds={},
            base_models={},
            forgets={},
            removed={},
            names={},
            scheme_state=b"",
            selection_state=b"",
            samples=dict.fromkeys(core.samples, ()),
        )
        self.summary = StateSummary(shared_core, len(core.trainers), len(self._leaves), self._tree.root)

    def prove(self, keys: Collection[bytes]) -> StateProof:
        """Return the proof of what the state has about these keys of 32 bytes."""
        # For an unknown key, this finds the leaf before it, which proves its absence.
        indices = sorted({bisect.bisect_right(self._keys, key) - 1 for key in keys})
        leaves = (ProvenLeaf(self._leaves[at], InclusionProof(at, self._tree.prove(at))) for at in indices)
        return StateProof(self.summary, tuple(leaves))


def _build_leaves(core: CoreState, keys: list[bytes]) -> Iterable[StateLeaf]:
    """Yield the Merkle leaf of each of the sorted ``keys``: what the state holds about that trainer or invitation."""
    drawn_bases: dict[bytes, list[int]] = defaultdict(list)
    for base, sample in sorted(core.samples.items()):
        for key in sample:
            drawn_bases[key].append(base)

    # An update's identity sorts by trainer, base height and k. So in these dicts, a trainer's newest identity
    # overwrites its older ones.
    identities = sorted(core.known.items())
    newest_identities = {header.trainer: identity for identity, header in identities}
    accepted_identities = {
        header.trainer: identity for identity, header in identities if header.accepted_height is not None
    }

    for key, next_key in zip_longest(keys, keys[1:]):
        known_headers = {}
        pending_update = None
        if key in newest_identities:
            known_headers[newest_identities[key]] = core.known[newest_identities[key]]
            pending_update = core.pending.get(core.known[newest_identities[key]].update)
        if key in accepted_identities:
            known_headers[accepted_identities[key]] = core.known[accepted_identities[key]]

        yield StateLeaf(
            key=key,
            next_key=next_key,
            entry=core.trainers.get(key),
            removed=core.removed.get(key),
            invitations=core.invitations.get(key),
            name=core.names.get(key),
            drawn=tuple(drawn_bases[key]),
            known=known_headers,
            pending=pending_update,
        )


def read_state_proof(proof: StateProof, header: Header, keys: Collection[bytes]) -> CoreState:
    """Return the part of a header's state that a proof shows. It has no trust, norm bounds or requests to forget.

    Args:
        proof: A ledger's answer, which is not trusted.
        header: A header whose certificate the caller has checked.
        keys: The keys of the trainers and invitations that the caller has asked for.

    Raises:
        RemoteProtocolError: The proof is not of this header's state, or it leaves out one of ``keys``.
    """
    leaves = _check_leaves(proof, header)

    leaf_keys = [leaf.key for leaf in leaves]
    for key in keys:
        index = bisect.bisect_right(leaf_keys, key) - 1
        if index < 0 or not _covers(leaves[index], key):
            raise RemoteProtocolError("CHAIN-47", expected=f"a leaf for the key {key.hex()[:12]}", actual="none")

    core = proof.summary.core
    return replace(
        core,
        trainers={leaf.key: leaf.entry for leaf in leaves if leaf.entry is not None},
        removed={leaf.key: leaf.removed for leaf in leaves if leaf.removed is not None},
        invitations={leaf.key: leaf.invitations for leaf in leaves if leaf.invitations is not None},
        names={leaf.key: leaf.name for leaf in leaves if leaf.name is not None},
        samples={base: tuple(leaf.key for leaf in leaves if base in leaf.drawn) for base in core.samples},
        known={identity: known for leaf in leaves for identity, known in leaf.known.items()},
        pending={leaf.pending.header.update_id: leaf.pending for leaf in leaves if leaf.pending is not None},
    )


def _covers(leaf: StateLeaf, key: bytes) -> bool:
    """Return whether the last given leaf up to ``key`` is its own, or proves that the state does not know this key."""
    return leaf.next_key is None or key < leaf.next_key


def _check_leaves(proof: StateProof, header: Header) -> list[StateLeaf]:
    """Check that a proof belongs to ``header``, and return its distinct leaves in the order of their keys."""
    summary = proof.summary
    if compute_digest(summary) != header.summary:
        raise RemoteProtocolError("CHAIN-47", expected=f"the summary of block {header.height}", actual="another")
    for proven in proof.leaves:
        if not verify_inclusion(
            proven.leaf, proven.inclusion.index, summary.num_leaves, proven.inclusion.path, summary.root
        ):
            raise RemoteProtocolError(
                "CHAIN-47", expected=f"a leaf of the state of block {header.height}", actual="another"
            )

    # An encoded leaf begins with its key, so sorting the bytes sorts by key.
    return [decode(StateLeaf, leaf) for leaf in sorted({proven.leaf for proven in proof.leaves})]
