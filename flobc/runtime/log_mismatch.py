"""Report that Kafka has given a service other records on a second reading (CHAIN-55).

The service starts again at once, so the report is kept in a file, from which the next start sets the metric.
"""

import contextlib
import time
from pathlib import Path

from flobc.errors import LogLostError
from flobc.runtime.event_loop import EventLoop

FILE_NAME = "log-mismatch"
"""Name of a file in a service's data directory. Its line is a warning of ``flobc doctor``."""
KEEP_S = 24 * 3600
"""The service has repaired itself, but its operator should still see the warning on the next day."""


class MismatchReport:
    """Shows an earlier start's report until it expires, and writes a new one."""

    def __init__(self, directory: Path, loop: EventLoop) -> None:
        self._path = directory / FILE_NAME
        self._loop = loop

        remaining_s = 0.0
        with contextlib.suppress(OSError):  # usually there is no report
            remaining_s = self._path.stat().st_mtime + KEEP_S - time.time()

        if remaining_s > 0:
            loop.metrics.set("flobc_log_mismatch", 1)
            loop.scheduler.call_later(int(1000 * remaining_s), self._clear)
        else:
            self._clear()

    def restart(self, error: LogLostError) -> None:
        """Write the report, and make the service start again."""
        with contextlib.suppress(OSError):  # other parts report a full disk
            self._path.write_text(f"{error} It has started again from its checkpoint; check Kafka's brokers.\n")
        self._loop.fail(error)

    def _clear(self) -> None:
        self._loop.metrics.set("flobc_log_mismatch", 0)
        with contextlib.suppress(OSError):
            self._path.unlink(missing_ok=True)
