"""Choose the model that a study delivers, from certified blocks alone, so that all sites choose the same (STUDY-20).

The chain's best model has the lowest median of the validators' losses (CHAIN-35). A median ignores a site with unusual
data, which the model learns last, and no header measures the last model. So the last model wins if its mean loss is
lower. It also wins if its block states no loss, because the best model may then be an early one that was never
compared with a late one. A validator that lies can then only choose between these two.
"""

from math import fsum

from flobc.chain.best_model import find_best
from flobc.chain.block_checks import read_certified_block
from flobc.chain.readers import ChainReader
from flobc.errors import DataError
from flobc.old_formats.studies import delivers_unmeasured_last
from flobc.protocol.blocks import Block
from flobc.protocol.joint_scoring import read_loss


def is_unmeasured_last(reader: ChainReader, last_block: Block) -> bool:
    """Return whether the last model wins because its block states no loss."""
    return last_block.header.loss is None and delivers_unmeasured_last(reader.genesis.version)


def choose_height(reader: ChainReader) -> int:
    """Return the height of the model to deliver: the last model if its mean loss is lower, or else the best model.

    The best model is the one with the lowest median loss. Only validators that measured both models are compared.

    Raises:
        VerificationError: If a block is not certified.
        DataError: If a block is missing.
    """
    last_height = reader.height
    try:
        best_height = find_best(reader).height
    except DataError:  # no validator has measured a model
        return last_height

    last_block = read_certified_block(reader, last_height)
    if is_unmeasured_last(reader, last_block):
        return last_height

    # A block measures its parent's model, so the losses of the best model are in the block after it.
    body_after_best = read_certified_block(reader, best_height + 1).body
    last_body = last_block.body
    if not (body_after_best.passes and last_body.passes):
        # The blocks have no losses of single validators. If the best model is the newest one that was measured, the
        # loss was still falling, so take the last model.
        return last_height if best_height + 1 == last_height else best_height

    best_measurements = body_after_best.passes[-1].measurements
    has_step = any(decision.share for decision in last_body.decisions)
    loss_changes = []
    for validator, measurement in last_body.passes[-1].measurements.items():
        if validator in best_measurements:
            last_loss = read_loss(measurement.model if has_step else measurement.parent)
            loss_changes.append(last_loss - read_loss(best_measurements[validator].parent))
    return last_height if fsum(loss_changes) < 0 else best_height
