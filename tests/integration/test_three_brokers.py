"""A chain on the chart's three brokers continues while any one of them is away."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from flobc.adapters.grpc import LedgerClient
from flobc.adapters.kafka import KafkaSettings, describe_replication
from flobc.chain.run_directory import load_genesis
from flobc.ports.topics import get_topic_names
from flobc.protocol.blocks import compute_header_digest
from tests.support.chart_brokers import ChartBrokers, chart_brokers
from tests.support.external_system import ExternalSystem, external_system
from tests.support.freezing import frozen
from tests.support.system import OPTIONS

pytestmark = pytest.mark.slow
NEW_BLOCKS = 3
"""One block may have been certified before a fault, and another begun. The third needs both topics again."""


@pytest.fixture(scope="module")
def brokers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ChartBrokers]:
    with chart_brokers(tmp_path_factory.mktemp("brokers")) as running:
        yield running


@pytest.fixture(scope="module")
def system(
    brokers: ChartBrokers, redis_address: str, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[ExternalSystem]:
    """Two trainers, four validators and a ledger that make blocks. Nothing restarts a service that ends."""
    with external_system(tmp_path_factory.mktemp("chain"), OPTIONS, brokers.address, redis_address) as running:
        running.start("ledger", "validator", "trainer")
        running.wait_for_height(2)
        yield running


def read_digest(system: ExternalSystem, height: int) -> bytes:
    with closing(LedgerClient(system.plan.ledgers)) as ledger:
        block = ledger.get_block(height)
    assert block is not None
    return compute_header_digest(block.header)


@contextmanager
def away(brokers: ChartBrokers, index: int, fault: str) -> Iterator[None]:
    """A broker is away for the length of the block, and runs again afterwards."""
    node = brokers.nodes[index]
    assert node.pid is not None
    if fault == "frozen":
        with frozen(node.pid):
            yield
        return
    if fault == "killed":
        node.kill()
    else:
        assert node.stop(60), "it stops in an orderly way"
    yield
    brokers.start(index)


def test_both_topics_have_three_copies_of_which_a_write_needs_two(
    brokers: ChartBrokers, system: ExternalSystem
) -> None:
    for name in get_topic_names(load_genesis(system.root)):
        replication = describe_replication(KafkaSettings(brokers.address), name)
        assert (replication.brokers, replication.copies, replication.min_in_sync) == (3, 3, 2)


@pytest.mark.parametrize("index", range(3))
@pytest.mark.parametrize("fault", ["killed", "frozen", "restarted"])
def test_the_chain_continues_without_a_broker(
    brokers: ChartBrokers, system: ExternalSystem, fault: str, index: int
) -> None:
    brokers.wait_until_in_sync(*get_topic_names(load_genesis(system.root)))
    services = system.list_service_ids()
    height = system.read_height()
    digest = read_digest(system, height)
    start_s = time.monotonic()
    with away(brokers, index, fault):
        system.wait_for_blocks(NEW_BLOCKS)
        print(f"broker {index} {fault}: {NEW_BLOCKS} new blocks after {time.monotonic() - start_s:.1f} s")
    assert read_digest(system, height) == digest
    assert None not in services.values()
    assert system.list_service_ids() == services


def test_the_log_still_proves_every_block_and_model(system: ExternalSystem) -> None:
    system.wait_for_blocks(NEW_BLOCKS)
    assert system.check().complete
