"""Each measure equals a value that is computed from the stored chain by other means."""

import statistics
from pathlib import Path

import pytest

from examples.numpy_task import task
from flobc.learning.learners.task_adapter import as_workload
from flobc.protocol.blocks import Reason
from flobc.research.experiments.measures import MEASURES, TrialResult, measure, measure_simulation
from flobc.research.experiments.statistics import build_bytes_curve, build_time_curve, build_trust_curves
from flobc.research.simulation.run_result import RunResult
from flobc.research.simulation.runner import run_trial
from flobc.research.simulation.scenario_loader import read_simulation

RUN = 'run: {task: "examples.numpy_task:task", trainers: 5, validators: 1, rounds: 7'
ATTACKED = f"""{RUN}, sync: ssp, codec: float32}}
speeds: {{training: 3s, stragglers: [{{trainers: [0], factor: 4}}]}}
attacks: {{trainers: ["sign_flip@[3]", "nan@[4]"]}}
"""


@pytest.fixture(scope="module")
def chain(tmp_path_factory: pytest.TempPathFactory) -> RunResult:
    folder: Path = tmp_path_factory.mktemp("chain")
    return run_trial(read_simulation("trial.yaml", ATTACKED), as_workload(task), directory=folder)[0]


@pytest.fixture(scope="module")
def trial() -> TrialResult:
    return TrialResult(measure_simulation(read_simulation("trial.yaml", ATTACKED), as_workload(task)))


def test_measures_of_updates_and_trust(chain: RunResult, trial: TrialResult) -> None:
    decisions = [decision for block in chain.blocks for decision in block.body.decisions]
    attackers = chain.trainer_keys[3:]
    rejected = [each for each in decisions if each.reason in (Reason.FAULT, Reason.LOW_SCORE, Reason.LOW_TRUST)]
    attackers_weight = sum(each.share for each in decisions if each.trainer in attackers)
    trust = [chain.trust[index] for index in range(5)]
    size = len(chain.vector)

    expected = {
        "height": 7,
        "accepted": sum(decision.share > 0 for decision in decisions) / 7,
        "rejected_share": 100 * len(rejected) / len(decisions),
        "trainings": len(decisions) + sum(row["reason"] != "open" for row in chain.undecided),
        "payload_kb": sum(header.size_bytes for block in chain.blocks for header in block.body.headers) / 7_000,
        "attackers_weight": 100 * attackers_weight / sum(decision.share for decision in decisions),
        "attackers_trust": 100 * sum(trust[3:]),
        "highest_trust": 100 * max(trust),
        "lowest_trust": 100 * min(trust),
        "lowest_honest_trust": 100 * min(trust[:3]),
        "bits_per_parameter": 8 * (chain.blocks[0].body.headers[0].size_bytes + 4 * size) / size,
        "evidence": sum(len(block.body.evidence) for block in chain.blocks),
        "stopped": 0,
    }
    assert rejected
    assert {name: MEASURES[name].compute(trial, None) for name in expected} == pytest.approx(expected, abs=1e-3)


def test_measures_of_accuracy_and_time(chain: RunResult, trial: TrialResult) -> None:
    accuracies = [100 * (chain.tests[height].accuracy or 0) for height in range(1, 8)]
    best_round = accuracies.index(max(accuracies)) + 1
    elapsed_s = [sum(chain.reports[height].duration_ms for height in range(1, end + 1)) / 1000 for end in range(8)]

    expected = {
        "final_accuracy": 100 * task.evaluate(chain.vector, chain.test_set).accuracy,
        "settled_accuracy": statistics.fmean(accuracies[2:]),
        "best_accuracy": max(accuracies),
        "best_round": best_round,
        "target_round": best_round,
        "target_s": elapsed_s[best_round],
        "virtual_s": elapsed_s[7],
        "rounds_per_minute": 7 * 60 / elapsed_s[7],
    }
    actual = {name: MEASURES[name].compute(trial, max(accuracies) - 1e-3) for name in expected}
    assert actual == pytest.approx(expected, rel=5e-3)


def test_the_axis_of_bytes_counts_every_update_and_download(chain: RunResult, trial: TrialResult) -> None:
    sent_bytes = sum(header.size_bytes + 400 for block in chain.blocks for header in block.body.headers)
    received_bytes = 7 * 5 * 4 * len(chain.vector)
    assert sum(len(block.body.headers) for block in chain.blocks) > 7 * 5, "fast trainers send several updates"
    assert build_bytes_curve([trial]).xs[-1] == pytest.approx((sent_bytes + received_bytes) / 5e6, rel=0.1)


def test_blocks_without_a_step_do_not_lower_the_attackers_weight() -> None:
    """The attacker has a quarter of the weight in one block of ten, and the other blocks take no step."""
    record = {"trainers": {"mean_weight": [0.075, 0.025], "attack": ["", "alie"]}}
    assert MEASURES["attackers_weight"].compute(TrialResult(record), None) == pytest.approx(25)


def test_a_median_gives_the_attackers_no_known_weight() -> None:
    text = f'{RUN}, preset: fedavg, aggregator: median}}\nattacks: {{trainers: ["sign_flip@[3]"]}}'
    assert MEASURES["attackers_weight"].compute(TrialResult(measure(text, None, None, None)), None) is None


def test_a_chain_without_blocks_has_the_accuracy_of_its_first_model(chain: RunResult) -> None:
    stalled = TrialResult(measure(f"{RUN}, time_limit: 1s}}\nspeeds: {{training: 9s}}", None, None, None))
    first_accuracy = task.evaluate(chain.prepared.initial_model, chain.test_set).accuracy
    assert stalled.record["height"] == 0
    assert MEASURES["final_accuracy"].compute(stalled, None) == pytest.approx(100 * first_accuracy)


def test_the_trust_of_a_late_trainer_starts_in_the_round_in_which_it_joins() -> None:
    text = f"{RUN}, admission: open}}\nchurn: {{events: [{{at: 3s, what: join, trainers: [1]}}]}}"
    curves = build_trust_curves([TrialResult(measure(text, None, None, None))])
    shares = [estimate.mean for estimate in curves[1].estimates]
    assert len(shares) == 7
    assert shares[0] == 0 < shares[-1]


def test_pooled_training_has_no_measure_of_a_chain_or_of_untested_rounds() -> None:
    pooled = TrialResult(measure(f"{RUN}}}", "kept", None, None))
    names = {name for name in MEASURES if MEASURES[name].compute(pooled, 1) is not None}
    assert names - {"worst_site_accuracy"} == {"final_accuracy", "settled_accuracy", "accuracy_gain"}
    assert not build_time_curve([pooled], None).xs
