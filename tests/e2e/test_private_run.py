"""A whole run with differential privacy (PRIV-12, PRIV-17)."""

import json
import shutil
from contextlib import closing

import pytest

from flobc import run
from flobc.adapters.filesystem.stores import FilePayloads
from flobc.chain.privacy_spent import compute_spending, read_spending
from flobc.chain.readers import open_chain
from flobc.chain.round_observers import Observer
from flobc.cli.main import main
from flobc.config.parameters import read_values
from flobc.errors import UsageError
from flobc.learning.learners.task_adapter import as_workload
from flobc.model_export.export import export_folder
from flobc.preparation.genesis_builder import prepare_chain
from flobc.preparation.node_learners import open_learners
from flobc.preparation.resolve import resolve
from flobc.research.simulation.engine import EngineDeps, SimulationEngine
from flobc.research.simulation.runner import open_stores
from tests.support.crashes import Killed, KillSwitch
from tests.support.simulations import simulate_text

OPTIONS = {"task": "digits:softmax", "trainers": 3, "validators": 1, "encryption": False, "rounds": 3, "dp_epsilon": 8}


def test_the_budget_sets_the_noise_and_ends_the_run(tmp_path):
    result = run(**OPTIONS, directory=tmp_path / "run")
    params = result.state.params.privacy
    assert params.noise / 1e6 == pytest.approx(1.0396, abs=2e-3)
    assert {entry.updates for entry in result.state.core.trainers.values()} == {3}

    verified = result.verify()
    assert verified.complete
    assert verified.epsilon == pytest.approx(8, abs=1e-3)

    with closing(open_chain(tmp_path / "run")) as reader:
        spent = read_spending(reader)
    assert spent == compute_spending(result.state)
    assert list(spent.values()) == pytest.approx([8] * 3, abs=1e-3)

    with pytest.raises(UsageError, match="lasts for 3 rounds, not for 4"):
        run(**OPTIONS | {"rounds": 4, "dp_noise_multiplier": params.noise / 1e6}, directory=tmp_path / "run")
    with pytest.raises(UsageError, match="--epochs has no effect"):
        run(**OPTIONS, epochs=3)


def test_a_run_says_who_can_read_updates_and_what_noise_hides(tmp_path, capsys):
    private = ["--task=digits:softmax", "--trainers=3", "--dp-epsilon=8"]
    for name, options, expected in (
        ("private", private, "so anyone with the files can read updates; each trainer spent at most epsilon 8"),
        ("open", ["--task=synthetic", "--no-encryption"], "updates are public; no differential privacy"),
    ):
        assert main(["run", *options, "--validators=1", "--rounds=1", "--quiet", "--dir", str(tmp_path / name)]) == 0
        assert expected in capsys.readouterr().out


def test_invalid_privacy_settings_without_noise():
    with pytest.raises(UsageError, match="no effect without differential privacy; add --dp-epsilon"):
        run(task="synthetic", rounds=1, dp_clip=2)


@pytest.mark.slow
def test_the_noise_of_a_run_cannot_be_recomputed(caplog):
    """PRIV-14: the trainers' keys follow from the seed, which others can guess. Simulations are repeatable instead."""
    first, again = (run(**OPTIONS, seed=1).state.head.header.model for _ in range(2))
    assert first != again
    assert "protects no data" not in caplog.text

    text = "run: {task: 'digits:softmax', trainers: 3, validators: 1, rounds: 2, dp_epsilon: 8, seed: %s}"
    simulated = [simulate_text(text % seed, task=None).state.head_digest.hex() for seed in (1, 1, 2)]
    assert simulated[0] == simulated[1] != simulated[2]
    assert "the stated epsilon protects no data" in caplog.text


@pytest.mark.parametrize("is_scenario", [True, False])
def test_a_model_says_whether_its_noise_or_only_its_keys_are_known(tmp_path, capsys, is_scenario):
    """PRIV-14: the folder's recipient has not seen the run's warning."""
    options = OPTIONS | {"rounds": 1, "encryption": True}
    if is_scenario:
        result = simulate_text(json.dumps({"run": options}), task=None, directory=tmp_path / "run")
    else:
        result = run(**options, directory=tmp_path / "run")
    export_folder(result.open_chain(), tmp_path / "model")
    capsys.readouterr()

    texts = [(tmp_path / "model" / "README.md").read_text()]
    for command, folder, *flags in (("status", "run"), ("status", "run", "--json"), ("verify", "model")):
        assert main([command, str(tmp_path / folder), *flags]) == 0
        texts.append(capsys.readouterr().out)

    for text in texts:
        assert ("epsilon protects no data" in " ".join(text.split())) == is_scenario
        assert ("the keys follow from a run's seed" in " ".join(text.split())) != is_scenario


@pytest.mark.slow
def test_a_killed_run_repeats_its_noise(tmp_path):
    """PRIV-14: two updates with different noise would reveal more than one."""
    settings, task = resolve(read_values(OPTIONS))
    prepared = prepare_chain(settings, as_workload(task))
    learners = open_learners(settings, prepared.workload)
    with open_stores(tmp_path / "one", settings, prepared) as stores:
        simulation = SimulationEngine(settings, EngineDeps(prepared, learners, KillSwitch(7).guard(stores), Observer()))
        with closing(simulation), pytest.raises(Killed):
            simulation.run(settings.rounds)

    shutil.copytree(tmp_path / "one", tmp_path / "two")
    for path in (tmp_path / "two" / "payloads").iterdir():
        path.unlink()

    heads = [run(**OPTIONS, directory=tmp_path / name).state.head_digest for name in ("one", "two")]
    assert heads[0] == heads[1]
    assert (tmp_path / "one" / "noise.key").stat().st_mode & 0o777 == 0o600


def test_attackers_that_know_the_others_see_private_updates():
    result = run(**OPTIONS | {"trainers": 4}, attack="copycat@0.25")
    for block in result.blocks:
        norms = [header.norm for header in block.body.headers]
        assert len(norms) == 4
        assert max(norms) < 1.5 * min(norms), "a copy without noise would be much shorter"


@pytest.mark.slow
def test_a_resumed_run_counts_updates_that_came_too_late(tmp_path):
    """PRIV-16: no block contains them, but the directory's owner can read them."""
    changes = {
        "dp_epsilon": 0,
        "dp_noise_multiplier": 4,
        "sync": "bap",
        "majority_ratio": 0.3,
        "max_staleness": 0,
        "trainers": 6,
    }
    for rounds in (1, 2, 8):
        run(**OPTIONS | changes | {"rounds": rounds}, directory=tmp_path)

    numbers = {}
    for header in FilePayloads(tmp_path / "payloads").list_headers():
        numbers.setdefault(header.trainer, []).append(header.updates)
    assert len(numbers) == 6
    assert all(actual == list(range(1, len(actual) + 1)) for actual in numbers.values())


@pytest.mark.parametrize(("options", "warns"), [((), True), (("--dp-epsilon", "8"), False)])
def test_a_single_step_without_noise_is_warned_about(options, warns, tmp_path, capsys):
    task = ["--task", "digits:softmax", "--trainers", "3", "--steps", "1", "--rounds", "1"]
    assert main(["run", *task, *options, "--dir", str(tmp_path / "run")]) == 0
    assert ("After a single step" in capsys.readouterr().err) is warns
