"""The clock of a simulated node."""

from collections import Counter
from collections.abc import Callable

from flobc.ports.scheduler import Scheduler
from flobc.protocol.parameter_fields import PPM


class NodeClock:
    """The ``Scheduler`` of one simulated node. Its clock may be wrong, and ``stop`` cancels its callbacks.

    Args:
        simulation: The true clock, which runs the callbacks.
        after: Called after every callback.
        drift_ppm: How much faster this clock runs than the true one, in parts per million.
        offset_ms: The constant error of this clock.
    """

    def __init__(
        self, simulation: Scheduler, after: Callable[[], object], drift_ppm: int = 0, offset_ms: int = 0
    ) -> None:
        self._simulation = simulation
        self._after = after
        self._drift_ppm = drift_ppm
        self._offset_ms = offset_ms
        self.is_running = True
        self.jobs: Counter[str] = Counter()
        """Number of running jobs by kind."""

    @property
    def now_ms(self) -> int:
        """The time that this node's clock shows, which may be wrong."""
        now_ms = self._simulation.now_ms
        return max(0, now_ms + now_ms * self._drift_ppm // PPM + self._offset_ms)

    def submit[T](self, kind: str, work: Callable[[], T], duration_ms: int, done: Callable[[T], None]) -> None:
        """Schedule ``work``. It takes ``duration_ms`` of true time, whatever this node's clock shows."""
        self.jobs[kind] += 1

        def finish(result: T) -> None:
            self.jobs[kind] -= 1
            self._do(lambda: done(result))

        self._simulation.submit(kind, work, duration_ms, finish)

    def call_later(self, delay_ms: int, callback: Callable[[], None]) -> None:
        """Call ``callback`` when the node's clock has advanced by ``delay_ms``."""
        # Rounded up, or a node with a fast clock that waits for 1 ms would keep the virtual time from advancing.
        true_delay_ms = -(-delay_ms * PPM // (PPM + self._drift_ppm))
        self._simulation.call_later(true_delay_ms, lambda: self._do(callback))

    def post(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` in the next turn of the loop."""
        self._simulation.post(lambda: self._do(callback))

    def run_until(self, finished: Callable[[], bool]) -> bool:
        """Run the simulation's loop until ``finished()`` returns True."""
        return self._simulation.run_until(finished)

    def stop(self) -> None:
        """Stop the node: none of its callbacks run any more."""
        self.is_running = False

    def _do(self, callback: Callable[[], None]) -> None:
        if self.is_running:
            callback()
            self._after()
