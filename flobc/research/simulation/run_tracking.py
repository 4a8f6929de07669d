"""Send the rounds of a run in one process to its experiment trackers."""

import dataclasses
import logging
import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from flobc.adapters.experiment_trackers import Status
from flobc.chain.annotations import Annotations, SiteNodes
from flobc.chain.round_observers import RoundReport, TestReport
from flobc.chain.run_directory import load_tests
from flobc.ports.stores import BlockStore
from flobc.preparation.genesis_builder import PreparedChain
from flobc.preparation.resolve import describe_settings
from flobc.protocol.blocks import Reconfigurations
from flobc.protocol.consensus.state import ChainState
from flobc.report.tracked_metrics import TrackedRound, name_site_metric
from flobc.report.tracking import TrackedRun, TrackerError
from flobc.research.simulation.run_result import Row

logger = logging.getLogger(__name__)


class RunTracking:
    """The trackers that a run's settings name. Without any, the methods do nothing.

    A tracker that fails at the start ends the run, because its settings are wrong. One that fails later is left out,
    because the training is worth more than its curves.

    Args:
        prepared: The run's chain and settings.
        root: The run's directory, or None.
        sites: The sites, by whose names the trackers get the nodes' metrics.

    Raises:
        UsageError: If a tracker's package is not installed.
    """

    def __init__(self, prepared: PreparedChain, root: Path | None, sites: Sequence[SiteNodes]) -> None:
        self._prepared = prepared
        self._root = root
        self._annotations = Annotations(prepared.names, sites=tuple(sites))
        self._runs = [TrackedRun(name, prepared.genesis, root) for name in dict.fromkeys(prepared.settings.track)]
        self._failed_runs: list[TrackedRun] = []
        self._reconfigurations: Reconfigurations = ()

    @contextmanager
    def open(self, blocks: BlockStore) -> Iterator[None]:
        """Context manager: start the trackers' runs, and end those that ``end`` has not ended as failed or stopped."""
        self._blocks = blocks
        settings = self._prepared.settings
        parameters = {row["parameter"]: row["value"] for row in describe_settings(settings)}
        parameters |= dataclasses.asdict(settings.training)

        try:
            for run in self._runs:
                if blocks.height < settings.rounds or not run.has_ended("finished", blocks.height):
                    run.start(self._prepared.workload.name, parameters)
            yield
        except KeyboardInterrupt:
            self.end("stopped")
            raise
        finally:
            self.end("failed")

    def on_start(self, state: ChainState) -> None:
        """Send each tracker the stored rounds that it lacks. Their trust and training losses were not stored."""
        self._reconfigurations = state.reconfigurations
        first_height = min((run.height for run in self._runs if run.is_open), default=state.height) + 1
        tests = load_tests(self._root) if self._root is not None and first_height <= state.height else {}

        for height in range(first_height, state.height + 1):
            if (block := self._blocks.get(height)) is not None:
                results = tests[height].values if height in tests else {}
                tracked = TrackedRound(block, self._reconfigurations, results=results)
                self._log(tracked, [run for run in self._runs if run.height < height])

    def on_round(self, row: Row, report: RoundReport, test: TestReport) -> None:
        """Send a round with its row of the history, and the test of its model."""
        block = self._blocks.get(report.block.height) if self._runs else None
        if block is None:
            return
        if block.header.next_configuration is not None:
            self._reconfigurations = (*self._reconfigurations, block.certified_header)

        results = _select_numbers(row, left_out="height")
        for site_test in test.sites:
            for name, value in _select_numbers(site_test, left_out="examples").items():
                if not math.isnan(value):  # it is withheld or undefined
                    results[name_site_metric(site_test["site"], name)] = value

        trust = {trainer.key: trainer.trust_share for trainer in report.trainers.values()}
        self._log(TrackedRound(block, self._reconfigurations, trust, report.training_losses, results), self._runs)

    def end(self, status: Status) -> None:
        """End the runs that are open."""
        for run in self._runs:
            if run.is_open:
                try:
                    run.end(status)
                except TrackerError as error:
                    logger.warning("%s", error)

    def _log(self, tracked: TrackedRound, runs: Sequence[TrackedRun]) -> None:
        for run in runs:
            try:
                if run.is_open and run not in self._failed_runs:
                    run.log(tracked, self._annotations)
            except TrackerError as error:
                later = "" if self._root is None else " Resuming the run sends the missing rounds."
                logger.warning("%s The training continues without it.%s", error, later)
                self._failed_runs.append(run)


def _select_numbers(row: Mapping[str, object], left_out: str) -> dict[str, float]:
    return {name: value for name, value in row.items() if isinstance(value, int | float) and name != left_out}
