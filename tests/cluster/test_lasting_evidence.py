"""What a release has stored outlasts an upgrade, the deletion of old blocks, and the loss of Redis's volume."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.analysis.health import RESTING_HEIGHT
from flobc.runtime.resting import RESTING_FILE
from flobc.version import __version__
from tests.support.cluster.cluster import Cluster
from tests.support.cluster.previous import PREVIOUS_TAG, ROLES
from tests.support.cluster.release import CHART, LIGHT_TASK, PATIENCE_S, Release

SHORT_RETENTION = {"ledgers": {"keepBlocks": 8}}
PLAN = f"""\
steps: [{{trainers: 2, validators: 2}}]
repeats: 1
warm_up: {{rounds: 2}}
measure: {{rounds: 130}} # a chain that was only woken would rest again before that
drain: {{quiet_s: 2, timeout_s: {PATIENCE_S:.0f}}}
ready_timeout_s: {PATIENCE_S:.0f}
"""


def ask(release: Release, *words: str) -> Any:
    """Run a command with ``--release`` and no other option that says where the chain is."""
    where = ("--release", release.release, "-n", release.namespace, "--kubeconfig", str(release.cluster.kubeconfig))
    command = [sys.executable, "-m", "flobc.cli.main", *words, *where, "--json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(done.stdout)


def export_best(release: Release, folder: Path) -> tuple[int, bytes, str]:
    """Return the best model's height, its vector and its contribution statement, after verifying its folder."""
    height = ask(release, "model", "export", "--height", "best", "--out", str(folder))["height"]
    subprocess.run([sys.executable, "-m", "flobc.cli.main", "verify", str(folder), "--quiet"], check=True)
    statement = (folder / "README.md").read_text().partition("## Contributions")[2]
    assert f"covers blocks 1 to {height}." in statement
    assert "incomplete" not in statement
    return height, (folder / "flobc.vector").read_bytes(), statement


def read_first(release: Release) -> int:
    """The oldest block that the ledgers offer from Redis."""
    checkpoint = release.ask(LedgerClient.get_checkpoint)
    return 1 if checkpoint is None else int(checkpoint.height)


def wait_for_rest(release: Release, above: int) -> int:
    def rests() -> bool:
        read = ("exec", f"{release.name}-validator-0", "-c", "validator", "--", "cat", f"/data/{RESTING_FILE}")
        height = release.read_height()
        return height > above and release.kubectl(*read, check=False).strip() == str(height)

    release.wait_until(f"a rest after block {above}", rests, 2 * PATIENCE_S)
    return release.read_height()


def lose_redis(release: Release) -> None:
    claim = f"pvc/data-{release.name}-redis-0"
    lost_id = release.cluster.read(claim, "-n", release.namespace)["metadata"]["uid"]
    release.scale("redis", 0)
    release.kubectl("delete", claim, timeout_s=PATIENCE_S)
    release.scale("redis", 1)
    release.wait_for_pods("redis", 1)
    assert release.cluster.read(claim, "-n", release.namespace)["metadata"]["uid"] != lost_id


@pytest.fixture
def release(cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[Release]:
    made = Release(cluster, f"flobc-{request.node.name.split('_')[2]}", "flobc")
    made.defaults = {}
    yield made
    cluster.delete_namespace(made.namespace)


def test_the_previous_release_is_upgraded_and_continues_its_chain(
    release: Release, previous_chart: Path, tmp_path: Path
) -> None:
    release.chart = previous_chart
    release.install(tmp_path, {"image": {"tag": PREVIOUS_TAG}, "chain": {"task": LIGHT_TASK}})
    release.wait_for_blocks(10)
    before = ask(release, "verify")

    release.chart = CHART
    values = {"image": {"tag": __version__}, "rest": False, **SHORT_RETENTION}
    release.upgrade(tmp_path, values, "--reset-then-reuse-values", "--wait", f"--timeout={PATIENCE_S:.0f}s")

    def list_tags() -> set[str]:
        pods = [pod for pod in release.list_objects("pods") if pod["spec"]["containers"][0]["name"] in ROLES]
        return {pod["spec"]["containers"][0]["image"].rpartition(":")[2] for pod in pods}

    release.wait_until("only new pods", lambda: list_tags() == {__version__})
    release.wait_for_blocks()
    release.wait_until("the deletion of the previous release's blocks", lambda: read_first(release) > before["height"])

    after = ask(release, "verify", "--head", before["head"])
    assert (after["chain"], after["first"], after["unlogged"]) == (before["chain"], 1, [])
    assert after["height"] > before["height"]
    best_height, _, _ = export_best(release, tmp_path / "model")
    print(f"\n  upgraded after block {before['height']}; verified 1 to {after['height']}; best {best_height}", end="")


def test_a_default_release_rests_is_pruned_and_outlasts_the_loss_of_redis(release: Release, tmp_path: Path) -> None:
    release.install(tmp_path, SHORT_RETENTION)
    first_rest = wait_for_rest(release, above=0)
    assert first_rest >= RESTING_HEIGHT
    findings = {each["check"]: each["message"] for each in ask(release, "doctor")["findings"]}
    assert f"rests at block {first_rest}" in findings["progress"]

    release.set_values("ratio=3:2")
    second_rest = wait_for_rest(release, above=first_rest)
    assert len(release.list_trainers(second_rest)) == 3
    release.set_values("chain.roundTimeout=50s")
    height = wait_for_rest(release, above=second_rest)
    first = read_first(release)
    assert first > 1

    best = export_best(release, tmp_path / "before")
    statement = ask(release, "chain", "contribution")
    lose_redis(release)
    release.wait_until("the ledger's new store", lambda: release.read_height() == height)

    assert export_best(release, tmp_path / "after") == best
    assert ask(release, "chain", "contribution") == statement
    assert ask(release, "status")["height"] == height
    report = ask(release, "verify")
    assert (report["first"], report["blocks_checked"], report["unlogged"]) == (1, height, [])
    print(f"\n  rested at {first_rest}, {second_rest}, {height}; Redis began at {first}; best {best[0]}", end="")

    (tmp_path / "plan.yaml").write_text(PLAN)
    ask(release, "ops", "load-test", str(tmp_path / "plan.yaml"), "--out", str(tmp_path / "load"))
    assert release.read_height() > height + 130
