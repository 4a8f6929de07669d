"""No update is lost or counted twice: what blocks decide against what the topic holds."""

import dataclasses

import pytest

from flobc.errors import TransientError, VerificationError
from flobc.ops.load_test.delivery_check import WHOLE_ROUNDS, DecisionLog, DeliveryCheck, DeliveryStatus, Published
from flobc.protocol.blocks import Closing
from flobc.protocol.messages import UpdateChunk, UpdateHeader, compute_update_id, encode_record
from tests.support.dialogue import Chain, build_params
from tests.support.memory_topics import MemoryBroker
from tests.support.waiting import PATIENCE_S

MAX_STALENESS = 4


def build_chain(scheme: str = "bap") -> Chain:
    return Chain(params=build_params(scheme, max_staleness=MAX_STALENESS))


def build_decision_log(chain: Chain) -> DecisionLog:
    decisions = DecisionLog(chain.genesis)
    for block in chain.blocks:
        decisions.add(block)
    return decisions


def judge(chain: Chain, header: UpdateHeader, at_height: int = 0) -> DeliveryStatus:
    return build_decision_log(chain).judge(compute_update_id(header), Published(header, {0}, at_height))


def test_an_update_that_a_block_decides() -> None:
    chain = build_chain()
    header = chain.update(0)
    chain.play_round(0, 1)
    assert judge(chain, header) is DeliveryStatus.DECIDED


def test_an_update_that_may_still_be_decided() -> None:
    chain = build_chain()
    header = chain.update(2)
    chain.play_round(0, 1)
    assert judge(chain, header) is DeliveryStatus.OPEN


def test_an_update_whose_trainer_was_faster() -> None:
    """ROUND-3: a base that is not newer than the one that was used."""
    chain = build_chain()
    chain.play_round(0, 1)
    header = chain.update(0, base=0, k=1)
    chain.play_round(0, 1)
    assert judge(chain, header) is DeliveryStatus.OVERTAKEN


def test_a_second_update_from_a_used_base_is_not_lost_if_its_trainer_then_stops() -> None:
    """ROUND-3."""
    chain = build_chain()
    chain.play_round(0, 2)
    header = chain.update(2, base=0, k=1)
    for _ in range(MAX_STALENESS + 1):
        chain.play_round(0, 1)
    assert judge(chain, header) is DeliveryStatus.OVERTAKEN


@pytest.mark.parametrize(
    ("at_height", "status"),
    [
        (0, DeliveryStatus.LOST),
        (MAX_STALENESS - WHOLE_ROUNDS, DeliveryStatus.LOST),
        (MAX_STALENESS, DeliveryStatus.LATE),
    ],
)
def test_an_update_that_grew_too_old_was_late_or_is_lost(at_height: int, status: DeliveryStatus) -> None:
    """SYNC-11: it depends on how many whole rounds it was there."""
    chain = build_chain()
    header = chain.update(2)
    for _ in range(MAX_STALENESS + 1):
        chain.play_round(0, 1)
    assert judge(chain, header, at_height) is status


def test_under_bsp_an_awaited_update_cannot_be_late() -> None:
    """A round that closed because all active trainers were decided cannot lack the update of an active one."""
    chain = build_chain("bsp")
    chain.play_round(0, 1, 2)
    header = chain.update(2)
    block = chain.play_round(0, 1)
    assert block.header.closing is Closing.DEADLINE
    assert judge(chain, header) is DeliveryStatus.LATE
    decisions = DecisionLog(chain.genesis)
    decisions.add(chain.blocks[0])
    decisions.add(dataclasses.replace(block, header=dataclasses.replace(block.header, closing=Closing.COMPLETE)))
    assert decisions.judge(compute_update_id(header), Published(header, {0}, 1)) is DeliveryStatus.LOST
    assert (
        decisions.judge(compute_update_id(header), Published(header, {0}, 1, follows_leave=True)) is DeliveryStatus.LATE
    )


def test_invalid_second_decision_in_another_block() -> None:
    """ROUND-12."""
    chain = build_chain()
    first = chain.play_round(0, 1)
    second = chain.play_round(0, 1)
    decisions = DecisionLog(chain.genesis)
    decisions.add(first)
    with pytest.raises(VerificationError, match=r"height 2 breaks ROUND-12: .* again, after block 1"):
        decisions.add(dataclasses.replace(second, body=first.body))


def test_invalid_second_decision_in_one_block() -> None:
    """ROUND-12."""
    chain = build_chain()
    block = chain.play_round(0, 1)
    twice = dataclasses.replace(block.body, decisions=block.body.decisions * 2)
    with pytest.raises(VerificationError, match="decides an update twice"):
        DecisionLog(chain.genesis).add(dataclasses.replace(block, body=twice))


def test_the_log_lists_trainers_and_counts_accepted_updates() -> None:
    chain = build_chain()
    chain.play_round(0, 1)
    chain.play_round(1, 2)
    decisions = build_decision_log(chain)
    keys = [trainer.public_key for trainer in chain.trainers]
    assert decisions.list_trainers(1, 1) == frozenset(keys[:2])
    assert decisions.list_trainers(1, 2) == frozenset(keys)
    assert decisions.list_trainers(-3, 0) == frozenset()
    assert decisions.count_accepted(1, 2) == 4


def test_blocks_are_counted_until_all_trainers_have_taken_part() -> None:
    chain = build_chain()
    for trainers in ((0, 1), (0, 1), (0, 1), (1, 2), (0, 2)):
        chain.play_round(*trainers)
    decisions = build_decision_log(chain)
    assert [decisions.count_joining_blocks(1, ready, 3) for ready in range(6)] == [4, 3, 2, 1, 1, None]
    assert decisions.count_joining_blocks(4, 3, 3) == 2, "earlier blocks do not count"
    assert decisions.count_joining_blocks(1, 0, 4) is None


def test_only_complete_updates_of_a_topic_are_counted() -> None:
    chain = build_chain()
    whole, half, forged = chain.update(0), chain.update(1, num_chunks=2), chain.update(2)
    chain.play_round(0, 1)
    records = [encode_record(dataclasses.replace(forged, norm=forged.norm + 1)), b"garbage"]
    for header in (half, whole, forged):
        # a chunk may come before its header
        records += [encode_record(UpdateChunk(compute_update_id(header), 0, (), b"x"))]
        records += [encode_record(header)] if header is not forged else []
    broker = MemoryBroker()
    writer = broker.open("updates", 2)
    with DeliveryCheck(broker.open("updates", 2), lambda: 0, from_start=True) as delivery:
        for value in records:
            writer.append(b"key", value).result(PATIENCE_S)
        delivery.catch_up(PATIENCE_S)
        statuses = delivery.count_statuses(build_decision_log(chain))
    assert statuses == {DeliveryStatus.DECIDED: 1}


@pytest.mark.slow
def test_updates_from_before_do_not_count_unless_asked_for() -> None:
    chain, broker = build_chain(), MemoryBroker()
    old, new = chain.update(0), chain.update(1)
    chain.play_round(0, 1)
    writer = broker.open("updates")

    def publish(header: UpdateHeader) -> None:
        for record in (header, UpdateChunk(compute_update_id(header), 0, (), b"x")):
            writer.append(b"key", encode_record(record)).result(PATIENCE_S)

    publish(old)
    with DeliveryCheck(broker.open("updates"), lambda: 0, from_start=False) as delivery:
        publish(new)
        delivery.catch_up(PATIENCE_S)
        assert sum(delivery.count_statuses(build_decision_log(chain)).values()) == 1


def test_a_topic_that_cannot_be_read_times_out() -> None:
    chain, broker = build_chain(), MemoryBroker()
    topic = broker.open("updates")
    with DeliveryCheck(topic, lambda: 0, from_start=True) as delivery:
        broker.set_away(True)
        with pytest.raises(TransientError, match="Timed out after 0 s reading updates"):
            delivery.catch_up(0.05)
        broker.set_away(False)
    assert delivery.count_statuses(build_decision_log(chain)) == {}


def test_a_lost_update_is_named(caplog: pytest.LogCaptureFixture) -> None:
    chain = build_chain()
    header = chain.update(2)
    for _ in range(MAX_STALENESS + 1):
        chain.play_round(0, 1)
    delivery = DeliveryCheck(MemoryBroker().open("updates"), lambda: 1, from_start=True)
    delivery.note([encode_record(header), encode_record(UpdateChunk(compute_update_id(header), 0, (), b"x"))])

    names = {header.trainer: "south"}
    assert delivery.count_statuses(build_decision_log(chain), names.__getitem__) == {DeliveryStatus.LOST: 1}
    assert "of south from base 0, which Kafka had at height 1" in caplog.text
