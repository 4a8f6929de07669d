"""Tasks without torch: a flat float32 vector goes in and comes out, and FLoBC asks for nothing else."""

from typing import Any

import numpy as np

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
from tests.zoo.data import load_table


class ScikitTask:
    """Softmax regression as scikit-learn trains it."""

    name = "scikit"
    default_settings = TrainSettings(learning_rate=0.05, epochs=2)

    def model_info(self) -> ModelInfo:
        return ModelInfo(
            (TensorInfo("coef", (3, 8), "float32", "train"), TensorInfo("intercept", (3,), "float32", "train"))
        )

    def initial_vector(self, seed: int) -> Vector:
        return np.zeros(27, np.float32)

    def load(self, source: DataSource) -> Splits:
        return load_table()(source)

    def _build(self, vector: Vector, settings: TrainSettings, seed: int) -> Any:
        from sklearn.linear_model import SGDClassifier  # noqa: PLC0415

        model = SGDClassifier(
            loss="log_loss", learning_rate="constant", eta0=settings.learning_rate, random_state=seed % 2**32
        )
        model.classes_ = np.arange(3)
        model.coef_ = vector[:24].reshape(3, 8).copy()
        model.intercept_ = vector[24:].copy()
        return model

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        model = self._build(vector, settings, seed)
        for _ in range(settings.epochs or 1):
            model.partial_fit(examples.features, examples.labels, classes=np.arange(3))
        actual = np.concatenate([model.coef_.ravel(), model.intercept_]).astype(np.float32)
        return TrainResult(actual, len(examples), self.evaluate(actual, examples).loss)

    def evaluate(self, vector: Vector, examples: Examples) -> Evaluation:
        shares = np.clip(self._build(vector, self.default_settings, 0).predict_proba(examples.features), 1e-7, 1)
        losses = -np.log(shares[np.arange(len(examples)), examples.labels])
        return Evaluation(float(losses.mean()), float((shares.argmax(1) == examples.labels).mean()), len(examples))


class FlaxTask:
    """A perceptron in Flax, whose parameters JAX itself makes into one vector."""

    name = "flax"
    default_settings = TrainSettings(learning_rate=0.1, epochs=2, batch_size=16)

    def __init__(self) -> None:
        import flax.linen as nn  # noqa: PLC0415
        import jax  # noqa: PLC0415
        from jax.flatten_util import ravel_pytree  # noqa: PLC0415

        self._jax = jax
        self._numpy = jax.numpy
        self._ravel = ravel_pytree
        self._model = nn.Sequential([nn.Dense(16), nn.relu, nn.Dense(3)])
        _, self._unravel = ravel_pytree(self._draw(0))
        self._step = jax.jit(jax.value_and_grad(self._compute_loss))

    def _draw(self, seed: int) -> Any:
        return self._model.init(self._jax.random.key(seed % 2**31), self._numpy.zeros((1, 8)))

    def _compute_loss(self, vector: Any, features: Any, labels: Any) -> Any:
        scores = self._jax.nn.log_softmax(self._model.apply(self._unravel(vector), features))
        return -scores[self._numpy.arange(len(labels)), labels].mean()

    def model_info(self) -> ModelInfo:
        leaves = self._jax.tree_util.tree_leaves_with_path(self._draw(0))
        return ModelInfo(
            tuple(TensorInfo(self._jax.tree_util.keystr(path), leaf.shape, "float32", "train") for path, leaf in leaves)
        )

    def initial_vector(self, seed: int) -> Vector:
        return np.array(self._ravel(self._draw(seed))[0])

    def load(self, source: DataSource) -> Splits:
        return load_table()(source)

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        generator = np.random.default_rng(seed)
        actual = self._numpy.asarray(vector)
        losses = []
        for _ in range(settings.epochs or 1):
            order = generator.permutation(len(examples))
            for start in range(0, len(order), settings.batch_size):
                rows = order[start : start + settings.batch_size]
                loss, gradient = self._step(actual, examples.features[rows], examples.labels[rows])
                actual = actual - settings.learning_rate * gradient
                losses.append(float(loss))
        return TrainResult(np.array(actual), len(examples), float(np.mean(losses)))

    def evaluate(self, vector: Vector, examples: Examples) -> Evaluation:
        scores = np.array(self._model.apply(self._unravel(self._numpy.asarray(vector)), examples.features))
        loss = float(self._compute_loss(self._numpy.asarray(vector), examples.features, examples.labels))
        return Evaluation(loss, float((scores.argmax(1) == examples.labels).mean()), len(examples))
