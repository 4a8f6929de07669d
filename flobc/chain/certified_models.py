"""Read the certified model of any height: from where it is stored, or else recomputed from the updates."""

from collections.abc import Sequence

from flobc.chain.block_checks import read_certified_block
from flobc.chain.model_replay import ModelReplay, load_model
from flobc.chain.readers import ChainReader
from flobc.errors import DataError, UsageError
from flobc.learning.task_api.task import Vector
from flobc.protocol.blocks import EMPTY_BODY, Block
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.versions import require_rules


def read_model(reader: ChainReader, height: int | None = None) -> Vector:
    """Return the certified model of ``height`` (default: the newest), of shape (D,).

    Raises:
        UsageError: The height is invalid.
        DataError: The model is neither stored nor recomputable.
        VerificationError: A block or a model is invalid.
    """
    _, model = read_model_with_block(reader, height, rebuild=True)
    return model


def read_model_with_block(reader: ChainReader, height: int | None, *, rebuild: bool) -> tuple[Block | None, Vector]:
    """Return the certified block of ``height`` (None for height 0) and its model, of shape (D,).

    If ``rebuild`` is True and the model is not stored, it is recomputed from the newest stored model before it.
    """
    height = reader.height if height is None else height
    if not 0 <= height <= reader.height:
        raise UsageError(f"There is no block {height} in {reader.name}; choose a height from 0 to {reader.height}.")

    # Go back until a block's vectors are stored, and collect the blocks that must then be replayed.
    lowest_height = 0 if rebuild else height
    blocks_to_replay: list[Block] = []
    for base_height in range(height, lowest_height - 1, -1):
        base_block = _read_block(reader, base_height) if base_height > 0 else None
        base_header = build_initial_state(reader.genesis).head.header if base_block is None else base_block.header

        # Replaying from an earlier block also needs its other vectors, such as the moments of the server optimiser.
        needed_digests = (base_header.model,) if base_height == height else base_header.vectors
        base_vectors = _load_vectors(reader, needed_digests, base_height)
        if base_vectors is not None:
            break
        require_rules(reader.genesis.version, f"recompute the model of height {height}, which is not stored")
        if base_block is not None:
            blocks_to_replay.append(base_block)
    else:
        earlier = " It cannot be recomputed either, because no earlier model is stored." if rebuild else ""
        raise DataError(
            f"The model of height {height} is not stored in {reader.name}.{earlier} Choose a newer block, or a copy "
            "of the chain with that model."
        )

    if not blocks_to_replay:
        return base_block, base_vectors[base_header.model]

    replay = ModelReplay(reader, base_header, base_vectors)
    for block in reversed(blocks_to_replay):
        missing_data = replay.advance(block)
        if missing_data is not None:
            raise DataError(
                f"The model of height {block.height} is not stored in {reader.name} and cannot be recomputed "
                f"({missing_data}); choose another height or a copy with payloads."
            )

    requested_block = blocks_to_replay[0]
    return requested_block, replay.vectors[requested_block.header.model]


def _load_vectors(reader: ChainReader, digests: Sequence[bytes], height: int) -> dict[bytes, Vector] | None:
    """Return these checked vectors of the block at ``height`` by digest, or None if any of them is not stored."""
    results = {digest: load_model(reader, digest, height) for digest in digests}
    vectors = {digest: vector for digest, vector in results.items() if vector is not None}
    return vectors if len(vectors) == len(results) else None


def _read_block(reader: ChainReader, height: int) -> Block:
    """Return a certified block. Of the best model's block, a ledger may have kept only header and certificate."""
    best = reader.read_kept_best() if height < reader.first else None
    if best is None or best.height != height:
        return read_certified_block(reader, height)

    reader.light_client.require_certified(best.block.header, best.block.certificate)
    return Block(best.block.header, best.block.certificate, EMPTY_BODY)
