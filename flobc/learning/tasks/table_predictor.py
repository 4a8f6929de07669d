"""Predict the rows of tables, and warn of columns that differ from those of the training."""

import logging
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np
import numpy.typing as npt

from flobc.learning.data.csv_tables import Table
from flobc.learning.data.data_files import describe_left_out
from flobc.learning.data.schema_checks import compare_with_schema, describe_suspected_codes
from flobc.learning.data.single_rows import RowEncoder
from flobc.learning.data.table_blocks import read_blocks, read_stream
from flobc.learning.data.table_encoding import TableEncoding, describe_counted_changes
from flobc.learning.data.table_files import apply_schema
from flobc.learning.data.typed_tables import MEMORY, build_typed_table, list_columns
from flobc.learning.tasks.predictions import STANDARD_INPUT, Predictions, Target

logger = logging.getLogger(__name__)

_FEW_ROWS = 16
"""Up to this many rows are quicker one by one than as a table."""


class TablePredictor:
    """Predicts a class, a number or a relative hazard for each row.

    Args:
        encoding: How the model's training data was encoded.
        score: Computes the model's outputs, of shape (N, outputs), from the result of ``encoding.encode``.
        target: What these outputs mean.
    """

    def __init__(
        self, encoding: TableEncoding, score: Callable[[Any], npt.NDArray[np.float32]], target: Target
    ) -> None:
        self._encoding = encoding
        self._score = score
        self._target = target
        self._row_encoder = RowEncoder(encoding, _warn) if encoding.text is None else None

    def predict_values(self, inputs: Any) -> Predictions:
        """Predict a data frame, an Arrow table, or dictionaries. A model of texts also takes the texts alone."""
        rows = [inputs] if isinstance(inputs, str) else inputs
        columns = list_columns({self._encoding.text: rows} if self._encoding.text and _are_texts(rows) else inputs)
        num_rows = len(next(iter(columns.values()), ()))
        if not num_rows:
            return self._target.decode(np.empty((0, len(self._target.classes) or 1), np.float32))
        if num_rows <= _FEW_ROWS and self._row_encoder is not None and self._row_encoder.can_encode(columns):
            return self._target.decode(self._score(self._row_encoder.encode(columns)))

        table = apply_schema(build_typed_table(MEMORY, columns, self._encoding), self._encoding)
        predictions = self._target.decode(self._score(self._encoding.encode(table)))
        _warn(*self._compare_with_training(table), *self._encoding.describe_changes(table))
        return predictions

    def predict_source(self, source: Path | BinaryIO) -> Iterator[Predictions]:
        """Yield the predictions for a table, a folder of tables or a stream of CSV text, block by block."""
        if isinstance(source, Path):
            blocks = read_blocks(source, self._encoding)
            _warn(*describe_left_out(source))
        else:
            blocks = read_stream(source, STANDARD_INPUT, self._encoding)

        changes: Counter[tuple[str, str]] = Counter()
        for rows, sample in blocks:
            predictions = self._target.decode(self._score(self._encoding.encode(rows)), rows.columns)
            changes += self._encoding.count_changes(rows)
            _warn(*rows.warnings, *(() if sample is None else self._compare_with_training(sample)))
            yield predictions
        _warn(*describe_counted_changes(changes))

    def _compare_with_training(self, table: Table) -> list[str]:
        # The label is not an input, so its cells may be anything.
        columns = {name: cells for name, cells in table.columns.items() if name != self._encoding.label.name}
        features = replace(table, columns=columns)
        differences = compare_with_schema(features, self._encoding, "the training data")
        return differences + describe_suspected_codes(features, self._encoding)


def _are_texts(rows: Any) -> bool:
    """Return whether this is a list or an array of texts. A data frame iterates over the names of its columns."""
    is_flat = isinstance(rows, list | tuple) or getattr(rows, "ndim", 0) == 1
    return is_flat and not any(isinstance(row, Mapping) for row in rows)


def _warn(*warnings: str) -> None:
    for warning in warnings:
        logger.warning("%s", warning)
