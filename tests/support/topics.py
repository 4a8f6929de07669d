"""Reading topics in tests: wait for records, not for time."""

import time
from collections.abc import Callable, Iterable, Iterator

from flobc.errors import TransientError
from flobc.ports.topics import Entry, Topic

PATIENCE_S = 60.0
"""For what must happen; a busy machine is not a failing test."""


def read_entries(topic: Topic, count: int) -> list[Entry]:
    """The next ``count`` records, or those that arrive within ``PATIENCE_S``."""
    actual: list[Entry] = []
    until_s = time.monotonic() + PATIENCE_S
    while len(actual) < count and time.monotonic() < until_s:
        actual += topic.read(1)
    return actual


def append_all(topic: Topic, records: Iterable[tuple[bytes, bytes]]) -> None:
    """Append key and value of each and wait until all are acknowledged."""
    for future in [topic.append(key, value) for key, value in records]:
        future.result(PATIENCE_S)


def append_one(topic: Topic, value: bytes) -> None:
    """Append a record and wait until it is acknowledged, or raise its error."""
    topic.append(b"key", value).result(PATIENCE_S)


def keep_trying[Result](action: Callable[[], Result]) -> Result:
    """Retry an action while it raises TransientError."""
    until_s = time.monotonic() + PATIENCE_S
    while True:
        try:
            return action()
        except TransientError as error:
            if time.monotonic() > until_s:
                raise
            time.sleep(min(error.delay_s, 0.2))


def read_whole(topic: Topic) -> Iterator[Entry]:
    """Every record that a topic holds now, from the first on."""
    ends = topic.ends()
    topic.seek({})
    left = {number for number, end in ends.items() if end > 0}
    while left:
        for entry in keep_trying(lambda: topic.read(1)):
            if entry.offset + 1 >= ends.get(entry.partition, 0):
                left.discard(entry.partition)
            yield entry
