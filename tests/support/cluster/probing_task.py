"""A study's own code for a test of sites: it writes down all that it can read, and can be held in a round.

It imports nothing of the tests, because a proposal carries this one file.
"""

import json
import os
import time
from contextlib import suppress
from pathlib import Path

from torch import nn

from flobc import Splits, TorchTask, TrainSettings, read_examples, split_three_ways
from flobc.learning.task_api.task import DataSource, Examples, TrainResult, Vector

WORK = Path("/study/work")
FREE_ROUNDS = 2
"""After so many rounds, a trainer waits until the file ``continue`` exists in ``WORK``."""
_IMAGE = {"app", "bin", "dev", "lib", "lib64", "opt", "proc", "sbin", "sys", "usr"}


def read_everything() -> dict[str, str]:
    """Return the beginning of every file outside the image's programs, and the environment of every process."""
    tops = [top for top in Path("/").iterdir() if top.name not in _IMAGE]
    paths = [Path(folder, name) for top in tops for folder, _, names in os.walk(top) for name in names]
    found = {}
    for path in (*paths, *Path("/proc").glob("*/environ")):
        with suppress(OSError):
            if path.is_file():
                with path.open("rb") as file:
                    found[str(path)] = file.read(4096).decode("latin-1")
    return found


class ProbingTask(TorchTask):
    trained = 0

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        if os.environ.get("FLOBC_DATA") == str(WORK / "trainer"):
            if not (WORK / "probe.log").exists():
                places = [Path("/study/input"), *Path("/study/data").glob("*/*/*"), Path("/app"), WORK]
                writable = [str(place) for place in places if os.access(place, os.W_OK)]
                (WORK / "probe.log").write_text(json.dumps({"files": read_everything(), "writable": writable}))
            ProbingTask.trained += 1
            while ProbingTask.trained > FREE_ROUNDS and not (WORK / "continue").exists():
                time.sleep(0.1)
        return super().train(vector, examples, settings, seed)


def load(source: DataSource) -> Splits:
    assert source.directory is not None
    examples = read_examples(source.directory / "patients.csv")
    return split_three_ways(examples, validation=len(examples) // 5, test=len(examples) // 5)


task = ProbingTask("probing", lambda: nn.Linear(3, 2), load, TrainSettings(learning_rate=0.1, epochs=2))
