"""The log is folded once, and every follower is given the very same states."""

from flobc.adapters.memory_stores import MemoryLog
from flobc.node.chain_followers import SharedLog
from flobc.protocol.consensus.state import ChainState, build_initial_state
from flobc.protocol.consensus.state_machine import apply_record, take_record
from tests.support.dialogue import Chain, build_params


def play() -> tuple[ChainState, list[bytes]]:
    """A genesis and records that lead to two blocks, the first record twice."""
    chain = Chain(params=build_params("bsp"))
    chain.play_round(0, 1)
    chain.play_round(0, 1)
    return build_initial_state(chain.state.genesis), [chain.log[0], *chain.log]


def test_followers_share_states_that_are_those_of_the_fold() -> None:
    start, records = play()
    seen = []

    def on_append(offset: int, record: bytes) -> None:
        seen.append((offset, record, shared.state))

    shared = SharedLog(MemoryLog(), start, remembers=True, on_append=on_append)
    for record in records:
        shared.append(record)
    one = other = alone = start
    for _, record, expected in seen:
        step = take_record(alone, record)
        actual = [shared.recall(state, record) for state in (one, other)]
        assert [str(item.broken) for item in actual] == [str(step.broken)] * 2
        alone, (one, other) = step.after, (item.after for item in actual)
        assert one is other is expected
        assert one == alone
    assert one.height == 2
    assert one is shared.state


def test_each_block_is_reported_once() -> None:
    start, records = play()
    shared, heights = SharedLog(MemoryLog(), start, remembers=True), []
    shared.subscribe(on_commit=lambda state: heights.append(state.height))
    for record in records:
        shared.append(record)
    assert heights == [1, 2]
    assert shared.size_bytes == sum(map(len, records))


def test_a_forgotten_result_is_computed_again() -> None:
    start, records = play()
    held = []
    shared = SharedLog(MemoryLog(), start, remembers=True, on_append=lambda _, record: held.append(record))
    for record in records:
        shared.append(record)
    shared.forget(3)
    before = shared.recall(start, held[0]).after
    assert before == apply_record(start, held[0])
    assert before is not shared.state
