"""Write the files of a report: its data as CSV and JSON, and its pages."""

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.text.spreadsheets import build_sheet


def write_files(directory: Path, texts: Mapping[str, str]) -> None:
    """Write texts by file name into a directory, which is created if needed. Each file appears whole or not at all.

    Raises:
        OSError: If a file cannot be written.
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
    plain_rows = [{name: value for name, value in row.items() if not isinstance(value, dict)} for row in rows]
    count_rows = [_flatten_counts(row) for row in rows]

    plain_titles = list(dict.fromkeys(title for row in plain_rows for title in row))
    count_titles = sorted({title for row in count_rows for title in row})

    zeros = dict.fromkeys(count_titles, 0)
    whole_rows = [plain | zeros | counts for plain, counts in zip(plain_rows, count_rows, strict=True)]
    return build_sheet(plain_titles + count_titles, whole_rows)


def _flatten_counts(row: Mapping[str, Any]) -> dict[str, int]:
    """Return the counts in a row's dictionaries, each under the title of its column."""
    counts: dict[str, int] = {}
    for name, value in row.items():
        if isinstance(value, dict):
            counts |= {f"{name}_{key}": count for key, count in value.items()}
    return counts
