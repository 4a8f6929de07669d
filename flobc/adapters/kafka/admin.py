"""Create topics in Kafka, and check the settings of existing ones."""

import contextlib
import logging
import time
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial

from kafka import TopicPartition, errors  # type: ignore[import-untyped]
from kafka.admin import ConfigResource, KafkaAdminClient  # type: ignore[import-untyped]

from flobc.adapters.kafka.connection import KafkaSettings, open_client, to_ms, translating_errors
from flobc.adapters.kafka.topic_settings import (
    BROKERS_CHOICE,
    COPIES,
    Answer,
    NewTopic,
    Offer,
    Setting,
    list_settings,
    list_unmet,
    negotiate,
)
from flobc.errors import TransientError, UsageError
from flobc.ports.stores import Usage
from flobc.text.formatting import show_count

_MISSING_TOPIC_DELAY_S = 1.0
_SOCKET_BUFFERS = ("socket.send.buffer.bytes", "socket.receive.buffer.bytes")
_REFUSALS = (
    errors.PolicyViolationError,
    errors.InvalidConfigurationError,
    errors.InvalidPartitionsError,
    errors.InvalidRequestError,
    errors.InvalidTopicError,
)
_HIDDEN_BROKER_ERRORS = (errors.AuthorizationError, errors.IncompatibleBrokerVersion)
"""Managed services hide their brokers: they refuse a request about them, or do not offer it."""
_MAX_REASON_CHARACTERS = 200

logger = logging.getLogger(__name__)


def ensure_topic(
    settings: KafkaSettings, name: str, partitions: int, retention_s: float | None, *, is_exact: bool = True
) -> None:
    """Create a topic. If it exists already, check its settings. Several services may do this at once.

    Args:
        settings: How to connect, and the prefix of the topic's name.
        name: The topic's name. Like all names in this module, it lacks the prefix.
        partitions: The number of partitions to ask for.
        retention_s: How long Kafka must keep records at least, or None for forever.
        is_exact: Whether any other number of partitions is an error.

    Raises:
        UsageError: If needed settings are wrong or refused (it names them all), or if the topic exists only under
            another prefix.
        TransientError: If Kafka does not answer, or the topic is missing and this user may not create it.
    """
    topic = settings.get_topic(name)
    with _open_admin(settings, f"create or check the topic {topic}") as admin:
        if not _exists(admin, settings, name):
            # The acceptable numbers of partitions, the best one first.
            partition_counts = (partitions,) if is_exact else (partitions, BROKERS_CHOICE, 1)
            # Another service may create the topic first. Then it is checked below.
            with contextlib.suppress(errors.TopicAlreadyExistsError), _explaining_missing_right(settings, topic):
                _create(admin, settings, topic, partition_counts, retention_s)
        admin.wait_for_topics([topic], timeout_ms=to_ms(settings.request_timeout_s))

        _check_settings(admin, settings, name, partitions if is_exact else None, retention_s)
        for risk in _list_risks(admin, settings, name, retention_s):
            logger.warning("The topic %s %s", topic, risk)


def _create(
    admin: KafkaAdminClient,
    settings: KafkaSettings,
    topic: str,
    partition_counts: tuple[int, ...],
    retention_s: float | None,
) -> None:
    """Create a topic with the best settings that the broker's policy allows.

    The topic gets ``COPIES`` copies, or one on each broker if there are fewer. ``partition_counts`` are the
    acceptable numbers of partitions, the best one first.

    Raises:
        UsageError: If the broker refuses the topic, or a setting that the chain needs.
    """
    try_out = partial(_request_topic, admin, settings, topic, is_trial=True)

    # Counting the brokers is not enough: a topic that is created while some are down would keep too few copies forever.
    # So first try a request with the cluster's default number of copies. It fails until that many brokers have
    # registered, and its answer then gives that number.
    default_copies = try_out(NewTopic(partition_counts[0], BROKERS_CHOICE)).copies
    copies = min(COPIES, max(default_copies, len(admin.describe_cluster()["brokers"])))

    offer = negotiate(try_out, partition_counts, copies, list_settings(retention_s))
    missing_settings = offer.list_missing()
    if missing_settings:
        raise UsageError(
            f"Kafka at {settings.address} refuses settings that the topic {topic} needs: "
            f"{_describe_refused(offer, missing_settings)}; ask its operator to allow them, or to create the topic "
            "with them."
        )

    refusal = offer.answer.refusal
    if not refusal:
        refusal = _request_topic(admin, settings, topic, offer.request, is_trial=False).refusal
    if refusal:
        raise UsageError(
            f"Kafka at {settings.address} refuses to create the topic {topic} with "
            f"{show_count(offer.request.partitions, 'partition')} ({refusal}); correct FLOBC_KAFKA_TOPIC_PREFIX if the "
            "name is the cause, or ask its operator to create the topic."
        )

    if offer.refused:
        logger.info("The topic %s has Kafka's defaults instead of %s.", topic, _describe_refused(offer, offer.refused))


def _request_topic(
    admin: KafkaAdminClient, settings: KafkaSettings, topic: str, request: NewTopic, *, is_trial: bool
) -> Answer:
    """Ask Kafka to create a topic, or with ``is_trial`` only whether it would.

    If Kafka objects to the topic's name, partitions or settings, the answer holds its reason. Any other failure raises
    the library's error.
    """
    topic_spec = {
        "num_partitions": request.partitions,
        "replication_factor": request.copies,
        "configs": request.configs,
    }
    timeout_ms = to_ms(settings.request_timeout_s)
    (answer,) = admin.create_topics({topic: topic_spec}, timeout_ms, validate_only=is_trial, raise_errors=False)[
        "topics"
    ]

    error_class = errors.for_code(answer["error_code"])
    if error_class is errors.NoError:
        configs = {name: str(config["value"]) for name, config in answer.get("configs", {}).items()}
        # The answer may lack the number of copies, and the request may have asked for the default with -1.
        copies = max(answer.get("replication_factor", 1), request.copies, 1)
        return Answer(refusal=None, copies=copies, configs=configs)

    reason = " ".join((answer.get("error_message") or error_class.message).split())[:_MAX_REASON_CHARACTERS].rstrip(".")
    if error_class not in _REFUSALS:
        raise error_class(reason)
    return Answer(refusal=reason)


def _describe_refused(offer: Offer, settings: Iterable[Setting]) -> str:
    return ", ".join(f"{setting.name}={setting.values[0]} ({offer.refused[setting]})" for setting in settings)


def list_brokers(settings: KafkaSettings) -> list[str]:
    """Return the ``host:port`` that each broker advertises to this client.

    Raises:
        TransientError: If Kafka does not answer.
        UsageError: If it refuses this user.
    """
    with _open_admin(settings, "list the brokers") as admin:
        return [f"{broker['host']}:{broker['port']}" for broker in admin.describe_cluster()["brokers"]]


@dataclass(frozen=True)
class Replication:
    """How well a topic survives the loss of a broker.

    Attributes:
        brokers: The number of the cluster's brokers. From Kafka 4 on, this includes those that are away.
        copies: The smallest number of copies of a partition.
        min_in_sync: How many copies must have a record before it is acknowledged; None if Kafka does not tell.
        in_sync: For each partition, how many copies have all records, or 0 if the partition has no leader.
    """

    brokers: int
    copies: int
    min_in_sync: int | None
    in_sync: Mapping[int, int]


def describe_replication(settings: KafkaSettings, name: str) -> Replication:
    """Return the copies of an existing topic.

    Raises:
        TransientError: If Kafka does not answer, or a broker does not know the topic yet.
        UsageError: If Kafka refuses this user.
    """
    topic = settings.get_topic(name)
    with _open_admin(settings, f"describe the topic {topic}") as admin:
        partitions = admin.describe_topics([topic])[0]["partitions"]
        if not partitions:
            raise TransientError(
                f"Kafka at {settings.address} tells no settings of {topic}, because a broker does not know the topic "
                "yet; trying again.",
                _MISSING_TOPIC_DELAY_S,
            )

        in_sync = {}
        for partition in partitions:
            has_leader = partition["leader_id"] >= 0
            in_sync[partition["partition_index"]] = len(partition["isr_nodes"]) if has_leader else 0

        min_in_sync = _read_configs(admin, topic).get("min.insync.replicas")
        return Replication(
            brokers=len(admin.describe_cluster()["brokers"]),
            copies=min(len(partition["replica_nodes"]) for partition in partitions),
            min_in_sync=None if min_in_sync is None else int(min_in_sync),
            in_sync=in_sync,
        )


def read_socket_buffers(settings: KafkaSettings) -> dict[str, int]:
    """Return the socket buffers of a broker by setting, in bytes; -1 lets the system adapt one to the link.

    The result is empty if this user may not read a broker's settings.

    Raises:
        TransientError: If Kafka does not answer.
    """
    with _open_admin(settings, "ask for the socket buffers") as admin, contextlib.suppress(*_HIDDEN_BROKER_ERRORS):
        broker = str(admin.describe_cluster()["brokers"][0]["broker_id"])
        configs = admin.describe_configs([ConfigResource("broker", broker)], config_filter="all")["broker"][broker]
        return {name: int(configs[name]["value"]) for name in _SOCKET_BUFFERS if name in configs}
    return {}


def check_topic(settings: KafkaSettings, name: str, partitions: int | None, retention_s: float | None) -> bool:
    """Return whether a topic exists. If it does, check it as ``ensure_topic`` does.

    Args:
        settings: How to connect, and the prefix of the topic's name.
        name: The topic's name without the prefix.
        partitions: The number of partitions that it must have, or None for any.
        retention_s: How long Kafka must keep records at least, or None for forever.

    Raises:
        UsageError: If a setting or the prefix is wrong.
        TransientError: If Kafka does not answer.
    """
    with _open_admin(settings, f"check the topic {settings.get_topic(name)}") as admin:
        exists = _exists(admin, settings, name)
        if exists:
            _check_settings(admin, settings, name, partitions, retention_s)
        return exists


def list_risks(settings: KafkaSettings, name: str, retention_s: float | None) -> list[str]:
    """Return what could go wrong with a usable topic.

    Args:
        settings: How to connect, and the prefix of the topic's name.
        name: The topic's name without the prefix.
        retention_s: How long Kafka must keep records at least, or None for forever.

    Returns:
        Sentences without their subject, to follow "The topic NAME".

    Raises:
        TransientError: If Kafka does not answer.
    """
    with _open_admin(settings, f"check the topic {settings.get_topic(name)}") as admin:
        return list(_list_risks(admin, settings, name, retention_s))


def delete_topic(settings: KafkaSettings, name: str) -> None:
    """Delete a topic and its records.

    Raises:
        TransientError: If Kafka does not answer.
        UsageError: If this user may not delete it.
    """
    topic = settings.get_topic(name)
    with _open_admin(settings, f"delete {topic}") as admin:
        admin.delete_topics([topic])


def delete_records(settings: KafkaSettings, name: str, positions: Mapping[int, int]) -> None:
    """Delete a topic's records before these offsets, by partition.

    Raises:
        TransientError: If Kafka does not answer.
        UsageError: If this user may not delete them.
    """
    topic = settings.get_topic(name)
    with _open_admin(settings, f"delete old records of {topic}") as admin:
        admin.delete_records({TopicPartition(topic, number): offset for number, offset in positions.items()})


def get_version(settings: KafkaSettings) -> str:
    """Return Kafka's version, or an older version that supports the same requests.

    Raises:
        TransientError: If no broker answers.
    """
    with _open_admin(settings, "ask for the version") as admin:
        brokers = admin.describe_cluster()["brokers"]
        for broker in brokers:
            with contextlib.suppress(errors.KafkaError):  # a broker that has just died is still listed for some seconds
                return ".".join(map(str, admin.get_broker_version_data(broker["broker_id"]).broker_version))
        raise TransientError(f"No Kafka broker at {settings.address} tells its version.", _MISSING_TOPIC_DELAY_S)


def list_volumes(settings: KafkaSettings) -> list[Usage]:
    """Return the usage of each volume on which a broker keeps its topics.

    The list is empty unless this user may describe the cluster.

    Raises:
        TransientError: If Kafka does not answer.
    """
    volumes = []
    with _open_admin(settings, "ask for free space") as admin, contextlib.suppress(*_HIDDEN_BROKER_ERRORS):
        for broker in admin.describe_log_dirs([]):  # no topics, because only the volumes are of interest
            for directory in broker["log_dirs"]:
                name = f"kafka-{broker['broker']}"
                if len(broker["log_dirs"]) > 1:
                    name += f":{directory['log_dir']}"

                total_bytes = directory["total_bytes"]
                free_bytes = directory["usable_bytes"]
                if total_bytes > 0:  # -1 for a failed directory, and from brokers before version 3.3
                    volumes.append(Usage(name, total_bytes - free_bytes, total_bytes))
    return volumes


@contextlib.contextmanager
def _open_admin(settings: KafkaSettings, what: str) -> Iterator[KafkaAdminClient]:
    with contextlib.closing(open_client(KafkaAdminClient, settings)) as admin, translating_errors(settings, what):
        yield admin


def _exists(admin: KafkaAdminClient, settings: KafkaSettings, name: str) -> bool:
    """Return whether a topic exists, and refuse one that exists only under another prefix."""
    topics = admin.list_topics()
    if settings.get_topic(name) not in topics:
        refuse_other_prefix(settings, name, topics)
    return _count_partitions(admin, settings.get_topic(name)) > 0


def refuse_other_prefix(settings: KafkaSettings, name: str, topics: Iterable[str]) -> None:
    """Check that a missing topic is not among ``topics`` under another prefix.

    Raises:
        UsageError: If it is. A name contains the id of its chain or federation, so the other nodes use that topic.
    """
    other_prefixes = _list_other_prefixes(settings, name, topics)
    if other_prefixes:
        raise UsageError(
            f"Kafka at {settings.address} has the topic {other_prefixes[0]}{name}, but not "
            f"{settings.get_topic(name)}, so this node would be alone; set "
            f"FLOBC_KAFKA_TOPIC_PREFIX={other_prefixes[0]!r} like the other nodes."
        )


def _list_other_prefixes(settings: KafkaSettings, name: str, topics: Iterable[str]) -> list[str]:
    return sorted({topic.removesuffix(name) for topic in topics if topic.endswith(name)} - {settings.topic_prefix})


def _check_settings(
    admin: KafkaAdminClient, settings: KafkaSettings, name: str, partitions: int | None, retention_s: float | None
) -> None:
    """Check an existing topic's number of partitions, unless ``partitions`` is None, and its required settings."""
    topic = settings.get_topic(name)
    actual_partitions = _count_partitions(admin, topic)
    if actual_partitions == 0:
        # Each request may go to another broker, and brokers learn of a new topic at different times.
        raise TransientError(
            f"A Kafka broker at {settings.address} does not know {topic} yet; trying again.", _MISSING_TOPIC_DELAY_S
        )
    if partitions not in (None, actual_partitions):
        raise UsageError(
            f"The topic {topic} has {actual_partitions} partitions, expected {partitions}. This number decides which "
            "partition a record belongs to. Create the topic again with the expected number."
        )

    configs = _read_configs(admin, topic)
    wrong_settings = [setting for setting in list_unmet(list_settings(retention_s), configs) if setting.is_required]
    if wrong_settings:
        differences = ", and ".join(
            f"{each.name}={configs[each.name]}, expected {each.describe_expected()}" for each in wrong_settings
        )
        raise UsageError(
            f"The topic {topic} has {differences}; fix it with {_describe_fix(settings, topic, wrong_settings)}"
        )


def _list_risks(
    admin: KafkaAdminClient, settings: KafkaSettings, name: str, retention_s: float | None
) -> Iterator[str]:
    """Yield warnings about a topic that is usable, each as a sentence that follows "The topic NAME"."""
    topic = settings.get_topic(name)
    for other_prefix in _list_other_prefixes(settings, name, admin.list_topics()):
        yield (
            f"also exists as {other_prefix}{name}, which no node here reads; give all nodes one "
            "FLOBC_KAFKA_TOPIC_PREFIX."
        )

    configs = _read_configs(admin, topic)
    if not configs:
        yield "may delete records too early, because its settings cannot be checked; allow this user DescribeConfigs."
    for setting in list_unmet(list_settings(retention_s), configs):
        if setting.risk:
            fix = _describe_fix(settings, topic, [setting])
            yield f"has {setting.name}={configs[setting.name]}, so {setting.risk}; fix it with {fix}"


def _describe_fix(settings: KafkaSettings, topic: str, wrong: Iterable[Setting]) -> str:
    return (
        f"kafka-configs.sh --bootstrap-server {settings.address} --alter --entity-type topics --entity-name {topic} "
        f"--add-config {','.join(f'{setting.name}={setting.values[0]}' for setting in wrong)}"
    )


@contextlib.contextmanager
def _explaining_missing_right(settings: KafkaSettings, topic: str) -> Iterator[None]:
    """Context manager: if this user may not create the topic, raise an error that says which service creates it."""
    try:
        yield
    except errors.AuthorizationError as error:
        raise TransientError(
            f"Kafka at {settings.address} has no topic {topic} yet, and this user may not create it. The first "
            "validator creates it when it starts, or else Kafka's operator must; trying again.",
            _MISSING_TOPIC_DELAY_S,
        ) from error


def _count_partitions(admin: KafkaAdminClient, topic: str) -> int:
    """Return the topic's number of partitions, or 0 if it does not exist. Denied access raises the library's error."""
    description = admin.describe_topics([topic])[0]
    if description["error_code"] == errors.TopicAuthorizationFailedError.errno:
        raise errors.TopicAuthorizationFailedError(topic)
    return len(description["partitions"]) if description["error_code"] == 0 else 0


def _read_configs(admin: KafkaAdminClient, topic: str) -> dict[str, str]:
    """Return all settings of a topic, or an empty dict if this user may not read them.

    The library drops the broker's error, so an empty answer may also mean that the broker does not know a new topic
    yet. To rule this out, an empty answer is requested again after a pause.
    """
    for pause_s in (0, _MISSING_TOPIC_DELAY_S):
        time.sleep(pause_s)
        configs = admin.describe_configs([ConfigResource("topic", topic)], config_filter="all")["topic"][topic]
        if configs:
            return {name: str(config["value"]) for name, config in configs.items() if config["value"] is not None}
    return {}
