"""Choose the model that a study delivers, from certified blocks alone, so that all sites choose the same (STUDY-20).

The chain's best model has the lowest median of the validators' losses (CHAIN-35). A median ignores a site with unusual
data, which the model learns last, and no header measures the last model. So the last model wins if its mean loss is
lower. A validator that lies can then only choose between these two.
"""

from __future__ import annotations

from math import fsum

from flobc.chain.best_model import find_best
from flobc.chain.block_checks import read_certified_block
from flobc.chain.readers import ChainReader
from flobc.errors import DataError
from flobc.protocol.joint_scoring import read_loss


def choose_height(reader: ChainReader) -> int:
    """Return the height of the model to deliver.

    Raises:
        VerificationError: If a block is not certified.
        DataError: If a block is missing.
    """
    last = reader.height
    try:
        best = find_best(reader).height
    except DataError:  # no validator has measured a model
        return last

    # A block measures its parent's model, so the losses of the best model are in the block after it.
    after_best = read_certified_block(reader, best + 1).body
    final = read_certified_block(reader, last).body
    if not (after_best.passes and final.passes):
        return last if best + 1 == last else best  # the loss was still falling

    of_best = after_best.passes[-1].measurements
    has_step = any(decision.share for decision in final.decisions)
    rises = []
    for validator, measurement in final.passes[-1].measurements.items():
        if validator in of_best:
            last_loss = read_loss(measurement.model if has_step else measurement.parent)
            rises.append(last_loss - read_loss(of_best[validator].parent))
    return last if fsum(rises) < 0 else best
