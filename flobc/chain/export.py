"""Write a chain, or a part of it, as an export. ``flobc.chain.readers.export`` describes and reads the format."""

import json
import os
import zipfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO

from flobc.adapters.filesystem.atomic_files import replace_atomically
from flobc.adapters.filesystem.record_log import frame_record
from flobc.adapters.filesystem.stores import (
    encode_model,
    encode_payload,
)
from flobc.chain.best_model import read_pruned_best
from flobc.chain.readers import ChainReader
from flobc.chain.readers.base import STUDY
from flobc.chain.readers.export import (
    BEST,
    CHECKPOINT,
    END,
    FORMAT,
    GENESIS,
    LOG,
    MANIFEST,
    SECRETS,
    TESTS,
    get_block_entry,
    get_model_entry,
    get_payload_entry,
)
from flobc.chain.round_observers import Progress
from flobc.errors import DataError, NotFoundError, UsageError
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.node.payload_encryption import PayloadReader
from flobc.protocol.best_model import choose_best
from flobc.protocol.blocks import Block, compute_header_digest
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.roles.optimizer_access import list_public_vectors
from flobc.protocol.update_protection import get_protection
from flobc.protocol.versions import describe_format, require_rules


def require_free(out: Path, force: bool) -> None:
    """Check that the path ``out`` is free, or may be overwritten.

    Raises:
        UsageError: It is not a regular file, or it exists and ``force`` is not set.
    """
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


def export_chain(
    reader: ChainReader,
    out: Path,
    *,
    payloads: bool = True,
    readable: bool = False,
    force: bool = False,
    progress: Progress | None = None,
) -> None:
    """Write genesis, log, blocks, payloads, and the first, best and last model to a file.

    Equal chains give equal files. After an error, the file is unchanged.

    Args:
        reader: The chain to export.
        out: The zip file to write.
        payloads: Whether to include the updates. Without them the file is small, but models cannot be recomputed.
        readable: Whether to include the secrets of encrypted updates, so that the file's owner can read them.
        force: Whether to replace an existing file.
        progress: Called with the number of written entries and the number of all entries.

    Raises:
        UsageError: ``out`` cannot be written, or it exists and ``force`` is not set.
        NotFoundError: The secrets are wanted, but none is known.
        DataError: The source is damaged.
    """
    require_free(out, force)
    with writing(out), replace_atomically(out, overwrite=force) as file:
        if readable or (payloads and not get_protection(reader.genesis.params).is_confidential):
            os.fchmod(file.fileno(), 0o600)
        write_export(reader, file, payloads=payloads, readable=readable, best_model=True, progress=progress)


def write_export(
    reader: ChainReader,
    file: IO[bytes],
    *,
    payloads: bool = True,
    readable: bool = False,
    best_model: bool = False,
    progress: Progress | None = None,
) -> None:
    """Write an export to an open file.

    Args:
        reader: The chain to export.
        file: An empty binary file.
        payloads: Whether to include the updates.
        readable: Whether to include the secrets of encrypted updates.
        best_model: Whether to include the best model beside the first and the last one.
        progress: Called with the number of written entries and the number of all entries.

    Raises:
        NotFoundError: The secrets are wanted, but none is known.
        DataError: The source is damaged.
    """
    pruned_best = read_pruned_best(reader) if best_model else None
    best = pruned_best
    head = None
    update_ids: dict[bytes, None] = {}  # in the order of the blocks, in which verification reads them
    for block in read_blocks(reader):
        if payloads:
            update_ids.update(dict.fromkeys(decision.update for decision in block.body.decisions))
        if head is not None:  # the model before the first block is written anyway
            best = choose_best(best, head.certified_header, block.certified_header)
        head = block

    model_digests = _list_boundary_models(reader, head, readable=readable)
    if best is not None and best_model:
        model_digests.add(best.block.header.model)

    payload_reader = None
    if readable and reader.genesis.params.payloads == "encrypted":
        require_rules(reader.genesis.version, "decrypt its updates")
        payload_reader = PayloadReader(reader.genesis, reader.keys, reader.secrets)

    num_blocks = reader.height - reader.first + 1
    num_entries = num_blocks + len(model_digests) + len(update_ids) + len((GENESIS, LOG, MANIFEST, TESTS))
    if reader.study_proof is not None:
        num_entries += 1

    with zipfile.ZipFile(file, "w") as zip_file:
        if pruned_best is not None:
            _write_entry(zip_file, BEST, [encode(pruned_best)])
        for num_written, (name, pieces) in enumerate(
            _read_entries(reader, update_ids, model_digests, head, payload_reader), 1
        ):
            if pieces is not None:
                _write_entry(zip_file, name, pieces)
            if progress is not None:
                progress(num_written, num_entries)


def _list_boundary_models(reader: ChainReader, head: Block | None, *, readable: bool) -> set[bytes]:
    """Return the digests of the first model, and of the vectors with which the stored blocks begin and end."""
    digests = set(reader.genesis.first_vectors)
    oldest = None if reader.checkpoint is None else reader.checkpoint.block
    for block in (head, oldest):
        if block is not None:
            header = block.header
            digests.update(header.vectors if readable else list_public_vectors(reader.genesis.params, header))
    return digests


def read_blocks(reader: ChainReader) -> Iterator[Block]:
    """Yield the stored blocks.

    Raises:
        DataError: A block is damaged or missing.
    """
    return map(reader.require_block, range(reader.first, reader.height + 1))


Pieces = Iterable[bytes | memoryview]


def _read_entries(
    reader: ChainReader,
    updates: Iterable[bytes],
    models: set[bytes],
    head: Block | None,
    payload_reader: PayloadReader | None,
) -> Iterator[tuple[str, Pieces | None]]:
    """Yield the name and content of every entry of an export. The content is None if the source lacks it.

    Args:
        reader: The chain to export.
        updates: The ids of the updates whose payloads are included.
        models: The digests of the models to include.
        head: The newest block, or None if the chain has no block yet.
        payload_reader: The reader that finds the updates' secrets, or None to export no secrets.
    """
    for block in read_blocks(reader):
        yield get_block_entry(block.height), [encode(block)]

    if reader.checkpoint is not None:
        yield CHECKPOINT, [encode(reader.checkpoint)]
    yield GENESIS, [encode(reader.genesis)]
    if reader.study_proof is not None:
        yield STUDY, [reader.study_proof]

    # A part of an archive knows its last checkpoint only after its log was read.
    yield LOG, map(frame_record, reader.records()) if reader.has_log else None
    if reader.end is not None:
        yield END, [encode(reader.end)]
    yield MANIFEST, [_encode_json(_build_manifest(reader, head))]

    genesis = reader.genesis
    for digest in sorted(models):
        model = reader.model(digest)
        if model is not None and compute_model_digest(model, genesis.model.chunk_size, genesis.version) != digest:
            raise DataError(f"The model {digest.hex()[:12]} in {reader.name} is damaged; remove it and try again.")
        yield get_model_entry(digest), None if model is None else [encode_model(model)]

    yield from _read_update_entries(reader, updates, payload_reader)
    yield TESTS, [_encode_json({str(height): values for height, values in reader.tests().items()})]


def _build_manifest(reader: ChainReader, head: Block | None) -> dict[str, object]:
    manifest: dict[str, object] = {
        **describe_format(FORMAT),
        "chain": get_chain_id(reader.genesis).hex(),
        "height": reader.height,
        "head": None if head is None else compute_header_digest(head.header).hex(),
    }
    if not reader.has_log:
        manifest["has_log"] = False
    if reader.lost:
        manifest["lost"] = [reader.lost[0], reader.lost[-1]]
    return manifest


def _read_update_entries(
    reader: ChainReader, updates: Iterable[bytes], payload_reader: PayloadReader | None
) -> Iterator[tuple[str, Pieces | None]]:
    """Yield the entry of each update's payload. With a ``payload_reader``, also yield one entry with their secrets."""
    secrets = {}
    has_payloads = False
    for update in updates:
        payload = reader.payload(update)
        yield get_payload_entry(update), None if payload is None else encode_payload(payload)
        if payload_reader is not None and payload is not None:
            has_payloads = True
            with suppress(NotFoundError):  # the update is faulty, or its secret was erased
                secrets[update.hex()] = payload_reader.find_secret(payload).hex()

    if has_payloads and not secrets:
        raise NotFoundError(
            f"None of the updates in {reader.name} can be read here, because there is no key and no secret for them; "
            "export the chain where a validator stores them."
        )
    if payload_reader is not None:
        yield SECRETS, [_encode_json(secrets)]


def _encode_json(data: object) -> bytes:
    return json.dumps(data, indent=2, sort_keys=True).encode() + b"\n"


def _write_entry(target: zipfile.ZipFile, name: str, pieces: Pieces) -> None:
    info = zipfile.ZipInfo(name, _EPOCH)
    info.create_system = 3  # Unix, on whichever system the file is written
    info.external_attr = 0o644 << 16

    with target.open(info, "w", force_zip64=True) as entry:
        for piece in pieces:
            entry.write(piece)
