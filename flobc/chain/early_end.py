"""Proves that a study's chain is complete before its last round, because its trainers' scripts have finished."""

from collections.abc import Iterable

from flobc.learning.user_code.task_names import is_script
from flobc.protocol.consensus.presence import are_too_few_left
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.messages import Presence, Status, read_signed


def has_ended_early(genesis: Genesis, records: Iterable[bytes], height: int) -> bool:
    """Return whether too few trainers have steps left after a block (SYNC-27).

    A trainer whose script ends announces this in a signed Presence record. No block follows the last of these
    records, so they are read from the log, and the trainers' signatures are the proof.

    Args:
        genesis: The chain's genesis. Members and params must never have changed, as in a study.
        records: The records of the log, in order.
        height: The height of the block.
    """
    # Only a script has its own training loop that can end. With any other task, a trainer could claim to have finished
    # and so pass off the first blocks as the whole study.
    if not is_script(genesis.task):
        return False

    chain_id = get_chain_id(genesis)
    trainers = set(genesis.trainers)
    newest_by_trainer: dict[bytes, Presence] = {}
    for data in records:
        record = read_signed(data, Presence, chain_id, trainers)
        if record is not None:
            newest_by_trainer[record.trainer] = record

    num_finished = sum(
        record.status is Status.FINISHED and record.height <= height for record in newest_by_trainer.values()
    )
    return are_too_few_left(genesis.params, len(genesis.trainers), num_finished)
