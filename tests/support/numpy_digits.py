"""A task with ten classes that takes milliseconds, for tests that need many rounds of real learning."""

import math

import numpy as np

import flobc
from flobc import Examples, Vector
from flobc.learning.tasks import get_task

PIXELS = 64
CLASSES = 10


class NumpyDigits:
    """Softmax regression on the shipped digits, with plain SGD."""

    name = "numpy-digits"
    default_settings = flobc.TrainSettings(learning_rate=0.2, batch_size=32, epochs=None, steps=8)

    def model_info(self) -> flobc.ModelInfo:
        return flobc.ModelInfo((flobc.TensorInfo("weights", (PIXELS, CLASSES), "float32", "train"),))

    def initial_vector(self, seed: int) -> Vector:
        return 0.01 * np.random.default_rng(seed).standard_normal(PIXELS * CLASSES, dtype=np.float32)

    def load(self, source: flobc.DataSource) -> flobc.Splits:
        return get_task("digits").load(source)

    def train(self, vector: Vector, examples: Examples, settings: flobc.TrainSettings, seed: int) -> flobc.TrainResult:
        rng = np.random.default_rng(flobc.get_public_seed(seed))
        steps = settings.steps or (settings.epochs or 1) * math.ceil(len(examples) / settings.batch_size)
        pixels = examples.features.reshape(-1, PIXELS)

        vector = vector.copy()
        for rows in np.resize(rng.permutation(len(examples)), (steps, settings.batch_size)):
            errors = _predict(vector, pixels[rows])
            errors[np.arange(len(rows)), examples.labels[rows]] -= 1
            vector -= np.float32(settings.learning_rate / len(rows)) * (pixels[rows].T @ errors).ravel()

        return flobc.TrainResult(vector, len(examples), self.evaluate(vector, examples).loss)

    def evaluate(self, vector: Vector, examples: Examples) -> flobc.Evaluation:
        chances = _predict(vector, examples.features.reshape(-1, PIXELS))
        right = chances[np.arange(len(examples)), examples.labels]
        accuracy = float(np.mean(chances.argmax(1) == examples.labels))
        return flobc.Evaluation(float(-np.log(right + 1e-12).mean()), accuracy, len(examples))


def _predict(vector: Vector, pixels: Vector) -> Vector:
    logits = pixels @ vector.reshape(PIXELS, CLASSES)
    odds = np.exp(logits - logits.max(1, keepdims=True))
    return odds / odds.sum(1, keepdims=True)
