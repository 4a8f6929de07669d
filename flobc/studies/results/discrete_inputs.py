"""Find out whether a model's metrics are equations for a small table of its inputs (RESULTS-15).

**Theory of operation.** An input is *discrete* if a reader can list its values. The proposer chooses the schema, so
the site goes by its data: a code is discrete even if it is declared a number, and a quantity protects nobody unless it
moves the predictions.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from flobc.learning.data.column_encoding import Numbers
from flobc.learning.data.table_encoding import TableEncoding
from flobc.learning.task_api.task import Examples, Indices

_FEW_INPUTS = 8
"""With more categories, a table has over a thousand unknown counts, and a report some dozen rounded equations."""
_THRESHOLDS_FOR_CATEGORIES = 20
"""Times ``min_patients``. In a smaller table of categories, one patient moves the last digit of most metrics."""
_MOST_VALUES = 12
"""A scale from 0 to 10 has this many values, if some are missing."""
_NEGLIGIBLE = 0.01
"""With this share of the variance, the quantities of 100 patients move a sum as much as one patient's categories."""


def is_table_solvable(inputs: int, patients: int, min_patients: int, *, hides_cell: bool) -> bool:
    """Return whether the metrics of a model with this many discrete inputs, and no others, must stay at the site.

    >>> is_table_solvable(4, 99, 5, hides_cell=False), is_table_solvable(4, 100, 5, hides_cell=False)
    (True, False)
    """
    is_small = patients < _THRESHOLDS_FOR_CATEGORIES * min_patients
    return min_patients > 1 and 0 < inputs <= _FEW_INPUTS and (hides_cell or is_small)


class DiscreteInputs:
    """The discrete inputs that vary in the ``parts`` of a table. **Shapes**: ``persons`` of all parts, (N,)."""

    def __init__(self, encoding: TableEncoding, parts: Sequence[Examples], persons: Indices) -> None:
        self._persons = persons
        self._codes: list[Indices] = []
        self.has_others = encoding.text is not None
        start = 0
        for column in () if self.has_others else encoding.columns:
            block = np.concatenate([np.asarray(part.features)[:, start : start + column.width] for part in parts])
            start += column.width
            # With irrational factors, different rows have different sums.
            values, codes = np.unique((block * np.cos(np.arange(column.width))).sum(1), return_inverse=True)
            if column.kind != "category" and len(values) > _MOST_VALUES:
                self.has_others = True
            elif len(values) > 1:
                self._codes.append(codes)

    def are_solvable(self, predicted: Numbers, min_patients: int) -> bool:
        """Return whether the metrics of the last M rows must stay at the site. **Shapes**: (M,) or (M, classes)."""
        patients = len(np.unique(self._persons[-len(predicted) :]))
        has_few = any(self._count_rarest(codes) < min_patients for codes in self._codes)
        if not is_table_solvable(len(self._codes), patients, min_patients, hides_cell=has_few):
            return False
        return not self.has_others or self._explain(predicted)

    def _count_rarest(self, codes: Indices) -> int:
        values = codes.max() + 1
        return int(np.bincount(np.unique(self._persons * values + codes) % values).min())

    def _explain(self, predicted: Numbers) -> bool:
        """Return whether rows with the same discrete inputs get nearly the same prediction."""
        scores = predicted - predicted.mean(1, keepdims=True) if predicted.ndim > 1 else predicted[:, None]
        rows = np.column_stack(self._codes)[-len(scores) :]
        _, cells, sizes = np.unique(rows, axis=0, return_inverse=True, return_counts=True)
        means = np.column_stack([np.bincount(cells, each) / sizes for each in scores.T])
        within = ((scores - means[cells]) ** 2).sum()
        return bool(within < _NEGLIGIBLE * (len(scores) - len(sizes)) * scores.var(0).sum())


def has_rare_value(encoding: TableEncoding, examples: Examples, persons: Indices, min_patients: int) -> bool:
    """Return whether an input of the model sets few patients apart from all others. **Shapes**: ``persons`` (N,)."""
    edges = np.cumsum([column.width for column in encoding.columns if column.width])
    for block in np.split(np.asarray(examples.features), edges[:-1], axis=1):
        for numbers in (*block.T, block.sum(1)):  # the sum marks the values that a category does not list
            if 0 < len(np.unique(persons[numbers != np.median(numbers)])) < min_patients:
                return True
    return False
