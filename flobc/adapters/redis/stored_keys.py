"""Read Redis's keys from the files of a server, without the server.

Redis 7 lists its files in ``appendonlydir/appendonly.aof.manifest``: a base file, and then files with the commands
since. Redis 6 has the one file ``appendonly.aof``. Each file may begin with a snapshot (RDB), and continues with
commands as a client would send them. Scripts are stored as the commands that they ran.

No library reads the snapshots of current servers, and a server would need a writable copy and memory for all data.
This module knows only what ledgers store: strings and hashes, not compressed. Large values stay in the files.
"""

import functools
import os
import stat
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import IO, Any, NamedTuple

from flobc.errors import DataError, TransientError, UsageError

_MANIFEST = "appendonlydir/appendonly.aof.manifest"
_SINGLE_FILE = "appendonly.aof"
_MAX_MANIFEST_BYTES = 1 << 20
_MAX_LINE_BYTES = 32
_MAX_COPIED_BYTES = 256
"""Longer strings are remembered by their place. No key of a ledger is this long."""

_SNAPSHOT_NAMES = (b"REDIS", b"VALKE")
_SNAPSHOT_HEADER_BYTES = 9
_CHECKSUM_BYTES = 8
_STRING, _HASH, _ZIPLIST_HASH, _LISTPACK_HASH = 0, 4, 13, 16
_MODULE_DATA, _PROPERTY, _TABLE_SIZES, _DATABASE, _END = 0xF7, 0xFA, 0xFB, 0xFE, 0xFF


class _Place(NamedTuple):
    """Where a string is in a file."""

    path: Path
    position: int
    size_bytes: int


class _Version(NamedTuple):
    """A file as it was when it was listed."""

    path: Path
    size_bytes: int
    modified_ns: int


type _String = bytes | _Place
type _Keys = dict[bytes, _String | dict[bytes, _String]]


class StoredKeys:
    """Answers the reading commands of a ledger's stores from a server's files. Thread-safe.

    Implements ``RedisCommands``. A directory without such files has no keys.

    Args:
        directory: The server's ``dir``. Nothing in it is changed.
        prefix: What ``key`` puts before each key.

    Raises:
        DataError: If a file is damaged or missing.
    """

    def __init__(self, directory: Path, prefix: str) -> None:
        self.address = str(directory)
        self._prefix = prefix
        try:
            self._keys = _load_keys(tuple(map(_get_version, _list_files(directory))))
        except (OSError, ValueError) as error:
            raise DataError(f"Redis's files in {directory} cannot be read ({error}); restore them.") from error

    def key(self, *parts: object) -> str:
        """Return a key with the chain's prefix."""
        return ":".join([self._prefix, *map(str, parts)])

    def call(self, *command: Any) -> Any:
        """Return what the server would answer to a command that reads.

        Raises:
            TransientError: If a server has replaced the files meanwhile.
            UsageError: If the command writes.
        """
        name = command[0]
        key, *others = (word if isinstance(word, bytes) else str(word).encode() for word in command[1:])
        stored = self._keys.get(key)
        fields = stored if isinstance(stored, dict) else {}
        match name:
            case "GET":
                return self._read(stored)
            case "MGET":
                return [self._read(self._keys.get(each)) for each in (key, *others)]
            case "HGET":
                return self._read(fields.get(others[0]))
            case "HEXISTS":
                return others[0] in fields
            case "HKEYS":
                return list(fields)
            case "HVALS":
                return [self._read(value) for value in fields.values()]
        return self._refuse_write()

    def write_together(self, commands: Sequence[Sequence[Any]]) -> None:
        """Raise UsageError, because only a server writes these files."""
        self._refuse_write()

    def prepare(self, script: str) -> Callable[[Sequence[str], Sequence[Any]], Any]:
        """Return a function that raises UsageError, because all scripts of the stores write."""
        return self._refuse_write

    def on_one_connection(self) -> AbstractContextManager[None]:
        """Return a context manager that does nothing, because there is no connection."""
        return nullcontext()

    def _refuse_write(self, *_: object) -> None:
        raise UsageError(f"Redis's files in {self.address} are only read; start the system to change them.")

    def _read(self, value: _String | dict[bytes, _String] | None) -> bytes | None:
        if isinstance(value, dict):
            return None
        if not isinstance(value, _Place):
            return value

        try:
            with value.path.open("rb") as file:
                return os.pread(file.fileno(), value.size_bytes, value.position)
        except OSError as error:
            raise TransientError(
                f"Redis's file {value.path} was replaced while it was read; run the same command again.", delay_s=0
            ) from error


def _list_files(directory: Path) -> list[Path]:
    """Return a server's files in the order in which it loads them."""
    manifest = directory / _MANIFEST
    if not manifest.exists():
        return [directory / _SINGLE_FILE] if (directory / _SINGLE_FILE).exists() else []

    if _get_version(manifest).size_bytes > _MAX_MANIFEST_BYTES:
        raise ValueError(f"{_MANIFEST} is too long")

    # A line is "file NAME seq NUMBER type KIND". Files of the kind "h" were replaced by the base file.
    names: dict[str, list[str]] = {"b": [], "i": [], "h": []}
    for line in manifest.read_text().splitlines():
        words = line.split()
        entry = dict(zip(words[::2], words[1::2], strict=True))
        if entry.get("type") not in names or Path(entry.get("file", "/")).name != entry.get("file"):
            raise ValueError(f"{_MANIFEST} has an invalid line")
        names[entry["type"]].append(entry["file"])
    return [manifest.with_name(name) for name in (*names["b"], *names["i"])]


def _get_version(path: Path) -> _Version:
    status = path.lstat()
    if not stat.S_ISREG(status.st_mode):  # another person's directory may have malicious links and pipes
        raise ValueError(f"{path.name} is not a regular file")
    return _Version(path, status.st_size, status.st_mtime_ns)


# The explorer opens a chain again for every page, so the result is cached until a file changes.
@functools.lru_cache(maxsize=1)
def _load_keys(files: tuple[_Version, ...]) -> _Keys:
    """Return the keys that a server would have after it has loaded these files."""
    keys: _Keys = {}
    for version in files:
        with version.path.open("rb") as file:
            source = _Source(file, version)
            try:
                if os.pread(file.fileno(), len(_SNAPSHOT_NAMES[0]), 0) in _SNAPSHOT_NAMES:
                    keys.update(_read_snapshot(source))
                for command in _read_commands(source, may_be_cut=version is files[-1]):
                    _apply(keys, command)
            except (EOFError, IndexError, ValueError) as error:
                raise ValueError(f"{version.path.name} is damaged before byte {file.tell()}: {error}") from error
    return keys


class _Source:
    """Reads a file from its beginning. Every method raises EOFError if the file ends too early."""

    def __init__(self, file: IO[bytes], version: _Version) -> None:
        self._file = file
        self._version = version

    @property
    def is_at_end(self) -> bool:
        return self._file.tell() >= self._version.size_bytes

    def read(self, size_bytes: int) -> bytes:
        self._require(size_bytes)
        return self._file.read(size_bytes)

    def read_string(self, size_bytes: int) -> _String:
        if size_bytes <= _MAX_COPIED_BYTES:
            return self.read(size_bytes)

        self._require(size_bytes)
        return _Place(self._version.path, self._file.seek(size_bytes, os.SEEK_CUR) - size_bytes, size_bytes)

    def read_count(self, mark: bytes) -> int:
        """Read a line of a command, which has a mark and a number."""
        line = self._file.readline(_MAX_LINE_BYTES)
        if not line.endswith(b"\n") and self.is_at_end:
            raise EOFError("it ends in a command")
        if not line.startswith(mark) or not line.endswith(b"\r\n") or not line[1:-2].isdigit():
            raise ValueError("no command is there")
        return int(line[1:-2])

    def _require(self, size_bytes: int) -> None:
        if self._file.tell() + size_bytes > self._version.size_bytes:
            raise EOFError("it ends in a value")


def _read_commands(source: _Source, *, may_be_cut: bool) -> Iterator[list[_String]]:
    """Yield the commands that took effect. A crash may cut off the last command or transaction of the last file."""
    transaction: list[list[_String]] | None = None
    while not source.is_at_end:
        try:
            command = [_read_word(source) for _ in range(source.read_count(b"*"))]
        except EOFError:
            if may_be_cut:
                return
            raise

        name = _require_short(command[0]).upper()
        if name == b"MULTI":
            transaction = []
        elif name == b"EXEC":
            yield from transaction or ()
            transaction = None
        elif transaction is None:
            yield command
        else:
            transaction.append(command)


def _read_word(source: _Source) -> _String:
    word = source.read_string(source.read_count(b"$"))
    if source.read(2) != b"\r\n":
        raise ValueError("a value has another length")
    return word


def _require_short(word: _String) -> bytes:
    if isinstance(word, _Place):
        raise ValueError("a name is too long")
    return word


def _apply(keys: _Keys, command: list[_String]) -> None:
    name, *words = command
    match _require_short(name).upper():
        case b"SET":
            keys[_require_short(words[0])] = words[1]
        case b"DEL" | b"UNLINK":
            for key in words:
                keys.pop(_require_short(key), None)
        case b"HSET" | b"HMSET":
            _get_hash(keys, words[0]).update(zip(map(_require_short, words[1::2]), words[2::2], strict=True))
        case b"HDEL":
            for field in words[1:]:
                _get_hash(keys, words[0]).pop(_require_short(field), None)
        case b"FLUSHALL" | b"FLUSHDB":
            keys.clear()
        case b"SELECT" | b"SCRIPT":
            pass  # a system has one database, and loading a script changes no key
        case other:
            raise ValueError(f"no ledger sends the command {other.decode(errors='replace')!r}")


def _get_hash(keys: _Keys, key: _String) -> dict[bytes, _String]:
    fields = keys.setdefault(_require_short(key), {})
    if not isinstance(fields, dict):
        raise ValueError("a string is used as a hash")
    return fields


def _read_snapshot(source: _Source) -> _Keys:
    """Read a snapshot. Its checksum is skipped, because the stores check each value that they read."""
    source.read(_SNAPSHOT_HEADER_BYTES)
    keys: _Keys = {}
    while (kind := source.read(1)[0]) != _END:
        if kind == _PROPERTY:
            _read_string(source)
            _read_string(source)
        elif kind == _DATABASE:
            _read_length(source)
        elif kind == _TABLE_SIZES:
            _read_length(source)
            _read_length(source)
        elif kind == _MODULE_DATA:
            _skip_module_data(source)
        else:
            key = _require_short(_read_string(source))
            keys[key] = _read_value(source, kind)

    source.read(_CHECKSUM_BYTES)
    return keys


def _read_value(source: _Source, kind: int) -> _String | dict[bytes, _String]:
    if kind == _STRING:
        return _read_string(source)

    words: list[_String]
    if kind == _HASH:
        words = [_read_string(source) for _ in range(2 * _read_length(source))]
    elif kind in (_ZIPLIST_HASH, _LISTPACK_HASH):
        packed = source.read(_read_length(source))
        words = list(_unpack_listpack(packed) if kind == _LISTPACK_HASH else _unpack_ziplist(packed))
    else:
        raise ValueError(f"no ledger stores a value of type {kind}")
    return dict(zip(map(_require_short, words[::2]), words[1::2], strict=True))


def _read_length(source: _Source, first: int | None = None) -> int:
    """Read a length, whose first two bits give its size. ``first`` is its first byte, if that was read already."""
    first = source.read(1)[0] if first is None else first
    if first < 0x40:
        return first
    if first < 0x80:
        return (first & 0x3F) << 8 | source.read(1)[0]
    if first in (0x80, 0x81):
        return int.from_bytes(source.read(4 if first == 0x80 else 8))
    raise ValueError("a value is compressed")


def _read_string(source: _Source) -> _String:
    first = source.read(1)[0]
    if 0xC0 <= first <= 0xC2:  # digits are stored as an integer of 1, 2 or 4 bytes
        return _format_integer(source.read(1 << (first - 0xC0)))
    return source.read_string(_read_length(source, first))


def _format_integer(data: bytes) -> bytes:
    return b"%d" % int.from_bytes(data, "little", signed=True)


def _skip_module_data(source: _Source) -> None:
    """Skip what a module has stored beside the keys. Docker's image of Redis 8 loads such modules."""
    _read_length(source)  # the module's id
    while kind := _read_length(source):
        if kind in (1, 2):  # integers
            _read_length(source)
        elif kind in (3, 4):  # floats
            source.read(4 if kind == 3 else 8)
        else:
            _read_string(source)


def _unpack_listpack(data: bytes) -> Iterator[bytes]:
    """Yield the fields and values of a small hash of Redis 7 or newer."""
    integer_bytes = {0xF1: 2, 0xF2: 3, 0xF3: 4, 0xF4: 8}
    position = 6  # after the size and the number of entries
    while (first := data[position]) != _END:
        start = position + 1
        if first < 0x80:
            end = start
            yield b"%d" % first
        elif 0xC0 <= first < 0xE0:  # 13 bits with a sign
            end = start + 1
            yield b"%d" % (((first & 0x0F) << 8 | data[start]) - ((first & 0x10) << 8))
        elif first in integer_bytes:
            end = start + integer_bytes[first]
            yield _format_integer(data[start:end])
        else:
            if first < 0xC0:
                size_bytes = first & 0x3F
            elif first < 0xF0:
                size_bytes = (first & 0x0F) << 8 | data[start]
                start += 1
            else:
                raise ValueError("a small hash has a large value")
            end = start + size_bytes
            yield data[start:end]

        position = end + (1 if end - position < 0x80 else 2)  # an entry ends with its own size


def _unpack_ziplist(data: bytes) -> Iterator[bytes]:
    """Yield the fields and values of a small hash of Redis 6."""
    integer_bytes = {0xFE: 1, 0xC0: 2, 0xF0: 3, 0xD0: 4, 0xE0: 8}
    position = 10  # after the size, the place of the last entry, and the number of entries
    while data[position] != _END:
        position += 5 if data[position] == 0xFE else 1  # an entry begins with the size of the one before
        first = data[position]
        start = position + 1
        if first in integer_bytes:
            position = start + integer_bytes[first]
            yield _format_integer(data[start:position])
        elif first > 0xF0:  # the integers 0 to 12
            position = start
            yield b"%d" % (first - 0xF1)
        elif first < 0x40:
            position = start + first
            yield data[start:position]
        elif first < 0x80:
            position = start + 1 + ((first & 0x3F) << 8 | data[start])
            yield data[start + 1 : position]
        else:
            raise ValueError("a small hash has a large value")
