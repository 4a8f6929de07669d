"""A whole system with sparse updates and steps, in which each round draws two of three trainers."""

import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial

import pytest

from flobc.adapters.filesystem.key_files import load_key_file
from flobc.adapters.grpc import BlobClient
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.redis.client import RedisClient
from flobc.adapters.redis.settings import RedisSettings
from flobc.adapters.redis.stores import build_stores, get_prefix
from flobc.cli.main import main
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.roles.optimizer_access import build_credential
from tests.support.redis_server import redis_address  # noqa: F401  a fixture
from tests.support.system import ROUND_TIMEOUT_S, TASK, WholeSystem, whole_system
from tests.support.system_logs import read_heads_by_height

pytestmark = [pytest.mark.slow, pytest.mark.turn(2)]

OPTIONS = (
    f"--task={TASK}",
    "--trainers=3",
    "--validators=4",
    f"--round-timeout={ROUND_TIMEOUT_S}s",
    "--codec=sparse:density=0.25",
    "--participation=60%",
)
MOVING_BLOCKS = 3


@pytest.fixture(scope="module")
def system(tmp_path_factory: pytest.TempPathFactory, kafka_address: str) -> Iterator[WholeSystem]:
    with whole_system(tmp_path_factory.mktemp("sparse") / "chain", OPTIONS, ledgers=1, kafka=kafka_address) as running:
        running.wait_for_blocks(MOVING_BLOCKS)
        yield running


@contextmanager
def resting_after_a_step(system: WholeSystem) -> Iterator[ChainState]:
    """Hold the chain at a block that has the optimizer's state. A refused step clears it, now and then."""
    for blocks in range(1, 10):
        with system.paused(*system.list_names("trainer")):
            system.wait_for_agreement()
            state = system.read_state()
            if state.head.header.optimizer.vectors:
                yield state
                return
        system.wait_for_blocks(blocks)
    pytest.fail("No block has the optimizer's state.")


def test_only_validators_get_the_state_of_the_optimizer(system: WholeSystem) -> None:
    """PRIV-19."""
    with resting_after_a_step(system) as state:
        header = state.head.header
        assert len(header.vectors) == 3
        with closing(LedgerClient(system.plan.ledgers)) as ledger:
            assert [ledger.get_model(digest) is not None for digest in header.vectors] == [True, False, False]
        for name, is_served in (("trainer-0", False), ("validator-2", True)):
            sign = partial(build_credential, load_key_file(system.root / "nodes" / name / "key"), state.chain)
            with closing(BlobClient(system.plan.validators, sign=sign)) as peers:
                assert [peers.get_model(digest) is not None for digest in header.vectors] == [True, *[is_served] * 2]


def test_a_rebuilt_ledger_lacks_the_state_of_the_optimizer(system: WholeSystem, redis_address: str) -> None:  # noqa: F811
    """PRIV-19: also if the source is the system's own directory, which has the validators' files."""
    with resting_after_a_step(system) as state:
        assert main(["ops", "rebuild-ledger", str(system.root), "--redis", redis_address, "--wipe", "--quiet"]) == 0
    models = build_stores(
        RedisClient(RedisSettings.from_url(redis_address, get_prefix(state.genesis))), state.genesis
    ).models
    assert [models.has(digest) for digest in state.head.header.vectors] == [True, False, False]


def test_kills_during_rounds_lose_no_residual_and_fork_nothing(system: WholeSystem) -> None:
    """AGG-15, AGG-52: trainers and validators continue with their residuals, and every step is recomputed."""
    for names in (("trainer-0", "validator-1"), ("ledger-0", "trainer-1"), system.list_names("validator", "trainer")):
        system.kill_in_a_round(*names)
        system.restart()
        system.wait_for_blocks(MOVING_BLOCKS)
    report = system.check()
    assert len(report.recomputed) >= 4 * MOVING_BLOCKS
    heads: dict[int, str] = {}
    for name in system.list_names("validator", "ledger"):
        for height, head in read_heads_by_height(system.get_process(name).log).items():
            assert heads.setdefault(height, head) == head
    for name in system.list_names("trainer"):
        assert "lacks the residual" not in system.get_process(name).log.read_text()


def test_a_validator_without_its_vectors_gets_the_private_state_from_the_others(system: WholeSystem) -> None:
    """PRIV-19: without validator-0, there is no quorum unless validator-1 aggregates again."""
    system.kill("validator-1")
    system.wait_for_blocks(2 * MOVING_BLOCKS)
    shutil.rmtree(system.root / "nodes" / "validator-1" / "models")
    system.restart()
    system.wait_for_progress("validator-1", system.read_height())
    with system.paused("validator-0"):
        system.wait_for_blocks(MOVING_BLOCKS)
    system.check()
