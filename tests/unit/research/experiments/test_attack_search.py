"""The search finds harmful options, reports them honestly, and can be repeated and resumed."""

import csv
import json
import math
import shlex
from pathlib import Path
from statistics import fmean

import pytest
from torch import nn

from examples.numpy_task import SoftmaxRegression, task
from flobc import Evaluation, TorchTask, TrainSettings, run, search_attacks
from flobc.cli.main import main
from flobc.errors import UsageError
from flobc.research.attacks.byzantine_validators import VALIDATOR_ATTACKS
from flobc.research.attacks.registry import ATTACKS, parse_attack, parse_validator_attack
from flobc.research.experiments.attack_search.findings import choose_metric
from flobc.research.experiments.attack_search.proposals import Adversary, load_trainer_family, load_validator_family
from flobc.research.experiments.attack_search.runs import Outcome

NAME = "examples.numpy_task:task"
CHAIN = {"preset": "fedavg", "trainers": 4, "validators": 1, "rounds": 4, "attackers": 0.25, "seeds": 1}
PLUGIN = """
import flobc

class Turn(flobc.Attack):
    search_space = {"factor": flobc.SearchRange(-9.0, 1.0), "times": flobc.SearchRange(1, 3), "idle": ("a", "b")}

    def __init__(self, factor=1.0, times=1, idle="a"):
        self.factor = factor * times

    def poison_update(self, context):
        return self.factor * context.delta

class Typo(Turn):
    search_space = {"fctor": (1, 2)}
"""


@pytest.fixture
def plugin(tmp_path: Path) -> Path:
    (tmp_path / "turning.py").write_text(PLUGIN)
    return tmp_path / "turning.py"


def propose(adversary: Adversary, measure, trials: int) -> list:
    results = []
    for number in range(trials):
        point = adversary.propose(1, number, results)
        results.append((point, measure(parse_attack(adversary.spell(point, "trainers")).attack)))
    return results


def test_proposals_begin_with_the_starts_and_approach_the_worst_case() -> None:
    adversary = Adversary((load_trainer_family("ipm:claim=2"), load_trainer_family("zero")), ())
    results = propose(adversary, lambda attack: -abs(math.log(getattr(attack, "epsilon", 1e-3) / 7)), 40)
    starts = [adversary.spell(point, "trainers") for point, _ in results[:2]]
    assert starts == ["ipm:claim=2,epsilon=0.5", "zero:claim=1.0"]
    # At random, about one in twelve proposals would be so near.
    assert sum(damage > -0.5 for _, damage in results[-20:]) >= 8


def test_every_second_proposal_stays_near_the_worst_attack() -> None:
    adversary = Adversary((load_trainer_family("adaptive"),), ())
    starts = len(adversary.trainers[0].starts)
    results = propose(adversary, lambda attack: attack.harm, starts + 2)
    worst = max(results[:starts], key=lambda result: result[1])[0]
    near, far = (len(point.items() - worst.items()) for point, _ in results[starts:])
    assert near == 3 < far


def test_every_shipped_attack_takes_what_is_proposed() -> None:
    liars = tuple(map(load_validator_family, VALIDATOR_ATTACKS))
    for name in ATTACKS:
        adversary = Adversary((load_trainer_family(name),), liars)
        for point, _ in propose(adversary, lambda attack: attack.claim, len(adversary.trainers[0].starts) + 2):
            parse_validator_attack(adversary.spell(point, "validators"))


@pytest.mark.parametrize(
    ("first", "last", "expected"),
    [
        ({"accuracy": 0.5}, {"accuracy": 0.4}, ("accuracy", 1)),
        ({"r2": 0.0, "mae": 3.0}, {"r2": 0.7, "mae": 1.0}, ("r2", 1)),
        ({"mae": 3.0}, {"mae": 1.0}, ("mae", -1)),
        ({"auc": math.nan}, {"auc": math.nan}, ("loss", -1)),
    ],
)
def test_the_first_metric_counts_in_the_direction_in_which_training_moves_it(first, last, expected) -> None:
    metric = choose_metric(Outcome([0, 1], [{"loss": 2.0} | first, {"loss": 1.0} | last], 0, [], 0, 0, "", 0))
    assert (metric.name, metric.sign) == expected


@pytest.mark.slow
def test_the_command_reports_a_worst_case_that_can_be_repeated(tmp_path: Path, plugin: Path, capsys) -> None:
    options = [word for name, value in (CHAIN | {"seeds": 2}).items() for word in (f"--{name}", str(value))]
    words = ["--task", NAME, "--family", f"{plugin}:Turn", "--trials", "3", "--out", str(tmp_path / "out"), "--json"]
    assert main(["search-attacks", *options, *words]) == 0

    found = json.loads(capsys.readouterr().out)
    trials, repeated = (
        list(csv.DictReader((tmp_path / "out" / name).read_text("utf-8-sig").splitlines()))
        for name in ("trials.csv", "confirmations.csv")
    )
    assert abs(float(trials[0]["lost"])) < 3  # the defaults are honest
    assert ({row["seed"] for row in trials}, {row["seed"] for row in repeated}) == ({"0"}, {"1", "2"})

    own = [row for row in repeated if row["attack"] == found["attack"]]
    assert found["lost"] == pytest.approx(fmean(float(row["lost"]) for row in own))
    assert found["lost"] > 30
    assert f"costs {found['lost']:.2f}**" in Path(found["report"]).read_text()
    assert all((tmp_path / "out" / name).stat().st_size for name in ("trials.png", "curves.png"))

    history = run(scenario=shlex.split(found["command"])[3], workers=1).history
    worst = max(own, key=lambda row: float(row["lost"]))
    assert 100 * fmean(row["accuracy"] for row in history[-3:]) == pytest.approx(float(worst["attacked"]))


@pytest.mark.slow
def test_an_interrupted_search_continues_with_the_same_trials(tmp_path: Path) -> None:
    class Interrupted(SoftmaxRegression):
        def initial_vector(self, seed):
            runs.append(seed)
            if len(runs) == 8:
                raise KeyboardInterrupt
            return super().initial_vector(seed)

    runs: list[int] = []
    options = CHAIN | {"families": "sign_flip", "trials": 9}
    whole = search_attacks(task=task, out=tmp_path / "whole", **options)
    with pytest.raises(KeyboardInterrupt):
        search_attacks(task=Interrupted(), out=tmp_path / "parts", **options)
    resumed = search_attacks(task=Interrupted(), out=tmp_path / "parts", **options)
    assert (resumed.trials, resumed.confirmations) == (whole.trials, whole.confirmations)
    assert len(runs) == 2 + 9 + 3 + 1  # baselines, trials, repetitions, and the interrupted run
    with pytest.raises(UsageError, match="another chain"):
        search_attacks(task=task, out=tmp_path / "parts", **options | {"rounds": 5})


@pytest.mark.slow
def test_workers_compute_the_same_results_for_a_task_without_accuracy(tmp_path: Path) -> None:
    class LossOnly(SoftmaxRegression):
        def evaluate(self, vector, examples):
            return Evaluation(super().evaluate(vector, examples).loss, math.nan, len(examples))

    alone, together = (
        search_attacks(task=LossOnly(), out=tmp_path / str(count), trials=4, workers=count, **CHAIN) for count in (1, 2)
    )
    assert alone.trials == together.trials
    assert (alone.unit, alone.lost > 0.5) == ("loss", True)


@pytest.mark.slow
def test_a_chain_that_liars_stop_is_a_result(tmp_path: Path) -> None:
    options = CHAIN | {"validators": 4, "lying_validators": 0.5, "validator_families": "silent", "trials": 1}
    found = search_attacks(task=task, out=tmp_path, **options)
    assert found.validator_attack == "silent@0.5"
    assert "stopped at height 0" in found.trials[0]["stopped"]
    assert found.lost > 20


@pytest.mark.slow
def test_false_statistics_are_searched_if_the_model_has_statistics(tmp_path: Path) -> None:
    def build() -> nn.Module:
        return nn.Sequential(nn.Linear(2, 8), nn.BatchNorm1d(8), nn.ReLU(), nn.Linear(8, 3))

    normalising = TorchTask("normalising", build, task.load, TrainSettings(learning_rate=0.1))
    found = search_attacks(task=normalising, out=tmp_path, **CHAIN | {"trials": 4})
    assert [row["family"] for row in found.trials] == ["adaptive rollback", "false_statistics"] * 2
    assert found.trials[3]["lost"] > 20


@pytest.mark.slow
def test_newcomers_attack_once_they_have_joined(tmp_path: Path) -> None:
    joining = {"events": [{"at": "2s", "what": "join", "trainers": [3, 4, 5, 6, 7]}]}
    options = CHAIN | {"trainers": 8, "rounds": 6, "attackers": "62.5%", "admission": "open", "trials": 1}
    found = search_attacks({"churn": joining}, task=task, out=tmp_path, families="sign_flip:factor=20", **options)
    assert 0 < found.trials[0]["weight"] < 5 / 8
    assert found.lost > 20


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"families": "adaptiv"}, "did you mean 'adaptive'"),
        ({"families": "adaptive:harm=x"}, "a number of at least 0 for harm"),
        ({"families": "PLUGIN:Typo"}, "searches the option 'fctor'"),
        ({"validator_families": "inflation"}, "needs validators that lie"),
        ({"attackers": 1}, "no baseline"),
        ({"trials": 0}, "trials must be"),
        ({"attack": "zero@0.5"}, "takes no --attack"),
        ({"scenario": {"attacks": {"validators": ["silent"]}}}, "chosen by the search"),
    ],
)
def test_invalid_request_writes_nothing(changes: dict, message: str, tmp_path: Path, plugin: Path) -> None:
    if "families" in changes:
        changes = {"families": changes["families"].replace("PLUGIN", str(plugin))}
    with pytest.raises(UsageError, match=message):
        search_attacks(task=task, out=tmp_path / "out", **CHAIN | changes)
    assert not (tmp_path / "out").exists()


def test_invalid_directory_with_other_files(plugin: Path) -> None:
    with pytest.raises(UsageError, match="holds no search"):
        search_attacks(task=task, out=plugin.parent, **CHAIN)


@pytest.mark.slow
@pytest.mark.filterwarnings("error:constrained_layout not applied")
def test_a_family_with_many_fixed_options_fits_into_the_picture(tmp_path: Path) -> None:
    family = "adaptive:direction=reverse,harm=15,cover=0.278,own=false,cancel=0,hide=0,wait=0,on=1,off=0,stagger=false"
    search_attacks(task=task, out=tmp_path, families=f"{family},claim=1,weight=0.25", trials=1, **CHAIN)
    assert "weight=0.25" in (tmp_path / "trials.svg").read_text()
