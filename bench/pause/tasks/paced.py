"""A tiny model whose steps take a fixed time on the trainer's device. Two trainings at once share that device."""

import os
import threading
import time

import numpy as np
from torch import Tensor, nn

from flobc import DataSource, Examples, Splits, TorchTask, TrainSettings, split_three_ways

IS_TRAINER = "FLOBC_LEDGERS" in os.environ
STEP_S = 0.05
DEVICE = threading.Lock()


class PacedModel(nn.Linear):
    def forward(self, features: Tensor) -> Tensor:
        if IS_TRAINER and self.training:
            with DEVICE:
                time.sleep(STEP_S)
        return super().forward(features)


def load(_: DataSource) -> Splits:
    features = np.random.default_rng(0).standard_normal((1_000, 4), dtype=np.float32)
    return split_three_ways(Examples(features, (features[:, 0] > 0).astype(np.int64)), validation=200, test=100)


task = TorchTask("paced", lambda: PacedModel(4, 2), load, TrainSettings(learning_rate=0.005, epochs=None, steps=20))
