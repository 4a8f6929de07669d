"""A system on real servers whose validators, trainers and params change while it trains, and whose Kafka is lost."""

import json
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import expect

from flobc.adapters.filesystem.key_files import load_key_file
from flobc.chain.best_model import find_best
from flobc.chain.readers import open_chain
from flobc.cli.main import main
from flobc.errors import UsageError
from flobc.ops.k8s_jobs import reconfiguration as jobs
from flobc.ops.k8s_jobs.connection import open_namespace
from flobc.protocol.blocks import Block
from flobc.runtime.problems import read_problems
from tests.support.browser import open_browser, open_page
from tests.support.chart_scripts import build_job_values, serve_api, store
from tests.support.system import OPTIONS, VALIDATORS, WholeSystem, whole_system

pytestmark = [pytest.mark.slow, pytest.mark.turn(3)]

Capture = pytest.CaptureFixture[str]


@pytest.fixture(scope="module")
def system(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WholeSystem]:
    """One chain for all tests. Each leaves it working, and none depends on what the others did."""
    with whole_system(tmp_path_factory.mktemp("reconfiguration") / "chain", OPTIONS, 1, explorer=True) as running:
        running.wait_for_blocks(2)
        yield running


@pytest.fixture
def moving(system: WholeSystem) -> Iterator[None]:
    """For tests whose commands wait for blocks."""
    with system.moving():
        yield


def scale_validators(system: WholeSystem, count: int) -> None:
    with system.moving():
        assert main(["ops", "scale", "--validators", str(count), "--dir", str(system.root)]) == 0


def ask(capsys: Capture, *arguments: object) -> Any:
    capsys.readouterr()
    assert main([*map(str, arguments), "--json"]) == 0
    return json.loads(capsys.readouterr().out.splitlines()[-1])


def read_blocks(system: WholeSystem) -> list[Block]:
    with closing(open_chain(system.root)) as reader:
        return [block for height in range(1, reader.height + 1) if (block := reader.block(height)) is not None]


def read_key(system: WholeSystem, name: str) -> bytes:
    return load_key_file(system.root / "nodes" / name / "key").public_key


def test_validators_come_and_go_and_no_other_process_restarts(system: WholeSystem, capsys: Capture) -> None:
    """CHAIN-13..CHAIN-18: the fifth validator reads encrypted updates, and is needed when another one is away."""
    before = system.list_processes()
    scale_validators(system, VALIDATORS + 1)
    with system.paused("validator-0"):
        system.wait_for_blocks(3)
        newest = read_blocks(system)[-1]
    assert read_key(system, f"validator-{VALIDATORS}") in [seal.validator for seal in newest.certificate]
    assert ask(capsys, "status", system.root)["quorum"] == 4
    scale_validators(system, VALIDATORS)
    system.wait_for_blocks(2)
    assert system.list_processes() == before
    assert len(system.check().reconfigurations) >= 2


@pytest.mark.usefixtures("moving")
def test_operators_change_rules_and_remove_a_trainer(system: WholeSystem, tmp_path: Path, capsys: Capture) -> None:
    """CHAIN-14, AGG-44: each approves with its own key; models under another rule and optimiser are recomputed."""
    root, ledger = system.root, system.plan.ledgers[0]
    chain = ["--genesis", root / "genesis", "--kafka", system.plan.kafka, "--ledger", ledger]
    trainer = read_key(system, "trainer-1").hex()
    changes = ["--remove-trainer", trainer, "--aggregator", "median", "--server-optimizer", "adam"]
    changes += ["--learning-rate", "0.03"]
    ask(capsys, "ops", "reconfigure", "propose", ledger, *changes, "--out", tmp_path / "plan")

    def approve(index: int, *more: str) -> list[str]:
        key = root / "nodes" / f"validator-{index}" / "key"
        return list(map(str, ["ops", "reconfigure", "approve", tmp_path / "plan", "--key", key, *chain, *more]))

    assert main(approve(0)) == 2
    assert "Nothing is approved yet" in capsys.readouterr().err
    for index in range(2):
        ask(capsys, *approve(index, "--yes"))
    system.wait_for_blocks(2)
    for source in (ledger, root):
        waiting = ask(capsys, "ops", "reconfigure", "status", source)
        assert (sum(map(bool, waiting["approvals"].values())), waiting["scheduled_plan"]) == (2, None)

    height = ask(capsys, *approve(2, "--yes", "--wait"))["in_force_after_block"]
    system.wait_for_height(height + 2)
    assert main(["up", "--dir", str(root), "--aggregator", "weighted_mean"]) == 2
    ask(capsys, "up", "--dir", root, "--aggregator", "median", "--learning-rate", "0.03")
    assert ask(capsys, "ops", "reconfigure", "status", ledger)["training"]["learning_rate"] == 0.03

    with closing(open_chain(root)) as reader:
        best_height = find_best(reader).height  # of the newest validators, whom the test before has appointed
    best = ask(capsys, "model", "export", ledger, "--height", best_height, "--out", tmp_path / "best.safetensors")
    with closing(open_chain(root)) as reader:
        assert reader.read_kept_best().height >= best["height"] > 0

    assert main(approve(3, "--yes")) == 2
    assert "propose it again" in capsys.readouterr().err
    after = read_blocks(system)[height:]
    assert not any(item.trainer.hex() == trainer for block in after for item in block.body.decisions)
    assert len(after[-1].header.optimizer.moments) in (0, 2)
    system.wait_until(
        "the trainer's report", lambda: bool(read_problems(root / "nodes" / "trainer-1", "not-taking-part"))
    )

    back = ["--add-trainer", trainer, "--aggregator", "weighted_mean", "--server-optimizer", "momentum"]
    ask(capsys, "ops", "reconfigure", "propose", root, *back, "--out", tmp_path / "back")
    ask(capsys, "ops", "reconfigure", "approve", tmp_path / "back", "--dir", root, "--yes", "--wait")
    system.wait_until(
        "the trainer's return", lambda: not read_problems(root / "nodes" / "trainer-1", "not-taking-part")
    )
    system.check()


@pytest.mark.usefixtures("moving")
def test_the_charts_jobs_make_the_chain_follow_the_values(system: WholeSystem, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also after an upgrade that did not finish, and without blocking one that repairs the ledgers."""

    def build_options(validators: int) -> list[str]:
        return ["--validators", str(validators), "--admission", "allowlist"]

    def upgrade(validators: int) -> int:
        monkeypatch.setenv("SCALE_DOWN", json.dumps({"validator": validators}))
        jobs.approve_values(build_options(validators))
        assert api.objects[scale]["spec"]["replicas"] == VALIDATORS - 1, "the Job removes pods, and never adds any"
        jobs.await_values(build_options(validators))
        system.wait_for_blocks(1)
        return len(read_blocks(system)[-1].header.validators)

    nodes = [f"validator-{index}" for index in range(VALIDATORS)]
    scale = "/apis/apps/v1/namespaces/prod/statefulsets/validator/scale"
    with serve_api() as api:
        api.objects[scale] = {"spec": {"replicas": VALIDATORS + 2}}
        store(api, "secrets", "keys", {node: (system.root / "nodes" / node / "key").read_bytes() for node in nodes})
        store(api, "configmaps", "chain", {"genesis": (system.root / "genesis").read_bytes()})
        variables = {"KUBERNETES_API": f"http://127.0.0.1:{api.server.server_port}", "NAMESPACE": "prod", "ROUNDS": "0"}
        variables |= {"CHAIN": "chain", "VALIDATOR_KEYS": "keys", "AUTO_APPROVE": "true"}
        for name, value in (variables | {"LEDGERS": system.plan.ledgers[0], "FLOBC_KAFKA": system.plan.kafka}).items():
            monkeypatch.setenv(name, value)
        monkeypatch.setenv("VALUES", build_job_values({"ratio": f"1:{VALIDATORS + 2}"}))
        annotations = {"flobc/options": " ".join(build_options(VALIDATORS)), "flobc/first-options": "--trainers 3"}
        open_namespace().annotate("chain", annotations | {"flobc/fixed": '{"chain.seed": "0"}'})

        jobs.approve_values(build_options(VALIDATORS + 2))  # their pods never start
        assert len(api.get_entries("secrets", "keys")) == VALIDATORS + 2
        with monkeypatch.context() as broken:
            broken.setenv("LEDGERS", "127.0.0.1:1")
            broken.setattr(jobs, "ANSWER_S", 0.0)
            jobs.approve_values(build_options(VALIDATORS + 2))
            with pytest.raises(UsageError, match=f"Repair the release first, with .*--validators {VALIDATORS + 2}"):
                jobs.approve_values(build_options(VALIDATORS))
            assert scale not in api.patches
            broken.setattr(jobs, "APPROVAL_S", 0.0)
            with pytest.raises(UsageError, match="have not approved"):
                jobs.await_values(build_options(VALIDATORS - 1))
            broken.setenv("VALUES", build_job_values({"chain": {"seed": 1}}))
            with pytest.raises(UsageError, match="fixed for the life of a chain"):
                jobs.approve_values(["--seed", "1", *build_options(VALIDATORS)])
        assert [upgrade(count) for count in (VALIDATORS - 1, VALIDATORS)] == [VALIDATORS - 1, VALIDATORS]
        monkeypatch.setenv("ROUNDS", "1")
        with pytest.raises(UsageError, match="Training has ended"):
            upgrade(VALIDATORS + 1)
        monkeypatch.setenv("ROUNDS", "0")
        steered = [*build_options(VALIDATORS), *OPTIONS, "--learning-rate", "0.07"]
        jobs.approve_values(steered)
        jobs.await_values(steered)
        with closing(open_chain(system.root)) as reader:
            assert json.loads(reader.find_configuration().training)["learning_rate"] == 0.07
    system.check()


def test_the_chain_continues_by_itself_when_all_of_kafkas_data_is_lost(
    system: WholeSystem, tmp_path: Path, capsys: Capture
) -> None:
    """CHAIN-21, CHAIN-22: in the middle of a round. Archives and exports verify across the loss."""
    archive = tmp_path / "archive"
    ask(capsys, "chain", "archive", system.root, "--out", archive)
    system.wait_for_blocks(3)
    services = {name: pid for name, pid in system.list_processes().items() if name != "kafka"}

    system.kill_in_a_round("kafka")
    certified = [block.header for block in read_blocks(system)]
    shutil.rmtree(system.root / "kafka" / "data")
    system.restart()
    print(f"recovery: {system.wait_for_height(len(certified) + 3):.0f} s")
    assert {name: pid for name, pid in system.list_processes().items() if name != "kafka"} == services
    assert [block.header for block in read_blocks(system)[: len(certified)]] == certified

    report = ask(capsys, "verify", system.root)
    assert report["first"] == 1
    assert len(certified) - 1 <= report["log_lost"][-1] <= len(certified) + 1

    ask(capsys, "chain", "archive", system.root, "--out", archive)
    archived = ask(capsys, "verify", archive)
    assert archived["height"] > len(certified)
    assert 1 not in archived["log_lost"]

    ask(capsys, "chain", "export", system.root, "--out", tmp_path / "chain.zip")
    assert ask(capsys, "verify", tmp_path / "chain.zip")["log_lost"] == report["log_lost"]


def test_the_browser_verifies_blocks_across_changes(system: WholeSystem) -> None:
    """CHAIN-17: the explorer's script knows only the genesis."""
    scale_validators(system, VALIDATORS - 1)
    system.wait_for_blocks(1)
    head = read_blocks(system)[-1].header
    scale_validators(system, VALIDATORS)

    with open_browser() as browser, open_page(browser, system.explorer_link) as (page, complaints):
        for height in (head.configured_at, head.height):
            page.goto(f"/blocks/{height}")
            expect(page.locator("#checks.good")).to_contain_text("Verified in your browser", timeout=60_000)

        for path in (
            "/",
            "/validators",
            f"/validators/{read_key(system, 'validator-0').hex()}",
            "/trainers",
            "/verify",
        ):
            answer = page.goto(path)
            assert answer is not None
            assert answer.ok, path

        page.get_by_role("button", name="Verify").click()
        expect(page.locator("#verdict")).to_contain_text("Genuine", timeout=120_000)
        assert not complaints
