"""Scaling a system on this machine: what its chain allows, and what it would take to have more."""

import dataclasses
from pathlib import Path

import pytest

from flobc.adapters.filesystem.stores import FileSeals
from flobc.chain.local_system_directory import SystemPlan, load_plan, save_plan
from flobc.chain.run_directory import load_genesis, save_genesis_and_settings
from flobc.cli.main import main
from flobc.errors import DataError, UsageError
from flobc.learning.tasks.registry import get_workload
from flobc.ops.load_test.local_scaler import LocalScaler
from flobc.ops.local.system import INVITATION
from flobc.preparation.genesis_builder import prepare_chain
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.messages import Seal, sign
from flobc.protocol.params import AdmissionParams
from tests.support.dialogue import OPERATOR, identities
from tests.support.settings import SIMPLE, make_settings

TRAINERS, VALIDATORS = 3, 4
PLAN = SystemPlan("127.0.0.1:1", "127.0.0.1:2", ("127.0.0.1:3",), ("127.0.0.1:4",) * VALIDATORS, TRAINERS)


def make_system(root: Path, admission: AdmissionParams | None = None, **plan: int) -> LocalScaler:
    """The directory of a system of which nothing runs."""
    settings = make_settings(
        task="synthetic:examples=100,parameters=10",
        trainers=TRAINERS,
        validators=VALIDATORS,
        params=dataclasses.replace(SIMPLE, admission=admission or AdmissionParams()),
    )
    members = identities("trainer", TRAINERS), identities("validator", VALIDATORS)
    prepared = prepare_chain(settings, get_workload(settings.task), members)
    root.mkdir()
    save_genesis_and_settings(root, settings, prepared.genesis)
    save_plan(root, dataclasses.replace(PLAN, **plan))
    return LocalScaler(root)


@pytest.mark.parametrize(
    ("role", "replicas", "words"),
    [
        ("trainer", 4, r"admits only the 3 trainers of its genesis.*flobc up --dir DIR --trainers 4"),
        ("trainer", -1, "number of trainers cannot be -1"),
        ("validator", 0, "cannot have 0 validators"),
    ],
)
def test_invalid_numbers_say_what_to_do(role: str, replicas: int, words: str, tmp_path: Path) -> None:
    """CHAIN-5, CHAIN-9."""
    scaler = make_system(tmp_path / "system")
    with pytest.raises(UsageError, match=words):
        scaler.set_replicas(role, replicas)  # type: ignore[arg-type]
    assert load_plan(tmp_path / "system") == PLAN


def test_invalid_change_of_validators_after_the_training_has_ended(tmp_path: Path) -> None:
    """No block would carry it out, so the command would start a validator and then wait until its timeout."""
    root = tmp_path / "system"
    scaler = make_system(root, rounds=6)
    (validator,) = identities("validator", 1)
    seals = FileSeals(root / "nodes" / "validator-0" / "seals")
    chain = get_chain_id(load_genesis(root))
    seals.save(sign(Seal(chain, validator.public_key, 5, bytes(32)), validator))
    scaler.validate_replicas("validator", VALIDATORS + 1)
    seals.save(sign(Seal(chain, validator.public_key, 6, bytes(32)), validator))
    scaler.validate_replicas("validator", VALIDATORS)
    with pytest.raises(UsageError, match=r"Training has ended at block 6.*flobc up --dir .* --rounds N"):
        scaler.set_replicas("validator", VALIDATORS + 1)
    assert len(load_plan(root).validators) == VALIDATORS


def test_an_open_chain_admits_trainers_up_to_its_maximum(tmp_path: Path) -> None:
    """CHAIN-9."""
    scaler = make_system(tmp_path / "system", AdmissionParams(mode="open", max_trainers=5))
    scaler.validate_replicas("trainer", 5)
    with pytest.raises(UsageError, match="admits at most 5 trainers, not 6"):
        scaler.validate_replicas("trainer", 6)


def test_further_trainers_need_an_invitation(tmp_path: Path) -> None:
    """CHAIN-9."""
    root = tmp_path / "system"
    scaler = make_system(root, AdmissionParams(mode="invite", operator=OPERATOR.public_key))
    scaler.validate_replicas("trainer", TRAINERS)
    with pytest.raises(
        UsageError, match=rf"flobc ops member invite --genesis .* --max-uses 2 .* --out {root / INVITATION}"
    ):
        scaler.validate_replicas("trainer", 5)
    (root / INVITATION).write_text("{}")
    scaler.validate_replicas("trainer", 5)


@pytest.mark.parametrize(("replicas", "possible"), [(0, True), (2, True), (3, True), (1, False), (4, False)])
def test_trainers_that_share_a_process_come_and_go_together(replicas: int, possible: bool, tmp_path: Path) -> None:
    scaler = make_system(tmp_path / "system", trainers_per_process=2)
    if possible:
        scaler.validate_replicas("trainer", replicas)
    else:
        with pytest.raises(UsageError, match="runs 2 trainers"):
            scaler.validate_replicas("trainer", replicas)


def test_invalid_place(tmp_path: Path) -> None:
    with pytest.raises(DataError, match="There is no run"):
        LocalScaler(tmp_path)
    make_system(tmp_path / "system")
    assert len(load_genesis(tmp_path / "system").validators) == VALIDATORS


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("ops scale", "give --trainers N or --validators N"),
        ("ops scale --trainers 3", "--dir DIR on this machine, or --release NAME"),
        ("ops scale --trainers many --dir system", "--trainers must be a whole number"),
        (
            "ops scale --trainers 3 --dir system -n flobc",
            "give --release NAME too",
        ),
        (
            "ops scale --trainers 2 --dir system",
            "The system in {here}/system is not running; start it with: flobc up --dir",
        ),
        ("ops load-test", "flobc ops load-test needs"),
        ("ops load-test plan.yaml", "needs --out"),
        ("ops load-test nowhere.yaml --out out", "There is no plan"),
        ("ops load-test plan.yaml --out out --relaese x", "did you mean '--release'?"),
        ("ops load-test wrong.yaml --out out", "system.tassk is not a known key; did you mean 'task'?"),
        ("ops load-test plan.yaml --out out --release x --dir system", "--release is only for a release on Kubernetes"),
        ("ops load-test sized.yaml --out out --release x", "leave out system.sizes,"),
        ("ops load-test sized.yaml --out out --dir system --keep", "leave out system.sizes, --keep,"),
        ("ops load-test sized.yaml --out out", "--sizes has 2 numbers, but --trainers is 3"),
        ("ops load-test plan.yaml --out out --kafka here:9092", "--kafka is only for a release on Kubernetes"),
    ],
)
def test_invalid_command_lines(
    line: str, words: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    make_system(tmp_path / "system")
    (tmp_path / "plan.yaml").write_text('nodes: 2\nratios: ["1:1"]\n')
    (tmp_path / "sized.yaml").write_text('nodes: 4\nratios: ["1:1", "3:1"]\nsystem: {sizes: "5,9"}\n')
    (tmp_path / "wrong.yaml").write_text('nodes: 2\nratios: ["1:1"]\nsystem: {tassk: digits}\n')
    monkeypatch.chdir(tmp_path)
    assert main(line.split()) == 2
    out, err = capsys.readouterr()
    assert out == ""
    assert words.format(here=tmp_path) in err
    assert not (tmp_path / "out").exists()
