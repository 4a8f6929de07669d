"""Ends a service whose loop or readers hang, so that it does not look healthy while it does nothing.

Progress means that a thread comes back from what it does, with or without a result. An idle loop and a reader that
cannot reach Kafka both do. So a service is not restarted while its chain waits or a server is down.
"""

import threading
from collections.abc import Callable
from dataclasses import dataclass

from flobc.errors import FlobcError

CHECK_S = 1.0
STALLED_CHECKS = 120
"""A thread hangs if it makes no progress in this many checks. Checks are counted instead of seconds, so the time in
which the whole process is suspended does not count."""

GetProgress = Callable[[], int | None]
"""Returns a number that changes while a thread works, or None while it has nothing to do. It must not block."""


@dataclass
class _Watched:
    name: str
    get_progress: GetProgress
    last: int | None = None
    stalled_checks: int = 0


class Watchdog:
    """Watches threads from its own thread, until ``stopping`` is set. Calls ``on_hang`` if one of them hangs."""

    def __init__(self, stopping: threading.Event, on_hang: Callable[[FlobcError], None]) -> None:
        self._stopping = stopping
        self._on_hang = on_hang
        self._watched: list[_Watched] = []

    def watch(self, name: str, get_progress: GetProgress) -> None:
        """Add a thread. ``name`` is the subject of the error message, such as "The event loop"."""
        self._watched.append(_Watched(name, get_progress))

    def start(self) -> None:
        """Start to watch."""
        threading.Thread(target=self._run, name="flobc-watchdog", daemon=True).start()

    def _run(self) -> None:
        while not self._stopping.wait(CHECK_S):
            for watched in self._watched:
                self._check(watched)

    def _check(self, watched: _Watched) -> None:
        progress = watched.get_progress()
        is_stalled = progress is not None and progress == watched.last
        watched.stalled_checks = watched.stalled_checks + 1 if is_stalled else 0
        watched.last = progress

        if watched.stalled_checks == STALLED_CHECKS:
            self._on_hang(
                FlobcError(
                    f"{watched.name} has made no progress for {STALLED_CHECKS * CHECK_S:.0f} s, so this service ends; "
                    "start it again."
                )
            )
