"""A trainer without memory reads back what it signed, and believes its own signature alone (ROUND-2)."""

import dataclasses
import threading

import pytest

from flobc.adapters.filesystem.record_log import FileLastHeader
from flobc.errors import DataError, TransientError
from flobc.node.payload_transfer import build_records
from flobc.node.topic_threads import find_last_headers
from flobc.ports.topics import Entry
from flobc.protocol.messages import UpdateHeader, encode_record, sign
from tests.support.dialogue import identity
from tests.support.memory_topics import MemoryBroker, MemoryTopic
from tests.support.payloads import build_payload

CHAIN = bytes(32)
KEYS = [identity("trainer", index).public_key for index in range(3)]


def find(broker: MemoryBroker, keys: list[bytes]) -> dict[bytes, tuple[int, int]]:
    actual = find_last_headers(broker.open("updates", 2), CHAIN, keys, threading.Event())
    return {key: (header.base_height, header.k) for key, header in actual.items()}


def fill(broker: MemoryBroker, *identities: tuple[int, int, int]) -> None:
    topic = broker.open("updates", 2)
    for trainer, base, k in identities:
        for record in build_records(build_payload(trainer, base, k)):
            topic.append(KEYS[trainer], record)


def test_the_highest_identity_is_found_whatever_the_order() -> None:
    broker = MemoryBroker()
    assert find(broker, KEYS) == {}
    fill(broker, (0, 3, 0), (0, 4, 1), (0, 4, 0), (1, 9, 0), (0, 2, 2))
    assert find(broker, KEYS) == {KEYS[0]: (4, 1), KEYS[1]: (9, 0)}
    assert find(broker, KEYS[1:]) == {KEYS[1]: (9, 0)}


def test_what_others_wrote_in_a_trainers_name_does_not_count() -> None:
    broker = MemoryBroker()
    fill(broker, (0, 3, 0))
    header = build_payload(0, 7).header
    forged = dataclasses.replace(header, signature=bytes(64))
    elsewhere = sign(dataclasses.replace(header, chain=b"\1" * 32), identity("trainer", 0))
    topic = broker.open("updates", 2)
    for value in (encode_record(forged), encode_record(elsewhere), b"\xff junk"):
        topic.append(KEYS[0], value)
    assert find(broker, KEYS) == {KEYS[0]: (3, 0)}


def test_an_unreachable_topic_does_not_count_as_empty() -> None:
    broker = MemoryBroker()
    topic = broker.open("updates", 2)
    broker.set_away(True)
    with pytest.raises(TransientError):
        find_last_headers(topic, CHAIN, KEYS, threading.Event())


QUIET_READS = 100


class DeletedRecords:
    """A topic whose only record does not arrive, and is deleted after many reads."""

    partitions = 1
    is_receiving = False

    def __init__(self) -> None:
        self.reads = 0

    def find_partition(self, key: bytes) -> int:
        return 0

    def ends(self) -> dict[int, int]:
        return {0: 5}

    def starts(self) -> dict[int, int]:
        return {0: 4 if self.reads < QUIET_READS else 5}

    def seek(self, positions: object) -> None:
        pass

    def read(self, timeout_s: float) -> list[Entry]:
        self.reads += 1
        return []


def test_the_updates_of_other_partitions_are_not_downloaded(monkeypatch: pytest.MonkeyPatch) -> None:
    broker = MemoryBroker()
    topic = broker.open("updates", 2)
    other = next(
        bytes([byte]) for byte in range(256) if topic.find_partition(bytes([byte])) != topic.find_partition(KEYS[0])
    )
    topic.append(other, b"another trainer's update")
    fill(broker, (0, 3, 0))
    read: list[Entry] = []

    def read_and_note(timeout_s: float) -> list[Entry]:
        entries = MemoryTopic.read(topic, timeout_s)
        read.extend(entries)
        return entries

    monkeypatch.setattr(topic, "read", read_and_note)
    assert list(find_last_headers(topic, CHAIN, KEYS[:1], threading.Event())) == KEYS[:1]
    assert {entry.partition for entry in read} == {topic.find_partition(KEYS[0])}


def test_records_are_waited_for_until_they_are_deleted() -> None:
    topic, stopping = DeletedRecords(), threading.Event()
    assert find_last_headers(topic, CHAIN, KEYS, stopping) == {}  # type: ignore[arg-type]
    assert topic.reads == QUIET_READS
    stopping.set()
    find_last_headers(topic, CHAIN, KEYS, stopping)  # type: ignore[arg-type]
    assert topic.reads == QUIET_READS


@pytest.fixture
def store(tmp_path) -> FileLastHeader:  # type: ignore[no-untyped-def]
    return FileLastHeader(tmp_path / "signed", CHAIN, KEYS[0])


def build_header(base: int, k: int) -> UpdateHeader:
    return build_payload(0, base, k).header


def test_only_a_higher_header_takes_the_files_place(store: FileLastHeader) -> None:
    assert store.load() is None
    for header, held in (((2, 1), (2, 1)), ((2, 0), (2, 1)), ((1, 7), (2, 1)), ((3, 0), (3, 0))):
        store.save(build_header(*header))
        actual = store.load()
        assert actual is not None
        assert (actual.base_height, actual.k) == held
    assert actual == build_header(3, 0)


def test_a_damaged_or_strange_file_is_not_taken(store: FileLastHeader) -> None:
    store.save(build_header(2, 0))
    path = store._path
    path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(DataError, match="damaged"):
        store.load()
    path.write_bytes(encode_record(build_payload(1, 2, 0).header))
    with pytest.raises(DataError, match="no header of this trainer"):
        store.load()
