"""A chain on the chart's three brokers continues while any one of them is down, and after all have lost their data."""

import itertools
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.kafka import KafkaSettings, describe_replication, ensure_topic
from flobc.chain.run_directory import load_genesis
from flobc.cli.main import main
from flobc.errors import TransientError
from flobc.ports.topics import get_topic_names
from flobc.protocol.blocks import compute_header_digest
from tests.support.chart_brokers import ChartBrokers, chart_brokers
from tests.support.external_system import ExternalSystem, external_system
from tests.support.freezing import frozen
from tests.support.system import OPTIONS
from tests.support.topics import keep_trying

pytestmark = [pytest.mark.slow, pytest.mark.turn(1)]
FAULTS = ("killed", "frozen", "restarted")
NEW_BLOCKS = 3
"""One block may have been certified before a fault, and another begun. The third needs both topics again."""


@pytest.fixture
def brokers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ChartBrokers]:
    with chart_brokers(tmp_path_factory.mktemp("brokers")) as running:
        yield running


@pytest.fixture
def system(
    brokers: ChartBrokers, redis_address: str, validators: int, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[ExternalSystem]:
    """Two trainers, the validators and a ledger that make blocks. Nothing restarts a service that ends."""
    options = (*OPTIONS, "--validators", str(validators))
    with external_system(tmp_path_factory.mktemp("chain"), options, brokers.address, redis_address) as running:
        running.start("ledger", "validator", "trainer")
        running.wait_for_height(2)
        yield running


def read_digest(system: ExternalSystem, height: int) -> bytes:
    with closing(LedgerClient(system.plan.ledgers)) as ledger:
        block = ledger.get_block(height)
    assert block is not None
    return compute_header_digest(block.header)


@contextmanager
def outage(brokers: ChartBrokers, index: int, fault: str) -> Iterator[None]:
    """A broker is down for the length of the block, and runs again afterwards."""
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


def check_copies(settings: KafkaSettings, name: str) -> None:
    replication = keep_trying(lambda: describe_replication(settings, name))
    assert (replication.copies, replication.min_in_sync) == (3, 2)


def check_new_topic(settings: KafkaSettings) -> None:
    """A topic that is created while a broker is down gets three copies too."""
    with pytest.raises(TransientError, match="tells no settings"):
        describe_replication(settings, "later")  # as from a broker that has not heard of a new topic yet
    keep_trying(lambda: ensure_topic(settings, "later", 1, None))
    check_copies(settings, "later")


@pytest.mark.parametrize(
    ("validators", "faults"),
    [
        pytest.param(2, list(zip(FAULTS, (2, 1, 0), strict=True)), id="one fault each"),
        pytest.param(4, list(itertools.product(FAULTS, range(3))), id="every fault each", marks=pytest.mark.soak),
    ],
)
def test_brokers_are_killed_frozen_and_restarted_in_turn(
    brokers: ChartBrokers, system: ExternalSystem, faults: list[tuple[str, int]]
) -> None:
    """One test, so that all faults hit the same chain even if tests run in several processes."""
    settings = KafkaSettings(brokers.address)
    topics = get_topic_names(load_genesis(system.root))
    for name in topics:
        check_copies(settings, name)
    services = system.list_service_ids()
    assert None not in services.values()
    certified: dict[int, bytes] = {}
    for fault, index in faults:
        brokers.wait_until_in_sync(*topics)
        system.begin_rounds()
        height = system.read_height()
        certified[height] = read_digest(system, height)
        start_s = time.monotonic()
        with outage(brokers, index, fault):
            system.wait_for_blocks(NEW_BLOCKS)
            print(f"broker {index} {fault}: {NEW_BLOCKS} new blocks after {time.monotonic() - start_s:.1f} s")
            if (fault, index) == ("restarted", 0):
                check_new_topic(settings)
        assert system.list_service_ids() == services, f"after broker {index} was {fault}"
    assert {height: read_digest(system, height) for height in certified} == certified
    assert system.check().complete

    # CHAIN-21, CHAIN-22: all three lose their data in the middle of a round.
    system.begin_rounds()
    brokers.delete_data()
    height = system.read_height()
    certified[height] = read_digest(system, height)
    brokers.start()
    print(f"all data deleted: {NEW_BLOCKS} new blocks after {system.wait_for_height(height + 1 + NEW_BLOCKS):.1f} s")
    assert system.list_service_ids() == services
    assert {height: read_digest(system, height) for height in certified} == certified
    for name in topics:
        check_copies(settings, name)
    assert main(["verify", str(system.root), "--quiet"]) == 0
