"""Tiny experiments whose task is plain numpy, and made-up records of trials."""

from collections.abc import Sequence
from typing import Any

from flobc.research.experiments.definition import read_experiment
from flobc.research.experiments.measures import TrialResult
from flobc.research.experiments.statistics import PartResults, Points

TINY = """
title: Tiny
question: Does it run?
seeds: 2
simulation:
  run: {task: "examples.numpy_task:task", trainers: 4, validators: 4, rounds: 2, sync: bsp}
parts:
  - name: one
    target: 50
    axes:
      - {name: trust, key: run.trust, values: [none, penalty]}
    measures: [final_accuracy, target_round, payload_kb, seconds, lowest_trust]
    charts:
      - {kind: curves, title: By round, x: round, lines: trust}
      - {kind: curves, title: By time, x: time, lines: trust}
      - {kind: trust, title: Trust, panels: trust}
      - {kind: points, title: Accuracy, measure: final_accuracy, x: trust}
paper:
  - claim: It learns.
    source: ours
    part: one
    measure: final_accuracy
    over: trust
    at_least: 50
"""


def make_result(accuracies: Sequence[float], **others: Any) -> TrialResult:
    """What a trial with these test accuracies (shares) by round might have found, a second for each round."""
    heights = list(range(1, len(accuracies) + 1))

    record = {
        "status": "finished",
        "height": len(accuracies),
        "head": "",
        "reason": "",
        "network_bytes": {},
        "virtual_ms": 1000 * len(accuracies),
        "rounds": {
            "height": heights,
            "virtual_ms": [1000 * height for height in heights],
            "test_accuracy": list(accuracies),
            "accepted": [3] * len(accuracies),
            "rejected": [{"low_score": 1}] * len(accuracies),
            "unused": [2] * len(accuracies),
            "lost": [1] * len(accuracies),
            "payload_bytes": [100] * len(accuracies),
            "log_bytes": [10] * len(accuracies),
        },
        "trainers": {"trust_share": [0.6, 0.3, 0.1], "mean_weight": [0.5, 0.5, 0.0], "attack": ["", "", "nan"]},
        "trust": [],
    }
    return TrialResult({**record, **others})


def make_part_results(text: str, values: dict[tuple[Points, int], TrialResult]) -> PartResults:
    """The first part of an experiment, with results by points and seed."""
    experiment = read_experiment("made.yaml", text).experiment
    return PartResults(experiment.parts[0], values, experiment.seeds)
