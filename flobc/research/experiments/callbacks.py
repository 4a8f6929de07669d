"""Callbacks for the progress of an experiment."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:  # this import loads torch, which the command line's help must not
    from flobc.research.experiments.trials import ResourceUsage, Trial


class TrialObserver:
    """Follows the progress of an experiment. Subclasses override what they need."""

    def on_start(self, trials: int, missing: int) -> None:
        """Called before the first trial: ``trials`` are requested, and ``missing`` of them have no result yet."""

    def on_result(self, trial: Trial, usage: ResourceUsage) -> None:
        """Called when the result of a trial is stored."""

    def on_failure(self, trial: Trial, reason: str) -> None:
        """Called when a trial ended without a result."""
