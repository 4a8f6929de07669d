"""Create topics in Kafka, and check the settings of existing ones."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from kafka import TopicPartition  # type: ignore[import-untyped]
from kafka.admin import ConfigResource, KafkaAdminClient  # type: ignore[import-untyped]
from kafka.errors import (  # type: ignore[import-untyped]
    AuthorizationError,
    KafkaError,
    TopicAlreadyExistsError,
    TopicAuthorizationFailedError,
)

from flobc.adapters.kafka.connection import (
    MAX_RECORD_BYTES,
    RECORD_OVERHEAD_BYTES,
    KafkaSettings,
    in_our_words,
    open_client,
    to_ms,
)
from flobc.errors import TransientError, UsageError
from flobc.ports.stores import Usage

_MISSING_TOPIC_DELAY_S = 1.0
COPIES = 3
"""With three copies, of which two must have each record, a topic loses nothing and stays writable if a broker fails."""
_SOCKET_BUFFERS = ("socket.send.buffer.bytes", "socket.receive.buffer.bytes")
SEGMENT_BYTES = 16 * 1024 * 1024
"""Size of a segment of the log topic. So much more than the kept records may be on the broker's disk."""


@dataclass(frozen=True)
class _Requirement:
    """A required setting of a topic. With ``is_minimum``, a larger number is accepted too."""

    name: str
    wanted: str
    is_minimum: bool = False

    def is_met_by(self, actual: str) -> bool:
        if actual == self.wanted or not self.is_minimum:
            return actual == self.wanted
        if actual == "-1":
            return True  # -1 means "no limit"
        return self.wanted != "-1" and int(actual) >= int(self.wanted)


def ensure_topic(settings: KafkaSettings, name: str, partitions: int, retention_s: float | None) -> None:
    """Create a topic. If it exists already, check its settings.

    Kafka must keep records for at least ``retention_s``, or for ever if it is None.

    **Raises** UsageError if a setting is wrong. The message contains the found value, the required value, and the
    command that fixes the setting. **Raises** TransientError if Kafka does not answer.
    """
    requirements = _build_requirements(retention_s)
    with _asking(settings, f"create or check the topic {name}") as admin:
        if _count_partitions(admin, name) == 0:
            configs = {requirement.name: requirement.wanted for requirement in requirements}
            # Kafka deletes only whole segments. By default, it starts a new one after a week or a gigabyte.
            if retention_s is None:
                configs["segment.bytes"] = str(SEGMENT_BYTES)
                # Validators flush their seals. If a power failure took the log's newest records, the chain could not
                # continue, so a broker without replicas must flush them too.
                configs["flush.messages"] = "1"
            else:
                configs["segment.ms"] = configs["retention.ms"]
            # another service may create the topic first; then it is checked below
            with contextlib.suppress(TopicAlreadyExistsError), _waiting_for_the_maker(settings, name):
                _create(admin, settings, name, partitions, configs)
        admin.wait_for_topics([name], timeout_ms=to_ms(settings.request_timeout_s))
        _check(admin, settings, name, partitions, requirements)


def _create(
    admin: KafkaAdminClient, settings: KafkaSettings, name: str, partitions: int, configs: Mapping[str, str]
) -> None:
    """Create a topic with ``COPIES`` copies, or with one on each broker if there are fewer."""
    timeout_ms = to_ms(settings.request_timeout_s)
    # A topic that is created while brokers are away would keep too few copies for ever. So the cluster's own default
    # counts too: this trial fails until enough brokers have registered, and then tells the default.
    trial = {"num_partitions": partitions, "replication_factor": -1, "configs": dict(configs)}
    (answer,) = admin.create_topics({name: trial}, timeout_ms=timeout_ms, validate_only=True)["topics"]
    copies = min(COPIES, max(answer.get("replication_factor", 1), len(admin.describe_cluster()["brokers"])))
    in_sync = {"min.insync.replicas": str(get_wanted_in_sync(copies))}
    admin.create_topics(
        {name: {"num_partitions": partitions, "replication_factor": copies, "configs": {**configs, **in_sync}}},
        timeout_ms=timeout_ms,
    )


def list_brokers(settings: KafkaSettings) -> list[str]:
    """Return the ``host:port`` that each broker advertises to this client. **Raises** TransientError, UsageError."""
    with _asking(settings, "list the brokers") as admin:
        return [f"{broker['host']}:{broker['port']}" for broker in admin.describe_cluster()["brokers"]]


def get_wanted_in_sync(copies: int) -> int:
    """Return how many copies must have a record before it counts: two, unless one broker's loss would stop writes."""
    return 2 if copies >= COPIES else 1


@dataclass(frozen=True)
class Replication:
    """How well a topic survives the loss of a broker.

    Attributes:
        brokers: The number of the cluster's brokers. From Kafka 4 on, this includes those that are away.
        copies: The smallest number of copies of a partition.
        min_in_sync: How many copies must have a record before it is acknowledged.
        in_sync: For each partition, how many copies have all records, or 0 if the partition has no leader.
    """

    brokers: int
    copies: int
    min_in_sync: int
    in_sync: Mapping[int, int]


def describe_replication(settings: KafkaSettings, name: str) -> Replication:
    """Return the copies of an existing topic. **Raises** TransientError, UsageError."""
    with _asking(settings, f"describe the topic {name}") as admin:
        partitions = admin.describe_topics([name])[0]["partitions"]
        configs = _read_configs(admin, settings, name)
        return Replication(
            len(admin.describe_cluster()["brokers"]),
            min((len(item["replica_nodes"]) for item in partitions), default=0),
            int(configs["min.insync.replicas"]),
            {item["partition_index"]: len(item["isr_nodes"]) if item["leader_id"] >= 0 else 0 for item in partitions},
        )


def read_socket_buffers(settings: KafkaSettings) -> dict[str, int]:
    """Return the socket buffers of a broker by setting, in bytes; -1 lets the system adapt one to the link.

    The result is empty if this user may not read a broker's settings. **Raises** TransientError.
    """
    with _asking(settings, "ask for the socket buffers") as admin, contextlib.suppress(AuthorizationError):
        broker = str(admin.describe_cluster()["brokers"][0]["broker_id"])
        configs = admin.describe_configs([ConfigResource("broker", broker)], config_filter="all")["broker"][broker]
        return {name: int(configs[name]["value"]) for name in _SOCKET_BUFFERS if name in configs}
    return {}


def check_topic(settings: KafkaSettings, name: str, partitions: int, retention_s: float | None) -> bool:
    """Return whether a topic exists. If it does, check its settings as ``ensure_topic`` does.

    **Raises** UsageError if a setting is wrong, TransientError if Kafka does not answer.
    """
    with _asking(settings, f"check the topic {name}") as admin:
        is_there = _count_partitions(admin, name) > 0
        if is_there:
            _check(admin, settings, name, partitions, _build_requirements(retention_s))
        return is_there


def delete_topic(settings: KafkaSettings, name: str) -> None:
    """Delete a topic and its records. **Raises** TransientError, UsageError."""
    with _asking(settings, f"delete {name}") as admin:
        admin.delete_topics([name])


def delete_records(settings: KafkaSettings, name: str, positions: Mapping[int, int]) -> None:
    """Delete a topic's records before these offsets, by partition. **Raises** TransientError, UsageError."""
    with _asking(settings, f"delete old records of {name}") as admin:
        admin.delete_records({TopicPartition(name, number): offset for number, offset in positions.items()})


def get_version(settings: KafkaSettings) -> str:
    """Return Kafka's version, or an older version that supports the same requests. **Raises** TransientError."""
    with _asking(settings, "ask for the version") as admin:
        brokers = admin.describe_cluster()["brokers"]
        for broker in brokers:
            with contextlib.suppress(KafkaError):  # a broker that has just died is still listed for some seconds
                return ".".join(map(str, admin.get_broker_version_data(broker["broker_id"]).broker_version))
        raise TransientError(f"No broker of Kafka at {settings.address} tells its version.", _MISSING_TOPIC_DELAY_S)


def list_volumes(settings: KafkaSettings) -> list[Usage]:
    """Return the usage of each volume on which a broker keeps its topics, or an empty list if Kafka does not tell.

    Kafka tells only users that may describe the cluster. **Raises** TransientError.
    """
    with _asking(settings, "ask for free space") as admin:
        volumes = []
        for broker in admin.describe_log_dirs([]):  # no topics, because only the volumes are of interest
            for directory in broker["log_dirs"]:
                several = len(broker["log_dirs"]) > 1
                name = f"kafka-{broker['broker']}" + (f":{directory['log_dir']}" if several else "")
                total_bytes = directory["total_bytes"]
                free_bytes = directory["usable_bytes"]
                if total_bytes > 0:  # -1 for a failed directory, and from brokers before version 3.3
                    volumes.append(Usage(name, total_bytes - free_bytes, total_bytes))
        return volumes


@contextlib.contextmanager
def _asking(settings: KafkaSettings, what: str) -> Iterator[KafkaAdminClient]:
    with contextlib.closing(open_client(KafkaAdminClient, settings)) as admin, in_our_words(settings, what):
        yield admin


def _build_requirements(retention_s: float | None) -> list[_Requirement]:
    return [
        _Requirement("cleanup.policy", "delete"),
        _Requirement("retention.ms", str(-1 if retention_s is None else to_ms(retention_s)), is_minimum=True),
        _Requirement("retention.bytes", "-1", is_minimum=True),
        _Requirement("max.message.bytes", str(MAX_RECORD_BYTES + RECORD_OVERHEAD_BYTES), is_minimum=True),
        # With this setting Kafka itself decompresses records. Otherwise a small malicious batch could fill every
        # reader's memory, and a compression that our library does not support would stop all readers permanently.
        _Requirement("compression.type", "uncompressed"),
        # With the writers' timestamps, the broker would reject records of a node whose clock is an hour ahead. If a
        # node's clock is behind by more than the retention, the broker would delete its records at once.
        _Requirement("message.timestamp.type", "LogAppendTime"),
    ]


def _check(
    admin: KafkaAdminClient, settings: KafkaSettings, name: str, partitions: int, requirements: list[_Requirement]
) -> None:
    actual = _count_partitions(admin, name)
    if actual == 0:  # each request may go to another broker, and they learn of a new topic at different times
        raise TransientError(
            f"A broker of Kafka at {settings.address} does not know {name} yet; trying again.", _MISSING_TOPIC_DELAY_S
        )
    if actual != partitions:
        raise UsageError(
            f"The topic {name} has {actual} partitions, expected {partitions}. This number decides which partition a "
            "record belongs to. Use the existing number, or create the topic again."
        )
    _check_requirements(admin, settings, name, requirements)


@contextlib.contextmanager
def _waiting_for_the_maker(settings: KafkaSettings, name: str) -> Iterator[None]:
    """Context manager: if this user may not create the topic, raise an error that says which service creates it."""
    try:
        yield
    except AuthorizationError as error:
        raise TransientError(
            f"Kafka at {settings.address} has no topic {name} yet, and this user may not create it. The first "
            "validator creates it when it starts; trying again.",
            _MISSING_TOPIC_DELAY_S,
        ) from error


def _count_partitions(admin: KafkaAdminClient, name: str) -> int:
    """Return the topic's number of partitions, 0 if it does not exist. **Raises** an error if access is denied."""
    description = admin.describe_topics([name])[0]
    if description["error_code"] == TopicAuthorizationFailedError.errno:
        raise TopicAuthorizationFailedError(name)
    return len(description["partitions"]) if description["error_code"] == 0 else 0


def _read_configs(admin: KafkaAdminClient, settings: KafkaSettings, name: str) -> dict[str, str]:
    """Return all settings of a topic. **Raises** TransientError if the broker that answers tells none."""
    configs = admin.describe_configs([ConfigResource("topic", name)], config_filter="all")["topic"][name]
    if not configs:  # the library drops the broker's error
        raise TransientError(
            f"Kafka at {settings.address} tells no settings of {name}: a broker does not know the topic yet, or this "
            "user lacks the right DescribeConfigs; trying again.",
            _MISSING_TOPIC_DELAY_S,
        )
    return {setting: str(config["value"]) for setting, config in configs.items()}


def _check_requirements(
    admin: KafkaAdminClient, settings: KafkaSettings, name: str, requirements: list[_Requirement]
) -> None:
    configs = _read_configs(admin, settings, name)
    for requirement in requirements:
        value = configs[requirement.name]
        if not requirement.is_met_by(value):
            minimum = "at least " if requirement.is_minimum and requirement.wanted != "-1" else ""
            raise UsageError(
                f"The topic {name} has {requirement.name}={value}, expected {minimum}{requirement.wanted}; fix it with "
                f"kafka-configs.sh --bootstrap-server {settings.address} --alter --entity-type topics "
                f"--entity-name {name} --add-config {requirement.name}={requirement.wanted}"
            )
