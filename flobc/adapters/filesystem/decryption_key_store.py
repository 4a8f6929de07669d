"""Store what a validator needs to read updates: its reading keys, and the secrets of updates that it has read.

An update is erased by deleting its secret and the keys that open it, because copies of its encrypted bytes may exist
anywhere (PRIV-7, PRIV-8). So these files are really deleted, and not kept for reuse like those of payloads.
"""

import errno
import os
import secrets
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import IO, NamedTuple

from flobc.adapters.filesystem.atomic_files import open_regular, replace_atomically, sync_directory
from flobc.adapters.filesystem.key_files import encode_key, load_key_file
from flobc.errors import DataError
from flobc.protocol.encryption import SECRET_BYTES
from flobc.protocol.identity import SEED_BYTES, Identity
from flobc.protocol.messages import UpdateHeader

_OWNER_ONLY = 0o600
BASES_PER_FILE = 256
"""Secrets of updates with about the same base are in one file. Erasing some of them rewrites this file."""


class FileReadingKeys:
    """One key file for each reading key of a chain, named by chain and number."""

    def __init__(self, directory: Path, chain: bytes) -> None:
        self._directory = directory
        self._prefix = f"{chain.hex()}-"

    def _path(self, number: int) -> Path:
        return self._directory / f"{self._prefix}{number}.key"

    def _list_numbers(self) -> list[int]:
        """Return the numbers of this chain's stored keys, highest first."""
        try:
            names = os.listdir(self._directory)  # this runs for each trainer, and ``glob`` takes ten times as long
        except FileNotFoundError:
            return []

        key_files = [name for name in names if name.startswith(self._prefix) and name.endswith(".key")]
        return sorted((int(name.removeprefix(self._prefix).removesuffix(".key")) for name in key_files), reverse=True)

    def create(self, number: int) -> bytes:
        """Return the public key with this number; create and store it if there is none.

        Raises:
            OSError: If a new key cannot be written.
        """
        path = self._path(number)
        if not path.exists():
            with replace_atomically(path, opener=_open_private) as file:
                file.write(encode_key(secrets.token_bytes(SEED_BYTES)).encode())
        return load_key_file(path).public_key

    def load(self) -> list[Identity]:
        """Return all stored keys of the chain, newest first.

        Raises:
            DataError: If a file is damaged.
        """
        keys = []
        for number in self._list_numbers():
            path = self._path(number)
            try:
                keys.append(load_key_file(path))
            except DataError:
                if path.exists():
                    raise  # otherwise, another thread or process has just deleted it
        return keys

    def drop(self, below: int) -> None:
        """Delete the keys with lower numbers, durably.

        Raises:
            OSError: If a file cannot be deleted.
        """
        old_numbers = [number for number in self._list_numbers() if number < below]
        for number in old_numbers:
            self._path(number).unlink(missing_ok=True)
        if old_numbers:
            sync_directory(self._directory)


class StoredSecret(NamedTuple):
    """An update's secret, with what is needed to select it."""

    update: bytes
    trainer: bytes
    base_height: int
    secret: bytes


class FileSecrets:
    """Text files with one secret in each line. Several processes may add secrets at once.

    An incomplete line, left by a power failure, is skipped. A secret may be stored several times. Every method raises
    OSError if the disk fails.
    """

    def __init__(self, directory: Path, chain: bytes) -> None:
        self._directory = directory
        self._prefix = f"{chain.hex()}-"
        self._flushed: dict[Path, int] = {}

    def put(self, header: UpdateHeader, secret: bytes) -> None:
        """Store an update's secret."""
        fields = (header.update_id.hex(), header.trainer.hex(), str(header.base_height), secret.hex())
        line = f"\n{' '.join(fields)}\n".encode()  # the first line break ends an incomplete line

        path = f"{self._directory}/{self._prefix}{header.base_height // BASES_PER_FILE:06d}.secrets"
        flags = os.O_CREAT | os.O_APPEND | os.O_WRONLY | os.O_NOFOLLOW | os.O_CLOEXEC
        descriptor = os.open(path, flags, _OWNER_ONLY)
        try:
            if os.write(descriptor, line) != len(line):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
        finally:
            os.close(descriptor)

    def flush(self) -> None:
        """Write all files to disk that have grown since the last call, and the directory entry of each new file."""
        for path in self._directory.glob(f"{self._prefix}*.secrets"):
            with open_regular(path) as file:
                size_bytes = os.fstat(file.fileno()).st_size
                if self._flushed.get(path) != size_bytes:
                    os.fsync(file.fileno())
                    if path not in self._flushed:
                        sync_directory(self._directory)
                    self._flushed[path] = size_bytes

    def forget(self, is_forgotten: Callable[[bytes, int], bool]) -> None:
        """Delete the secrets of the updates for whose trainer and base height ``is_forgotten`` returns True.

        Lines are overwritten with spaces, so other processes may add secrets at the same time.
        """
        for path in self._directory.glob(f"{self._prefix}*.secrets"):
            with path.open("r+b", buffering=0) as file, open_regular(path) as lines:
                offset = 0
                for line in lines:
                    owner = _decode_owner(line)  # also of an incomplete line, which may hold most of a secret
                    if owner is not None and is_forgotten(*owner):
                        os.pwrite(file.fileno(), b" " * len(line.rstrip(b"\n")), offset)
                    offset += len(line)
                os.fsync(file.fileno())

    def drop_all(self) -> None:
        """Delete the secrets of all chains in the directory."""
        for path in self._directory.glob("*.secrets"):
            path.unlink(missing_ok=True)

    def list_all(self) -> Iterator[StoredSecret]:
        """Yield all stored secrets. Some may come several times."""
        for path in sorted(self._directory.glob(f"{self._prefix}*.secrets")):
            with open_regular(path) as file:
                yield from filter(None, map(_decode_line, file))


def _open_private(temporary: Path) -> IO[bytes]:
    return os.fdopen(os.open(temporary, os.O_CREAT | os.O_EXCL | os.O_WRONLY, _OWNER_ONLY), "wb")


def _decode_owner(line: bytes) -> tuple[bytes, int] | None:
    """Return the trainer and the base height of the update to which a line belongs, or None if it lacks a field."""
    try:
        _, trainer, base_height, _ = line.decode("ascii").split()
        return bytes.fromhex(trainer), int(base_height)
    except ValueError:
        return None


def _decode_line(line: bytes) -> StoredSecret | None:
    """Return the secret in a line, or None if the line is blank, incomplete or damaged."""
    try:
        update, trainer, base_height, secret = line.decode("ascii").split()
        stored = StoredSecret(bytes.fromhex(update), bytes.fromhex(trainer), int(base_height), bytes.fromhex(secret))
    except ValueError:
        return None
    return stored if len(stored.secret) == SECRET_BYTES else None


class StoredSecrets(Mapping[bytes, bytes]):
    """The secrets of one chain's updates in the directories of several validators, by update id.

    They are read when the first one is needed. Directories that this user may not read are skipped.
    """

    def __init__(self, directories: Iterable[Path], chain: bytes) -> None:
        self._stores = [FileSecrets(path, chain) for path in directories]

    @cached_property
    def _found(self) -> dict[bytes, bytes]:
        secrets: dict[bytes, bytes] = {}
        for store in self._stores:
            with suppress(PermissionError):
                secrets.update((item.update, item.secret) for item in store.list_all())
        return secrets

    def __getitem__(self, update: bytes) -> bytes:
        return self._found[update]

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._found)

    def __len__(self) -> int:
        return len(self._found)
