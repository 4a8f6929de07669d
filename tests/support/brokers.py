"""A real Kafka for tests: one for all of a run's processes, started by the first that needs it, stopped by the last."""

import os
from collections.abc import Iterator

import pytest

from flobc.adapters.detached_processes import DetachedProcess
from flobc.ops.local.kafka import start_kafka
from tests.support.programs import locked, require_kafka

ADDRESS_VARIABLE = "FLOBC_TEST_KAFKA"
"""Names a Kafka that is there already, host:port, to run the tests on; they make topics of their own."""


@pytest.fixture(scope="session")
def kafka_address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a Kafka that all tests share."""
    given = os.environ.get(ADDRESS_VARIABLE)
    if given:
        yield given
        return

    require_kafka()
    base = tmp_path_factory.getbasetemp()
    folder = (base.parent if "PYTEST_XDIST_WORKER" in os.environ else base) / "shared-kafka"
    folder.mkdir(exist_ok=True)
    users = folder / "users"  # one character for each process that uses the broker; the last one stops it

    with locked(folder):
        address = (folder / "address").read_text() if DetachedProcess("Kafka", folder / "pid", folder).pid else ""
        if not address:
            address = start_kafka(folder).address
            (folder / "address").write_text(address)
            users.write_text("")
        users.write_text(users.read_text() + "x")

    yield address
    with locked(folder):
        users.write_text(users.read_text()[1:])
        if not users.read_text():
            DetachedProcess("Kafka", folder / "pid", folder).stop(30)
