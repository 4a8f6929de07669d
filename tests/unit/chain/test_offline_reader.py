"""What is left when a system was stopped: its whole chain, read from files alone."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from flobc.adapters.filesystem.stores import FileSeals
from flobc.adapters.kafka.segment_reader import StoredTopic
from flobc.chain.local_system_directory import CHECKPOINT
from flobc.chain.readers import open_chain
from flobc.chain.run_directory import load_genesis
from flobc.chain.verification import verify_chain
from flobc.cli.main import main
from flobc.errors import DataError
from flobc.ops.local.system import keep_checkpoint
from flobc.ports.topics import get_topic_names
from flobc.protocol.consensus.state import build_initial_state, decode_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.encoding import decode, encode
from flobc.protocol.messages import Seal, decode_record
from flobc.protocol.roles.log_checkpoint import Checkpoint, CheckpointKeeper
from tests.support.explored import ExploredChain
from tests.support.small_chain import ROUNDS, build_chain, copy_chain, flip_byte, get_validators, read_records
from tests.support.stopped_system import PLAN, build_stopped_system, write_partition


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


def test_a_stopped_system_has_the_state_of_its_newest_block(whole: Path) -> None:
    stopped = open_chain(whole)
    newest, older = (stopped.block(height) for height in (ROUNDS, ROUNDS - 1))
    assert newest is not None
    assert older is not None
    state = stopped.state(newest.header.state)
    assert state is not None
    assert len(decode_state(state, newest.header.state).trainers) == 3
    assert stopped.state(older.header.state) is None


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
    with pytest.raises(DataError, match="flobc up --dir"):
        open_chain(system)

    (system / CHECKPOINT).write_bytes(encode(checkpoint))
    reader = open_chain(system)
    assert (reader.first, reader.height) == (ROUNDS - 1, ROUNDS)
    assert verify_chain(reader, full=True).head == verify_chain(open_chain(run), full=False).head


def test_a_batch_that_a_crash_cut_off_is_left_out(system: Path) -> None:
    last = find_segments(system)[-1]
    last.write_bytes(last.read_bytes() + last.read_bytes()[:50])
    assert verify_chain(open_chain(system), full=False).height == ROUNDS


def test_invalid_bytes_in_kafka_s_files(system: Path) -> None:
    flip_byte(find_segments(system)[0], 200)
    with pytest.raises(DataError, match="is damaged at byte 0"):
        open_chain(system)


def test_invalid_because_the_newest_blocks_are_lost(run: Path, system: Path) -> None:
    """A disk that lost its newest writes must not look like a shorter chain."""
    *_, seal = list_seals(run)
    FileSeals(system / "nodes" / "validator-0" / "seals", lambda: None).save(seal)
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


def test_the_beginning_of_a_pruned_log_is_stored_when_the_system_stops(tmp_path: Path) -> None:
    simulation = ExploredChain()
    simulation.grow(4)
    height = simulation.prune()
    simulation.open()
    try:
        plan = replace(PLAN, ledgers=(simulation.address,))
        keep_checkpoint(tmp_path, plan)
    finally:
        simulation.shut()
    before = (tmp_path / CHECKPOINT).read_bytes()
    assert decode(Checkpoint, before).height == height
    keep_checkpoint(tmp_path, plan)  # without a ledger, the last one is better than none
    assert (tmp_path / CHECKPOINT).read_bytes() == before
