"""The main function of every service: help, settings, logging, signals and exit codes."""

from __future__ import annotations

import fcntl
import io
import json
import logging
import os
import queue
import signal
import stat
import sys
import threading
import time
from argparse import ArgumentParser, RawDescriptionHelpFormatter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, redirect_stderr, redirect_stdout, suppress
from functools import partial
from pathlib import Path
from typing import Any, TextIO, TypeVar

from pydantic.fields import FieldInfo

from flobc.adapters.kafka import TASK_LOGGER
from flobc.errors import PACKAGES, FlobcError, LogLostError, UsageError, describe_origin, find_own_code
from flobc.extras import explaining_missing_extras
from flobc.host.process_memory import RELEASE_S, keep_freed_memory, release_freed_memory
from flobc.ports.telemetry import get_current_trace, get_span_id, get_trace_id
from flobc.report.machine_info import describe_machine
from flobc.runtime.credentials import ACCESS_FIELDS
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.run_file import record_start, record_stop
from flobc.runtime.settings import FILE_OPTION, FILE_VARIABLE, ProgramSettings, ServiceSettings, load_settings
from flobc.user_code.plugins import allow_rules
from flobc.version import __version__

S = TypeVar("S", bound=ProgramSettings)

EXIT_USAGE = 2
EXIT_STOPPED = 4
DRAIN_S = 10.0
"""How long a service may take to stop after a signal. Then the process is killed, which is as safe as a crash."""
EXTRA_FIELDS = ("chain", "height", "update", "linked_trace_ids")

logger = logging.getLogger("flobc")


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


def run_service(
    program: str,
    description: str,
    kind: type[S],
    run: Callable[[S, EventLoop], None],
    prepare_worker: Callable[[], None] = lambda: None,
    arguments: Sequence[str] | None = None,
    workers: int | None = None,
) -> int:
    """Run a service until SIGTERM or SIGINT. Return the exit code: 0 after a signal, 2 for wrong settings.

    ``workers``: number of worker threads (default: one per core).
    """
    parser = ArgumentParser(
        program, description=describe_settings(description, kind), formatter_class=RawDescriptionHelpFormatter
    )
    default = os.environ.get(FILE_VARIABLE) or None
    parser.add_argument(FILE_OPTION, type=Path, default=default, metavar="PATH", help="a file with settings")
    file = parser.parse_args(arguments).settings
    try:
        settings = load_settings(kind, file)
        set_up_logging(settings.log_level)
        allow_rules(settings.allow_rules.split(","))
        keep_freed_memory()
        loop = EventLoop(prepare_worker, workers)
        pause_ms = round(1000 * RELEASE_S)
        loop.scheduler.call_later(pause_ms, lambda: loop.repeat(release_freed_memory, pause_ms))
        _stop_on_signals(loop, settings)
        threading.excepthook = partial(_end_after_thread, loop)
        logger.info("%s starts on %s", program, describe_machine())
        loop.metrics.set("flobc_build_info", 1, version=__version__, role=program.removeprefix("flobc-"))
        if settings.metrics:
            _serve_metrics(loop, settings)
        has_ended = threading.Event()
        threading.Thread(target=_limit_drain, args=(program, loop, has_ended), name="flobc-drain", daemon=True).start()
        try:
            with logging_output(), explaining_missing_extras():
                run(settings, loop)
            loop.raise_failure()  # of a thread that died while the service waited for its servers
        finally:
            has_ended.set()
            loop.metrics.close()
    except LogLostError as error:
        _start_again(program, error)
        return 0
    except FlobcError as error:
        print(f"{program}: {error}", file=sys.stderr, flush=True)
        return _get_exit_code(error)
    except Exception as error:
        if find_own_code(error) is None:  # a bug in flobc: show the traceback
            raise
        print(f"{program}: The task's own code failed ({describe_origin(error)}).", file=sys.stderr, flush=True)
        return EXIT_USAGE
    logger.info("%s ends", program)
    return 0


def _get_exit_code(error: FlobcError) -> int:
    return EXIT_USAGE if isinstance(error, UsageError) else EXIT_STOPPED


def _serve_metrics(loop: EventLoop, settings: ProgramSettings) -> None:
    address = loop.metrics.serve(settings.metrics)
    if isinstance(settings, ServiceSettings):
        loop.metrics.set("flobc_restarts", record_start(settings.data, address))
    logger.info("serving metrics on %s", address)


_signalled = threading.Event()


def _stop_on_signals(loop: EventLoop, settings: ProgramSettings) -> None:
    """Let SIGTERM and SIGINT stop the loop.

    A handler interrupts the main thread anywhere, also in the handler of an earlier signal. If it set an event whose
    lock that thread holds, the service would hang. Only a ``SimpleQueue`` is made for this.
    """
    signals: queue.SimpleQueue[int] = queue.SimpleQueue()

    def stop() -> None:
        signals.get()
        _signalled.set()
        if isinstance(settings, ServiceSettings):
            record_stop(settings.data)
        loop.stop()

    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda received, _: signals.put(received))
    threading.Thread(target=stop, name="flobc-signals", daemon=True).start()


def _start_again(program: str, error: LogLostError) -> None:
    """Replace this process by a new start of the same service, unless a signal has asked it to end.

    A start finds its place in any log, and no offset, connection or thread of the lost one survives it. The process
    keeps its id, so this needs no supervisor.
    """
    if not _signalled.is_set():
        logger.warning("%s %s starts again.", error, program)
        logging.shutdown()
        os.execv(sys.executable, sys.orig_argv)


def _end_after_thread(loop: EventLoop, death: threading.ExceptHookArgs) -> None:
    """End the service, because a thread died. Without it, the service would look healthy and do nothing."""
    name = "unknown" if death.thread is None else death.thread.name
    logger.error("the thread %s died", name, exc_info=death.exc_value)
    if not loop.stopping.is_set():
        cause = f"{death.exc_type.__name__}: {death.exc_value}"
        loop.fail(FlobcError(f"The thread {name} died ({cause}), so this service ends; start it again."))


def _limit_drain(program: str, loop: EventLoop, has_ended: threading.Event) -> None:
    """End the process if the service takes too long to stop, whatever stopped it. One stuck job would keep it alive."""
    loop.stopping.wait()
    if has_ended.wait(DRAIN_S):
        return
    logger.warning("%s did not stop within %.0f s and is now ended", program, DRAIN_S)
    if isinstance(loop.failure, LogLostError):
        _start_again(program, loop.failure)
    if loop.failure is not None:
        logger.error("%s", loop.failure)
    logging.shutdown()
    os._exit(0 if loop.failure is None else _get_exit_code(loop.failure))


MAX_LOG_BYTES = 16 * 1024 * 1024
"""If stderr is a file, as under ``flobc up``, the file keeps its newest half when it reaches this size."""
MAX_LINE_CHARACTERS = 10_000
"""Of a longer line that a library prints, the log keeps the end."""
_LINES_PER_CHECK = 1_000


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
            with suppress(OSError, ValueError):  # stderr is closed, or is no file
                cut_log(self.stream.fileno())


def cut_log(file: int) -> None:
    """Keep only the newest half of a log file above ``MAX_LOG_BYTES``. Do nothing if ``file`` is not open to append."""
    is_appended = fcntl.fcntl(file, fcntl.F_GETFL) & os.O_APPEND
    if not is_appended or not stat.S_ISREG(os.fstat(file).st_mode) or os.fstat(file).st_size < MAX_LOG_BYTES:
        return
    with open(f"/dev/fd/{file}", "rb") as old:
        old.seek(-MAX_LOG_BYTES // 2, os.SEEK_END)
        old.readline()  # the rest of a line
        kept = old.read()
    os.ftruncate(file, 0)
    os.write(file, kept)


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
            *lines, rest = (self._unfinished + text).split("\n")
            self._unfinished = _get_last_form(rest)[-MAX_LINE_CHARACTERS:] + "\r" * rest.endswith("\r")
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
    return line.rstrip("\r").rpartition("\r")[2]


@contextmanager
def logging_output() -> Iterator[None]:
    """Context manager: what Python code prints goes to the log. Call ``set_up_logging`` first."""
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


def describe_settings(description: str, kind: type[ProgramSettings]) -> str:
    """Return a service's help text, with the name, meaning and default of every variable."""
    fields = kind.model_fields
    lines = [
        description,
        "",
        f"Settings, from the environment or from lines NAME=VALUE in the file PATH or {FILE_VARIABLE}:",
        *(_describe_setting(name, fields[name]) for name in fields if name not in ACCESS_FIELDS),
        "",
        "Authentication to Kafka, Redis and gRPC (default: no TLS, no passwords):",
        *(_describe_setting(name, fields[name]) for name in fields if name in ACCESS_FIELDS),
    ]
    return "\n".join(lines) + "\n"


def _describe_setting(name: str, field: FieldInfo) -> str:
    description = f"  FLOBC_{name.upper():<19} {field.description}"
    if field.default is None:
        return description
    return f"{description} (required)" if field.is_required() else f"{description} (default {field.default!r})"
