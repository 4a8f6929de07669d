"""Write the files of a report: its data as CSV and JSON, and its pages."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.text.formatting import build_csv


def write_files(directory: Path, texts: Mapping[str, str]) -> None:
    """Write texts by file name into a directory, which is created if needed. Each file appears whole or not at all.

    **Raises** OSError if a file cannot be written.
    """
    directory.mkdir(parents=True, exist_ok=True)
    for name, text in texts.items():
        write_atomically(directory / name, [text.encode()])


def build_json(data: object, *, allow_nan: bool = True) -> str:
    """Return the text of a JSON file. Without ``allow_nan``, a number that is not finite raises ValueError."""
    return json.dumps(data, indent=1, allow_nan=allow_nan) + "\n"


def build_rows_csv(rows: Sequence[Mapping[str, Any]]) -> str:
    """Return the text of a CSV file with a column for each key of any row. Missing values become empty cells.

    A value that is a dictionary holds counts. Each of its keys gets a column at the end, in which a missing count is 0:
    ``{"rejected": {"low_score": 2}}`` gives the column ``rejected_low_score``.
    """
    plain = [{name: value for name, value in row.items() if not isinstance(value, dict)} for row in rows]
    counts = [
        {
            f"{name}_{key}": count
            for name, value in row.items()
            if isinstance(value, dict)
            for key, count in value.items()
        }
        for row in rows
    ]
    zeros = dict.fromkeys(sorted({title for row in counts for title in row}), 0)
    titles = [*dict.fromkeys(name for row in plain for name in row), *zeros]
    return build_csv(titles, [values | zeros | counted for values, counted in zip(plain, counts, strict=True)])
