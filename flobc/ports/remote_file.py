"""A file at a server that is downloaded while it is read."""

import io
from collections import OrderedDict
from collections.abc import Callable
from typing import IO, Any

KEPT_BLOCKS = 8
_BUFFER_BYTES = 1 << 16


def open_remote_file(fetch: Callable[[int, int], bytes], size_bytes: int, block_bytes: int) -> IO[bytes]:
    """Return a file that can seek.

    Args:
        fetch: Returns the bytes from a first to a last position, both included.
        size_bytes: The size of the file.
        block_bytes: How much is downloaded at a time.
    """
    return io.BufferedReader(_RemoteFile(fetch, size_bytes, block_bytes), _BUFFER_BYTES)


class _RemoteFile(io.RawIOBase):
    """Reads a remote file in blocks, and keeps the last few of them."""

    def __init__(self, fetch: Callable[[int, int], bytes], size_bytes: int, block_bytes: int) -> None:
        super().__init__()
        self._fetch = fetch
        self._size = size_bytes
        self._block_bytes = block_bytes
        self._position = 0
        self._blocks: OrderedDict[int, bytes] = OrderedDict()

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        base = {io.SEEK_SET: 0, io.SEEK_CUR: self._position, io.SEEK_END: self._size}[whence]
        self._position = max(0, base + offset)
        return self._position

    def tell(self) -> int:
        return self._position

    def readinto(self, buffer: Any) -> int:
        if self._position >= self._size:
            return 0

        number, start = divmod(self._position, self._block_bytes)
        data = self._get_block(number)[start : start + len(buffer)]
        buffer[: len(data)] = data
        self._position += len(data)
        return len(data)

    def _get_block(self, number: int) -> bytes:
        if number not in self._blocks:
            first_byte = number * self._block_bytes
            self._blocks[number] = self._fetch(first_byte, min(first_byte + self._block_bytes, self._size) - 1)
            while len(self._blocks) > KEPT_BLOCKS:
                self._blocks.popitem(last=False)
        self._blocks.move_to_end(number)
        return self._blocks[number]
