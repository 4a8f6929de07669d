"""Reads and writes key files. A key file holds a node's secret key in one line, and only its owner may read it."""

import os
import secrets
import stat
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import sync_directory
from flobc.errors import DataError, UsageError
from flobc.protocol.identity import SEED_BYTES, Identity

_PREFIX = "flobc-ed25519-seed:"
_LINE_LENGTH = len(_PREFIX) + 2 * SEED_BYTES
_OWNER_ONLY = 0o600


def create_key_file(path: Path) -> Identity:
    """Create a new random key, write it to ``path`` with mode 0600 and return its identity.

    Raises:
        UsageError: If the file exists.
        DataError: If it cannot be written.
    """
    seed = secrets.token_bytes(SEED_BYTES)
    create_private_file(path, "key", encode_key(seed))
    return Identity.from_seed(seed)


def ensure_unused_key(path: Path) -> None:
    """Create a key file unless it exists. Beside a new key, a marker file says that the key has signed nothing yet.

    Raises:
        DataError: If the files cannot be written.
    """
    if path.exists():
        return

    temporary_path = path.with_name(f"{path.name}.new")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        temporary_path.unlink(missing_ok=True)
        public_key = create_key_file(temporary_path).public_key
        temporary_path.replace(path)
        _get_mark(path, public_key).touch(_OWNER_ONLY)
    except OSError as error:
        raise DataError(f"Cannot write the key file {path}: {error.strerror}; choose another place.") from error


def claim_unused(path: Path, key: bytes) -> bool:
    """Return whether the public ``key`` in a key file is marked as unused. If so, the mark is durably removed."""
    try:
        _get_mark(path, key).unlink()
        sync_directory(path.parent)
    except OSError:
        return False
    return True


def _get_mark(path: Path, key: bytes) -> Path:
    """Return the path of the marker file that says that the public ``key`` in the key file ``path`` is unused."""
    # The marker is named after the key and not after the key file, because another key may replace that file.
    return path.with_name(f".{key.hex()[:16]}.unused")


def generate_password() -> str:
    """Return 192 random bits as hex digits, which need no quotes in any configuration or URL."""
    return secrets.token_hex(24)


def encode_key(seed: bytes) -> str:
    """Return the contents of the key file for a 32-byte secret seed."""
    return f"{_PREFIX}{seed.hex()}\n"


def create_private_file(path: Path, what: str, text: str) -> None:
    """Write a new file with mode 0600.

    Args:
        path: Where to write it. The directory must exist.
        what: The word for the file in error messages, for instance "key".
        text: Its contents, in ASCII.

    Raises:
        UsageError: If the file exists.
        DataError: If it cannot be written.
    """
    try:
        handle = os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, _OWNER_ONLY)
    except FileExistsError as error:
        article = "an" if what[0] in "aeiou" else "a"
        raise UsageError(
            f"{path} exists already and {article} {what} is never overwritten; choose another file."
        ) from error
    except OSError as error:
        raise DataError(f"Cannot write the {what} file {path}: {error.strerror}; choose another place.") from error

    try:
        with os.fdopen(handle, "w", encoding="ascii") as file:
            os.fchmod(file.fileno(), _OWNER_ONLY)  # regardless of the umask
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
    except OSError as error:
        path.unlink(missing_ok=True)
        raise DataError(f"Cannot write the {what} file {path}: {error.strerror}; is the disk full?") from error


def load_key_file(path: Path) -> Identity:
    """Return the identity in a key file. Error messages never quote the file, because it is secret.

    Raises:
        DataError: If the file is missing, unreadable or not a key file.
    """
    try:
        with path.open("rb") as file:
            content = file.read(_LINE_LENGTH + 3)  # a line break of up to 2 bytes, and 1 more to notice a longer file
    except FileNotFoundError as error:
        raise DataError(f"There is no key file {path}; make one with: flobc ops member keygen {path}") from error
    except OSError as error:
        raise DataError(f"Cannot read the key file {path}: {error.strerror}; check its permissions.") from error

    line = content.decode("ascii", errors="replace").strip()
    if not line.startswith(_PREFIX):
        raise DataError(f"{path} is not a key file: expected a line that begins with {_PREFIX!r}; check the path.")

    digits = line.removeprefix(_PREFIX)
    try:
        seed = bytes.fromhex(digits)
    except ValueError:
        seed = b""  # fails the length check below
    if len(digits) != 2 * SEED_BYTES or len(seed) != SEED_BYTES:
        raise DataError(
            f"The key file {path} is damaged: expected {2 * SEED_BYTES} hex digits, found something else "
            f"({len(digits)} characters); restore it from a copy."
        )
    return Identity.from_seed(seed)


def is_private(path: Path) -> bool:
    """Return whether only the file's owner may read or write it."""
    return not stat.S_IMODE(path.stat().st_mode) & 0o077
