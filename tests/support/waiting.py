"""How tests wait: for an event, with a deadline that only ends a test that hangs."""

import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

PATIENCE_S = 120.0
"""For what must happen. A passing test never waits this long, even on a machine with five times too much work."""
NEVER_S = 3_600.0
"""For a timeout that must not be the reason why something ends. It is longer than ``PATIENCE_S``."""


def wait_until(condition: Callable[[], bool], what: str = "The awaited event") -> None:
    """Return as soon as the condition holds."""
    until_s = time.monotonic() + PATIENCE_S
    pause_s = 0.001  # most events of threads come at once
    while not condition():
        assert time.monotonic() < until_s, f"{what} did not happen within {PATIENCE_S} s"
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, 0.01)


def start(function: Callable[..., Any], *arguments: Any) -> Future[Any]:
    """Call a function in a thread of its own, which does not keep the process alive if the call hangs."""
    result: Future[Any] = Future()

    def call() -> None:
        try:
            result.set_result(function(*arguments))
        except BaseException as error:
            result.set_exception(error)

    threading.Thread(target=call, daemon=True).start()
    return result


def finish(function: Callable[..., Any], *arguments: Any) -> Any:
    """Return or raise what a function does, and fail if it hangs."""
    return start(function, *arguments).result(PATIENCE_S)
