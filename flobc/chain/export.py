"""Write and read exports. An export is a zip file with a chain or a part of it, stored as a run's directory is.

::

    manifest.json   format, version, chain id, height, head    blocks/         certified blocks
    genesis         block 0                                    payloads/       payloads of decided updates
    log             every consensus record, framed as on disk  models/         first and last model, with moments
    tests.json      test results by height                     checkpoint      where the log begins, if not at block 1
    end             in parts of an archive: the checkpoint at which the next part begins
    secrets.json    only if the receiver may read encrypted updates: the secret of each update

Entries are not compressed. Compression would hardly shrink updates, and would let a malicious file unpack to an
enormous size.
"""

from __future__ import annotations

import json
import math
import os
import struct
import zipfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any

from flobc.adapters.filesystem.atomic_files import replace_atomically
from flobc.adapters.filesystem.record_log import LogReader, frame_record
from flobc.adapters.filesystem.stores import (
    decode_block,
    decode_model,
    decode_payload,
    encode_model,
    encode_payload,
    get_block_name,
    get_model_name,
    get_payload_name,
)
from flobc.chain.run_directory import require_usable
from flobc.errors import DataError, NotFoundError, RemoteProtocolError, UsageError
from flobc.learning.model_digest import compute_model_digest
from flobc.learning.task import Vector
from flobc.node.payload_encryption import PayloadReader
from flobc.ports.peers import ChainReader
from flobc.ports.stores import Payload
from flobc.protocol.blocks import Block, compute_header_digest
from flobc.protocol.encoding import decode, encode
from flobc.protocol.encryption import SECRET_BYTES
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.roles.checkpoint import Checkpoint

FORMAT = "flobc-chain"
VERSION = 1
_MAX_DIGITS = 20
"""Heights are 64-bit integers, so a number in a file name is not a height if it has this many digits."""
MANIFEST = "manifest.json"
GENESIS = "genesis"
CHECKPOINT = "checkpoint"
LOG = "log"
TESTS = "tests.json"
SECRETS = "secrets.json"
END = "log.end"
"""Its name makes it follow the log, because the last checkpoint is known only when the log was read."""

# zipfile raises these errors if an archive is damaged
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
    """An export, opened for reading. ``file`` is its open file; by default, the file at ``path``.

    **Raises** DataError if the file has another version, or if its manifest or genesis is damaged.
    """

    is_excerpt = True

    def __init__(self, path: Path | str, file: IO[bytes] | None = None) -> None:
        self.name = str(path)
        self._file = file
        with self._damage_named():
            self._zip = zipfile.ZipFile(file or path)
        self._names = self._index()
        manifest = self._read_json(MANIFEST)
        if not isinstance(manifest, dict) or (manifest.get("format"), manifest.get("version")) != (FORMAT, VERSION):
            raise DataError(
                f"{path} is not a {FORMAT} export of version {VERSION}; use the flobc release that wrote it."
            )
        self.genesis = require_usable(self._read_genesis(), self.name)
        self.checkpoint = self._read_checkpoint(CHECKPOINT)
        self.end = self._read_checkpoint(END)
        self.lost = self._read_lost(manifest.get("lost"))
        self.secrets = self._read_secrets()
        self.height = max((int(name[7:-6]) for name in self._names if _is_block_entry(name)), default=0)
        if manifest.get("height") != self.height:
            raise DataError(
                f"The export {path} should hold blocks up to height {manifest.get('height')}, but its newest "
                f"block is {self.height}; export the chain again."
            )

    def _index(self) -> frozenset[str]:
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
    def _damage_named(self, entry: str = "") -> Iterator[None]:
        try:
            yield
        except _ZIP_ERRORS as error:
            where = f"{self.name}: {entry}" if entry else self.name
            raise DataError(f"The export {where} is damaged ({error}); export the chain again.") from error

    def _read(self, entry: str) -> bytes | None:
        if entry not in self._names:
            return None
        with self._damage_named(entry):
            return self._zip.read(entry)

    def _read_json(self, entry: str) -> Any:
        with self._damage_named(entry):
            return json.loads(self._read(entry) or b"null")

    def _read_genesis(self) -> Genesis:
        try:
            return decode(Genesis, self._read(GENESIS) or b"")
        except RemoteProtocolError as error:
            raise DataError(f"The genesis in {self.name} is damaged ({error}); export the chain again.") from error

    def _read_lost(self, given: Any) -> range:
        if given is None:
            return range(0)
        if not isinstance(given, list) or len(given) != 2 or not all(isinstance(item, int) for item in given):
            raise DataError(f"The manifest in {self.name} is damaged: lost is not a pair of heights; get another copy.")
        return range(given[0], given[1] + 1)

    def _read_secrets(self) -> dict[bytes, bytes]:
        with self._damage_named(SECRETS):
            content = self._read_json(SECRETS) or {}
            if not isinstance(content, dict) or not all(isinstance(item, str) for item in content.values()):
                raise ValueError("expected an object of hexadecimal numbers")
            secrets = {bytes.fromhex(update): bytes.fromhex(secret) for update, secret in content.items()}
            if any(len(secret) != SECRET_BYTES for secret in secrets.values()):
                raise ValueError(f"expected secrets of {SECRET_BYTES} bytes")
            return secrets

    def _read_checkpoint(self, entry: str) -> Checkpoint | None:
        data = self._read(entry)
        try:
            return None if data is None else decode(Checkpoint, data)
        except RemoteProtocolError as error:
            raise DataError(f"The checkpoint in {self.name} is damaged ({error}); export the chain again.") from error

    def _label(self, entry: str) -> str:
        return f"{self.name}: {entry}"

    def records(self) -> Iterator[bytes]:
        """Yield the log's records. Skip an incomplete last record. **Raises** DataError if a record is damaged."""
        if LOG not in self._names:
            return
        with self._damage_named(LOG), self._zip.open(LOG) as file:
            log = LogReader(file, self._zip.getinfo(LOG).file_size, self._label(LOG))
            yield from log
            self.torn_bytes = log.torn_bytes

    def block(self, height: int) -> Block | None:
        """Return the stored block at this height, or None."""
        entry = get_block_entry(height)
        data = self._read(entry)
        return None if data is None else decode_block(data, self._label(entry))

    def has_block(self, block: Block) -> bool:
        """See ``ChainReader``."""
        return self._read(get_block_entry(block.height)) == encode(block)

    def payload(self, update: bytes) -> Payload | None:
        """Return the stored payload of an update, or None."""
        entry = get_payload_entry(update)
        data = self._read(entry)
        return None if data is None else decode_payload(data, update, self._label(entry))

    def model(self, digest: bytes) -> Vector | None:
        """Return a stored model, or None."""
        entry = get_model_entry(digest)
        data = self._read(entry)
        return None if data is None else decode_model(data, self._label(entry))

    def tests(self) -> dict[int, dict[str, float]]:
        """Return the test results by height."""
        with self._damage_named(TESTS):
            content = self._read_json(TESTS) or {}
            if not isinstance(content, dict) or not all(map(_has_finite_values, content.values())):
                raise ValueError("expected finite numbers by height and name")
            return {int(height): values for height, values in content.items()}

    def close(self) -> None:
        """Close the file."""
        self._zip.close()
        if self._file is not None:
            self._file.close()


def _has_finite_values(value: object) -> bool:
    return isinstance(value, dict) and all(isinstance(it, float) and math.isfinite(it) for it in value.values())


def _is_block_entry(name: str) -> bool:
    height = name[7:-6]
    return height.isdecimal() and len(height) < _MAX_DIGITS and get_block_entry(int(height)) == name


def require_free(out: Path, force: bool) -> None:
    """Check that the path ``out`` is free, or may be overwritten. **Raises** UsageError."""
    if out.is_dir():
        raise UsageError(f"{out} is a directory; name a file in it.")
    if out.exists() and not out.is_file():
        raise UsageError(f"{out} is not a regular file and cannot be replaced; choose another name.")
    if out.exists() and not force:
        raise UsageError(f"{out} exists already; choose another name, or overwrite it with --force.")


@contextmanager
def writing(out: Path) -> Iterator[None]:
    """Context manager around code that writes ``out``. It turns an OSError into a UsageError that says what to do."""
    try:
        yield
    except OSError as error:
        raise UsageError(f"{out} cannot be written ({error.strerror or error}); choose another place.") from error


_EPOCH = (1980, 1, 1, 0, 0, 0)
"""The earliest time that a zip file can store. All entries get this time, so that equal chains give equal files."""

Progress = Callable[[int, int], None]


def export_chain(
    reader: ChainReader,
    out: Path,
    *,
    payloads: bool = True,
    readable: bool = False,
    force: bool = False,
    progress: Progress | None = None,
) -> None:
    """Write genesis, log, blocks, payloads, and the first and last model to ``out``. Equal chains give equal files.

    If ``payloads`` is False, payloads are left out. The file is then small, but models cannot be recomputed from it.
    With ``readable``, the file also contains the secrets of encrypted updates, so that its owner can read them.
    ``progress`` is called with (entries written, total number of entries).

    **Raises** UsageError if ``out`` cannot be written, or if it exists and ``force`` is not set. **Raises**
    NotFoundError if the secrets are wanted but none is known. **Raises** DataError if the source is damaged.

    After an error, ``out`` is unchanged.
    """
    require_free(out, force)
    with writing(out), replace_atomically(out) as file:
        if readable:
            os.fchmod(file.fileno(), 0o600)
        write_export(reader, file, payloads=payloads, readable=readable, progress=progress)


def write_export(
    reader: ChainReader,
    file: IO[bytes],
    *,
    payloads: bool = True,
    readable: bool = False,
    progress: Progress | None = None,
) -> None:
    """Write an export to an open file; see ``export_chain``. **Raises** DataError if the source is damaged."""
    updates: dict[bytes, None] = {}  # in the order of the blocks, in which verification reads them
    models = {reader.genesis.initial_model}
    if reader.checkpoint is not None:
        models.update(reader.checkpoint.block.header.vectors)
    head = None
    for block in read_blocks(reader):
        if payloads:
            updates.update(dict.fromkeys(decision.update for decision in block.body.decisions))
        head = block
    if head is not None:
        models.update(head.header.vectors)
    is_encrypted = reader.genesis.params.payloads == "encrypted"
    payload_reader = PayloadReader(reader.genesis, reader.keys, reader.secrets) if readable and is_encrypted else None
    total = reader.height - reader.first + len(models) + len(updates) + 5
    with zipfile.ZipFile(file, "w") as target:
        for done, (name, pieces) in enumerate(_read_entries(reader, updates, models, head, payload_reader), 1):
            _write_entry(target, name, pieces)
            if progress is not None:
                progress(done, total)


def read_blocks(reader: ChainReader) -> Iterator[Block]:
    """Yield the stored blocks. **Raises** DataError if a block is damaged or missing."""
    for height in range(reader.first, reader.height + 1):
        block = reader.block(height)
        if block is None:
            raise DataError(f"The block of height {height} is missing in {reader.name}; rebuild it from the log.")
        yield block


Pieces = Iterable[bytes | memoryview]


def _read_entries(
    reader: ChainReader,
    updates: Iterable[bytes],
    models: set[bytes],
    head: Block | None,
    payload_reader: PayloadReader | None,
) -> Iterator[tuple[str, Pieces | None]]:
    """Yield the name and content of every entry. The content is None if the source lacks it."""
    for block in read_blocks(reader):
        yield get_block_entry(block.height), [encode(block)]
    if reader.checkpoint is not None:
        yield CHECKPOINT, [encode(reader.checkpoint)]
    yield GENESIS, [encode(reader.genesis)]
    yield LOG, map(frame_record, reader.records())
    if reader.end is not None:
        yield END, [encode(reader.end)]
    manifest = {
        "format": FORMAT,
        "version": VERSION,
        "chain": get_chain_id(reader.genesis).hex(),
        "height": reader.height,
        "head": None if head is None else compute_header_digest(head.header).hex(),
    }
    if reader.lost:
        manifest["lost"] = [reader.lost[0], reader.lost[-1]]
    yield MANIFEST, [_encode_json(manifest)]
    for digest in sorted(models):
        model = reader.model(digest)
        if model is not None and compute_model_digest(model, reader.genesis.model.chunk_size) != digest:
            raise DataError(f"The model {digest.hex()[:12]} in {reader.name} is damaged; remove it and try again.")
        yield get_model_entry(digest), None if model is None else [encode_model(model)]
    secrets = {}
    is_stored = False
    for update in updates:
        payload = reader.payload(update)
        yield get_payload_entry(update), None if payload is None else encode_payload(payload)
        if payload_reader is not None and payload is not None:
            is_stored = True
            with suppress(NotFoundError):  # faulty, or erased
                secrets[update.hex()] = payload_reader.find_secret(payload).hex()
    if is_stored and not secrets:
        raise NotFoundError(
            f"None of the updates in {reader.name} can be read here, because there is no key and no secret for them; "
            "export the chain where a validator stores them."
        )
    if payload_reader is not None:
        yield SECRETS, [_encode_json(secrets)]
    yield TESTS, [_encode_json({str(height): values for height, values in reader.tests().items()})]


def _encode_json(data: object) -> bytes:
    return json.dumps(data, indent=2, sort_keys=True).encode() + b"\n"


def _write_entry(target: zipfile.ZipFile, name: str, pieces: Pieces | None) -> None:
    if pieces is None:
        return
    info = zipfile.ZipInfo(name, _EPOCH)
    info.create_system = 3
    info.external_attr = 0o644 << 16
    with target.open(info, "w", force_zip64=True) as entry:
        for piece in pieces:
            entry.write(piece)
