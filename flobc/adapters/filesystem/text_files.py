"""Read text files: those that users write, such as scenarios, and the JSON files that FLoBC writes."""

import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.atomic_files import read_regular
from flobc.errors import DataError

_MAX_BYTES = 1 << 20
_MAX_JSON_BYTES = 1 << 28
_MALFORMED = (ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError)
"""What Python raises for JSON data of another form than the code expects."""


def load_text(path: Path, what: str, page: str) -> str:
    """Return the text of a file that a user has written.

    Args:
        path: A regular file of at most a mebibyte, in UTF-8.
        what: The kind of file, for messages, such as "scenario".
        page: The documentation page with an example, for the message about a missing file.

    Raises:
        DataError: If it is missing or cannot be read.
    """
    if path.is_dir():
        raise DataError(f"{path} is a directory, not a {what}; name the file in it.")

    try:
        data = read_regular(path, _MAX_BYTES)
    except OSError as error:
        raise DataError(f"Cannot read the {what} {path}: {error.strerror}; check the path.") from error
    if data is None:
        raise DataError(f"There is no {what} {path}; {page} shows one.")

    try:
        return data.decode()
    except UnicodeDecodeError as error:
        raise DataError(f"The {what} {path} is not UTF-8 text ({error}); save it as UTF-8.") from error


def load_json[T](path: Path, read: Callable[[Any], T], advice: str) -> T | None:
    """Return the data in a JSON file that FLoBC has written, or None if there is no such file.

    Args:
        path: A regular file.
        read: Converts the parsed JSON. It need not check its form.
        advice: What the user should do about a damaged file; the end of the message.

    Raises:
        DataError: If the file is not JSON, or ``read`` fails on its data.
    """
    data = read_regular(path, _MAX_JSON_BYTES)
    try:
        return None if data is None else read(json.loads(data))
    except _MALFORMED as error:
        raise DataError(f"{path} is damaged ({error}); {advice}.") from error


def load_json_lines[T](path: Path, read: Callable[[Any], T]) -> list[T]:
    """Return what ``read`` makes of each line of a file. Damaged lines, as a killed process leaves, are skipped."""
    data = read_regular(path, _MAX_JSON_BYTES) or b""

    items = []
    for line in data.decode(errors="replace").splitlines():
        with suppress(*_MALFORMED):
            items.append(read(json.loads(line)))
    return items
