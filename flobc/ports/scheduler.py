"""Port: time and concurrent jobs."""

from collections.abc import Callable
from typing import Protocol


class Scheduler(Protocol):
    """Runs jobs on worker threads and passes their results back to the event loop, one at a time."""

    @property
    def now_ms(self) -> int:
        """Milliseconds since the scheduler started."""

    def submit[T](self, kind: str, work: Callable[[], T], duration_ms: int, done: Callable[[T], None]) -> None:
        """Start a job, and return at once.

        Args:
            kind: Groups jobs that take about equally long, such as ``train``.
            work: Runs on a worker thread. If it raises an exception, ``run_until`` raises it.
            duration_ms: How long the job takes on a virtual clock. A real clock ignores it.
            done: Called on the loop with the result of ``work``.
        """

    def call_later(self, delay_ms: int, callback: Callable[[], None]) -> None:
        """Call ``callback`` on the loop after ``delay_ms``."""

    def post(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` on the loop as soon as possible. This is the only method that other threads may call."""

    def run_until(self, finished: Callable[[], bool]) -> bool:
        """Run the loop on the calling thread.

        Args:
            finished: Asked before the first event and after each one. The loop ends when it returns True.

        Returns:
            False if no job or timer was left before that.
        """
