"""Measure how the CPU time of this process is divided among some functions."""

import threading
import time
from collections.abc import Callable, Sequence
from typing import Any

TimedFunctions = Sequence[tuple[str, Any, str]]
"""For each function: the name of its stage, the module or class in which callers find it, and its name there."""


class Stopwatch:
    """Measures the CPU seconds of each stage, as a sum over all threads, without the stages within it."""

    def __init__(self, stages: TimedFunctions) -> None:
        """Replace the functions of the stages. This slows them down until the process ends."""
        self._names = dict.fromkeys(name for name, _, _ in stages)
        self.laps: list[tuple[str, float]] = []
        self._local = threading.local()
        for name, owner, attribute in stages:
            setattr(owner, attribute, self._wrap(name, getattr(owner, attribute)))

    def add_up(self) -> dict[str, float]:
        """Return the seconds of each stage."""
        return {name: sum(lap_s for stage, lap_s in self.laps if stage == name) for name in self._names}

    def _wrap(self, name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        def timed(*args: Any, **kwargs: Any) -> Any:
            outer = self._switch(name)
            try:
                return function(*args, **kwargs)
            finally:
                self._switch(outer)

        return timed

    def _switch(self, name: str) -> str:
        """Count this thread's time for the stage ``name`` from now on. Return the previous stage, or ""."""
        now_s = time.thread_time()
        previous, since_s = getattr(self._local, "stage", ("", 0.0))
        if previous:
            self.laps.append((previous, now_s - since_s))
        self._local.stage = (name, now_s)
        return previous
