"""PRIV-14: unless a run's data is a shipped public set, none of its secrets follows from its seed."""

import shutil
from pathlib import Path

import numpy as np
import pytest

from examples.numpy_task import SoftmaxRegression
from examples.numpy_task import task as numpy_task
from flobc import get_public_seed, get_task, run, verify
from flobc.chain.offchain_metadata import find_annotations
from flobc.chain.readers import open_chain
from flobc.chain.seeded_keys import KEY_SEED_FILE, derive_identity, derive_operator
from flobc.chain.update_readers import describe_readers
from flobc.chain.verification import verify_chain
from flobc.cli.main import main
from flobc.errors import DataError
from flobc.learning.task_api.calls import has_public_data
from flobc.learning.tasks.synthetic import SyntheticOptions, TrivialTask
from flobc.research.simulation import runner

pytestmark = pytest.mark.usefixtures("random_keys")

SMALL = {"trainers": 3, "validators": 2, "rounds": 2, "workers": 1}
SEEDED_KEYS = [derive_identity(0, role, index) for role in ("trainer", "validator") for index in range(4)]


@pytest.fixture
def table(tmp_path: Path) -> Path:
    ages = np.random.default_rng(0).integers(20, 80, 200)
    path = tmp_path / "patients.csv"
    path.write_text("age,relapse\n" + "".join(f"{age},{'yes' if age > 50 else 'no'}\n" for age in ages))
    return path


def test_an_export_of_own_data_opens_no_update(table: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    root = tmp_path / "run"
    options = ["--label", "relapse", "--trainers", "3", "--validators", "2", "--attack", "sign_flip@[0]"]
    assert main(["run", str(table), *options, "--rounds", "1", "--dir", str(root)]) == 0
    assert "keys follow from the seed" not in capsys.readouterr().out
    assert main(["run", "--dir", str(root), "--rounds", "2"]) == 0
    assert verify(root, full=True).recomputed == (1, 2)
    assert set(find_annotations(root).attacks) < set(open_chain(root).genesis.trainers)
    assert len(find_annotations(root).attacks) == 1

    assert main(["chain", "export", str(root), "--out", str(tmp_path / "chain.zip")]) == 0
    assert main(["model", "export", str(root), "--out", str(tmp_path / "model")]) == 0
    export = open_chain(tmp_path / "chain.zip")
    export.keys = SEEDED_KEYS
    assert verify_chain(export, full=True).recomputed == ()
    assert describe_readers(export.genesis) == "encrypted; each validator could read each one"

    secret = (root / KEY_SEED_FILE).read_bytes().partition(b":")[2].strip()
    for path in (tmp_path / "chain.zip", *(tmp_path / "model").iterdir()):
        assert secret not in path.read_bytes()
        assert bytes.fromhex(secret.decode()) not in path.read_bytes()
    for name in (KEY_SEED_FILE, "payloads", "residuals", "sketches"):
        assert (root / name).stat().st_mode & 0o077 == 0


def test_one_seed_gives_other_keys_but_the_same_model(caplog: pytest.LogCaptureFixture) -> None:
    first, second = (run(task=numpy_task, **SMALL) for _ in range(2))
    assert not set(first.trainer_keys) & set(second.trainer_keys)
    assert np.array_equal(first.vector, second.vector)
    assert "can give another model" not in caplog.text


@pytest.mark.parametrize(
    "options", [{"participation": "67%"}, {"sync": "ssp"}, {"secure_aggregation": True}, {"scenario": {"run": {}}}]
)
def test_a_run_says_when_its_keys_change_the_model(options: dict, caplog: pytest.LogCaptureFixture) -> None:
    run(task=numpy_task, **SMALL | {"trainers": 4}, **options)
    assert "can give another model" in caplog.text


def test_the_noise_of_a_scenario_on_own_data_is_secret(table: Path) -> None:
    schema = table.with_name("schema.json")
    assert main(["data", "describe", str(table), "--label", "relapse", "--out", str(schema)]) == 0
    scenario = {"run": {"task": f"data:{table}?label=relapse&schema={schema}", "dp_epsilon": 8}}
    first, second = (run(scenario=scenario, **SMALL) for _ in range(2))
    assert not np.array_equal(first.vector, second.vector)
    assert "protects no data" not in describe_readers(first.state.genesis)


def test_the_operator_of_a_scenario_has_a_secret_key_too() -> None:
    scenario = {"run": {"admission": "invite"}, "churn": {"events": [{"at": "10ms", "what": "join", "trainers": [2]}]}}
    result = run(task=numpy_task, scenario=scenario, **SMALL)
    assert result.state.params.admission.operator != derive_operator(0).public_key
    assert len(result.state.core.trainers) == 3


def test_a_task_s_own_noise_is_seeded_only_on_request() -> None:
    class Noisy(SoftmaxRegression):
        def train(self, vector, examples, settings, seed):
            noise = np.random.default_rng(int(seed)).normal(0, 0.01, len(vector)).astype(np.float32)
            return super().train(vector + noise, examples, settings, get_public_seed(seed))

    for task_noise, num_models in (("secret", 2), ("seeded", 1)):
        assert len({run(task=Noisy(), task_noise=task_noise, **SMALL).vector.tobytes() for _ in range(2)}) == num_models


def test_only_the_shipped_tasks_have_public_data() -> None:
    class OtherData(TrivialTask):
        pass

    for name in ("digits", "digits:sites=3", "mnist", "synthetic", "synthetic:parameters=10"):
        assert has_public_data(get_task(name))
    assert not has_public_data(OtherData("synthetic", SyntheticOptions(parameters=10)))


def test_a_run_with_seeded_keys_keeps_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(runner, "has_public_data", lambda _: True)
        run(task=numpy_task, **SMALL, directory=tmp_path)

    resumed = run(task=numpy_task, rounds=3, directory=tmp_path)
    assert resumed.trainer_keys == [key.public_key for key in SEEDED_KEYS[:3]]
    assert verify(tmp_path, full=True).recomputed == (1, 2, 3)


def test_invalid_resume_without_the_keys(tmp_path: Path) -> None:
    run(task=numpy_task, **SMALL, directory=tmp_path / "run")
    shutil.move(tmp_path / "run" / KEY_SEED_FILE, tmp_path)
    with pytest.raises(DataError, match="cannot continue without its keys"):
        run(task=numpy_task, rounds=3, directory=tmp_path / "run")
    assert verify(tmp_path / "run").height == 2
