"""A reader hands over what a topic holds, and all of it again after a rewind."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from flobc.node.schedulers import WallScheduler
from flobc.node.topic_threads import TopicReader
from flobc.ports.topics import Entry
from flobc.protocol.messages import UpdateChunk, encode_record
from tests.support.memory_topics import MemoryBroker
from tests.support.waiting import PATIENCE_S


def test_a_rewound_reader_hands_over_everything_again_and_in_order() -> None:
    topic = MemoryBroker().open("log")
    values = [encode_record(UpdateChunk(bytes(32), number, (), b"")) for number in range(5)]
    for value in values:
        topic.append(b"", value)
    with ThreadPoolExecutor(1) as executor:
        scheduler = WallScheduler(executor, attended=True)
        found: list[bytes] = []
        rewound = False

        def take(entries: list[Entry]) -> None:
            nonlocal rewound
            found.extend(entry.value for entry in entries)
            if not rewound and len(found) == len(values):
                rewound = True
                reader.rewind(dict)

        reader = TopicReader(topic, scheduler, take, lambda error: None)
        reader.start({})
        scheduler.run_until(lambda: len(found) == 2 * len(values))
        reader.stop(PATIENCE_S)
    assert found == 2 * values


@pytest.mark.parametrize("is_stopped", [True, False])
def test_a_read_that_fails_is_a_fault_only_before_the_stop(monkeypatch: pytest.MonkeyPatch, is_stopped: bool) -> None:
    topic = MemoryBroker().open("log")
    is_reading, is_closed = threading.Event(), threading.Event()
    deaths: list[threading.ExceptHookArgs] = []

    def read(_timeout_s: float) -> list[Entry]:
        is_reading.set()
        is_closed.wait(PATIENCE_S)
        raise RuntimeError("closed")

    monkeypatch.setattr(topic, "read", read)
    monkeypatch.setattr(threading, "excepthook", deaths.append)
    with ThreadPoolExecutor(1) as executor:
        reader = TopicReader(topic, WallScheduler(executor, attended=True), lambda _: None, lambda _: None)
        before = set(threading.enumerate())
        reader.start({})
        (thread,) = set(threading.enumerate()) - before
        is_reading.wait(PATIENCE_S)
        if is_stopped:
            reader.stop(0)
        is_closed.set()
        thread.join(PATIENCE_S)
    assert bool(deaths) != is_stopped
