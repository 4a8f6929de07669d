"""Read the names of a chain's nodes, wherever the chain is stored (CHAIN-52)."""

import logging

from flobc.chain.readers import ChainReader
from flobc.chain.state_replay import replay_core
from flobc.errors import FlobcError
from flobc.old_formats.layouts import has_field
from flobc.protocol.consensus.state import decode_state
from flobc.protocol.messages import Join, get_record_type

logger = logging.getLogger(__name__)


def read_names(reader: ChainReader) -> dict[bytes, str]:
    """Return the name of each node that is or was a member, by public key.

    The newest state has the names of all nodes that came after the genesis, also if their blocks were deleted. If that
    state cannot be read and checked, this warns, and the result lacks them.
    """
    try:
        return reader.genesis.names | _read_later_names(reader)
    except FlobcError as error:
        logger.warning("Any nodes that came after the genesis are shown by their keys: %s", error)
        return dict(reader.genesis.names)


def _read_later_names(reader: ChainReader) -> dict[bytes, str]:
    """Return the names of the nodes that came after the genesis, from the newest block's state."""
    if reader.height == 0 or not has_field(reader.genesis, "names"):
        return {}

    block = reader.require_block(reader.height)
    header = block.header
    is_reconfigured = header.configured_at > 0 or header.next_configuration is not None
    if not is_reconfigured and reader.genesis.params.admission.mode == "allowlist":  # then no node can have joined
        return {}

    reader.light_client.require_certified(header, block.certificate)
    encoded_state = reader.state(header.state)
    if encoded_state is not None:
        return decode_state(encoded_state, header.state).names
    if not is_reconfigured and _has_no_join(reader):  # this saves a replay
        return {}
    return replay_core(reader, header).names


def _has_no_join(reader: ChainReader) -> bool:
    """Return whether the reader has the whole log, and this has no Join."""
    join = bytes([get_record_type(Join)])
    return reader.has_log and reader.checkpoint is None and not any(item.startswith(join) for item in reader.records())
