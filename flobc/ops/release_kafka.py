"""Connects to the Kafka that a Helm release brings, from outside its cluster."""

from collections.abc import Iterator
from contextlib import contextmanager

from flobc.adapters.kafka import KafkaSettings
from flobc.adapters.kubernetes.release import KAFKA_PORT, Release
from flobc.ops.release_secrets import read_kafka_password
from flobc.ports.http_proxy import HttpProxy


@contextmanager
def reaching_kafka(release: Release, client_id: str) -> Iterator[KafkaSettings | None]:
    """Context manager: yield the settings for a client, or None if the release has no Kafka.

    Raises:
        FlobcError: If the cluster refuses or fails.
    """
    brokers = [f"{pod.name}:{KAFKA_PORT}" for pod in release.list_pods() if pod.role == "kafka"]
    if not brokers:
        yield None
        return

    prefixes = [workload.environment.get("FLOBC_KAFKA_TOPIC_PREFIX", "") for workload in release.list_workloads()]
    prefix = max(prefixes, default="")  # workloads that do not use Kafka have none
    with release.forward_kafka() as proxy:
        settings = KafkaSettings(",".join(brokers), client_id, proxy=HttpProxy(proxy.address), topic_prefix=prefix)
        yield settings.with_bundled_login(read_kafka_password(release))
