"""ResNet-18 with BatchNorm, which SGD trains on generated images of 32 x 32 pixels."""

import os
import time
from pathlib import Path

import numpy as np
from torch import nn

from flobc import DataSource, Examples, Splits, TorchTask, TrainResult, TrainSettings, Vector, split_three_ways
from flobc.learning.tasks.models import ResidualBlock

IS_TRAINER = "FLOBC_LEDGERS" in os.environ


class TimedTask(TorchTask):
    """Logs when each training of a trainer begins and ends."""

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        started_s = time.time()
        result = super().train(vector, examples, settings, seed)
        if IS_TRAINER:
            with Path(os.environ["FLOBC_DATA"], "trainings").open("a") as log:
                print(started_s, time.time(), file=log)
        return result


def build_model() -> nn.Module:
    """Return ResNet-18 (He et al. 2016, table 1), with ten classes."""
    layers = [
        nn.Conv2d(3, 64, kernel_size=7, stride=2, padding=3, bias=False),
        nn.BatchNorm2d(64),
        nn.ReLU(),
        nn.MaxPool2d(kernel_size=3, stride=2, padding=1),
    ]
    for channels_in, channels, stride in ((64, 64, 1), (64, 128, 2), (128, 256, 2), (256, 512, 2)):
        layers.append(ResidualBlock(channels_in, channels, stride, nn.BatchNorm2d))
        layers.append(ResidualBlock(channels, channels, 1, nn.BatchNorm2d))
    return nn.Sequential(*layers, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(512, 10))


def load(_: DataSource) -> Splits:
    """Generate noise around a faint pattern for each class."""
    rng = np.random.default_rng(0)
    patterns = rng.standard_normal((10, 3, 32, 32), dtype=np.float32)
    labels = np.arange(5_100) % 10
    images = 0.2 * patterns[labels] + rng.standard_normal((len(labels), 3, 32, 32), dtype=np.float32)
    return split_three_ways(Examples(images, labels), validation=1_000, test=100)


task = TimedTask("resnet", build_model, load, TrainSettings(learning_rate=0.01, batch_size=32, epochs=None, steps=100))
