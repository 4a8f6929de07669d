"""Follow all ledgers at once, and take each block from the first one that proves it (CHAIN-58).

Theory of operation: a thread for each ledger reads its stream of headers. The first thread with a valid next block
hands it to the reader, and the others skip that height. So a ledger that is stale, late or silent delays nothing, and
there is no choice of a ledger that an idle chain could upset. The threads wait while the reader is busy.
"""

import threading
import time
from collections.abc import Callable, Iterator

import grpc

from flobc.adapters.grpc.connections import FAILURES, Connections, Failures, ServerCalls
from flobc.ports.ledger_client import FollowedBlock

_POLL_S = 0.1
"""How often a waiting reader checks for failed and lagging ledgers."""
_FIRST_PAUSE_S = 0.1
_LONGEST_PAUSE_S = 1.0


class MergedStreams:
    """One reader's streams of blocks from all ledgers.

    Args:
        servers: The ledgers.
        height: The first block to yield.
        open_stream: Yields one ledger's consecutive blocks from a height on.
        check: Raises one of ``FAILURES`` unless a block from this ledger is certified.
        read_height: Returns the height of a ledger's newest block, after checking its certificate.
    """

    def __init__(
        self,
        servers: Connections,
        height: int,
        *,
        open_stream: Callable[[ServerCalls, int], Iterator[FollowedBlock]],
        check: Callable[[ServerCalls, FollowedBlock], None],
        read_height: Callable[[ServerCalls], int],
    ) -> None:
        self._servers = servers
        self._open_stream = open_stream
        self._check = check
        self._read_height = read_height
        self._ended = threading.Event()

        # The condition guards all that follows.
        self._changed = threading.Condition()
        self._next_height = height
        self._next_block: FollowedBlock | None = None
        self._calls: dict[str, ServerCalls] = {}
        self._heights = dict.fromkeys(servers.addresses, height - 1)  # of each ledger's newest block in its stream
        self._bug: Exception | None = None  # an unexpected error on a ledger's thread

        self._failures = Failures(f"blocks from {height} on")
        self._failing_since_s: dict[str, float] = {}
        self._due_height = height - 1  # all ledgers should have sent this block by ``_due_s``
        self._due_s = 0.0

        self._proven_height = 0  # the newest certified block of a ledger that has deleted the next block
        self._waited_s = 0.0  # how long the reader has waited for blocks that are proven to exist

    def __iter__(self) -> Iterator[FollowedBlock]:
        """Yield each block once, in order, until the client is closed.

        Raises:
            TransientError: If all ledgers have been unreachable for ``Timeouts.retry_s``.
            DataError: If all have failed for so long and an answer was wrong, or if the next block was deleted.
        """
        for address in self._heights:
            threading.Thread(target=self._follow, args=(address,), name="flobc-stream", daemon=True).start()

        try:
            while (block := self._take()) is not None:
                yield block
        finally:
            with self._changed:
                self._ended.set()
                self._changed.notify_all()
                for calls in self._calls.values():
                    calls.cancel()

    def _take(self) -> FollowedBlock | None:
        """Wait for the next block and return it. Return None if the client is closed."""
        with self._changed:
            while self._next_block is None:
                start_s = time.monotonic()
                self._changed.wait(_POLL_S)
                if self._servers.closed:
                    return None

                if self._next_height <= self._proven_height:
                    self._waited_s += time.monotonic() - start_s
                else:
                    self._waited_s = 0.0

                self._require_source()
                self._report_lagging()

            block = self._next_block
            self._next_block = None
            self._changed.notify_all()
            return block

    def _require_source(self) -> None:
        """Raise an error if no ledger can be expected to send the next block.

        That is so if all ledgers have failed for ``Timeouts.retry_s``. It is also so if one ledger has deleted blocks,
        and the reader has waited ``Timeouts.lag_s`` for the other ledgers to send them.
        """
        if self._bug is not None:
            raise self._bug

        timeouts = self._servers.timeouts
        failing_since_s = self._failing_since_s
        all_fail = len(failing_since_s) == len(self._heights)
        have_failed_long = all_fail and time.monotonic() >= max(failing_since_s.values()) + timeouts.retry_s
        has_waited_long = self._waited_s > timeouts.lag_s

        if self._next_block is None and (have_failed_long or has_waited_long):
            raise self._failures.build_error()

    def _report_lagging(self) -> None:
        """Report each ledger that lacks a block which another one sent at least ``Timeouts.lag_s`` ago."""
        now_s = time.monotonic()
        if now_s < self._due_s:
            return

        for address, height in self._heights.items():
            if height < self._due_height:
                self._servers.report(address, "behind", f"It has not sent block {self._due_height}.")

        self._due_height = self._next_height - 1
        self._due_s = now_s + self._servers.timeouts.lag_s

    def _follow(self, address: str) -> None:
        """Read one ledger's streams, one after the other, until the reader or the client ends."""
        pause_s = 0.0
        while not self._ended.wait(pause_s) and not self._servers.closed:
            calls = ServerCalls(address, self._servers.get_stub(address))
            with self._changed:
                if self._ended.is_set():
                    return
                self._calls[address] = calls
                # A ledger that was behind sends the newest block too, which shows that it has caught up.
                height = max(self._heights[address] + 1, self._next_height - 1)

            try:
                has_failed = self._read(calls, height)
            except Exception as error:  # the reader raises it, because it would otherwise wait for ever
                self._bug = error
                return

            # Without a block, either the chain is idle or this replica is stale. A new connection may reach another.
            has_sent_block = self._heights[address] >= height
            if not has_sent_block and not self._ended.is_set():
                self._servers.reconnect(address)

            backoff_s = min(max(2 * pause_s, _FIRST_PAUSE_S), _LONGEST_PAUSE_S)
            pause_s = backoff_s if has_failed else 0

    def _read(self, calls: ServerCalls, height: int) -> bool:
        """Read one stream to its end, and return whether it failed. An idle stream ends at its deadline."""
        start_s = time.monotonic()
        try:
            for block in self._open_stream(calls, height):
                self._offer(calls, block)
        except FAILURES as error:
            code = error.code() if isinstance(error, grpc.RpcError) else None

            # A server can also send this status itself. If it does so at once, the stream has failed and was not idle.
            was_idle = code is grpc.StatusCode.DEADLINE_EXCEEDED and time.monotonic() > start_s + _FIRST_PAUSE_S
            if was_idle:
                with self._changed:
                    self._failing_since_s.pop(calls.address, None)
                return False

            self._record_failure(calls, error, start_s)
            if code is grpc.StatusCode.DATA_LOSS:  # the ledger no longer has the requested block
                self._learn_height(calls)
        else:
            self._record_failure(calls, None, start_s)
        return True

    def _offer(self, calls: ServerCalls, block: FollowedBlock) -> None:
        """Hand a block to the reader, unless another ledger was faster."""
        if block.height >= self._next_height:
            self._check(calls, block)

        with self._changed:
            self._heights[calls.address] = block.height
            self._failing_since_s.pop(calls.address, None)

            # Wait until the reader has taken the previous block, or this block is no longer needed.
            self._changed.wait_for(
                lambda: self._next_block is None or block.height < self._next_height or self._ended.is_set()
            )
            if block.height == self._next_height:
                self._next_block = block
                self._next_height += 1
                self._changed.notify_all()

    def _record_failure(self, calls: ServerCalls, error: Exception | None, start_s: float) -> None:
        """Record why a stream that began at ``start_s`` has ended. Without an ``error``, the ledger has ended it."""
        address = calls.address
        with self._changed:
            if self._ended.is_set():
                return
            if error is None:
                self._failures.record_end(address)
            else:
                self._failures.record(address, error)

            # A stream that stayed open for long has ended any earlier outage, even if the chain had no block for it.
            now_s = time.monotonic()
            was_open_long = now_s > start_s + self._servers.timeouts.call_s
            if address not in self._failing_since_s or was_open_long:
                self._failing_since_s[address] = now_s

            # The other ledgers may be stale, so this report can be the only sign of why no block comes.
            has_failed_long = now_s >= self._failing_since_s[address] + self._servers.timeouts.retry_s
            if has_failed_long or self._failures.is_wrong(address):
                self._servers.report(address, *self._failures.explain(address))

    def _learn_height(self, calls: ServerCalls) -> None:
        """Record the height of a ledger that lacks the next block, so that no other can pretend the chain is idle."""
        try:
            height = self._read_height(calls)
        except FAILURES:  # its stream's failure is recorded already
            return
        with self._changed:
            self._proven_height = max(self._proven_height, height)
