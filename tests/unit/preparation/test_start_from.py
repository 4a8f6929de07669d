"""``--start-from`` begins a new chain with the last certified model of any release's chain."""

import hashlib
import json
import shutil
from contextlib import closing
from pathlib import Path

import numpy as np
import pytest

from flobc import UsageError, VerificationError, run
from flobc.chain.certified_models import read_model
from flobc.chain.readers import open_chain
from flobc.chain.run_directory import load_genesis, load_settings
from flobc.chain.salts import compute_continuation_salt, compute_start_salt, has_earlier_model, has_seeded_keys
from flobc.chain.seeded_keys import SEEDED_SALT
from flobc.config.parameters import read_values
from flobc.preparation.inherited_settings import list_inherited
from flobc.preparation.resolve import GIVEN, resolve
from flobc.protocol.encoding import tagged
from tests.releases.checks import changed, flip, flobc
from tests.releases.samples import ALL, read_answer, unpack_sample

CODE = "examples.numpy_task:task"


@pytest.fixture
def stored(release, tmp_path, monkeypatch):
    monkeypatch.chdir(unpack_sample(release, tmp_path))
    return Path.cwd()


@pytest.fixture(scope="module")
def earlier(tmp_path_factory):
    root = tmp_path_factory.mktemp("earlier") / "run"
    return run(task=CODE, directory=root, trainers=3, validators=1, rounds=2, seed=7, aggregator="median", workers=1)


def read_last(path):
    with closing(open_chain(path)) as reader:
        return read_model(reader)


def read_first(path):
    with closing(open_chain(path)) as reader:
        return read_model(reader, 0)


def commits_to(root, head):
    return load_genesis(root).salt[8:] == b"from" + hashlib.sha256(tagged("Continuation", head)).digest()[:20]


@pytest.mark.parametrize("chain", ["idle", "system"])
@pytest.mark.parametrize("release", ALL)
def test_a_stored_chain_is_continued_with_its_task_and_settings(stored, chain):
    """CHAIN-61."""
    shown = flobc("run", "--start-from", chain, "--dir", "new", "--rounds", 1)
    (status,) = read_answer(stored, f"status {chain}")
    assert f"begins with model {status['height']} of chain {status['chain_id'][:12]}" in shown

    assert np.array_equal(read_first(stored / "new"), read_last(stored / chain))
    assert commits_to(stored / "new", bytes.fromhex(status["head"]))
    genesis = load_genesis(stored / "new")
    assert (genesis.task, len(genesis.trainers), len(genesis.validators)) == (
        status["task"],
        status["trainers"],
        status["validators"],
    )
    assert load_settings(stored / "new", genesis.params).attacks == ()
    flobc("verify", "new", "--full")


@pytest.mark.parametrize("kind", ["run", "export", "folder", "file"])
def test_a_task_with_code_starts_from_each_form_of_a_model(earlier, kind, tmp_path):
    """CHAIN-61: the salt still says that the keys follow from a seed."""
    source = {"run": earlier.directory, "export": tmp_path / "chain.zip", "file": tmp_path / "model.safetensors"}.get(
        kind, tmp_path / "model"
    )
    if kind != "run":
        flobc("chain" if kind == "export" else "model", "export", earlier.directory, "--out", source)

    result = run(task=CODE, start_from=source, directory=tmp_path / "new", rounds=1, workers=1)
    assert np.array_equal(read_first(result.directory), earlier.vector)
    assert commits_to(result.directory, earlier.state.head_digest)
    assert result.verify().readers == run(task=CODE, directory=tmp_path / "plain", rounds=1, workers=1).verify().readers

    flobc("model", "export", result.directory, "--out", tmp_path / "card", "--task", CODE)
    assert "started from an earlier model" in (tmp_path / "card" / "README.md").read_text()


def test_the_users_values_replace_those_of_the_earlier_run(earlier):
    settings, _ = resolve(read_values({"start_from": earlier.directory, "trainers": 4}))
    assert (settings.task, settings.seed, settings.params.aggregation.rule) == (CODE, 7, "median")
    assert (settings.trainers, settings.validators) == (4, 1)


def test_a_run_resumes_after_its_start_is_gone(earlier, tmp_path):
    start = tmp_path / "chain.zip"
    flobc("chain", "export", earlier.directory, "--out", start)
    options = {"task": CODE, "start_from": start, "directory": tmp_path / "new", "workers": 1}
    first = run(**options, rounds=1)

    start.unlink()
    assert run(**options, rounds=2).state.chain == first.state.chain
    assert run(directory=tmp_path / "new", rounds=3).verify(full=True).height == 3


def test_invalid_start_is_refused_and_leaves_no_run(earlier, tmp_path):
    copy = shutil.copytree(earlier.directory, tmp_path / "copy")
    with pytest.raises(UsageError, match="add: --task examples"):
        run(start_from=copy, directory=tmp_path / "new")
    with pytest.raises(UsageError, match="start from a model of this task"):
        run(task="synthetic", start_from=copy, directory=tmp_path / "new")
    with pytest.raises(UsageError, match="typo to start from"):
        run(task=CODE, start_from=tmp_path / "typo", directory=tmp_path / "new")

    model = copy / "models" / f"{earlier.state.head.header.model.hex()}.model"
    with changed(model, flip(0)), pytest.raises(VerificationError, match="does not hash"):
        run(task=CODE, start_from=copy, directory=tmp_path / "new")
    flobc("model", "export", copy, "--out", tmp_path / "model")
    with changed(tmp_path / "model" / "flobc.vector", flip(0)), pytest.raises(UsageError, match="not the certified"):
        run(task=CODE, start_from=tmp_path / "model", directory=tmp_path / "new")
    assert not (tmp_path / "new" / "genesis").exists()


@pytest.mark.parametrize("task", ["line.py:task", "line.py", "synthetic"])
@pytest.mark.parametrize("release", ALL)
def test_privacy_is_not_dropped_in_silence(stored, task):
    assert "give it with --dp-epsilon" in flobc("run", task, "--start-from", "private", "--dir", "new", code=2)


def test_another_spelling_of_the_task_inherits_all_and_another_task_the_seed(earlier):
    for task, rule in (("examples.numpy_task", "median"), ("synthetic", "weighted_mean")):
        inherited = list_inherited({"start_from": earlier.directory, "task": task}, "run", GIVEN)
        assert (inherited["seed"], inherited.get("aggregator", "weighted_mean")) == (7, rule)


def test_a_continuation_keeps_the_mark_of_an_earlier_model():
    """CHAIN-61."""
    salt = compute_start_salt(SEEDED_SALT, bytes(32))
    continued = compute_continuation_salt(salt, bytes(range(32)))
    assert continued != salt
    assert has_earlier_model(continued)
    assert has_seeded_keys(continued)


@pytest.mark.slow
@pytest.mark.parametrize("release", ["2.0.0"])
def test_an_epsilon_is_not_claimed_for_the_earlier_models_training(stored):
    options = ["line.py:task", "--rounds", 2, "--workers", 1]
    texts = [flobc("run", *options, "--start-from", "coded", "--dp-epsilon", 1, "--dir", "new")]
    flobc("model", "export", "new", "--out", "model")
    texts += [flobc("verify", "new"), flobc("verify", "model"), (stored / "model" / "README.md").read_text()]
    for text in texts:
        assert "this does not count the training of the earlier model" in " ".join(text.split())
    assert "this does not count updates that are in no block" in flobc("verify", "private")

    flobc("run", *options, "--start-from", "private", "--dp-noise-multiplier", 0, "--dir", "plain")
    params = load_genesis(stored / "plain").params
    assert (params.privacy.noise, params.secure_aggregation) == (0, True)


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        "--start-from run --data-dir .",
        "--start-from outcome --data patients.csv",
        "--start-from outcome.safetensors --data patients.csv",
    ],
)
@pytest.mark.parametrize("release", ALL)
def test_a_table_keeps_the_encoding_of_its_earlier_model(stored, options):
    """CHAIN-61."""
    flobc("run", *options.split(), "--dir", "new", "--rounds", 1)
    assert np.array_equal(read_first(stored / "new"), read_last(stored / "run"))
    assert commits_to(stored / "new", bytes.fromhex(read_answer(stored, "status run")[0]["head"]))
    encodings = [json.loads((stored / name / "encoding.json").read_text())["encoding"] for name in ("run", "new")]
    assert encodings[0] == encodings[1]
