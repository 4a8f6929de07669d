"""What a chain begins with can be made without starting it."""

import json
from pathlib import Path

import pytest

from flobc.adapters.filesystem.key_files import create_key_file, load_key_file
from flobc.adapters.filesystem.stores import FileModels
from flobc.chain.local_system_directory import SystemPlan, save_plan
from flobc.chain.run_directory import load_genesis, load_settings
from flobc.cli.commands import up_down
from flobc.cli.main import main
from flobc.learning.task_api.train_settings import decode_budget
from flobc.protocol.genesis import get_chain_id

SMALL = ["--task", "synthetic", "--trainers", "3", "--validators", "4", "--seed", "7", "--quiet"]


def test_genesis_keys_and_first_model_belong_together(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    root = tmp_path / "chain"
    assert main(["ops", "genesis", "--dir", str(root), *SMALL, "--json"]) == 0
    made = json.loads(capsys.readouterr().out)
    genesis = load_genesis(root)
    assert made["chain"] == get_chain_id(genesis).hex()
    for role, enrolled in (("trainer", genesis.trainers), ("validator", genesis.validators)):
        keys = [load_key_file(root / "nodes" / f"{role}-{index}" / "key") for index in range(len(enrolled))]
        assert sorted(key.public_key for key in keys) == list(enrolled)
        assert len(enrolled) == made[f"{role}s"]
    assert FileModels(root / "initial").get(genesis.initial_model) is not None
    settings = load_settings(root, genesis.params)
    assert (settings.task, settings.trainers, settings.seed) == ("synthetic", 3, 7)
    assert not (root / "system.json").exists()


def test_existing_keys_are_enrolled_and_give_the_same_chain(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    chains = []
    keys = {}
    for name in ("first", "again"):
        for role, count in (("trainer", 3), ("validator", 4)):
            for index in range(count):
                path = tmp_path / name / "nodes" / f"{role}-{index}" / "key"
                path.parent.mkdir(parents=True)
                if name == "first":
                    create_key_file(path)
                    keys[role, index] = path.read_bytes()
                else:
                    path.write_bytes(keys[role, index])
        assert main(["ops", "genesis", "--dir", str(tmp_path / name), *SMALL]) == 0
        chains.append(capsys.readouterr().out)
    assert chains[0] == chains[1]
    assert (tmp_path / "again" / "nodes" / "trainer-2" / "key").read_bytes() == keys["trainer", 2]


def test_invalid_a_chain_is_never_overwritten(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    root = tmp_path / "chain"
    assert main(["ops", "genesis", "--dir", str(root), *SMALL]) == 0
    before = (root / "genesis").read_bytes()
    assert main(["ops", "genesis", "--dir", str(root), *SMALL]) == 2
    assert "already holds a chain" in capsys.readouterr().err
    assert (root / "genesis").read_bytes() == before


def test_invalid_a_directory_with_other_things_is_left_alone(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "letter.txt").write_text("mine")
    assert main(["ops", "genesis", "--dir", str(tmp_path), *SMALL]) == 2
    assert "is not empty" in capsys.readouterr().err
    assert [path.name for path in tmp_path.iterdir()] == ["letter.txt"]


@pytest.mark.parametrize(
    ("options", "why"),
    [
        (("--admission", "invite"), "invitations"),
        (("--max-trainers", "1", "--trainers", "2"), "trainers"),
        (("--dp-epsilon", "8"), "needs --rounds"),
        (("--dp-epsilon", "8", "--rounds", "0"), "needs --rounds"),
    ],
)
def test_a_system_that_could_not_run_is_not_begun(
    options: tuple[str, ...], why: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    root = tmp_path / "system"
    assert main(["up", "--dir", str(root), "--task", "synthetic", *options]) == 2
    assert why in capsys.readouterr().err
    assert not root.exists()


@pytest.mark.parametrize("option", ["--ledgers 1", "--trainers-per-process 1", "--keep-blocks 5", "--forget-updates"])
def test_invalid_option_that_only_the_first_start_of_a_system_applies(
    option: str, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(up_down, "start_system", lambda *_, **__: pytest.fail("the option was ignored"))
    assert main(["ops", "genesis", "--dir", str(tmp_path), *SMALL]) == 0
    save_plan(tmp_path, SystemPlan("kafka:1", "redis:1", ("a:1", "b:1"), ("c:1",), 3, trainers_per_process=2))
    assert main(["up", "--dir", str(tmp_path), *option.split()]) == 2
    assert f"leave {option.split(maxsplit=1)[0]} out" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "code"),
    [
        ("--schedule constant", 2),
        ("--schedule linear --schedule-rounds 9", 2),
        ("--dp-epsilon 0", 2),
        ("--schedule linear", 0),
    ],
)
def test_a_genesis_takes_rounds_only_if_something_follows_from_them(
    options: str, code: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["ops", "genesis", "--dir", str(tmp_path), *SMALL, "--rounds", "5", *options.split()]) == code
    assert ("takes --rounds only" in capsys.readouterr().err) == bool(code)


def test_all_trainers_learn_the_privacy_budget(tmp_path: Path) -> None:
    """PRIV-17: the genesis states it, because otherwise every operator would have to set it."""
    options = ("--task", "digits:softmax", "--dp-epsilon", "8", "--rounds", "30", "--quiet")
    assert main(["ops", "genesis", "--dir", str(tmp_path), *options]) == 0
    assert decode_budget(load_genesis(tmp_path).training) == 8


def test_the_key_of_the_operator_may_be_a_file(tmp_path: Path) -> None:
    key = create_key_file(tmp_path / "key").public_key
    (tmp_path / "key.pub").write_text(key.hex() + "\n")
    options = ("--admission", "invite", "--operator", str(tmp_path / "key.pub"))
    assert main(["ops", "genesis", "--dir", str(tmp_path / "chain"), *SMALL, *options]) == 0
    assert load_genesis(tmp_path / "chain").params.admission.operator == key


@pytest.mark.parametrize(
    ("options", "sentence"),
    [
        ("", "needs --dir"),
        ("--dir chain --admission invited", "did you mean 'invite'?"),
        ("--dir chain --admission invite", "--operator KEY"),
        ("--dir chain --admission invite --operator abc", "--operator must be a public key of 64 hex digits or a file"),
        ("--dir chain --admission invite --operator key", "is a secret key"),
        ("--dir chain --admission invite --operator letter", "holds no public key"),
    ],
)
def test_invalid_options_write_nothing(
    tmp_path: Path, options: str, sentence: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    create_key_file(Path("key"))
    Path("letter").write_text("dear sir")
    assert main(["ops", "genesis", *SMALL, *options.split()]) == 2
    assert sentence in capsys.readouterr().err
    assert not Path("chain").exists()
