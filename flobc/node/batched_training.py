"""Combine the trainings of several trainers in one process into batches, so that they are computed together."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, TypeVar

from flobc.errors import NotFoundError
from flobc.learning.task_api.task import TrainSettings, Vector
from flobc.node.learning_engine import LearningEngine
from flobc.node.local_update import TrainedUpdate, Training
from flobc.ports.scheduler import Scheduler

R = TypeVar("R")


Finish = Callable[[Vector, TrainedUpdate], R]
"""Function that turns a base model and a trained update into the trainer's result. It runs on the worker."""


AddTraining = Callable[[Training, Finish[Any], Callable[[Any], None]], None]
"""Function that adds a training to a batch with trainings of other trainers; see ``BatchedTraining.add``."""


def train_batch(engine: LearningEngine, trainings: Sequence[Training], finishes: Sequence[Finish[R]]) -> list[R | None]:
    """Run several trainings and return the result of each ``finish``.

    All trainings must have the same model and the same settings. If the model is no longer stored, all results are
    None.
    """
    try:
        base, updates = engine.train_updates(trainings[0].model, trainings)
    except NotFoundError:  # the chain has newer blocks, and this model was deleted
        return [None] * len(trainings)
    return [finish(base, trained) for finish, trained in zip(finishes, updates, strict=True)]


class BatchedTraining:
    """Collects the trainings that nodes start within one step of the loop, and submits one job per model.

    All methods run on the scheduler's loop.
    """

    def __init__(self, engine: LearningEngine, scheduler: Scheduler) -> None:
        self._engine = engine
        self._scheduler = scheduler
        self._waiting: list[tuple[Training, Finish[Any], Callable[[Any], None]]] = []

    def add(self, training: Training, finish: Finish[R], done: Callable[[R | None], None]) -> None:
        """Add a training to the next batch.

        ``finish`` runs on the worker and turns the trained update into a result. ``done`` gets this result on the loop,
        or None if the model is no longer stored.
        """
        self._waiting.append((training, finish, done))

    def start(self) -> None:
        """Submit everything added since the last call. Trainings with the same model and settings form one job."""
        groups: dict[tuple[bytes, TrainSettings], list[tuple[Training, Finish[Any], Callable[[Any], None]]]] = {}
        for item in self._waiting:
            groups.setdefault((item[0].model, item[0].settings), []).append(item)
        self._waiting = []
        for group in groups.values():
            trainings, finishes, dones = zip(*group, strict=True)
            work = partial(train_batch, self._engine, trainings, finishes)
            self._scheduler.submit("train", work, 0, partial(_hand_out, dones))


def _hand_out(dones: Sequence[Callable[[Any], None]], results: Sequence[Any]) -> None:
    for done, result in zip(dones, results, strict=True):
        done(result)
