"""Which processes a system has, and that a plan written before trainers shared processes still loads."""

import dataclasses
import json
from pathlib import Path

import pytest

from flobc.chain.local_system_directory import MARKER, SystemPlan, load_plan
from flobc.errors import DataError
from flobc.ops.local.system import _build_environment
from tests.support.settings import make_settings

PLAN = SystemPlan("localhost:1", "localhost:2", ("localhost:3",), ("localhost:4",), trainers=7, trainers_per_process=3)


def write(root: Path, **changes: object) -> None:
    data = {name: value for name, value in (dataclasses.asdict(PLAN) | changes).items() if value is not None}
    (root / MARKER).write_text(json.dumps(data))


@pytest.mark.parametrize(("per_process", "processes"), [(1, 7), (2, 4), (3, 3), (7, 1), (50, 1)])
def test_there_are_as_many_trainer_processes_as_it_takes(per_process: int, processes: int) -> None:
    plan = dataclasses.replace(PLAN, trainers_per_process=per_process)
    trainers = [index for role, index in plan.list_nodes() if role == "trainer"]
    assert trainers == list(range(processes))


def test_plans_are_read_back_old_ones_too(tmp_path: Path) -> None:
    write(tmp_path)
    assert load_plan(tmp_path) == PLAN
    write(tmp_path, trainers_per_process=None)
    assert load_plan(tmp_path) == dataclasses.replace(PLAN, trainers_per_process=1)


@pytest.mark.parametrize(
    "changes", [{"trainers_per_process": 0}, {"trainers": "many"}, {"ledgers": 5}, {"kafka": None}]
)
def test_a_damaged_plan_is_named_in_one_sentence(tmp_path: Path, changes: dict[str, object]) -> None:
    write(tmp_path, **changes)
    with pytest.raises(DataError, match=r"system.json is damaged \(.+\); restore it") as refused:
        load_plan(tmp_path)
    assert "\n" not in str(refused.value)


def test_a_process_is_told_of_its_trainers_and_their_keys(tmp_path: Path) -> None:
    settings = make_settings(trainers=7)
    several = _build_environment(tmp_path, settings, PLAN, "trainer", 2)
    assert several["FLOBC_KEY"] == str(tmp_path / "nodes" / "trainer-{index}" / "key")
    assert (several["FLOBC_INDEX"], several["FLOBC_SHARDS"], several["FLOBC_TRAINERS_PER_PROCESS"]) == ("2", "7", "3")
    alone = _build_environment(tmp_path, settings, dataclasses.replace(PLAN, trainers_per_process=1), "trainer", 2)
    assert alone["FLOBC_KEY"] == str(tmp_path / "nodes" / "trainer-2" / "key")
    assert "FLOBC_TRAINERS_PER_PROCESS" not in alone


def test_a_plan_may_have_an_explorer(tmp_path: Path) -> None:
    """Older plans have none."""
    plan = dataclasses.replace(PLAN, explorer="localhost:8")
    assert plan.list_nodes()[-1] == ("explorer", 0)
    assert all(role != "explorer" for role, _ in PLAN.list_nodes())
    write(tmp_path, explorer="localhost:8")
    assert load_plan(tmp_path) == plan
    write(tmp_path, explorer=None)
    assert load_plan(tmp_path) == PLAN
    variables = _build_environment(tmp_path, make_settings(trainers=7), plan, "explorer", 0)
    assert (variables["FLOBC_LISTEN"], variables["FLOBC_LEDGERS"]) == ("localhost:8", "localhost:3")
    assert "FLOBC_KEY" not in variables


def test_services_write_spans_where_that_is_asked_for(tmp_path: Path) -> None:
    """Older plans ask for none, and the explorer has none."""
    plan = dataclasses.replace(PLAN, traces=True)
    write(tmp_path, traces=True)
    assert load_plan(tmp_path) == plan
    write(tmp_path, traces=None)
    assert load_plan(tmp_path) == PLAN
    settings = make_settings(trainers=7)
    variables = _build_environment(tmp_path, settings, plan, "ledger", 0)
    assert variables["FLOBC_TRACES_FILE"] == str(tmp_path / "traces" / "ledger-0.jsonl")
    for role, of in (("explorer", plan), ("ledger", PLAN)):
        assert "FLOBC_TRACES_FILE" not in _build_environment(tmp_path, settings, of, role, 0)
