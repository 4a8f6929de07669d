"""Read a genesis from a file, and check that it is usable and the expected one."""

from collections.abc import Callable
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import read_regular
from flobc.errors import DataError, RemoteProtocolError, UsageError, VerificationError
from flobc.old_formats.layouts import validate_stored_genesis
from flobc.protocol.genesis import Genesis, decode_genesis, get_chain_id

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


def require_usable(genesis: Genesis | None, name: str) -> Genesis:
    """Return the genesis of the source ``name`` after checking it.

    Raises:
        DataError: The genesis is None or invalid.
    """
    if genesis is None:
        raise DataError(f"The ledger at {name} has no genesis; use another ledger.")

    try:
        validate_stored_genesis(genesis)
    except UsageError as error:
        raise DataError(f"The genesis in {name} is damaged ({error}); restore it from a copy or an export.") from error
    return genesis


def require_chain_id(genesis: Genesis, expected: bytes | None) -> None:
    """Check that this is the chain given as ``--chain-id``, if one was given.

    Raises:
        VerificationError: The genesis has another digest.
    """
    actual = get_chain_id(genesis)
    if expected is not None and expected != actual:
        sentence = f"this is chain {actual.hex()}, not the expected {expected.hex()}; get another copy."
        raise VerificationError(0, "CHAIN-1", sentence)
