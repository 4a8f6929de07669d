"""Polling until a condition holds."""

from __future__ import annotations

import time
from collections.abc import Callable

from flobc.errors import TransientError

POLL_S = 0.5


def wait_until(is_so: Callable[[], bool], what: str, timeout_s: float) -> None:
    """Poll ``is_so`` until it returns True. If it raises TransientError, that counts as False.

    **Raises** TransientError after ``timeout_s``. Its message contains the message of the last error that ``is_so``
    raised.
    """
    until_s = time.monotonic() + timeout_s
    reason = "see its logs."
    while True:
        try:
            if is_so():
                return
        except TransientError as error:
            reason = str(error)
        if time.monotonic() > until_s:
            raise TransientError(f"Timed out after {timeout_s:.0f} s waiting for {what}: {reason}", POLL_S)
        time.sleep(POLL_S)
