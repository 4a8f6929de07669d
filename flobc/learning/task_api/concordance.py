"""Count the pairs behind Harrell's C-index, for a task's metric and for a site's report (Harrell et al. 1982)."""

from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt


class PairCounts(NamedTuple):
    """The pairs to which each row belongs. Every pair counts for both of its rows.

    Attributes:
        concordant: The pairs in which the earlier event has the higher risk, (N,). Equal risks count half.
        comparable: The pairs in which it is known which event is the earlier one, (N,).
        order: The place of each of these rows in the input, (N,). They are sorted by time.
    """

    concordant: npt.NDArray[np.float64]
    comparable: npt.NDArray[np.float64]
    order: npt.NDArray[np.intp]


def count_pairs(risks: npt.NDArray[Any], times: npt.NDArray[Any], is_event: npt.NDArray[np.bool_]) -> PairCounts:
    """Compare each event with all rows that outlast it. Events at the same time are not comparable.

    Args:
        risks: The predicted risk of each row, (N,). Only their order matters.
        times: The time of its event, or of its censoring, (N,).
        is_event: Whether the row has an event, (N,).
    """
    order = np.lexsort((~is_event, times))  # a row that is censored at the time of an event outlasts it
    sorted_risks = risks[order]
    event_times, events_per_time = np.unique(times[is_event], return_counts=True)

    concordant = np.zeros(len(risks))
    comparable = np.zeros(len(risks))
    for start, num_events in zip(np.searchsorted(times[order], event_times), events_per_time, strict=True):
        event_rows = slice(start, start + num_events)
        later_rows = slice(start + num_events, None)
        for row in range(event_rows.start, event_rows.stop):
            # 1 for each later row with a lower risk, 0.5 for an equal risk, and 0 for a higher one.
            wins = (1 + np.sign(sorted_risks[row] - sorted_risks[later_rows])) / 2
            concordant[row] += wins.sum()
            concordant[later_rows] += wins
        comparable[event_rows] += len(risks) - later_rows.start
        comparable[later_rows] += num_events
    return PairCounts(concordant, comparable, order)
