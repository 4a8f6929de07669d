"""Training without code: its defaults serve every site, and the preset exact gives the pooled fit."""

import csv
from pathlib import Path

import numpy as np
import pytest
from sklearn.datasets import load_digits
from sklearn.linear_model import LogisticRegression

from flobc import run
from flobc.cli.main import main
from flobc.config.parameters import read_values
from flobc.learning.data.task_uri import TaskUri
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.task import DataSource
from flobc.learning.task_api.train_settings import decode_train_settings
from flobc.learning.tasks import get_task, own_data
from flobc.preparation.resolve import is_same_run, resolve
from flobc.studies.rules.policy import Rule
from flobc.studies.site.proposal_disclosure import Sample
from flobc.studies.site.proposing import Terms, build_proposal
from tests.support.studies import FEDERATION

pytestmark = pytest.mark.e2e

TASK = "data:sites?label=y"
SITES = {"trainers": 4, "partition": "groups", "seed": 7, "workers": 1}
SMALL = {"trainers": 2, "validators": 1, "workers": 1}


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write_sites(features, labels, owners, folder="sites"):
    Path(folder).mkdir(parents=True)
    for site in np.unique(owners):
        with Path(folder, f"{site}.csv").open("w", newline="") as file:
            rows = [[*features[row], labels[row]] for row in np.flatnonzero(owners == site)]
            csv.writer(file).writerows([[*(f"x{column}" for column in range(len(features[0]))), "y"], *rows])


def write_numbers(folder="sites"):
    features = np.random.default_rng(0).normal(size=(200, 2))
    write_sites(features, features.sum(1), np.arange(200) % 2, folder)


@pytest.mark.slow
def test_the_classes_that_only_one_site_has_are_learnt():
    """TRUST-25: only its own validator knows this site's classes, so it is protected only by its name."""
    features, labels = load_digits(return_X_y=True)
    write_sites(features, labels, np.where(labels >= 8, 3, np.random.default_rng(7).integers(0, 3, len(labels))))
    result = run(task=TASK, validator_partition="sites", known_to_differ="3.csv", **SITES)
    assert min(row["accuracy"] for row in result.sites) > 0.85  # with a local Adam, the last site had 0


@pytest.mark.slow
def test_the_preset_exact_reaches_the_pooled_coefficients():
    rng = np.random.default_rng(1)
    owners = rng.choice(4, 1500, p=[0.6, 0.22, 0.12, 0.06])
    features = rng.normal(size=(1500, 6)) + rng.normal(size=(4, 6))[owners] / 2
    features[:, 1] = features[:, 0] + 0.15 * rng.normal(size=1500)
    labels = features @ rng.normal(size=6) / 2 + owners / 2 + rng.logistic(size=1500) > 1
    write_sites(features, labels.astype(int), owners)
    layer = run(task=f"{TASK}&model=linear", preset="exact", validators=1, **SITES).model[1]
    first, second = np.c_[layer.weight.detach().numpy(), layer.bias.detach().numpy()]

    train = get_task(TASK).load(DataSource(seed=7)).train
    inputs = np.c_[train.features, np.ones(len(train))]
    pooled = LogisticRegression(alpha=1e-12, fit_intercept=False, solver="newton-cholesky", tol=1e-10)
    variances = pooled.fit(inputs, train.labels).predict_proba(inputs).prod(1)
    errors = np.sqrt(np.diag(np.linalg.inv(inputs.T * variances @ inputs)))
    assert np.max(np.abs(second - first - pooled.coef_[0]) / errors) < 0.1


@pytest.mark.parametrize(
    ("asked", "wanted"),
    [
        ({}, (50, 0.2, 50)),
        ({"task": "data:table.csv"}, (50, 0.2, 50)),
        ({"rounds": 7}, (7, 0.2, 7)),
        ({"optimizer": "adam"}, (50, 0.002, 50)),
        ({"optimizer": "adam", "learning_rate": 0.2}, (50, 0.2, 50)),
        ({"task": f"{TASK}&schema=s.json", "dp_epsilon": 3}, (10, 10, 10)),
        ({"task": f"{TASK}&schema=s.json", "dp_noise_multiplier": 3}, (10, 5, 0)),
    ],
)
def test_rounds_rate_and_end_of_the_schedule(asked, wanted):
    settings, _ = resolve(read_values({"task": TASK, **asked}))
    assert (settings.rounds, settings.training.learning_rate, settings.training.schedule_rounds) == wanted


@pytest.mark.parametrize(
    ("asked", "percents"),
    [
        ({}, (300, 2)),
        ({"scoring": "joint"}, (300, 2)),
        ({"optimizer": "adam"}, (300, 2)),
        ({"norm_factor": "150%"}, (150, 2)),
        ({"scoring": "alone"}, (1600, None)),
        ({"scoring": "none"}, (0, None)),
        ({"preset": "fedavg"}, (0, None)),
        ({"preset": "paper"}, (400, None)),
        ({"preset": "exact"}, (0, 0)),
        ({"preset": "flower"}, (0, 0)),
        ({"preset": "flower", "optimizer": "adam"}, (0, 0)),
        ({"task": f"{TASK}&schema=s.json", "dp_epsilon": 3}, (200, 10)),
    ],
)
def test_other_rules_keep_their_own_limits_on_length_and_loss(asked, percents):
    """AGG-W10, JOINT-8."""
    params = resolve(read_values({"task": TASK, **asked})).settings.params
    regression = params.scoring.max_regression_ppm / 10_000 if params.scoring.mode == "joint" else None
    assert (params.aggregation.norm_factor_ppm / 10_000, regression) == percents


def test_a_system_keeps_its_rate():
    assert resolve({"task": TASK}, purpose="system").settings.training.schedule == "constant"


@pytest.mark.parametrize(("given", "wanted"), [({}, (50, 0.05, 50)), ({"preset": "exact"}, (200, 1, 0))])
def test_a_proposal_has_the_training_of_a_run(given, wanted):
    write_numbers()
    terms = Terms("risk", "Risk", "patients", 0)
    sample = Sample(Path("sites/0.csv").absolute())
    proposal = build_proposal(FEDERATION.newest, terms, TaskUri("patients", label="y"), given, sample)
    training = decode_train_settings(proposal.genesis.training)
    assert (proposal.rounds, training.learning_rate, training.schedule_rounds) == wanted
    assert training.steps * training.batch_size >= Rule().min_examples
    assert proposal.rounds <= Rule().max_rounds


def test_a_run_whose_rate_follows_from_the_model_is_recognised_and_extended(caplog):
    write_numbers("elsewhere/sites")
    options = {"data_dir": Path("elsewhere").absolute(), **SMALL}
    first = run(task=get_task(TASK), rounds=1, directory="run", **options).prepared
    fresh, task = resolve(read_values({"task": TASK, "rounds": 1, **options}))
    assert is_same_run(first.settings, fresh, as_workload(task), first.genesis.model)
    run(task=get_task(TASK), rounds=3, directory="run", **options)
    resumed = resolve({"rounds": 6}, directory=Path("run")).settings
    assert (resumed.training.learning_rate, resumed.training.schedule_rounds) == (0.05, 6)
    assert resumed.params.aggregation.norm_factor_ppm == 3_000_000
    assert "own optimizer" not in caplog.text


def test_invalid_an_export_with_other_layers(monkeypatch, capsys):
    write_numbers()
    with monkeypatch.context() as patch:
        patch.setattr(own_data, "HIDDEN", (8, 4))
        run(task=TASK, rounds=1, directory="run", **SMALL)
        assert main(["model", "export", "run", "--out", "m.safetensors"]) == 0
    assert main(["model", "predict", "m.safetensors", "sites"]) == 2
    assert "m.safetensors has other layers" in capsys.readouterr().err
