"""A whole system whose parts are killed, frozen and wiped: the chain continues and verifies.

Each test leaves the system running. What a fault costs is printed (``pytest -s -k system``), not asserted.
"""

import json
import shlex
import shutil
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from flobc import verify
from flobc.adapters.grpc import is_serving
from flobc.adapters.redis.stored_keys import StoredKeys
from flobc.adapters.redis.stores import build_stores, get_prefix
from flobc.chain.readers import open_chain
from flobc.cli.main import main
from flobc.errors import TransientError
from flobc.ops.doctor.examination import examine
from flobc.ops.doctor.target import find_target
from flobc.ops.local.redis import start_redis
from flobc.protocol.consensus.state_machine import fold_log
from tests.support.system import TASK, TRAINERS, WholeSystem, running, whole_system
from tests.support.without_secret import list_open

MOVING_BLOCKS = 3
"""This many more blocks show that the chain has not merely finished what was under way."""
TRAINER_NAMES = tuple(f"trainer-{index}" for index in range(TRAINERS))


@pytest.fixture(scope="module")
def system(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WholeSystem]:
    with whole_system(tmp_path_factory.mktemp("system") / "chain") as started:
        started.wait_for_blocks(MOVING_BLOCKS)
        yield started


def test_the_smallest_system_makes_a_chain_that_verifies_after_it_has_stopped(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Every service and server once. No deadline can pass, so the speed of the machine does not matter."""
    options = ("--task", "examples.numpy_task:task", "--trainers", "1", "--validators", "1", "--rounds", "9")
    without_progress = ("--learning-rate", "1e-10", "--patience", "1")  # block 2 states the same loss as block 1
    system = WholeSystem(tmp_path / "chain", (*options, *without_progress, "--round-timeout", "3600s"), ledgers=1)
    with running(system, system.up_like_a_user):
        system.wait_for_height(2)
        ((_, head),) = system.read_heads()
        assert main(["chain", "watch", str(system.root)]) == 0
        assert main(["status", str(system.root)]) == 0
        assert "The training has ended with block 2." in capsys.readouterr().out
    report = verify(system.root, full=True)  # from Kafka's files
    assert (report.head, report.recomputed) == (head, (1, 2))
    assert main(["verify", str(system.root)]) == 0
    assert "only in part" not in capsys.readouterr().out  # each of the system's folders is known


@pytest.mark.slow
def test_a_system_is_ready_when_up_returns_and_continues_where_down_left_it(
    system: WholeSystem, capsys: pytest.CaptureFixture[str]
) -> None:
    place = str(system.root)
    for address in (*system.plan.validators, *system.plan.ledgers):
        assert is_serving(address)
    before = system.list_processes()
    assert None not in before.values()
    system.up()
    assert system.list_processes() == before
    export = system.root / "growing.zip"
    with system.moving():
        system.wait_for_blocks(1)
        assert main(["chain", "export", place, "--out", str(export), "--readable", "--quiet"]) == 0
    assert main(["verify", "--full", str(export), "--quiet"]) == 0
    capsys.readouterr()

    with system.paused(*TRAINER_NAMES):
        (height, head), _ = system.wait_for_agreement()
        assert main(["status", place, "--json"]) == 0
        status = json.loads(capsys.readouterr().out)
        assert (status["height"], status["head"], status["running"], status["stopped"]) == (
            height,
            head.hex(),
            True,
            [],
        )
        assert main(["chain", "blocks", place, "--json"]) == 0
        assert len(capsys.readouterr().out.splitlines()) == height
        export = system.root / "chain.zip"
        assert main(["chain", "export", place, "--out", str(export), "--readable", "--quiet"]) == 0
        for archive in (place, str(export)):
            assert main(["verify", "--full", archive, "--quiet"]) == 0
    system.wait_for_blocks(MOVING_BLOCKS)

    system.down()
    assert set(system.list_processes().values()) == {None}
    for address in (*system.plan.validators, *system.plan.ledgers):
        assert not is_serving(address)
    assert main(["verify", "--full", place, "--quiet"]) == 0  # from files alone
    findings = {each.check: each for each in examine(find_target(system.root))}
    assert {name for name, each in findings.items() if each.level == "problem"} == set(system.list_processes())
    assert findings["health"].message.startswith("Stopped.")
    with closing(open_chain(system.root)) as stopped:
        stored = StoredKeys(system.root / "redis", get_prefix(stopped.genesis))
        logged_height = max(step.after.height for step in fold_log(stopped.begin(), stopped.records()))
        assert build_stores(stored, stopped.genesis).blocks.height == logged_height  # later releases replay no log

    # The directory is now one from before passwords, whose Redis still runs.
    shutil.rmtree(system.root / "tls")
    for name in ("kafka", "redis"):
        (system.root / name / "password").unlink()
    redis = start_redis(system.root / "redis", int(system.plan.redis.rpartition(":")[2])).address
    assert list_open({"read-redis": redis}) == ["read-redis"]
    start_s = time.monotonic()
    system.up()
    assert list_open({"read-redis": redis, "read-kafka": system.plan.kafka, "ledger": system.plan.ledgers[0]}) == []
    assert system.read_height() >= height + MOVING_BLOCKS
    system.wait_for_blocks(MOVING_BLOCKS)
    system.report_recovery("down and up", time.monotonic() - start_s)
    system.check()


@pytest.mark.slow
def test_the_doctors_command_lets_rounds_close_without_a_trainer_even_after_all_stopped(
    tmp_path: Path, kafka_address: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """SYNC-30, CHAIN-16: one of two trainers hangs."""

    def ask(*arguments: str) -> dict[str, Any]:
        capsys.readouterr()
        main([*arguments, "--json"])
        return dict(json.loads(capsys.readouterr().out))

    def waits_for_deadline() -> bool:
        with suppress(TransientError):
            state = system.read_state()
            heights.append(state.height)
            return state.closed is None and state.round_view.decided_updates > 0
        return False

    heights: list[int] = []
    options = (
        "--task",
        TASK,
        "--trainers",
        "2",
        "--validators",
        "1",
        "--round-timeout",
        "6s",
        "--barrier-only-at-timeout",
    )
    with (
        whole_system(tmp_path / "chain", options, ledgers=1, kafka=kafka_address) as system,
        system.paused("trainer-0"),
    ):
        log = system.get_process("validator-0").log
        system.advance_until("the validator's warning", lambda: "and waits for trainer-0" in log.read_text())
        assert "waits for trainer-0" in ask("status", str(system.root))["stalled"]

        (finding,) = (
            one for one in ask("doctor", "--dir", str(system.root))["findings"] if one["check"] == "attendance"
        )
        assert "has updates of 1 of its 2 trainers, but needs 2" in finding["message"]
        for command in finding["fix"].split(" && "):
            assert main(shlex.split(command)[1:]) == 0

        system.advance_until("a round with only one update", waits_for_deadline)
        with system.paused("trainer-1"):
            ((height, _),) = system.wait_for_agreement()
    assert height > heights[-1]


@pytest.mark.soak
@pytest.mark.parametrize("name", ["trainer-0", "validator-1", "ledger-0"])
def test_the_chain_continues_without_a_killed_service_and_it_catches_up(system: WholeSystem, name: str) -> None:
    system.kill_in_a_round(name)
    system.report_recovery(f"{name} killed, next blocks without it", system.wait_for_blocks(MOVING_BLOCKS))
    height = system.read_height()
    start_s = time.monotonic()
    system.restart()
    system.wait_for_progress(name, height)
    system.report_recovery(f"{name} started again, caught up", time.monotonic() - start_s)
    system.wait_for_blocks(MOVING_BLOCKS)
    system.check()


@pytest.mark.soak
def test_a_validator_that_hangs_is_not_waited_for_and_catches_up(system: WholeSystem) -> None:
    with system.paused("validator-2"):
        system.report_recovery("validator-2 frozen, next blocks without it", system.wait_for_blocks(2 * MOVING_BLOCKS))
        height = system.read_height()
    system.report_recovery("validator-2 thawed, caught up", system.wait_for_progress("validator-2", height))
    system.wait_for_blocks(MOVING_BLOCKS)
    system.check()


@pytest.mark.slow
def test_the_chain_survives_the_death_of_redis(system: WholeSystem) -> None:
    system.kill_in_a_round("redis")
    start_s = time.monotonic()
    system.restart()
    system.wait_for_blocks(MOVING_BLOCKS)
    system.report_recovery("redis killed and started again", time.monotonic() - start_s)
    system.check()


@pytest.mark.slow
def test_a_wiped_redis_is_filled_again_from_the_log(system: WholeSystem) -> None:
    with system.paused(*TRAINER_NAMES):
        before = system.wait_for_agreement()
        with system.open_redis() as redis:
            redis.call("FLUSHALL")
        start_s = time.monotonic()
        system.wait_for_height(before[0][0])
        system.report_recovery("redis wiped, every block there again", time.monotonic() - start_s)
        assert system.wait_for_agreement() == before
    with system.moving(), system.open_redis() as redis:
        system.wait_for_blocks(MOVING_BLOCKS)
        redis.call("FLUSHALL")
    start_s = time.monotonic()
    system.wait_for_height(before[0][0] + 2 * MOVING_BLOCKS)
    system.report_recovery("redis wiped while the chain moves", time.monotonic() - start_s)
    system.check()


@pytest.mark.slow
def test_the_chain_survives_the_death_of_kafka(system: WholeSystem) -> None:
    before = system.list_processes()
    system.kill_in_a_round("kafka")
    start_s = time.monotonic()
    system.restart()
    system.wait_for_blocks(2 * MOVING_BLOCKS)
    system.report_recovery("kafka killed and started again", time.monotonic() - start_s)
    after = system.list_processes()
    assert {**before, "kafka": None} == {**after, "kafka": None}, "a service had to restart"
    height = system.read_height()
    for name in before.keys() - {"kafka", "redis"}:
        system.wait_for_progress(name, height)
    system.check()
