"""Worker processes for training and scoring, so that the main process's Python code does not slow them down.

**Why processes.** A thread that computes with torch needs the interpreter's lock (GIL) between any two operations.
While another thread runs Python code, the first thread waits several milliseconds for the lock each time. A worker
process has its own lock. It receives vectors and examples and keeps no state, so its results are bit-identical to those
of the task itself.

**How they start.** On Linux, a worker is a fork of this process. So it has the task at once, without loading it again.
Elsewhere, and if this process has used a GPU, a worker is a new program that loads the task by its name.

**Why shared memory.** A pipe transfers arrays in pieces of 200 KB, and both processes wait for each other after every
piece. Here arrays are copied through shared memory, and only the rest of a message goes through the connection.
"""

from __future__ import annotations

import functools
import itertools
import mmap
import os
import pickle
import queue
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, Protocol, TypeVar

from flobc.errors import FlobcError
from flobc.learning.batched_task import evaluate_many, judge_many, prefers_many, train_many
from flobc.learning.pytorch.device import can_fork, get_device, set_device
from flobc.learning.task import (
    DataDependentTask,
    DataSource,
    Evaluation,
    Examples,
    Task,
    TrainResult,
    TrainSettings,
    Vector,
    measure,
)
from flobc.learning.tasks import get_task
from flobc.memory import keep_freed_memory
from flobc.node.forking import ForkedProcess
from flobc.node.local_update import TrainedUpdate, Training, UpdateCoding, train_updates
from flobc.node.thread_limits import prepare_worker, renew_default_generators


class ArrayChannel:
    """One end of a channel between two processes. Each end writes to its own shared file, which the other end reads.

    The files have no name and disappear when both processes have closed them. Each file grows to the size of the
    largest message's arrays.
    """

    def __init__(self, connection: Connection, own: int, other: int) -> None:
        self._connection = connection
        self._own = _Memory(own)
        self._other = _Memory(other)

    def send(self, message: Any) -> None:
        """Send anything that can be pickled. This overwrites the previous message. **Raises** OSError."""
        buffers: list[pickle.PickleBuffer] = []
        pickled = pickle.dumps(message, protocol=5, buffer_callback=buffers.append)
        raw = [buffer.raw() for buffer in buffers]
        stops = list(itertools.accumulate(data.nbytes for data in raw))
        memory = self._own.grow(stops[-1] if stops else 0)
        for data, stop in zip(raw, stops, strict=True):
            memory[stop - data.nbytes : stop] = data
        self._connection.send((pickled, stops))

    def receive(self) -> Any:
        """Wait for a message from the other end. **Raises** EOFError, OSError."""
        pickled, stops = self._connection.recv()
        memory = self._other.map(stops[-1] if stops else 0)
        # Each array gets its own memory, so that keeping one does not keep the others alive.
        return pickle.loads(
            pickled, buffers=[bytearray(memory[start:stop]) for start, stop in itertools.pairwise([0, *stops])]
        )

    def close(self) -> None:
        """Close the connection; the other end's ``receive`` then raises EOFError."""
        self._connection.close()
        self._own.close()
        self._other.close()


class _Memory:
    """A file without a name, mapped into memory as far as needed."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._view = memoryview(bytearray())

    def grow(self, size: int) -> memoryview:
        """Return the memory, enlarged to at least ``size`` bytes."""
        if size > len(self._view):
            os.ftruncate(self._descriptor, size)
        return self.map(size)

    def map(self, size: int) -> memoryview:
        """Return the memory, mapped again if the file has grown."""
        if size > len(self._view):
            self._view = memoryview(mmap.mmap(self._descriptor, size))
        return self._view

    def close(self) -> None:
        """Close the file."""
        descriptor = self._descriptor
        self._descriptor = -1
        if descriptor >= 0:
            os.close(descriptor)


def open_memory() -> int:
    """Return the descriptor of a new file without a name. The file is in memory if the system supports that."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create("flobc arrays")
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())


_NO_DATA = DataSource()
_GRACE_S = 5.0
_NICENESS = 10
"""Workers run at a lower priority than the main process, because all workers sometimes wait for the main process.

This saves a sixth of a round's time.
"""

T = TypeVar("T")


class Process(Protocol):
    """The part of ``subprocess.Popen`` that is used here."""

    pid: int

    def wait(self, timeout: float | None = None) -> int:
        """Wait until the process has ended, and return its exit code. **Raises** subprocess.TimeoutExpired."""

    def kill(self) -> None:
        """End the process at once."""


class WorkerProcess:
    """A worker process that has a task.

    The process ends when its parent process closes the connection or ends. ``siblings`` are the workers that were
    started before. A fork must close its copies of their connections, so that they notice the end of their parent.
    """

    def __init__(self, task: Task, spec: str, source: DataSource, siblings: Sequence[WorkerProcess] = ()) -> None:
        ours, theirs = socket.socketpair()
        own = open_memory()
        other = open_memory()

        def work() -> None:
            ours.close()
            for worker in siblings:
                worker.hang_up()
            serve(ArrayChannel(Connection(theirs.detach()), other, own), task)

        with theirs:
            self._process: Process = (
                ForkedProcess(work) if can_fork() else start_program([theirs.fileno(), other, own], spec, source)
            )
        self._channel = ArrayChannel(Connection(ours.detach()), own, other)

    def ask(self, work: Callable[..., T], arguments: tuple[Any, ...]) -> T | None:
        """Call ``work`` in the worker with the task and these arguments. Return the result, or None if ``work`` raised.

        ``work`` must be a module-level function. **Raises** FlobcError if the process has ended, or if memory cannot be
        shared.
        """
        try:
            self._channel.send((work, arguments))
            answer: T | None = self._channel.receive()
            return answer
        except (EOFError, ConnectionError) as error:
            code = self._process.wait()
            why = "The machine may have too little memory." if code < 0 else "See its error message above."
            raise FlobcError(
                f"A worker process ended with exit code {code}. {why} Try again with --workers 1."
            ) from error
        except OSError as error:
            self.hang_up()  # otherwise the worker would wait for the rest of the message
            raise FlobcError(
                f"Cannot send arrays to a worker process ({error}); try again with --workers 1."
            ) from error

    def hang_up(self) -> None:
        """Close the connection, which lets the process end."""
        self._channel.close()

    def wait(self) -> None:
        """Wait a few seconds until the process has ended, then kill it."""
        try:
            self._process.wait(_GRACE_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()


def start_program(descriptors: Sequence[int], spec: str, source: DataSource) -> subprocess.Popen[bytes]:
    """Start this module as a program that serves the task ``spec`` on these descriptors; see ``main``."""
    command = [sys.executable, "-P", "-m", __name__, *map(str, descriptors), spec, get_device().type]
    command += [str(source.directory or ""), str(source.seed)]
    return subprocess.Popen(
        command,
        pass_fds=descriptors,
        stdin=subprocess.DEVNULL,
        stdout=2,  # as in ``ForkedProcess``
        start_new_session=True,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
    )


class TaskInProcesses:
    """A :class:`~flobc.learning.task.Task` that uses ``count`` worker processes to train and score many models at once.

    ``spec`` is the task's name, by which each worker loads the same task. ``source`` has the data that some tasks need
    to build their model. A call waits while all workers are busy.
    """

    def __init__(self, task: Task, spec: str, count: int, source: DataSource = _NO_DATA) -> None:
        self._task = task
        self._workers: list[WorkerProcess] = []
        for _ in range(count):
            self._workers.append(WorkerProcess(task, spec, source, self._workers))
        self._idle: queue.SimpleQueue[WorkerProcess] = queue.SimpleQueue()
        for worker in self._workers:
            self._idle.put(worker)
        # calls for a single model run in this process, except for tests
        self.name = task.name
        self.default_settings = task.default_settings
        self.model_info = task.model_info
        self.initial_vector = task.initial_vector
        self.load = task.load
        self.train = task.train
        self.evaluate = task.evaluate
        self.prefers_many = functools.partial(prefers_many, task)

    def train_many(
        self, vectors: Sequence[Vector], shards: Sequence[Examples], settings: TrainSettings, seeds: Sequence[int]
    ) -> list[TrainResult]:
        """Call the task's ``train_many`` in a worker process."""
        return self._ask(train_many, vectors, shards, settings, seeds)

    def evaluate_many(self, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
        """Call the task's ``evaluate_many`` in a worker process."""
        return self._ask(evaluate_many, vectors, examples)

    def judge_many(self, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
        """Call the task's ``judge_many`` in a worker process."""
        return self._ask(judge_many, vectors, examples)

    def measure(self, vector: Vector, examples: Examples) -> dict[str, float]:
        """Call the function ``measure`` in a worker process."""
        return self._ask(measure, vector, examples)

    def train_updates(self, coding: UpdateCoding, base: Vector, trainings: Sequence[Training]) -> list[TrainedUpdate]:
        """Call the function ``train_updates`` in a worker process."""
        return self._ask(train_updates, coding, base, trainings)

    def close(self) -> None:
        """End all worker processes."""
        for worker in self._workers:
            worker.hang_up()
        for worker in self._workers:
            worker.wait()

    def _ask(self, work: Callable[..., T], *arguments: Any) -> T:
        worker = self._idle.get()
        try:
            answer = worker.ask(work, arguments)
        finally:
            self._idle.put(worker)
        # If the work failed, repeat it here, so that the task's own exception is raised.
        return work(self._task, *arguments) if answer is None else answer


def serve(channel: ArrayChannel, task: Task) -> None:
    """Answer requests until the other end closes the connection or ends."""
    os.nice(_NICENESS)
    prepare_worker()
    renew_default_generators()
    try:
        while True:
            work, arguments = channel.receive()
            try:
                answer = work(task, *arguments)
            except Exception:
                answer = None
            channel.send(answer)
    except (EOFError, ConnectionError):
        return


def main() -> None:
    """Run as a worker process.

    The arguments are three file descriptors, a task's name, a device, the data directory and the seed of the data.
    """
    *descriptors, spec, device, directory, seed = sys.argv[1:]
    connection, own, other = map(int, descriptors)
    keep_freed_memory()
    set_device(device)
    task = get_task(spec)
    if isinstance(task, DataDependentTask):
        task.describe_with(DataSource(Path(directory) if directory else None, int(seed)))
    serve(ArrayChannel(Connection(connection), own, other), task)


if __name__ == "__main__":
    main()
