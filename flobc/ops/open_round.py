"""Read from the log how far the open round has come. A ledger has only the state of the last round that closed."""

import dataclasses
from collections.abc import Callable, Iterator, Sequence

from flobc.adapters.kafka import read_newest
from flobc.errors import DataError
from flobc.ports.topics import get_topic_names
from flobc.protocol.certificates import list_all_validators
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.messages import Seal, Timeout, read_signed
from flobc.runtime.settings import find_kafka

_WINDOWS = (200, 5_000)
"""How many of the newest records are read. Two rounds usually fit the first number; many trainers need the second."""


def read_open_round(kafka: str, certified_state: ChainState, *, if_overdue: bool = True) -> ChainState:
    """Read the open round from the Kafka at this address, and return the state that ``follow_open_round`` gives.

    Raises:
        TransientError: If Kafka does not answer.
        DataError: If the round is too long to read.
        UsageError: If the log needs a plug-in that is not allowed here.
    """
    settings = dataclasses.replace(find_kafka(kafka, "doctor"), connect_timeout_s=5, request_timeout_s=5)
    topic = get_topic_names(certified_state.genesis).log

    def read_last(count: int) -> list[bytes]:
        return [value for _, value in read_newest(settings, topic, count)]

    return follow_open_round(certified_state, read_last, if_overdue=if_overdue)


def follow_open_round(
    certified_state: ChainState, read_last: Callable[[int], Sequence[bytes]], *, if_overdue: bool = True
) -> ChainState:
    """Return the state with the open round's votes and timeouts, if a validator has seen its deadline pass.

    The rules reject the older records, so it does not matter where the reading begins. The result serves only to
    describe the round: its position in the log may be wrong.

    Args:
        certified_state: The state of the newest block. It is returned if the round is in time.
        read_last: Returns at most this many of the log's newest records, oldest first.
        if_overdue: With False, the open round is followed in any case.

    Raises:
        DataError: If the round began before the records that are read, as under a flood.
        UsageError: If the log needs a plug-in that is not allowed here.
    """
    height = certified_state.height
    validators = list_all_validators(certified_state.genesis, certified_state.reconfigurations)

    def read_heights(records: Sequence[bytes], kind: type[Seal | Timeout]) -> Iterator[int]:
        messages = (read_signed(record, kind, certified_state.chain, validators) for record in records)
        return (message.height for message in messages if message is not None)

    for count in _WINDOWS:
        records = read_last(count)

        # Votes for the open round can precede the newest block's seals, but not the seals of an earlier block.
        is_whole_log = len(records) < count
        has_whole_round = is_whole_log or any(seal_height < height for seal_height in read_heights(records, Seal))
        if not has_whole_round:
            continue

        state = certified_state
        is_overdue = any(timeout_height > height for timeout_height in read_heights(records, Timeout))
        if is_overdue or not if_overdue:
            for step in fold_log(state, records):
                state = step.after
        return state

    raise DataError(
        f"Round {height + 1} began before the log's newest {_WINDOWS[-1]:,} records. The validators' logs say if it "
        "lacks trainers, or if the log is flooded."
    )
