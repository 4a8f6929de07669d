"""Read an export: a zip file with a chain or a part of it, stored as a run's directory is.

::

    manifest.json   format, release, chain id, height, head    blocks/         certified blocks
    genesis         block 0                                    payloads/       payloads of decided updates
    log             every consensus record, framed as on disk  models/         first, best and last model; moments
    tests.json      test results by height                     checkpoint      where the log begins, if not at block 1
    log.end         in parts of an archive: the checkpoint at which the next part begins
    best            if the best model is older than the blocks: its two headers; the model is in models/
    study.json      only for a study's chain: the proof of who consented
    secrets.json    only if the receiver may read encrypted updates: the secret of each update

An export from ledgers has no log, and its manifest says so.

Entries are not compressed. Compression would hardly shrink updates, and would let a malicious file unpack to an
enormous size.
"""

import json
import math
import os
import struct
import zipfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

from flobc.adapters.filesystem.record_log import LogReader
from flobc.adapters.filesystem.stores import (
    MAX_BLOCK_BYTES,
    decode_block,
    decode_model,
    decode_payload,
    get_block_name,
    get_model_name,
    get_payload_name,
)
from flobc.chain.genesis_file import require_usable
from flobc.chain.readers.base import STUDY, ChainReader
from flobc.errors import DataError, RemoteProtocolError
from flobc.host.documents import MAX_DOCUMENT_BYTES, require_size
from flobc.old_formats.layouts import decode_stored, decode_stored_genesis
from flobc.ports.stores import MAX_MODEL_BYTES, Payload
from flobc.protocol.best_model import BestModel
from flobc.protocol.blocks import Block
from flobc.protocol.encoding import encode
from flobc.protocol.encryption import SECRET_BYTES
from flobc.protocol.genesis import Genesis
from flobc.protocol.roles.log_checkpoint import Checkpoint
from flobc.protocol.versions import find_release, read_format

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector

FORMAT = "flobc-chain"
_MAX_DIGITS = 20
"""Heights are 64-bit integers, so a number in a file name is not a height if it has this many digits."""
_MAX_SECRETS_BYTES = 1 << 29
"""The secrets of almost four million updates."""
MANIFEST = "manifest.json"
GENESIS = "genesis"
CHECKPOINT = "checkpoint"
BEST = "best"
LOG = "log"
TESTS = "tests.json"
SECRETS = "secrets.json"
END = "log.end"
"""Its name makes it follow the log, because the last checkpoint is known only when the log was read."""

# Sizes from PKWARE's APPNOTE, sections 4.3.7 to 4.3.16. Each of our local headers has a Zip64 field of 20 bytes.
_LOCAL_HEADER_BYTES = 30 + 20
_INDEX_HEADER_BYTES = 46
_END_BYTES = 22
_ZIP64_END_BYTES = 56 + 20
_ZIP64_LIMIT = 2**31 - 1

# zipfile raises these errors if a zip file is damaged
_ZIP_ERRORS = (zipfile.BadZipFile, OSError, EOFError, RuntimeError, ValueError, struct.error)


def get_block_entry(height: int) -> str:
    """Return the name of a block's entry in the zip file."""
    return f"blocks/{get_block_name(height)}"


def get_payload_entry(update: bytes) -> str:
    """Return the name of a payload's entry in the zip file."""
    return f"payloads/{get_payload_name(update)}"


def get_model_entry(digest: bytes) -> str:
    """Return the name of a model's entry in the zip file."""
    return f"models/{get_model_name(digest)}"


class ExportReader(ChainReader):
    """An export, opened for reading.

    Args:
        path: The zip file, or its name for messages if ``open_file`` is given.
        open_file: Opens an export that is not a local file, such as a part in a bucket.

    Raises:
        VersionError: The file has another version.
        DataError: Its manifest or genesis is damaged.
    """

    is_excerpt = True

    def __init__(self, path: Path | str, open_file: Callable[[], IO[bytes]] | None = None) -> None:
        self.name = str(path)  # for the messages below
        self._open_file = open_file
        self._file = None if open_file is None else open_file()
        with self._reporting_damage():
            self._zip = zipfile.ZipFile(self._file or path)
        self._names = self._list_entry_names()

        manifest = self._read_json(MANIFEST)
        if not isinstance(manifest, dict) or manifest.get("format") != FORMAT:
            raise DataError(f"{path} is not a {FORMAT} export; give a file made by: flobc chain export")
        read_format(FORMAT, manifest, self.name)

        genesis = require_usable(self._read_genesis(find_release(manifest)), self.name)
        height = max(map(_parse_block_height, self._names), default=0)
        super().__init__(self.name, genesis, height)

        self.checkpoint = self._decode(Checkpoint, CHECKPOINT, "checkpoint")
        self.end = self._decode(Checkpoint, END, "checkpoint")
        self.lost = self._read_lost(manifest.get("lost"))
        self.has_log = LOG in self._names or manifest.get("has_log") is not False
        self.secrets = self._read_secrets()

        if manifest.get("height") != self.height:
            raise DataError(
                f"The export {path} should hold blocks up to height {manifest.get('height')}, but its newest "
                f"block is {self.height}; export the chain again."
            )

    def _list_entry_names(self) -> frozenset[str]:
        """Return the names of the zip file's entries, after checking that none is repeated or compressed."""
        entries = self._zip.infolist()
        names = frozenset(entry.filename for entry in entries)
        if len(names) < len(entries):
            raise DataError(f"The export {self.name} contains two entries with the same name; export the chain again.")
        if any(entry.compress_type != zipfile.ZIP_STORED for entry in entries):
            raise DataError(
                f"The export {self.name} was packed again with compression. Use the file that flobc wrote, "
                "or pack the contents again without compression."
            )
        return names

    @contextmanager
    def _reporting_damage(self, entry: str = "") -> Iterator[None]:
        try:
            yield
        except _ZIP_ERRORS as error:
            where = f"{self.name}: {entry}" if entry else self.name
            raise DataError(f"The export {where} is damaged ({error}); export the chain again.") from error

    def _read(self, entry: str, limit_bytes: int = MAX_BLOCK_BYTES) -> bytes | None:
        if entry not in self._names:
            return None
        require_size(self._label(entry), self._zip.getinfo(entry).file_size, limit_bytes)
        with self._reporting_damage(entry):
            return self._zip.read(entry)

    def _read_json(self, entry: str, limit_bytes: int = MAX_DOCUMENT_BYTES) -> Any:
        with self._reporting_damage(entry):
            return json.loads(self._read(entry, limit_bytes) or b"null")

    def _read_genesis(self, release: str | None) -> Genesis:
        try:
            return decode_stored_genesis(self._read(GENESIS) or b"", self.name, release)
        except RemoteProtocolError as error:
            raise DataError(f"The genesis in {self.name} is damaged ({error}); export the chain again.") from error

    def _read_lost(self, first_and_last: Any) -> range:
        if first_and_last is None:
            return range(0)
        if (
            not isinstance(first_and_last, list)
            or len(first_and_last) != 2
            or not all(isinstance(item, int) for item in first_and_last)
        ):
            raise DataError(f"The manifest in {self.name} is damaged: lost is not a pair of heights; get another copy.")
        return range(first_and_last[0], first_and_last[1] + 1)

    def _read_secrets(self) -> dict[bytes, bytes]:
        """Return the secrets of encrypted updates by update id. The result is empty if the export has none."""
        with self._reporting_damage(SECRETS):
            content = self._read_json(SECRETS, _MAX_SECRETS_BYTES) or {}
            if not isinstance(content, dict) or not all(isinstance(item, str) for item in content.values()):
                raise ValueError("expected an object of hexadecimal numbers")

            secrets = {bytes.fromhex(update): bytes.fromhex(secret) for update, secret in content.items()}
            if any(len(secret) != SECRET_BYTES for secret in secrets.values()):
                raise ValueError(f"expected secrets of {SECRET_BYTES} bytes")
            return secrets

    def _decode[T](self, kind: type[T], entry: str, what: str) -> T | None:
        data = self._read(entry)
        try:
            return None if data is None else decode_stored(kind, data, self.genesis.version)
        except RemoteProtocolError as error:
            raise DataError(f"The {what} in {self.name} is damaged ({error}); export the chain again.") from error

    def _label(self, entry: str) -> str:
        return f"{self.name}: {entry}"

    def records(self) -> Iterator[bytes]:
        """Yield the log's records. Skip an incomplete last record.

        Raises:
            DataError: A record is damaged.
        """
        if LOG not in self._names:
            return
        with self._reporting_damage(LOG), self._zip.open(LOG) as file:
            log = LogReader(file, self._zip.getinfo(LOG).file_size, self._label(LOG))
            yield from log
            self.torn_bytes = log.torn_bytes

    def block(self, height: int) -> Block | None:
        """Return the stored block at this height, or None."""
        entry = get_block_entry(height)
        data = self._read(entry)
        return None if data is None else decode_block(data, self._label(entry), self.genesis.version)

    def has_block(self, block: Block) -> bool:
        """Return whether this block is stored."""
        return self._read(get_block_entry(block.height)) == encode(block)

    def payload(self, update: bytes) -> Payload | None:
        """Return the stored payload of an update, or None."""
        entry = get_payload_entry(update)
        data = self._read(entry, MAX_MODEL_BYTES)
        return None if data is None else decode_payload(data, update, self._label(entry), self.genesis.version)

    def has_model(self, digest: bytes) -> bool:
        """Return whether the export has a model's entry."""
        return get_model_entry(digest) in self.list_files()

    def encoded_model(self, digest: bytes) -> memoryview | None:
        """Return a stored model as little-endian float32 bytes, or None."""
        data = self._read(get_model_entry(digest), 4 * self.genesis.model.longest_size)  # float32
        return None if data is None else memoryview(data)

    def model(self, digest: bytes) -> Vector | None:
        """Return a stored model, or None."""
        data = self.encoded_model(digest)
        return None if data is None else decode_model(data, self._label(get_model_entry(digest)))

    def read_kept_best(self) -> BestModel | None:
        """Return the unchecked headers of a best model that is older than the blocks.

        Raises:
            DataError: Their entry is damaged.
        """
        return self._decode(BestModel, BEST, "best model")

    def tests(self) -> dict[int, dict[str, float]]:
        """Return the test results by height."""
        if self.study_proof is not None:
            return {}
        with self._reporting_damage(TESTS):
            content = self._read_json(TESTS) or {}
            if not isinstance(content, dict) or not all(map(_has_finite_values, content.values())):
                raise ValueError("expected finite numbers by height and name")
            return {int(height): values for height, values in content.items()}

    @cached_property
    def study_proof(self) -> bytes | None:
        """The encoded proof of the chain's study, or None."""
        return self._read(STUDY, MAX_DOCUMENT_BYTES)

    def list_files(self) -> frozenset[str]:
        """Return the names of all entries."""
        return self._names

    def has_other_bytes(self) -> bool:
        """Return whether the file has bytes before, between or after its entries that FLoBC would not have written.

        This computes where each entry should begin, and how large the zip file should be with its index.
        """
        offset = 0
        index_bytes = _END_BYTES
        for entry in self._zip.infolist():
            if entry.header_offset != offset:
                return True
            name_bytes = len(entry.filename.encode())
            offset += _LOCAL_HEADER_BYTES + name_bytes + entry.file_size

            # Numbers above the limit move to a Zip64 field in the index: a header of 4 bytes, and 8 bytes per number.
            num_large = sum(
                number > _ZIP64_LIMIT for number in (entry.header_offset, entry.file_size, entry.compress_size)
            )
            index_bytes += _INDEX_HEADER_BYTES + name_bytes + (4 + 8 * num_large if num_large else 0)

        if offset > _ZIP64_LIMIT or len(self._names) >= 2**16:
            index_bytes += _ZIP64_END_BYTES

        size_bytes = Path(self.name).stat().st_size if self._file is None else self._file.seek(0, os.SEEK_END)
        return size_bytes != offset + index_bytes

    def _open_again(self) -> ChainReader:
        return ExportReader(self.name, self._open_file)

    def close(self) -> None:
        """Close the file."""
        super().close()
        self._zip.close()
        if self._file is not None:
            self._file.close()


def _has_finite_values(value: object) -> bool:
    return isinstance(value, dict) and all(isinstance(it, float) and math.isfinite(it) for it in value.values())


def _parse_block_height(name: str) -> int:
    """Return the height in the name of a block's entry, or 0 for any other name."""
    digits = name.removeprefix("blocks/").partition(".")[0]
    if digits.isdecimal() and len(digits) < _MAX_DIGITS and get_block_entry(int(digits)) == name:
        return int(digits)
    return 0
