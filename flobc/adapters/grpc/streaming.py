"""Limits and options that gRPC clients and servers share, and functions with which servers read and send data."""

import asyncio
import contextlib
import dataclasses
import functools
import logging
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, NoReturn
from weakref import WeakValueDictionary

import grpc
import numpy as np

from flobc.adapters.grpc.fair_shares import ShareExceeded, hold_memory, run_in_turn, start_in_turn
from flobc.adapters.grpc.generated import pieces_pb2
from flobc.errors import DataError, FlobcError, NotFoundError, RemoteProtocolError, TransientError, UsageError
from flobc.ports.stores import MAX_MODEL_BYTES, BlockStore, LazyVector, Readable
from flobc.protocol.blocks import EMPTY_BODY, Block
from flobc.protocol.encoding import encode

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector

DIGEST_BYTES = 32
PIECE_BYTES = 512 * 1024
"""Size of a stream's pieces. It is the same for all servers, so any server can continue a broken stream."""
MAX_MESSAGE_BYTES = 4 * 1024 * 1024
MAX_REQUEST_BYTES = 64 * 1024
"""Longest request. It contains a digest and a few integers, so a server need not buffer more."""
MAX_CHUNK_BYTES = 1024 * 1024
"""Longest chunk of a payload, equal to Kafka's default limit for a record."""
ARCHIVE_RANGE_BYTES = 1024 * 1024
"""Longest range of an archive's part in one answer."""
MAX_OBJECT_BYTES = 1 << 28
"""Longest state or genesis, and longest block that a server sends."""
MAX_BLOCK_BYTES = 1 << 26
"""Longest block that a client accepts. 10,000 updates with votes of 100 validators take 45 MB."""

MAX_ATTACHED_BYTES = 64 * 1024
"""Longest state that comes with a block. Each ledger sends it, so a longer one costs more than its own request."""

MAX_HEIGHT = (1 << 64) - 1

_KEEPALIVE_MS = 20_000
_KEEPALIVE_TIMEOUT_MS = 10_000

SERVER_OPTIONS: tuple[tuple[str, int], ...] = (
    ("grpc.max_send_message_length", MAX_MESSAGE_BYTES),
    ("grpc.max_receive_message_length", MAX_REQUEST_BYTES),
    ("grpc.max_concurrent_streams", 128),
    ("grpc.keepalive_time_ms", _KEEPALIVE_MS),
    ("grpc.keepalive_timeout_ms", _KEEPALIVE_TIMEOUT_MS),
    # a follower may receive nothing for minutes, but must notice if the server disappears
    ("grpc.http2.min_ping_interval_without_data_ms", _KEEPALIVE_MS // 2),
    ("grpc.keepalive_permit_without_calls", 1),
    # otherwise two servers on one port would silently share its connections
    ("grpc.so_reuseport", 0),
)
CLIENT_OPTIONS: tuple[tuple[str, int], ...] = (
    ("grpc.max_send_message_length", MAX_REQUEST_BYTES),
    ("grpc.max_receive_message_length", MAX_MESSAGE_BYTES),
    ("grpc.keepalive_time_ms", _KEEPALIVE_MS),
    ("grpc.keepalive_timeout_ms", _KEEPALIVE_TIMEOUT_MS),
    ("grpc.http2.max_pings_without_data", 0),
    # the class Connections retries calls, because it knows the other addresses; channels only reconnect
    ("grpc.enable_retries", 0),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    # ignore proxies from the environment
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),
)


def encode_certified(block: Block) -> bytes:
    """Return header and certificate in canonical encoding, as a block with an empty body."""
    return encode(dataclasses.replace(block, body=EMPTY_BODY))


def count_pieces(size_bytes: int) -> int:
    """Return how many pieces are needed for ``size_bytes``."""
    return -(-size_bytes // PIECE_BYTES)


SLOW_READER_S = 60.0
"""A client that accepts no data for this long is disconnected, because the server keeps a model in memory for it."""

logger = logging.getLogger(__name__)


async def refuse(context: grpc.aio.ServicerContext, code: grpc.StatusCode, message: str) -> NoReturn:
    """End the call with an error status."""
    await context.abort(code, message)
    raise AssertionError("abort raises")


def require_found[V](value: V | None, what: str) -> V:
    """Return a value that was read from a store. ``what`` names it in the message.

    Raises:
        NotFoundError: If it is None.
    """
    if value is None:
        raise NotFoundError(f"This server does not have {what}; another one may.")
    return value


class ReaderStalled(TransientError):
    """A client keeps a stream open but accepts no data."""


def answering[V](answer: Callable[[Any, Any, Any], Awaitable[V]]) -> Callable[[Any, Any, Any], Awaitable[V]]:
    """Decorator: turn a method's errors into gRPC statuses.

    Clients get no details about stores; these go to the server's log.
    """

    @functools.wraps(answer)
    async def wrapped(service: Any, request: Any, context: grpc.aio.ServicerContext) -> V:
        try:
            return await answer(service, request, context)
        except ShareExceeded, ReaderStalled:  # the interceptor that has admitted the call ends it
            raise
        except (TransientError, OSError) as error:
            logger.warning("a store is unreachable: %s", error)
            message = "This server's store is unreachable; try again or use another server."
            await refuse(context, grpc.StatusCode.UNAVAILABLE, message)
        except (DataError, RemoteProtocolError) as error:
            logger.error("damaged data in a store: %s", error)
            message = "This server's copy is damaged; use another server."
            await refuse(context, grpc.StatusCode.DATA_LOSS, message)
        except NotFoundError as error:
            await refuse(context, grpc.StatusCode.NOT_FOUND, str(error))
        except UsageError as error:
            await refuse(context, grpc.StatusCode.INVALID_ARGUMENT, str(error))

    return wrapped


def require_digest(name: str, value: bytes) -> bytes:
    """Return a digest from a request.

    Raises:
        UsageError: If it has the wrong length.
    """
    if len(value) != DIGEST_BYTES:
        raise UsageError(f"The {name} has {len(value)} bytes instead of {DIGEST_BYTES}; send the whole digest.")
    return value


def require_height(height: int) -> int:
    """Return a block's height from a request.

    Raises:
        UsageError: If it is that of the genesis.
    """
    if height < 1:
        raise UsageError("Blocks start at height 1; call GetGenesis for block 0.")
    return height


def require_first(first: int, count: int, what: str) -> None:
    """Check the number of the piece or chunk at which a stream should start.

    Raises:
        UsageError: If there is none with this number.
    """
    if first and first >= count:
        raise UsageError(f"There is no {what} {first}: there are {count}, numbered from 0; start at a lower number.")


async def send(context: grpc.aio.ServicerContext, message: Any) -> None:
    """Send a message once the client has room for it.

    Raises:
        ReaderStalled: If that takes longer than ``SLOW_READER_S``.
    """
    try:
        async with asyncio.timeout(SLOW_READER_S):
            await context.write(message)
    except TimeoutError:
        reason = f"The client accepted no data for {SLOW_READER_S:.0f} s; continue at the next piece."
        raise ReaderStalled(reason, 1.0) from None


def hold_answer(
    size_bytes: int, *, is_shared: bool = False, message_bytes: int = PIECE_BYTES
) -> contextlib.AbstractAsyncContextManager[None]:
    """Context manager: charge the client for an answer while it is sent. It may raise ShareExceeded.

    Args:
        size_bytes: The size of the whole answer.
        is_shared: Whether the server has the answer in memory for all clients, so that only a message counts.
        message_bytes: The size of the messages in which the answer is sent.
    """
    answer_bytes = 0 if is_shared else size_bytes
    # The message that waits for the client exists twice: here and within gRPC.
    waiting_bytes = 2 * min(size_bytes, message_bytes)
    return hold_memory(answer_bytes + waiting_bytes)


async def send_object(context: grpc.aio.ServicerContext, response: Callable[..., Any], data: bytes, what: str) -> None:
    """Stream canonical bytes: first their size, then the pieces."""
    await _require_size(context, len(data), MAX_OBJECT_BYTES, what)
    async with hold_answer(len(data)):
        await send(context, response(contents=pieces_pb2.Contents(size_bytes=len(data))))
        await send_pieces(context, response, memoryview(data), first=0)


async def send_model(
    context: grpc.aio.ServicerContext,
    response: Callable[..., Any],
    model: Vector | LazyVector,
    contents: pieces_pb2.ModelContents,
    first: int,
    *,
    is_shared: bool = True,
) -> None:
    """Stream a model of shape (D,): first its description, then the pieces from ``first`` on."""
    size_bytes = 4 * model.size  # in float32
    await _require_size(context, size_bytes, MAX_MODEL_BYTES, "the model")
    require_first(first, count_pieces(size_bytes), "piece")

    async with hold_answer(size_bytes, is_shared=is_shared):
        await send(context, response(contents=contents))
        if isinstance(model, LazyVector):
            for start in range(first * PIECE_BYTES, size_bytes, PIECE_BYTES):
                piece = await asyncio.to_thread(model.read, start, PIECE_BYTES)
                await send_piece(context, response, memoryview(piece))
        else:
            await send_pieces(context, response, np.ascontiguousarray(model, dtype="<f4").view(np.uint8).data, first)


async def send_step(
    context: grpc.aio.ServicerContext, response: Callable[..., Any], step: memoryview, first: int
) -> None:
    """Stream a step: first its size, then the pieces from ``first`` on."""
    require_first(first, count_pieces(len(step)), "piece")
    async with hold_answer(len(step), is_shared=True):
        await send(context, response(contents=pieces_pb2.Contents(size_bytes=len(step))))
        await send_pieces(context, response, step, first)


async def send_pieces(
    context: grpc.aio.ServicerContext, response: Callable[..., Any], data: memoryview, first: int
) -> None:
    """Stream the pieces from ``first`` on."""
    for start in range(first * PIECE_BYTES, len(data), PIECE_BYTES):
        await send_piece(context, response, data[start : start + PIECE_BYTES])


async def send_piece(context: grpc.aio.ServicerContext, response: Callable[..., Any], piece: memoryview) -> None:
    """Send one piece. A full one is serialised here, with one copy instead of four."""
    if len(piece) == PIECE_BYTES:
        await send(context, _compute_prefix(response) + piece)
    else:
        await send(context, response(piece=bytes(piece)))


@functools.cache
def _compute_prefix(response: Callable[..., Any]) -> bytes:
    """Return the bytes that precede a full piece in its serialised message."""
    return bytes(response(piece=bytes(PIECE_BYTES)).SerializeToString()[:-PIECE_BYTES])


async def _require_size(context: grpc.aio.ServicerContext, size_bytes: int, limit: int, what: str) -> None:
    if size_bytes > limit:
        message = f"The size of {what} is {size_bytes} bytes, above {limit}; gRPC cannot transfer it."
        await refuse(context, grpc.StatusCode.RESOURCE_EXHAUSTED, message)


POLL_S = 1.0
"""Interval for checking the store for new blocks. Another replica may have written a block without notifying us."""
CACHED_BLOCKS = 256
"""How many encoded headers with certificates are cached. Each takes about 10 KiB. Followers rarely need older ones."""


class SharedReads[V]:
    """Reads large values by digest. Simultaneous readers share one copy. It is freed when no reader needs it."""

    def __init__(self, read: Callable[[bytes], V | None]) -> None:
        self._read = read
        self._values: WeakValueDictionary[bytes, V] = WeakValueDictionary()
        self._reads: dict[bytes, asyncio.Future[V | None]] = {}

    async def get(self, digest: bytes) -> V | None:
        """Return the value, or None. Errors of the store reach every reader that waits."""
        value = self._values.get(digest)
        if value is not None:
            return value

        def read() -> V | None:
            value = self._values.get(digest)  # another call may have read it while this one waited for its turn
            return self._read(digest) if value is None else value

        read_task = await start_in_turn(read, lambda: self._reads.get(digest))
        if digest not in self._reads:
            self._reads[digest] = read_task
            read_task.add_done_callback(lambda done: self._finish(digest, done))
        return await asyncio.shield(read_task)  # a client that disconnects must not cancel the read of the others

    def _finish(self, digest: bytes, done: asyncio.Future[V | None]) -> None:
        del self._reads[digest]
        if not done.cancelled() and done.exception() is None and (value := done.result()) is not None:
            self._values[digest] = value


class SharedSteps:
    """Reads steps by digest. With ``keeps_last``, the last one stays in memory, for many clients that ask in turn."""

    def __init__(self, steps: Readable[bytes] | None, *, keeps_last: bool = True) -> None:
        self._steps = steps
        self._keeps_last = keeps_last
        self._reads = SharedReads(self._read)
        self._last: memoryview | None = None

    def _read(self, digest: bytes) -> memoryview | None:
        step = None if self._steps is None else self._steps.get(digest)
        return None if step is None else memoryview(step)  # bytes have no weak references

    async def get(self, digest: bytes) -> memoryview:
        """Return a step.

        Raises:
            UsageError: If the digest has the wrong length.
            NotFoundError: If the store lacks the step.
        """
        step = await self._reads.get(require_digest("step's digest", digest))
        step = require_found(step, f"step {digest.hex()[:12]}")
        if self._keeps_last:
            self._last = step
        return step


class CertifiedBlocks:
    """Caches encoded headers with certificates for all followers, and notifies followers about new blocks."""

    def __init__(self, blocks: BlockStore) -> None:
        self._blocks = blocks
        self._encoded: dict[int, asyncio.Future[bytes | None]] = {}
        self._head = 0
        self._outage: TransientError | None = None
        self._stopped = False
        self._wake = asyncio.Event()
        self._changed = asyncio.Event()

    @property
    def head(self) -> int:
        """The height of the newest block that the store is known to have."""
        return self._head

    async def watch(self) -> None:
        """Poll the store for its newest height until ``stop`` is called.

        This polls every ``POLL_S``, and at once after ``notify``. It wakes the calls that wait in ``wait_for`` if there
        is a new block, or if the store has become unreachable or reachable again.
        """
        while not self._stopped:
            self._wake.clear()
            try:
                head = await asyncio.to_thread(lambda: self._blocks.height)
                outage = None
            except (FlobcError, OSError) as error:  # even a refused password, because it may be corrected
                head = self._head
                outage = TransientError(f"The block store is unreachable: {error}.", POLL_S)

            has_reachability_changed = (outage is None) != (self._outage is None)
            if head > self._head or has_reachability_changed:
                self._head = max(head, self._head)
                self._outage = outage
                self.wake_followers()

            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(POLL_S):
                    await self._wake.wait()

    def notify(self, height: int) -> None:
        """Check the store at once, because it may have the block at this height."""
        if height > self._head:
            self._wake.set()

    def stop(self) -> None:
        """Release all waiting calls."""
        self._stopped = True
        self._wake.set()
        self.wake_followers()

    async def wait_for(self, height: int, or_until: Callable[[], object] = lambda: False) -> bool:
        """Wait until the store has the block at this height. Return False if the server stops first.

        The wait also ends if ``or_until`` returns a true value. It is asked again after each ``wake_followers``.

        Raises:
            TransientError: While the store is unreachable, so that the client can switch to another server.
        """
        while not self._stopped:
            if self._outage is not None:
                raise self._outage
            if height <= self._head or or_until():
                return True
            await self._changed.wait()
        return False

    async def read_head(self) -> int:
        """Return the height of the store's newest block."""
        return await run_in_turn(lambda: self._blocks.height)

    async def get(self, height: int) -> bytes | None:
        """Return the encoded header and certificate at this height, or None. Errors of the store pass through."""
        read_task = await start_in_turn(lambda: self._read(height), lambda: self._encoded.get(height))
        if height not in self._encoded:
            self._encoded[height] = read_task
            read_task.add_done_callback(lambda done: self._evict(height, done))
        return await asyncio.shield(read_task)

    def _read(self, height: int) -> bytes | None:
        block = self._blocks.get(height)
        if block is not None and block.height != height:
            raise DataError(f"The store returned block {block.height} instead of block {height}; rebuild the store.")
        return None if block is None else encode_certified(block)

    def _evict(self, height: int, done: asyncio.Future[bytes | None]) -> None:
        """Remove a read that gave no block from the cache, and then the oldest reads above the limit."""
        if done.cancelled() or done.exception() is not None or done.result() is None:
            self._encoded.pop(height, None)
        while len(self._encoded) > CACHED_BLOCKS:
            self._encoded.pop(next(iter(self._encoded)))

    def wake_followers(self) -> None:
        """Let the calls in ``wait_for`` check again whether their wait has ended."""
        self._changed.set()
        self._changed = asyncio.Event()
