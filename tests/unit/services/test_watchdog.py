"""A service ends when its loop or a reader hangs, and only then."""

import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from flobc.errors import FlobcError, TransientError
from flobc.node.topic_threads import TopicReader
from flobc.ports.topics import Entry
from flobc.runtime import watchdog
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.main import EXIT_STOPPED
from tests.support.memory_topics import MemoryBroker, MemoryTopic
from tests.support.services import TASK, ServiceSimulation
from tests.support.settings import make_settings
from tests.support.waiting import wait_until


@pytest.fixture(autouse=True)
def _quick_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watchdog, "CHECK_S", 0.05)
    monkeypatch.setattr(watchdog, "STALLED_CHECKS", 40)


@pytest.fixture
def released() -> Iterator[threading.Event]:
    """What a hanging thread waits for, so that it ends after the test."""
    event = threading.Event()
    yield event
    event.set()


@pytest.mark.slow
def test_a_service_whose_loop_hangs_ends(tmp_path: Path) -> None:
    program = """
import threading
from flobc.runtime import main, watchdog
from flobc.runtime.settings import ProgramSettings

def run(settings, loop):
    loop.scheduler.post(threading.Event().wait)
    loop.run()

main.DRAIN_S = 0.1
watchdog.CHECK_S = 0.005
main.run_service("flobc-node", "A node.", ProgramSettings, run, arguments=("--settings", "settings"))
"""
    (tmp_path / "settings").write_text("FLOBC_GENESIS=genesis\n")
    command = [sys.executable, "-c", program]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == EXIT_STOPPED
    assert "The event loop has made no progress" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(("partitions", "reader"), [(1, "the log"), (8, "updates")])
def test_a_service_whose_reader_hangs_ends(
    partitions: int, reader: str, released: threading.Event, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    system = ServiceSimulation(make_settings(task=TASK, trainers=1, validators=1), tmp_path)
    system.start_validator(0)
    system.start_ledger()
    read = MemoryTopic.read

    def read_or_hang(topic: MemoryTopic, timeout_s: float) -> list[Entry]:
        if topic.partitions == partitions:
            released.wait()
        return read(topic, timeout_s)

    monkeypatch.setattr(MemoryTopic, "read", read_or_hang)
    validator, _ = system.validators[0]
    (ledger,) = system.others
    for service in (validator, ledger) if reader == "the log" else (validator,):
        wait_until(lambda service=service: service.error is not None, "the end of the service")
        with pytest.raises(FlobcError, match=f"The reader of {reader} has made no progress"):
            service.stop()
    if reader == "updates":
        ledger.stop()  # it has been idle for as long, and raises no error


@pytest.mark.slow
def test_a_service_keeps_running_while_its_topic_is_unreachable(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_topic: MemoryTopic, _timeout_s: float) -> list[Entry]:
        raise TransientError("Kafka is down.", 0.2)

    monkeypatch.setattr(MemoryTopic, "read", fail)
    loop = EventLoop()
    reader = TopicReader(MemoryBroker().open("log"), loop.scheduler, lambda _: None, loop.fail)
    loop.watchdog.watch("The reader", reader.get_progress)
    reader.start({})
    loop.scheduler.call_later(3_000, loop.stop)
    loop.run()
    reader.stop(1)
    assert loop.failure is None
