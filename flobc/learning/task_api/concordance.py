"""Count the pairs behind Harrell's C-index, for a task's metric and for a site's report (Harrell et al. 1982)."""

from __future__ import annotations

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
    ordered = risks[order]
    event_times, ties = np.unique(times[is_event], return_counts=True)

    concordant = np.zeros(len(risks))
    comparable = np.zeros(len(risks))
    for start, count in zip(np.searchsorted(times[order], event_times), ties, strict=True):
        now = slice(start, start + count)
        later = slice(start + count, None)
        for row in range(now.start, now.stop):
            wins = (1 + np.sign(ordered[row] - ordered[later])) / 2
            concordant[row] += wins.sum()
            concordant[later] += wins
        comparable[now] += len(risks) - later.start
        comparable[later] += count
    return PairCounts(concordant, comparable, order)
