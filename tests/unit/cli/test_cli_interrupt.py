"""A terminal that was closed ends a command as Ctrl-C does, so that it can tidy up."""

import io
import os
import pty
import signal
import sys
from collections.abc import Iterator

import pytest

from flobc.cli.main import Interrupted, stoppable


@pytest.fixture(autouse=True)
def no_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    """No terminal, or a test run from one would let go of it."""
    for name in ("stdout", "stderr"):
        monkeypatch.setattr(sys, name, io.StringIO())


@pytest.fixture(autouse=True)
def default_sighup() -> Iterator[None]:
    """SIGHUP has its default action: a test run that ``nohup`` started inherits that it is ignored."""
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGHUP, before)


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143), (signal.SIGHUP, 129)])
def test_each_signal_interrupts_once(number: signal.Signals, code: int) -> None:
    before = signal.getsignal(number)
    with stoppable() as stop, pytest.raises(Interrupted):
        signal.raise_signal(number)
    assert stop.exit_code == code
    assert signal.getsignal(number) is before


def test_a_command_under_nohup_continues() -> None:
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        with stoppable() as stop:
            signal.raise_signal(signal.SIGHUP)
        assert stop.number is None
    finally:
        signal.signal(signal.SIGHUP, before)


def test_nothing_is_written_to_a_closed_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    """To write to it is an error, which would hide why the command ended."""
    terminal, ours = pty.openpty()
    with os.fdopen(ours, "w") as stream:
        monkeypatch.setattr(sys, "stderr", stream)
        with stoppable() as stop:
            os.close(terminal)
            with pytest.raises(Interrupted):
                signal.raise_signal(signal.SIGHUP)
        print("Stopped", file=sys.stderr, flush=True)
    assert stop.exit_code == 129
