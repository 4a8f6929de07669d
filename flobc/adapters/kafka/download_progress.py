"""Tells a slow download from silence. The library reports an answer only when all of it has arrived."""

import fcntl
import selectors
import struct
import termios
import time
from contextlib import suppress

from flobc.adapters.kafka.connection import SocketSelector

_PROGRESS_BYTES = 16_000
_PROGRESS_S = 4.0
"""Records are on their way if this many bytes arrive within this time. An idle consumer receives about a tenth."""
_INT = struct.Struct("i")


class CountingSelector(SocketSelector):
    """Counts the bytes that wait in a socket when the library is about to read it.

    The count misses bytes that arrive during a read, which hardly happens on a slow link.
    """

    received_bytes = 0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Wait until a socket is ready, as every selector does."""
        ready = super().select(timeout)
        for key, events in ready:
            if events & selectors.EVENT_READ:
                with suppress(OSError):  # the library finds out by itself that the socket is closed
                    (waiting_bytes,) = _INT.unpack(fcntl.ioctl(key.fd, termios.FIONREAD, bytes(_INT.size)))
                    self.received_bytes += waiting_bytes
        return ready


class DownloadProgress:
    """Watches the connections of one consumer, which must be opened with ``selector``."""

    def __init__(self) -> None:
        self.selector = CountingSelector()
        self._since_s: float | None = None
        self._mark()

    @property
    def is_receiving(self) -> bool:
        """Whether a large answer was arriving at the last poll."""
        return self._since_s is not None

    @property
    def duration_s(self) -> float:
        """For how long bytes have been arriving without a complete answer."""
        return 0.0 if self._since_s is None else time.monotonic() - self._since_s

    def on_poll(self, begun_s: float, *, has_records: bool) -> None:
        """Decide after a poll whether a large answer is still arriving. ``begun_s`` is the poll's ``time.monotonic``.

        An answer is arriving if the poll gave no records, but enough bytes have come since the last mark. It has ended
        when a poll gives records, or when too few bytes have come for ``_PROGRESS_S``.
        """
        if not has_records and self.selector.received_bytes - self._mark_bytes >= _PROGRESS_BYTES:
            self._since_s = self._since_s or begun_s
            self._mark()
        elif has_records or time.monotonic() - self._mark_s > _PROGRESS_S:
            self._since_s = None
            self._mark()

    def _mark(self) -> None:
        self._mark_s = time.monotonic()
        self._mark_bytes = self.selector.received_bytes
