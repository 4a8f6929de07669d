"""Polling until a condition holds."""

import time
from collections.abc import Callable

from flobc.errors import TransientError

POLL_S = 0.5


def wait_until[T](attempt: Callable[[], T], what: str, timeout_s: float) -> T:
    """Repeat an attempt every ``POLL_S`` seconds until it succeeds, and return its result.

    Args:
        attempt: The function to call. It has failed if it returns False or raises TransientError. Any other result,
            including None, is a success.
        what: The awaited thing, for the message.
        timeout_s: How long to keep trying. The time is checked after each failure, so a running attempt is never
            interrupted, and the last attempt may begin up to ``POLL_S`` after the timeout.

    Raises:
        TransientError: If an attempt fails after ``timeout_s``. The message includes the last error of an attempt.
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
