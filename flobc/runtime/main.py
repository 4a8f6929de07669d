"""The main function of every service: help, settings, signals and exit codes."""

import logging
import os
import queue
import signal
import sys
import threading
from argparse import ArgumentParser, RawDescriptionHelpFormatter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from pathlib import Path

from pydantic.fields import FieldInfo

from flobc.adapters.filesystem.directory_locks import lock_directory
from flobc.adapters.prometheus import Metrics
from flobc.adapters.prometheus.metric_definitions import PHASE_FILE
from flobc.chain.machine_info import describe_machine
from flobc.errors import FlobcError, LogLostError, UsageError, VersionError, describe_origin, find_own_code
from flobc.extras import explaining_missing_extras
from flobc.host.process_memory import RELEASE_S, keep_freed_memory, release_freed_memory, skip_last_collection
from flobc.learning.user_code.plugins import allow_rules
from flobc.ports.telemetry import NO_TRACES, Tracer
from flobc.runtime.connection_monitor import list_certificate_files
from flobc.runtime.credentials import ACCESS_FIELDS
from flobc.runtime.event_loop import WATCH_MS, EventLoop
from flobc.runtime.run_file import record_start, record_stop
from flobc.runtime.service_logs import logging_output, set_up_logging
from flobc.runtime.settings import FILE_OPTION, FILE_VARIABLE, ProgramSettings, ServiceSettings, load_settings
from flobc.version import __version__

EXIT_USAGE = 2
EXIT_STOPPED = 4
DRAIN_S = 10.0
"""How long a service may take to stop after a signal. Then the process is killed, which is as safe as a crash."""

logger = logging.getLogger("flobc")


def run_service[S: ProgramSettings](
    program: str,
    description: str,
    kind: type[S],
    run: Callable[[S, EventLoop], None],
    *,
    arguments: Sequence[str] | None = None,
    workers: int | None = None,
    prepare_worker: Callable[[], None] = lambda: None,
    before_threads: Callable[[S], None] = lambda _: None,
    open_tracer: Callable[[str, S], AbstractContextManager[Tracer]] = lambda *_: nullcontext(NO_TRACES),
) -> int:
    """Run a service until SIGTERM or SIGINT.

    Args:
        program: The program's name in its help text, its log and its metrics, such as ``flobc-trainer``.
        description: The first line of the help text.
        kind: The class of the service's settings, which are read from the environment or from a file.
        run: The service itself. It returns when the loop has stopped.
        arguments: The command line without the program's name. By default, that of this process.
        workers: The number of worker threads. By default, one for each core.
        prepare_worker: Called once on each worker thread, before its first job.
        before_threads: Called while the process has a single thread, which is the last chance to fork.
        open_tracer: Opens the loop's tracer, given the program's name and the settings. By default, nothing is traced.

    Returns:
        The exit code: 0 after a signal, 2 for wrong settings or an error in the task's own code, and otherwise that of
        ``get_exit_code``. If Kafka has lost the log, the process starts again instead of returning.
    """
    settings_file = _parse_arguments(program, describe_settings(description, kind), arguments)

    try:
        settings = load_settings(kind, settings_file)
        with lock_directory(settings.data) if isinstance(settings, ServiceSettings) else nullcontext():
            before_threads(settings)

            set_up_logging(settings.log_level)
            allow_rules(settings.allow_rules.split(","))
            keep_freed_memory()
            skip_last_collection()

            with _open_loop(program, settings, open_tracer(program, settings), workers, prepare_worker) as loop:
                run(settings, loop)
    except LogLostError as error:
        _start_again(program, error)
        return 0
    except FlobcError as error:
        print(f"{program}: {error}", file=sys.stderr, flush=True)
        return get_exit_code(error)
    except Exception as error:
        if find_own_code(error) is None:  # a bug in flobc: show the traceback
            raise
        print(f"{program}: The task's own code failed ({describe_origin(error)}).", file=sys.stderr, flush=True)
        return EXIT_USAGE

    logger.info("%s ends", program)
    return 0


def _parse_arguments(program: str, help_text: str, arguments: Sequence[str] | None) -> Path | None:
    """Return the settings file that the command line or the environment names. With ``--help``, exit instead."""
    parser = ArgumentParser(program, description=help_text, formatter_class=RawDescriptionHelpFormatter)
    default = os.environ.get(FILE_VARIABLE) or None
    parser.add_argument(FILE_OPTION, type=Path, default=default, metavar="PATH", help="a file with settings")

    settings_file: Path | None = parser.parse_args(arguments).settings
    return settings_file


@contextmanager
def _open_loop(
    program: str,
    settings: ProgramSettings,
    tracing: AbstractContextManager[Tracer],
    workers: int | None,
    prepare_worker: Callable[[], None],
) -> Iterator[EventLoop]:
    """Yield a loop that serves its metrics, and that a signal or the death of any thread stops."""
    signals = _catch_signals()  # first, so that a signal during the following steps is not fatal
    metrics = Metrics()
    directory = settings.data if isinstance(settings, ServiceSettings) else None
    certificates = list_certificate_files(settings)
    has_ended = threading.Event()

    try:
        with logging_output(), explaining_missing_extras(), tracing as tracer:
            loop = EventLoop(
                prepare_worker, workers, metrics=metrics, tracer=tracer, directory=directory, certificates=certificates
            )
            threading.excepthook = partial(_end_after_thread, loop)
            _start_daemon("flobc-signals", partial(_stop_after_signal, signals, loop, directory))
            _start_daemon("flobc-drain", partial(_limit_drain, program, loop, has_ended))

            logger.info("%s starts on %s", program, describe_machine())
            metrics.set("flobc_build_info", 1, version=__version__, role=program.removeprefix("flobc-"))
            if settings.metrics:
                _serve_metrics(metrics, settings.metrics, directory)

            # The first report is made here, because with an expired certificate the loop may never run.
            loop.connections.report()
            loop.scheduler.call_later(WATCH_MS, lambda: loop.repeat(loop.connections.report))
            release_ms = round(1000 * RELEASE_S)
            loop.scheduler.call_later(release_ms, lambda: loop.repeat(release_freed_memory, release_ms))

            yield loop

        # If a thread died while the service still waited for Kafka or Redis, ``loop.run`` has not raised that error.
        loop.raise_failure()
    finally:
        has_ended.set()
        metrics.close()


def _start_daemon(name: str, target: Callable[[], None]) -> None:
    threading.Thread(target=target, name=name, daemon=True).start()


def get_exit_code(error: FlobcError) -> int:
    """Return the exit code of a service that ends with this error."""
    if isinstance(error, VersionError):
        return error.exit_code
    return EXIT_USAGE if isinstance(error, UsageError) else EXIT_STOPPED


def _serve_metrics(metrics: Metrics, listen: str, directory: Path | None) -> None:
    address = metrics.serve(listen, None if directory is None else directory / PHASE_FILE)
    if directory is not None:
        metrics.set("flobc_restarts", record_start(directory, address))
    logger.info("serving metrics on %s", address)


_signalled = threading.Event()


def _catch_signals() -> queue.SimpleQueue[int]:
    """Return a queue that receives SIGTERM and SIGINT from now on.

    A handler interrupts the main thread anywhere, also in the handler of an earlier signal. If it set an event whose
    lock that thread holds, the service would hang. Only a ``SimpleQueue`` is made for this.
    """
    signals: queue.SimpleQueue[int] = queue.SimpleQueue()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda received, _: signals.put(received))
    return signals


def _stop_after_signal(signals: queue.SimpleQueue[int], loop: EventLoop, directory: Path | None) -> None:
    signals.get()
    _signalled.set()
    if directory is not None:
        record_stop(directory)
    loop.stop()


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
    """Wait until the service begins to stop, and end the process by force if stopping takes more than ``DRAIN_S``.

    One stuck job would otherwise keep the process alive. ``has_ended`` is set when the service has stopped by itself.
    """
    loop.stopping.wait()
    if has_ended.wait(DRAIN_S):
        return

    logger.warning("%s did not stop within %.0f s and is now ended", program, DRAIN_S)
    if isinstance(loop.failure, LogLostError):
        _start_again(program, loop.failure)

    if loop.failure is not None:
        logger.error("%s", loop.failure)
    logging.shutdown()
    os._exit(0 if loop.failure is None else get_exit_code(loop.failure))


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
