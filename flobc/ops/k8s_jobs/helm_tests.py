"""The checks of ``helm test``: Kafka and Redis work with a ledger's access rights, and the chain is valid."""

import os
import uuid
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from flobc.adapters.kafka import KafkaSettings, KafkaTopic, delete_topic, ensure_topic
from flobc.adapters.redis.client import RedisClient
from flobc.adapters.redis.stores import get_prefix
from flobc.chain.genesis_file import load_genesis_file
from flobc.chain.readers.remote_ledgers import LedgerReader
from flobc.chain.verification import verify_chain
from flobc.errors import DataError, TransientError, VerificationError
from flobc.ops.polling import wait_until
from flobc.ports.topics import get_topic_names
from flobc.protocol.genesis import get_chain_id
from flobc.runtime.settings import LedgerSettings, find_tls, load_settings, split_addresses

READY_S = 240
READ_S = 5
KEPT_S = 3600


def try_servers(arguments: Sequence[str]) -> None:
    """Check that Kafka and Redis work. With the argument ``--write``, also write to a temporary Kafka topic.

    Raises:
        FlobcError: If a server refuses the ledger's login, loses a value, or does not answer within ``READY_S``.
    """
    settings = load_settings(LedgerSettings)
    genesis = load_genesis_file(settings.genesis)
    kafka = settings.build_kafka("test")

    if "--write" in arguments:
        wait_until(lambda: _write_to_kafka(kafka), "Kafka", READY_S)
    else:
        wait_until(lambda: _read_log(kafka, get_topic_names(genesis).log), "Kafka", READY_S)
    print(f"Kafka at {settings.kafka} answers")

    if settings.redis:
        wait_until(lambda: _ask_redis(settings, get_prefix(genesis)), "Redis", READY_S)
        print("Redis answers")


def _write_to_kafka(kafka: KafkaSettings) -> None:
    """Write a record to a temporary topic, and check that it can be read back."""
    name = f"flobc.test.{uuid.uuid4().hex}"
    test_value = uuid.uuid4().bytes
    num_partitions = 1
    ensure_topic(kafka, name, num_partitions, KEPT_S)

    with ExitStack() as stack:
        stack.callback(delete_topic, kafka, name)
        topic = stack.enter_context(KafkaTopic(kafka, name))

        try:
            topic.append(b"test", test_value).result(READ_S)
        except TimeoutError as error:
            raise TransientError(f"Kafka did not acknowledge a record in {READ_S} s.", READ_S) from error

        if [entry.value for entry in topic.read(READ_S)] != [test_value]:
            raise DataError(f"Kafka lost or changed a record that was written to {name}; see Kafka's log.")


def _read_log(kafka: KafkaSettings, log: str) -> None:
    """Check that the chain's log can be read. Ledgers may have no other rights on an external Kafka."""
    with KafkaTopic(kafka, log) as topic:
        if not topic.read(READ_S):
            raise TransientError(f"Kafka has no records in {log}; check that the validators are running.", READ_S)


def _ask_redis(settings: LedgerSettings, prefix: str) -> None:
    """Write a temporary value, and check that it can be read back."""
    with closing(RedisClient(settings.build_redis(prefix))) as client:
        key = client.key("test", uuid.uuid4().hex)
        test_value = uuid.uuid4().hex.encode()
        client.call("SET", key, test_value, "EX", 60)
        stored_value = client.call("GET", key)
        client.call("UNLINK", key)

    if stored_value != test_value:
        raise DataError(f"Redis at {client.address} returned {stored_value!r} instead of {test_value!r}.")


def verify_served_chain(arguments: Sequence[str]) -> None:
    """Verify the chain that the ledgers serve. The only argument lists their addresses.

    Raises:
        VerificationError: If it is not the release's chain, or not valid.
        TransientError: If no block arrives.
    """
    path = Path(os.environ.get("GENESIS", "/chain/genesis")).resolve()
    chain_id = get_chain_id(load_genesis_file(path))
    ledger_addresses = split_addresses(arguments[0])
    tls = find_tls()

    def has_block() -> bool:
        with closing(LedgerReader(ledger_addresses, tls)) as reader:
            return reader.height > 0

    wait_until(has_block, "the first block", READY_S)

    with closing(LedgerReader(ledger_addresses, tls)) as reader:
        if get_chain_id(reader.genesis) != chain_id:
            raise VerificationError(0, "CHAIN-1", f"{reader.name} serves another chain than {chain_id.hex()}")
        report = verify_chain(reader, full=False)
        print(f"verified chain {chain_id.hex()} up to block {report.height}, head {report.head.hex()}")
