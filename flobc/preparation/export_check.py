"""Refuse to export a model whose encoding names persons (STUDY-14).

A new run derives no such encoding. But an earlier run keeps its own, and so does one with a given schema or model.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from flobc.errors import UsageError
from flobc.learning.data.data_files import read_tables
from flobc.learning.data.disclosure import FEWEST_PERSONS, Persons, identify_persons, is_listed_from, list_revealing
from flobc.learning.data.eligibility import select_eligible
from flobc.learning.data.loaded_data import build_data_options
from flobc.learning.data.repeated_ids import names_persons, recognise_id
from flobc.learning.data.table_encoding import FORMAT, TableEncoding, drop_unlabelled, read_encoding
from flobc.learning.data.task_uri import PREFIX, TaskUri, parse_data_name, resolve


def require_no_persons(task_name: str, encoding: Mapping[str, Any], directory: Path | None) -> None:
    """Check that a model's encoding has nothing that too few persons of its table share.

    Args:
        task_name: The name of the chain's task.
        encoding: The encoding that an export would hold.
        directory: The chain's data directory. If the table is not there, only the names of its columns can tell.

    Raises:
        UsageError: It has.
    """
    kind, _, options = task_name.partition(":")
    if kind != PREFIX or encoding.get("format") != FORMAT:
        return

    schema = read_encoding(encoding, "The model")
    names = [
        column.name for column in schema.columns if len(column.values) >= FEWEST_PERSONS and names_persons(column.name)
    ]
    names += _list_rare(parse_data_name(options), schema, directory)
    if names:
        raise UsageError(
            f"The model would show what fewer than {FEWEST_PERSONS} persons have in "
            f"{', '.join(map(repr, dict.fromkeys(names)))}; train a new run without an earlier schema or model, or "
            "export it anyway with --reveal-persons."
        )


def _list_rare(task: TaskUri, schema: TableEncoding, directory: Path | None) -> list[str]:
    try:
        eligible, _ = select_eligible(
            read_tables(resolve(task.path, directory), schema, build_data_options(task, directory).list_columns()),
            task.where,
            schema,
        )
        table, _ = drop_unlabelled(eligible, schema.label, schema.time)
        # The cautious choice of studies would take a ward's number for a person, and refuse ordinary models.
        columns = [column for column in schema.columns if column.name in table.columns]
        column = schema.group_by or recognise_id(table, columns, schema.encode_labels(table), only_persons=True)
        persons = Persons(table, schema, numbers=identify_persons(table, column if column in table.columns else ""))

        # A public dictionary reveals nobody, even if it lists a code that one patient has.
        return list_revealing(schema, persons) if not task.schema or is_listed_from(schema, table) else []
    except UsageError:
        return []
