"""Polling until a condition holds."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

from flobc.errors import TransientError

POLL_S = 0.5

T = TypeVar("T")


def wait_until(attempt: Callable[[], T], what: str, timeout_s: float) -> T:
    """Repeat an attempt until it succeeds, and return its result.

    Args:
        attempt: It has not succeeded if it returns False or raises TransientError.
        what: The awaited thing, for the message.
        timeout_s: The time after which no further attempt begins.

    Raises:
        TransientError: After ``timeout_s``. Its message contains that of the attempt's last error.
    """
    until_s = time.monotonic() + timeout_s
    reason = "see its logs."
    while True:
        try:
            if (result := attempt()) is not False:
                return result
        except TransientError as error:
            reason = str(error)
        if time.monotonic() > until_s:
            raise TransientError(f"Timed out after {timeout_s:.0f} s waiting for {what}: {reason}", POLL_S)
        time.sleep(POLL_S)
