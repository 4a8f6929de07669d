"""A task whose trainers note each training in their local state."""

import os

from flobc.learning.task_api.task import Examples, TrainResult, TrainSettings, Vector
from tests.support.paced_task import QUICK_S, PacedRegression


class RememberingRegression(PacedRegression):
    """Its state has a line for each training, with the process and the round."""

    def train_with_state(
        self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int, state: bytes
    ) -> tuple[TrainResult, bytes]:
        return self.train(vector, examples, settings, seed), state + f"{os.getpid()} {settings.round}\n".encode()


task = RememberingRegression("tests.support.remembering_task:task", QUICK_S)
