"""Find out whether a model's metrics are equations for a small table of its inputs (RESULTS-15).

Theory of operation: an input is *discrete* if a reader can list its values. The proposer chooses the schema, so
the site goes by its data: a code is discrete even if it is declared a number, and a quantity protects nobody unless it
moves the predictions.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence

import numpy as np

from flobc.learning.data.column_encoding import Numbers, read_categories
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.table_encoding import TableEncoding
from flobc.learning.task_api.capabilities import Outcomes
from flobc.learning.task_api.task import Examples, Indices

_FEW_INPUTS = 8
"""With more categories, a table has over a thousand unknown counts, and a report some dozen rounded equations."""
_THRESHOLDS_FOR_CATEGORIES = 20
"""Times ``min_patients``. In a smaller table of categories, one patient moves the last digit of most metrics."""
MOST_DISCRETE_VALUES = 12
"""A scale from 0 to 10 has this many values, if some are missing."""
_NEGLIGIBLE = 0.01
"""With this share of the variance, the quantities of 100 patients move a sum as much as one patient's categories."""
_TRIED_ROWS = 256
"""These give the mean effect of a value within a sixteenth of its spread, and bound the time for a large table."""


def is_table_solvable(inputs: int, patients: int, min_patients: int, *, hides_cell: bool) -> bool:
    """Return whether the metrics of a model with this many discrete inputs, and no others, must stay at the site.

    >>> is_table_solvable(4, 99, 5, hides_cell=False), is_table_solvable(4, 100, 5, hides_cell=False)
    (True, False)
    """
    is_small = patients < _THRESHOLDS_FOR_CATEGORIES * min_patients
    return min_patients > 1 and 0 < inputs <= _FEW_INPUTS and (hides_cell or is_small)


class DiscreteInputs:
    """The discrete inputs that vary in a table without text.

    Args:
        encoding: How the table's columns became features.
        parts: The examples for training, validation and test.
        persons: The patient of each example of all parts, (N,).
        patients: The table with one row for each patient.
    """

    def __init__(self, encoding: TableEncoding, parts: Sequence[Examples], persons: Indices, patients: Table) -> None:
        self._persons = persons
        self._features = np.concatenate([np.asarray(part.features) for part in parts])
        self._labels = np.concatenate([part.labels for part in parts])

        # A schema that merges a rare value with others could count those that an earlier table 1 has hidden with it.
        categories = (each for each in encoding.columns if each.kind == "category" and each.width)
        self._counts = {count for each in categories for count in Counter(read_categories(each, patients)).values()}

        # For each discrete input: a code for the value in each row, and the input's place among the features.
        self._codes: list[Indices] = []
        self._places: list[slice] = []
        self._has_quantity = False
        start = 0
        for column in encoding.columns:
            place = slice(start, start + column.width)
            start += column.width
            # With irrational factors, different rows have different sums.
            sums = (self._features[:, place] * np.cos(np.arange(column.width))).sum(1)
            values, codes = np.unique(sums, return_inverse=True)
            if column.kind != "category" and len(values) > MOST_DISCRETE_VALUES:
                self._has_quantity = True
            elif len(values) > 1:
                self._codes.append(codes)
                self._places.append(place)

    def are_solvable(
        self, outcomes: Outcomes, predict: Callable[[Examples], Outcomes | None], min_patients: int
    ) -> bool:
        """Return whether the metrics of these ``outcomes``, which are those of the last rows, must stay at the site."""
        if not self._codes:
            return False
        predicted = outcomes.predicted
        measured_persons = self._persons[-len(predicted) :]
        patients = len(np.unique(measured_persons))

        rare = list(self._list_rare(min_patients))
        counts = set(self._counts)
        if outcomes.kind == "number":  # the metrics of several models give the mean outcome of each combination
            counts.update(_count_patients(self._find_cells(len(predicted)), measured_persons))
        hides_cell = bool(rare) or any(count < min_patients for count in counts)
        if not is_table_solvable(len(self._codes), patients, min_patients, hides_cell=hides_cell):
            return False

        scores = predicted - predicted.mean(1, keepdims=True) if predicted.ndim > 1 else predicted[:, None]
        if not self._has_quantity or self._compute_variance_within(scores) < _NEGLIGIBLE * scores.var(0).sum():
            return True

        # Standard errors state the answers' sum of squares. This is how much the quantities make that sum vary.
        noise = np.sqrt(2 * patients) * self._compute_variance_within(_to_answers(predicted))
        return any(self._compute_squared_effect(row, place, predict) > noise for row, place in rare)

    def _list_rare(self, min_patients: int) -> Iterator[tuple[int, slice]]:
        """Yield a row for each value that few patients have, and the value's place in it."""
        for codes, place in zip(self._codes, self._places, strict=True):
            for value in np.flatnonzero(_count_patients(codes, self._persons) < min_patients):
                yield int(np.argmax(codes == value)), place

    def _find_cells(self, rows: int) -> Indices:
        """Return a number for the combination of discrete inputs in each of the last ``rows``."""
        return np.unique(np.column_stack(self._codes)[-rows:], axis=0, return_inverse=True)[1]

    def _compute_variance_within(self, scores: Numbers) -> float:
        """Return the variance among rows with the same discrete inputs; infinite if there are none."""
        cells = self._find_cells(len(scores))
        sizes = np.bincount(cells)
        means = np.column_stack([np.bincount(cells, each) / sizes for each in scores.T])
        degrees = len(scores) - len(sizes)
        return float(((scores - means[cells]) ** 2).sum() / degrees) if degrees else np.inf

    def _compute_squared_effect(self, row: int, place: slice, predict: Callable[[Examples], Outcomes | None]) -> float:
        """Return the squared mean effect of the value at ``place`` of ``row`` on the model's answers.

        Other patients get the value, so that withholding does not describe the few who have it.
        """
        tried = np.random.default_rng(0).permutation(len(self._labels))[:_TRIED_ROWS]
        changed = self._features[tried]
        changed[:, place] = self._features[row, place]

        before = predict(Examples(self._features[tried], self._labels[tried]))
        after = predict(Examples(changed, self._labels[tried]))
        if before is None or after is None:
            return np.inf
        return float(((_to_answers(after.predicted) - _to_answers(before.predicted)).mean(0) ** 2).sum())


def _count_patients(codes: Indices, persons: Indices) -> Indices:
    """Return the number of patients with each code, from the code and the patient of each row."""
    values = codes.max() + 1
    return np.bincount(np.unique(persons * values + codes) % values)


def _to_answers(predicted: Numbers) -> Numbers:
    """Return what metrics add up: numbers as (M, 1), and for logits their probabilities."""
    if predicted.ndim == 1:
        return predicted[:, None]
    return np.asarray(np.exp(predicted - np.logaddexp.reduce(predicted, axis=1, keepdims=True)))
