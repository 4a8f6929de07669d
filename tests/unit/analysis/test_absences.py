"""Simulated trainers that stop, crash or are slow: what they cost, and what commands, metrics and cards say of them."""

import json

import httpx
import pytest

import flobc
from flobc.analysis.absences import compute_attendance
from flobc.chain.readers import open_chain
from flobc.cli.main import main
from flobc.explorer.server import WebServer
from flobc.explorer.state import Explorer
from flobc.ops.doctor.training import HEALTH, check_run
from flobc.protocol.consensus.state_machine import fold_log
from flobc.runtime.chain_metrics import ChainMetrics
from tests.support.waiting import wait_until
from tests.unit.analysis.test_notices import NotingMeter

CRASH = {"at": "1s", "what": "crash", "trainers": [4]}
LEAVE = {"at": "3500ms", "what": "leave", "trainers": [0, 1, 2]}


def run(events, sync="bsp", rounds=7, directory=None, **sections):
    settings = {"task": "examples.numpy_task:task", "trainers": 5, "validators": 1, "sync": sync}
    scenario = {"run": settings, "speeds": {"training": "2s"}, "churn": {"events": events}}
    return flobc.run(scenario=scenario | sections, rounds=rounds, workers=1, directory=directory)


def list_deadlines(result):
    return [row["height"] for row in result.history if row["closing"] == "deadline"]


def list_causes(result):
    return [item.cause for item in compute_attendance(result.state.params, result.state.core).absences]


@pytest.mark.parametrize("sync", ["bsp", "ssp", "bap"])
def test_trainers_that_leave_and_return_cost_no_deadline(sync):
    """SYNC-23, SYNC-24."""
    result = run([LEAVE, {"at": "9s", "what": "return", "trainers": [0]}], sync)
    assert list_deadlines(result) == []
    assert list_causes(result) == ["stopped"] * 2


def test_a_trainer_that_was_cut_off_returns_by_itself():
    """SYNC-25, SYNC-26."""
    result = run([], partitions=[{"from": "1s", "to": "70s", "trainers": [4]}])
    assert list_deadlines(result) == [1]
    assert len(result.state.head.body.decisions) == 5
    assert list_causes(result) == []


def test_rounds_keep_waiting_for_a_trainer_that_is_slow_but_runs():
    """SYNC-24, SYNC-25: it gets ``liveness_rounds`` rounds, and one more after as many blocks."""
    result = run([], rounds=11, speeds={"training": "2s", "stragglers": [{"share": "20%", "factor": 100}]})
    assert list_deadlines(result) == [1, 2, 3, 4, 5, 10]


def test_a_dead_trainer_is_named_although_no_round_waited_for_it():
    result = run([CRASH], "bap")
    assert list_deadlines(result) == []
    assert list_causes(result) == ["unknown"]


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    """SYNC-25: a site that fails in its first training costs one deadline."""
    directory = tmp_path_factory.mktemp("absent") / "chain"
    assert list_deadlines(run([CRASH], rounds=3, directory=directory)) == [1]
    return directory


def test_status_doctor_and_card_name_a_site_that_failed(root, tmp_path, capsys):
    assert main(["status", str(root), "--json"]) == 0
    status = json.loads(capsys.readouterr().out)
    (notice,) = status["notices"]
    assert notice["message"].startswith("Only 4 of 5 trainers take part: trainer-4 is absent, with no update in any")
    assert (status["trainers"], status["trainers_taking_part"]) == (5, 4)
    assert [(item.level, item.message) for item in check_run(root) if item.check != HEALTH] == [
        ("warning", notice["message"])
    ]
    assert main(["model", "export", str(root), "--out", str(tmp_path / "model"), "--quiet"]) == 0
    card = (tmp_path / "model" / "README.md").read_text()
    assert "At block 3, 4 of 5 trainers took part." in card
    assert f"trainer-4, `{notice['keys'][0]}` | no update in any block | deadline" in card
    assert f"rounds with its update, of 3 |\n| --- | --- |\n| trainer-4, `{notice['keys'][0]}` | 0 |" in card

    for verified in (root, tmp_path / "model"):
        assert main(["verify", str(verified)]) == 0
        assert "of 3 rounds, trainer-4 in 0; trainer-0, trainer-1, trainer-2, trainer-3 in 3" in capsys.readouterr().out


def test_metrics_count_a_site_that_failed(root):
    reader, meter = open_chain(root), NotingMeter()
    metrics = ChainMetrics(meter, reader.begin())
    for step in fold_log(reader.begin(), reader.records()):
        metrics.on_record(step)
    assert meter.values["flobc_trainers", "active"] == 4
    assert meter.values["flobc_trainers_absent", "deadline"] == meter.values["flobc_notices", "absent"] == 1


def test_the_explorer_names_a_site_that_failed(root):
    explorer = Explorer(open_chain(root), True)
    server = WebServer(explorer)
    try:
        address = server.start("127.0.0.1:0")
        wait_until(lambda: explorer.index.height == 3, "the index")
        assert httpx.get(address).text.count(">Evidence</a>") == 1
        assert "Only 4 of 5 trainers take part" in httpx.get(f"{address}/health").text
        assert httpx.get(f"{address}/trainers").text.count("with no update in any block") == 1
    finally:
        server.stop()
