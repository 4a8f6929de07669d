"""The directory of a stopped system, made from a run without any server: Redis's, Kafka's and validators' files."""

import shutil
from collections.abc import Iterable, Sequence
from dataclasses import replace
from hashlib import sha256
from pathlib import Path

from kafka.record import MemoryRecordsBuilder

from flobc.adapters.filesystem.stores import FilePayloads
from flobc.chain.local_system_directory import SystemPlan, save_plan
from flobc.chain.readers import open_chain
from flobc.chain.rebuild_ledger import Recorded, read_recorded
from flobc.chain.run_directory import load_genesis
from flobc.node.payload_transfer import build_records
from flobc.ports.topics import get_topic_names
from flobc.protocol.blocks import EMPTY_BODY, compute_header_digest
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.roles.log_checkpoint import Checkpoint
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


def encode_command(*words: object) -> bytes:
    """A command as Redis stores it in its append-only file."""
    values = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(values) + b"".join(b"$%d\r\n%s\r\n" % (len(value), value) for value in values)


def write_redis(root: Path, recorded: Iterable[Recorded], checkpoint: Checkpoint | None = None) -> Path:
    """Write the keys of a ledger that has these blocks. Stored systems have this layout, so it must never change."""
    prefix = f"flobc:{get_chain_id(load_genesis(root)).hex()[:16]}"
    commands: list[tuple[object, ...]] = []
    for item in recorded:
        block = item.block
        body = encode(block.body)
        name = f"{block.height}:{sha256(body).hexdigest()}"
        entry = encode(replace(block, body=EMPTY_BODY)) + sha256(body).digest()
        commands += [
            ("SET", f"{prefix}:state:{block.header.state.hex()}", item.state),
            ("SET", f"{prefix}:body:piece:{name}:0", body),
            ("HSET", f"{prefix}:body:held", name, len(body)),
            ("SET", f"{prefix}:block:{block.height}", sha256(entry).digest() + entry),
            ("SET", f"{prefix}:head", f"{block.height} {compute_header_digest(block.header).hex()}"),
        ]
    if checkpoint is not None:
        data = encode(checkpoint)
        commands += [
            ("HSET", f"{prefix}:checkpoints", checkpoint.height, sha256(data).digest() + data),
            ("SET", f"{prefix}:first", checkpoint.height),
        ]

    path = root / "redis" / "appendonly.aof"
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(b"".join(encode_command(*command) for command in commands))
    return path


def build_stopped_system(run: Path, root: Path) -> Path:
    """Write what ``flobc down`` would leave of the chain in ``run``. Only Kafka has the updates, as after a while."""
    log, updates = get_topic_names(load_genesis(run))
    for name in ("genesis", "settings.json"):
        root.mkdir(exist_ok=True)
        shutil.copy(run / name, root / name)
    save_plan(root, PLAN)
    write_redis(root, read_recorded(open_chain(run)))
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
