"""Check the signatures of a log in another process, before this one applies the records.

**Theory of operation.** Signatures take about half the time of applying a log. So a copy of this process reads the same
log, and sends the signatures that it found valid. This process puts them into the cache of ``verify_signature``.

The result of verification cannot change. A signature is cached only together with its key and its message, and all
other signatures are checked here as usual. So it does no harm if the other process ends, or if it reads other records.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from multiprocessing.connection import Connection

from flobc.errors import FlobcError
from flobc.node.forking import fork_with_connection
from flobc.ports.peers import ChainReader
from flobc.protocol.consensus.machine import MAX_RECORD_BYTES
from flobc.protocol.identity import CACHED_MESSAGE_BYTES, ValidSignature, remember_valid, verify_signature
from flobc.protocol.messages import Signed, VoteBatch, read_record, signing_bytes

BATCH = 128
"""A batch ends after so many signatures, or so many records. The cache must have room for a whole batch."""


class SignatureChecker:
    """A process that checks the signatures in the log of ``archive``. No other process may use that archive."""

    def __init__(self, archive: ChainReader) -> None:
        self._process, self._connection = fork_with_connection(lambda connection: _serve(archive, connection))
        self._records = 0

    def take_next(self) -> None:
        """Wait until the signatures of the next record are checked. Call this once before each record."""
        if not self._records:
            with suppress(EOFError, OSError):  # the other process has ended, so this one checks the signatures
                self._records, valid = self._connection.recv()
                remember_valid(valid)
        self._records -= 1

    def close(self) -> None:
        """End the other process at once. It also ends by itself after this process."""
        self._connection.close()
        self._process.kill()
        self._process.wait()


def start_checker(archive: ChainReader) -> SignatureChecker | None:
    """Return a checker, or None if only one process can read the archive, or the system refuses another process."""
    copy = archive.copy()
    with suppress(OSError):
        return None if copy is None else SignatureChecker(copy)
    return None


def _serve(archive: ChainReader, connection: Connection) -> None:
    """Send batches: a number of records, and their valid signatures. A full connection makes this process wait."""
    records = 0
    valid = list[ValidSignature]()
    with suppress(FlobcError):  # the first process reports a damaged log, with its height
        for data in archive.records():
            records += 1
            valid += _find_valid(data, archive.genesis.validators)
            if max(records, len(valid)) >= BATCH:
                connection.send((records, valid))
                records = 0
                valid = []
    if records:
        connection.send((records, valid))


def _find_valid(data: bytes, validators: Collection[bytes]) -> Iterator[ValidSignature]:
    """Yield the signatures in a validator's record up to the first invalid one, if the cache would keep them.

    The first process rejects other records quickly. So a log full of them must not delay this process either.
    """
    record = read_record(data) if len(data) <= MAX_RECORD_BYTES else None
    if not isinstance(record, Signed) or record.sender not in validators:
        return
    for message in (record, *(record.headers if isinstance(record, VoteBatch) else ())):
        covered = signing_bytes(message)
        if not verify_signature(message.sender, covered, message.signature):
            return
        if len(covered) <= CACHED_MESSAGE_BYTES:
            yield message.sender, covered, message.signature
