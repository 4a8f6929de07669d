"""Load a user's own data, whatever it is: a table, a folder of images, arrays, chats, or one file per party.

Theory of operation: ``load_own`` recognises the kind of data by its files, and divides the examples into training,
validation and test. The division is the same in every call, and keeps each person's examples together. Whatever the
encoding takes from the data, such as means and categories, it takes from the training part alone, and only if enough
persons share it. If a schema or an existing model already has an encoding, the data gets that one instead.

The result says how the data was encoded, so that other parties encode theirs in the same way, and users can apply the
model.
"""

import json
import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError
from flobc.learning.data.chats import CHATS, Chat, ChatLine, read_chats, read_field
from flobc.learning.data.column_encoding import (
    GROUPED,
    HOURS,
    IDENTIFIER,
    Column,
    guess_codes,
    parse_numbers,
    recognise_kind,
)
from flobc.learning.data.csv_tables import Table, join_tables, write_table
from flobc.learning.data.disclosure import (
    FEWEST_PERSONS,
    Persons,
    describe_rare,
    is_protected_fit,
    list_rare_classes,
    protect_columns,
    protect_moments,
    require_frequent_classes,
)
from flobc.learning.data.division import (
    Division,
    KnownParts,
    Names,
    divide_examples,
    join_persons,
    require_no_copied_file,
    select,
)
from flobc.learning.data.eligibility import guess_compared_columns, select_eligible
from flobc.learning.data.guess_checks import list_questions, require_no_questions
from flobc.learning.data.image_folder import (
    PARTS,
    ImageFile,
    is_picture,
    list_folder,
    list_image_warnings,
    list_visible,
    require_same_classes,
)
from flobc.learning.data.linked_ids import link_persons
from flobc.learning.data.parquet_and_arrow import (
    build_table,
    has_pictures,
    is_arrow,
    list_arrow_pictures,
    read_any_table,
    read_arrow,
)
from flobc.learning.data.partitioning import ShardScheme, assign_indices
from flobc.learning.data.party_files import (
    Manifest,
    PartyFile,
    new_directory,
    read_examples,
    require_new,
    write_manifest,
)
from flobc.learning.data.repeated_ids import (
    find_representatives,
    list_rows,
    names_persons,
    number_persons,
    recognise_id,
)
from flobc.learning.data.schema_checks import (
    compare_files,
    compare_with_schema,
    describe_suspected_codes,
    require_same_spelling,
    require_trained_classes,
)
from flobc.learning.data.table_division import (
    TablePersons,
    divide_table,
    find_persons,
    number_rows,
    record_parts,
    require_distinct_sites,
)
from flobc.learning.data.table_encoding import (
    Label,
    TableEncoding,
    choose_event,
    choose_text_column,
    drop_unlabelled,
    fit_encoding,
    guess_label,
    is_fitted_to,
    read_encoding,
    recognise_columns,
    recognise_label,
    refit_encoding,
)
from flobc.learning.data.task_uri import CHAT_FILE, TaskUri, is_pretrained, resolve
from flobc.learning.data.time_order import describe_periods, describe_time_order, find_series_time, read_times
from flobc.learning.task_api.copies import number_array_copies, number_copies
from flobc.learning.task_api.task import Examples, Indices, Splits, concatenate
from flobc.text.did_you_mean import suggest

ARRAYS = "flobc-arrays-1"
"""Format of the encoding of images and other arrays. It has the fields shape, mean and scale, and may have classes."""
TABLES = (".csv", ".tsv", ".parquet")
"""Endings of files that are tables."""
_OTHER_DATA = re.compile(
    r"\.(csv|tsv|parquet|npz|npy|txt|tab|dat|data|xls[xmb]?|ods|jsonl?|xml|dta|xpt|rds|rdata|arff|mat|h5"
    r"|sav|sas7bdat"  # codespell:ignore sav
    r"|hdf5|feather|arrow|pq|pkl|sqlite|db|zip|gz|bz2|xz|7z|tar)\b",
    re.IGNORECASE,
)
_ABOUT_DATA = re.compile(r"readme|licen[cs]e|requirements", re.IGNORECASE)
_SHARD_SUFFIX = re.compile(r"-\d+-of-\d+")
UNBALANCED = 0.8
"""If a class has a larger share of the examples, the accuracy alone says little."""
_PIXEL_ENCODING = {"mean": 0.5, "scale": 0.25}
"""Constants, so that parties with different images encode theirs in the same way."""
_PIXELS_IN_MEMORY = 1 << 23
"""This many values take 32 MiB, which hardly shows beside torch. Larger folders are read for each batch."""
_LARGEST_IMAGE = 32


@dataclass(frozen=True)
class DataOptions:
    """What a user says about the data.

    Attributes:
        label: The column to predict.
        partition_by: The column that says whose data a row is.
        schema: A file with the encoding.
        size: The size of images in pixels; 0 means a size that fits them.
        group_by: Rows with the same value in this column stay in one part.
        drop: The columns not to learn from. An item may be several names with commas between them.
        text: The column that a pretrained model reads. If it is empty, the column is found. None for other models.
        is_partial: Whether the table only contributes to a common schema, so that it may have a single class.
        encoding: An existing model's encoding, which the data gets.
        encode_picture: Converts an RGB Pillow image to a pretrained model's input.
        split_by: A time column. The newest rows are tested.
        where: Eligibility criteria. Only rows that meet all of them are used.
        event: The class of the label that is the event.
        time: The column with the time to the event.
        is_draft: Whether the result is the draft of a schema, which the user will read. Doubtful guesses are then
            warnings instead of errors, and a given ``schema`` is fitted again.
        is_exact: Whether the encoding keeps exact means and rare values. The caller must then protect it itself.
        division: The earlier division that the data continues.
    """

    label: str = ""
    partition_by: str = ""
    schema: Path | None = None
    size: int = 0
    group_by: str = ""
    drop: tuple[str, ...] = ()
    text: str | None = None
    is_partial: bool = False
    encoding: Mapping[str, Any] | None = None
    encode_picture: Callable[[Any], npt.NDArray[np.float32]] | None = None
    split_by: str = ""
    where: tuple[str, ...] = ()
    event: str = ""
    time: str = ""
    is_draft: bool = False
    is_exact: bool = False
    division: Division = field(default_factory=Division)


def build_data_options(task: TaskUri, directory: Path | None) -> DataOptions:
    """Return what a task's name says about its data. ``directory`` is the data directory."""
    return DataOptions(
        label=task.label,
        partition_by=task.partition_by,
        schema=resolve(task.schema, directory) if task.schema else None,
        size=int(task.size or 0),
        group_by=task.group_by,
        drop=task.drop,
        text=task.text if is_pretrained(task.model) else None,
        split_by=task.split_by,
        where=task.where,
        event=task.event,
        time=task.time,
    )


@dataclass(frozen=True, eq=False)
class TableRows:
    """What became of each row of a table.

    Attributes:
        whole: All rows, as they were read.
        eligible: The indices of the rows that meet the criteria.
        parts: The indices of the rows for training, validation and test.
        groups: The site of each row, if there are sites.
        where: The criteria of eligibility.
        split_by: The column that orders the parts, or an empty text.
    """

    whole: Table
    eligible: Indices
    parts: tuple[Indices, ...]
    groups: Names | None
    where: tuple[str, ...]
    split_by: str


@dataclass(frozen=True)
class LoadedData:
    """Data that is ready to learn from.

    Attributes:
        splits: The encoded examples for training, validation and test.
        encoding: How they were encoded, as JSON data.
        notes: Sentences that say how the data was read.
        warnings: Sentences that say why results on it may mislead.
        training: The rows for training, if the data is a table.
        rows: What became of each row, if the data is a table.
        chats: The chats, if the data is chats. The examples' features are indices into them.
        persons: The number of the person of each row or chat, for training, validation and test.
        parts: The part of each person by its key, with which a later division can keep it.
    """

    splits: Splits
    encoding: dict[str, Any]
    notes: tuple[str, ...]
    warnings: tuple[str, ...] = ()
    training: Table | None = None
    rows: TableRows | None = None
    chats: Sequence[Chat] = ()
    persons: tuple[Indices, ...] = ()
    parts: KnownParts = field(default_factory=dict)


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
        return _load_chats(path, chat_files, data_options)

    left_out_notes: list[str] = []
    pictures = _list_pictures(path, data_options, left_out_notes.append)
    if pictures is not None:
        _require_no_table_options(path, data_options)
        data = _load_pictures(path, pictures, data_options)
        return replace(data, notes=(*data.notes, *left_out_notes))

    if is_arrow(path):
        table, given_parts = build_table(path.name, read_arrow(path))
        return _load_table(table, data_options, given_parts=given_parts)

    files = list_files(path)
    suffixes = sorted({file.suffix.lower() for file in files})
    if len(suffixes) > 1:
        raise DataError(f"{path} holds both {' and '.join(suffixes)} files; keep one kind.")
    if suffixes[0] == ".npz":
        _require_array_options(path, data_options)
        return _load_arrays(path.name, files, data_options)
    if suffixes[0] in TABLES:
        return _load_table_files(path, files, data_options)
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


def _load_table_files(path: Path, files: Sequence[Path], data_options: DataOptions) -> LoadedData:
    """Load one table, or a folder of tables. These are sites, unless their names say which part each is."""
    tables = [read_any_table(file) for file in files]
    if path.is_file():
        return _load_table(tables[0], data_options)

    table = join_tables(path.name, tables)
    parts = [_find_part(file) for file in files]
    are_named_as_parts = "train" in parts and "" not in parts
    if not are_named_as_parts:
        return _load_table(table, data_options, by_file=True)

    rows_per_file = [len(file_table) for file_table in tables]
    return _load_table(table, data_options, given_parts=np.repeat(parts, rows_per_file))


def _list_pictures(
    path: Path, data_options: DataOptions, note: Callable[[str], None] = lambda _: None
) -> list[ImageFile] | None:
    """Return the images of a folder or of a Hugging Face dataset, or None for other data."""
    files = list_files(path)
    sources = [path] if is_arrow(path) else files
    if sources and all(map(is_arrow, sources)) and has_pictures(sources[0]):
        if data_options.partition_by:
            raise DataError(f"The images in {path.name} cannot be divided by a column; leave out --partition-by.")
        return _list_dataset_pictures(path, sources, data_options.label, note)

    # A folder of images has no tables, except for the one named "metadata" that Hugging Face's folders often have.
    is_folder = path.is_dir() and not is_arrow(path) and all(file.stem == "metadata" for file in files)
    if not is_folder or (files and not any(map(is_picture, path.rglob("*")))):
        return None
    return list_folder(path, data_options.partition_by)


def _list_dataset_pictures(
    path: Path, sources: Sequence[Path], label: str, note: Callable[[str], None]
) -> list[ImageFile]:
    """Return the images in Arrow tables. The name of a file inside the folder ``path`` may say which part it is."""
    parts = []
    for source in sources:
        named_part = "" if source is path else _find_part(source)
        parts += [replace(table, part=named_part or table.part) for table in read_arrow(source)]

    pictures = list_arrow_pictures(parts, label)
    num_left_out = sum(len(part.columns[min(part.images)]) for part in parts) - len(pictures)
    if num_left_out:
        note(f"left out: {num_left_out} rows without an image or a class")
    return pictures


def _find_part(file: Path) -> str:
    """Return the part of a data set that the file's name says, or an empty text.

    Hugging Face's hub names files such as ``train-00000-of-00002.parquet``.
    """
    return PARTS.get(_SHARD_SUFFIX.sub("", file.stem).lower(), "")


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

    pictures = _list_pictures(path, data_options)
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
    pictures = _list_pictures(path, DataOptions())
    if pictures is not None:
        return len(pictures)
    if is_arrow(path) or all(file.suffix.lower() in TABLES for file in list_files(path)):
        return len(read_tables(path))

    splits = load_own(path, DataOptions(is_exact=True, division=Division(divides_rows=True))).splits
    return len(splits.train) + len(splits.validation) + len(splits.test)


def list_files(path: Path) -> list[Path]:
    """Return the tables, arrays or chat files in a folder, or the path itself if it is a file.

    Raises:
        DataError: The path does not exist.
    """
    if not path.exists():
        raise DataError(f"There is no file or folder {path}; check the path.")
    if not path.is_dir():
        return [path]

    entries = list_visible(path)
    files = [entry for entry in entries if entry.suffix.lower() in (*TABLES, ".npz")]
    if files:
        return files

    chats = [entry for entry in entries if entry.suffix.lower() == CHAT_FILE]
    # In a folder with images, JSON lines are descriptions of the images, not chats.
    return chats if chats and not any(map(is_picture, path.rglob("*"))) else []


def list_chat_files(path: Path) -> list[Path]:
    """Return the files of chats that a path means, or none for other data.

    Raises:
        DataError: The path does not exist.
    """
    return [file for file in list_files(path) if file.suffix.lower() == CHAT_FILE]


def _load_chats(path: Path, files: Sequence[Path], data_options: DataOptions) -> LoadedData:
    """Load chats. The features are indices into ``chats``, and all labels are 0."""
    lines = read_chats(files)

    # The files are either the parts of the data, or its sites.
    part_by_file = {file.stem: _find_part(file) for file in files}
    is_divided = "train" in part_by_file.values() and all(part_by_file.values())
    given_parts = np.array([part_by_file[line.file] for line in lines]) if is_divided else None
    groups = np.array([line.file for line in lines]) if path.is_dir() and not is_divided else None
    if data_options.partition_by:
        groups = np.array(read_field(lines, data_options.partition_by))

    labels = np.zeros(len(lines), np.int64)
    first_chats, persons = _group_chats(lines, data_options.group_by)
    if given_parts is not None and (given_parts != given_parts[first_chats][persons]).any():
        raise DataError(f"{path.name} has a {data_options.group_by} in several parts; keep each in one file.")
    contents = [repr((line.chat.messages, line.chat.options)) for line in lines]
    if not data_options.division.divides_rows:
        copies = number_copies(contents)
        if given_parts is None:
            require_no_copied_file((line.file for line in lines), copies)
        persons = join_persons(persons, copies)
    rows, parts = divide_examples(contents, persons, labels, groups, given_parts, data_options.division.known_parts)

    notes = [f"{path.name}: {len(lines)} chats; loss and accuracy are those of the answers' tokens"]
    num_plain = sum(line.chat.is_plain for line in lines)
    if num_plain:
        notes.append(f"{num_plain} prompts and completions are plain texts, which get no chat template")

    examples = Examples(np.arange(len(lines)), labels)
    return LoadedData(
        splits=build_splits([examples[part] for part in rows], rows, groups),
        encoding={"format": CHATS},
        notes=tuple(notes),
        chats=[line.chat for line in lines],
        persons=tuple(persons[part] for part in rows),
        parts=parts,
    )


def _show_first(names: Sequence[str], limit: int) -> str:
    """Return the first names with commas between them, and an ellipsis if there are more."""
    return ", ".join(names[:limit]) + (", ..." if len(names) > limit else "")


def _group_chats(lines: Sequence[ChatLine], group_by: str) -> tuple[Indices, Indices]:
    """Return the first chat of each value of the field ``group_by``, and the number of each chat's value."""
    values = np.array(read_field(lines, group_by)) if group_by else np.arange(len(lines))
    _, firsts, persons = np.unique(values, return_index=True, return_inverse=True)
    return firsts, persons


def split_chats(
    source: Path, data_options: DataOptions, out: Path, parties: int, scheme: ShardScheme, seed: int
) -> Manifest:
    """Write ``party-1.jsonl`` and so on, and a manifest. The lines keep their texts.

    Args:
        source: The file of chats.
        data_options: Names the field of the sites, and the field whose chats go to one party.
        out: The new directory. If anything fails, it is not created.
        parties: The number of files.
        scheme: How to divide the chats.
        seed: Determines all random draws.

    Returns:
        The manifest that was written.

    Raises:
        UsageError: ``out`` exists and is not empty, or the chats cannot be read or divided by ``scheme``.
    """
    require_new(out)
    lines = read_chats([source])

    first_chats, persons = _group_chats(lines, data_options.group_by)
    groups = np.array(read_field(lines, data_options.partition_by))[first_chats] if data_options.partition_by else None
    shards = list_rows(persons, assign_indices(np.zeros(len(first_chats), np.int64), parties, scheme, seed, groups))

    files = []
    with new_directory(out) as temporary_folder:
        for number, rows in enumerate(shards, 1):
            content = "".join(f"{lines[row].text}\n" for row in rows).encode()
            files.append(PartyFile(f"party-{number}{CHAT_FILE}", len(rows), sha256(content).hexdigest()))
            (temporary_folder / files[-1].file).write_bytes(content)

        manifest = Manifest(str(scheme), seed, sha256(source.read_bytes()).hexdigest(), tuple(files))
        write_manifest(manifest, temporary_folder)
    return manifest


def describe_left_out(path: Path) -> list[str]:
    """Return a warning if a folder of tables or arrays has further data that is not read.

    Raises:
        DataError: The path does not exist.
    """
    files = list_files(path)
    if not path.is_dir() or not files:
        return []

    names = [entry.name for entry in list_visible(path) if entry not in files and _looks_like_data(entry)]
    if not names:
        return []
    return [
        f"Left out of {path}: {_show_first(names, 10)}. To use such data, save it directly in this folder as "
        f"{files[0].suffix.lower()} files."
    ]


def _looks_like_data(path: Path) -> bool:
    """Return whether a file or folder seems to hold data. A README, a licence and FLoBC's own JSON files do not."""
    try:
        if path.is_dir():
            return bool(list_files(path))
        if path.suffix == ".json":  # schemas, statistics and manifests often lie beside the tables
            with path.open("rb") as file:
                return b'"flobc-' not in file.read(100)
    except OSError:
        return False
    return _OTHER_DATA.search(path.name) is not None and not _ABOUT_DATA.match(path.name)


def read_tables(path: Path) -> Table:
    """Return the rows of a table, or of all tables in a folder, for a model of tables.

    Raises:
        DataError: There is no table, one is damaged, or their columns differ.
    """
    files = list_files(path)
    tables = [read_any_table(file) for file in ([path] if is_arrow(path) else files)]
    if not tables:
        raise DataError(f"{path} holds no table, but the model was trained on one; check both paths.")
    return join_tables(path.name, tables)


@dataclass(frozen=True, eq=False)
class _Cohort:
    """The rows of a table that meet the criteria and have a label.

    Attributes:
        whole: All rows, as they were read.
        all_groups: The site of each row of ``whole``, if there are sites.
        eligible_table: The rows that meet the criteria, with or without a label.
        eligible_rows: Their indices in ``whole``.
        table: The N rows of the cohort.
        included_rows: Their indices in ``whole``.
        labels: Their class numbers or targets, of shape (N,).
        groups: Their sites, if there are sites.
        given_parts: The part that the files prescribe for each of them, if they do.
    """

    whole: Table
    all_groups: Names | None
    eligible_table: Table
    eligible_rows: Indices
    table: Table
    included_rows: Indices
    labels: npt.NDArray[Any]
    groups: Names | None
    given_parts: Names | None


class _Division(NamedTuple):
    """The ``rows`` for training, validation and test, ``notes`` on how they were chosen, and ``warnings``."""

    rows: list[Indices]
    notes: list[str]
    warnings: list[str]


def _load_table(
    whole: Table, data_options: DataOptions, *, by_file: bool = False, given_parts: Names | None = None
) -> LoadedData:
    """Choose the usable rows of a table, divide them into training, validation and test, and encode them.

    Args:
        whole: All rows, as they were read.
        data_options: What the user says about the data.
        by_file: Whether each file is a site, unless ``--partition-by`` names a column of sites.
        given_parts: The part that the files prescribe for each row, or None if the rows may be divided freely.
    """
    if data_options.size:
        raise DataError(f"{whole.name} is a table, so it has no images; leave out --image-size.")

    # Which rows are usable depends on the label and the criteria. Without a schema, only their columns are guessed now.
    given_schema = _find_schema(whole, data_options)
    outcome_schema = given_schema or _guess_outcome(whole, data_options)
    cohort, excluded_columns = _select_cohort(
        whole, data_options, outcome_schema, given_schema, by_file=by_file, given_parts=given_parts
    )

    options, grouping_warnings = _complete_options(cohort.table, data_options, outcome_schema, given_schema)
    if given_schema is None:
        columns = _guess_columns(cohort.table, outcome_schema, options, excluded_columns)
    else:
        columns = list(given_schema.columns)

    # The persons are found even if a chain divides rows, because its test results then depend on whom it tests.
    persons = _find_persons(cohort, columns, options, given_schema)
    divided_persons = number_rows(cohort.table, options.group_by) if options.division.divides_rows else persons
    if given_schema is None and not options.division.divides_rows:
        columns = _mark_id(columns, persons.column)
    if by_file and not options.division.divides_rows:
        require_distinct_sites(cohort.table, _list_contents(cohort.table, columns, options))

    if given_schema is None and not options.division.divides_rows and _has_random_test(cohort, options):
        series_time = find_series_time(
            cohort.table, _list_inputs(cohort.table, options), cohort.labels, persons.numbers, cohort.groups
        )
        options = replace(options, split_by=series_time)
    division = _divide_table(cohort, divided_persons, options, given_schema)
    training = cohort.table.select(division.rows[0].tolist())

    if given_schema is None:
        exact_schema, schema_warnings = _guess_schema(cohort, division, training, outcome_schema, options, columns)
    else:
        exact_schema, schema_warnings = _apply_schema(cohort, training, given_schema, options)
    schema = exact_schema
    if not options.is_exact and (given_schema is None or options.is_draft):
        schema = _protect_schema(exact_schema, given_schema, persons, training, division.rows[0])

    known_parts = record_parts(persons, _list_contents(cohort.table, schema.columns, options), division.rows)
    if options.division.divides_rows:
        division = _omit_trained_persons(division, persons.numbers)
    parts = [schema.encode_examples(cohort.table.select(rows.tolist())) for rows in division.rows]

    notes = _list_table_notes(cohort, exact_schema, schema, division, options.where)
    site_warnings = _describe_emptied_groups(cohort.all_groups, cohort.groups, options.label)
    if not options.is_exact and not options.division.divides_rows:
        cohort = _rename_small_groups(cohort, persons.numbers)

    return LoadedData(
        splits=build_splits(parts, division.rows, cohort.groups),
        encoding=schema.to_json(),
        notes=tuple(notes),
        warnings=(*grouping_warnings, *division.warnings, *schema_warnings, *site_warnings),
        training=training,
        rows=TableRows(
            whole=whole,
            eligible=cohort.eligible_rows,
            parts=tuple(cohort.included_rows[rows] for rows in division.rows),
            groups=cohort.all_groups,
            where=options.where,
            split_by=options.split_by,
        ),
        persons=tuple(persons.numbers[rows] for rows in division.rows),
        parts=known_parts,
    )


def _list_contents(table: Table, columns: Sequence[Column], options: DataOptions) -> list[str]:
    """Return the names of the columns that the model reads, and then of those that it predicts."""
    return [
        *(column.name for column in columns if column.kind != "unused" and column.name in table.columns),
        options.label,
    ]


def _find_persons(
    cohort: _Cohort, columns: Sequence[Column], options: DataOptions, given_schema: TableEncoding | None
) -> TablePersons:
    """Return the cohort's persons, by the user's or the schema's column, or else by an id that is recognised."""
    table = cohort.table
    column_by_name = {name: Column(name, "unused") for name in table.columns} | {each.name: each for each in columns}

    def may_be_id(name: str) -> bool:
        if name in (options.label, options.time, options.split_by):
            return False
        if name == options.partition_by:  # in federated learning, a client is a site
            return names_persons(name) and "client" not in name.lower()
        # A schema that learns from the numbers of wards or products says that they are no ids.
        return given_schema is None or name not in given_schema.inputs or names_persons(name)

    # A split by time asks how well the model predicts the future of the same shops or devices.
    candidates = [column_by_name[name] for name in table.columns if may_be_id(name)]
    column = options.group_by or recognise_id(table, candidates, cohort.labels, only_persons=bool(options.split_by))

    others = [each for each in columns if each.name != column]
    is_named = bool(options.group_by) and column_by_name[column].why != IDENTIFIER
    persons = find_persons(table, column, _list_contents(table, others, options), is_named=is_named)
    if is_named or options.split_by:  # the user has said what belongs together
        return persons

    keys = [each.to_unused(IDENTIFIER) if each.name == column else each for each in candidates]
    numbers, linked_by = link_persons(table, keys, cohort.labels, persons.numbers)
    return replace(persons, numbers=numbers, linked_by=linked_by)


def _omit_trained_persons(division: _Division, persons: Indices) -> _Division:
    """Return a division of single rows without the test rows whose person also has a training row."""
    train, validation, test = division.rows
    untrained = test[~np.isin(persons[test], persons[train])]
    if len(untrained) == len(test):
        return division
    note = f"left out: {len(test) - len(untrained)} test rows of persons who are also in the training data"
    return division._replace(rows=[train, validation, untrained], notes=[*division.notes, note])


def _mark_id(columns: Sequence[Column], name: str) -> list[Column]:
    """Return the columns with ``name`` as the id, from which the model does not learn."""
    return [each.to_unused(IDENTIFIER) if each.name == name and each.why != GROUPED else each for each in columns]


def _protect_schema(
    exact: TableEncoding, edited: TableEncoding | None, persons: TablePersons, training: Table, train: Indices
) -> TableEncoding:
    """Return a fitted schema without what too few persons share, because models and proposals publish it.

    Args:
        exact: The schema with all values of the training rows, and their exact means.
        edited: The user's draft, if the schema was fitted again. The values that the user has listed stay.
        persons: The cohort's persons.
        training: The rows for training.
        train: Their indices in the cohort.
    """
    table = persons.table
    require_frequent_classes(table.name, list_rare_classes(exact, Persons(table, exact, numbers=persons.numbers)))
    protected = protect_columns(exact, Persons(training, exact, numbers=persons.numbers[train]))

    listed = {column.name for column in edited.columns if column.kind == "category" and column.values} if edited else ()
    pairs = zip(exact.columns, protected.columns, strict=True)
    return replace(protected, columns=tuple(old if old.name in listed else new for old, new in pairs))


def _rename_small_groups(cohort: _Cohort, persons: Indices) -> _Cohort:
    """Return the cohort with numbers as the names of sites that have too few persons. Chains and cards name sites."""
    if cohort.groups is None or cohort.all_groups is None:
        return cohort

    sizes = Counter(site for site, _ in set(zip(cohort.groups.tolist(), persons.tolist(), strict=True)))
    small_sites = sorted(site for site, size in sizes.items() if size < FEWEST_PERSONS)
    names = {site: f"other-{number}" for number, site in enumerate(small_sites, 1)}
    all_groups = np.array([names.get(site, site) for site in cohort.all_groups.tolist()])
    return replace(cohort, all_groups=all_groups, groups=all_groups[cohort.included_rows])


def _select_cohort(
    whole: Table,
    options: DataOptions,
    outcome_schema: TableEncoding,
    given_schema: TableEncoding | None,
    *,
    by_file: bool,
    given_parts: Names | None,
) -> tuple[_Cohort, dict[str, str]]:
    """Return the rows that meet the criteria and have a label, and the columns that the model must not get.

    Args:
        whole: All rows, as they were read.
        options: What the user says about the data.
        outcome_schema: An encoding of at least the label, its time, and the columns that the criteria read.
        given_schema: The encoding that a schema or an existing model prescribes, if any.
        by_file: Whether each file is a site, unless ``--partition-by`` names a column of sites.
        given_parts: The part that the files prescribe for each row of ``whole``, if they do.

    Returns:
        The cohort, and the reason for each excluded column by its name.
    """
    eligible_table, eligible_rows = select_eligible(whole, options.where, outcome_schema)
    table, labelled_rows = drop_unlabelled(eligible_table, outcome_schema.label, outcome_schema.time)
    included_rows = np.array(eligible_rows)[labelled_rows]

    all_groups = _find_groups(whole, options.partition_by)
    if all_groups is None and by_file:
        all_groups = np.array(whole.files)
    excluded_columns = _list_excluded(table, outcome_schema.label.name, options, given_schema)

    # Only the labels are needed to divide the rows. The other columns are encoded later, from training rows alone.
    labels = TableEncoding(outcome_schema.label, columns=()).encode_labels(table)
    cohort = _Cohort(
        whole=whole,
        all_groups=all_groups,
        eligible_table=eligible_table,
        eligible_rows=np.array(eligible_rows),
        table=table,
        included_rows=included_rows,
        labels=labels,
        groups=select(all_groups, included_rows),
        given_parts=select(given_parts, included_rows),
    )
    return cohort, excluded_columns


def _complete_options(
    table: Table, options: DataOptions, outcome_schema: TableEncoding, given_schema: TableEncoding | None
) -> tuple[DataOptions, list[str]]:
    """Fill in the label, time, grouping and split that the schemas imply. Also return warnings about the grouping."""
    group_by, warnings = _choose_grouping(table, options.group_by, given_schema)
    completed_options = replace(
        options,
        label=outcome_schema.label.name,
        group_by=group_by,
        split_by=options.split_by or (given_schema.split_by if given_schema else ""),
        time=outcome_schema.time.name if outcome_schema.time else "",
    )
    return completed_options, warnings


def _list_table_notes(
    cohort: _Cohort, exact_schema: TableEncoding, schema: TableEncoding, division: _Division, where: Sequence[str]
) -> list[str]:
    """Return sentences on how a table was read, encoded and divided, and on what the model does not get."""
    notes = [
        *_describe_table(cohort.eligible_table, cohort.table, exact_schema, cohort.labels),
        *schema.describe_changes(cohort.table),
        *division.notes,
    ]
    if rare := describe_rare(exact_schema, schema):
        notes.append(f"shared by too few persons to be in a model: {rare}")
    if where:
        num_ineligible = len(cohort.whole) - len(cohort.eligible_table)
        notes.append(f"left out: {num_ineligible} rows that do not have {' and '.join(where)}")
    return notes


def _guess_schema(
    cohort: _Cohort,
    division: _Division,
    training: Table,
    outcome_schema: TableEncoding,
    options: DataOptions,
    columns: Sequence[Column],
) -> tuple[TableEncoding, list[str]]:
    """Return the encoding that the cells suggest, fitted to the training rows, and warnings.

    Args:
        cohort: The usable rows.
        division: Which of them are for training, validation and test.
        training: The rows for training.
        outcome_schema: The encoding of the label, its time and the criteria's columns, which chose the cohort.
        options: What the user says about the data. Unless this is a draft, a doubtful guess raises DataError.
        columns: What each column but the label holds.
    """
    table = cohort.table
    require_same_spelling(table, outcome_schema.label, cohort.labels)
    if cohort.given_parts is not None:
        train_rows, *other_rows = division.rows
        require_trained_classes(table, outcome_schema.label, cohort.labels, train_rows, other_rows)

    schema = replace(fit_encoding(outcome_schema.label, columns, training), split_by=options.split_by)

    questions = list_questions(cohort.whole, table, schema)
    if not options.is_draft:
        require_no_questions(questions)
    return schema, questions + compare_files(table, schema, cohort.labels)


def _apply_schema(
    cohort: _Cohort, training: Table, schema: TableEncoding, options: DataOptions
) -> tuple[TableEncoding, list[str]]:
    """Return a given encoding, fitted again if it is a draft, and warnings about files that disagree with it."""
    if options.text and options.text != schema.text:
        raise DataError(f"The schema does not have {options.text!r} as its text; leave out --text.")
    if options.is_draft:
        schema = refit_encoding(schema, training)

    origin = "the schema" if options.schema else "the model's first data"
    warnings = compare_with_schema(cohort.table, schema, origin)
    # If the schema was made from these very files, it is no independent reference. So compare them with each other.
    if warnings and (is_fitted_to(schema, training) or is_protected_fit(schema, training)):
        warnings = compare_files(cohort.table, schema, cohort.labels)
    return schema, warnings + describe_suspected_codes(cohort.table, schema, options.where)


def _describe_emptied_groups(all_groups: Names | None, groups: Names | None, label: str) -> list[str]:
    """Return a warning if sites have no row in the cohort."""
    if all_groups is None or groups is None:
        return []

    emptied = np.setdiff1d(all_groups, groups)
    if not len(emptied):
        return []
    return [f"No row of {', '.join(emptied[:10])} is eligible and has a {label}, so no trainer gets any."]


def _guess_outcome(whole: Table, options: DataOptions) -> TableEncoding:
    """Return the part of a schema that decides which rows are included: the label, its time, and what criteria read."""
    label_name = options.label or ("label" if "label" in whole.columns else "")
    columns = {column.name: column for column in guess_compared_columns(whole, options.where)}
    if options.time:
        columns[options.time] = _guess_time_column(whole, label_name, options)
    criteria_schema = TableEncoding(Label(""), tuple(columns.values()))

    eligible_table, _ = select_eligible(whole, options.where, criteria_schema)
    label = guess_label(eligible_table, label_name, is_partial=options.is_partial)
    label = choose_event(label, options.event, has_time=bool(options.time), is_partial=options.is_partial)
    return replace(criteria_schema, label=label)


def _guess_time_column(whole: Table, label: str, options: DataOptions) -> Column:
    """Return the column that ``--time`` names, with its format and its likely codes."""
    if options.time not in whole.columns:
        raise DataError(
            f"{whole.name} has no column {options.time!r}{suggest(options.time, whole.columns)} Correct --time."
        )
    if options.time in (label, options.partition_by) or options.text is not None:
        raise DataError("--time needs a column of its own, and a model that is not pretrained; correct it.")

    guessed_column = recognise_kind(whole, options.time)
    if guessed_column.kind == "date":
        raise DataError(f"The column {options.time!r} has dates; give --time a duration, such as days since entry.")

    time_column = Column(options.time, "time", format=HOURS if guessed_column.format == HOURS else "")
    return guess_codes(time_column, whole)


def _guess_columns(
    table: Table, outcome_schema: TableEncoding, options: DataOptions, excluded: Mapping[str, str]
) -> list[Column]:
    """Guess the kind of each column except the label.

    ``outcome_schema`` has the columns with which the rows were chosen. They keep their missing codes and limits, so
    that the finished schema chooses the same rows again.
    """
    label_name = outcome_schema.label.name
    unused_reasons = {options.partition_by: "says whose data it is", **excluded}
    text = options.text
    guessed_columns = (
        recognise_columns(table, label_name, unused_reasons)
        if text is None
        else choose_text_column(table, label_name, unused_reasons, text)
    )

    columns = {column.name: column for column in guessed_columns}
    for outcome_column in outcome_schema.columns:
        if outcome_column.kind == "time":
            columns[outcome_column.name] = outcome_column
        elif outcome_column.name in columns:
            column = columns[outcome_column.name]
            # Criteria can leave so few different ages that they look like codes.
            base_column = outcome_column if column.kind == "category" and outcome_column.kind == "number" else column
            missing = tuple(dict.fromkeys((*outcome_column.missing, *column.missing)))
            columns[outcome_column.name] = replace(
                base_column, missing=missing, limits=outcome_column.limits or column.limits
            )
    return list(columns.values())


def _divide_table(
    cohort: _Cohort, persons: TablePersons, options: DataOptions, given_schema: TableEncoding | None
) -> _Division:
    """Divide the persons by time or at random, and warn if the test results may be too good."""
    table = cohort.table
    if options.split_by and options.split_by in (options.label, options.time):
        raise DataError(
            f"The column {options.split_by!r} of {table.name} is the label; give --split-by another column."
        )

    times = read_times(table, options.split_by) if options.split_by else None
    contents = _list_contents(table, given_schema.columns if given_schema else (), options)
    known_parts = options.division.known_parts
    rows = divide_table(persons, cohort.labels, cohort.groups, cohort.given_parts, times, known_parts, contents)

    notes = []
    warnings = []
    if times is not None:
        notes.append(describe_periods(table, options.split_by, times, rows))
        warnings += _describe_late_groups(cohort.groups, rows[0])
    if options.time:
        rows = list(map(shuffle_for_survival, rows))

    if persons.column:
        num_train, num_validation, num_test = (len(np.unique(persons.numbers[part])) for part in rows)
        sizes = f"{num_train} in training, {num_validation} in validation, {num_test} in the test"
        notes.append(f"each {persons.column} is in one part: {sizes}")
    if persons.linked_by:
        num_persons = persons.numbers.max() + 1
        notes.append(f"persons that {' and '.join(persons.linked_by)} shows, each in one part: {num_persons}")
    if num_unidentified := persons.find_unidentified().sum():
        notes.append(f"rows without a {persons.column}, which only validate: {num_unidentified}")
    if persons.num_copies:
        notes.append(f"copies of another row, which stay in its part: {persons.num_copies}")

    if _has_random_test(cohort, options):
        has_groups = bool(persons.column) or cohort.groups is not None
        warnings += describe_time_order(table, _list_inputs(table, options), cohort.labels, has_groups=has_groups)
    return _Division(rows, notes, warnings)


def _has_random_test(cohort: _Cohort, options: DataOptions) -> bool:
    return not options.split_by and (cohort.given_parts is None or "test" not in cohort.given_parts)


def _list_inputs(table: Table, options: DataOptions) -> list[str]:
    return [name for name in table.columns if name not in (options.label, options.time, options.partition_by)]


def _describe_late_groups(groups: Names | None, train: Indices) -> list[str]:
    """Return a warning if a split by time leaves sites without training rows."""
    if groups is None:
        return []

    late = np.setdiff1d(groups, groups[train])
    if not len(late):
        return []
    return [f"All rows of {', '.join(late[:10])} are too new for training, so no trainer gets them."]


def shuffle_for_survival(rows: Indices) -> Indices:
    """Return the rows in a fixed random order. Cox's loss compares neighbours, and tables are often sorted by time."""
    return np.random.default_rng(0).permutation(rows)


def _choose_grouping(table: Table, user_column: str, schema: TableEncoding | None) -> tuple[str, list[str]]:
    """Return the column whose rows with equal values stay in one part, or an empty text; and a list of warnings.

    The user's ``--group-by`` wins over the schema's column. There is a warning if the two differ, or if the table
    lacks the schema's column.
    """
    schema_column = "" if schema is None else schema.group_by
    if not schema_column or user_column == schema_column:
        return user_column, []

    if schema is not None and any(column.why == IDENTIFIER for column in schema.columns):
        # Another party's table may have other ids, which are recognised in the same way.
        return user_column or (schema_column if schema_column in table.columns else ""), []

    origin = f"The encoding was made with --group-by {schema_column!r}"
    if user_column:
        return user_column, [
            f"{origin}, but the rows are divided by {user_column!r}; leave out --group-by to keep the former."
        ]
    if schema_column not in table.columns:
        return "", [
            f"{origin}, but {table.name} has no such column, so single rows are divided. The test results may be far "
            "better than for new persons; add the column, or name another with --group-by."
        ]
    return schema_column, []


def _find_schema(table: Table, data_options: DataOptions) -> TableEncoding | None:
    """Return the encoding that a schema or an existing model prescribes, or None."""
    schema = None if data_options.schema is None else read_schema(data_options.schema, is_draft=data_options.is_draft)
    if data_options.encoding is not None:
        if data_options.encoding.get("format") == ARRAYS:
            raise DataError(f"{table.name} is a table, but the model was trained on images or arrays; give it those.")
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


def _list_excluded(table: Table, label: str, data_options: DataOptions, schema: TableEncoding | None) -> dict[str, str]:
    """Return the columns that ``drop`` and ``group_by`` keep from the model, each with the reason.

    A column is refused if it does not exist, is the label, or is an input according to the schema.
    """
    option_by_column: dict[str, str] = {}
    for item in data_options.drop:
        names = [item] if item in table.columns else map(str.strip, item.split(","))  # a name may contain a comma
        option_by_column |= dict.fromkeys(names, "--drop")
    if data_options.group_by:
        option_by_column[data_options.group_by] = "--group-by"

    inputs = [] if schema is None else schema.inputs
    for name, option in option_by_column.items():
        if name not in table.columns:
            raise DataError(
                f"{table.name} has no column {name!r}{suggest(name, table.columns)} Give {option} one of: "
                f"{', '.join(list(table.columns)[:20])}."
            )
        if name in (label, data_options.time):
            raise DataError(f"The column {name!r} of {table.name} is the label; give {option} another column.")
        if name in inputs:
            raise DataError(
                f"The schema lets the model learn from the column {name!r}, which {option} forbids; write the schema "
                f"with flobc data describe {option} {name!r}."
            )

    return {
        name: GROUPED if option == "--group-by" else f"named by {option}" for name, option in option_by_column.items()
    }


def read_schema(path: Path, *, is_draft: bool = False) -> TableEncoding:
    """Return the encoding in a file that ``flobc data describe`` wrote. A draft will be fitted again.

    Raises:
        DataError: The file is not a schema, or a column whose kind was edited has not been fitted again.
    """
    try:
        schema = read_encoding(json.loads(path.read_text(encoding="utf-8")), str(path))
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


def build_splits(parts: Sequence[Examples], rows: Sequence[Indices], groups: Names | None) -> Splits:
    """Return training, validation and test data with the site of each example.

    Args:
        parts: The examples of the three parts.
        rows: The indices of each part's examples in ``groups``.
        groups: The sites of all examples, or None if there are no sites.
    """
    train, validation, test = (select(groups, part) for part in rows)
    return Splits(*parts, groups=train, validation_groups=validation, test_groups=test)


def _find_groups(table: Table, column: str) -> Names | None:
    if not column:
        return None
    if column not in table.columns:
        raise DataError(
            f"{table.name} has no column {column!r} to divide it by; choose one of {', '.join(table.columns)}."
        )
    return np.array([cell or "(missing)" for cell in table.columns[column]])


def _describe_table(
    eligible_table: Table, table: Table, encoding: TableEncoding, labels: npt.NDArray[Any]
) -> Sequence[str]:
    """Return notes on what is predicted, and on the rows and columns that the model does not get as they are."""
    notes = _describe_prediction(eligible_table.name, encoding, labels)
    label = encoding.label

    coded_columns = [column.name for column in encoding.columns if _has_numbered_values(column)]
    if coded_columns:
        notes.append(f"codes, not quantities: {_show_first(coded_columns, 10)}")

    if label.classes and encoding.time is None:
        share, frequent_class = find_most_frequent(labels)
        if share > UNBALANCED:
            notes.append(
                f"{share:.1%} of the rows are {label.classes[frequent_class]!r}, so a model that always says this has "
                f"an accuracy of {share:.4f}; the balanced accuracy is the mean of all classes"
            )

    if encoding.text is not None:
        notes.append(f"the model reads the column {encoding.text}")
    if len(table) < len(eligible_table):
        or_time = f" or {encoding.time.name}" if encoding.time else ""
        notes.append(f"left out: {len(eligible_table) - len(table)} rows without {label.name}{or_time}")

    unused_columns = [
        f"{column.name} ({column.why})" for column in encoding.columns if column.why and column.name in table.columns
    ]
    if unused_columns:
        notes.append(f"not learnt from: {', '.join(unused_columns)}")
    return notes


def _describe_prediction(name: str, encoding: TableEncoding, labels: npt.NDArray[Any]) -> list[str]:
    """Return notes on the number of examples and on what is predicted: survival, classes or a number."""
    label = encoding.label
    if encoding.time is not None:
        events = np.count_nonzero(labels == len(label.classes) - 1)
        return [f"{name}: {len(labels)} examples, {events} events; predicts {encoding.describe_outcome()}"]

    count = "1 class" if len(label.classes) == 1 else f"{len(label.classes)} classes"
    target = f"{count} ({_show_first(label.classes, 5)})" if label.classes else "a number"
    notes = [f"{name}: {len(labels)} examples; predicts {label.name}, {target}"]

    if len(label.classes) == 2:
        hint = "" if label.event else ", by its place; --event chooses it"
        notes.append(f"the event is {label.classes[1]!r}{hint}")
    return notes


def _has_numbered_values(column: Column) -> bool:
    """Return whether a category has more than two numbers as values. With two, a number gives the same model."""
    return column.kind == "category" and np.isfinite(parse_numbers(column.values)).sum() > 2


def find_most_frequent(labels: npt.NDArray[Any]) -> tuple[float, int]:
    """Return the share of the most frequent class in labels of shape (N,), and its number."""
    counts = np.bincount(labels)
    return float(counts.max() / len(labels)), int(counts.argmax())


def split_table(
    source: Path, data_options: DataOptions, out: Path, parties: int, scheme: ShardScheme, seed: int
) -> Manifest:
    """Write ``party-1.csv``, ``party-2.csv`` and so on, and a manifest. The rows keep their texts and columns.

    Args:
        source: The table.
        data_options: Names the label, the column of the sites, and the column whose rows go to one party.
        out: The new directory. If anything fails, it is not created.
        parties: The number of files.
        scheme: How to divide the rows.
        seed: Determines all random draws.

    Returns:
        The manifest that was written.

    Raises:
        UsageError: ``out`` exists and is not empty, or the table cannot be read or divided by ``scheme``.
    """
    require_new(out)
    whole = read_any_table(source)
    label_name = data_options.label or "label"

    # Rows with a word such as "unknown" stay, because a schema may make it a class.
    # To keep them, every text in a column of classes is passed as a class.
    is_number = not guess_label(whole, label_name).classes
    table, _ = drop_unlabelled(whole, Label(label_name, () if is_number else tuple(set(whole.columns[label_name]))))
    labels = TableEncoding(Label(label_name) if is_number else recognise_label(table, label_name), ()).encode_labels(
        table
    )

    groups = _find_groups(table, data_options.partition_by)
    if data_options.group_by:
        _list_excluded(table, label_name, data_options, schema=None)  # refuses a wrong column
        persons = number_persons(table, data_options.group_by)
        representatives = find_representatives(persons, labels)
        persons_by_party = assign_indices(
            labels[representatives], parties, scheme, seed, select(groups, representatives)
        )
        shards = list_rows(persons, persons_by_party)
    else:
        shards = assign_indices(labels, parties, scheme, seed, groups)

    files = []
    with new_directory(out) as temporary_folder:
        for number, rows in enumerate(shards, 1):
            path = temporary_folder / f"party-{number}.csv"
            write_table(table.select(rows.tolist()), path)
            files.append(PartyFile(path.name, len(rows), sha256(path.read_bytes()).hexdigest()))

        manifest = Manifest(str(scheme), seed, sha256(source.read_bytes()).hexdigest(), tuple(files))
        write_manifest(manifest, temporary_folder)
    return manifest


def _load_arrays(name: str, files: Sequence[Path], data_options: DataOptions) -> LoadedData:
    """Load, divide and standardise ``.npz`` files. Their features are rows of numbers, or images.

    Args:
        name: The name of the data, for messages.
        files: Files as ``flobc data split`` writes them. If there are several, each is a site.
        data_options: Has an existing model's encoding. Without it, one is computed from the training examples.
    """
    model_encoding = data_options.encoding
    parts = [read_examples(file) for file in files]
    # Named features have no single shape, and are refused.
    shapes = {None if isinstance(part.features, Mapping) else part.features.shape[1:] for part in parts}
    shape = next(iter(shapes))
    if len(shapes) > 1 or shape is None or len(shape) not in (1, 2, 3):
        raise DataError(f"{name} should hold rows of numbers, or images of one size; write a task for other data.")

    examples = concatenate(parts)
    values = np.asarray(examples.features)
    if values.ndim == 3:  # images without channels
        values = values[:, None]
    groups = np.repeat([file.stem for file in files], [len(part) for part in parts]) if len(files) > 1 else None

    persons = (
        np.arange(len(values)) if data_options.division.divides_rows else number_array_copies([values, examples.labels])
    )
    if groups is not None:
        require_no_copied_file(groups.tolist(), persons)
    contents = (row.tobytes() + label.tobytes() for row, label in zip(values, examples.labels, strict=True))
    rows, known_parts = divide_examples(
        contents, persons, examples.labels, groups, None, data_options.division.known_parts
    )

    if model_encoding is not None:
        model_shape = model_encoding["shape"]
        if list(values.shape[1:]) != model_shape or "mean" not in model_encoding:
            raise DataError(f"{name} has examples of shape {values.shape[1:]}, but the model needs {model_shape}.")
        labels = _encode_labels_for_model(name, examples.labels, model_encoding)
        return replace(
            _standardise(name, Examples(values, labels), dict(model_encoding), rows, groups), parts=known_parts
        )

    train_rows = rows[0]
    training_persons = None if data_options.is_exact else persons[train_rows]
    feature_encoding = _fit_mean_and_scale(values[train_rows], training_persons)
    labels, label_encoding = _encode_targets(examples.labels, train_rows, training_persons)
    data = _standardise(name, Examples(values, labels), feature_encoding | label_encoding, rows, groups)
    return replace(data, parts=known_parts)


def _encode_labels_for_model(name: str, labels: npt.NDArray[Any], encoding: Mapping[str, Any]) -> npt.NDArray[Any]:
    """Return labels as an existing model's encoding says: as class numbers, or as standardised targets."""
    if "classes" in encoding:
        return number_classes(name, labels.astype(str), encoding["classes"])

    target_mean, target_scale = encoding["target"]
    targets: npt.NDArray[np.float32] = ((labels - target_mean) / target_scale).astype(np.float32)
    return targets


def _fit_mean_and_scale(train_features: npt.NDArray[Any], persons: Indices | None) -> dict[str, Any]:
    """Return the mean and standard deviation of features as JSON data: per column of rows, or one for all pixels.

    With the ``persons`` of the rows, those of a column reveal none of them.
    """
    if persons is not None and train_features.ndim == 2:
        moments = [protect_moments(column.astype(np.float64), persons) for column in train_features.T]
        return {"mean": [mean for mean, _ in moments], "scale": [scale for _, scale in moments]}

    axis = 0 if train_features.ndim == 2 else None
    values = train_features.astype(np.float64)
    mean = np.round(values.mean(axis), 6)
    scale = np.round(values.std(axis), 6)
    return {"mean": mean.tolist(), "scale": np.where(scale > 0, scale, 1.0).tolist()}


def number_classes(name: str, found: npt.NDArray[np.str_], classes: Sequence[str]) -> npt.NDArray[np.int64]:
    """Return the number of each example's class.

    Args:
        name: The name of the data, for the message.
        found: The name of each example's class.
        classes: The model's classes, in the order of their numbers.

    Raises:
        DataError: An example has another class.
    """
    names, places = np.unique(found, return_inverse=True)
    unknown = set(names.tolist()) - set(classes)
    if unknown:
        raise DataError(f"{name} has the class {min(unknown)!r}, but the model knows only {', '.join(classes[:10])}.")
    return np.array([classes.index(each) for each in names.tolist()], np.int64)[places].reshape(found.shape)


def _encode_targets(
    labels: npt.NDArray[Any], training: Indices, persons: Indices | None
) -> tuple[npt.NDArray[Any], dict[str, Any]]:
    """Return class numbers with the names of the classes, or standardised targets with their mean and scale.

    Whole numbers are classes if most of them occur at least twice. With the ``persons`` of the training rows, mean and
    scale reveal none of them.
    """
    values, places = np.unique(labels, return_inverse=True)
    if labels.dtype.kind == "i" and 2 * len(values) <= len(labels):
        return places.reshape(labels.shape).astype(np.int64), {"classes": [str(value) for value in values.tolist()]}

    targets = labels[training].astype(np.float64)
    mean, scale = (float(f"{value:.6g}") for value in (targets.mean(), targets.std()))
    if persons is not None:
        mean, scale = protect_moments(targets.ravel(), np.repeat(persons, targets[0].size))
    scale = scale or 1.0
    return ((labels - mean) / scale).astype(np.float32), {"target": [mean, scale]}


def _standardise(
    name: str, examples: Examples, encoding: dict[str, Any], rows: Sequence[Indices], groups: Names | None = None
) -> LoadedData:
    """Return arrays as the encoding says, divided into ``rows`` for training, validation and test."""
    values = np.asarray(examples.features)
    encoding = {"format": ARRAYS, "shape": list(values.shape[1:]), **encoding}
    scaled = ((values - np.array(encoding["mean"])) / np.array(encoding["scale"])).astype(np.float32)

    encoded = Examples(scaled, examples.labels)
    splits = build_splits([encoded[part] for part in rows], rows, groups)
    return LoadedData(splits, encoding, (_describe_arrays(name, len(values), encoding),))


def _describe_arrays(name: str, count: int, encoding: Mapping[str, Any]) -> str:
    classes = encoding.get("classes", [])
    what = f"{len(classes)} classes ({_show_first(classes, 5)})"
    size = "x".join(map(str, encoding["shape"]))
    return f"{name}: {count} examples of {size} values; predicts {what if classes else 'a number'}"


def _load_pictures(path: Path, pictures: Sequence[ImageFile], data_options: DataOptions) -> LoadedData:
    """Load images, divide them into training, validation and test, and give them one size and number of channels.

    Classes, size and channels are those of an existing model, if there is one. Otherwise they follow from the images.
    """
    from flobc.learning.data import image_decoding, pretrained_images  # noqa: PLC0415 - tables do not need Pillow

    name = path.name
    model_encoding = data_options.encoding
    if model_encoding is not None and not model_encoding.get("pictures"):
        raise DataError(f"{name} holds no arrays, but the model was trained on arrays; give it a .npz file.")
    # The size 0 means that the user gave no --image-size.
    if model_encoding is not None and data_options.size not in (0, model_encoding["shape"][-1]):
        raise DataError(
            f"The model was trained on images of {model_encoding['shape'][-1]} pixels; leave out --image-size."
        )

    classes = model_encoding["classes"] if model_encoding else sorted({picture.label for picture in pictures})
    are_files = path.is_dir() and all(isinstance(picture.source, Path) for picture in pictures)
    warnings = tuple(list_image_warnings(path, pictures)) if are_files else ()
    if len(classes) < 2 or not pictures:
        raise DataError(
            f"{name} holds neither tables or arrays, nor images of at least two classes in a folder each; check the "
            f"path. {' '.join(warnings)}".strip()
        )

    if model_encoding is None:
        require_same_classes(pictures)
    labels = number_classes(name, np.array([picture.label for picture in pictures]), classes)
    sites = np.array([picture.site for picture in pictures]) if pictures[0].site else None

    headers = [image_decoding.measure(picture.source, picture.name) for picture in pictures]
    size = data_options.size or image_decoding.choose_size([min(header.size) for header in headers], _LARGEST_IMAGE)
    channels = 3 if any(header.is_coloured for header in headers) else 1
    if model_encoding is not None:
        channels, size, _ = model_encoding["shape"]

    def standardise(picture: Any) -> Any:
        pixels = image_decoding.read_pixels(picture, size, channels)
        return (pixels - _PIXEL_ENCODING["mean"]) / _PIXEL_ENCODING["scale"]

    # A pretrained model brings its own conversion of images. For any other model, the pixels are standardised here.
    inputs = pretrained_images.open_images(pictures, data_options.encode_picture or standardise)
    rows, parts = _divide_pictures(name, pictures, inputs.checksums, labels, data_options)

    encoding: dict[str, Any] = {"format": ARRAYS, "shape": list(inputs.row_shape)}
    if data_options.encode_picture is None:
        fits_in_memory = np.prod(inputs.shape) <= _PIXELS_IN_MEMORY
        examples = Examples(np.asarray(inputs) if fits_in_memory else inputs, labels)
        encoding |= _PIXEL_ENCODING
    else:
        examples = Examples({"pixel_values": inputs}, labels)
    encoding |= {"classes": classes, "pictures": True}

    notes = (
        _describe_arrays(name, len(pictures), encoding),
        *image_decoding.describe_changes(headers, inputs.row_shape),
    )
    return LoadedData(
        build_splits([examples[part] for part in rows], rows, sites), encoding, notes, warnings, parts=parts
    )


def _divide_pictures(
    name: str, pictures: Sequence[ImageFile], checksums: npt.NDArray[np.uint8], labels: Indices, options: DataOptions
) -> tuple[list[Indices], KnownParts]:
    """Return the images of each part, and the parts by key. Copies, which have equal ``checksums``, stay together."""
    persons = np.arange(len(pictures)) if options.division.divides_rows else number_copies(map(bytes, checksums))
    sites = np.array([picture.site for picture in pictures]) if pictures[0].site else None
    if sites is not None:
        require_no_copied_file(sites.tolist(), persons)

    given_parts = np.array([PARTS.get(picture.part, "train") for picture in pictures])
    divided = divide_examples(map(bytes, checksums), persons, labels, sites, given_parts, options.division.known_parts)
    if options.encoding is None and not options.is_exact:
        sizes = Counter(
            label for label, _ in set(zip((each.label for each in pictures), persons.tolist(), strict=True))
        )
        require_frequent_classes(name, sorted(label for label, size in sizes.items() if size < FEWEST_PERSONS))
    return divided
