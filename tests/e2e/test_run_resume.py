"""A run that is killed at any write resumes where it was: nothing is lost, nothing signed twice."""

import functools
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from examples.numpy_task import task
from flobc import run
from flobc.adapters.filesystem.stores import FilePayloads, get_payload_name
from flobc.chain.readers import open_chain
from flobc.chain.round_observers import Observer
from flobc.chain.verification import verify_chain
from flobc.config.run_parameters import ResolvedSettings
from flobc.errors import UsageError
from flobc.learning.learners.task_adapter import as_workload
from flobc.preparation.genesis_builder import prepare_chain
from flobc.preparation.node_learners import open_learners
from flobc.protocol.blocks import Block, compute_header_digest
from flobc.protocol.consensus.state import build_identity_key
from flobc.protocol.messages import Seal, compute_update_id, decode_record
from flobc.research.simulation.engine import EngineDeps, SimulationEngine
from flobc.research.simulation.runner import open_stores
from tests.support.crashes import Killed, KillSwitch
from tests.support.embedded import Simulation, build_settings
from tests.support.power import Disk
from tests.support.selection import slow_except
from tests.support.settings import run_exactly

ROUNDS = 2
SCHEMES = ("bsp", "ssp", "bap")


def build_killed_run_settings(scheme: str) -> ResolvedSettings:
    """With trust: a round closes with a quorum's votes on each update, and the weights follow from which they were."""
    return build_settings(scheme, params={"codec": "int16"}, rounds=ROUNDS)


@functools.cache
def run_uninterrupted(scheme: str) -> tuple[list[bytes], int]:
    """The headers of an uninterrupted run, and how many writes it took."""
    simulation, switch = Simulation(build_killed_run_settings(scheme)), KillSwitch(None)
    simulation.stores = switch.guard(simulation.stores)
    simulation.run()
    return get_heads(simulation.blocks), switch.count


def run_until_killed(simulation: Simulation, writes: int) -> bool:
    """Resume the run from its stores, and kill it after this many writes. Return whether it finished."""
    stores = simulation.stores
    simulation.stores = KillSwitch(writes).guard(stores)
    try:
        simulation.run()
    except Killed:
        return False
    finally:
        simulation.stores = stores
    return True


def get_heads(blocks: Iterable[Block]) -> list[bytes]:
    return [compute_header_digest(block.header) for block in blocks]


def read_seals(simulation: Simulation) -> Iterator[Seal]:
    for data in simulation.stores.log.read():
        record = decode_record(data)
        if isinstance(record, Seal):
            yield record


def require_no_equivocation(simulation: Simulation) -> None:
    """No validator sealed two headers of one height, no trainer signed two updates of one identity."""
    seals: dict[tuple[bytes, int], bytes] = {}
    for seal in read_seals(simulation):
        assert seals.setdefault((seal.validator, seal.height), seal.header) == seal.header
    updates: dict[bytes, bytes] = {}
    stored = simulation.stores.payloads.list_headers()
    for header in [*stored, *(header for block in simulation.blocks for header in block.body.headers)]:
        update = compute_update_id(header)
        assert updates.setdefault(build_identity_key(header), update) == update
    assert all(not block.body.evidence for block in simulation.blocks)


def require_undisturbed(simulation: Simulation) -> None:
    report = simulation.verify()
    assert report.height == ROUNDS
    assert report.rejected_records == 0
    require_no_equivocation(simulation)


@pytest.mark.slow
@pytest.mark.parametrize("scheme", SCHEMES)
@pytest.mark.parametrize("part", range(6))
def test_a_run_killed_at_any_write_resumes(scheme: str, part: int) -> None:
    """Every sixth write, from another one in each part: all of them together."""
    straight, writes = run_uninterrupted(scheme)
    for kill in range(part, writes, 6):
        simulation = Simulation(build_killed_run_settings(scheme))
        # A worker may store a last payload or not, so the last one may reach the end.
        run_until_killed(simulation, kill)
        heads = get_heads(simulation.blocks)

        simulation.run()
        require_undisturbed(simulation)
        assert get_heads(simulation.blocks)[: len(heads)] == heads, kill
        if scheme == "bsp":  # the open round is repeated
            assert get_heads(simulation.blocks) == straight, kill


@pytest.mark.parametrize("scheme", SCHEMES)
@pytest.mark.parametrize(
    ("codec", "writes"),
    slow_except(
        [("int16", 3), ("int16", 5), ("int16", 11), ("sparse", 4), ("sparse", 11), ("sign", 5)],
        ("int16", 11),
        ("sparse", 11),
    ),
)
@pytest.mark.slow
def test_a_run_that_is_killed_repeatedly_finishes(scheme: str, codec: str, writes: int) -> None:
    """Few writes per start are enough, because the duties follow from the stores. A residual takes one more."""
    simulation = Simulation(build_settings(scheme, params={"codec": codec}, rounds=ROUNDS))
    starts = 1
    while not run_until_killed(simulation, writes):
        starts += 1
        assert starts < 200
    require_undisturbed(simulation)


def start_and_kill(root: Path, settings: ResolvedSettings, writes: int) -> None:
    """A run in a directory, killed: only the operating system closes its files."""
    prepared = prepare_chain(settings, as_workload(task))
    learners = open_learners(settings, prepared.workload)
    with open_stores(root, settings, prepared) as stores:
        guarded = KillSwitch(writes).guard(stores)
        simulation = SimulationEngine(settings, EngineDeps(prepared, learners, guarded, Observer(), 2))
        try:
            with suppress(Killed):
                simulation.run(settings.rounds)
        finally:
            simulation.close()


@pytest.mark.parametrize("writes", slow_except([1, 8, 15, 22, 30, 36], 8, 30))
def test_a_killed_run_resumes_in_its_directory(tmp_path: Path, writes: int) -> None:
    settings = build_killed_run_settings("bsp")
    start_and_kill(tmp_path / "run", settings, writes)
    result = run_exactly(settings, task=task, directory=tmp_path / "run")
    assert get_heads(result.blocks) == run_uninterrupted("bsp")[0]
    report = verify_chain(open_chain(tmp_path / "run"), full=True)
    assert report.complete
    assert report.height == ROUNDS


@pytest.mark.parametrize("writes", slow_except(range(1, 38, 3), 4, 16, 28))
def test_a_run_resumes_after_a_power_cut(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, writes: int) -> None:
    """ROUND-15: what a seal speaks of is on disk before the seal: no validator can be made to seal another block."""
    settings, disk = build_killed_run_settings("bsp"), Disk(monkeypatch)
    with closing(disk):
        start_and_kill(tmp_path / "run", settings, writes)
        disk.cut_power(tmp_path / "run", tmp_path / "left")
    result = run_exactly(settings, task=task, directory=tmp_path / "left")
    assert get_heads(result.blocks) == run_uninterrupted("bsp")[0]
    assert verify_chain(open_chain(tmp_path / "left"), full=True).complete


@pytest.mark.parametrize("writes", slow_except([2, 8, 30], 8))
@pytest.mark.parametrize("damage", ["cut", "bent"])
def test_a_payload_that_a_crash_damaged_is_made_again(tmp_path: Path, writes: int, damage: str) -> None:
    settings, root = build_killed_run_settings("bsp"), tmp_path / "run"
    start_and_kill(root, settings, writes)
    height = len(list(root.glob("blocks/*.block")))
    opened = [each for each in FilePayloads(root / "payloads").list_headers() if each.base_height == height]
    assert opened
    for header in opened:
        path = root / "payloads" / get_payload_name(compute_update_id(header))
        data = path.read_bytes()
        path.write_bytes(data[:-9] if damage == "cut" else data[:-9] + bytes([data[-9] ^ 1]) + data[-8:])
    result = run_exactly(settings, task=task, directory=root)
    assert get_heads(result.blocks) == run_uninterrupted("bsp")[0]
    assert verify_chain(open_chain(root), full=True).complete


@pytest.mark.parametrize("writes", slow_except(range(2, 52, 3), 8, 23, 38))
def test_no_trainer_signs_twice_although_the_log_lost_more_than_the_payloads(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, writes: int
) -> None:
    """ROUND-2: with error feedback, which a restart forgets, a training made again gives another update."""
    settings, disk = build_settings("bsp", params={"codec": "sign"}, rounds=ROUNDS + 1), Disk(monkeypatch)
    with closing(disk):
        start_and_kill(tmp_path / "run", settings, writes)
        disk.cut_power(tmp_path / "run", tmp_path / "left")

    result = run_exactly(settings, task=task, directory=tmp_path / "left")

    updates: dict[bytes, bytes] = {}
    reader = open_chain(tmp_path / "left")
    held = FilePayloads(tmp_path / "left" / "payloads").list_headers()
    for header in [*held, *(header for block in result.blocks for header in block.body.headers)]:
        update = compute_update_id(header)
        assert updates.setdefault(build_identity_key(header), update) == update
    assert verify_chain(reader, full=True).complete


def test_a_torn_log_and_half_written_files_do_not_stop_a_run(tmp_path: Path) -> None:
    settings = build_killed_run_settings("bsp")
    root = tmp_path / "run"
    start_and_kill(root, settings, 33)
    with (root / "log").open("ab") as log:
        log.write(b"\0\0\1")
    (root / "payloads" / ".update.payload.1.1.part").write_bytes(b"half")
    result = run_exactly(settings, task=task, directory=root)
    assert get_heads(result.blocks) == run_uninterrupted("bsp")[0]
    assert verify_chain(open_chain(root), full=True).complete


@pytest.mark.slow
def test_a_finished_run_can_be_extended_any_number_of_times(tmp_path: Path) -> None:
    """One long run makes the same blocks as many short ones."""
    root = tmp_path / "run"
    options = {"task": "synthetic:examples=200", "trainers": 3, "workers": 1}
    for rounds in (1, 2, 3):
        result = run(directory=root, rounds=rounds, **options)
    straight = run(rounds=3, **options)
    assert get_heads(result.blocks) == get_heads(straight.blocks)
    assert sorted(result.tests) == [0, 1, 2, 3]
    assert verify_chain(open_chain(root), full=True).complete


@pytest.mark.slow
@pytest.mark.parametrize("change", [{"trainers": 7}, {"task": "synthetic"}])
def test_invalid_directory_of_another_run(tmp_path: Path, change: dict[str, Any]) -> None:
    settings, root = build_killed_run_settings("bsp"), tmp_path / "run"
    start_and_kill(root, settings, 8)
    before = {path: path.read_bytes() for path in (root / "log", root / "settings.json")}
    with pytest.raises(UsageError, match="was started with other settings"):
        start_and_kill(root, replace(settings, **change), 8)
    assert {path: path.read_bytes() for path in before} == before
