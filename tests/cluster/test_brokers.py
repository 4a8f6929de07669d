"""A release with three bundled brokers, under its network policies."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster.cluster import Cluster
from tests.support.cluster.release import LIGHT_TASK, Release

NAMESPACE = "flobc-brokers"
BROKERS = 3
SMALL = {"ratio": "1:1", "chain": {"task": LIGHT_TASK}, "explorer": {"enabled": False}}


@pytest.fixture(scope="module")
def release(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Release]:
    replicated = Release(cluster, NAMESPACE, "three")
    try:
        replicated.install(tmp_path_factory.mktemp("three"), SMALL | {"kafka": {"bundled": {"replicas": BROKERS}}})
        replicated.wait_for_pods("kafka", BROKERS)
        replicated.wait_for_blocks()
        yield replicated
    finally:
        cluster.delete_namespace(NAMESPACE)


def test_the_chain_continues_with_two_brokers_and_the_third_returns_with_an_empty_volume(release: Release) -> None:
    release.scale("kafka", BROKERS - 1)
    release.wait_for_pods("kafka", BROKERS - 1)
    release.wait_for_blocks()
    release.kubectl("delete", "pvc", f"data-{release.name}-kafka-{BROKERS - 1}")
    release.scale("kafka", BROKERS)
    release.wait_for_pods("kafka", BROKERS)
    release.kill(f"{release.name}-kafka-0")
    release.wait_for_blocks()
    release.wait_for_pods("kafka", BROKERS)
    release.verify()


def test_invalid_change_of_the_number_of_brokers(release: Release, tmp_path: Path) -> None:
    with pytest.raises(RuntimeError, match="was created with 3, which cannot change"):
        release.upgrade(tmp_path, SMALL)
    assert release.get_replicas("kafka") == BROKERS
    release.test()
