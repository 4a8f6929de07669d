"""Holds the trainers of a real system before a round, so that its chain moves only when its test asks.

A chain that moves by itself fills two cores, and grows while its test looks at something else.
"""

import os
import time
from pathlib import Path

_POLL_S = 0.05


class RoundGate:
    """The gate of the system in ``root``. Test and trainers share it as a folder beside ``root``.

    The folder has a file for each round that may be trained, and the file ``open`` while every round may. A round that
    one trainer has begun stays allowed, so closing the gate makes no round wait for its deadline.
    """

    def __init__(self, root: Path) -> None:
        self._folder = root.with_name(f"{root.name}.gate")

    def allow(self, last_round: int) -> None:
        """Let trainers train all rounds up to this one. Before the first call, there is no gate."""
        self._folder.mkdir(parents=True, exist_ok=True)
        for number in range(last_round + 1):
            (self._folder / str(number)).touch()

    def is_open(self) -> bool:
        return (self._folder / "open").exists()

    def open(self) -> None:
        (self._folder / "open").touch()

    def close(self) -> None:
        (self._folder / "open").unlink()

    def wait_for_round(self, number: int) -> None:
        allowed = self._folder / str(number)
        while self._folder.exists() and not allowed.exists():
            if self.is_open():
                allowed.touch()
            else:
                time.sleep(_POLL_S)


def wait_for_round(number: int) -> None:
    """In a task: wait until this round may be trained, if the process is a trainer of a system."""
    node = Path(os.environ.get("FLOBC_DATA", ""))
    if node.match("nodes/trainer-*"):
        RoundGate(node.parents[1]).wait_for_round(number)
