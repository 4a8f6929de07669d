"""Which trials an experiment has, what their simulations are, and what makes two of them one."""

from pathlib import Path

import pytest

from flobc.errors import DataError
from flobc.research.experiments import trials as trials_module
from flobc.research.experiments.definition import list_experiments, load_experiment, read_experiment
from flobc.research.experiments.runner import RunOptions, require_data_sets, run_experiment
from flobc.research.experiments.trials import Overrides, Trial, has_trial, list_trials
from flobc.research.simulation.scenario_loader import read_simulation
from tests.support.experiments import TINY
from tests.support.selection import slow_except
from tools.generated import ROOT

TWO_AXES = """
title: Two
question: Which?
seeds: 1
simulation:
  run: {task: "examples.numpy_task:task", trainers: 4, validators: 4, rounds: 2, sync: bsp}
quick:
  run: {trainers: 2}
parts:
  - name: both
    vary: VARY
    axes:
      - {name: trust, key: run.trust, values: [none, penalty]}
      - name: attack
        points:
          - {name: nobody}
          - {name: a quarter, at: 25, simulation: {attacks: {trainers: [nan@0.25]}}}
          - {name: half, at: 50, simulation: {run: {rounds: 5}, attacks: {trainers: [nan@0.5]}}}
"""


def list_all(text: str, overrides: Overrides | None = None) -> list[Trial]:
    return list_trials("made.yaml", read_experiment("made.yaml", text).experiment, overrides or Overrides())


def test_a_grid_has_every_point_with_every_other() -> None:
    trials = list_all(TWO_AXES.replace("VARY", "grid"))
    assert [trial.points for trial in trials] == [
        (("trust", trust), ("attack", attack))
        for trust in ("none", "penalty")
        for attack in ("nobody", "a quarter", "half")
    ]
    assert len({trial.digest for trial in trials}) == 6


def test_one_axis_at_a_time_starts_from_the_first_points() -> None:
    trials = list_all(TWO_AXES.replace("VARY", "one_at_a_time"))
    assert [tuple(point for _, point in trial.points) for trial in trials] == [
        ("none", "nobody"),
        ("penalty", "nobody"),
        ("none", "a quarter"),
        ("none", "half"),
    ]


def test_a_trial_s_text_is_its_whole_simulation() -> None:
    """What stands in a trial's file is a scenario that ``flobc run --scenario`` takes."""
    trial = next(
        trial
        for trial in list_all(TWO_AXES.replace("VARY", "grid"))
        if trial.points == (("trust", "none"), ("attack", "half"))
    )
    simulation = read_simulation("trial.yaml", trial.text)
    assert (simulation.settings.rounds, simulation.settings.trainers, simulation.settings.seed) == (5, 4, 1)
    assert simulation.settings.params.trust.policy == "none"
    assert simulation.settings.attacks == ("nan@0.5",)


def test_quick_is_one_seed_and_few_rounds_of_a_smaller_simulation() -> None:
    trials = list_all(TWO_AXES.replace("VARY", "grid").replace("seeds: 1", "seeds: 4"), Overrides(quick=True))
    settings = [read_simulation("trial.yaml", trial.text).settings for trial in trials]
    assert {(each.rounds, each.trainers, each.seed) for each in settings} == {(3, 2, 1)}
    assert len(trials) == 6


def test_the_digest_covers_simulation_seed_and_version(monkeypatch: pytest.MonkeyPatch) -> None:
    first = list_all(TINY)
    assert [trial.digest for trial in first] == [
        trial.digest for trial in list_all(TINY.replace("title: Tiny", "title: T"))
    ]
    others = [list_all(TINY.replace("sync: bsp", "sync: ssp")), list_all(TINY.replace("rounds: 2", "rounds: 3"))]
    monkeypatch.setattr(trials_module, "__version__", "another")
    others.append(list_all(TINY))
    digests = [trial.digest for trials in (first, *others) for trial in trials]
    assert len(set(digests)) == len(digests) == 16


def test_a_default_written_out_is_the_same_trial() -> None:
    written = [trial.digest for trial in list_all(TINY.replace("rounds: 2", "rounds: 2, preset: default"))]
    assert written == [trial.digest for trial in list_all(TINY)]


@pytest.mark.parametrize("name", slow_except(sorted(list_experiments()), "leakage", "ratio", "sync"))
def test_shipped_experiment(name: str) -> None:
    """Each of its simulations can be, and every part has seeds, measures and charts."""
    experiment_file = load_experiment(name)
    experiment = experiment_file.experiment.model_copy(update={"seeds": 1})
    trials = list_trials(f"{name}.yaml", experiment, Overrides(seeds=1))
    assert {trial.part for trial in trials} == {part.name for part in experiment.parts}
    assert all(part.measures and part.charts for part in experiment.parts)
    quick = list_trials(f"{name}.yaml", experiment, Overrides(quick=True))
    assert len(quick) == len(trials)


@pytest.mark.parametrize(
    "path", sorted(ROOT.glob("docs/research/reports/*/report.md")), ids=lambda path: path.parent.name
)
def test_a_stored_report_opens_with_its_experiment_s_answer_and_refutes_none_of_it(path: Path) -> None:
    experiment = load_experiment(path.parent.name).experiment
    answer = "".join(f"- {claim.claim}\n" for claim in experiment.answer)
    assert path.read_text().replace("**Too close to tell:** ", "").startswith(f"# {experiment.title}\n\n{answer}\n![")


def test_params_that_contain_keys_tell_trials_apart() -> None:
    text = TINY.replace("key: run.trust, values: [none, penalty]", "key: run.known_to_differ, values: [0, 1]")
    assert len({trial.digest for trial in list_all(text)}) == 4


def test_a_missing_data_set_is_reported_before_anything_is_done(tmp_path: Path) -> None:
    """Else trials fail one after the other, and half a page is written."""
    data, out = tmp_path / "data", tmp_path / "out"
    text = TINY.replace("examples.numpy_task:task", "mnist:mlp")
    experiment_file = read_experiment("tiny.yaml", text)
    trials = list_all(text, Overrides(data_directory=data))
    assert {trial.data_set for trial in trials} == {data / "mnist"}
    with pytest.raises(
        DataError, match=r"data set mnist is not in .*one/none/seed-1 .* flobc data fetch mnist --data-dir"
    ):
        run_experiment(experiment_file, out, RunOptions(Overrides(data_directory=data)))
    assert not out.exists()


def test_stored_trials_need_no_data_set(tmp_path: Path) -> None:
    data = tmp_path / "data"
    trials = list_all(TINY.replace("examples.numpy_task:task", "mnist:mlp"), Overrides(data_directory=data))
    (tmp_path / "trials").mkdir()
    (tmp_path / "trials" / f"{trials[0].digest}.json").touch()
    assert [has_trial(tmp_path, trial) for trial in trials[:2]] == [True, False]
    (data / "mnist").mkdir(parents=True)
    require_data_sets(trials)
    assert {trial.data_set for trial in list_all(TINY)} == {None}
