"""Worker processes for training and scoring, so that the main process's Python code does not slow them down.

**Why processes.** A thread that computes with torch needs the interpreter's lock (GIL) between any two operations.
While another thread runs Python code, the first thread waits several milliseconds for the lock each time. A worker
process has its own lock. It receives vectors and learners and keeps no state, so its results are bit-identical to those
of the learners themselves.

Each worker builds its own workload, which replaces that of every learner that it receives.
"""

import io
import os
import pickle
import tempfile
from collections.abc import Callable, Sequence
from concurrent.futures import wait
from dataclasses import replace
from pathlib import Path
from typing import Any, override

import cloudpickle  # type: ignore[import-untyped]

from flobc.host.process_memory import keep_freed_memory
from flobc.host.process_pool import ProcessPool
from flobc.learning.frameworks.thread_limits import prepare_worker, renew_default_generators
from flobc.learning.learners.port import Learner, Trained, TrainJob, Workload
from flobc.learning.task_api.stopping import StopSignal
from flobc.learning.task_api.task import Evaluation, Examples, TrainSettings, Vector
from flobc.node.local_update import TrainedUpdate, Training, UpdateCoding, load_nothing, train_updates
from flobc.numerics.handles import Model

_NICENESS = 10
"""Workers run at a lower priority than the main process, because all workers sometimes wait for the main process.

This saves a sixth of a round's time.
"""

_STOP_POLL_S = 0.01
"""A worker learns of a stop at most this late. Steps that are worth stopping take longer."""


_own_workload: Workload
"""In a worker process: its workload."""


class Workers:
    """Processes that train and score for the learners of one workload.

    A call waits while all workers are busy, and raises ``WorkerDied`` if a worker was killed.

    Args:
        build_workload: Called once in each worker, to get a workload that equals that of the learners.
        count: The number of workers.

    Raises:
        Exception: Whatever keeps the workers from getting their workload.
    """

    def __init__(self, build_workload: Callable[[], Workload], count: int) -> None:
        # Unlike pickle, cloudpickle sends the classes and functions of a script, which workers cannot import.
        self._pool = ProcessPool(count, _initialize_worker, (cloudpickle.dumps(build_workload),))
        try:  # start the workers now, so that the caller can still fall back to one process
            probes = [self._pool.submit(os.getpid) for _ in range(count)]
            for probe in probes:
                self._pool.get_result(probe)
        except BaseException:
            self.close()
            raise

    def train_updates(
        self, coding: UpdateCoding, base: Vector, placed: Model, trainings: Sequence[Training]
    ) -> list[TrainedUpdate]:
        """Call the function ``train_updates`` in a worker process. It stops early once all trainings are stopped."""
        trainings = [_load_residual(training) for training in trainings]
        signals = [training.stop for training in trainings if training.stop is not None]
        if not signals:
            return self.call(train_updates, coding, base, placed, trainings)

        # The worker would get mere copies of the signals, so it gets one signal that is set through a file.
        with tempfile.TemporaryDirectory(prefix="flobc-stop-") as folder:
            max_steps = max(signal.get_max_steps() for signal in signals)
            file_signal = _FileSignal(max_steps, Path(folder, "stop"))
            arguments = (coding, base, placed, [replace(training, stop=file_signal) for training in trainings])
            job = self._pool.submit(_call, _pack(train_updates, arguments))

            while wait([job], _STOP_POLL_S).not_done:
                if all(training.is_stopped() for training in trainings):
                    file_signal.set()
            updates: list[TrainedUpdate] = self._pool.get_result(job)
            return updates

    def close(self) -> None:
        """End all worker processes."""
        self._pool.kill()

    def call[T](self, work: Callable[..., T], *arguments: Any) -> T:
        """Return the result of a function, or of a learner's method, from a worker."""
        result: T = self._pool.call(_call, _pack(work, arguments))
        return result


class WorkerLearner(Learner):
    """Lets ``workers`` do the work of a validator's or the test's ``learner``."""

    def __init__(self, learner: Learner, workers: Workers) -> None:
        super().__init__(learner.workload)
        self.examples = learner.examples
        self._learner = learner
        self._workers = workers

    @override
    def with_examples(self, examples: Examples) -> Learner:
        learner = self._learner.with_examples(examples)
        return learner if len(examples) == 1 else WorkerLearner(learner, self._workers)  # not worth sending a model

    @override
    def at_round(self, height: int, read_states: Callable[[], Sequence[bytes]]) -> Learner:
        # A test that follows the rounds may remember earlier ones, so it stays in this process.
        learner = self._learner.at_round(height, read_states)
        return self if learner is self._learner else learner

    @override
    def train(self, job: TrainJob) -> Trained:
        return self._workers.call(self._learner.train, job)

    @override
    def fit(self, model: Model, settings: TrainSettings, seed: int) -> Model:
        return self._workers.call(self._learner.fit, model, settings, seed)

    @override
    def evaluate(self, model: Model) -> Evaluation:
        return self._workers.call(self._learner.evaluate, model)

    @override
    def evaluate_with_metric(self, model: Model, name: str) -> tuple[Evaluation, float]:
        return self._workers.call(self._learner.evaluate_with_metric, model, name)

    @override
    def judge(self, models: Sequence[Model]) -> list[Evaluation]:
        return self._workers.call(self._learner.judge, models)

    @override
    def measure(self, model: Model) -> dict[str, float]:
        return self._workers.call(self._learner.measure, model)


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
    global _own_workload  # noqa: PLW0603 - the state of this worker
    os.nice(_NICENESS)
    keep_freed_memory()
    _own_workload = pickle.loads(pickled_builder)()
    prepare_worker()  # after the task has loaded its library
    renew_default_generators()


class _Packer(cloudpickle.Pickler):  # type: ignore[misc]
    def persistent_id(self, item: object) -> str | None:
        return "workload" if Workload in type(item).__mro__ else None  # isinstance is slow for an abstract class


class _Unpacker(pickle.Unpickler):
    def persistent_load(self, _: object) -> Workload:
        return _own_workload


def _pack(work: Callable[..., object], arguments: Sequence[object]) -> bytes:
    packed = io.BytesIO()
    _Packer(packed).dump((work, arguments))
    return packed.getvalue()


def _call(packed: bytes) -> Any:
    work, arguments = _Unpacker(io.BytesIO(packed)).load()
    return work(*arguments)
