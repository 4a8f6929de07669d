"""The only module that starts worker processes.

A worker is never a fork of a process with threads, because it would inherit the locks that they hold. It ignores
Ctrl-C, so that the parent decides when to stop. It does not run the parent's script, so scripts need no
``if __name__ == "__main__"``. For the same reason, a function that a worker calls must be in an importable module.
"""

import gc
import multiprocessing
import os
import pickle
import signal
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from contextlib import contextmanager
from multiprocessing import resource_tracker
from multiprocessing.context import BaseContext, ForkProcess, ForkServerProcess, SpawnProcess
from multiprocessing.process import BaseProcess
from multiprocessing.queues import Queue
from types import ModuleType
from typing import Any, cast

import psutil

from flobc.errors import FlobcError

type Process = BaseProcess

_EXIT_TIMEOUT_S = 5.0

_SAFE_PATH = "PYTHONSAFEPATH"
_starting = threading.Lock()
_initializer_error: Exception | None = None
"""In a worker: why it could not start. Each of its jobs raises this error."""


class WorkerDied(FlobcError):
    """A worker process ended before its job. Its pool takes no more jobs."""


class ProcessPool(ProcessPoolExecutor):
    """A ``ProcessPoolExecutor`` whose workers end when this process ends, even if it is killed.

    What workers print goes to stderr, because stdout is for results.

    Args:
        workers: Up to this many processes start when jobs need them.
        initializer: Each worker calls it first. If it raises an exception, the worker's jobs raise it.
        initargs: The initializer's arguments.
        preload: If given, workers are forks of a server process that has imported these modules once. This suits many
            short-lived pools. There is one such server, so only the first ``preload`` of a process counts.
    """

    _start_method = "spawn"

    def __init__(
        self,
        workers: int,
        initializer: Callable[..., object] | None = None,
        initargs: tuple[Any, ...] = (),
        *,
        preload: Sequence[str] = (),
    ) -> None:
        self._recording_context = _RecordingContext("forkserver" if preload else self._start_method, preload)
        context = cast(BaseContext, self._recording_context)
        super().__init__(workers, context, _initialize_worker, (initializer, initargs))

    def submit[T, **P](self, function: Callable[P, T], /, *arguments: P.args, **options: P.kwargs) -> Future[T]:
        """Schedule a call in a worker. The function, its arguments and its result must be picklable."""
        return super().submit(_run_job, function, arguments, options)

    def call[T](self, function: Callable[..., T], *arguments: object) -> T:
        """Call a function in a worker, and return its result or raise its exception.

        Raises:
            WorkerDied: If a worker of this pool ends first.
        """
        with self._explaining_death():
            return self.submit(function, *arguments).result()

    def get_result[T](self, future: Future[T]) -> T:
        """Wait for a job of this pool, and return its result or raise its exception.

        Raises:
            WorkerDied: If a worker of this pool ends first.
        """
        with self._explaining_death():
            return future.result()

    def list_pids(self) -> list[int]:
        """Return the process ids of the workers that were started."""
        return [process.pid for process in self._recording_context.processes if process.pid is not None]

    def kill(self) -> None:
        """End the workers at once. Their jobs are lost."""
        self.shutdown(wait=False, cancel_futures=True)

        started_processes = [process for process in self._recording_context.processes if process.pid is not None]
        for process in started_processes:
            process.kill()
        for process in started_processes:
            process.join(_EXIT_TIMEOUT_S)

    @contextmanager
    def _explaining_death(self) -> Iterator[None]:
        """Turn ``BrokenProcessPool`` into ``WorkerDied``, with the exit code that most likely shows the cause."""
        try:
            yield
        except BrokenProcessPool as error:
            self.shutdown()  # waits until the exit codes are known

            # The executor ends the other workers with SIGTERM, so any other code shows the cause.
            sigterm_code = -signal.SIGTERM.value
            exit_codes = [process.exitcode for process in self._recording_context.processes]
            other_codes = [code for code in exit_codes if code is not None and code != sigterm_code]
            code = min(other_codes, default=sigterm_code)

            advice = "the machine may have too little memory, so use fewer workers" if code < 0 else "see its output"
            raise WorkerDied(f"A worker process ended with exit code {code}; {advice}.") from error


class _ForkedPool(ProcessPool):
    """A pool whose workers are forked at once, and wait until they are told their initializer."""

    _start_method = "fork"

    def __init__(self, workers: int) -> None:
        self._initializers: Queue[Callable[[], object]] = multiprocessing.get_context("fork").Queue()
        self._initializers.cancel_join_thread()  # or the exit would wait for a worker that was killed
        super().__init__(workers, self._await_initializer)
        self.submit(os.getpid)  # the executor forks all workers for its first job, before it starts its own thread

    def initialize(self, initializer: Callable[[], object]) -> None:
        for _ in self.list_pids():
            self._initializers.put(initializer)

    def _await_initializer(self) -> None:
        initializer = self._initializers.get()
        initializer()


class PoolFactory:
    """Builds the pools of a service. The first can consist of forks, which need not import any library again."""

    def __init__(self) -> None:
        self._forked: dict[int, _ForkedPool] = {}

    def fork(self, workers: int) -> None:
        """Fork the workers for the next pool of this size, if that is safe. Call it before any thread starts."""
        if can_fork():
            gc.freeze()  # a collection would write to every object, and so copy the shared pages
            self._forked[workers] = _ForkedPool(workers)

    def build(self, workers: int, initializer: Callable[[], object]) -> ProcessPool:
        """Return a pool of the forked workers, or else one of new interpreters. ``initializer`` must be picklable."""
        pool = self._forked.pop(workers, None)
        if pool is None:
            return ProcessPool(workers, initializer)
        pool.initialize(initializer)
        return pool

    def close(self) -> None:
        """Kill the forks that no pool has taken. This process cannot end while they wait."""
        for pool in self._forked.values():
            pool.kill()


def can_fork() -> bool:
    """Return whether a fork is safe. Other threads may hold locks, and the system libraries of macOS forbid it."""
    return sys.platform == "linux" and psutil.Process().num_threads() == 1


def start_process(function: Callable[..., object], *arguments: object) -> Process:
    """Call a function that serves until it is told to stop, in a process of its own. Arguments may be sockets.

    Unlike a pool's worker, the function must itself notice the end of this process, so that it can clean up.
    """
    process = _SpawnedProcess(target=_run_alone, args=(function, arguments), daemon=True)
    process.start()
    return process


@contextmanager
def _using_safe_path() -> Iterator[None]:
    """Keep the interpreters that start in this block from importing modules from the working directory.

    That directory may have come from someone else (CHAIN-43). A worker gets this process's ``sys.path`` only after its
    first imports. If the user has not set the variable, its value is this module's name, by which
    ``_forget_safe_path`` recognises it.
    """
    previous_value = os.environ.get(_SAFE_PATH)
    # Not through ``os.environ``: a thread that copies it gets a KeyError if a variable disappears meanwhile.
    os.putenv(_SAFE_PATH, previous_value or __name__)
    try:
        yield
    finally:
        if previous_value is None:
            os.unsetenv(_SAFE_PATH)
        else:
            os.putenv(_SAFE_PATH, previous_value)


def _forget_safe_path() -> None:
    """In a worker: remove our setting, but not the user's. Programs that a task starts may need their own folder."""
    if os.environ.get(_SAFE_PATH) == __name__:
        del os.environ[_SAFE_PATH]


def _start_tracker() -> None:
    with _starting, _using_safe_path():
        resource_tracker.ensure_running()


@contextmanager
def _starting_worker() -> Iterator[None]:
    """Start a process that gets no Ctrl-C and does not run the script of this process."""
    with _starting, _using_safe_path():
        main_module = sys.modules["__main__"]
        # multiprocessing has no option for this: it lets each new process run the file of the module ``__main__``.
        stand_in = ModuleType("__main__")
        vars(stand_in).update(vars(main_module), __spec__=None, __file__=None)
        sys.modules["__main__"] = stand_in

        # The new process inherits the blocked signal. Otherwise Ctrl-C during its imports would print a traceback.
        previous_mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})

        # multiprocessing forbids children of a daemonic process, such as a Dask worker, because they could outlive it.
        # Ours end with their parent.
        process = multiprocessing.current_process()
        was_daemonic = process.daemon
        process.daemon = False

        try:
            yield
        finally:
            process.daemon = was_daemonic
            sys.modules["__main__"] = main_module
            signal.pthread_sigmask(signal.SIG_SETMASK, previous_mask)


class _SpawnedProcess(SpawnProcess):
    def start(self) -> None:
        # Starting the tracker unblocks Ctrl-C, so it must not be left to the start of the process.
        _start_tracker()
        with _starting_worker():
            super().start()


class _PreloadedProcess(ForkServerProcess):
    def start(self) -> None:
        with _starting_worker():
            super().start()


_PROCESS_CLASSES: dict[str, type[BaseProcess]] = {
    "spawn": _SpawnedProcess,
    "forkserver": _PreloadedProcess,
    "fork": ForkProcess,
}


class _RecordingContext:
    """A context of ``multiprocessing`` that remembers its processes, which an executor does not show."""

    def __init__(self, start_method: str, preload: Sequence[str]) -> None:
        self._context = multiprocessing.get_context(start_method)
        self._process_class = _PROCESS_CLASSES[start_method]
        self.processes: list[BaseProcess] = []

        if start_method != "fork":
            _start_tracker()  # before a queue does
        if preload:
            self._context.set_forkserver_preload(list(preload))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._context, name)

    def Process(self, **options: Any) -> BaseProcess:  # noqa: N802 - the name that the executor calls
        process = self._process_class(**options)
        self.processes.append(process)
        return process


def _ignore_interrupts() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})


def _run_alone(function: Callable[..., object], arguments: tuple[Any, ...]) -> None:
    _ignore_interrupts()
    _forget_safe_path()
    function(*arguments)


def _initialize_worker(initializer: Callable[..., object] | None, arguments: tuple[Any, ...]) -> None:
    """Set up a new worker: ignore Ctrl-C, end with the parent, print to stderr, and call the pool's initializer."""
    global _initializer_error  # noqa: PLW0603 - the state of this worker
    _ignore_interrupts()
    _forget_safe_path()
    threading.Thread(target=_exit_with_parent, name="flobc-parent", daemon=True).start()

    # A task's own processes must start as in its script. Spawned workers of a DataLoader would need a dataset that can
    # be pickled, and import torch for each pass.
    multiprocessing.set_start_method(None, force=True)

    os.dup2(2, 1)  # the descriptor of stdout now leads to stderr, also for C libraries
    sys.stdout = sys.stderr  # unlike stdout it is flushed at each line, so a killed worker loses no output

    try:
        if initializer is not None:
            initializer(*arguments)
    except Exception as error:  # raising it here would break the pool without a message
        _initializer_error = error


def _exit_with_parent() -> None:
    parent = multiprocessing.parent_process()
    assert parent is not None
    parent.join()
    os._exit(0)


def _run_job[T](function: Callable[..., T], arguments: tuple[Any, ...], options: dict[str, Any]) -> T:
    """In a worker: run a job, and make sure that the parent can unpickle any exception from it."""
    try:
        if _initializer_error is not None:
            raise _initializer_error
        return function(*arguments, **options)
    except Exception as error:
        if _survives_pickling(error):
            raise
        # An exception that the parent cannot rebuild would break the pool.
        raise RuntimeError(f"{type(error).__name__}: {error}") from error


def _survives_pickling(error: Exception) -> bool:
    try:
        pickle.loads(pickle.dumps(error))
    except Exception:  # the exception's own constructor may raise anything
        return False
    return True
