"""Sending to the updates topic: each upload reports its outcome, order is kept, and a lost Kafka blocks no stop."""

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


def test_records_arrive_in_order_and_each_upload_reports_success(
    sender: UpdateSender, topic: MemoryTopic, scheduler: HandScheduler
) -> None:
    outcomes: list[tuple[int, bool]] = []
    for number in range(20):
        records = [b"%d/%d" % (number, part) for part in range(3)]
        sender.send(Upload(b"trainer", records), lambda sent, number=number: outcomes.append((number, sent)))  # type: ignore[misc]
    assert scheduler.run_until(lambda: len(outcomes) == 20)
    assert outcomes == [(number, True) for number in range(20)]
    values = [entry.value for entry in topic.read(0.0)]
    assert values == [b"%d/%d" % (number, part) for number in range(20) for part in range(3)]


def test_a_failed_upload_reports_failure(sender: UpdateSender, broker: MemoryBroker, scheduler: HandScheduler) -> None:
    outcomes: list[bool] = []
    broker.set_away(True)
    sender.send(Upload(b"trainer", [b"lost"]), outcomes.append)
    assert scheduler.run_until(lambda: len(outcomes) == 1)
    broker.set_away(False)
    sender.send(Upload(b"trainer", [b"there"]), outcomes.append)
    assert scheduler.run_until(lambda: len(outcomes) == 2)
    assert outcomes == [False, True]


@pytest.mark.parametrize("blocks", [False, True])
def test_a_topic_that_does_not_answer_does_not_block_a_stop(scheduler: HandScheduler, blocks: bool) -> None:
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


def test_a_permanent_error_is_passed_on(broker: MemoryBroker, scheduler: HandScheduler) -> None:
    class Refusing(MemoryTopic):
        def append(self, key: bytes, value: bytes, traces: object = ()) -> Future[None]:
            raise UsageError("Kafka refuses it.")

    failures: list[FlobcError] = []
    outcomes: list[bool] = []
    sender = UpdateSender(Refusing("updates", broker.open("updates")._log), scheduler, failures.append)
    sender.start()
    sender.send(Upload(b"trainer", [b"record"]), outcomes.append)
    assert scheduler.run_until(lambda: bool(failures) and bool(outcomes))
    assert outcomes == [False]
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
    upload, outcomes = Upload(b"trainer", records), list[bool]()
    while True not in outcomes:
        topic.is_cut, count = False, len(outcomes)
        sender.send(upload, outcomes.append)
        assert scheduler.run_until(lambda count=count: len(outcomes) > count)  # type: ignore[misc]
    sender.stop(PATIENCE_S)
    assert False in outcomes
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

    sender, outcomes = UpdateSender(Slow(), scheduler), list[bool]()
    sender.start()
    sender.send(Upload(b"trainer", [bytes(100_000)] * 30), outcomes.append)
    assert scheduler.run_until(lambda: outcomes == [True])
    sender.stop(PATIENCE_S)
    assert (len(waiting), max(waiting) <= 3) == (30, True)
