"""Softmax regression on scikit-learn's digits. A service also waits, so that two cores can stand for ten machines.

It is written in numpy, because ten imports of torch would cost more CPU time than a whole row. A simulation never
waits: its scenario has the durations.
"""

import os
import time
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path

import numpy as np

import flobc
from flobc import DataSource, Evaluation, Examples, ModelInfo, Splits, TensorInfo, TrainResult, TrainSettings, Vector
from flobc.research.simulation.scenario import SpeedsScenario
from flobc.research.simulation.stragglers import Speeds

PIXELS = 64
CLASSES = 10
STEPS = 12
TRAINING_S = 1.2
"""About ten times the CPU time that all services need for a round, so that they rarely wait for a core."""
EVALUATION_S = 0.05
REFERENCE_S = 0.15
"""A validator's short training. With its evaluation, a scoring pass waits for a sixth of a trainer's training."""

IS_TRAINER = "FLOBC_LEDGERS" in os.environ
IS_VALIDATOR = "FLOBC_VALIDATOR_PARTITION" in os.environ


@dataclass(frozen=True)
class PaddedDigits:
    """A linear model of the digits. Single trainings differ from their mean duration by up to ``variation``."""

    variation: str
    name = "padded-digits"
    # At this rate, the accuracy still rises in the last rounds, so a lost or a further training shows in it.
    default_settings = TrainSettings(learning_rate=0.03, epochs=None, steps=STEPS, batch_size=16)

    def model_info(self) -> ModelInfo:
        return ModelInfo((TensorInfo("weights", (PIXELS, CLASSES), "float32", "train"),))

    def initial_vector(self, seed: int) -> Vector:
        return 0.1 * np.random.default_rng(seed).standard_normal(PIXELS * CLASSES, dtype=np.float32)

    def load(self, source: DataSource) -> Splits:
        # The file is read directly, because importing scikit-learn would take each process two seconds.
        sklearn_folder = Path(find_spec("sklearn").origin).parent
        table = np.loadtxt(sklearn_folder / "datasets/data/digits.csv.gz", delimiter=",")

        pixels = table[:, :-1] / 16  # the file has values from 0 to 16
        features = (pixels - pixels.mean(axis=0)).astype(np.float32)
        labels = table[:, -1].astype(np.int64)
        return flobc.split_three_ways(Examples(features, labels), validation=420, test=500)

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        """Train with SGD, and wait after each step, so that the training takes as long as on a slower machine."""
        public_seed = flobc.get_public_seed(seed)
        generator = np.random.default_rng(public_seed)
        step_s = self._draw_training_s(public_seed) / settings.steps

        if IS_TRAINER:  # the benchmark's clock starts with the trainers' first trainings
            with Path(os.environ["FLOBC_DATA"], "starts").open("a") as starts:
                print(time.time(), file=starts)

        vector = vector.copy()
        for step in range(1, settings.steps + 1):
            batch = examples[generator.integers(len(examples), size=settings.batch_size)]
            errors = predict(vector, batch.features)
            errors[np.arange(len(batch)), batch.labels] -= 1  # now the cross-entropy's gradient for the logits
            summed_gradient = (batch.features.T @ errors).ravel()
            vector -= np.float32(settings.learning_rate / len(batch)) * summed_gradient

            if step_s:
                time.sleep(step_s)
            if flobc.should_stop(step):
                break
        return TrainResult(vector, len(examples), measure(vector, examples).loss, step)

    def evaluate(self, vector: Vector, examples: Examples) -> Evaluation:
        if IS_VALIDATOR:
            time.sleep(EVALUATION_S)
        return measure(vector, examples)

    def _draw_training_s(self, public_seed: int) -> float:
        """Return how long this node waits in a training. A trainer draws the same durations as a simulated one."""
        if not IS_TRAINER:
            return REFERENCE_S if IS_VALIDATOR else 0

        scenario = SpeedsScenario.model_validate({"training": f"{TRAINING_S}s", "variation": self.variation})
        speeds = Speeds(scenario, int(os.environ["FLOBC_SHARDS"]), int(os.environ["FLOBC_SEED"]))
        return speeds.draw_training_ms(int(os.environ["FLOBC_INDEX"]), public_seed) / 1000


def predict(vector: Vector, features: Vector) -> Vector:
    """Return the probabilities of the classes, (N, 10)."""
    logits = features @ vector.reshape(PIXELS, CLASSES)
    powers = np.exp(logits - logits.max(axis=1, keepdims=True))
    return powers / powers.sum(axis=1, keepdims=True)


def measure(vector: Vector, examples: Examples) -> Evaluation:
    probabilities = predict(vector, examples.features)
    right = probabilities[np.arange(len(examples)), examples.labels]
    accuracy = float(np.mean(probabilities.argmax(axis=1) == examples.labels))
    return Evaluation(float(-np.log(np.maximum(right, 1e-12)).mean()), accuracy, len(examples))


steady = PaddedDigits("0%")
"""For the calibration, which would count the wait for a round's slowest trainer as the validators' work."""
varying = PaddedDigits("20%")
"""For the rows. If all trainings ended at once, the operating system would choose the updates of a ``bap`` round."""
