"""Three brokers: topics get three copies, a broker may go, and the doctor says what is left."""

from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest
from kafka.admin import KafkaAdminClient
from kafka.errors import KafkaError

from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.kafka import KafkaSettings, KafkaTopic, describe_replication, ensure_topic
from flobc.chain.readers import open_chain
from flobc.chain.run_directory import load_genesis
from flobc.chain.verification import verify_chain
from flobc.errors import TransientError
from flobc.ops.doctor.kafka import check_copies, check_kafka
from flobc.ops.polling import wait_until
from flobc.ports.topics import get_topic_names
from flobc.runtime.event_loop import UPDATE_PARTITIONS
from tests.support.dialogue import build_genesis
from tests.support.freezing import frozen
from tests.support.kafka_cluster import KafkaCluster, running_cluster
from tests.support.system import whole_system
from tests.support.topics import keep_trying

pytestmark = [pytest.mark.slow, pytest.mark.turn(4)]
LIMIT_S = 90
UNCLEAN_ELECTION = 1


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KafkaCluster]:
    with running_cluster(tmp_path_factory.mktemp("brokers")) as running:
        with closing(KafkaAdminClient(bootstrap_servers=running.address.split(","))) as admin:
            wait_until(lambda: len(admin.describe_cluster()["brokers"]) == 3, "three brokers", LIMIT_S)
        yield running


def read_values(topic: KafkaTopic) -> list[bytes]:
    return [entry.value for entry in keep_trying(lambda: topic.read(1))]


def wait_for_doctor(settings: KafkaSettings, name: str, level: str, words: str) -> None:
    def is_reported() -> bool:
        with suppress(TransientError):
            result = check_copies(name, describe_replication(settings, name))
            return result.level == level and words in result.message
        return False

    wait_until(is_reported, f"the doctor to say '{words}'", LIMIT_S)


def test_the_log_has_three_copies_and_survives_the_loss_of_each_broker(cluster: KafkaCluster) -> None:
    genesis = build_genesis()
    name = get_topic_names(genesis).log
    settings = KafkaSettings(cluster.address)
    keep_trying(lambda: ensure_topic(settings, name, 1, None))
    wait_for_doctor(settings, name, "ok", "3, all in sync; a write needs 2")
    results = {result.check: result for result in check_kafka(cluster.address, genesis)}
    assert "1.0 MB/s" in results["Kafka's socket buffers"].message, "Kafka's default buffers are 100 KiB"
    topic = KafkaTopic(settings, name)
    try:
        for broker in (1, 2, 3):
            cluster.nodes[broker].stop(0)
            value = b"without broker %d" % broker
            keep_trying(lambda value=value: topic.append(b"key", value).result())
            wait_until(lambda value=value: value in read_values(topic), "the record", LIMIT_S)
            wait_for_doctor(settings, name, "warning", "only 2 of 3 are in sync")
            cluster.start(broker)
            wait_for_doctor(settings, name, "ok", "all in sync")
    finally:
        topic.close(1)


def test_a_record_is_not_acknowledged_before_it_has_its_copies(cluster: KafkaCluster) -> None:
    name = "all-copies"
    settings = KafkaSettings(cluster.address)
    keep_trying(lambda: ensure_topic(settings, name, 1, None))
    wait_for_doctor(settings, name, "ok", "all in sync")
    with closing(KafkaAdminClient(bootstrap_servers=cluster.address.split(","))) as admin:
        leader = admin.describe_topics([name])[0]["partitions"][0]["leader_id"]
    first, second = (node.pid for broker, node in enumerate(cluster.nodes) if broker not in (0, leader))
    with KafkaTopic(settings, name) as topic:
        keep_trying(lambda: topic.append(b"key", b"opens the connection").result())
        with frozen(first), frozen(second):
            sent = topic.append(b"key", b"only the leader has this")
            with pytest.raises(TimeoutError):
                sent.result(1)
        sent.result()


def test_the_chain_continues_after_an_unclean_election_has_lost_blocks(cluster: KafkaCluster, tmp_path: Path) -> None:
    """CHAIN-21, CHAIN-22, CHAIN-55: a broker that has missed three blocks becomes the leader, while services run."""
    settings = KafkaSettings(cluster.address)
    with whole_system(tmp_path / "system", ledgers=1, kafka=cluster.address) as system:
        names = get_topic_names(load_genesis(system.root))
        system.wait_for_height(2)
        wait_for_doctor(settings, names.log, "ok", "all in sync")
        services = system.list_processes()

        cluster.nodes[1].stop(LIMIT_S)
        system.wait_for_blocks(3)
        with closing(LedgerClient(system.plan.ledgers)) as ledger:
            certified = ledger.get_head()
        system.begin_rounds()
        for broker in (2, 3):
            cluster.nodes[broker].stop(LIMIT_S)

        cluster.start(1)
        partitions = {names.log: [0], names.updates: list(range(UPDATE_PARTITIONS))}
        wait_until(lambda: elect_uncleanly(cluster, partitions), "broker 1 to lead", LIMIT_S)
        cluster.start(2, 3)
        system.report_recovery("unclean election", system.wait_for_blocks(3))

        with closing(open_chain(system.root)) as reader:
            report = verify_chain(reader, full=True)
        assert report.height >= certified.height + 3
        assert report.log_lost[0] < certified.height <= report.log_lost[-1] + 1, "the log has lost no whole block"
        with closing(LedgerClient(system.plan.ledgers)) as ledger:
            assert ledger.get_block(certified.height).header == certified.header
        assert system.list_processes() == services


def elect_uncleanly(cluster: KafkaCluster, partitions: dict[str, list[int]]) -> bool:
    """Ask Kafka to make broker 1 the leader although it is not in sync, and return whether it leads all partitions."""
    address = cluster.address.split(",")[0]
    with suppress(KafkaError), closing(KafkaAdminClient(bootstrap_servers=address)) as admin:
        admin.elect_leaders(UNCLEAN_ELECTION, partitions)
        topics = admin.describe_topics(list(partitions))
        return {partition["leader_id"] for topic in topics for partition in topic["partitions"]} == {1}
    return False


def test_a_partition_without_a_leader_is_waited_for(cluster: KafkaCluster) -> None:
    """A topic that an operator created with one copy. The library then raises a KeyError, which killed the reader."""
    name = "one-copy"
    settings = KafkaSettings(cluster.address)
    with closing(KafkaAdminClient(bootstrap_servers=cluster.address.split(","))) as admin:
        admin.create_topics({name: {"num_partitions": 6, "replication_factor": 1}})
        admin.wait_for_topics([name])
    wait_for_doctor(settings, name, "warning", "1, although Kafka has 3 brokers")
    topic = KafkaTopic(settings, name)
    try:
        cluster.nodes[2].stop(30)
        wait_for_doctor(settings, name, "problem", "no broker leads the partitions")
        for ask in (topic.ends, topic.starts):
            with pytest.raises(TransientError):
                ask()
        cluster.start(2)
        assert keep_trying(topic.ends) == dict.fromkeys(range(6), 0)
    finally:
        topic.close(1)
