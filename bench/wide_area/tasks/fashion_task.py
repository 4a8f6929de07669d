"""The training of ``fashion_training.py`` as a task of FLoBC."""

from __future__ import annotations

import math

import fashion_training as training

from flobc.learning.task_api.task import (
    DataSource,
    Evaluation,
    Examples,
    ModelInfo,
    Splits,
    TensorInfo,
    TrainResult,
    TrainSettings,
    Vector,
)


class FashionTask:
    """Each trainer also stores the model from which it starts, so that the benchmark can test it later."""

    name = "fashion_task:task"
    default_settings = TrainSettings(learning_rate=training.LEARNING_RATE, batch_size=training.BATCH_SIZE)
    has_own_loop = False  # it trains with SGD, as its settings say

    def model_info(self) -> ModelInfo:
        return ModelInfo(tuple(TensorInfo(name, shape, "float32", "train") for name, shape in training.SHAPES.items()))

    def initial_vector(self, seed: int) -> Vector:
        return training.draw_model()

    def load(self, source: DataSource) -> Splits:
        return Splits(*(Examples(*training.load_examples(name)) for name in ("train", "validation", "test")))

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        training.save_model(vector, settings.round - 1)
        trained = training.train(vector, examples.features, examples.labels, settings.round)
        return TrainResult(trained, len(examples), math.nan)

    def evaluate(self, vector: Vector, examples: Examples) -> Evaluation:
        return Evaluation(*training.evaluate(vector, examples.features, examples.labels), len(examples))


task = FashionTask()
