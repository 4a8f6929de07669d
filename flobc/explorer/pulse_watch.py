"""Ask the chain's source for its pulse every second, so that no page has to wait for a source that does not answer."""

import threading
from collections.abc import Callable

from flobc.errors import FlobcError
from flobc.ports.pulse import Pulse

_INTERVAL_S = 1.0


class PulseWatch:
    """Keeps the newest answer of ``read_pulse``.

    Attributes:
        answer: The pulse, or why the source gives none, or None before the first answer.
    """

    def __init__(self, read_pulse: Callable[[], Pulse], on_answer: Callable[[], None]) -> None:
        self.answer: Pulse | str | None = None
        self._read_pulse = read_pulse
        self._on_answer = on_answer
        self._stopping = threading.Event()

    def start(self) -> None:
        """Begin to ask."""
        threading.Thread(target=self._run, name="flobc-pulse", daemon=True).start()

    def stop(self) -> None:
        """Ask no more."""
        self._stopping.set()

    def _run(self) -> None:
        while not self._stopping.is_set():
            try:
                self.answer = self._read_pulse()
            except (FlobcError, OSError) as error:
                self.answer = str(error)
            self._on_answer()
            self._stopping.wait(_INTERVAL_S)
