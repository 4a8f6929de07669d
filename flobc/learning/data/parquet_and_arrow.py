"""Read Parquet files, and folders that ``save_to_disk`` of Hugging Face's datasets wrote.

Both consist of Arrow tables. The metadata of a table from Hugging Face names its classes and says which columns are
images.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import date, datetime
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError
from flobc.learning.data.cells import import_arrow
from flobc.learning.data.csv_tables import Table, join_tables, read_table
from flobc.learning.data.image_folder import PARTS, ImageFile
from flobc.learning.data.summary_rows import drop_summaries
from flobc.learning.data.workbooks import WORKBOOKS, read_workbook

_STATE = "state.json"
_PARTS = "dataset_dict.json"
_CELL_BYTES = 16
"""The size of a typical cell as text."""
_BUFFER_BYTES = 2**16
"""Without a buffer, pyarrow reads a whole group of rows, which may be the whole file."""


@dataclass(frozen=True)
class ArrowTable:
    """The columns of a data set, as Python values. ``part`` is ``train``, ``test`` or whatever the data set says.

    ``images`` names the columns of images, whose values are files in memory.
    """

    part: str
    columns: Mapping[str, Sequence[Any]]
    images: frozenset[str]


def is_arrow(path: Path) -> bool:
    """Return whether the path is a Parquet file, or a folder of Hugging Face's datasets."""
    return path.suffix.lower() == ".parquet" or (path / _STATE).is_file() or (path / _PARTS).is_file()


def read_any_table(path: Path) -> Table:
    """Read a table from a text file, a workbook, a Parquet file, or a folder of Hugging Face's datasets.

    Raises:
        DataError: The data is missing or damaged.
    """
    if is_arrow(path):
        return build_table(path.name, read_arrow(path))[0]
    return drop_summaries(read_workbook(path) if path.suffix.lower() in WORKBOOKS else read_table(path))


def read_arrow(path: Path) -> list[ArrowTable]:
    """Return each part of a data set.

    Raises:
        DataError: The data set is damaged.
    """
    with _reading(path) as arrow:
        if path.is_file():
            return [_convert(arrow, "train", arrow.parquet.read_table(path))]
        return [_convert(arrow, part, _read_folder(arrow, folder)) for part, folder in _list_parts(path).items()]


def iterate_arrow(path: Path, block_bytes: int) -> Iterator[dict[str, Any]]:
    """Yield a data set's rows in blocks of about this size, each as the result of :func:`flatten_columns`.

    Raises:
        DataError: The data set is damaged.
    """
    with _reading(path) as arrow:
        if path.is_file():
            file = arrow.parquet.ParquetFile(path, buffer_size=_BUFFER_BYTES, pre_buffer=False)
            batches = file.iter_batches(1 + block_bytes // (_CELL_BYTES * len(file.schema)))
        else:
            tables = (_read_folder(arrow, folder) for folder in _list_parts(path).values())  # mapped, not read
            sizes = ((table, 1 + block_bytes // (_CELL_BYTES * table.num_columns)) for table in tables)
            batches = (batch for table, size in sizes for batch in table.to_batches(size))
        yield from (flatten_columns(arrow.table(batch)) for batch in batches if batch.num_rows)


def has_pictures(path: Path) -> bool:
    """Return whether a data set has a column of images, without reading its rows.

    Raises:
        DataError: The data set is damaged.
    """
    with _reading(path) as arrow:
        if path.is_file():
            schemas = [arrow.parquet.read_schema(path)]
        else:
            schemas = [_read_folder(arrow, folder).schema for folder in _list_parts(path).values()]
        return any(_find_pictures(arrow, schema) for schema in schemas)


@contextmanager
def _reading(path: Path) -> Iterator[Any]:
    """Context manager: yield the module pyarrow, and turn its errors into DataError."""
    import pyarrow.compute  # noqa: PLC0415 - services that read no data do not need it
    import pyarrow.parquet  # noqa: PLC0415

    try:
        yield pyarrow
    except (OSError, ValueError, KeyError, TypeError, pyarrow.ArrowException) as error:
        raise DataError(f"Cannot read {path} ({error}); write it again.") from error


def _list_parts(path: Path) -> dict[str, Path]:
    if (path / _PARTS).is_file():
        return {part: path / part for part in json.loads((path / _PARTS).read_text())["splits"]}
    return {"train": path}


def _read_features(schema: Any) -> dict[str, Mapping[str, Any]]:
    """Return what Hugging Face's library has recorded about each column, if anything."""
    described = json.loads((schema.metadata or {}).get(b"huggingface", b"{}"))
    features = described.get("info", {}).get("features", {})
    return {name: features[name] if isinstance(features.get(name), dict) else {} for name in schema.names}


def _find_pictures(arrow: Any, schema: Any) -> frozenset[str]:
    """Return the columns that hold image files. Tools such as pandas keep such a column, but not its description."""
    features = _read_features(schema)
    structures = (field for field in schema if arrow.types.is_struct(field.type))
    files = (field.name for field in structures if {inner.name for inner in field.type} >= {"bytes", "path"})
    return frozenset(name for name in files if features[name].get("_type", "Image") == "Image")


def _read_folder(arrow: Any, folder: Path) -> Any:
    """Return the table of one part. Its files are listed in ``state.json``."""
    tables = []
    for file in json.loads((folder / _STATE).read_text())["_data_files"]:
        with arrow.memory_map(str(folder / file["filename"])) as source:
            tables.append(arrow.ipc.open_stream(source).read_all())
    return arrow.concat_tables(tables)


def _convert(arrow: Any, part: str, table: Any) -> ArrowTable:
    """Convert an Arrow table to Python values, and its images to bytes."""
    images = _find_pictures(arrow, table.schema)
    columns = {name: column.to_pylist() for name, column in flatten_columns(table).items()}
    for name in images:
        columns[name] = [None if value is None else (value["bytes"] or b"") for value in columns[name]]
    return ArrowTable(part, columns, images)


def flatten_columns(table: Any) -> dict[str, Any]:
    """Return an Arrow table's columns by name, with names for class numbers, and with structures as several columns."""
    arrow = import_arrow()
    features = _read_features(table.schema)
    images = _find_pictures(arrow, table.schema)

    columns = {}
    for name in table.column_names:
        column = table.column(name)
        if name in images:
            columns[name] = column
        elif features[name].get("_type") == "ClassLabel":
            numbers = arrow.compute.if_else(arrow.compute.less(column, 0), None, column)
            columns[name] = arrow.chunked_array([features[name]["names"]]).take(numbers)
        else:
            columns.update(_flatten(arrow, name, column))
    return columns


def _flatten(arrow: Any, name: str, column: Any) -> Iterator[tuple[str, Any]]:
    """Yield the column, or one column for each field of a structure, or for each place of lists of equal length.

    Only lists of numbers are divided, such as embeddings.
    """
    kind = column.type
    types = arrow.types
    if types.is_struct(kind):
        for field, values in zip(kind, column.flatten(), strict=True):
            yield from _flatten(arrow, f"{name}.{field.name}", values)
        return

    length = _find_length(arrow, column)
    if length:
        for index in range(length):
            yield from _flatten(arrow, f"{name}.{index}", arrow.compute.list_element(column, index))
        return

    # Python's dates and times have microseconds. Without pandas, pyarrow cannot convert nanoseconds.
    if types.is_timestamp(kind):
        column = column.cast(arrow.timestamp("us", kind.tz), safe=False)
    elif types.is_duration(kind):
        column = column.cast(arrow.duration("us"), safe=False)
    elif types.is_time(kind):
        column = column.cast(arrow.time64("us"), safe=False)
    yield name, column


def _find_length(arrow: Any, column: Any) -> int:
    """Return the length of all lists of numbers in a column, or 0 if it holds something else."""
    kind = column.type
    types = arrow.types
    while types.is_list(kind) or types.is_large_list(kind) or types.is_fixed_size_list(kind):
        kind = kind.value_type
    if kind == column.type or not (types.is_integer(kind) or types.is_floating(kind) or types.is_boolean(kind)):
        return 0

    lengths = arrow.compute.unique(arrow.compute.list_value_length(column).drop_null()).to_pylist()
    return lengths[0] if len(lengths) == 1 else 0


def build_table(name: str, parts: Sequence[ArrowTable]) -> tuple[Table, npt.NDArray[np.str_]]:
    """Return all parts as one table, and the part of each row: ``train``, ``validation`` or ``test``."""
    tables = []
    for part in parts:
        columns = {column: [show_value(value) for value in values] for column, values in part.columns.items()}
        count = len(next(iter(columns.values()), ()))
        tables.append(Table(name, columns, [name] * count, list(range(1, count + 1))))

    given = np.repeat([PARTS.get(part.part, "train") for part in parts], [len(table) for table in tables])
    return join_tables(name, tables), given


def list_arrow_pictures(parts: Sequence[ArrowTable], label: str) -> list[ImageFile]:
    """Return the images of all parts. ``label`` is the column of classes; it may be empty if there is only one.

    Raises:
        DataError: A part has no such column.
    """
    images = []
    for part in parts:
        other_columns = sorted(set(part.columns) - part.images)
        column = label or (other_columns[0] if len(other_columns) == 1 else "label")
        if column not in part.columns:
            raise DataError(
                f"The data has no column {column!r}; name the column of classes with --label: "
                f"{', '.join(other_columns)}."
            )

        for row, source in enumerate(part.columns[min(part.images)]):
            image_class = part.columns[column][row]
            if source is not None and image_class is not None:
                images.append(ImageFile(source, f"in row {row + 1} of {part.part}", str(image_class), part.part))
    return images


def show_value(value: Any) -> str:
    """Return a value as the text that it would be in a ``.csv`` file."""
    if value is None:
        return ""
    return value.isoformat() if isinstance(value, date | datetime) else str(value)
