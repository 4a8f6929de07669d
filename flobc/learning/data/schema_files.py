"""Read the schema that a user gives, or take that of an existing model."""

import json
from pathlib import Path

from flobc.errors import DataError
from flobc.learning.data.loaded_data import ARRAYS, DataOptions
from flobc.learning.data.table_encoding import TableEncoding, read_encoding


def find_schema(name: str, data_options: DataOptions) -> TableEncoding | None:
    """Return the encoding that a schema or an existing model prescribes for the table ``name``, or None."""
    schema = None if data_options.schema is None else read_schema(data_options.schema, is_draft=data_options.is_draft)
    if data_options.encoding is not None:
        if data_options.encoding.get("format") == ARRAYS:
            raise DataError(f"{name} is a table, but the model was trained on images or arrays; give it those.")
        model_schema = read_encoding(data_options.encoding, "The model")
        if schema not in (None, model_schema):
            raise DataError(f"The model was trained with another schema than {data_options.schema}; use its schema.")
        schema = model_schema

    if schema is not None and data_options.label not in ("", schema.label.name):
        raise DataError(f"The encoding predicts {schema.label.name!r}, not {data_options.label!r}; leave out --label.")
    if schema is not None:
        require_same_outcome(schema, data_options.event, data_options.time)
    return schema


def require_same_outcome(schema: TableEncoding, event: str, time: str) -> None:
    """Check that the user's options agree with a schema.

    Args:
        schema: The encoding, which decides the event and its time.
        event: The user's ``--event``, or an empty text.
        time: The user's ``--time``, or an empty text.

    Raises:
        DataError: The schema has another event or time.
    """
    has_other_event = event and event not in schema.label.classes[-1:]  # the event is the last class
    has_other_time = time and (schema.time is None or schema.time.name != time)
    if has_other_event or has_other_time:
        raise DataError(f"The schema predicts {schema.describe_outcome()}; edit it, and leave out --event and --time.")


def read_schema(path: Path, *, is_draft: bool = False) -> TableEncoding:
    """Return the encoding in a file that ``flobc data describe`` wrote. A draft will be fitted again.

    Raises:
        DataError: The file is not a schema, or a column whose kind was edited has not been fitted again.
    """
    try:
        schema = read_encoding(json.loads(path.read_bytes()), str(path))
    except (OSError, ValueError) as error:
        raise DataError(f"Cannot read the schema {path} ({error}); write one with flobc data describe.") from error
    if is_draft:
        return schema

    # A column whose kind was edited still has the entries of its former kind, and lacks those of its new kind.
    for column in schema.columns:
        has_moments = (column.mean, column.scale) != (0, 1)
        lacks_values = column.kind == "category" and not column.values and (has_moments or column.why)
        lacks_moments = column.kind == "number" and column.values and not has_moments
        if lacks_values or lacks_moments:
            raise DataError(
                f"{path.name} has no {'values' if lacks_values else 'mean and scale'} for the {column.kind} "
                f"{column.name!r}; add them with: flobc data describe TABLE --schema {path.name} --out NEW.json"
            )
    return schema
