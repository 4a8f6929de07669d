"""Sending to the updates topic: everybody is told, order is kept, and a Kafka that is gone keeps nobody."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import Future

import pytest

from flobc.errors import FlobcError, TransientError, UsageError
from flobc.node import update_sender
from flobc.node.update_sender import UpdateSender, Upload
from flobc.ports.topics import Entry
from tests.support.hand_scheduler import HandScheduler
from tests.support.memory_topics import MemoryBroker, MemoryTopic
from tests.support.waiting import NEVER_S, PATIENCE_S, finish


class SilentTopic:
    """Takes everything and acknowledges nothing, as a Kafka that went away; or does not even take it."""

    partitions = 1

    def __init__(self, *, blocks: bool = False) -> None:
        self.blocks = blocks
        self.called = threading.Event()
        self.released = threading.Event()

    def append(self, key: bytes, value: bytes, traces: object = ()) -> Future[None]:
        self.called.set()
        if self.blocks:
            self.released.wait(NEVER_S)
        return Future()

    def read(self, timeout_s: float) -> list[Entry]:
        raise NotImplementedError

    def seek(self, positions: object) -> None:
        raise NotImplementedError

    def ends(self) -> dict[int, int]:
        raise NotImplementedError

    def close(self, timeout_s: float) -> None:
        self.released.set()


@pytest.fixture
def broker() -> MemoryBroker:
    return MemoryBroker()


@pytest.fixture
def topic(broker: MemoryBroker) -> MemoryTopic:
    return broker.open("updates")


@pytest.fixture
def scheduler() -> HandScheduler:
    return HandScheduler()


@pytest.fixture
def sender(topic: MemoryTopic, scheduler: HandScheduler) -> Iterator[UpdateSender]:
    made = UpdateSender(topic, scheduler)
    made.start()
    yield made
    made.stop(PATIENCE_S)


def test_records_arrive_in_order_and_everybody_is_told(
    sender: UpdateSender, topic: MemoryTopic, scheduler: HandScheduler
) -> None:
    told: list[tuple[int, bool]] = []
    for number in range(20):
        records = [b"%d/%d" % (number, part) for part in range(3)]
        sender.send(Upload(b"trainer", records), lambda sent, number=number: told.append((number, sent)))  # type: ignore[misc]
    assert scheduler.run_until(lambda: len(told) == 20)
    assert told == [(number, True) for number in range(20)]
    values = [entry.value for entry in topic.read(0.0)]
    assert values == [b"%d/%d" % (number, part) for number in range(20) for part in range(3)]


def test_what_was_not_taken_is_told_so(sender: UpdateSender, broker: MemoryBroker, scheduler: HandScheduler) -> None:
    told: list[bool] = []
    broker.set_away(True)
    sender.send(Upload(b"trainer", [b"lost"]), told.append)
    assert scheduler.run_until(lambda: len(told) == 1)
    broker.set_away(False)
    sender.send(Upload(b"trainer", [b"there"]), told.append)
    assert scheduler.run_until(lambda: len(told) == 2)
    assert told == [False, True]


@pytest.mark.parametrize("blocks", [False, True])
def test_a_topic_that_does_not_answer_keeps_nobody_from_ending(scheduler: HandScheduler, blocks: bool) -> None:
    topic = SilentTopic(blocks=blocks)
    sender = UpdateSender(topic, scheduler)
    sender.start()
    sender.send(Upload(b"trainer", [b"record"]), lambda _: pytest.fail("nobody knows what became of it"))
    assert topic.called.wait(PATIENCE_S)
    finish(sender.stop, 0.2 if blocks else NEVER_S)
    topic.close(0)
    sender._thread.join(PATIENCE_S)
    assert not sender._thread.is_alive()
    scheduler.run()


def test_one_that_never_started_stops(topic: MemoryTopic, scheduler: HandScheduler) -> None:
    UpdateSender(topic, scheduler).stop(PATIENCE_S)


def test_what_no_trying_again_can_mend_is_handed_on(broker: MemoryBroker, scheduler: HandScheduler) -> None:
    class Refusing(MemoryTopic):
        def append(self, key: bytes, value: bytes, traces: object = ()) -> Future[None]:
            raise UsageError("Kafka refuses it.")

    failures: list[FlobcError] = []
    told: list[bool] = []
    sender = UpdateSender(Refusing("updates", broker.open("updates")._log), scheduler, failures.append)
    sender.start()
    sender.send(Upload(b"trainer", [b"record"]), told.append)
    assert scheduler.run_until(lambda: bool(failures) and bool(told))
    assert told == [False]
    assert str(failures[0]) == "Kafka refuses it."
    sender.stop(PATIENCE_S)


@pytest.mark.parametrize("how", ["refused", "not acknowledged"])
def test_an_upload_continues_where_it_failed(broker: MemoryBroker, scheduler: HandScheduler, how: str) -> None:
    records = [bytes([number]) * 300_000 for number in range(1, 9)]
    fails_at = {records[3], records[6]}

    class Cut(MemoryTopic):
        is_cut = False

        def append(self, key: bytes, value: bytes, traces: object = ()) -> Future[None]:
            self.is_cut |= value in fails_at
            fails_at.discard(value)
            if not self.is_cut:
                return super().append(key, value)
            if how == "refused":
                raise TransientError("The link is cut.", 0)
            lost: Future[None] = Future()
            lost.set_exception(TransientError("The link is cut.", 0))
            return lost

    topic = Cut("updates", broker.open("updates")._log)
    sender = UpdateSender(topic, scheduler)
    sender.start()
    upload, told = Upload(b"trainer", records), list[bool]()
    while True not in told:
        topic.is_cut, count = False, len(told)
        sender.send(upload, told.append)
        assert scheduler.run_until(lambda count=count: len(told) > count)  # type: ignore[misc]
    sender.stop(PATIENCE_S)
    assert False in told
    assert [entry.value for entry in topic.read(0.0)] == records, "each record once, in order"


def test_no_more_than_the_window_waits_for_a_slow_link(
    scheduler: HandScheduler, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every acknowledgement counts as slow here, so the window stays at its smallest: three of these records."""
    monkeypatch.setattr(update_sender, "SLOW_S", -1.0)
    answers: list[Future[None]] = []
    waiting: list[int] = []

    class Slow(SilentTopic):
        def append(self, key: bytes, value: bytes, traces: object = ()) -> Future[None]:
            answers.append(Future())
            waiting.append(sum(not answer.done() for answer in answers))
            threading.Timer(0.02, answers[-1].set_result, [None]).start()
            return answers[-1]

    sender, told = UpdateSender(Slow(), scheduler), list[bool]()
    sender.start()
    sender.send(Upload(b"trainer", [bytes(100_000)] * 30), told.append)
    assert scheduler.run_until(lambda: told == [True])
    sender.stop(PATIENCE_S)
    assert (len(waiting), max(waiting) <= 3) == (30, True)
