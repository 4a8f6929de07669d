"""Proves that a study's chain is complete before its last round, because its trainers' scripts have finished."""

from __future__ import annotations

from collections.abc import Iterable

from flobc.learning.user_code.task_names import is_script
from flobc.protocol.consensus.presence import are_too_few_left
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.messages import Presence, Status, get_record_type, read_record, verify_message


def has_ended_early(genesis: Genesis, records: Iterable[bytes], height: int) -> bool:
    """Return whether too few trainers have steps left after a block (SYNC-27).

    No block holds the last leave, so the trainers' signatures are the proof.

    Args:
        genesis: The chain's genesis. Members and params must never have changed, as in a study.
        records: The records of the log, in order.
        height: The height of the block.
    """
    # Other tasks have no loop that could end. A trainer could otherwise pass off the first blocks as the whole study.
    if not is_script(genesis.task):
        return False

    chain = get_chain_id(genesis)
    prefix = bytes([get_record_type(Presence)])
    newest: dict[bytes, Presence] = {}
    for data in records:
        if data[:1] != prefix:  # saves decoding all other records
            continue
        record = read_record(data)
        if isinstance(record, Presence) and record.chain == chain and verify_message(record):
            newest[record.trainer] = record

    finished = sum(
        record.status is Status.FINISHED and record.height <= height
        for key, record in newest.items()
        if key in genesis.trainers
    )
    return are_too_few_left(genesis.params, len(genesis.trainers), finished)
