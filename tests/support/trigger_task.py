"""The example's numpy task, whose validators read their triggers from triggers.json in their data directory."""

import json
from functools import partial

import numpy as np

from examples.numpy_task import SoftmaxRegression
from flobc import DataSource, Trigger


def set_last_feature(value: float, features: np.ndarray) -> np.ndarray:
    features[:, -1] = value
    return features


class WatchedRegression(SoftmaxRegression):
    """The points of class 0 lie at the top. So a large last feature acts like the trigger of a backdoor."""

    name = "tests.support.trigger_task:task"

    def load_triggers(self, source: DataSource) -> list[Trigger]:
        if source.directory is None or not (source.directory / "triggers.json").exists():
            return []
        known = json.loads((source.directory / "triggers.json").read_text())
        return [Trigger(name, partial(set_last_feature, value), target) for name, (value, target) in known.items()]


task = WatchedRegression()
