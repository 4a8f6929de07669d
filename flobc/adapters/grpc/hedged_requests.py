"""Ask several servers so that no single one can hold a client back (CHAIN-58).

Theory of operation: every answer is checked before it counts, so a server can only be wrong, silent or slow. A client
cannot tell a slow server from a slow link, except by trying another server. So it never waits for one server alone:

- ``ask`` is for an item that any server can prove, such as a model. It asks the server that answered last. If that
  takes longer than a moment, it asks the next one too, and the first valid answer wins (Dean and Barroso 2013). The
  time during which several servers work is a *trial*. In a long download, a trial ends after a few pieces, and only the
  fastest server continues. The next trial waits several times as long as this one took, so a slow link carries little
  twice.
- ``ask_all`` is for an answer that can be valid and yet outdated, such as the newest block. The caller chooses.
"""

import contextvars
import queue
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Any

from flobc.adapters.grpc.connections import FAILURES, Connections, Failures, ServerCalls
from flobc.adapters.grpc.streaming import PIECE_BYTES
from flobc.errors import TransientError

TRIAL_BYTES = 8 * PIECE_BYTES
"""A trial ends when its servers have sent this much together. With fewer pieces, chance would decide it."""
_SWITCH_FACTOR = 3
"""A server must be this much faster to take over a download, because it may have to begin at the first piece."""
_PATIENCE_FACTOR = 10
"""The next trial begins after this many times the length of the last one. With 4, a slow link carried 40 % more."""
_PATIENCE_DECAY = 0.9
"""Each request without a trial shortens the wait, so that one slow trial does not excuse a server for ever."""
_TRIAL_POLL_S = 0.05

type Attempt[T] = Callable[[ServerCalls], T]
"""Asks one server and checks its answer. It raises one of ``FAILURES`` if there is no valid one."""
CountBytes = Callable[[str], int]
"""Returns how many bytes of a resumable download the server at an address has sent."""


def ask[T](
    servers: Connections, kind: str, name: str, attempt: Attempt[T], count_bytes: CountBytes = lambda _: 0
) -> T | None:
    """Return the first valid answer of any server.

    Args:
        servers: The servers to ask.
        kind: The kind of item, such as ``model``. Requests of one kind take about equally long.
        name: Identifies the item in messages. It may be empty.
        attempt: Asks one server. It runs on other threads, for several servers at once.
        count_bytes: The progress of a resumable download. An interrupted download is retried while it makes progress.

    Returns:
        The answer, or None if no server gives a valid one and at least one says that it does not have the item.

    Raises:
        DataError: If all answers were wrong. If one broke a rule of the chain, this is a VerificationError.
        TransientError: If no server answered in time, or the client was closed.
    """
    failures = Failures(f"{kind} {name}".rstrip())
    retry = servers.start_retry()

    def count_received_bytes() -> int:
        return sum(map(count_bytes, servers.addresses))

    while not servers.closed:
        bytes_before = count_received_bytes()
        answers = _HedgedRequest(servers, kind, attempt, count_bytes, failures).run()
        if answers:
            return answers[0]

        was_interrupted = failures.any_unreachable and count_received_bytes() > bytes_before
        if was_interrupted:
            retry.reset()
        elif failures.any_not_found:
            return None

        if not failures.any_unreachable or not retry.pause():
            raise failures.build_error()

    raise _build_closed_error(failures)


def ask_all[T](servers: Connections, what: str, attempt: Attempt[T]) -> dict[str, T]:
    """Ask all servers at once, and return their valid answers by address.

    After the first answer, the other servers have ``Timeouts.lag_s`` to answer. A server that was late the last time
    has only ``Timeouts.hedge_s``. Slow, wrong and unreachable servers are reported, because they may have newer data.

    Args:
        servers: The servers to ask.
        what: The requested item, for messages.
        attempt: Asks one server. It runs on other threads, for all servers at once.

    Returns:
        The answers in the order of the servers. There are none if the servers say that they do not have the item.

    Raises:
        DataError: If all answers were wrong. If one broke a rule of the chain, this is a VerificationError.
        TransientError: If no server answered in time, or the client was closed.
    """
    failures = Failures(what)
    retry = servers.start_retry()
    while not servers.closed:
        answers = _collect_answers(servers, attempt, failures)
        if answers or failures.any_not_found:
            for address in servers.addresses:
                fault, details = failures.explain(address)
                if address not in answers and fault != "missing":
                    servers.report(address, fault, details)
            return answers

        if not failures.any_unreachable or not retry.pause():
            raise failures.build_error()

    raise _build_closed_error(failures)


def _collect_answers[T](servers: Connections, attempt: Attempt[T], failures: Failures) -> dict[str, T]:
    """Ask each server once, and return the answers that arrive in time."""

    def attempt_and_clear_lateness(calls: ServerCalls) -> T:
        answer = attempt(calls)
        servers.late.discard(calls.address)
        return answer

    attempts = _Attempts(servers, attempt_and_clear_lateness, failures)
    stubs = servers.list_servers()
    for address, stub in stubs:
        attempts.start(address, stub)

    try:
        # The grace period begins when the first server answers, or says that it lacks the item.
        while attempts.running:
            attempts.wait(timeout_s=None)
            if attempts.answers or failures.any_not_found:
                break
        grace_start_s = time.monotonic()

        while attempts.running:
            deadline_s = grace_start_s + _choose_grace_s(servers, attempts)
            if attempts.wait(deadline_s - time.monotonic()) is None:
                servers.late.update(attempts.running)
                break
    finally:
        attempts.cancel_all()

    return {address: attempts.answers[address] for address, _ in stubs if address in attempts.answers}


def _choose_grace_s[T](servers: Connections, attempts: _Attempts[T]) -> float:
    """Return how long the servers that have not replied yet may take after the first reply."""
    were_all_late = attempts.running.keys() <= servers.late
    if were_all_late:
        return servers.timeouts.hedge_s

    # A server can say at once that it lacks an item, so such a reply leaves the other servers more time.
    return servers.timeouts.lag_s if attempts.answers else servers.timeouts.call_s


def _build_closed_error(failures: Failures) -> TransientError:
    return TransientError(f"The client was closed before it got {failures.what}; open another one.", delay_s=1.0)


class _Attempts[T]:
    """The attempts of one request, each on its own thread. Only the requesting thread calls the methods.

    Attributes:
        running: The calls of each attempt that has not ended, by address.
        answers: The valid answers by address.
    """

    def __init__(self, servers: Connections, attempt: Attempt[T], failures: Failures) -> None:
        self._servers = servers
        self._attempt = attempt
        self._failures = failures

        self.running: dict[str, ServerCalls] = {}
        self.answers: dict[str, T] = {}
        # The thread of each attempt puts its calls here when it ends, with its answer or its error.
        self._ended: queue.SimpleQueue[tuple[ServerCalls, Any, Exception | None]] = queue.SimpleQueue()

    def start(self, address: str, stub: Any) -> None:
        """Ask a server. The attempt belongs to the current trace."""
        calls = ServerCalls(address, stub)
        self.running[address] = calls
        context = contextvars.copy_context()
        threading.Thread(target=context.run, args=(self._run, calls), name="flobc-request", daemon=True).start()

    def wait(self, timeout_s: float | None) -> ServerCalls | None:
        """Wait until an attempt ends, record its answer or failure, and return its calls; None at the timeout.

        Raises:
            TransientError: If an attempt has failed, and the client is closed.
        """
        if timeout_s is not None:
            timeout_s = max(0, timeout_s)
        try:
            calls, answer, error = self._ended.get(timeout=timeout_s)
        except queue.Empty:
            return None

        del self.running[calls.address]
        if error is None:
            self.answers[calls.address] = answer
        elif self._servers.closed:
            raise _build_closed_error(self._failures) from error
        elif not isinstance(error, FAILURES):  # not the server's fault
            raise error
        elif not calls.has_caused(error):  # a cancelled attempt has not failed
            self._record_failure(calls.address, error)
        return calls

    def _record_failure(self, address: str, error: Exception) -> None:
        self._failures.record(address, error)
        fault, _ = self._failures.explain(address)
        if fault == "unreachable":
            self._servers.reconnect(address)

    def cancel_all(self) -> None:
        """End the streams of all running attempts."""
        for calls in self.running.values():
            calls.cancel()

    def _run(self, calls: ServerCalls) -> None:
        try:
            self._ended.put((calls, self._attempt(calls), None))
        except Exception as error:  # ``wait`` raises those that are no failure of the server
            self._ended.put((calls, None, error))


class _HedgedRequest[T]:
    """One pass over the servers. It ends with the first valid answer, or when each server has failed once."""

    def __init__(
        self, servers: Connections, kind: str, attempt: Attempt[T], count_bytes: CountBytes, failures: Failures
    ) -> None:
        self._servers = servers
        self._kind = kind
        self._count_bytes = count_bytes
        self._failures = failures
        self._attempts = _Attempts(servers, attempt, failures)

        self._stubs = {address: stub for address, stub in servers.list_servers() if not failures.is_wrong(address)}
        self._waiting = deque(self._stubs)
        self._not_failed = set(self._stubs)
        self._patience_s = _PATIENCE_DECAY * servers.patience_s.get(kind, 0)

        self._changed_s = 0.0  # when a server was last added, or a trial ended
        self._bytes_before: dict[str, int] = {}  # what each running server had sent when the last one was added

    def run(self) -> list[T]:
        """Return the first valid answer in a list, which is empty if there is none."""
        attempts = self._attempts
        try:
            while self._not_failed and not attempts.answers:
                self._step()
        finally:
            attempts.cancel_all()

        if not attempts.answers:
            return []

        if attempts.running:  # the answer came during a trial
            self._end_trial()
        self._servers.patience_s[self._kind] = self._patience_s

        winner, answer = next(iter(attempts.answers.items()))
        self._prefer(winner)
        return [answer]

    def _step(self) -> None:
        """Ask another server if that is due, and then wait until an attempt ends or the next decision is due."""
        attempts = self._attempts
        if self._waiting and (not attempts.running or time.monotonic() >= self._next_server_due_s):
            self._add_server()

        if len(attempts.running) > 1:
            timeout_s = _TRIAL_POLL_S
        elif self._waiting:
            timeout_s = self._next_server_due_s - time.monotonic()
        else:
            timeout_s = None

        ended = attempts.wait(timeout_s)
        if ended is None:
            self._end_trial_if_decided()
        elif not attempts.answers:
            self._handle_unanswered(ended)

    @property
    def _next_server_due_s(self) -> float:
        """The monotonic time at which to ask one more server, unless an answer comes first."""
        return self._changed_s + max(self._servers.timeouts.hedge_s, self._patience_s)

    def _add_server(self) -> None:
        address = self._waiting.popleft()
        self._bytes_before = {each: self._count_bytes(each) for each in (*self._attempts.running, address)}
        self._changed_s = time.monotonic()
        self._attempts.start(address, self._stubs[address])

    def _handle_unanswered(self, ended: ServerCalls) -> None:
        """Handle an attempt that has ended without a valid answer. If it has failed, ask the next server at once.

        A server whose answer was wrong is reported. Any other server is queued again, because it may answer later.
        """
        is_wrong = self._failures.is_wrong(ended.address)
        if is_wrong:
            self._servers.report(ended.address, *self._failures.explain(ended.address))
        else:
            self._waiting.append(ended.address)

        has_failed = is_wrong or not ended.is_cancelled
        if has_failed:
            self._not_failed.discard(ended.address)
            if self._waiting and self._waiting[0] in self._not_failed:
                self._add_server()

    def _end_trial_if_decided(self) -> None:
        """End the trial once ``TRIAL_BYTES`` have arrived, and cancel the downloads of all servers but the fastest."""
        running = {address: calls for address, calls in self._attempts.running.items() if not calls.is_cancelled}
        trial_bytes = {address: self._count_bytes(address) - self._bytes_before[address] for address in running}
        if len(running) < 2 or sum(trial_bytes.values()) < TRIAL_BYTES:
            return

        # The server that has sent the most so far keeps the download, unless another one is much faster.
        furthest = max(running, key=self._count_bytes)
        trial_bytes[furthest] *= _SWITCH_FACTOR
        fastest = max(trial_bytes, key=trial_bytes.__getitem__)

        for address, calls in running.items():
            if address != fastest:
                calls.cancel()
        self._end_trial()

    def _end_trial(self) -> None:
        now_s = time.monotonic()
        # Without the limit, a liar could stretch a trial while the others are down, and then delay each answer as long.
        self._patience_s = min(_PATIENCE_FACTOR * (now_s - self._changed_s), self._servers.timeouts.call_s)
        self._changed_s = now_s

    def _prefer(self, winner: str) -> None:
        """Ask the winner first from now on, and report the servers that were asked before it."""
        addresses = list(self._stubs)
        for address in addresses[: addresses.index(winner)]:
            if not self._failures.is_wrong(address):  # a wrong answer was reported at once
                self._servers.report(address, *self._failures.explain(address))
        self._servers.prefer(winner)
