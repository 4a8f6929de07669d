"""Combine the trainings of several trainers in one process into batches, so that they are computed together."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

from flobc.errors import NotFoundError
from flobc.learning.task_api.task import TrainSettings, Vector
from flobc.node.local_update import TrainedUpdate, Training, TrainingEngine
from flobc.ports.scheduler import Scheduler

type Finish[R] = Callable[[Vector, TrainedUpdate], R]
"""Function that turns a base model and a trained update into the trainer's result. It runs on the worker."""


AddTraining = Callable[[Training, Finish[Any], Callable[[Any], None]], None]
"""Function that adds a training to a batch with trainings of other trainers; see ``BatchedTraining.add``."""


def train_batch[R](
    engine: TrainingEngine, trainings: Sequence[Training], finishes: Sequence[Finish[R]]
) -> list[R | None]:
    """Run several trainings together, on the calling thread.

    Args:
        engine: Has the certified model, and computes.
        trainings: One or more trainings with the same model and the same settings.
        finishes: For each training, the function that turns its trained update into a result.

    Returns:
        The result of each ``finish``. All results are None if the model is no longer stored, or if all trainings were
        stopped while they waited for a worker.
    """
    if all(training.is_stopped() for training in trainings):
        return [None] * len(trainings)

    try:
        base, updates = engine.train_updates(trainings)
    except NotFoundError:  # the chain has newer blocks, and this model was deleted
        return [None] * len(trainings)
    return [finish(base, trained) for finish, trained in zip(finishes, updates, strict=True)]


class _Waiting(NamedTuple):
    training: Training
    finish: Finish[Any]
    done: Callable[[Any], None]


class BatchedTraining:
    """Collects the trainings that nodes start within one step of the loop, and submits one job per model.

    All methods run on the scheduler's loop.
    """

    def __init__(self, engine: TrainingEngine, scheduler: Scheduler) -> None:
        self._engine = engine
        self._scheduler = scheduler
        self._waiting: list[_Waiting] = []

    def add[R](self, training: Training, finish: Finish[R], done: Callable[[R | None], None]) -> None:
        """Add a training to the next batch.

        Args:
            training: One trainer's model, learner and settings.
            finish: Turns the trained update into a result. It runs on the worker.
            done: Gets this result on the loop, or None if the model is no longer stored.
        """
        self._waiting.append(_Waiting(training, finish, done))

    def start(self) -> None:
        """Submit everything added since the last call. Trainings with the same model and settings form one job."""
        batches: dict[tuple[bytes, TrainSettings], list[_Waiting]] = {}
        for waiting in self._waiting:
            batches.setdefault((waiting.training.model, waiting.training.settings), []).append(waiting)
        self._waiting = []

        for batch in batches.values():
            trainings, finishes, callbacks = zip(*batch, strict=True)
            work = partial(train_batch, self._engine, trainings, finishes)
            self._scheduler.submit("train", work, 0, partial(_deliver, callbacks))


def _deliver(callbacks: Sequence[Callable[[Any], None]], results: Sequence[Any]) -> None:
    for done, result in zip(callbacks, results, strict=True):
        done(result)
