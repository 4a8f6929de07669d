"""Read the names of a chain's nodes, wherever the chain is stored (CHAIN-52)."""

from __future__ import annotations

import logging

from flobc.chain.block_checks import read_newest_state
from flobc.chain.readers import ChainReader
from flobc.errors import FlobcError
from flobc.protocol.consensus.node_names import get_names
from flobc.protocol.messages import Join, get_record_type

logger = logging.getLogger(__name__)


def read_names(reader: ChainReader) -> dict[bytes, str]:
    """Return the name of each node that is or was a member, by public key.

    The newest state has the names of all nodes that came after the genesis, also if their blocks were deleted. If that
    state cannot be read and checked, this warns, and the result lacks them.
    """
    try:
        if _may_have_later_nodes(reader):
            return get_names(reader.genesis, read_newest_state(reader).core)
    except FlobcError as error:
        logger.warning("Nodes that came after the genesis are shown by their keys: %s", error)
    return dict(reader.genesis.names)


def _may_have_later_nodes(reader: ChainReader) -> bool:
    """Return False if the genesis names all nodes. This saves a replay of the log where no states are stored."""
    if not reader.height:
        return False

    header = reader.require_block(reader.height).header
    if header.configured_at or header.next_configuration is not None:
        return True
    if reader.genesis.params.admission.mode == "allowlist":
        return False
    if reader.checkpoint is not None or reader.state(header.state) is not None or not reader.has_log:
        return True
    return any(record[:1] == bytes([get_record_type(Join)]) for record in reader.records())
