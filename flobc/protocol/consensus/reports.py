"""The loss and the metric that a header states, from the validators' reports (ROUND-18).

Theory of operation: the best model is chosen by these two numbers, so no liar may set them. Each is the median of at
least a quorum's reports. Fewer than half of a quorum lie, so the median is between two honest values. With fewer
reports, the header states nothing. Both medians are taken over the same reports, so that they describe the same data.

No liar may choose which models are measured either. A round could close with its vote and without its report, so the
round then waits for the other validators.
"""

from collections.abc import Iterable
from typing import NamedTuple

from flobc.protocol.chain_metric import NO_METRIC
from flobc.protocol.consensus.state import ChainState, is_decided


class CombinedReport(NamedTuple):
    """The loss and the metric of the newest certified model, in 1e-6 units. Each is None if too few have stated it."""

    loss: int | None = None
    metric: int | None = None


def combine_reports(state: ChainState) -> CombinedReport:
    """Return what the next header states about the model from which its round started (ROUND-18)."""
    reports = list(state.core.reports.values())
    with_metric = [report for report in reports if report.metric != NO_METRIC]

    if state.genesis.metric is not None and len(with_metric) >= state.quorum:
        return CombinedReport(
            loss=_compute_median(report.loss for report in with_metric),
            metric=_compute_median(report.metric for report in with_metric),
        )
    if len(reports) >= state.quorum:
        return CombinedReport(loss=_compute_median(report.loss for report in reports))
    return CombinedReport()


def awaits_reports(state: ChainState) -> bool:
    """Return whether the open round must wait for more reports, because a voter has withheld its own (ROUND-30).

    An honest validator evaluates the newest model before it votes on an update from that model, and sends report and
    vote together. So once such an update is decided, a quorum should have reported.
    """
    core = state.core
    is_past_deadline = core.step > 0
    has_too_few_reports = 0 < len(core.reports) < state.quorum
    if is_past_deadline or not has_too_few_reports:
        return False

    return any(
        update.header.base_height == core.height and is_decided(state, update) for update in core.pending.values()
    )


def _compute_median(values: Iterable[int]) -> int:
    """Return the middle value, or the mean of the two middle values, rounded down.

    The lower median would pair one validator's good loss with another validator's poor accuracy.
    """
    ordered = sorted(values)
    lower_median = ordered[(len(ordered) - 1) // 2]
    upper_median = ordered[len(ordered) // 2]
    return (lower_median + upper_median) // 2
