"""Compute the state of a block where no states are stored. Services import this, and so it imports no reader."""

import itertools
from typing import TYPE_CHECKING

from flobc.errors import DataError
from flobc.protocol.blocks import Header
from flobc.protocol.consensus.state import CoreState, decode_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.encoding import encode

if TYPE_CHECKING:
    from flobc.chain.readers import ChainReader


def replay_core(reader: ChainReader, header: Header) -> CoreState:
    """Return the core state to which a certified header commits, from a checkpoint or else from the log.

    Raises:
        FlobcError: The reader has neither, or they give another state.
    """
    checkpoints = (item.core for item in (reader.end, reader.checkpoint) if item is not None)
    replayed = (step.after.core for step in fold_log(reader.begin(), reader.records()))
    for core in itertools.chain(checkpoints, replayed):
        if core.height == header.height:
            return decode_state(encode(core), header.state)
    raise DataError(f"{reader.name} has neither the state nor the log of block {header.height}.")
