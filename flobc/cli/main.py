"""The program ``flobc``. The first Ctrl-C stops the program gracefully, the second at once.

The exit codes are:

====  ===========================================================================
code  meaning
====  ===========================================================================
0     done
1     flobc doctor found a problem, flobc chain archive came too late, or trials of an experiment failed
2     the request cannot be carried out: stderr says why and what to do
3     verification failed, or could not check everything that was requested
4     the chain stopped, or a node broke a rule of the protocol
5     the data is old: it needs an earlier release, which stderr names
6     the data has an unknown version: it needs a later release
130   interrupted by Ctrl-C (143 by SIGTERM, 129 when the terminal closed)
====  ===========================================================================
"""

import errno
import gc
import os
import shlex
import signal
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from types import FrameType
from typing import TextIO

import click
from click.shell_completion import shell_complete

from flobc.cli.commands.registry import COMPLETION_VARIABLE, program
from flobc.errors import (
    DecisionError,
    FlobcError,
    IncompleteError,
    UsageError,
    VerificationError,
    VersionError,
    describe_origin,
    find_own_code,
)
from flobc.extras import explaining_missing_extras
from flobc.host.process_memory import skip_last_collection
from flobc.learning.user_code.plugins import ALLOW_VARIABLE, allow_rules
from flobc.text.formatting import show_text

EXIT_USAGE = 2
EXIT_VERIFICATION = 3
EXIT_STOPPED = 4
EXIT_BROKEN_PIPE = 141
RESTORE_ADVICE = " (The stored data was changed or damaged; restore it from a copy or an export and verify again.)"
_GC_THRESHOLD = 100_000


class Interrupted(KeyboardInterrupt):
    """A signal asked this process to stop.

    A plain KeyboardInterrupt would lose the exit code: if it interrupts ``exec`` or an import, CPython later ends the
    process by SIGINT.
    """


@dataclass
class StopSignal:
    """The signal that asked this process to stop, if any."""

    number: int | None = None

    @property
    def exit_code(self) -> int:
        """The shell's exit code for a process that this signal ended."""
        return 128 + (self.number or signal.SIGINT)


@contextmanager
def stoppable() -> Iterator[StopSignal]:
    """Context manager: the first SIGINT, SIGTERM or SIGHUP raises Interrupted in the ``with`` block.

    The second signal ends the process. SIGHUP means that the terminal was closed. Processes started with ``nohup``
    ignore SIGHUP.

    A run's directory stays consistent whenever the signal comes: each record is appended to the log in one write, and
    other files are replaced atomically.
    """
    stop = StopSignal()
    # Check now, because isatty() returns False after the terminal is gone.
    terminals = [stream for stream in (sys.stdout, sys.stderr) if stream.isatty()]

    def handle(number: int, frame: FrameType | None) -> None:
        del frame
        if stop.number is not None:  # this is the second signal
            os._exit(stop.exit_code)
        stop.number = number
        if number == signal.SIGHUP:
            redirect_to_null(terminals)
        with suppress(OSError):  # the same signal may have ended the reader of stderr
            print("\nstopping; press Ctrl-C again to stop at once", file=sys.stderr, flush=True)
        raise Interrupted

    handled_signals = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
        handled_signals.append(signal.SIGHUP)
    previous_handlers = {}
    for number in handled_signals:
        previous_handlers[number] = signal.signal(number, handle)

    try:
        yield stop
    finally:
        for number, handler in previous_handlers.items():
            signal.signal(number, handler)


def redirect_to_null(terminals: Sequence[TextIO]) -> None:
    """Redirect output to the null device, because writing to a closed terminal raises errors."""
    with open(os.devnull, "w") as nowhere:
        for stream in terminals:
            os.dup2(nowhere.fileno(), stream.fileno())


def main(arguments: Sequence[str] | None = None) -> int:
    """Execute a command line and return the exit code.

    Without ``arguments``, the command line is that of the process, and the garbage collector is tuned for the command.
    """
    if arguments is None:
        spare_collector()

    for name in ("stdout", "stderr"):
        if getattr(sys, name) is None:  # the calling process closed this stream
            setattr(sys, name, open(os.devnull, "w"))  # noqa: SIM115 - stays open until the process ends
    for stream in (sys.stdout, sys.stderr):
        if hasattr(stream, "reconfigure"):
            stream.reconfigure(errors="backslashreplace")  # a path may hold bytes that are not valid text

    with stoppable() as stop:
        return carry_out(sys.argv[1:] if arguments is None else arguments, stop)


def spare_collector() -> None:
    """Let Python's garbage collector run rarely, and not at the end of the process.

    Imports create hundreds of thousands of objects that stay. If a command uses torch, the collector would take 0.4 s
    to visit them again and again at the start, and 0.6 s at the end.
    """
    gc.set_threshold(_GC_THRESHOLD)
    skip_last_collection()


def carry_out(arguments: Sequence[str], stop: StopSignal) -> int:
    """Parse and execute a command line; turn errors into one sentence and an exit code."""
    try:
        code = invoke(arguments)
        sys.stdout.flush()
    except KeyboardInterrupt:
        return stop.exit_code
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # avoids the interpreter's error at exit
        return EXIT_BROKEN_PIPE
    except DecisionError as error:
        return ask_for_decision(error, arguments)
    except UsageError as error:
        return complain(str(error), error.exit_code if isinstance(error, VersionError) else EXIT_USAGE)
    except VerificationError as error:
        return complain(describe_verification_error(error), EXIT_VERIFICATION)
    except FlobcError as error:
        return complain(str(error), EXIT_STOPPED)
    except Exception as error:
        if find_own_code(error) is not None:  # a user's task may raise any exception
            return complain(f"The task's own code failed ({describe_origin(error)}).", EXIT_USAGE)
        if isinstance(error, OSError):
            return complain(describe_os_error(error), EXIT_USAGE)
        raise  # a bug in flobc: show the traceback

    return code


@explaining_missing_extras()
def invoke(arguments: Sequence[str]) -> int:
    """Execute a command line, or answer the shell's request for completions. Return the exit code."""
    instruction = os.environ.get(COMPLETION_VARIABLE)
    if instruction:
        return shell_complete(program, {}, "flobc", COMPLETION_VARIABLE, instruction)

    allow_rules(os.environ.get(ALLOW_VARIABLE, "").split(","))
    # Not ``program.main``, which would turn Ctrl-C and a closed pipe into exit code 1.
    try:
        with program.make_context("flobc", list(arguments)) as context:
            program.invoke(context)
    except click.exceptions.Exit as exit_:  # after --help, or from a command that has its own code
        return exit_.exit_code
    except click.UsageError as error:
        raise UsageError(f"{error.format_message()} See: flobc --help") from None
    return 0


def ask_for_decision(error: DecisionError, arguments: Sequence[str]) -> int:
    """Print why the user must decide, and the whole command for each choice. Return the exit code."""
    code = complain(f"{error.evidence} Then decide.", EXIT_USAGE)
    for meaning, options in error.choices:
        command = shlex.join(["flobc", *replace_options(arguments, options)])
        print(f"  {meaning}:\n    {show_text(command)}", file=sys.stderr)
    return code


def replace_options(arguments: Sequence[str], options: Mapping[str, str]) -> Iterator[str]:
    """Yield a command line's arguments with these values of options.

    >>> list(replace_options(["run", "--trainers", "4", "--seed=1", "digits"], {"--trainers": "3", "--seed": "2"}))
    ['run', 'digits', '--trainers', '3', '--seed', '2']
    """
    remaining = iter(arguments)
    for argument in remaining:
        if argument in options:
            next(remaining)  # its value
        elif argument.partition("=")[0] not in options:
            yield argument
    for option in options.items():
        yield from option


def complain(sentence: str, code: int) -> int:
    """Print an error as one line on stderr and return ``code``."""
    print(f"flobc: {show_text(' '.join(sentence.split()))}", file=sys.stderr, flush=True)
    return code


def describe_verification_error(error: VerificationError) -> str:
    """Return the error, and for damaged data what to do, unless the error says so itself."""
    message = str(error)
    is_damage = not isinstance(error, IncompleteError) and "not the expected" not in message
    return message + RESTORE_ADVICE if is_damage and "restore" not in message else message


def describe_os_error(error: OSError) -> str:
    """Return the operating system's error as a sentence."""
    where = "" if error.filename is None else f" {error.filename}"
    if error.errno == errno.ENOSPC:
        target = f" for{where}" if where else ""
        return f"No space left{target}; free some and repeat the command. Finished rounds are kept."
    return f"Cannot use{where}: {error.strerror or error}; check the path, its permissions and the free space."


if __name__ == "__main__":
    sys.exit(main())
