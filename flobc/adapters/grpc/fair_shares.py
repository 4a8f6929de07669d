"""Share a server's calls, memory and threads among its clients, so that none can take those of another (CHAIN-59).

Theory of operation: a fixed limit for each client would not do, because a thousand honest trainers can share one
certificate or one proxy. So a client may use all that is free, and loses it first when another one needs it. Clients
form a tree of three levels: certificate, host and connection. At each level, siblings count as equals. So more
connections gain a host nothing against other hosts, and more hosts gain a certificate nothing against other ones.

gRPC cannot take back a message that a client does not read, so a call that the server has ended can still hold one.
Only there does a client have a fixed limit (``UnreadCalls``).

All objects here belong to one server's event loop.
"""

import asyncio
import contextlib
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from flobc.errors import TransientError

MAX_CALLS = 4_096
"""Limit for simultaneous calls, including streams to followers."""
MAX_HELD_BYTES = 1 << 30
"""Limit for the answers and messages that single calls hold. This is four of the largest blocks or states."""
MAX_UNREAD_CALLS = 128
"""Limit for the ended calls that one certificate at one host leaves unread. This is the most that a connection has."""
RATE_WINDOW_S = 10.0
FLOOD_CALLS = 5_000
"""A client with this many calls in ``RATE_WINDOW_S`` is named. A server can answer only a few times as many."""
STORE_THREADS = 8
"""Number of threads that read from stores. If a store does not respond, it blocks only these threads."""


class Client(NamedTuple):
    """Where a call comes from. Without TLS, the ``certificate`` is an empty text."""

    certificate: str
    host: str
    port: str

    @property
    def origin(self) -> tuple[str, str]:
        """The certificate and the host, which a new connection does not change."""
        return self.certificate, self.host

    def __str__(self) -> str:
        return f"{self.certificate} at {self.host}" if self.certificate else f"at {self.host}"


_Group = tuple[str, ...]
"""A node in the tree of clients: a prefix of a ``Client``, which stands for all clients that begin with it."""
_ALL_CLIENTS: _Group = ()


class ShareExceeded(TransientError):
    """The server is full, and this call's client has the largest share."""

    def __init__(self) -> None:
        super().__init__("This server is full, and your client has the largest share; retry or use another one.", 1.0)


class FairLimit:
    """Limits the sum of what calls hold. At the limit, the client that holds the most loses its newest call.

    Args:
        capacity: The limit. The last call that is admitted may exceed it, so that large answers have a chance too.
        on_overload: Called with each client that has lost a call.
    """

    def __init__(self, capacity: int, on_overload: Callable[[Client], None]) -> None:
        self._capacity = capacity
        self._on_overload = on_overload

        self._loads: Counter[_Group] = Counter()  # what the calls of each group hold together
        self._subgroups: dict[_Group, dict[_Group, None]] = defaultdict(dict)  # the inner dicts are ordered sets
        self._amounts: dict[Client, dict[asyncio.Timeout, int]] = defaultdict(dict)  # by call, the oldest first

    @contextlib.asynccontextmanager
    async def hold(self, client: Client, amount: int) -> AsyncIterator[None]:
        """Context manager: charge ``amount`` to a client while the block runs.

        Raises:
            ShareExceeded: At once or at any later ``await``, if the limit is reached and this client holds the most.
        """
        while self._loads[_ALL_CLIENTS] >= self._capacity:
            self._make_room(client)

        try:
            async with asyncio.timeout(None) as scope:  # another call ends this one by giving it a deadline
                self._amounts[client][scope] = amount
                self._add_load(client, amount)
                try:
                    yield
                finally:
                    self._release(client, scope)
        except TimeoutError as error:
            if not scope.expired():
                raise
            raise ShareExceeded from error

    def _make_room(self, client: Client) -> None:
        """End the newest call of the client that holds the most, or raise ShareExceeded if that is this client."""
        largest = self._find_largest_client(caller=client)
        if largest == client:
            self._on_overload(client)
            raise ShareExceeded

        newest_call = next(reversed(self._amounts[largest]))
        self._release(largest, newest_call)
        newest_call.reschedule(0)  # a deadline in the past ends the call
        self._on_overload(largest)

    def _find_largest_client(self, caller: Client) -> Client:
        """Descend the tree of clients along the largest loads, and return the client at the end.

        The caller's own group counts as the largest unless a sibling leads it by more than 1. Otherwise two clients
        would take the last call from each other for ever.
        """
        group = _ALL_CLIENTS
        for depth in range(1, len(caller) + 1):
            own_group = caller[:depth]
            is_on_own_branch = group == own_group[:-1]
            group = max(self._subgroups[group], key=self._loads.__getitem__)

            if is_on_own_branch and self._loads[group] <= self._loads[own_group] + 1:
                if not self._loads[own_group]:  # a group without a load has no subgroups to compare
                    return caller
                group = own_group
        return Client(*group)

    def _release(self, client: Client, scope: asyncio.Timeout) -> None:
        self._add_load(client, -self._amounts[client].pop(scope, 0))
        if not self._amounts[client]:
            del self._amounts[client]

    def _add_load(self, client: Client, amount: int) -> None:
        """Add an amount, which may be negative, to all groups of a client. Remove the groups that have no load left."""
        self._loads[_ALL_CLIENTS] += amount

        for depth in range(len(client), 0, -1):
            group = client[:depth]
            siblings = self._subgroups[group[:-1]]
            self._loads[group] += amount
            siblings[group] = None

            if not self._loads[group]:
                del self._loads[group]
                del siblings[group]
                self._subgroups.pop(group, None)


class UnreadCalls:
    """Counts the ended calls whose last message waits for its client, by certificate and host.

    Args:
        capacity: With this many, a client gets no new call, because each one could leave another message behind.
        on_overload: Called with each client whose call is refused.
    """

    def __init__(self, capacity: int, on_overload: Callable[[Client], None]) -> None:
        self._capacity = capacity
        self._on_overload = on_overload
        self._counts: Counter[tuple[str, str]] = Counter()

    def require_room(self, client: Client) -> None:
        """Raise ShareExceeded if a client has too many."""
        if self._counts[client.origin] >= self._capacity:
            self._on_overload(client)
            raise ShareExceeded

    @contextlib.contextmanager
    def count(self, client: Client) -> Iterator[None]:
        """Context manager: count a call while the server waits to send its status."""
        self._counts[client.origin] += 1
        try:
            yield
        finally:
            self._counts[client.origin] -= 1
            if not self._counts[client.origin]:
                del self._counts[client.origin]


class CallRates:
    """Names each certificate at a host that makes ``flood_calls`` within ``RATE_WINDOW_S``.

    Short calls never add up to ``MAX_CALLS``. They fill gRPC's own queue before a server sees them, and gRPC then
    cancels new calls of any client. No public option changes that, so the server can only say who does it.
    """

    def __init__(self, flood_calls: int, on_overload: Callable[[Client], None]) -> None:
        self._flood_calls = flood_calls
        self._on_overload = on_overload
        self._counts: Counter[tuple[str, str]] = Counter()
        self._window_end_s = 0.0

    def note(self, client: Client, now_s: float) -> None:
        """Count a new call, and report its client if the client has reached the limit in this window."""
        if now_s >= self._window_end_s:
            self._counts.clear()
            self._window_end_s = now_s + RATE_WINDOW_S

        self._counts[client.origin] += 1
        if self._counts[client.origin] >= self._flood_calls:
            self._on_overload(client)


class FairQueue:
    """A semaphore with ``capacity`` places, whose waiting clients take turns."""

    def __init__(self, capacity: int) -> None:
        self._num_free = capacity
        # A tree of nested dicts. Its levels are certificate, host and port; its leaves are the waiting calls' futures.
        self._waiting: dict[Any, Any] = {}

    async def acquire(self, client: Client) -> None:
        """Wait for a place. The caller must ``release`` it, or ``start`` work in it."""
        if self._num_free:
            self._num_free -= 1
            return

        turn = asyncio.get_running_loop().create_future()
        path = (*client, turn)
        _add_path(self._waiting, path)

        try:
            await turn
        except asyncio.CancelledError:
            if turn.cancelled():
                _remove_path(self._waiting, path)
            else:  # the place was granted just before
                self.release()
            raise

    def release(self) -> None:
        """Pass a place to the client whose turn it is."""
        while self._waiting:
            turn = _pop_next(self._waiting)
            if not turn.cancelled():
                turn.set_result(None)
                return
        self._num_free += 1

    def start[V](self, work: Coroutine[Any, Any, V]) -> asyncio.Future[V]:
        """Start work in an acquired place, and release the place when it ends, even if its client has left by then."""

        def finish(task: asyncio.Future[V]) -> None:
            self.release()
            if not task.cancelled():
                task.exception()  # marks the error as retrieved; otherwise asyncio logs it if all clients have left

        future = asyncio.create_task(work)
        future.add_done_callback(finish)
        return future


def _add_path(tree: dict[Any, Any], path: tuple[Any, ...]) -> None:
    """Add a leaf to a tree of nested dicts, and the branches that lead to it."""
    for key in path:
        tree = tree.setdefault(key, {})


def _pop_next(tree: dict[Any, Any]) -> Any:
    """Remove and return the next leaf of a tree of nested dicts, in round-robin order at each level."""
    key = next(iter(tree))
    branch = tree.pop(key)
    if not branch:  # the key is a leaf
        return key

    leaf = _pop_next(branch)
    if branch:
        tree[key] = branch  # it now comes after its siblings
    return leaf


def _remove_path(tree: dict[Any, Any], path: tuple[Any, ...]) -> None:
    """Remove a leaf from a tree of nested dicts if it is there, and the branches that become empty."""
    if not path or path[0] not in tree:
        return

    key = path[0]
    _remove_path(tree[key], path[1:])
    if not tree[key]:
        del tree[key]


@dataclass(frozen=True)
class Shares:
    """What each client takes of one server.

    Attributes:
        calls: The running calls.
        memory: The bytes that they hold.
        unread: The ended calls that still hold a message.
        rates: The recent calls.
        threads: The threads that read its stores.
    """

    calls: FairLimit
    memory: FairLimit
    unread: UnreadCalls
    rates: CallRates
    threads: FairQueue = field(default_factory=lambda: FairQueue(STORE_THREADS))


_current: ContextVar[tuple[Shares, Client]] = ContextVar("flobc_grpc_client")


@contextlib.contextmanager
def serving(shares: Shares, client: Client) -> Iterator[None]:
    """Context manager: set the client that ``hold_memory``, ``start_in_turn`` and ``run_in_turn`` charge."""
    token = _current.set((shares, client))
    try:
        yield
    finally:
        _current.reset(token)


def get_client() -> Client:
    """Return the client of the current call."""
    return _current.get()[1]


def hold_memory(size_bytes: int) -> contextlib.AbstractAsyncContextManager[None]:
    """Context manager: charge an answer that is in memory for this call alone. It may raise ShareExceeded."""
    shares, client = _current.get()
    return shares.memory.hold(client, max(1, size_bytes))


async def start_in_turn[V](
    work: Callable[[], V], find_running: Callable[[], asyncio.Future[V] | None]
) -> asyncio.Future[V]:
    """Start blocking work on a thread when it is this client's turn, and return its future.

    The thread stays taken until the work ends, even if the client disconnects.

    Args:
        work: What to run.
        find_running: Returns the future of the same work if another call has started it; that future is then reused.
            So work that several clients need starts as soon as any of them has its turn.
    """
    shares, client = _current.get()
    if (future := find_running()) is not None:
        return future

    await shares.threads.acquire(client)
    if (future := find_running()) is not None:  # another call has started the work during the wait
        shares.threads.release()
        return future

    return shares.threads.start(asyncio.to_thread(work))


async def run_in_turn[V](work: Callable[[], V]) -> V:
    """Run blocking work on a thread when it is this client's turn, and return its result."""
    return await asyncio.shield(await start_in_turn(work, lambda: None))
