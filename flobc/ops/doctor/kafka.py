"""Checks of Kafka's brokers and of the chain's topics."""

import dataclasses
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

from flobc.adapters.kafka import (
    COPIES,
    KafkaSettings,
    Replication,
    TokenEndpoint,
    check_topic,
    describe_replication,
    get_version,
    get_wanted_in_sync,
    list_brokers,
    list_risks,
    list_volumes,
    read_newest,
    read_socket_buffers,
)
from flobc.chain.local_system_directory import shares_disk_with_kafka
from flobc.errors import FlobcError
from flobc.node.retention import compute_updates_window_s
from flobc.ops.doctor.certificates import build_context, check_own_certificates, check_server_certificates
from flobc.ops.doctor.findings import CheckResult, check_store
from flobc.ops.doctor.progress import NEWEST_RECORDS, check_progress
from flobc.ports.topics import get_topic_names
from flobc.protocol.certificates import get_configured_at
from flobc.protocol.genesis import Genesis
from flobc.protocol.roles.light_client import LightClient
from flobc.runtime.connection_monitor import describe_throttling
from flobc.runtime.settings import find_kafka

MIN_BUFFER_BYTES = 1_000_000
"""A connection carries one buffer per round trip. With this size, that is 10 MB/s at 100 ms."""


def check_kafka(
    address: str,
    genesis: Genesis | None,
    root: Path | None = None,
    rounds: int | None = None,
    client: LightClient | None = None,
) -> Iterator[CheckResult]:
    """Yield whether Kafka answers and has room, whether the chain's topics are sound, and whether the chain grows.

    Args:
        address: Kafka's address. Credentials and certificates come from the environment, as for services.
        genesis: The chain's genesis. Without it, topics and progress are not checked.
        root: The directory of a local system, whose earlier measurements show how fast the disk fills.
        rounds: The height at which training ends, if it does.
        client: A light client that knows the chain's reconfigurations. By default, it knows only the genesis.
    """
    pauses_s: list[float] = []
    try:
        settings = dataclasses.replace(
            find_kafka(address, "doctor"), connect_timeout_s=5, request_timeout_s=5, on_throttle=pauses_s.append
        )
        yield from check_own_certificates("KAFKA", settings.tls_ca_file, settings.tls_certificate_file)
        yield CheckResult("ok", "Kafka", f"answers at {address}, version {get_version(settings)} or newer")
    except FlobcError as error:
        yield CheckResult("problem", "Kafka", str(error))
        return

    try:
        yield from _check_kafka_certificates(settings)
        yield from check_socket_buffers(read_socket_buffers(settings))
        if root is None or not shares_disk_with_kafka(root):
            yield from (check_store(usage, root) for usage in list_volumes(settings))
    except FlobcError as error:  # the other brokers may serve the chain
        yield CheckResult("warning", "Kafka's brokers", f"one of them does not answer: {error}")

    if genesis is None:
        yield CheckResult(
            "warning", "topics and progress", "not checked, because the genesis is missing; give --genesis."
        )
    else:
        yield from _check_topics(settings, client or LightClient(genesis), genesis, rounds)

    if pauses_s:
        yield CheckResult("warning", "Kafka's quota", describe_throttling(f"this command for {sum(pauses_s):.1f} s"))


def _check_kafka_certificates(settings: KafkaSettings) -> Iterator[CheckResult]:
    if settings.security_protocol.endswith("SSL"):
        files = (settings.tls_ca_file, settings.tls_certificate_file, settings.tls_key_file)
        yield from check_server_certificates("Kafka", list_brokers(settings), build_context(*files), settings.proxy)
    endpoint = settings.token_source
    if isinstance(endpoint, TokenEndpoint) and endpoint.has_tls:
        yield from check_server_certificates(
            "token endpoint", [endpoint.address], endpoint.build_context(), endpoint.proxy
        )


def _check_topics(
    settings: KafkaSettings, client: LightClient, genesis: Genesis, rounds: int | None
) -> Iterator[CheckResult]:
    """Yield whether the chain's two topics have sound settings and enough copies, and whether the log still grows."""
    log_topic, updates_topic = get_topic_names(genesis)
    newest_configuration = client.get_configuration(get_configured_at(client.reconfigurations) + 1)
    window_s = compute_updates_window_s(newest_configuration.params.sync)

    # The log needs exactly one partition and unlimited retention. The updates need a retention of ``window_s``.
    for name, partitions, retention_s in ((log_topic, 1, None), (updates_topic, None, window_s)):
        check = f"topic {settings.get_topic(name)}"
        try:
            if not check_topic(settings, name, partitions, retention_s):
                yield CheckResult("warning", check, "does not exist yet; the first validator that starts creates it.")
                continue

            risks = [CheckResult("warning", check, risk) for risk in list_risks(settings, name, retention_s)]
            yield from risks or [CheckResult("ok", check, "settings are correct")]

            copies_result = check_copies(settings.get_topic(name), describe_replication(settings, name))
            yield copies_result
            if name == log_topic and copies_result.level != "problem":
                records = read_newest(settings, log_topic, NEWEST_RECORDS)
                yield check_progress(client, records, time.time(), rounds)
        except FlobcError as error:
            yield CheckResult("problem", check, str(error))


def check_socket_buffers(buffers: Mapping[str, int]) -> Iterator[CheckResult]:
    """Yield whether a broker's socket buffers limit nodes that are far away. Yield nothing if they are unknown."""
    small_buffers = {name: size for name, size in buffers.items() if 0 < size < MIN_BUFFER_BYTES}
    if small_buffers:
        # One buffer per round trip of 0.1 s gives size / 0.1 bytes per second, which is size / 1e5 MB/s.
        megabytes_per_s = min(small_buffers.values()) / 1e5
        yield CheckResult(
            "warning",
            "Kafka's socket buffers",
            f"they limit a connection with a round trip of 100 ms to about {megabytes_per_s:.1f} MB/s; set "
            f"{' and '.join(small_buffers)} to -1 in each broker's properties, and restart the brokers one by one.",
        )
    elif buffers:
        yield CheckResult("ok", "Kafka's socket buffers", "large enough for nodes that are far away")


def check_copies(name: str, replication: Replication) -> CheckResult:
    """Return whether a topic can be written, and whether it would survive the loss of a broker."""
    check = f"copies of {name}"
    copies = replication.copies
    min_in_sync = min(replication.min_in_sync or 1, copies)
    leaderless_partitions = [number for number, count in sorted(replication.in_sync.items()) if not count]
    in_sync = min(replication.in_sync.values(), default=0)

    if leaderless_partitions:
        numbers = ", ".join(map(str, leaderless_partitions))
        return CheckResult("problem", check, f"no broker leads the partitions {numbers}; start the missing brokers.")
    if in_sync < min_in_sync:
        message = f"only {in_sync} of {copies} are in sync, but a write needs {min_in_sync}; start the missing brokers."
        return CheckResult("problem", check, message)
    if in_sync < copies:
        return CheckResult("warning", check, f"only {in_sync} of {copies} are in sync; start the missing brokers.")

    if copies < min(COPIES, replication.brokers):
        message = (
            f"{copies}, although Kafka has {replication.brokers} brokers, so fewer failures lose the topic; add copies."
        )
        return CheckResult("warning", check, message, "kafka-reassign-partitions.sh --help")
    if replication.min_in_sync is None:
        return CheckResult("ok", check, f"{copies}, all in sync")
    if min_in_sync < get_wanted_in_sync(copies):
        message = f"{copies}, but a record counts when only one has it, so the loss of that broker can lose it."
        alter = f"--alter --entity-type topics --entity-name {name} --add-config min.insync.replicas=2"
        return CheckResult("warning", check, message, f"kafka-configs.sh --bootstrap-server ADDRESS {alter}")

    if copies == 1:
        return CheckResult("ok", check, "1, on the only broker; if its disk is lost, so is the topic")
    return CheckResult("ok", check, f"{copies}, all in sync; a write needs {min_in_sync}")
