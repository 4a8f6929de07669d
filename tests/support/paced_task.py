"""The example's numpy task at a pace that leaves a small machine time for everything else."""

import time

from examples.numpy_task import SoftmaxRegression
from flobc.learning.task_api.task import Examples, TrainResult, TrainSettings, Vector
from tests.support.round_gate import wait_for_round

TRAINING_S = 0.3
QUICK_S = 0.1
"""For tests that need many rounds."""


class PacedRegression(SoftmaxRegression):
    """Softmax regression whose training takes its time without using the processor."""

    has_public_data = True  # its points are made up, so its runs repeat in every process

    def __init__(self, name: str, training_s: float) -> None:
        self.name = name
        self._training_s = training_s

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        wait_for_round(settings.round)
        time.sleep(self._training_s)
        return super().train(vector, examples, settings, seed)


task = PacedRegression("tests.support.paced_task:task", TRAINING_S)
quick = PacedRegression("tests.support.paced_task:quick", QUICK_S)
