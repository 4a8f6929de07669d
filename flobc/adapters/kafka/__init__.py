"""Topics in Apache Kafka. Every replica acknowledges each record, and readers never skip a record silently."""

from flobc.adapters.kafka.admin import (
    Replication,
    check_topic,
    delete_topic,
    describe_replication,
    ensure_topic,
    get_version,
    list_brokers,
    list_risks,
    list_volumes,
    read_socket_buffers,
)
from flobc.adapters.kafka.connection import KafkaSettings
from flobc.adapters.kafka.patches import TASK_LOGGER
from flobc.adapters.kafka.token_endpoint import TokenEndpoint
from flobc.adapters.kafka.topic import KafkaTopic, read_newest
from flobc.adapters.kafka.topic_settings import COPIES, get_wanted_in_sync

__all__ = [
    "COPIES",
    "TASK_LOGGER",
    "KafkaSettings",
    "KafkaTopic",
    "Replication",
    "TokenEndpoint",
    "check_topic",
    "delete_topic",
    "describe_replication",
    "ensure_topic",
    "get_version",
    "get_wanted_in_sync",
    "list_brokers",
    "list_risks",
    "list_volumes",
    "read_newest",
    "read_socket_buffers",
]
