"""The archive that a ledger serves, as an object store to read."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import IO

import grpc

from flobc.adapters.grpc.connections import Connections, ServerCalls
from flobc.adapters.grpc.generated import ledger_pb2
from flobc.adapters.grpc.hedged_requests import ask
from flobc.adapters.grpc.resumable_downloads import download_object
from flobc.adapters.grpc.streaming import ARCHIVE_RANGE_BYTES
from flobc.errors import DataError, NotFoundError, UsageError
from flobc.ports.remote_file import open_remote_file

_MAX_NAMES_BYTES = 1 << 26
"""Enough for two million parts."""


class LedgerArchive:
    """Reads the files of the archive of the first ledger that has one.

    Ledgers with their own archives may have different files of one name, so all files come from the ledger that has
    listed them. Every method raises TransientError if that ledger does not answer.
    """

    def __init__(self, servers: Connections) -> None:
        self.name = f"the archive at {','.join(servers.addresses)}"
        self._servers = servers
        self._address: str | None = None

    def list_names(self) -> list[str]:
        """Return the names of all files, in ascending order. There are none if no ledger has an archive."""

        def attempt(calls: ServerCalls) -> tuple[str, bytes]:
            start = partial(calls.ListArchive, ledger_pb2.ListArchiveRequest())
            try:
                return calls.address, download_object(start, self._servers.timeouts.stream_s, _MAX_NAMES_BYTES)
            except grpc.RpcError as error:
                if error.code() is grpc.StatusCode.UNIMPLEMENTED:
                    raise NotFoundError("This ledger's release serves no archive.") from error
                raise

        answer = self._ask("its files", attempt)
        if answer is None:
            return []
        self._address, names = answer
        return sorted(names.decode(errors="replace").splitlines())

    def open(self, name: str) -> IO[bytes]:
        """Open a file for reading. It is downloaded while it is read.

        Raises:
            DataError: The ledger does not have the file, or sends other ranges than those asked for.
        """

        def read(first: int, length: int) -> tuple[int, bytes]:
            """Return the file's size, and a range of it."""
            request = ledger_pb2.ReadArchiveRequest(name=name, first_byte=first, length_bytes=length)

            def attempt(calls: ServerCalls) -> tuple[int, bytes]:
                response = calls.ReadArchive(request, timeout=self._servers.timeouts.stream_s)
                if len(response.data) != length:
                    raise DataError(f"it has {len(response.data)} bytes instead of {length}")
                return response.size_bytes, response.data

            answer = self._ask(name, attempt)
            if answer is None:
                raise DataError(f"There is no {name} in {self.name}; it was deleted or renamed just now.")
            return answer

        size_bytes, _ = read(0, 0)
        return open_remote_file(lambda first, last: read(first, last + 1 - first)[1], size_bytes, ARCHIVE_RANGE_BYTES)

    def writing(self, name: str) -> AbstractContextManager[IO[bytes]]:
        """Raise UsageError, because only ledgers write their archive."""
        raise UsageError(f"Only ledgers can write {name} to {self.name}; choose a folder or a bucket.")

    def _ask[T](self, what: str, attempt: Callable[[ServerCalls], T]) -> T | None:
        def attempt_if_chosen(calls: ServerCalls) -> T:
            if self._address not in (None, calls.address):
                raise NotFoundError("Another ledger has listed the archive.")
            return attempt(calls)

        return ask(self._servers, "the archive:", what, attempt_if_chosen)
