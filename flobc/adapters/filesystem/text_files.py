"""Read the text files that users write, such as scenarios."""

from __future__ import annotations

from pathlib import Path

from flobc.adapters.filesystem.atomic_files import read_regular
from flobc.errors import DataError

_MAX_BYTES = 1 << 20


def load_text(path: Path, what: str, page: str) -> str:
    """Return the text of a file. **Raises** DataError if it cannot be read.

    Error messages contain ``what``, the kind of file, and ``page``, the documentation page with an example.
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
