"""Worker processes for training and scoring, so that the main process's Python code does not slow them down.

**Why processes.** A thread that computes with torch needs the interpreter's lock (GIL) between any two operations.
While another thread runs Python code, the first thread waits several milliseconds for the lock each time. A worker
process has its own lock. It receives vectors and examples and keeps no state, so its results are bit-identical to those
of the task itself.

Each worker builds its own task; see ``TaskInProcesses``.
"""

import functools
import os
import pickle
import tempfile
from collections.abc import Callable, Sequence
from concurrent.futures import wait
from dataclasses import replace
from pathlib import Path
from typing import Any

import cloudpickle  # type: ignore[import-untyped]

from flobc.host.process_memory import keep_freed_memory
from flobc.host.process_pool import ProcessPool
from flobc.learning.frameworks.thread_limits import prepare_worker, renew_default_generators
from flobc.learning.task_api.calls import (
    evaluate_many,
    evaluate_with_metric,
    get_chain_metric,
    judge_many,
    measure,
    prefers_many,
    train_many,
)
from flobc.learning.task_api.capabilities import LoopDeclaringTask, PartitionedTask, has_capability
from flobc.learning.task_api.stopping import StopSignal
from flobc.learning.task_api.task import Evaluation, Examples, Task, TrainResult, TrainSettings, Vector
from flobc.node.local_update import RemoteTraining, TrainedUpdate, Training, UpdateCoding, load_nothing, train_updates

_NICENESS = 10
"""Workers run at a lower priority than the main process, because all workers sometimes wait for the main process.

This saves a sixth of a round's time.
"""

_STOP_POLL_S = 0.01
"""A worker learns of a stop at most this late. Steps that are worth stopping take longer."""


_worker_task: Task
"""In a worker process: its task."""


class TaskInProcesses(RemoteTraining):
    """A :class:`~flobc.Task` that uses worker processes to train and score many models at once.

    A call waits while all workers are busy, and raises ``WorkerDied`` if a worker was killed.

    Args:
        task: The task, which answers the calls that stay in this process.
        build_task: Called once in each worker, to get a task that equals ``task``.
        count: The number of workers.

    Raises:
        Exception: Whatever keeps the workers from getting their task.
    """

    def __init__(self, task: Task, build_task: Callable[[], Task], count: int) -> None:
        # Unlike pickle, cloudpickle sends the classes and functions of a script, which workers cannot import.
        self._pool = ProcessPool(count, _initialize_worker, (cloudpickle.dumps(build_task),))
        try:  # start the workers now, so that the caller can still fall back to one process
            probes = [self._pool.submit(os.getpid) for _ in range(count)]
            for probe in probes:
                self._pool.get_result(probe)
        except BaseException:
            self.close()
            raise

        # Calls for a single model run in this process, except for tests.
        self.name = task.name
        self.default_settings = task.default_settings
        self.model_info = task.model_info
        self.initial_vector = task.initial_vector
        self.load = task.load
        self.train = task.train
        self.evaluate = task.evaluate
        self.get_chain_metric = functools.partial(get_chain_metric, task)
        self.prefers_many = functools.partial(prefers_many, task)

        if has_capability(task, PartitionedTask):
            self.load_partitions = task.load_partitions
        if has_capability(task, LoopDeclaringTask):
            self.has_own_loop = task.has_own_loop

    def train_many(
        self, vectors: Sequence[Vector], shards: Sequence[Examples], settings: TrainSettings, seeds: Sequence[int]
    ) -> list[TrainResult]:
        """Call the task's ``train_many`` in a worker process."""
        return self._call_in_worker(train_many, vectors, shards, settings, seeds)

    def evaluate_many(self, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
        """Call the task's ``evaluate_many`` in a worker process."""
        return self._call_in_worker(evaluate_many, vectors, examples)

    def evaluate_with_metric(self, vector: Vector, examples: Examples, name: str) -> tuple[Evaluation, float]:
        """Call the function ``evaluate_with_metric`` in a worker process."""
        return self._call_in_worker(evaluate_with_metric, vector, examples, name)

    def judge_many(self, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
        """Call the task's ``judge_many`` in a worker process."""
        return self._call_in_worker(judge_many, vectors, examples)

    def measure(self, vector: Vector, examples: Examples) -> dict[str, float]:
        """Call the function ``measure`` in a worker process."""
        return self._call_in_worker(measure, vector, examples)

    def train_updates(self, coding: UpdateCoding, base: Vector, trainings: Sequence[Training]) -> list[TrainedUpdate]:
        """Call the function ``train_updates`` in a worker process. It stops early once all trainings are stopped."""
        trainings = [_load_residual(training) for training in trainings]
        signals = [training.stop for training in trainings if training.stop is not None]
        if not signals:
            return self._call_in_worker(train_updates, coding, base, trainings)

        # The worker would get mere copies of the signals, so it gets one signal that is set through a file.
        with tempfile.TemporaryDirectory(prefix="flobc-stop-") as folder:
            max_steps = max(signal.get_max_steps() for signal in signals)
            file_signal = _FileSignal(max_steps, Path(folder, "stop"))
            arguments = (coding, base, [replace(training, stop=file_signal) for training in trainings])
            job = self._pool.submit(_call_with_task, train_updates, cloudpickle.dumps(arguments))

            while wait([job], _STOP_POLL_S).not_done:
                if all(training.is_stopped() for training in trainings):
                    file_signal.set()
            return self._pool.get_result(job)

    def close(self) -> None:
        """End all worker processes."""
        self._pool.kill()

    def _call_in_worker[T](self, work: Callable[..., T], *arguments: Any) -> T:
        result: T = self._pool.call(_call_with_task, work, cloudpickle.dumps(arguments))
        return result


class _FileSignal(StopSignal):
    """A signal whose copies in other processes are set with it, because it is set while a file exists."""

    def __init__(self, max_steps: int, path: Path) -> None:
        super().__init__(max_steps)
        self._path = path

    def get_max_steps(self) -> int:
        return 0 if self._path.exists() else super().get_max_steps()

    def set(self) -> None:
        self._path.touch()


def _load_residual(training: Training) -> Training:
    """Return the training with its residual in memory, because a worker cannot reach this process's stores."""
    residual = training.load_residual()
    return replace(training, load_residual=load_nothing if residual is None else lambda: residual)


def _initialize_worker(pickled_builder: bytes) -> None:
    global _worker_task  # noqa: PLW0603 - the state of this worker
    os.nice(_NICENESS)
    keep_freed_memory()
    _worker_task = pickle.loads(pickled_builder)()
    prepare_worker()  # after the task has loaded its library
    renew_default_generators()


def _call_with_task[T](work: Callable[..., T], pickled_arguments: bytes) -> T:
    return work(_worker_task, *pickle.loads(pickled_arguments))
