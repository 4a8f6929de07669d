"""The directory of a stopped system, made from a run: Kafka's files and validators' folders, without any server."""

import shutil
from collections.abc import Sequence
from pathlib import Path

from kafka.record import MemoryRecordsBuilder

from flobc.adapters.filesystem.stores import FilePayloads
from flobc.chain.local_system_directory import SystemPlan, save_plan
from flobc.chain.run_directory import load_genesis
from flobc.node.payload_transfer import build_records
from flobc.ports.topics import get_topic_names
from tests.support.small_chain import read_records

PLAN = SystemPlan("127.0.0.1:1", "127.0.0.1:2", ("127.0.0.1:3",), ("127.0.0.1:4",), 3)
BATCH_RECORDS = 7


def encode_batch(offset: int, values: Sequence[bytes]) -> bytes:
    """A record batch as a broker stores it: with the offset of its first record."""
    builder = MemoryRecordsBuilder(magic=2, compression_type=0, batch_size=1 << 20)
    for value in values:
        assert builder.append(timestamp=1, key=None, value=value) is not None
    builder.close()
    return offset.to_bytes(8, "big") + builder.buffer()[8:]


def write_partition(data: Path, name: str, values: Sequence[bytes], segments: int = 2) -> None:
    """Write one partition in several segments, each with several batches."""
    folder = data / name
    folder.mkdir(parents=True)
    size = max(BATCH_RECORDS, -(-len(values) // segments))
    for start in range(0, len(values) or 1, size):
        part = values[start : start + size]
        batches = (encode_batch(start + at, part[at : at + BATCH_RECORDS]) for at in range(0, len(part), BATCH_RECORDS))
        (folder / f"{start:020}.log").write_bytes(b"".join(batches))


def build_stopped_system(run: Path, root: Path) -> Path:
    """Write what ``flobc down`` would leave of the chain in ``run``. Only Kafka has the updates, as after a while."""
    log, updates = get_topic_names(load_genesis(run))
    for name in ("genesis", "settings.json"):
        root.mkdir(exist_ok=True)
        shutil.copy(run / name, root / name)
    save_plan(root, PLAN)
    shutil.copytree(run / "models", root / "nodes" / "validator-0" / "models")

    data, payloads = root / "kafka" / "data", FilePayloads(run / "payloads")
    write_partition(data, f"{log}-0", read_records(run))
    sent = [payload for path in sorted((run / "payloads").iterdir()) if (payload := payloads.get(read_id(path)))]
    for number in range(2):
        records = [bytes(record) for payload in sent[number::2] for record in build_records(payload)]
        write_partition(data, f"{updates}-{number}", records)
    return root


def read_id(path: Path) -> bytes:
    return bytes.fromhex(path.stem)
