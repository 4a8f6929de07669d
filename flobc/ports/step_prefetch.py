"""Fetch the step of a round while its seals are still on their way (CHAIN-65)."""

import contextvars
import threading
from collections.abc import Callable
from contextlib import suppress

from flobc.errors import FlobcError
from flobc.ports.ledger_client import ModelSource


class StepPrefetch:
    """The download of a step that no block names yet. It starts at once, on its own thread. Any thread may read it.

    Args:
        source: The nodes that have the step.
        height: The height of the block that is expected to name the step.
        digest: The step's digest.
        size_bytes: The size of the chain's steps.
        on_progress: Called with this object at the start, after each piece and at the end. It must not block.

    Attributes:
        pieces: The first pieces, as far as they have arrived. They are not checked, and are dropped at the end.
        were_pieces_right: Whether those pieces belonged to the step. This is known only at the end.
    """

    def __init__(
        self,
        source: ModelSource,
        height: int,
        digest: bytes,
        size_bytes: int,
        on_progress: Callable[[StepPrefetch], None] = lambda _: None,
    ) -> None:
        self.height = height
        self.digest = digest
        self.size_bytes = size_bytes
        self.pieces: list[memoryview] = []
        self.were_pieces_right = False
        self._source = source
        self._on_progress = on_progress

        self._step: bytes | None = None
        self._adding = threading.Lock()
        self._done = threading.Event()

        context = contextvars.copy_context()  # so that the download belongs to the current trace
        threading.Thread(target=context.run, args=(self._fetch,), name="flobc-prefetch", daemon=True).start()

    @property
    def is_done(self) -> bool:
        """Whether the download has ended, with or without the step."""
        return self._done.is_set()

    def wait(self) -> bytes | None:
        """Return the checked step when the download has ended, or None if it has failed."""
        self._done.wait()
        return self._step

    def _fetch(self) -> None:
        """Download the step, and mark the download as done even if it fails."""
        try:
            self._on_progress(self)
            with suppress(FlobcError):  # a node that needs the step asks again, and reports what fails then
                self._step = self._source.get_step(self.digest, self.size_bytes, self._add_piece)
        finally:
            with self._adding:
                self.were_pieces_right = self._step is not None and _begins_with(self._step, self.pieces)
                self._done.set()
                self.pieces = []
            self._on_progress(self)

    def _add_piece(self, index: int, piece: memoryview) -> None:
        """Append a piece if it is the next one. Several servers may send the same piece, and the first one counts."""
        with self._adding:
            if index != len(self.pieces) or self.is_done:
                return
            self.pieces.append(piece)
        self._on_progress(self)


def fetch_step(source: ModelSource, digest: bytes, size_bytes: int, prefetch: StepPrefetch | None) -> bytes | None:
    """Return a step like ``ModelSource.get_step``. If ``prefetch`` is its download and succeeds, that one is used."""
    step = prefetch.wait() if prefetch is not None and prefetch.digest == digest else None
    return step or source.get_step(digest, size_bytes)


def _begins_with(step: bytes, pieces: list[memoryview]) -> bool:
    """Return whether the concatenated pieces are a prefix of the step, without copying them."""
    start = 0
    for piece in pieces:
        if not step.startswith(piece, start):
            return False
        start += len(piece)
    return True
