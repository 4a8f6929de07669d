"""Read a whole file that someone else may have written, such as the manifest of an exported model."""

from pathlib import Path

from flobc.errors import DataError

MAX_DOCUMENT_BYTES = 1 << 26
"""A manifest with the most trainers that a chain can have takes 4 MB. Parsed JSON can take 20 times its size."""


def read_document(path: Path) -> bytes:
    """Return a file's contents.

    Raises:
        DataError: It is longer than ``MAX_DOCUMENT_BYTES``.
        OSError: It is missing or unreadable.
    """
    require_size(str(path), path.stat().st_size)
    return path.read_bytes()


def require_size(name: str, size_bytes: int, limit_bytes: int = MAX_DOCUMENT_BYTES) -> None:
    """Check the size of a file before it is read. ``name`` is what the message calls it.

    Raises:
        DataError: It is above the limit.
    """
    if size_bytes > limit_bytes:
        raise DataError(f"{name} has {size_bytes} bytes, more than the {limit_bytes} allowed; restore it from a copy.")
