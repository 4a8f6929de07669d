"""Predict the rows of a table that its chain has not trained on, for the owner of the data."""

from collections.abc import Sequence

import numpy as np

from flobc.errors import UsageError
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.loaded_data import TableRows
from flobc.learning.data.origin import read_origin
from flobc.learning.learners.shards import Shards
from flobc.learning.task_api.calls import predict_outcomes
from flobc.learning.task_api.task import Vector
from flobc.learning.tasks.predictions import Predictions, read_target


def predict_held_out(shards: Shards | None, vector: Vector) -> Predictions:
    """Return a model's predictions for the validation rows and then the test rows, each in the table's order.

    Args:
        shards: The data as the chain has divided it, or None if the task divides it itself. If its test set was
            withdrawn, only the validation rows are predicted.
        vector: The model, of shape (D,).

    Returns:
        The predictions. Their ``inputs`` have each row's ``part``, ``file`` and ``line``, and then its cells.

    Raises:
        UsageError: The data is no table of ``--data``.
    """
    encoding, origin = ({}, ()) if shards is None else read_origin(shards.task)
    if shards is None or not isinstance(origin, TableRows):
        raise UsageError(
            "Only the held-out rows of a table from --data can be named; for other data, predict with the model itself."
        )

    parts = {"validation": (shards.splits.validation, origin.parts[1]), "test": (shards.splits.test, origin.parts[2])}
    names: list[str] = []
    rows = []
    outputs = []
    for name, (examples, part_rows) in parts.items():
        if not len(examples):
            continue
        outcomes = predict_outcomes(shards.task, vector, examples)
        if outcomes is None:
            raise UsageError(f"The task {shards.task.name} gives no prediction for each row.")

        order = np.argsort(part_rows)  # the examples of survival are shuffled
        names += [name] * len(order)
        rows.append(part_rows[order])
        outputs.append(outcomes.predicted.reshape(len(order), -1)[order])

    inputs = _list_inputs(origin.whole.select(np.concatenate(rows)), names)
    return read_target(encoding).decode(np.concatenate(outputs), inputs)


def _list_inputs(table: Table, parts: Sequence[str]) -> dict[str, Sequence[str]]:
    """Return where each row is, and its cells. The table's own columns keep their names."""
    places = {"part": parts, "file": table.files, "line": list(map(str, table.lines.tolist()))}

    inputs: dict[str, Sequence[str]] = {}
    for name, cells in places.items():
        free_name = name
        while free_name in table.columns:
            free_name = f"source {free_name}"
        inputs[free_name] = cells
    return inputs | dict(table.columns)
