"""Load a user's own data, whatever it is: a table, a folder of images, arrays, chats, or one file per party.

Theory of operation: ``load_own`` recognises the kind of data by its files, and divides the examples into training,
validation and test. The division is the same in every call, and keeps each person's examples together. Whatever the
encoding takes from the data, such as means and categories, it takes from the training part alone, and only if enough
persons share it. If a schema or an existing model already has an encoding, the data gets that one instead.

The result says how the data was encoded, so that other parties encode theirs in the same way, and users can apply the
model.
"""

from dataclasses import replace
from pathlib import Path

import numpy as np

from flobc.errors import DataError
from flobc.learning.data.array_loading import load_arrays
from flobc.learning.data.chat_loading import load_chats
from flobc.learning.data.data_files import TABLES, list_chat_files, list_files
from flobc.learning.data.division import Division
from flobc.learning.data.loaded_data import ARRAYS, DataOptions, LoadedData
from flobc.learning.data.parquet_and_arrow import build_table, is_arrow, read_any_table, read_arrow
from flobc.learning.data.picture_loading import list_pictures, load_pictures
from flobc.learning.data.schema_files import find_schema
from flobc.learning.data.table_files import apply_schema
from flobc.learning.data.table_loading import load_table, load_table_files
from flobc.learning.data.task_uri import CHAT_FILE


def load_own(path: Path, data_options: DataOptions) -> LoadedData:
    """Load a table, arrays, chats, a folder of such files (one per party), or images.

    Args:
        path: The file or folder.
        data_options: What the user says about the data. For chats, only ``partition_by`` and ``group_by`` are read.

    Returns:
        The encoded examples, with their encoding and sentences about them.

    Raises:
        DataError: The data is missing, damaged, or of another kind.
    """
    chat_files = list_chat_files(path)
    if chat_files:
        return load_chats(path, chat_files, data_options)

    left_out_notes: list[str] = []
    pictures = list_pictures(path, data_options, left_out_notes.append)
    if pictures is not None:
        _require_no_table_options(path, data_options)
        data = load_pictures(path, pictures, data_options)
        return replace(data, notes=(*data.notes, *left_out_notes))

    if is_arrow(path):
        table, given_parts = build_table(path.name, read_arrow(path))
        schema = find_schema(path.name, data_options)
        table = apply_schema(table, schema, data_options.list_columns())
        return load_table(table, data_options, given_parts=given_parts)

    files = list_files(path)
    suffixes = sorted({file.suffix.lower() for file in files})
    if set(suffixes) <= set(TABLES):
        return load_table_files(path, files, data_options)
    if len(suffixes) > 1:
        raise DataError(f"{path} holds both {' and '.join(suffixes)} files; keep one kind.")
    if suffixes[0] == ".npz":
        _require_array_options(path, data_options)
        return load_arrays(path.name, files, data_options)
    raise DataError(
        f"Cannot read {path}: expected {', '.join(TABLES)}, .npz, {CHAT_FILE} or a folder. Save a table as .csv, "
        "or write a task for other data."
    )


def _require_array_options(path: Path, data_options: DataOptions) -> None:
    _require_no_table_options(path, data_options)
    if data_options.encode_picture is not None:
        raise DataError(f"{path.name} holds arrays, but a pretrained model needs image files or a table of texts.")
    if data_options.partition_by:
        raise DataError(f"{path.name} holds arrays, which have no columns; give each site its own file instead.")
    if data_options.size:
        raise DataError(f"{path.name} holds arrays, which are not scaled; leave out --image-size.")


def _require_no_table_options(path: Path, data_options: DataOptions) -> None:
    """Check that the user gave no schema, model or option that needs a table, because this data is not one."""
    if data_options.encoding is not None and data_options.encoding.get("format") != ARRAYS:
        raise DataError(f"{path.name} is not a table, but the model was trained on one; give it a table.")
    if data_options.schema is not None:
        raise DataError(f"{path.name} is not a table, so it cannot be encoded by a schema; leave out --schema.")

    column_options = {
        "--group-by": data_options.group_by,
        "--split-by": data_options.split_by,
        "--drop": data_options.drop,
        "--where": data_options.where,
        "--event": data_options.event,
        "--time": data_options.time,
        "--text": data_options.text,
    }
    for option, value in column_options.items():
        if value:
            raise DataError(f"{path.name} is not a table, so it has no columns; leave out {option}.")


def count_groups(path: Path, data_options: DataOptions) -> int:
    """Return how many groups have training data: values of a column, or files in a folder; 0 if there are no groups.

    Raises:
        DataError: The data cannot be read.
    """
    if not data_options.partition_by and not (path.is_dir() and list_files(path)):
        return 0

    pictures = list_pictures(path, data_options)
    if pictures is not None:
        return len({picture.site for picture in pictures} - {""})

    # The command may resume a chain that divides rows, so the refusals of new chains are left to the task.
    options = replace(data_options, is_exact=True)
    try:
        groups = load_own(path, options).splits.groups
    except DataError as error:
        try:
            groups = load_own(path, replace(options, division=Division(divides_rows=True))).splits.groups
        except DataError:
            raise error from None
    return 0 if groups is None else len(np.unique(groups))


def count_examples(path: Path) -> int:
    """Return the number of rows or images in all parts of the data.

    Raises:
        DataError: The data cannot be read, or is of an unknown kind.
    """
    pictures = list_pictures(path, DataOptions())
    if pictures is not None:
        return len(pictures)
    if is_arrow(path) or all(file.suffix.lower() in TABLES for file in list_files(path)):
        return sum(len(read_any_table(file)) for file in ([path] if is_arrow(path) else list_files(path)))

    splits = load_own(path, DataOptions(is_exact=True, division=Division(divides_rows=True))).splits
    return len(splits.train) + len(splits.validation) + len(splits.test)
