"""A model of three classes, and validation data with labels that it does not have."""

import numpy as np
from torch import nn

from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.task_api.task import DataSource, Examples, Splits

FEATURES, CLASSES, EXAMPLES = 4, 3, 24


def load(_: DataSource) -> Splits:
    """Return examples of zeros; those for validators have more classes than the model."""
    features = np.zeros((EXAMPLES, FEATURES), np.float32)
    known, unknown = (Examples(features, np.arange(EXAMPLES) % classes) for classes in (CLASSES, 2 * CLASSES))
    return Splits(known, unknown, known)


task = TorchTask("tests.support.misfit_task:task", lambda: nn.Linear(FEATURES, CLASSES), load)
