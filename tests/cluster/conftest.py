"""The cluster that all tests of this folder share; without one each is skipped with the same line."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster.cluster import Cluster, find_obstacle, start_cluster, stop_cluster
from tests.support.cluster.previous import provide_previous_release


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    obstacle = find_obstacle()
    if obstacle:
        print(f"\nskipped, because there is no cluster: {obstacle}")  # once for all tests
        pytest.skip(f"no cluster: {obstacle}")
    running = start_cluster()
    try:
        yield running
    finally:
        stop_cluster(running)


@pytest.fixture(scope="session")
def previous_chart(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The chart of the previous release. Its images are on the node."""
    if cluster.node is None:
        pytest.skip("Only the test node can be given the images of the previous release.")
    return provide_previous_release(cluster.node, tmp_path_factory.mktemp("previous"))
