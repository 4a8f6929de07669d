"""``flobc data``: describe, split, fetch and list data sets."""

import json
from dataclasses import replace
from pathlib import Path

import click

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.cli.click_extensions import Group, argument, option
from flobc.cli.output import Console, Table, show_value
from flobc.cli.run_directories import require_unused
from flobc.cli.run_options import (
    drop_option,
    event_option,
    group_by_option,
    label_option,
    partition_by_option,
    split_by_option,
    text_option,
    time_option,
    where_option,
)
from flobc.cli.shared_options import DIR, FILE, NAME, PATH, data_dir_option
from flobc.config.directories import get_data_directory
from flobc.config.parameters import PARAMETERS
from flobc.config.value_types import expand_path, text, whole
from flobc.errors import UsageError
from flobc.learning.data.chat_loading import split_chats
from flobc.learning.data.column_statistics import compute_statistics, merge_statistics
from flobc.learning.data.data_files import TABLES, describe_left_out
from flobc.learning.data.disclosure import FEWEST_PERSONS, Persons, list_rare_classes, require_frequent_codes
from flobc.learning.data.download import SOURCES, fetch_data_set
from flobc.learning.data.held_out_shares import parse_shares, parse_split
from flobc.learning.data.loaded_data import DataOptions
from flobc.learning.data.loader import load_own
from flobc.learning.data.mnist_files import find_image_set
from flobc.learning.data.partitioning import parse_scheme
from flobc.learning.data.party_files import MANIFEST_NAME, read_examples, split_to_directory
from flobc.learning.data.table_encoding import TableEncoding, read_encoding
from flobc.learning.data.table_splitting import split_table
from flobc.learning.data.task_uri import CHAT_FILE
from flobc.learning.learners.port import Workload
from flobc.learning.task_api.task import DataSource, Examples


@click.group(cls=Group)
def data() -> None:
    """Describe, split, fetch and list data sets, and merge their statistics."""


@data.command(example="data describe patients.csv --label outcome --out patients.schema.json")
@argument("file", PATH)
@label_option()
@event_option()
@time_option()
@partition_by_option()
@group_by_option()
@split_by_option()
@drop_option()
@where_option()
@text_option()
@option("--schema", FILE, "an edited schema, whose means and values are computed again")
@option("--out", FILE, "write the schema to this new file")
@option("--statistics", FILE, "write statistics for flobc data merge to this new file")
def describe(
    file: Path,
    label: str | None,
    event: str | None,
    time: str | None,
    partition_by: str | None,
    group_by: str | None,
    split_by: str | None,
    drop: tuple[str, ...],
    where: tuple[str, ...],
    text: str | None,
    schema: Path | None,
    out: Path | None,
    statistics: Path | None,
    console: Console,
) -> None:
    """Show how flobc run would use a table, and write the schema: its data dictionary.

    PATH is a table, or a folder with one file per party.
    """
    require_unused(out, statistics)
    # A user who asks only for statistics has one party's part of the data, to be merged with the other parts.
    is_partial = statistics is not None and out is None
    split = parse_split(split_by or "")
    data_options = DataOptions(
        label=label or "",
        partition_by=partition_by or "",
        group_by=group_by or "",
        split_by=split["split_by"],
        shares=parse_shares(split["validation_share"], split["test_share"]),
        drop=drop,
        where=where,
        text=text,
        is_partial=is_partial,
        schema=schema,
        event=event or "",
        time=time or "",
        is_draft=True,
        is_exact=is_partial,
    )
    _describe_table(file, data_options, out, statistics, console)


def _describe_table(
    file: Path, data_options: DataOptions, out: Path | None, statistics: Path | None, console: Console
) -> None:
    """Print how each column of a table would be encoded, and write the files that the user asked for.

    Args:
        file: The table, or a folder with one table per party.
        data_options: The user's options for reading the table.
        out: The file for the schema, or None to write no schema.
        statistics: The file for the statistics that may be shared with other parties, or None to write none.
        console: The output for the description and for warnings.
    """
    table = load_own(file, data_options)
    warnings = [*describe_left_out(file), *table.warnings]
    if table.training is None or table.rows is None:
        raise UsageError(f"{file} is not a table; only tables need a schema.")
    encoding = read_encoding(table.encoding, str(file))

    # Check this before writing anything, so that a refusal leaves no file behind.
    if statistics is not None:
        require_frequent_codes(encoding, table.rows.whole, table.training)
    elif out is not None and data_options.schema is None:
        require_frequent_codes(encoding, table.rows.whole, table.training, allows_usual=True)

    if out is not None:
        write_json(out, table.encoding)
    if statistics is not None:
        # Statistics have their own threshold, and need the kinds of the columns that the schema has left out.
        exact_data = table if data_options.is_exact else load_own(file, replace(data_options, is_exact=True))
        write_json(statistics, compute_statistics(table.training, read_encoding(exact_data.encoding, str(file))))
        if rare_classes := list_rare_classes(encoding, Persons(table.training, encoding)):
            warnings.append(
                f"{statistics} names classes of fewer than {FEWEST_PERSONS} persons ({', '.join(rare_classes)}); "
                "merge or remove them before you share it."
            )

    description = {"notes": list(table.notes), "warnings": warnings, "schema": table.encoding}
    console.answer(description, "\n".join(table.notes), build_column_table(encoding))
    for warning in warnings:
        console.warn(warning)


@data.command(example="data merge north.json south.json --out patients.schema.json")
@argument("files", FILE, nargs=-1, required=True)
@option("--out", FILE, "write the schema to this new file", required=True)
def merge(files: tuple[Path, ...], out: Path, console: Console) -> None:
    """Build one schema from the statistics of several parties, without their rows.

    Each party writes its FILE with: flobc data describe --statistics FILE
    """
    require_unused(out)
    encoding, warnings = merge_statistics(files)
    write_json(out, encoding.to_json())

    merged = {"warnings": warnings, "schema": encoding.to_json()}
    console.answer(merged, (("written", out),), build_column_table(encoding))
    for warning in warnings:
        console.warn(warning)


def write_json(path: Path, content: object) -> None:
    """Write a file that people can read and edit."""
    write_atomically(path, [json.dumps(content, indent=2, ensure_ascii=False).encode(), b"\n"], overwrite=False)


def build_column_table(encoding: TableEncoding) -> Table:
    """Return how each column is used."""
    rows = [(column.name, column.kind, str(column.width), column.describe()) for column in encoding.columns]
    return ("column", "kind", "inputs", "encoding"), rows


@data.command(example="data split patients.csv --label outcome --parties 5 --out parties")
@argument("source", text("a file or a task", metavar="FILE|TASK"))
@option("--parties", whole(1, 10_000), "how many parties", required=True)
@option("--out", DIR, "a new directory", required=True)
@option("--partition", PARAMETERS["partition"].kind, "how to split, as for flobc run (default: iid)")
@partition_by_option()
@group_by_option()
@option("--seed", PARAMETERS["seed"].kind, "random seed of the split", default=0)
@label_option(default="label")
@data_dir_option
def split(
    source: str,
    parties: int,
    out: Path,
    partition: str | None,
    partition_by: str | None,
    group_by: str | None,
    seed: int,
    label: str,
    data_dir: Path | None,
    console: Console,
) -> None:
    """Split a table, chats, a .npz file or the training data of a task into one file per party."""
    partition_column = partition_by or ""
    path = expand_path(source)
    scheme = parse_scheme(partition or ("groups" if partition_column else "iid"))

    if path.suffix.lower() in (*TABLES, CHAT_FILE):
        data_options = DataOptions(label=label, partition_by=partition_column, group_by=group_by or "")
        split_file = split_table if path.suffix.lower() in TABLES else split_chats
        manifest = split_file(path, data_options, out, parties, scheme, seed)
    elif partition_column or group_by:
        unusable_flag = "--partition-by" if partition_column else "--group-by"
        raise UsageError(f"{path.name} has no columns with names, so leave {unusable_flag} out.")
    else:
        manifest = split_to_directory(read_source(source, label, data_dir), out, parties, scheme, seed)

    files = [{"file": party.file, "examples": party.examples, "sha256": party.digest} for party in manifest.parties]
    description = {"out": str(out), "scheme": manifest.scheme, "seed": manifest.seed, "parties": files}
    shown = (("written", out), ("scheme", manifest.scheme), ("manifest", out / MANIFEST_NAME))
    rows = ((party.file, str(party.examples)) for party in manifest.parties)
    console.answer(description, shown, (("file", "examples"), rows))


def read_source(source: str, label: str, data_dir: Path | None) -> Examples:
    """Return the examples in a file, or the training data of a task.

    Raises:
        DataError: If the data cannot be read.
        UsageError: If ``source`` is neither a file nor a task.
    """
    path = expand_path(source)
    if path.suffix == ".npz" or path.exists():
        return read_examples(path, label)

    from flobc.learning.tasks.registry import get_task  # noqa: PLC0415 - the other commands start faster without it

    task = get_task(source)
    if isinstance(task, Workload):
        raise UsageError(f"{task.name} reads its data itself, so there is nothing to split.")
    return task.load(DataSource(data_dir or get_data_directory())).train


@data.command(example="data fetch mnist")
@argument("name", NAME)
@data_dir_option
def fetch(name: str, data_dir: Path | None, console: Console) -> None:
    """Download the public data set NAME, mnist or fashion-mnist, and check it."""
    directory = data_dir or get_data_directory()
    fetched = fetch_data_set(name, directory, console.say)
    console.answer({"name": name, "path": str(fetched)}, str(fetched))


@data.command("list")
@data_dir_option
def list_data_sets(data_dir: Path | None, console: Console) -> None:
    """List the public data sets, and say which are on this machine."""
    directory = data_dir or get_data_directory()
    data_sets = []
    for name, mirror in SOURCES.items():
        folder = find_image_set(name, directory) or directory / name
        data_sets.append({"name": name, "present": folder.is_dir(), "path": str(folder), "sources": [mirror.url]})

    titles = ("name", "present", "sources")
    rows = [[show_value(data_set[title]) for title in titles] for data_set in data_sets]
    hint = f"Data sets are stored in {directory}; digits and synthetic need no files."
    console.answer({"directory": str(directory), "data_sets": data_sets}, table=(titles, rows), hint=hint)
