"""Recompute models from payloads, and prove decisions on single updates."""

from collections.abc import Mapping

from flobc.adapters.filesystem.stores import encode_model
from flobc.chain.block_checks import damage_breaks, require_model_digest
from flobc.chain.payload_checks import load_payload
from flobc.chain.readers import ChainReader
from flobc.errors import DataError, NotFoundError, ProtocolError, VerificationError
from flobc.learning.task_api.task import Vector
from flobc.node.aggregation import Sources, UpdateEngine
from flobc.node.payload_encryption import PayloadReader
from flobc.node.round_results import build_unchanged_result, get_inputs, get_optimizer_state
from flobc.ports.stores import Payload
from flobc.protocol.blocks import (
    Block,
    Decision,
    Header,
    InclusionProof,
    Reconfigurations,
    UpdateProof,
    find_update_proof,
)
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import Genesis
from flobc.protocol.merkle import verify_inclusion
from flobc.protocol.messages import RoundResult, UpdateHeader
from flobc.protocol.roles.light_client import Certificate, LightClient
from flobc.protocol.versions import require_rules


def load_model(reader: ChainReader, digest: bytes, height: int) -> Vector | None:
    """Return a stored model after checking its digest.

    Args:
        reader: Where the model is stored.
        digest: The model's digest.
        height: The height of the model's block. Only error messages use it.

    Returns:
        A float32 vector of shape (D,), or None if the model is not stored.

    Raises:
        VerificationError: The stored data does not have this digest.
    """
    with damage_breaks(height, "AGG"):
        model = reader.model(digest)
    if model is not None:
        require_model_digest(reader.genesis, encode_model(model), digest, height)
    return model


class ModelReplay:
    """Recomputes the results of consecutive blocks: steps, models, the state of the server optimiser, and shares.

    It needs memory for one model with its moments, and for the updates of one round. The caller must have checked the
    blocks' certificates and bodies.

    Args:
        reader: Where payloads, and vectors that are not in memory, are read.
        parent: The header after which recomputing starts. By default, it starts after the genesis.
        vectors: The vectors of ``parent`` that the caller already has, by digest.

    Attributes:
        vectors: The model, the moments and the residual of the last block by digest, as far as they are in memory.
        lacks_base: Whether the last block was skipped because one of its parent's vectors is missing.
        proven_updates: The ids of the updates whose stored payload was found to be the certified one.
    """

    def __init__(
        self, reader: ChainReader, parent: Header | None = None, vectors: Mapping[bytes, Vector] | None = None
    ) -> None:
        require_rules(reader.genesis.version, "recompute its models")
        self._reader = reader
        self._engine = UpdateEngine(reader.genesis, PayloadReader(reader.genesis, reader.keys, reader.secrets))
        self._parent = parent or build_initial_state(reader.genesis).head.header
        configuration = self._parent.next_configuration or reader.light_client.find_configuration(self._parent)
        self._params = configuration.params

        self.vectors = dict(vectors or {})
        self.lacks_base = False
        self.proven_updates: list[bytes] = []

    def advance(self, block: Block) -> str | None:
        """Recompute the result of the next block, and make that block the parent of the next call.

        A block is skipped if data that it needs is no longer stored. ``lacks_base`` then says whether that data is one
        of the parent's vectors. In both cases, vectors that the block does not name are dropped from memory.

        Returns:
            None if the block was recomputed. If it was skipped, a text for a message that says which data is missing.

        Raises:
            VerificationError: A payload differs from what its trainer signed, or the recomputed result is not the one
                in the block.
        """
        self.lacks_base = False  # ``_recompute`` sets it if a vector of the parent is missing
        skip_reason = self._recompute(block)

        self._parent = block.header
        if block.header.next_configuration is not None:
            self._params = block.header.next_configuration.params

        # Keep only this block's vectors in memory, because the next block starts from them.
        self.vectors = {digest: self.vectors[digest] for digest in block.header.vectors if digest in self.vectors}
        return skip_reason

    def _recompute(self, block: Block) -> str | None:
        """Aggregate a block's updates again and compare the result. Return None, or a clause on what is missing."""
        inputs = get_inputs(block.body)
        parent = self._parent
        restart = block.header.restart
        if not inputs:
            _require_result(block, build_unchanged_result(parent, restart=restart))
            return None

        optimizer_state = get_optimizer_state(self._params, parent, restart=restart)
        optimizer_vectors = () if optimizer_state is None else optimizer_state.vectors
        for digest in (parent.model, *optimizer_vectors, *parent.rule_state):
            if not self._load_vector(digest):
                self.lacks_base = True
                return f"the {_name_vector(digest, parent)} of height {parent.height} is not stored"

        payloads: dict[bytes, Payload] = {}
        for round_input in inputs:
            payload = self._load_payload(block.height, round_input.update, round_input.header)
            if payload is None:
                return f"the payload of update {round_input.update.hex()[:12]} is not stored"
            payloads[round_input.update] = payload

        sources = Sources(
            lambda update, _: self._engine.read(payloads[update]),
            self.vectors.__getitem__,
            block.body.unmasking,
            round=(block.body, parent),
        )
        parent_model = self.vectors[parent.model]
        try:
            aggregated = self._engine.aggregate(self._params, inputs, parent_model, optimizer_state, sources)
        except NotFoundError as error:
            return str(error)
        except ProtocolError as error:
            raise VerificationError(block.height, error.rule, str(error)) from error

        _require_result(block, aggregated.result)
        self.vectors = aggregated.vectors
        return None

    def _load_vector(self, digest: bytes) -> bool:
        """Read a model or a moment into ``vectors``, unless it is there. Return whether it is there now."""
        if digest not in self.vectors:
            vector = load_model(self._reader, digest, self._parent.height)
            if vector is None:
                return False
            self.vectors[digest] = vector
        return True

    def _load_payload(self, height: int, update: bytes, header: UpdateHeader) -> Payload | None:
        """Return an update's checked payload with ``header`` from the block, or None if it is not stored."""
        payload = load_payload(self._reader, height, update, header)
        if payload is None:
            return None
        if payload.header == header:
            self.proven_updates.append(update)
        return Payload(header, payload.chunks)


def _name_vector(digest: bytes, header: Header) -> str:
    """Return in words which of a header's vectors has this digest."""
    if digest in header.rule_state:
        return "state of the aggregation rule"
    return "model" if digest == header.model else "state of the server optimiser"


def _require_result(block: Block, recomputed: RoundResult) -> None:
    """Check that a block states the recomputed result."""
    stated_result = block.result
    if recomputed.model != stated_result.model:
        reason = (
            f"the payloads give model {recomputed.model.hex()[:12]}, but the header names "
            f"{stated_result.model.hex()[:12]}"
        )
        raise VerificationError(block.height, "AGG", reason)
    if recomputed.model_step != stated_result.model_step:
        raise VerificationError(block.height, "AGG-50", "the payloads give another step than the header names")

    if recomputed.optimizer != stated_result.optimizer:
        reason = "the payloads give another state of the server optimiser than the header names"
        raise VerificationError(block.height, "AGG-44", reason)
    if recomputed.rule_state != stated_result.rule_state:
        raise VerificationError(block.height, "AGG-54", "the rule computes another state than the header names")

    if recomputed != stated_result:
        reason = "the payloads give another rule, other shares or other treatments than the block states"
        raise VerificationError(block.height, "AGG-32", reason)


def verify_update(
    genesis: Genesis,
    header: Header,
    certificate: Certificate,
    decision: Decision,
    proof: InclusionProof,
    reconfigurations: Reconfigurations = (),
) -> bool:
    """Return whether a header contains a decision, and a quorum of the validators in force sealed the header.

    If so, the decision proves whether the update was accepted, and which score and share it got.

    Args:
        genesis: The trusted genesis.
        header: The header of the deciding block. It names the model that includes the update.
        certificate: The seals of that header.
        decision: The decision on the update.
        proof: The Merkle path from the decision to the header's root of decisions.
        reconfigurations: Those before the header, as in ``LightClient.reconfigurations``. They are checked too.
    """
    try:
        client = LightClient(genesis)
        client.learn(reconfigurations)
        client.require_certified(header, certificate)
    except VerificationError:
        return False

    return verify_inclusion(encode(decision), proof.index, header.num_decisions, proof.path, header.decisions_root)


def build_update_proof(reader: ChainReader, update: bytes) -> UpdateProof:
    """Return the proof of the decision on an update.

    Raises:
        DataError: No stored block decided the update.
    """
    for height in range(reader.height, 0, -1):
        block = reader.block(height)
        if block is None:
            continue
        proof = find_update_proof(block, update)
        if proof is not None:
            return proof
    raise DataError(f"No block in {reader.name} decides update {update.hex()[:12]}; check its id.")
