"""The log of a service: JSON lines, in a file of bounded size, with all that a task prints."""

import fcntl
import io
import json
import logging
import os
import stat
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout, suppress
from typing import Any, TextIO

from flobc.adapters.kafka import TASK_LOGGER
from flobc.errors import PACKAGES, UsageError
from flobc.ports.telemetry import get_current_trace, get_span_id, get_trace_id

EXTRA_FIELDS = ("chain", "height", "update", "linked_trace_ids")
MAX_LOG_BYTES = 16 * 1024 * 1024
"""If stderr is a file, as under ``flobc up``, the file keeps its newest half when it reaches this size."""
MAX_LINE_CHARACTERS = 10_000
"""Of a longer line that a library prints, the log keeps the end."""
_LINES_PER_CHECK = 1_000


class JsonFormatter(logging.Formatter):
    """Formats a log record as one line of JSON, with chain, height, update and trace if they are known."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the line."""
        line = {
            "time": time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created)) + f".{int(record.msecs):03d}Z",
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
        }

        line |= {name: getattr(record, name) for name in EXTRA_FIELDS if hasattr(record, name)}
        trace = getattr(record, "trace", "") or get_current_trace()
        if trace:
            line |= {"trace_id": get_trace_id(trace), "span_id": get_span_id(trace)}
        if record.exc_info:
            line["error"] = self.formatException(record.exc_info)
        return json.dumps(line)


class BoundedHandler(logging.StreamHandler[TextIO]):
    """Writes log lines to stderr. If that is a file, the handler limits its size."""

    def __init__(self) -> None:
        super().__init__()
        self._lines = 0

    def emit(self, record: logging.LogRecord) -> None:
        """Write a line."""
        super().emit(record)
        self._lines += 1
        if self._lines % _LINES_PER_CHECK == 0:
            with suppress(OSError, ValueError):  # stderr is closed, or is not a file
                cut_log(self.stream.fileno())


def cut_log(file: int) -> None:
    """Keep only the newest half of a log file above ``MAX_LOG_BYTES``. Do nothing if ``file`` is not open to append."""
    is_appended = fcntl.fcntl(file, fcntl.F_GETFL) & os.O_APPEND
    status = os.fstat(file)
    if not is_appended or not stat.S_ISREG(status.st_mode) or status.st_size < MAX_LOG_BYTES:
        return

    with open(f"/dev/fd/{file}", "rb") as log_file:
        log_file.seek(-MAX_LOG_BYTES // 2, os.SEEK_END)
        log_file.readline()  # the rest of a line
        newest_half = log_file.read()

    os.ftruncate(file, 0)
    os.write(file, newest_half)


class LoggedOutput(io.TextIOWrapper):
    """A stream in place of ``real`` that turns each line into a record of the log, at this level.

    Libraries and tasks print warnings and progress bars. Written to stderr as they are, these would be lines that a
    collector of JSON logs cannot read.
    """

    def __init__(self, real: TextIO, level: int = logging.INFO) -> None:
        super().__init__(_LoggedBytes(real, level), "utf-8", "backslashreplace", newline="", write_through=True)


_logging_output = threading.local()


class _LoggedBytes(io.RawIOBase):
    name = "<log>"

    def __init__(self, real: TextIO, level: int) -> None:
        self._real = real
        self._level = level
        self._lock = threading.Lock()
        self._unfinished = ""

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        """Log the lines that ``data`` completes. Of a line that a progress bar redraws, only the last form counts."""
        text = bytes(data).decode(errors="replace")
        # A task may add a handler that writes the log to this very stream. Each record would then cause another.
        if getattr(_logging_output, "is_active", False):
            return len(data)

        with self._lock:
            *lines, incomplete_line = (self._unfinished + text).split("\n")
            self._unfinished = _get_last_form(incomplete_line)[-MAX_LINE_CHARACTERS:]
            if incomplete_line.endswith("\r"):
                self._unfinished += "\r"

        _logging_output.is_active = True
        try:
            for line in map(_get_last_form, lines):
                if line.strip():
                    logging.getLogger("flobc.output").log(self._level, "%s", line[-MAX_LINE_CHARACTERS:])
        finally:
            _logging_output.is_active = False
        return len(data)

    def fileno(self) -> int:
        """Return the real stream's descriptor, for libraries that pass it to other programs."""
        return self._real.fileno()


def _get_last_form(line: str) -> str:
    """Return the text after a line's last carriage return: what a progress bar has drawn last."""
    return line.rstrip("\r").rpartition("\r")[2]


@contextmanager
def logging_output() -> Iterator[None]:
    """What Python code prints goes to the log. Call ``set_up_logging`` first."""
    output = LoggedOutput(sys.stdout)
    errors = LoggedOutput(sys.stderr, logging.WARNING)
    with redirect_stdout(output), redirect_stderr(errors):
        try:
            yield
        finally:
            for stream in (output, errors):
                stream.write("\n")  # completes a last line


def set_up_logging(level: str) -> None:
    """Write the log as JSON lines to stderr. Libraries log only warnings and errors.

    Kafka's client logs only failures of its own tasks. Otherwise it would log many times a second that a broker is
    missing, which the services report anyway.

    Raises:
        UsageError: If ``level`` is not the name of a log level.
    """
    logging.raiseExceptions = False  # the report of a failed write would go to stderr, and so into the log again
    logging.captureWarnings(True)
    handler = BoundedHandler()
    handler.setFormatter(JsonFormatter())
    logging.basicConfig(level=logging.WARNING, handlers=[handler], force=True)

    logging.getLogger("kafka").setLevel(logging.CRITICAL)
    logging.getLogger(TASK_LOGGER).setLevel(logging.ERROR)

    if level not in logging.getLevelNamesMapping():
        raise UsageError(f"FLOBC_LOG_LEVEL {level!r} is not a log level; choose DEBUG, INFO, WARNING or ERROR.")
    for package in PACKAGES:
        logging.getLogger(package).setLevel(level)
