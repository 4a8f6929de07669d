"""Open a chain where a user says that it is: a directory, an export, an archive, or ledgers as HOST:PORT,HOST:PORT."""

import dataclasses
import re
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from flobc.adapters.filesystem.object_store import FolderStore
from flobc.chain.archive import BUCKET, is_archive, list_other_files, list_parts, open_object_store
from flobc.chain.archived_chain import join_archive, open_archive
from flobc.chain.local_system_directory import ARCHIVE, is_system_directory
from flobc.chain.model_folder import TENSOR_SUFFIX, is_model_folder
from flobc.chain.readers import ChainReader, open_chain
from flobc.chain.readers.decryption_keys import attach_decryption_keys
from flobc.chain.verify_segments import Segment
from flobc.config.value_types import expand_path
from flobc.errors import UsageError
from flobc.ports.object_store import ObjectStore

if TYPE_CHECKING:
    from flobc.adapters.grpc import TlsSettings

FindTls = Callable[[], "TlsSettings | None"]
"""Returns the files for mutual TLS with ledgers. It is called only if the chain is at ledgers."""
_ADDRESS = r"(\[[0-9A-Fa-f:]+\]|[A-Za-z0-9._-]+):\d{1,5}"
_ADDRESSES = re.compile(rf"{_ADDRESS}(,{_ADDRESS})*")


def parse_ledgers(location: str) -> tuple[str, ...]:
    """Return the addresses if a location has the form HOST:PORT,HOST:PORT and is not a file, else an empty tuple."""
    if not _ADDRESSES.fullmatch(location) or Path(location).exists():
        return ()
    return tuple(location.split(","))


def open_location(location: str, find_tls: FindTls) -> ChainReader:
    """Open the chain in a directory, an export or an archive, or at ledgers, with the blocks that were archived.

    Raises:
        UsageError: The location is an empty archive, or a TLS file cannot be read.
        DataError: There is no chain, or its genesis is damaged.
        TransientError: No ledger answers.
    """
    addresses = parse_ledgers(location)
    if addresses:
        from flobc.chain.readers.remote_ledgers import LedgerReader  # noqa: PLC0415 - loads the clients of servers

        return join_archive(LedgerReader(addresses, find_tls()))

    if is_archive(location):
        return open_archive(_open_store(location))

    path = expand_path(location)
    if path.suffix == TENSOR_SUFFIX:
        raise UsageError(f"{path} has a model's tensors, but no chain and no proof; name a chain or a model's folder.")
    if is_model_folder(path):
        raise UsageError(f"{path} is an exported model, not a chain; see what it proves with: flobc verify {path}")
    if path.is_dir() and any(path.glob("*.flobc.zip")):
        raise UsageError(f"{path} is a folder with exports; name one of the files in it.")
    reader = open_chain(path)
    return join_archive(reader, FolderStore(path / ARCHIVE)) if is_system_directory(path) else reader


def _open_store(location: str) -> ObjectStore:
    return open_object_store(location if location.startswith(BUCKET) else str(expand_path(location)))


def open_segments(
    locations: Sequence[str | Callable[[], ChainReader]],
    find_tls: FindTls,
    key_file: Path | None = None,
    secrets: Path | None = None,
) -> tuple[ChainReader, list[Segment]]:
    """Find the segments of one chain at several locations.

    All segments belong to one chain, so keys and secrets that are stored beside one of them read the updates of all.

    Args:
        locations: Directories, exports, archives or ledgers. A location can also be a function that opens it.
        find_tls: Called if a location names ledgers.
        key_file: The user's ``--key``; see ``attach_decryption_keys``.
        secrets: The user's ``--secrets``; see ``attach_decryption_keys``.

    Returns:
        A reader whose genesis is the chain's, and all segments.

    Raises:
        UsageError: An archive is empty, or the key does not belong to the chain.
        DataError: A location has no chain, or its genesis is damaged.
        TransientError: A server does not answer.
    """
    segments: list[Segment] = []
    key_source: ChainReader | None = None
    for location in locations:
        if isinstance(location, str) and is_archive(location):
            segments += _list_archive(location)
            continue

        open_reader = location if callable(location) else partial(open_location, location, find_tls)
        segment, probed_reader = _probe(open_reader, is_alone=len(locations) == 1)
        other_files = () if callable(location) else _list_system(location)
        segments.append(dataclasses.replace(segment, others=other_files))
        if key_source is None or not key_source.keys:
            key_source = probed_reader

    def open_readable(open_segment: Callable[[], ChainReader]) -> ChainReader:
        """Open a segment with the user's keys, or else with those that are stored beside another segment."""
        reader = attach_decryption_keys(open_segment(), key_file, secrets)
        if key_source is not None and not reader.keys and secrets is None:
            reader.keys = key_source.keys
            reader.secrets = reader.secrets or key_source.secrets
        return reader

    segments = [dataclasses.replace(segment, open=partial(open_readable, segment.open)) for segment in segments]
    return segments[0].open(), segments


def _list_archive(location: str) -> list[Segment]:
    """Return the parts of an archive. The first one also names the files beside them."""
    store = _open_store(location)
    parts = list_parts(store)
    if not parts:
        raise UsageError(f"There is no archive in {location} yet; write one with: flobc chain archive")
    return [dataclasses.replace(parts[0], others=list_other_files(store)), *parts[1:]]


def _list_system(location: str) -> tuple[str, ...]:
    """Return the paths in a system's directory, or nothing for another kind of location.

    A system's chain is read from its servers' data, so verification reports all these paths as not proven.
    """
    root = expand_path(location)
    if parse_ledgers(location) or not is_system_directory(root):
        return ()
    return tuple(f"{path}/" if path.is_dir() else str(path) for path in root.iterdir())


def _probe(open_reader: Callable[[], ChainReader], *, is_alone: bool) -> tuple[Segment, ChainReader]:
    """Open a location to learn its range of blocks. Return its segment, and a reader with the keys stored there.

    If the location is the only one, the segment reuses this reader. Otherwise the reader is closed, and the segment
    opens a new one when it is verified, because ledgers may have deleted blocks by then.
    """
    reader = open_reader()
    if is_alone:
        return Segment(reader.first, reader.height, lambda: reader), reader
    with closing(reader):
        return Segment(reader.first, reader.height, open_reader), reader
