"""What becomes of the records that wait in a producer when one of them can never be sent, or is overtaken."""

from collections.abc import Callable
from typing import Any

import pytest
from kafka.errors import MessageSizeTooLargeError

from flobc.adapters.kafka.connection import KafkaSettings
from flobc.adapters.kafka.producer import RecordWriter
from flobc.errors import TransientError, UsageError


class HeldProducer:
    """Takes records and says nothing of them until the test does."""

    def __init__(self) -> None:
        self.callbacks: list[Callable[[object], Any]] = []
        self.errbacks: list[Callable[[BaseException], Any]] = []

    def send(self, *_: object, **__: object) -> HeldProducer:
        return self

    def add_callback(self, callback: Callable[[object], Any]) -> None:
        self.callbacks.append(callback)

    def add_errback(self, errback: Callable[[BaseException], Any]) -> None:
        self.errbacks.append(errback)


@pytest.fixture
def producer(monkeypatch: pytest.MonkeyPatch) -> HeldProducer:
    held = HeldProducer()
    monkeypatch.setattr("flobc.adapters.kafka.producer.open_client", lambda *_, **__: held)
    monkeypatch.setattr("flobc.adapters.kafka.producer.close_producer_at_once", lambda *_: None)
    return held


def test_a_chunk_that_overtakes_its_header_is_not_acknowledged(producer: HeldProducer) -> None:
    """WIRE-12: validators ignore that chunk, so its trainer must send it again."""
    records = RecordWriter(KafkaSettings("127.0.0.1:1"), "topic", may_repeat=True)
    header = records.append(0, b"trainer", b"header")
    chunk = records.append(0, b"trainer", b"chunk")
    unrelated = records.append(1, b"another trainer", b"header")

    producer.callbacks[2](None)
    producer.callbacks[1](None)

    assert unrelated.exception(30) is None
    assert "overtook" in str(chunk.exception(30))
    assert isinstance(header.exception(30), TransientError)
    records.close(1)


@pytest.mark.parametrize("blamed", [(1,), (0, 1), (1, 0, 2)])
def test_only_the_record_that_is_too_large_fails_for_good(producer: HeldProducer, blamed: tuple[int, ...]) -> None:
    """``blamed`` are the records on which the library reports the broker's refusal; the rest it never mentions."""
    records = RecordWriter(KafkaSettings("127.0.0.1:1"), "topic")
    futures = [records.append(0, b"key", value) for value in (b"small", bytes(5_000), b"small", b"small")]
    for number in blamed:
        producer.errbacks[number](MessageSizeTooLargeError())
    failures = [future.exception(30) for future in futures]
    assert [type(failure) for failure in failures] == [TransientError, UsageError, TransientError, TransientError]
    records.close(1)
