"""Values in Redis that may be larger than one command should be: they are stored in pieces.

Keys of the values of one kind::

    KIND:held             hash: name -> size in bytes, of complete values
    KIND:begun            hash: name -> size in bytes, of values that are being written, or whose writer crashed
    KIND:piece:NAME:I     piece I

A transaction that writes a piece also writes the value's name to one of the two hashes. So all pieces of a value can be
found and deleted by its name, even after a crash. A name is derived from the contents, so two writers of the same value
write equal bytes.
"""

from collections.abc import Iterator

from flobc.adapters.redis.client import RETRY_DELAY_S, RedisCommands
from flobc.errors import DataError, TransientError
from flobc.ports.stores import MAX_MODEL_BYTES

_BATCH_BYTES = 1 << 20
"""Bytes in one transaction or MGET.

We tried 64 KiB to 8 MiB with a model of 4.8 MB, and 1 to 2 MiB were fastest. Larger batches are slower because the
server copies queued data. Smaller ones are slower because each waits for the previous answer.
"""
_ATTEMPTS = 4

_FINISH = """
local size, width = tonumber(ARGV[2]), tonumber(ARGV[3])
for i = 0, math.ceil(size / width) - 1 do
  local expected = math.min(width, size - i * width)
  if redis.call('STRLEN', KEYS[3] .. i) ~= expected then return 0 end
end
redis.call('HSET', KEYS[1], ARGV[1], ARGV[2])
redis.call('HDEL', KEYS[2], ARGV[1])
return 1
"""
_FORGET = """
local size = math.max(
  tonumber(redis.call('HGET', KEYS[1], ARGV[1]) or 0) or 0, tonumber(redis.call('HGET', KEYS[2], ARGV[1]) or 0) or 0)
for i = 0, math.ceil(size / tonumber(ARGV[2])) - 1 do redis.call('UNLINK', KEYS[3] .. i) end
redis.call('HDEL', KEYS[1], ARGV[1])
redis.call('HDEL', KEYS[2], ARGV[1])
"""


class PagedValues:
    """Named byte strings, stored in pieces of ``piece_bytes``. Every method may raise TransientError."""

    def __init__(self, client: RedisCommands, kind: str, piece_bytes: int) -> None:
        self._client = client
        self._kind = kind
        self._piece_bytes = piece_bytes
        self.held = client.key(kind, "held")
        self._begun = client.key(kind, "begun")
        self._finish = client.prepare(_FINISH)
        self._forget = client.prepare(_FORGET)

    def put(self, name: str, data: bytes | memoryview) -> None:
        """Store a value. If it exists already, it is overwritten, which repairs a damaged value."""
        for _ in range(_ATTEMPTS):
            for commands in self._list_batches(name, memoryview(data)):
                self._client.write_together([("HSET", self._begun, name, len(data)), *commands])
            # The script marks the value as complete, unless a piece has been deleted meanwhile.
            if self._finish(self._get_keys(name), [name, len(data), self._piece_bytes]):
                return

        raise TransientError(
            f"Redis at {self._client.address} lost pieces of {self._kind} {name} {_ATTEMPTS} times while they were "
            "written, because another client deletes it at the same time; try again.",
            RETRY_DELAY_S,
        )

    def get(self, name: str) -> bytearray | None:
        """Return a value, or None if there is none.

        Raises:
            DataError: If a piece is missing or too short.
        """
        stored_size = self._client.call("HGET", self.held, name)
        if stored_size is None:
            return None
        size = self._parse_size(name, stored_size)

        data = bytearray(size)
        offset = 0
        pieces_per_batch = max(1, _BATCH_BYTES // self._piece_bytes)
        num_pieces = -(-size // self._piece_bytes)  # rounded up
        for first in range(0, num_pieces, pieces_per_batch):
            keys = [
                self._get_piece_key(name, index) for index in range(first, min(first + pieces_per_batch, num_pieces))
            ]
            for index, piece in enumerate(self._client.call("MGET", *keys), first):
                expected_bytes = min(self._piece_bytes, size - offset)
                if piece is None or len(piece) != expected_bytes:
                    self._require_forgotten(name, index, expected_bytes, piece)
                    return None
                data[offset : offset + expected_bytes] = piece
                offset += expected_bytes
        return data

    def has(self, name: str) -> bool:
        """Return whether a complete value is stored, without reading it."""
        return bool(self._client.call("HEXISTS", self.held, name))

    def forget(self, name: str) -> None:
        """Delete a value and all its pieces, even if it was never completed."""
        self._forget(self._get_keys(name), [name, self._piece_bytes])

    def keep_only(self, names: frozenset[str]) -> None:
        """Delete all values except these. Also delete the incomplete values of crashed writers."""
        # Read ``begun`` first. If a value moves to ``held`` between the two reads, it is then seen twice, not missed.
        stored_names = [*self._client.call("HKEYS", self._begun), *self._client.call("HKEYS", self.held)]
        for name in sorted({key.decode() for key in stored_names} - names):
            self.forget(name)

    def _list_batches(self, name: str, data: memoryview) -> Iterator[list[tuple[str, str, memoryview]]]:
        """Yield the SET commands for a value's pieces, in lists of about ``_BATCH_BYTES`` for one transaction each."""
        piece_bytes = self._piece_bytes
        batch_bytes = piece_bytes * max(1, _BATCH_BYTES // piece_bytes)
        for start in range(0, len(data), batch_bytes):
            stop = min(start + batch_bytes, len(data))
            yield [
                (
                    "SET",
                    self._get_piece_key(name, offset // piece_bytes),
                    data[offset : min(offset + piece_bytes, stop)],
                )
                for offset in range(start, stop, piece_bytes)
            ]

    def _get_piece_key(self, name: str, index: int | str) -> str:
        return self._client.key(self._kind, "piece", name, index)

    def _get_keys(self, name: str) -> list[str]:
        return [self.held, self._begun, self._get_piece_key(name, "")]

    def _parse_size(self, name: str, stored: bytes) -> int:
        if not stored.isdigit() or int(stored) > MAX_MODEL_BYTES:
            raise DataError(
                f"The size of {self._kind} {name} in Redis at {self._client.address} is damaged; store it again."
            )
        return int(stored)

    def _require_forgotten(self, name: str, index: int, expected: int, piece: bytes | None) -> None:
        """Raise DataError for a missing piece, unless another client has deleted the whole value meanwhile."""
        if self._client.call("HEXISTS", self.held, name):
            actual = "nothing" if piece is None else f"{len(piece)} bytes"
            raise DataError(
                f"Piece {index} of {self._kind} {name} in Redis at {self._client.address} is damaged: expected "
                f"{expected} bytes, found {actual}; store it again."
            )
