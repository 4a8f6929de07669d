"""Recompute models in a second process, while this one applies the log.

**Theory of operation.** Python runs the code of only one thread at a time, so a second thread would save no time. The
second process is a copy of this one, made with ``fork``. It gets each block after the block was verified, and returns
whether the model could be recomputed. The results come in the order of the blocks.

Neither process should wait for the other. So blocks are sent in batches, and the second process always has some batches
in advance. The others wait in this process, because a full connection would stop it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from multiprocessing.connection import Connection

from flobc.chain.model_replay import ModelReplay
from flobc.errors import DataError, FlobcError
from flobc.learning.pytorch.device import can_fork
from flobc.learning.task import Vector
from flobc.node.forking import ForkedProcess, fork_with_connection
from flobc.numerics.thread_pool import available_cores
from flobc.protocol.blocks import Block, Body

MAX_WAITING = 4096
"""So many updates may wait for the second process. This limits the memory that their blocks take."""
BATCH = 8
"""So many blocks are sent at a time. Sending each block alone would take twice as long."""
MAX_SENT = 4
"""So many batches may be with the second process."""
MIN_BLOCKS = 32
"""A shorter chain is verified in one process, because starting a second one would take longer."""


def count_helpers(blocks: int) -> int:
    """Return how many more processes can save time if so many blocks are verified. Each needs a core of its own."""
    return available_cores() - 1 if can_fork() and blocks >= MIN_BLOCKS else 0


@dataclass(frozen=True)
class Outcome:
    """The result for one block: None, or a text that names the missing data. ``lacks_base``: see ``ModelReplay``."""

    missing: str | None
    lacks_base: bool


class ReplayQueue:
    """Recomputes the models of consecutive blocks with ``replay``, in a second process if ``apart`` is set."""

    def __init__(self, replay: ModelReplay, *, apart: bool) -> None:
        self._replay = replay
        self._waiting: deque[Block] = deque()
        self._updates = 0  # in the waiting blocks
        self._unsent: list[Block] = []
        self._sent = 0
        self._outcomes: deque[Outcome | FlobcError] = deque()
        self._process: ForkedProcess | None = None
        self._connection: Connection | None = None
        if apart:
            self._process, self._connection = fork_with_connection(lambda connection: _serve(replay, connection))

    def add(self, block: Block) -> None:
        """Add the next block. The caller must have checked its certificate and its body."""
        self._waiting.append(block)
        self._updates += len(block.body.decisions)
        if self._connection is not None:
            needed = Body(block.body.decisions, block.body.headers, (), ())
            self._unsent.append(replace(block, certificate=(), body=needed))

    def take(self, *, wait: bool) -> Iterator[tuple[Block, Outcome]]:
        """Yield the results that are ready. With ``wait``, yield the results of all blocks.

        **Raises** VerificationError like ``ModelReplay.advance``, and DataError if the second process has ended.
        """
        while self._waiting and (self._outcomes or self._find_outcomes(wait)):
            outcome = self._outcomes.popleft()
            if isinstance(outcome, FlobcError):
                self._waiting.clear()
                raise outcome
            block = self._waiting.popleft()
            self._updates -= len(block.body.decisions)
            yield block, outcome

    def _find_outcomes(self, wait: bool) -> bool:
        """Get the next results, and return whether there are any. This also sends blocks."""
        connection = self._connection
        if connection is None:
            self._outcomes.append(_advance(self._replay, self._waiting[0]))
            return True
        wait = wait or self._updates > MAX_WAITING
        if not wait and len(self._unsent) % BATCH:
            return False  # asking the system after every block would take much time
        while self._unsent and self._sent < MAX_SENT:
            with _end_named():
                connection.send(self._unsent[:BATCH])
            del self._unsent[:BATCH]
            self._sent += 1
        if not wait and not connection.poll():
            return False
        with _end_named():
            self._outcomes += connection.recv()
        self._sent -= 1
        return True

    def get_vectors(self) -> dict[bytes, Vector]:
        """Return the newest block's model and moments by digest, as far as they are known. **Shapes**: each is (D,)."""
        if self._connection is None:
            return self._replay.vectors
        with _end_named():
            self._connection.send(None)
            vectors: dict[bytes, Vector] = self._connection.recv()
        return vectors

    def close(self) -> None:
        """End the second process at once. It also ends by itself after this process."""
        if self._connection is not None and self._process is not None:
            self._connection.close()
            self._process.kill()
            self._process.wait()


@contextmanager
def _end_named() -> Iterator[None]:
    """Context manager: if the second process has ended, raise a DataError that says so."""
    try:
        yield
    except (EOFError, OSError) as error:
        raise DataError(
            "The process that recomputes models has ended; free some memory, and verify the chain again."
        ) from error


def _advance(replay: ModelReplay, block: Block) -> Outcome | FlobcError:
    try:
        return Outcome(replay.advance(block), replay.lacks_base)
    except FlobcError as error:
        return error


def _serve(replay: ModelReplay, connection: Connection) -> None:
    """Answer the first process until it closes the connection or ends."""
    while True:
        blocks = connection.recv()
        connection.send(replay.vectors if blocks is None else [_advance(replay, block) for block in blocks])
