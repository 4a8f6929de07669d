"""Find the files of data that a path means, and those that would be left out."""

import re
from collections.abc import Iterable
from pathlib import Path

from flobc.errors import DataError
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.image_folder import PARTS, is_picture, list_visible
from flobc.learning.data.loaded_data import show_first
from flobc.learning.data.parquet_and_arrow import is_arrow
from flobc.learning.data.table_encoding import TableEncoding
from flobc.learning.data.table_files import read_files
from flobc.learning.data.task_uri import CHAT_FILE
from flobc.learning.data.workbooks import WORKBOOKS

TABLES = (".csv", ".tsv", ".parquet", *WORKBOOKS)
"""Endings of files that are tables."""
_OTHER_DATA = re.compile(
    r"\.(csv|tsv|parquet|npz|npy|txt|tab|dat|data|xls[xmb]?|ods|jsonl?|xml|dta|xpt|rds|rdata|arff|mat|h5"
    r"|sav|sas7bdat"  # codespell:ignore sav
    r"|hdf5|feather|arrow|pq|pkl|sqlite|db|zip|gz|bz2|xz|7z|tar)\b",
    re.IGNORECASE,
)
_ABOUT_DATA = re.compile(r"readme|licen[cs]e|requirements", re.IGNORECASE)
_SHARD_SUFFIX = re.compile(r"-\d+-of-\d+")


def find_part(file: Path) -> str:
    """Return the part of a data set that the file's name says, or an empty text.

    Hugging Face's hub names files such as ``train-00000-of-00002.parquet``.
    """
    return PARTS.get(_SHARD_SUFFIX.sub("", file.stem).lower(), "")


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
    # A workbook is no site if a table was saved from it, if it only describes arrays or images, or if Excel locks one.
    others = [file for file in files if file.suffix.lower() not in WORKBOOKS]
    if any(file.suffix.lower() == ".npz" for file in others) or (not others and files and _has_other_data(path)):
        files = others
    stems = {file.stem for file in others}
    files = [file for file in files if file in others or not (file.stem in stems or file.name.startswith("~$"))]
    if files:
        return files

    chats = [entry for entry in entries if entry.suffix.lower() == CHAT_FILE]
    # In a folder with images, JSON lines are descriptions of the images, not chats.
    return chats if chats and not any(map(is_picture, path.rglob("*"))) else []


def _has_other_data(folder: Path) -> bool:
    return any(folder.glob(f"*{CHAT_FILE}")) or any(map(is_picture, folder.glob("*/**/*")))


def list_chat_files(path: Path) -> list[Path]:
    """Return the files of chats that a path means, or none for other data.

    Raises:
        DataError: The path does not exist.
    """
    return [file for file in list_files(path) if file.suffix.lower() == CHAT_FILE]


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
        f"Left out of {path}: {show_first(names, 10)}. To use such data, save it directly in this folder as "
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


def read_tables(path: Path, schema: TableEncoding | None = None, named: Iterable[str] = ()) -> Table:
    """Return the rows of a table, or of all tables in a folder, for a model of tables.

    Args:
        path: The file or folder.
        schema: The encoding that says how the columns are called and read, if there is one.
        named: The names of further columns that the user has given.

    Raises:
        DataError: There is no table, one is damaged, or their columns differ.
    """
    return read_files(path.name, list_tables(path), schema, named)


def list_tables(path: Path) -> list[Path]:
    """Return the tables that a path means, for a model of tables.

    Raises:
        DataError: There is none.
    """
    files = [path] if is_arrow(path) and path.exists() else list_files(path)
    if not files:
        raise DataError(f"{path} holds no table, but the model was trained on one; check both paths.")
    return files
