"""A round that lacks trainers says so, the advised plan continues it, and a long absence stays visible."""

import json
import logging
import re
import shlex
from types import SimpleNamespace

import pytest

import flobc
from flobc.analysis.absences import compute_attendance
from flobc.chain.trainer_rounds import describe_trainer_rounds, list_trainer_rounds
from flobc.cli.main import main
from flobc.config.parameters import read_values
from flobc.errors import DataError
from flobc.ops.doctor.attendance import check_attendance
from flobc.ops.doctor.release import name_release
from flobc.ops.doctor.target import DoctorTarget
from flobc.ops.open_round import follow_open_round
from flobc.preparation.resolve import change_params
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.messages import Seal, Status, encode_record
from flobc.research.simulation import runner
from flobc.research.simulation.engine import ChainStoppedError
from flobc.runtime.chain_metrics import ChainMetrics
from tests.support.dialogue import Chain, build_params
from tests.support.reconfiguration import ChangingChain
from tests.unit.analysis.test_notices import NotingMeter

TARGET = DoctorTarget(kafka="kafka:9092", ledgers=("ledger:7000",))


def stall(chain, *trainers):
    for trainer in trainers:
        chain.votes(chain.update(trainer), *[0] * chain.state.quorum)
    chain.expire()
    assert chain.state.is_open


def test_the_doctor_names_the_missing_trainers_and_its_share_continues_the_chain():
    """SYNC-30, CHAIN-16. A ledger's state lacks the open round's votes and its leave."""
    chain = ChangingChain(trainers=7, params=build_params("bsp"))
    chain.play_round()
    chain.play_round()
    certified_state = chain.state
    chain.announce(6, Status.STOPPED)
    stall(chain, 0, 1)

    finding = check_attendance(follow_open_round(certified_state, lambda count: chain.log[-count:]), TARGET)
    names = ", ".join(sorted(chain.state.get_name(one.public_key) for one in chain.trainers[2:6]))
    assert f"round 3 has updates of 2 of its 6 trainers, but needs 4 (--min-attendance), and waits for {names}." in (
        finding.message
    )
    assert name_release(finding, SimpleNamespace(name="r", namespace="n"), 0).fix.endswith("chain.minAttendance=33%")

    words = shlex.split(finding.fix)
    params = change_params(
        chain.state.params, read_values({"min_attendance": words[words.index("--min-attendance") + 1]})
    )
    chain.confirm(chain.build_plan(min_attendance_ppm=params.sync.min_attendance_ppm))
    chain.commit(chain.state.head.header.model)
    assert len(chain.play_round(0, 1).accepted) == 2


def test_a_flood_with_a_forged_seal_does_not_pass_for_a_round_in_time():
    chain = Chain(1, 6, build_params("bsp"))
    chain.play_round()
    chain.play_round()
    certified_state = chain.state
    stall(chain, 0, 1)

    forged_seal = encode_record(Seal(certified_state.chain, certified_state.validators[0], 1, bytes(32)))
    log = [*chain.log, *[b"junk"] * 5_000, forged_seal]
    with pytest.raises(DataError, match="Round 3 began before"):
        follow_open_round(certified_state, lambda count: log[-count:])


def test_the_doctor_warns_when_no_trainer_is_left_to_spare():
    chain = Chain(1, 6, build_params("bsp"))
    chain.play_round(0, 1, 2, 3, 4)
    assert check_attendance(chain.state, TARGET).level == "ok"

    chain.play_round(0, 1, 2, 3)
    finding = check_attendance(chain.state, TARGET)
    assert finding.level == "warning"
    assert "4 of the 6 trainers that are due, so one more silent trainer stalls the chain" in finding.message


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_node_logs_a_stall_once_and_shows_it_as_a_metric(caplog, is_restarted):
    chain = Chain(1, 6, build_params("bsp"))
    stall(chain, 0, 1)
    chain.votes(chain.update(2), 0)

    meter = NotingMeter()
    metrics = ChainMetrics(meter, build_initial_state(chain.genesis))
    with caplog.at_level(logging.WARNING):
        if not is_restarted:
            metrics.start_counting()
        for step in fold_log(build_initial_state(chain.genesis), chain.log):
            metrics.on_record(step)
        if is_restarted:
            metrics.start_counting()

    assert len(re.findall("after its deadline, round 1 has updates of . of its 6 trainers", caplog.text)) == 1
    assert meter.values["flobc_trainers", "lacking"] == 1


def test_trainers_that_are_only_slower_than_a_majority_get_no_lasting_notice():
    """SYNC-32: under ``bap``, only a long silence counts."""
    chain = Chain(1, 5, build_params("bap"))
    for height in range(12):
        chain.play_round(0, 1, 2 + height % 2)
    chain.play_round(2, 3, 4)
    (missed,) = compute_attendance(chain.state.params, chain.state.core).missed_rounds
    assert (missed.trainer, missed.num_absent) == (chain.trainers[4].public_key, 7)


def run_censored(monkeypatch, dropped, directory=None):
    """Run six trainers with a broker that drops the updates of some, except in the last round."""

    class Censoring(runner.FaultyEngine):
        def _deliver(self, header):
            keys = [self._deps.prepared.trainers[index].public_key for index in dropped]
            if header.trainer not in keys or header.base_height == 4:
                super()._deliver(header)

    monkeypatch.setattr(runner, "FaultyEngine", Censoring)
    settings = {"task": "examples.numpy_task:task", "trainers": 6, "validators": 1, "encryption": False}
    return flobc.run(scenario={"run": settings}, rounds=5, workers=1, directory=directory)


def test_a_broker_that_drops_more_than_a_third_stops_the_run(monkeypatch):
    """SYNC-30."""
    words = "needs 4 .* waits for trainer-1, trainer-2, trainer-3; start them, or set min_attendance: 50%"
    with pytest.raises(ChainStoppedError, match=words):
        run_censored(monkeypatch, (1, 2, 3))


def test_trainers_that_the_broker_lets_into_the_last_block_keep_their_notice(monkeypatch, tmp_path, capsys):
    """SYNC-32."""
    result = run_censored(monkeypatch, (1, 2), tmp_path / "run")
    assert len(result.state.head.body.decisions) == 6
    assert [row["cause"] for row in result.notices if row["kind"] == "absent"] == ["missed_rounds"] * 2
    assert [trainer.rounds for trainer in result.verify(full=False).trainers] == [1, 1, 5, 5, 5, 5]

    capsys.readouterr()
    assert main(["status", str(tmp_path / "run"), "--json"]) == 0
    status = json.loads(capsys.readouterr().out)
    assert (status["trainers"], status["trainers_taking_part"]) == (6, 4)
    assert "trainer-1, which was absent from 4 of its 5 rounds" in str(status["notices"])


def test_the_rounds_of_thousands_of_trainers_fit_one_line():
    counts = {number.to_bytes(2): 100 - number % 3 for number in range(3000)} | {b"x": 1}
    line = describe_trainer_rounds(list_trainer_rounds(counts, bytes.hex), 100)
    assert re.fullmatch(r"of 100 rounds, 78 in 1; .{60,70} in 98; 2989 others in 98 to 100", line)
