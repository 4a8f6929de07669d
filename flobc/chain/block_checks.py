"""Read blocks and states from a source that may be damaged or dishonest, and return only what a quorum certified."""

import dataclasses
from collections.abc import Iterator
from contextlib import contextmanager

from flobc.chain.readers import ChainReader
from flobc.errors import DataError, TransientError, VerificationError, VersionError
from flobc.learning.task_api.model_digest import compute_encoded_digest
from flobc.ports.ledger_client import LedgerPeer, build_light_client
from flobc.protocol.blocks import Block, Header
from flobc.protocol.consensus.state import (
    ChainState,
    ClosedRound,
    build_closed_round,
    build_initial_state,
    decode_state,
)
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.genesis import Genesis
from flobc.protocol.roles.light_client import LightClient, require_body, require_certified

RETRY_S = 0.5


def read_certified_block(reader: ChainReader, height: int) -> Block:
    """Return a block after checking its certificate and its body (CHAIN-6, CHAIN-8).

    Raises:
        VerificationError: The block is not certified, or its body does not match its header.
        DataError: The block is missing.
    """
    return require_certified(reader.light_client, reader.require_block(height), height)


def require_blocks(reader: ChainReader) -> list[Header]:
    """Check a whole chain without replaying its log: certificates, bodies, stored models and the log's checksums.

    Returns:
        The headers, oldest first.

    Raises:
        VerificationError: A block is not certified, or a body or a model does not match its header.
        DataError: A block is missing, or the log is damaged.
    """
    light_client = LightClient(reader.genesis)
    headers = []
    heights_by_digest = {reader.genesis.initial_model: 0}
    for height in range(1, reader.height + 1):
        block = reader.require_block(height)
        light_client.accept(block.header, block.certificate)
        require_body(block)
        headers.append(block.header)
        heights_by_digest |= dict.fromkeys(block.header.vectors, height)

    for digest, height in heights_by_digest.items():
        data = reader.encoded_model(digest)
        if data is not None:
            require_model_digest(reader.genesis, data, digest, height)

    for _ in reader.records():  # reading a record checks its checksum
        pass
    return headers


def require_template(closed: ClosedRound, stored: Block) -> None:
    """Check a stored block's header against the round that the log has closed, except for the aggregation's result.

    Raises:
        VerificationError: The headers differ in another field.
    """
    _require_equal(closed.height, "header", closed.template, build_closed_round(stored, closed.params).template)


def require_same(from_log: Block, stored: Block) -> None:
    """Check that a stored block has the header and the body that were computed from the log.

    Its certificate may be another quorum's (CHAIN-6): Kafka may have lost a seal, or kept one from the ledger.

    Raises:
        VerificationError: They differ. The message names the first field that does.
    """
    _require_equal(from_log.height, "header", from_log.header, stored.header)
    _require_equal(from_log.height, "body", from_log.body, stored.body)


def _require_equal(height: int, part: str, expected: object, actual: object) -> None:
    if expected == actual:
        return
    fields = [item.name for item in dataclasses.fields(expected)]  # type: ignore[arg-type]
    different = next(name for name in fields if getattr(expected, name) != getattr(actual, name))
    raise VerificationError(height, "CHAIN-10", f"the field {different} of the stored {part} differs from the log")


def read_certified_state(genesis: Genesis, ledger: LedgerPeer) -> ChainState:
    """Return the state of a ledger's newest block, after checking the block's certificate (CHAIN-6, CHAIN-10).

    Raises:
        VerificationError: The block is not certified.
        TransientError: The ledger does not have the block's state yet.
    """
    light_client = build_light_client(genesis, ledger)
    newest_block = ledger.get_head()
    if newest_block is None:
        return build_initial_state(genesis)

    light_client.require_certified(newest_block.header, newest_block.certificate)

    data = ledger.get_state(newest_block.header.state)
    if data is None:
        raise TransientError(f"The ledger has no state of block {newest_block.height} yet; try again.", RETRY_S)
    return light_client.build_state(newest_block, decode_state(data, newest_block.header.state))


def read_newest_state(reader: ChainReader) -> ChainState:
    """Return the state of a reader's newest block. If the reader has no states, this is the state at its log's end.

    Raises:
        VerificationError: The block is not certified.
        DataError: The block is missing, or the log is damaged.
        TransientError: A server does not answer.
    """
    if reader.height > 0:
        block = read_certified_block(reader, reader.height)
        data = reader.state(block.header.state)
        if data is not None:
            return reader.light_client.build_state(block, decode_state(data, block.header.state))

    # No state is stored, so replay the log.
    state = reader.begin()
    for step in fold_log(state, reader.records()):
        state = step.after
    return state


@contextmanager
def damage_breaks(height: int, rule: str) -> Iterator[None]:
    """Context manager: turn a DataError into a VerificationError that names ``height`` and ``rule``."""
    try:
        yield
    except VersionError:
        raise
    except DataError as error:
        raise VerificationError(height, rule, str(error)) from error


def require_model_digest(genesis: Genesis, data: memoryview, digest: bytes, height: int) -> None:
    """Check that the bytes of a stored model have the right size and digest.

    Args:
        genesis: The chain, whose model gives the size and the chunks of the digest.
        data: The model as little-endian float32 bytes.
        digest: The digest under which the model is stored.
        height: The height of the model's block, for the error.

    Raises:
        VerificationError: The size or the digest is wrong.
    """
    spec = genesis.model
    expected_bytes = 4 * (spec.stored_size if digest == genesis.computed_tensors else spec.size)  # float32
    if len(data) != expected_bytes or compute_encoded_digest(data, spec.chunk_size, genesis.version) != digest:
        raise VerificationError(height, "AGG", f"the model stored as {digest.hex()[:12]} does not hash to that digest")
