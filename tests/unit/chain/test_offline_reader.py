"""What is left when a system was stopped: its whole chain, read from files alone."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from flobc.adapters.filesystem.stores import FileSeals
from flobc.adapters.kafka.segment_reader import StoredTopic
from flobc.chain.readers import open_chain
from flobc.chain.rebuild_ledger import read_recorded
from flobc.chain.run_directory import load_genesis
from flobc.chain.verification import verify_chain
from flobc.cli.main import main
from flobc.errors import DataError, VerificationError
from flobc.ports.topics import get_topic_names
from flobc.protocol.blocks import Block
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.messages import Seal, decode_record
from flobc.protocol.roles.log_checkpoint import CheckpointKeeper
from tests.support.small_chain import ROUNDS, build_chain, copy_chain, flip_byte, get_validators, read_records
from tests.support.stopped_system import build_stopped_system, write_partition, write_redis


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_chain(tmp_path_factory.mktemp("stopped") / "run")


@pytest.fixture(scope="module")
def whole(run: Path) -> Path:
    return build_stopped_system(run, run.with_name("system"))


@pytest.fixture
def system(whole: Path, tmp_path: Path) -> Path:
    """A copy to damage."""
    return copy_chain(whole, tmp_path / "system")


def find_segments(system: Path) -> list[Path]:
    name = get_topic_names(load_genesis(system)).log
    return sorted((system / "kafka" / "data" / f"{name}-0").glob("*.log"))


def list_seals(run: Path) -> Iterator[Seal]:
    return (record for record in map(decode_record, read_records(run)) if isinstance(record, Seal))


def test_the_chain_of_a_stopped_system_is_the_same_as_before(run: Path, whole: Path) -> None:
    stopped = open_chain(whole)
    stopped.keys = get_validators()
    report, expected = verify_chain(stopped, full=True), verify_chain(open_chain(run), full=True)
    assert report == expected
    assert report.recomputed == tuple(range(1, ROUNDS + 1))


def store_last_seal(run: Path, system: Path) -> None:
    *_, seal = list_seals(run)
    FileSeals(system / "nodes" / "validator-0" / "seals", lambda: None).save(seal)


def list_blocks(root: Path) -> list[Block | None]:
    reader = open_chain(root)
    return [reader.block(height) for height in range(1, reader.height + 1)]


@pytest.mark.parametrize("stored_blocks", [0, 1, ROUNDS - 1, ROUNDS])
def test_blocks_that_a_crash_kept_from_redis_come_from_the_log(run: Path, system: Path, stored_blocks: int) -> None:
    recorded = list(read_recorded(open_chain(run)))
    write_redis(system, recorded[:stored_blocks])
    store_last_seal(run, system)

    assert list(read_recorded(open_chain(system))) == recorded
    assert verify_chain(open_chain(system), full=False) == verify_chain(open_chain(run), full=False)


def test_a_stopped_system_is_read_without_kafka_s_files(
    run: Path, system: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    store_last_seal(run, system)
    shutil.rmtree(system / "kafka")
    before = {path: path.stat().st_mtime_ns for path in system.rglob("*")}

    assert list_blocks(system) == list_blocks(run)
    seen = next(open_chain(system).follow(1, states=True))
    assert seen.core is not None
    assert len(seen.core.trainers) == 3
    assert not caplog.text

    report = verify_chain(open_chain(system), full=False)
    assert (report.height, report.has_log) == (ROUNDS, False)
    for command in ("status", "verify", "chain blocks", "chain contribution"):
        assert main([*command.split(), str(system)]) == 0
    for index, command in enumerate(("chain export", "model export")):
        assert main([*command.split(), str(system), "--out", str(tmp_path / f"out-{index}")]) == 0
    assert {path: path.stat().st_mtime_ns for path in system.rglob("*")} == before


def test_a_shorter_chain_than_was_sealed_is_named(run: Path, system: Path, caplog: pytest.LogCaptureFixture) -> None:
    store_last_seal(run, system)
    shutil.rmtree(system / "kafka")
    write_redis(system, list(read_recorded(open_chain(run)))[:-1])

    assert open_chain(system).height == ROUNDS - 1
    assert f"only up to block {ROUNDS - 1}" in caplog.text
    assert f"sealed block {ROUNDS}" in caplog.text

    shutil.rmtree(system / "redis")
    with pytest.raises(DataError, match="have no block"):
        open_chain(system)


def test_invalid_bytes_in_redis_s_files(run: Path, system: Path, caplog: pytest.LogCaptureFixture) -> None:
    path = system / "redis" / "appendonly.aof"
    flip_byte(path, path.read_bytes().index(b":block:2") + 100)
    with pytest.raises(VerificationError, match="Block 2 in Redis"):
        verify_chain(open_chain(system), full=False)

    path.write_bytes(b"?" + path.read_bytes())
    assert list_blocks(system) == list_blocks(run)
    assert "appendonly.aof is damaged" in caplog.text

    shutil.rmtree(system / "kafka")
    with pytest.raises(DataError, match=r"appendonly\.aof is damaged"):
        open_chain(system)


def test_commands_read_a_stopped_system(whole: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    out = tmp_path / "model.safetensors"
    assert main(["status", str(whole)]) == 0
    assert main(["chain", "blocks", str(whole), "--height", str(ROUNDS)]) == 0
    assert main(["chain", "watch", str(whole), "--until", str(ROUNDS)]) == 0
    assert main(["model", "export", str(whole), "--out", str(out)]) == 0
    assert out.exists()
    assert "Nothing is running" not in capsys.readouterr().err


def test_a_log_without_its_beginning_is_read_from_the_stored_checkpoint(run: Path, system: Path) -> None:
    records, keeper = read_records(run), CheckpointKeeper()
    for offset, step in enumerate(fold_log(build_initial_state(load_genesis(run)), records), 1):
        keeper.take(step, offset)
    checkpoint = keeper.newest
    assert checkpoint is not None

    name = f"{get_topic_names(load_genesis(run)).log}-0"
    (system / "kafka" / "data" / "log-start-offset-checkpoint").write_text(
        f"0\n1\n{name.removesuffix('-0')} 0 {checkpoint.offset}\n"
    )
    write_redis(system, [])
    with pytest.raises(DataError, match="flobc up --dir"):
        open_chain(system)

    write_redis(system, list(read_recorded(open_chain(run)))[checkpoint.height - 1 :], checkpoint)
    reader = open_chain(system)
    assert (reader.first, reader.height) == (ROUNDS - 1, ROUNDS)
    assert verify_chain(reader, full=True).head == verify_chain(open_chain(run), full=False).head


def test_a_batch_that_a_crash_cut_off_is_left_out(system: Path) -> None:
    last = find_segments(system)[-1]
    last.write_bytes(last.read_bytes() + last.read_bytes()[:50])
    assert verify_chain(open_chain(system), full=False).height == ROUNDS


def test_invalid_bytes_in_kafka_s_files(system: Path) -> None:
    flip_byte(find_segments(system)[0], 200)
    with pytest.raises(VerificationError, match="is damaged at byte 0"):
        verify_chain(open_chain(system), full=False)


def test_invalid_because_the_newest_blocks_are_lost(run: Path, system: Path) -> None:
    """A disk that lost its newest writes must not look like a shorter chain."""
    store_last_seal(run, system)
    write_redis(system, [])
    assert open_chain(system).height == ROUNDS
    for segment in find_segments(system):
        segment.write_bytes(b"")
    with pytest.raises(DataError, match="newest records are lost"):
        open_chain(system)


def test_a_stored_topic_is_read_from_any_offset(tmp_path: Path) -> None:
    values = [bytes([number]) * number for number in range(1, 100)]
    write_partition(tmp_path, "t-0", values, segments=3)
    write_partition(tmp_path, "t-1", [])
    topic = StoredTopic(tmp_path, "t")
    assert (topic.starts(), topic.ends()) == ({0: 0, 1: 0}, {0: 99, 1: 0})
    for start in (0, 1, 7, 33, 34, 98, 99):
        topic.seek({0: start})
        actual = []
        while entries := topic.read(0):
            actual += entries
        assert [(entry.offset, entry.value) for entry in actual] == list(enumerate(values))[start:]
