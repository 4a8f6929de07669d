"""Softmax regression in plain numpy. A task does not need torch. Try it with: flobc run numpy_task.py."""

import numpy as np

from flobc import (
    DataSource,
    Evaluation,
    Examples,
    ModelInfo,
    Splits,
    Suggestions,
    TensorInfo,
    TrainResult,
    TrainSettings,
    Vector,
    get_public_seed,
    should_stop,
    split_three_ways,
)

FEATURES = 2
CLASSES = 3


class SoftmaxRegression:
    """A linear model that assigns points in the plane to one of three clouds."""

    name = "numpy-softmax"
    default_settings = TrainSettings(learning_rate=0.5, epochs=5)

    def suggest_settings(self, trainers: int) -> Suggestions:
        """Optional: name the settings that ``train`` ignores, so that FLoBC refuses them."""
        del trainers
        ignored = ("optimizer", "momentum", "steps", "proximal_mu", "weight_decay", "clip_norm", "autocast")
        return Suggestions(unread=dict.fromkeys(ignored, "it runs epochs of plain gradient descent"))

    def model_info(self) -> ModelInfo:
        """Return the weights and the bias; the flat vector holds them in this order."""
        weights = TensorInfo("weights", (FEATURES, CLASSES), "float32", "train")
        return ModelInfo((weights, TensorInfo("bias", (CLASSES,), "float32", "train")))

    def initial_vector(self, seed: int) -> Vector:
        """Return small random values."""
        rng = np.random.default_rng(seed)
        return 0.01 * rng.standard_normal(self.model_info().size, dtype=np.float32)

    def load(self, source: DataSource) -> Splits:
        """Generate 600 points; a real task would read them from ``source.directory``."""
        del source
        rng = np.random.default_rng(7)
        labels = np.arange(600) % CLASSES
        centres = np.array([[0.0, 3.0], [3.0, -2.0], [-3.0, -2.0]])
        points = centres[labels] + rng.standard_normal((600, FEATURES))
        return split_three_ways(Examples(points.astype(np.float32), labels), validation=150, test=150)

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        """Minimise the cross-entropy by gradient descent, batch by batch."""
        # The order of batches protects nothing. Noise that hides examples must come from the secret ``seed`` itself.
        rng = np.random.default_rng(get_public_seed(seed))
        vector = vector.copy()
        orders = [rng.permutation(len(examples)) for _ in range(settings.epochs or 1)]
        starts = range(0, len(examples), settings.batch_size)
        batches = (examples[order[start : start + settings.batch_size]] for order in orders for start in starts)

        for step, batch in enumerate(batches, 1):
            errors = _predict(vector, batch.features)
            errors[np.arange(len(batch)), batch.labels] -= 1.0
            gradient = np.concatenate([(batch.features.T @ errors).ravel(), errors.sum(axis=0)])
            vector -= np.float32(settings.learning_rate / len(batch)) * gradient
            if should_stop(step):  # optional: lets the trainer train during the pause under ssp and bap
                break
        return TrainResult(vector, len(examples), self.evaluate(vector, examples).loss, step)

    def evaluate(self, vector: Vector, examples: Examples) -> Evaluation:
        """Return the mean cross-entropy and the share of correct answers."""
        shares = _predict(vector, examples.features)
        right = shares[np.arange(len(examples)), examples.labels]
        accuracy = float(np.mean(shares.argmax(axis=1) == examples.labels))
        return Evaluation(float(-np.log(np.maximum(right, 1e-12)).mean()), accuracy, len(examples))


def _predict(vector: Vector, features: Vector) -> Vector:
    weights = vector[: FEATURES * CLASSES].reshape(FEATURES, CLASSES)
    logits = features @ weights + vector[FEATURES * CLASSES :]
    powers = np.exp(logits - logits.max(axis=1, keepdims=True))
    shares: Vector = powers / powers.sum(axis=1, keepdims=True)
    return shares


task = SoftmaxRegression()
