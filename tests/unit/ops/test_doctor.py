"""What an examination finds, and that it names the fix."""

import json
import os
import time
from collections.abc import Iterable
from pathlib import Path

import pytest

from flobc.adapters.filesystem.key_files import create_key_file
from flobc.adapters.kafka import Replication
from flobc.chain.local_system_directory import SystemPlan, save_plan
from flobc.cli.main import main
from flobc.errors import TransientError
from flobc.ops.doctor.findings import CheckResult, check_store
from flobc.ops.doctor.kafka import check_copies, check_kafka
from flobc.ops.doctor.local_system import check_keys, check_processes
from flobc.ops.doctor.progress import NEWEST_RECORDS, check_progress
from flobc.ops.doctor.redis import check_clock, check_redis
from flobc.ops.doctor.services import LAG, compare_heads
from flobc.ops.local.free_ports import find_free_port
from flobc.ports.stores import Usage
from flobc.protocol.blocks import Block
from flobc.protocol.encoding import encode
from flobc.protocol.messages import Seal, read_record
from flobc.protocol.roles.light_client import LightClient
from flobc.runtime.disk_usage import FILE_NAME
from tests.support.dialogue import Chain, build_genesis

SHORT, OTHER = Chain(salt="a"), Chain(salt="b")
for chain in (SHORT, OTHER):
    for _ in range(LAG + 2):
        chain.play_round()


def by_level(findings: Iterable[CheckResult]) -> dict[str, list[str]]:
    actual: dict[str, list[str]] = {"ok": [], "warning": [], "problem": []}
    for finding in findings:
        actual[finding.level].append(finding.check)
    return actual


def compare(*chains: list[Block]) -> list[CheckResult]:
    """The ledgers a, b, ... that hold these blocks."""
    stores = dict(zip("abcd", chains, strict=False))

    def get_block(name: str, height: int) -> Block | None:
        return stores[name][height - 1]

    return list(compare_heads({name: (blocks or [None])[-1] for name, blocks in stores.items()}, get_block))  # type: ignore[list-item]


def test_ledgers_of_one_chain_agree_however_far_each_is() -> None:
    blocks = SHORT.blocks
    assert by_level(compare(blocks, blocks[:-1], blocks)) == {"ok": ["heads"], "warning": [], "problem": []}
    assert by_level(compare([], [])) == {"ok": ["heads"], "warning": [], "problem": []}
    lagging = compare(blocks, blocks[: -LAG - 1])
    assert by_level(lagging) == {"ok": ["heads"], "warning": ["ledger b"], "problem": []}


def test_ledgers_that_disagree_are_a_problem_whichever_is_ahead() -> None:
    actual = compare(SHORT.blocks, OTHER.blocks[:-1])
    assert by_level(actual) == {"ok": [], "warning": [], "problem": ["heads"]}
    assert actual[0].fix == "flobc ops rebuild-ledger --help"


def test_a_ledger_that_fails_during_the_check_is_a_problem() -> None:
    def get_block(name: str, height: int) -> Block | None:
        if name == "b":
            raise TransientError("gone", 1)
        return SHORT.blocks[height - 1]

    heads = {"a": SHORT.blocks[-1], "b": SHORT.blocks[-1]}
    assert by_level(compare_heads(dict(heads), get_block)) == {"ok": [], "warning": [], "problem": ["ledger b"]}


def test_keys_are_examined_and_never_shown(tmp_path: Path) -> None:
    for index in range(3):
        create_key_file(make_key_path(tmp_path, f"validator-{index}"))
    create_key_file(make_key_path(tmp_path, "trainer-0"))
    damaged = make_key_path(tmp_path, "trainer-1")
    damaged.write_text("flobc-ed25519-seed:00\n")
    loose = tmp_path / "nodes" / "validator-0" / "key"
    os.chmod(loose, 0o640)
    actual = list(check_keys(tmp_path))
    assert by_level(actual)["problem"] == ["key of trainer-1", "key of validator-0"]
    assert [item.message for item in actual if item.check == "keys"] == ["3 of 5 usable and private"]
    assert [item.fix for item in actual if item.check == "key of validator-0"] == [f"chmod 600 {loose}"]


def make_key_path(root: Path, name: str) -> Path:
    path = root / "nodes" / name / "key"
    path.parent.mkdir(parents=True)
    return path


def test_a_service_that_ended_is_reported_with_its_last_sentence(tmp_path: Path) -> None:
    save_plan(tmp_path, SystemPlan("127.0.0.1:1", "127.0.0.1:2", (), (), trainers=2))
    log = make_key_path(tmp_path, "trainer-0").with_name("log")
    log.write_text('{"message": "flobc-trainer starts"}\nflobc-trainer: it cannot use labels 0 to 9.\n')
    make_key_path(tmp_path, "trainer-1").with_name("log").write_text('{"message": "published: an update"}\n')
    actual = {item.check: item.message for item in check_processes(tmp_path)}
    assert actual["trainer-0"] == "does not run; it ended with: it cannot use labels 0 to 9."
    assert actual["trainer-1"] == "does not run."


def test_space_by_what_is_used_now_and_what_services_measured_before(tmp_path: Path) -> None:
    node, day_s, now_s = tmp_path / "nodes" / "ledger-0", 86_400, int(time.time())
    node.mkdir(parents=True)
    samples = [[now_s - 2 * day_s, 0], [now_s - day_s, 300]]
    record = {"usage": {"store": "redis", "used_bytes": 300, "limit_bytes": 1000}, "samples": samples}
    (node / FILE_NAME).write_text(json.dumps({"redis": record}))
    assert check_store(Usage("redis", 300, 1000), tmp_path).level == "ok"
    soon = check_store(Usage("redis", 600, 1000), tmp_path)
    assert soon.level == "warning"
    assert "full in 1.3 days" in soon.message
    assert soon.fix == "redis-cli CONFIG SET maxmemory 2000"
    assert check_store(Usage("redis", 600, 1000), None).level == "ok"
    assert check_store(Usage("redis", 960, 1000), None).level == "problem"


def test_a_clock_that_differs() -> None:
    assert check_clock("a clock", 0.5).level == "ok"
    for ahead_s in (3.0, -3.0):
        assert check_clock("a clock", ahead_s).level == "warning"


def test_an_unreachable_redis_is_a_problem() -> None:
    address = f"127.0.0.1:{find_free_port()}"
    assert by_level(check_redis(address, None))["problem"] == ["Redis"]
    assert by_level(check_redis("redis://x:y:z", None))["problem"] == ["Redis"]


def test_an_unreachable_kafka_is_a_problem(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(settings: object) -> str:
        raise TransientError("Kafka does not answer", 1)

    monkeypatch.setattr("flobc.ops.doctor.kafka.get_version", refuse)
    assert by_level(check_kafka("127.0.0.1:9", None)) == {"ok": [], "warning": [], "problem": ["Kafka"]}


def test_a_problem_sets_the_exit_code_and_changes_no_file(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    root = tmp_path / "chain"
    small = ["--task", "synthetic:examples=50", "--trainers", "1", "--validators", "1", "--quiet"]
    assert main(["ops", "genesis", "--dir", str(root), *small]) == 0
    capsys.readouterr()
    assert main(["doctor", "--dir", str(root)]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert any(line.startswith("ok       keys: 2 of 2") for line in lines)
    key = root / "nodes" / "trainer-0" / "key"
    os.chmod(key, 0o604)
    before = {path: path.read_bytes() for path in root.rglob("*") if path.is_file()}
    assert main(["doctor", "--dir", str(root), "--quiet"]) == 1
    (line,) = [line for line in capsys.readouterr().out.splitlines() if line.startswith("problem")]
    assert line.endswith(f"Run: chmod 600 {key}")
    assert main(["doctor", "--dir", str(root), "--json"]) == 1
    answer = json.loads(capsys.readouterr().out)
    assert answer["problems"] == 1
    assert {path: path.read_bytes() for path in root.rglob("*") if path.is_file()} == before


def test_invalid_nothing_to_check(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "genesis").write_bytes(encode(build_genesis()))
    for arguments, sentence in (
        ([], "needs something to check"),
        (["--genesis", str(tmp_path)], "needs something to check"),
        (["--dir", str(tmp_path)], "There is no run in"),
        (["--kafka", "x:1", "--genesis", str(tmp_path / "no")], "no usable genesis"),
    ):
        assert main(["doctor", *arguments]) == 2
        assert sentence in capsys.readouterr().err


@pytest.mark.parametrize(
    ("replication", "level", "words"),
    [
        (Replication(1, 1, 1, {0: 1}), "ok", "if its disk is lost"),
        (Replication(3, 3, 1, {0: 3}), "warning", "a record counts when only one has it"),
        (Replication(1, 3, 2, {0: 1}), "problem", "a write needs 2"),
        (Replication(2, 1, 1, {0: 1, 1: 0, 2: 0}), "problem", "partitions 1, 2"),
    ],
)
def test_the_copies_of_a_topic_are_judged(replication: Replication, level: str, words: str) -> None:
    result = check_copies("log", replication)
    assert (result.level, words in result.message) == (level, True)


@pytest.mark.parametrize(
    ("late_s", "rounds", "level"), [(0, None, "ok"), (1, None, "problem"), (1, 3, "problem"), (1, 2, "ok")]
)
def test_a_chain_that_stands_still_is_a_problem_unless_it_is_finished(
    late_s: int, rounds: int | None, level: str
) -> None:
    chain = Chain()
    chain.play_round()
    chain.play_round()
    now_s = 1_000 + 60 + 5 * chain.genesis.params.sync.round_timeout_ms / 1000 + late_s
    last_seal = next(value for value in reversed(chain.log) if isinstance(read_record(value), Seal))
    records = [*((1_000.0, value) for value in chain.log), (now_s, last_seal), (now_s, b"anything else")]
    assert check_progress(LightClient(chain.genesis), records, now_s, rounds).level == level


def test_a_flood_does_not_pass_for_progress() -> None:
    result = check_progress(LightClient(Chain().genesis), [(1_000.0, b"junk")] * NEWEST_RECORDS, 1_001.0, None)
    assert (result.level, "not checked" in result.message) == ("warning", True)


def test_seals_without_a_quorum_or_of_another_chain_are_no_progress() -> None:
    chain = Chain()
    chain.play_round()
    old = [(1_000.0, value) for value in chain.log]
    chain.play_round()
    one_seal = next(value for value in reversed(chain.log) if isinstance(read_record(value), Seal))
    now_s = 1e6
    for newer in ([one_seal] * 4, OTHER.log):
        records = [*old, *((now_s, value) for value in newer)]
        assert check_progress(LightClient(chain.genesis), records, now_s, rounds=2).level == "problem"
