"""What services export while Kafka and Redis are away, because alerts depend on it."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from flobc.adapters.filesystem.key_files import create_key_file
from flobc.ops.local.free_ports import find_free_port
from flobc.protocol.encoding import encode
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.settings import LedgerSettings, ValidatorSettings
from flobc_ledger.service import run_ledger
from flobc_validator.service import run_validator
from tests.support.scraping import Samples, scrape
from tests.support.served_chain import ServedChain
from tests.support.waiting import wait_until

NOBODY = "127.0.0.1:1"


@contextmanager
def running(run: Callable[[EventLoop], None]) -> Iterator[EventLoop]:
    loop = EventLoop()
    thread = threading.Thread(target=run, args=(loop,))
    thread.start()
    try:
        yield loop
    finally:
        loop.stop()
        thread.join()


def check_block(found: Samples) -> None:
    """ChainStalled compares the age of the newest known block with the period."""
    assert found["flobc_height", ()] == 0
    assert abs(found["flobc_last_block_timestamp_seconds", ()] - time.time()) < 60
    assert found["flobc_round_timeout_seconds", ()] > 0


def test_a_ledger_that_starts_without_redis_says_that_redis_is_down(tmp_path: Path) -> None:
    (tmp_path / "genesis").write_bytes(encode(ServedChain().genesis))
    redis = f"127.0.0.1:{find_free_port('127.0.0.1')}"
    servers = {"kafka": NOBODY, "redis": redis, "validators": NOBODY}
    settings = LedgerSettings(genesis=tmp_path / "genesis", data=tmp_path, **servers)
    with running(lambda loop: run_ledger(settings, loop)) as loop:
        wait_until(lambda: scrape(loop.metrics).get(("flobc_redis_up", ())) == 0)
        check_block(scrape(loop.metrics))


@pytest.mark.slow
def test_a_validator_that_starts_without_kafka_tells_the_age_of_its_newest_block(tmp_path: Path) -> None:
    identity = create_key_file(tmp_path / "key")
    genesis = replace(ServedChain().genesis, validators=(identity.public_key,), names={})
    (tmp_path / "genesis").write_bytes(encode(genesis))
    place = {"key": tmp_path / "key", "index": 0, "shards": 1, "data": tmp_path / "data"}
    settings = ValidatorSettings(genesis=tmp_path / "genesis", kafka=NOBODY, **place)
    with running(lambda loop: run_validator(settings, loop)) as loop:
        wait_until(lambda: ("flobc_last_block_timestamp_seconds", ()) in scrape(loop.metrics))
        check_block(scrape(loop.metrics))
