"""Topics in Apache Kafka. Every replica acknowledges each record, and readers never skip a record silently."""

from flobc.adapters.kafka.admin import check_topic, delete_topic, ensure_topic, get_version, list_volumes
from flobc.adapters.kafka.clients import KafkaSettings
from flobc.adapters.kafka.patches import TASK_LOGGER
from flobc.adapters.kafka.segment_reader import StoredTopic
from flobc.adapters.kafka.topic import KafkaTopic

__all__ = [
    "TASK_LOGGER",
    "KafkaSettings",
    "KafkaTopic",
    "StoredTopic",
    "check_topic",
    "delete_topic",
    "ensure_topic",
    "get_version",
    "list_volumes",
]
