"""Say if a chain's updates change nothing. Every other finding would then name a wrong cause."""

import itertools
from collections.abc import Sequence

from flobc.protocol.blocks import Block
from flobc.protocol.params import ChainParams
from flobc.protocol.update_protection import get_protection

_FEWEST_BLOCKS = 3
"""A schedule may have the rate 0 in its first or last round."""


def describe_idle_updates(params: ChainParams, blocks: Sequence[Block]) -> str | None:
    """Return a warning if the chain's updates have stopped changing the weights, or else None.

    That is the case if all updates have the norm 0, in the whole chain or in the last ``_FEWEST_BLOCKS`` blocks with
    updates.
    """
    if not get_protection(params).validators_read_updates:  # a masked update states no norm
        return None

    blocks_with_updates = [block for block in blocks if block.body.headers]
    idle_blocks = list(itertools.takewhile(_is_idle, reversed(blocks_with_updates)))  # the newest first
    if not idle_blocks or len(idle_blocks) < min(_FEWEST_BLOCKS, len(blocks_with_updates)):
        return None

    return (
        f"The updates change nothing: from round {idle_blocks[-1].height} on, every trainer has returned the weights "
        "that it got. Check that the learning rate is above 0, that the loss has a gradient, and that no step is "
        "skipped."
    )


def _is_idle(block: Block) -> bool:
    has_fault = any(decision.fault for decision in block.body.decisions)  # then the stated norm may be false
    return not has_fault and not any(header.norm for header in block.body.headers)
