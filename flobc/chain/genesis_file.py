"""Read a genesis from a file."""

from collections.abc import Callable
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import read_regular
from flobc.errors import DataError, RemoteProtocolError
from flobc.protocol.genesis import Genesis, decode_genesis

_MAX_BYTES = 1 << 28


DecodeGenesis = Callable[[bytes, str, str | None], Genesis]
"""``decode_genesis`` for a chain that is to run, or ``decode_stored_genesis`` for one that is only read."""


def load_genesis_file(path: Path, release: str | None = None, decode: DecodeGenesis = decode_genesis) -> Genesis:
    """Return the genesis in a file.

    Args:
        path: The file. Symbolic links are followed, because Kubernetes mounts files as links.
        release: The release that wrote the file, if known. The refusal of another version names it.
        decode: Decides which protocol versions are accepted.

    Raises:
        DataError: The file is missing, unreadable or damaged.
    """
    sentence = "There is no usable genesis in {} ({}); use the genesis with which the chain started."
    try:
        data = read_regular(path.resolve(), _MAX_BYTES)
    except (OSError, DataError) as error:
        raise DataError(sentence.format(path, error)) from error
    if data is None:
        raise DataError(sentence.format(path, "there is no such file"))

    try:
        return decode(data, str(path), release)
    except RemoteProtocolError as error:
        raise DataError(sentence.format(path, error)) from error
