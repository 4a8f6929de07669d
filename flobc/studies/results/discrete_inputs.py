"""Find out whether a model's metrics are equations for a small table of its inputs (RESULTS-15).

Theory of operation: an input is *discrete* if a reader can list its values. The proposer chooses the schema, so
the site goes by its data: a code is discrete even if it is declared a number, and a quantity protects nobody unless it
moves the predictions.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence

import numpy as np

from flobc.learning.data.column_encoding import read_categories
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.number_forms import Numbers
from flobc.learning.data.table_encoding import TableEncoding
from flobc.learning.task_api.task import Examples, Indices, Outcomes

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

        # Count the table's own values, not the schema's. A schema that merges a rare value with others could
        # otherwise reveal the counts that an earlier table 1 has hidden together with that value.
        categories = (
            category_column
            for category_column in encoding.columns
            if category_column.kind == "category" and category_column.width
        )
        self._category_counts = {
            count
            for category_column in categories
            for count in Counter(read_categories(category_column, patients)).values()
        }

        # For each discrete input: a code for the value in each row, and the input's place among the features.
        self._codes: list[Indices] = []
        self._feature_slices: list[slice] = []
        self._has_quantity = False
        start = 0
        for column in encoding.columns:
            feature_slice = slice(start, start + column.width)
            start += column.width
            # Reduce the column's features to one number per row. With irrational factors, different features give
            # different sums.
            sums = (self._features[:, feature_slice] * np.cos(np.arange(column.width))).sum(1)
            values, codes = np.unique(sums, return_inverse=True)
            if column.kind != "category" and len(values) > MOST_DISCRETE_VALUES:
                self._has_quantity = True
            elif len(values) > 1:
                self._codes.append(codes)
                self._feature_slices.append(feature_slice)

    def are_solvable(
        self, outcomes: Outcomes, predict: Callable[[Examples], Outcomes | None], min_patients: int
    ) -> bool:
        """Return whether a model's metrics must stay at the site, because they would reveal counts of its inputs.

        Args:
            outcomes: The model's predictions for the measured rows, which must be the last rows of all parts.
            predict: Returns the model's predictions for other examples, or None if it has none.
            min_patients: The site's threshold.
        """
        if not self._codes:
            return False
        predicted = outcomes.predicted
        measured_persons = self._persons[-len(predicted) :]
        num_patients = len(np.unique(measured_persons))

        rare_values = list(self._list_rare(min_patients))
        counts = set(self._category_counts)
        if outcomes.kind == "number":  # the metrics of several models give the mean outcome of each combination
            counts.update(_count_patients(self._number_combinations(len(predicted)), measured_persons))
        hides_cell = bool(rare_values) or any(count < min_patients for count in counts)
        if not is_table_solvable(len(self._codes), num_patients, min_patients, hides_cell=hides_cell):
            return False

        # Quantities protect the table only if they make the predictions vary among rows with equal discrete inputs.
        scores = predicted - predicted.mean(1, keepdims=True) if predicted.ndim > 1 else predicted[:, None]
        if not self._has_quantity or self._compute_variance_within(scores) < _NEGLIGIBLE * scores.var(0).sum():
            return True

        # The published standard errors reveal the sum of the squared answers. The quantities add noise to that sum.
        # A rare value shows if its own effect on the sum is larger than this noise.
        noise = np.sqrt(2 * num_patients) * self._compute_variance_within(_to_answers(predicted))
        return any(
            self._compute_squared_effect(row, feature_slice, predict) > noise for row, feature_slice in rare_values
        )

    def _list_rare(self, min_patients: int) -> Iterator[tuple[int, slice]]:
        """For each value that few patients have, yield a row with that value, and the slice of its features."""
        for codes, feature_slice in zip(self._codes, self._feature_slices, strict=True):
            for value in np.flatnonzero(_count_patients(codes, self._persons) < min_patients):
                yield int(np.argmax(codes == value)), feature_slice

    def _number_combinations(self, rows: int) -> Indices:
        """Return a number for the combination of discrete inputs in each of the last ``rows``."""
        return np.unique(np.column_stack(self._codes)[-rows:], axis=0, return_inverse=True)[1]

    def _compute_variance_within(self, scores: Numbers) -> float:
        """Return the variance among rows with the same discrete inputs; infinite if there are none."""
        cells = self._number_combinations(len(scores))
        sizes = np.bincount(cells)
        means = np.column_stack([np.bincount(cells, each) / sizes for each in scores.T])
        degrees = len(scores) - len(sizes)
        return float(((scores - means[cells]) ** 2).sum() / degrees) if degrees else np.inf

    def _compute_squared_effect(
        self, row: int, feature_slice: slice, predict: Callable[[Examples], Outcomes | None]
    ) -> float:
        """Return the squared mean change of the model's answers if sampled rows get the input value that ``row`` has.

        The effect is measured on a random sample, so that a decision to withhold the metrics does not describe the few
        patients who have the value. It is infinite if the model gives no predictions.
        """
        sampled_rows = np.random.default_rng(0).permutation(len(self._labels))[:_TRIED_ROWS]
        changed_features = self._features[sampled_rows]
        changed_features[:, feature_slice] = self._features[row, feature_slice]

        original_outcomes = predict(Examples(self._features[sampled_rows], self._labels[sampled_rows]))
        changed_outcomes = predict(Examples(changed_features, self._labels[sampled_rows]))
        if original_outcomes is None or changed_outcomes is None:
            return np.inf
        return float(
            ((_to_answers(changed_outcomes.predicted) - _to_answers(original_outcomes.predicted)).mean(0) ** 2).sum()
        )


def _count_patients(codes: Indices, persons: Indices) -> Indices:
    """Return the number of patients with each code, from the code and the patient of each row."""
    values = codes.max() + 1
    return np.bincount(np.unique(persons * values + codes) % values)


def _to_answers(predicted: Numbers) -> Numbers:
    """Return what metrics add up: numbers as (M, 1), and for logits their probabilities."""
    if predicted.ndim == 1:
        return predicted[:, None]
    return np.asarray(np.exp(predicted - np.logaddexp.reduce(predicted, axis=1, keepdims=True)))
