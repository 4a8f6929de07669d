"""A fork of this process."""

import signal

import pytest

from flobc.learning.pytorch.device import can_fork
from flobc.node.forking import ForkedProcess


@pytest.mark.skipif(not can_fork(), reason="needs fork")
def test_a_process_can_be_awaited_if_the_system_keeps_no_exit_codes() -> None:
    """Some supervisors ignore SIGCHLD. ``flobc verify`` then reported an error for a valid chain."""
    before = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    try:
        process = ForkedProcess(lambda: None)
        assert process.wait() == 0
        process.kill()
    finally:
        signal.signal(signal.SIGCHLD, before)
