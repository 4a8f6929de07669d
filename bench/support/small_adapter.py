"""A fine-tuning that takes a second: a frozen layer with LoRA and a new head, trained with Adam.

As in a language model, the features have a large common part, so the loss hardly falls at first. It is written in NumPy
because a search needs hundreds of runs, and PyTorch takes three times as long for such small batches.
"""

import math
from functools import cache
from pathlib import Path

import numpy as np

import flobc
from flobc import Examples, Vector
from flobc.learning.data.mnist_files import read_idx_bytes, require_image_set

CLASSES = (0, 2, 3, 4)
"""Fashion-MNIST's T-shirts, pullovers, dresses and coats."""
SHAPES = {"down": (196, 8), "up": (8, 64), "head": (64, 4), "bias": (4,)}
LORA_SCALE = 2
_rng = np.random.default_rng(0)
FROZEN = 0.3 / 14 * _rng.standard_normal((196, 64), np.float32)
COMMON = _rng.standard_normal(64, np.float32)


class SmallAdapter:
    """The task. It tells four kinds of clothes apart."""

    name = "small-adapter"
    default_settings = flobc.TrainSettings(
        optimizer="adam", learning_rate=2e-3, batch_size=16, clip_norm=1.0, epochs=None, steps=8
    )

    def model_info(self) -> flobc.ModelInfo:
        """Return the trained tensors."""
        return flobc.ModelInfo(tuple(flobc.TensorInfo(*item, "float32", "train") for item in SHAPES.items()))

    def initial_vector(self, seed: int) -> Vector:
        """Return PyTorch's initialisation, with an adapter that changes nothing yet."""
        vector = np.random.default_rng(seed).uniform(-1, 1, self.model_info().size).astype(np.float32)
        for tensor, scale in zip(_split(vector), (1 / 14, 0, 1 / 8, 1 / 8), strict=True):
            tensor[:] *= scale
        return vector

    def load(self, source: flobc.DataSource) -> flobc.Splits:
        """Return 3,000 standardised images of 14x14 pixels."""
        examples = _read_images(require_image_set("fashion-mnist", source.directory))
        return flobc.split_three_ways(examples, validation=384, test=1000)

    def train(self, vector: Vector, examples: Examples, settings: flobc.TrainSettings, seed: int) -> flobc.TrainResult:
        """Take steps of Adam, or of SGD if validators or attackers ask for it."""
        rng = np.random.default_rng(flobc.get_public_seed(seed))
        steps = settings.steps or (settings.epochs or 1) * math.ceil(len(examples) / settings.batch_size)

        vector = vector.copy()
        mean = np.zeros_like(vector)
        square = np.zeros_like(vector)
        batches = np.resize(rng.permutation(len(examples)), (steps, settings.batch_size))
        for step, rows in enumerate(batches, 1):
            change = _compute_gradient(vector, examples[rows])
            if settings.clip_norm:
                change /= max(1.0, float(np.linalg.norm(change)) / settings.clip_norm)
            if settings.optimizer != "sgd":
                mean += 0.1 * (change - mean)
                square += 0.001 * (change**2 - square)
                change = mean / (1 - 0.9**step) / (np.sqrt(square / (1 - 0.999**step)) + 1e-8)
            vector -= settings.learning_rate * change

        return flobc.TrainResult(vector, len(examples), self.evaluate(vector, examples[rows]).loss)

    def evaluate(self, vector: Vector, examples: Examples) -> flobc.Evaluation:
        """Return the cross-entropy and the accuracy."""
        _, _, chances = _forward(vector, examples.features)
        right = chances[np.arange(len(examples)), examples.labels]
        accuracy = float(np.mean(chances.argmax(1) == examples.labels))
        return flobc.Evaluation(float(-np.log(right + 1e-12).mean()), accuracy, len(examples))


@cache
def _read_images(directory: Path) -> Examples:
    images, labels = read_idx_bytes(directory, "t10k")
    rows = np.flatnonzero(np.isin(labels, CLASSES))[:3000]
    halved = images[rows].reshape(-1, 14, 2, 14, 2).mean((2, 4), dtype=np.float32)
    pixels = (halved.reshape(-1, 196) / 255 - 0.286) / 0.32
    return Examples(pixels, np.searchsorted(CLASSES, labels[rows]).astype(np.int64))


def _split(vector: Vector) -> list[Vector]:
    tensors = []
    for shape in SHAPES.values():
        tensors.append(vector[: math.prod(shape)].reshape(shape))
        vector = vector[math.prod(shape) :]
    return tensors


def _forward(vector: Vector, pixels: Vector) -> tuple[Vector, Vector, Vector]:
    down, up, head, bias = _split(vector)
    inner = pixels @ down  # (N, 8)
    features = np.tanh(pixels @ FROZEN + COMMON + LORA_SCALE * inner @ up)  # (N, 64)
    logits = features @ head + bias  # (N, 4)
    odds = np.exp(logits - logits.max(1, keepdims=True))
    return inner, features, odds / odds.sum(1, keepdims=True)


def _compute_gradient(vector: Vector, batch: Examples) -> Vector:
    _, up, head, _ = _split(vector)
    inner, features, errors = _forward(vector, batch.features)
    errors[np.arange(len(batch)), batch.labels] -= 1
    errors /= len(batch)
    back = LORA_SCALE * (errors @ head.T) * (1 - features**2)  # (N, 64)
    parts = (batch.features.T @ (back @ up.T), inner.T @ back, features.T @ errors, errors.sum(0))
    return np.concatenate([part.ravel() for part in parts])


task = SmallAdapter()
