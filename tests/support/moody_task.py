"""The example's numpy task, whose model and scoring get worse when a test says so."""

import dataclasses
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from flobc.learning.task_api.task import Evaluation, Examples, Vector
from tests.support.paced_task import TRAINING_S, PacedRegression

MOODS = "FLOBC_TEST_MOODS"
"""Names the folder in which a test leaves moods, in the environment that services inherit."""
WORSE = 5.0


class MoodyRegression(PacedRegression):
    """Softmax regression that looks for a mood of its validator at every evaluation."""

    def evaluate(self, vector: Vector, examples: Examples) -> Evaluation:
        actual = super().evaluate(vector, examples)
        if _has_mood("worse", os.getppid()):
            return dataclasses.replace(actual, loss=actual.loss + WORSE)
        if _has_mood("blind", os.getppid()):
            return dataclasses.replace(actual, loss=float("nan"))
        return actual


task = MoodyRegression("tests.support.moody_task:task", TRAINING_S)


def _has_mood(mood: str, pid: int) -> bool:
    folder = os.environ.get(MOODS)
    return folder is not None and Path(folder, f"{mood}-{pid}").exists()


@contextmanager
def in_mood(folder: Path, mood: str, *pids: int | None) -> Iterator[None]:
    """Put services into a mood for the length of the block."""
    with ExitStack() as ending:
        for pid in pids:
            path = folder / f"{mood}-{pid}"
            path.touch()
            ending.callback(path.unlink)
        yield
