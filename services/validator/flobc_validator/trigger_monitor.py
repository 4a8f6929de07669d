"""Tests certified models with this validator's triggers, and tells only its own operator what it finds."""

import logging
from collections.abc import Callable, Sequence

from flobc.errors import FlobcError
from flobc.learning.task_api.trigger_results import TriggerResult, describe_backdoors
from flobc.ports.scheduler import Scheduler
from flobc.ports.telemetry import Meter
from flobc.protocol.blocks import Header
from flobc.runtime.problems import ProblemFile

logger = logging.getLogger(__name__)


class TriggerMonitor:
    """Reports backdoors in the log, in a metric, and among the service's problems. The methods run on the loop.

    One test runs at a time, and then that of the newest block. So a validator that reads an old log does not test
    every model in it.

    Args:
        measure: Returns what the triggers do to the model with a digest. It runs on a worker thread.
        scheduler: Runs the tests.
        meter: Receives the largest effect of any trigger.
        problems: Receives the backdoors in the newest tested model.
    """

    def __init__(
        self,
        measure: Callable[[bytes], Sequence[TriggerResult]],
        scheduler: Scheduler,
        meter: Meter,
        problems: ProblemFile,
    ) -> None:
        self._measure = measure
        self._scheduler = scheduler
        self._meter = meter
        self._problems = problems
        self._waiting: Header | None = None
        self._is_running = False
        self._reported_triggers: set[str] = set()

    def on_block(self, header: Header) -> None:
        """Test the model of a certified block, unless a newer one comes before the running test ends."""
        self._waiting = header
        self._start()

    def _start(self) -> None:
        """Test the model of the waiting block on a worker, unless no block waits or a test is running."""
        header = self._waiting
        if header is None or self._is_running:
            return
        self._waiting = None
        self._is_running = True

        def attempt() -> Sequence[TriggerResult] | FlobcError:
            try:
                return self._measure(header.model)
            except FlobcError as error:
                return error

        def finish(results: Sequence[TriggerResult] | FlobcError) -> None:
            self._is_running = False
            if isinstance(results, FlobcError):
                logger.warning("Block %d is not tested for backdoors: %s", header.height, results)
            else:
                self._report(header.height, results)
            self._start()

        self._scheduler.submit("triggers", attempt, duration_ms=0, done=finish)

    def _report(self, height: int, results: Sequence[TriggerResult]) -> None:
        """Set the metric, log the backdoors that have appeared or disappeared, and report those that are there."""
        # The metric does not name the triggers, because more people can read metrics than logs.
        if results:
            self._meter.set("flobc_trigger_effect_ratio", max(result.effect for result in results))

        backdoors = describe_backdoors(results)
        for name in sorted(backdoors.keys() - self._reported_triggers):
            logger.error("Block %d: %s", height, backdoors[name])
        for name in sorted(self._reported_triggers - backdoors.keys()):
            logger.info("Block %d: the effect of the trigger %s is small again.", height, name)
        self._reported_triggers = set(backdoors)
        self._problems.report("backdoors", [f"Block {height}: {sentence}" for sentence in backdoors.values()])
