"""The example's numpy task with one missing value in one place of the training data, and one in the validation data."""

import numpy as np

from examples.numpy_task import SoftmaxRegression
from flobc.learning.task_api.task import DataSource, Examples, Splits

TRAINING_PLACE, VALIDATION_PLACE = (7, 1), (11, 0)


class GappyRegression(SoftmaxRegression):
    """Softmax regression on data that has not been cleaned."""

    name = "tests.support.gappy_task:task"

    def load(self, source: DataSource) -> Splits:
        splits = super().load(source)
        return Splits(_lose(splits.train, TRAINING_PLACE), _lose(splits.validation, VALIDATION_PLACE), splits.test)


def _lose(examples: Examples, place: tuple[int, int]) -> Examples:
    features = examples.features.copy()
    features[place] = np.nan
    return Examples(features, examples.labels)


task = GappyRegression()
