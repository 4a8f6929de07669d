"""The cluster that all tests of this folder share; without one each is skipped with the same line."""

from collections.abc import Iterator

import pytest

from tests.support.cluster.cluster import Cluster, find_obstacle, start_cluster, stop_cluster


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
