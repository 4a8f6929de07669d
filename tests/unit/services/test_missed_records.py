"""CHAIN-55: services that have missed a record notice it, say so, and continue after a new start."""

import urllib.request
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path

import pytest

from flobc.errors import LogLostError
from flobc.node.log_monitor import LogMonitor
from flobc.ops.doctor.local_system import check_health_issues
from flobc.ports.topics import Entry
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.messages import VoteBatch, get_record_type
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.log_mismatch import MismatchReport
from flobc.runtime.problems import Problem
from tests.support.services import ServiceSimulation
from tests.support.waiting import wait_until


class MisledMonitor(LogMonitor):
    """Misses the first batch of votes, but only on its first reading."""

    has_missed = False

    def take(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            if not self.has_missed and entry.value[0] == get_record_type(VoteBatch):
                self.has_missed = True
            else:
                super().take([entry])


def test_two_validators_and_a_ledger_miss_a_record(
    simulation: ServiceSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The other two validators check the log as often, and never start again."""
    monkeypatch.setattr("flobc.node.log_monitor.get_check_delay_ms", lambda *_, **__: 200)
    with pytest.MonkeyPatch.context() as patch:
        for module in ("flobc_validator.service", "flobc_ledger.service"):
            patch.setattr(f"{module}.LogMonitor", MisledMonitor)
        simulation.start_ledger()
        for index in (0, 1):
            simulation.start_validator(index)
        wait_until(lambda: simulation.models.get(simulation.genesis.initial_model) is not None, "the ledger's start")
    for index in (2, 3):
        simulation.start_validator(index)
    for index in range(3):
        simulation.start_trainer(index)

    misled = [simulation.validators.pop(0)[0], simulation.validators.pop(1)[0], simulation.others.pop()]
    wait_until(lambda: all(service.error for service in misled), "the end of the misled services")
    assert [type(service.error) for service in misled] == [LogLostError] * 3
    assert simulation.get_height(2) == 0

    for index in (0, 1):
        simulation.start_validator(index)
    simulation.start_ledger()
    simulation.wait_for_height(2)


def test_services_start_again_from_before_a_record_that_a_certified_block_has_passed(
    simulation: ServiceSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """CHAIN-22: validators then restore their block, so that a reader of the whole log reaches it too."""
    monkeypatch.setattr("flobc.node.log_monitor.get_check_delay_ms", lambda *_, **__: 200)
    monkeypatch.setattr("flobc.runtime.log_start_position.INTERVAL_MS", 0)
    monkeypatch.setattr("flobc_ledger.pruning.SPACING", 1)
    simulation.pause_at(3)
    simulation.start()
    simulation.wait_for_height(3)
    wait_until(lambda: bool(simulation.checkpoints.list_heights()), "a ledger's checkpoint")

    services = [thread for thread, _ in simulation.validators.values()] + simulation.others
    simulation.validators.clear()
    simulation.others = []
    simulation.broker.replace("log", 0, b"another record")
    wait_until(lambda: all(isinstance(service.error, LogLostError) for service in services), "the mismatch")
    assert not simulation.checkpoints.list_heights()

    for index in range(4):
        simulation.start_validator(index)
    simulation.start_ledger()
    simulation.advance_to(5)
    *_, last_step = fold_log(build_initial_state(simulation.genesis), simulation.read_log())
    assert last_step.after.height == 5


def read_gauge(loop: EventLoop) -> str:
    address = loop.metrics.serve("127.0.0.1:0")
    with closing(loop.metrics), urllib.request.urlopen(f"http://{address}/metrics") as answer:
        lines = answer.read().decode().splitlines()
    return next(line.split()[-1] for line in lines if line.startswith("flobc_log_mismatch"))


def test_the_next_start_reports_a_mismatch_for_a_day(tmp_path: Path) -> None:
    directory = tmp_path / "nodes" / "validator-0"
    directory.mkdir(parents=True)
    loop = EventLoop(workers=1, directory=directory)
    MismatchReport(loop).restart(LogLostError("Kafka now has other records."))
    assert isinstance(loop.failure, LogLostError)

    loop = EventLoop(workers=1, directory=directory)
    MismatchReport(loop)
    (finding,) = check_health_issues(tmp_path)
    assert (finding.level, finding.check) == ("warning", "validator-0")
    assert finding.message.startswith("Kafka now has other records. It has started again")
    assert read_gauge(loop) == "1.0"

    loop.problems.replace("log-mismatch", [Problem("log-mismatch", finding.message, reported_s=0)])
    loop = EventLoop(workers=1, directory=directory)
    MismatchReport(loop)
    assert not list(check_health_issues(tmp_path))
    assert read_gauge(loop) == "0.0"
