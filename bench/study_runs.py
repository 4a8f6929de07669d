"""Run one federation for a study, and return its results as JSON data."""

from __future__ import annotations

import hashlib
import time
from collections import Counter

from bench.study_cells import Record
from flobc.chain.callbacks import Observer, RoundReport
from flobc.config.run_settings import RunSettings, build_train_settings, encode_train_settings
from flobc.learning.task import Task
from flobc.learning.tasks import get_task
from flobc.protocol.encoding import encode
from flobc.simulation.runner import run


class Names(Observer):
    """Records the trainers' keys, in the order of their numbers."""

    def __init__(self) -> None:
        self.keys: list[bytes] = []

    def on_round(self, report: RoundReport) -> None:
        self.keys = [trainer.key for trainer in report.trainers]


def compute_settings_digest(settings: RunSettings) -> str:
    """Return a digest of the chain's parameters and of the training settings.

    Defaults can change between releases. This digest distinguishes runs with old defaults from runs with new defaults.
    """
    training = build_train_settings(get_task(settings.task).default_settings, settings.training)
    return hashlib.sha256(encode(settings.params) + encode_train_settings(training).encode()).hexdigest()[:16]


def measure_federated(settings: RunSettings, task: Task | None = None) -> Record:
    """Run a federation. Return its test accuracy by round, and each trainer's update counts and final trust.

    Lists are in the order of the trainers' numbers. Superseded updates are not counted.
    """
    started = time.monotonic()
    names = Names()
    result = run(settings, task=task, observer=names)
    final = result.tests[max(result.tests)]
    accepted = Counter(decision.trainer for block in result.blocks for decision in block.accepted)
    rejected = Counter(decision.trainer for block in result.blocks for decision in block.rejected)
    return {
        "accuracy": final.accuracy,
        "loss": final.loss,
        "curve": [round(test.accuracy, 6) for test in result.tests.values()],
        "accepted": [accepted[key] for key in names.keys],
        "rejected": [rejected[key] for key in names.keys],
        "trust_shares": [round(share, 6) for share in result.trust.values()],
        "seconds": round(time.monotonic() - started, 1),
    }
