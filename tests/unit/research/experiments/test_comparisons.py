"""Comparisons within an experiment: the worst of several attacks, a baseline, and the honest trainers alone."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import flobc
from examples.numpy_task import task
from flobc.errors import UsageError
from flobc.node.seeds import derive_seed
from flobc.preparation.data_shards import build_shards
from flobc.protocol.sync_schemes import SyncParams
from flobc.research.experiments.definition import read_experiment
from flobc.research.experiments.measures import MEASURES, MISSED, measure
from flobc.research.experiments.runner import RunOptions, report
from flobc.research.experiments.statistics import choose_worst
from flobc.research.experiments.trials import Overrides, ResourceUsage, TrialStore, list_trials
from flobc.research.simulation.scenario_loader import read_simulation
from tests.support.experiments import make_part_results, make_result
from tests.support.settings import SIMPLE, make_settings, run_exactly

WEAK, STRONG = "sign_flip:factor=1@0.25", "sign_flip:factor=9@0.25"
SEARCH = f"""
title: Search
question: Which factor?
seeds: 2
simulation:
  run: {{task: "examples.numpy_task:task", trainers: 4, rounds: 2}}
parts:
  - name: one
    baseline: {{attack: none}}
    axes:
      - name: attack
        points:
          - {{name: none}}
          - {{name: flip, worst_of: ["{WEAK}", "{STRONG}"]}}
    measures: [final_accuracy, rounds_to_baseline]
"""


def test_each_attack_is_a_trial_and_the_report_shows_the_worst(tmp_path: Path) -> None:
    experiment_file, overrides = read_experiment("search.yaml", SEARCH), Overrides(seeds=1, rounds=7)
    trials = list_trials("search.yaml", experiment_file.experiment, overrides)
    assert [trial.name for trial in trials] == [
        "one/none/seed-1",
        f"one/flip/{WEAK}/seed-1",
        f"one/flip/{STRONG}/seed-1",
    ]
    assert STRONG in trials[2].text
    assert read_simulation("trial.yaml", trials[2].text).settings.rounds == 7

    store = TrialStore(tmp_path, SEARCH)
    for trial, accuracy in zip(trials, (0.9, 0.4, 0.8), strict=True):  # a weak attack may pass where a strong one fails
        store.save(trial, make_result([accuracy]).record, ResourceUsage(trial.digest, 1.0, 1, "a machine", "here"))
    assert report(experiment_file, RunOptions(overrides), trials, store).missing == 0
    (row,) = (line for line in (tmp_path / "report.md").read_text().splitlines() if line.startswith("| flip"))
    assert "| 40" in row
    assert WEAK in row


def test_the_mean_over_seeds_decides_and_only_complete_seeds_count() -> None:
    first = {1: make_result([0.5]), 2: make_result([0.9]), 3: make_result([0.0])}
    second = {1: make_result([0.6]), 2: make_result([0.6])}
    assert {seed: each.attack for seed, each in choose_worst({"a": first, "b": second}).items()} == {1: "b", 2: "b"}
    assert choose_worst({"a": first, "b": {}}) == {}


def test_a_chain_without_blocks_and_a_successful_backdoor_are_the_worst() -> None:
    assert choose_worst({"a": {1: make_result([0.1])}, "b": {1: make_result([])}})[1].attack == "b"
    backdoors = {"loud": {1: make_result([0.5], backdoor=0.1)}, "quiet": {1: make_result([0.9], backdoor=0.8)}}
    assert choose_worst(backdoors)[1].attack == "quiet"


def test_rounds_to_the_baseline_of_the_same_seed() -> None:
    accuracies = {
        ("none", 1): [0.1, 0.9, 0.5],
        ("none", 2): [0.1, 0.2, 0.8],
        ("flip", 1): [0.4, 0.5, 0.6],
        ("flip", 2): [0.4, 0.5, 0.6],
        ("flip", 3): [0.4, 0.5, 0.6],
    }
    actual = make_part_results(
        SEARCH, {((name,), seed): make_result(each) for (name, seed), each in accuracies.items()}
    )
    assert actual.get_values(("flip",), "rounds_to_baseline") == {1: 2, 2: MISSED}


def test_one_lucky_round_does_not_reach_the_baseline() -> None:
    trial = make_result([0.9, 0.1, 0.5, 0.5, 0.5, 0.5, 0.6, 0.6])
    compute = MEASURES["time_to_baseline"].compute
    assert compute(trial, 51.0) == trial.list_tests()[6].virtual_ms / 1000
    assert compute(trial, 60.0) == MISSED


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("    baseline: {attack: none}\n", "", "requires a baseline"),
        ("{attack: none}", "{attack: nobody}", "The axis attack has none, flip"),
        (WEAK, "sign_flop", "did you mean 'sign_flip'"),
    ],
)
def test_invalid_comparisons(old: str, new: str, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        read_experiment("search.yaml", SEARCH.replace(old, new))


def test_absent_trainers_leave_the_mean_of_the_others_on_their_own_shards() -> None:
    params = replace(SIMPLE, sync=SyncParams("bsp"), codec="float32")
    result = run_exactly(make_settings(task, params, trainers=4, rounds=1, workers=1, attacks=("absent@0.25",)), task)
    shards, start = build_shards(make_settings(trainers=4), task), result.prepared.initial_model
    models = [
        task.train(start, shards.trainers[index], task.default_settings, derive_seed(0, "train", index, 0, 0)).vector
        for index in range(3)
    ]
    assert len(result.blocks[0].body.decisions) == 3
    assert np.allclose(result.vector, np.mean(models, axis=0), atol=0.01 * np.abs(models[0] - start).max())


def test_the_worst_site_is_below_the_mean_and_never_an_attacker() -> None:
    text = 'run: {task: "digits:softmax", trainers: 10, rounds: 1}\ndata: {partition: "label:1"}\n'
    record = measure(text + 'attacks: {trainers: ["absent@0.1"]}', None, None, None)
    alone = measure(text + 'attacks: {trainers: ["absent@1"]}', None, None, None)
    assert alone["worst_site"] is None
    assert record["worst_site"] < record["rounds"]["test_accuracy"][-1]


def test_the_report_counts_the_trials_of_each_machine(tmp_path: Path) -> None:
    """A trial in the directory that the experiment no longer has does not count."""
    experiment_file = read_experiment("search.yaml", SEARCH)
    trials = list_trials("search.yaml", experiment_file.experiment, Overrides())
    store = TrialStore(tmp_path, SEARCH)
    machines = [("Xeon", "a"), ("Xeon", "b"), ("Xeon", "b"), ("Epyc", "c"), ("Epyc", "c"), ("Graviton", "d")]
    for trial, (machine, host) in zip(trials, machines, strict=True):
        store.save(trial, make_result([0.5]).record, ResourceUsage(trial.digest, 1.0, 1, machine, host))
    report(experiment_file, RunOptions(), trials[:-1], store)
    lines = [line for line in (tmp_path / "report.md").read_text().splitlines() if line.startswith("- machine")]
    assert lines == ["- machine: Epyc (2 trials on 1 host)", "- machine: Xeon (3 trials on 2 hosts)"]


@pytest.mark.parametrize("kind", ["restarted", "best"])
def test_pooled_training_follows_the_schedule_without_a_proximal_term(kind: str) -> None:
    """With one trainer and whole batches, a federation without a proximal term is pooled training."""
    text = (
        'run: {task: "digits:softmax", preset: fedavg, trainers: 1, validators: 1, rounds: 4}\n'
        "training: {steps: 3, batch_size: 2000, warmup_rounds: 1, schedule: cosine, proximal_mu: %s}"
    )
    pooled = measure(text % 1, kind, None, None)["rounds"]["test_loss"]
    expected = measure(text % 0, None if kind == "restarted" else kind, None, None)["rounds"]["test_loss"]
    assert pooled == pytest.approx(expected, abs=1e-4)


def test_invalid_schedule_for_an_optimizer_that_is_kept() -> None:
    point = "{name: none, centralised: kept, simulation: {training: {warmup_rounds: 1}}}"
    experiment = read_experiment("search.yaml", SEARCH.replace("{name: none}", point)).experiment
    with pytest.raises(UsageError, match="cannot follow a warm-up or a schedule"):
        list_trials("search.yaml", experiment, Overrides())


def test_one_seed_draws_the_same_trainers_whatever_the_other_settings() -> None:
    """SYNC-17."""

    def list_drawn(seed: int, rate: float) -> list[tuple[int, int]]:
        options = {"preset": "fedavg", "trainers": 8, "validators": 1, "rounds": 3, "participation": 0.25}
        result = flobc.run(task=task, seed=seed, learning_rate=rate, workers=1, **options)
        return sorted((row["height"], row["trainer"]) for row in result.updates)

    assert list_drawn(1, 0.3) == list_drawn(1, 0.301) != list_drawn(2, 0.3)
