"""Every byte of a running system that strangers can get: none of the trainers' data, updates or secrets is in it."""

import base64
import re
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress

import httpx
import numpy as np
import psutil
import pytest

from flobc.adapters.filesystem.key_files import is_private, load_key_file
from flobc.adapters.redis.client import RedisClient
from flobc.chain.local_system_directory import open_secrets
from flobc.chain.readers import ChainReader, open_chain
from flobc.chain.run_directory import load_genesis, load_settings
from flobc.cli.main import main
from flobc.learning.tasks import get_task
from flobc.node.payload_encryption import PayloadReader
from flobc.ops.load_test.local_scaler import find_metrics
from flobc.ports.stores import Payload
from flobc.preparation.data_shards import build_shards
from flobc.research.experiments.privacy_attacks.base import flatten
from tests.support.system import WholeSystem, whole_system
from tests.support.topics import read_whole
from tests.support.without_secret import list_open

pytestmark = pytest.mark.slow

OPTIONS = (
    "--task",
    "digits:mlp",
    "--trainers",
    "2",
    "--validators",
    "4",
    "--round-timeout",
    "5s",
    "--rounds",
    "4",
    "--traces",
)
BLOCKS = 4
PIECE = 32
"""This many bytes of a secret are searched for: enough that nothing else has them, few enough to find a part."""
MAX_PAGES = 300
_LINK = re.compile(r'(?:href|src)="(/[^"#]*)')
_READ = {
    b"string": ("GET",),
    b"hash": ("HGETALL",),
    b"list": ("LRANGE", 0, -1),
    b"set": ("SMEMBERS",),
    b"zset": ("ZRANGE", 0, -1),
    b"stream": ("XRANGE", "-", "+"),
}


@pytest.fixture(scope="module")
def system(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WholeSystem]:
    with whole_system(tmp_path_factory.mktemp("strangers") / "chain", OPTIONS, ledgers=1, explorer=True) as running:
        running.wait_for_height(BLOCKS)
        yield running


def join(answer: object) -> bytes:
    """All bytes of an answer of Redis, however deep they are."""
    if isinstance(answer, bytes):
        return answer
    return b"\n".join(map(join, answer)) if isinstance(answer, Iterable) else str(answer).encode()


def read_redis(client: RedisClient) -> bytes:
    keys = client.call("KEYS", "*")
    kinds = [client.call("TYPE", key) for key in keys]
    kinds = [kind.encode() if isinstance(kind, str) else kind for kind in kinds]
    return join(
        [(key, client.call(_READ[kind][0], key, *_READ[kind][1:])) for key, kind in zip(keys, kinds, strict=True)]
    )


def read_explorer(link: str) -> dict[str, bytes]:
    """Every page and file to which the explorer links, from its first page on."""
    answers: dict[str, bytes] = {}
    waiting = deque(["/"])
    with httpx.Client(base_url=link.partition("/?")[0], timeout=60) as client:
        client.get(link).raise_for_status()  # its cookie serves for all other pages
        while waiting and len(answers) < MAX_PAGES:
            path = waiting.popleft().replace("&amp;", "&")
            if path in answers or path.startswith("/events"):  # these never end
                continue
            answer = client.get(path)
            answers[path] = answer.content
            if answer.headers.get("content-type", "").startswith("text/html"):
                waiting.extend(_LINK.findall(answer.text))
    return answers


def collect(system: WholeSystem) -> dict[str, bytes]:
    """What strangers can get, by where they get it."""
    actual = {f"explorer {path}": content for path, content in read_explorer(system.explorer_link).items()}
    with system.open_topics() as topics:
        for name, topic in zip(("log", "updates"), topics, strict=True):
            entries = read_whole(topic)
            actual[f"Kafka's topic {name}"] = b"".join(entry.value for entry in entries)
    with system.open_redis() as redis:
        actual["Redis"] = read_redis(redis)

    export = system.root.parent / "export.zip"
    assert main(["chain", "export", str(system.root), "--out", str(export), "--force", "--quiet"]) == 0
    files = [export, *(system.root / "traces").glob("*"), *system.root.glob("nodes/*/log")]
    files += [path for name in ("kafka", "redis") for path in (system.root / name).rglob("*") if path.is_file()]
    for path in files:
        with suppress(FileNotFoundError):  # Kafka writes checkpoints to temporary files, and renames them
            content = path.read_bytes().rstrip(b"\0")  # Kafka fills its files with zeros in advance
            actual[str(path.relative_to(system.root.parent))] = content
    return actual


def list_payloads(reader: ChainReader) -> list[Payload]:
    blocks = [reader.block(height) for height in range(1, reader.height + 1)]
    updates = [decision.update for block in blocks if block is not None for decision in block.body.decisions]
    return [payload for payload in map(reader.payload, updates) if payload is not None]


def write_out(secret: bytes) -> list[bytes]:
    """A secret as bytes and as text."""
    return [secret, secret.hex().encode(), base64.b64encode(secret).rstrip(b"=")]


def list_secrets(system: WholeSystem) -> dict[str, list[bytes]]:
    """What only trainers and validators may have, in pieces that can be searched for."""
    root = system.root
    genesis = load_genesis(root)
    settings = load_settings(root, genesis.params)
    shards = build_shards(settings, get_task(settings.task))

    rows = np.concatenate([flatten(shard) for shard in shards.trainers])[:, PIECE : PIECE + PIECE // 4]
    rows = np.unique(rows[np.count_nonzero(rows, axis=1) >= 6], axis=0)[::4]

    reader = open_chain(root)
    try:
        payloads = list_payloads(reader)
    finally:
        reader.close()

    keys = [load_key_file(path) for path in root.glob("nodes/*/key")]
    payload_reader = PayloadReader(genesis, keys, open_secrets(root, genesis))
    chunks = [chunk for payload in payloads for chunk in payload_reader.read(payload)]
    starts = [(chunk, len(chunk) * part // 8) for chunk in chunks for part in range(8)]
    pieces = [chunk[start : start + PIECE] for chunk, start in starts]
    seeds = [path.read_text().strip().rpartition(":")[2] for path in root.glob("nodes/*/key")]

    return {
        "private examples": [row.astype("<f4").tobytes() for row in rows],
        "private examples as text": [", ".join(map(str, row.tolist())).encode() for row in rows],
        "updates": [piece for piece in pieces if any(piece)],
        "secrets of updates": [form for payload in payloads for form in write_out(payload_reader.find_secret(payload))],
        "secret keys": [form for seed in seeds for form in write_out(bytes.fromhex(seed))],
    }


def find(pieces: Iterable[bytes], places: dict[str, bytes]) -> set[str]:
    return {place for place, content in places.items() if any(piece in content for piece in pieces)}


def test_strangers_get_no_private_byte(system: WholeSystem) -> None:
    """PRIV-1, on everything that Kafka, Redis, the explorer, exports, traces and logs hold."""
    with system.paused(*system.list_names("trainer")):
        system.wait_for_agreement()
        places, secrets = collect(system), list_secrets(system)
        reader = open_chain(system.root)
        try:
            hidden = [payload.chunks[1][:PIECE] for payload in list_payloads(reader)]
        finally:
            reader.close()

    assert all(len(pieces) >= BLOCKS for pieces in secrets.values())
    assert {"Kafka's topic updates", "export.zip"} <= find(hidden, places), "the search finds what is there"
    assert {name: find(pieces, places) for name, pieces in secrets.items()} == {name: set() for name in secrets}


def test_the_search_finds_the_secrets_that_a_validator_passes_on(system: WholeSystem) -> None:
    export = system.root.parent / "readable.zip"
    arguments = ["chain", "export", str(system.root), "--readable", "--out", str(export), "--force", "--quiet"]
    with system.paused(*system.list_names("trainer")):
        system.wait_for_agreement()
        assert main(arguments) == 0
        secrets = list_secrets(system)["secrets of updates"]
    assert find(secrets, {"export": export.read_bytes()}) == {"export"}


def test_other_users_of_the_machine_get_nothing(system: WholeSystem) -> None:
    plan = system.plan
    properties = (system.root / "kafka" / "server.properties").read_text()
    addresses = {
        "read-kafka": plan.kafka,
        "controller": re.findall(r"CONTROLLER://(\S+)", properties)[0],
        "read-redis": plan.redis,
        "write-redis": plan.redis,
        "ledger": plan.ledgers[0],
        "validator": plan.validators[0],
        "explorer": plan.explorer,
        "phase": str(find_metrics(system.root, "validator", 0)),
    }
    assert list_open(addresses) == []

    secret_files = [*system.root.rglob("password"), system.root / "tls" / "tls.key"]
    secrets = {path.read_bytes() for path in secret_files}
    assert len(secrets) == 4
    commands = " ".join(word for pid in system.list_processes().values() for word in psutil.Process(pid).cmdline())
    assert not any(secret in commands.encode() for secret in secrets)
    for path in (*system.root.glob("*/*"), *system.root.glob("nodes/*/*")):
        if path.is_file() and any(secret in path.read_bytes() for secret in secrets):
            assert is_private(path), path
    assert all(is_private(system.root / name) for name in ("kafka", "redis", "nodes", "initial", "best"))
