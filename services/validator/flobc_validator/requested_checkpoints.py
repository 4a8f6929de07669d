"""Limits the checkpoints that a validator stores because a client asks for a vector of the newest block."""

import threading
import time
from collections import deque
from collections.abc import Callable

from flobc.node.retention import CHECKPOINT_ROUNDS

MAX_REQUESTED = 4
"""Checkpoints in ``CHECKPOINT_ROUNDS`` blocks. A ledger needs one, which leaves some for exports and restarts."""
WAIT_S = 60.0
"""After this time, one more is allowed. No further block may come until a validator has fetched the vectors."""


class RequestedCheckpoints:
    """Decides whether a request may cause a checkpoint. Otherwise any client could cause one at each block.

    Thread-safe.

    Args:
        clock: Returns monotonic seconds.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._heights = deque[int](maxlen=MAX_REQUESTED)
        self._last_s = 0.0

    def admit(self, height: int) -> bool:
        """Return whether the checkpoint of this block may be stored now, and count it if so."""
        with self._lock:
            if height in self._heights:
                return True

            num_recent = sum(height - earlier < CHECKPOINT_ROUNDS for earlier in self._heights)
            if num_recent == MAX_REQUESTED and self._clock() - self._last_s < WAIT_S:
                return False

            self._heights.append(height)
            self._last_s = self._clock()
            return True
