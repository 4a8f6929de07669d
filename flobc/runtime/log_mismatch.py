"""Report that Kafka has given a service other records on a second reading (CHAIN-55).

The service starts again at once, so the next start finds the report among its problems, and sets the metric.
"""

import time

from flobc.errors import LogLostError
from flobc.runtime.event_loop import EventLoop

KEEP_S = 24 * 3600
"""The service has repaired itself, but its operator should still see the warning on the next day."""


class MismatchReport:
    """Shows an earlier start's report until it expires, and writes a new one."""

    def __init__(self, loop: EventLoop) -> None:
        self._loop = loop

        reports = loop.problems.get("log-mismatch")
        remaining_s = reports[0].reported_s + KEEP_S - time.time() if reports else 0
        if remaining_s > 0:
            loop.metrics.set("flobc_log_mismatch", 1)
            loop.scheduler.call_later(int(1000 * remaining_s), self._clear)
        else:
            self._clear()

    def restart(self, error: LogLostError) -> None:
        """Write the report, and make the service start again."""
        sentence = f"{error} It has started again from its checkpoint; check Kafka's brokers."
        self._loop.problems.report("log-mismatch", [sentence])
        self._loop.fail(error)

    def _clear(self) -> None:
        self._loop.metrics.set("flobc_log_mismatch", 0)
        self._loop.problems.report("log-mismatch", [])
