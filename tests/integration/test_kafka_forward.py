"""The load test reads a release's own Kafka through port forwarding, although its broker's name does not resolve."""

from pathlib import Path

import pytest

from flobc.adapters.kafka import KafkaSettings, KafkaTopic, ensure_topic
from flobc.adapters.kubernetes import connect
from flobc.adapters.kubernetes.release import KAFKA_PORT, Release
from flobc.ops.load_test.delivery_check import DeliveryCheck, DeliveryStatus
from flobc.ops.local.free_ports import find_free_port
from flobc.ops.release_kafka import reaching_kafka
from flobc.protocol.messages import UpdateChunk, encode_record
from tests.support.kube_api import NAMESPACE, RELEASE, serving_api
from tests.support.slow_link import kafka_behind
from tests.support.waiting import PATIENCE_S
from tests.unit.ops.load_test.test_delivery_check import build_chain, build_decision_log

pytestmark = [pytest.mark.integration, pytest.mark.soak]

POD = f"{RELEASE}-kafka-0"


def test_a_lost_update_is_found_through_the_kubernetes_api(tmp_path: Path) -> None:
    """ROUND-12: the chain decides one of two complete updates, and continues until the other one is too old."""
    chain = build_chain()
    headers = [chain.update(0), chain.update(2)]
    for _ in range(chain.genesis.params.sync.max_staleness + 1):
        chain.play_round(0, 1)

    port = find_free_port("127.0.0.1")
    advertised = f"{POD}.{RELEASE}-kafka.{NAMESPACE}.svc:{KAFKA_PORT}"
    with kafka_behind(tmp_path / "kafka", port, advertised) as direct, serving_api() as api:
        api.add_pod("kafka", 0)
        api.ports[POD, KAFKA_PORT] = ("127.0.0.1", port)
        cluster = connect(str(api.write_kubeconfig(tmp_path / "kubeconfig")))
        ensure_topic(KafkaSettings(direct), "updates", 2, None)

        with (
            reaching_kafka(Release(cluster, NAMESPACE, RELEASE), "load") as forwarded,
            KafkaTopic(KafkaSettings(direct), "updates") as writer,
        ):
            assert forwarded is not None
            with DeliveryCheck(KafkaTopic(forwarded, "updates"), lambda: 0, from_start=False) as delivery:
                for header in headers:
                    for record in (header, UpdateChunk(header.update_id, 0, (), bytes(900_000))):
                        writer.append(header.trainer, encode_record(record)).result(PATIENCE_S)
                delivery.catch_up(PATIENCE_S)
                statuses = delivery.count_statuses(build_decision_log(chain))

    assert statuses == {DeliveryStatus.DECIDED: 1, DeliveryStatus.LOST: 1}
