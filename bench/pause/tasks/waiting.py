"""Large vectors whose training is a wait, so that a round shows only the cost of the system."""

import functools
import os
import time
from pathlib import Path

from flobc import Examples, TrainResult, TrainSettings, Vector
from flobc.learning.tasks.synthetic import SyntheticOptions, TrivialTask

IS_TRAINER = "FLOBC_LEDGERS" in os.environ
"""Validators train too, to score the updates. They do not wait, because their wait would be a part of the pause."""


class WaitingTask(TrivialTask):
    """Logs when each training of a trainer begins and ends."""

    @functools.wraps(TrivialTask.train)  # so that it gets no copy of the model, like a TorchTask
    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        started_s = time.time()
        result = super().train(vector, examples, settings, seed)
        if IS_TRAINER:
            time.sleep(float(os.environ["TRAINING_S"]))
            with Path(os.environ["FLOBC_DATA"], "trainings").open("a") as log:
                print(started_s, time.time(), file=log)
        return result


medium = WaitingTask("medium", SyntheticOptions(parameters=11_000_000))
large = WaitingTask("large", SyntheticOptions(parameters=124_000_000))
