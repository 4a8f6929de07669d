"""The files of k8s/sandbox show what they say, and an install trains as ``flobc run`` does."""

import json
import statistics
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

import flobc
from tests.support.cluster.cluster import Cluster
from tests.support.cluster.engine import ROOT
from tests.support.cluster.release import PATIENCE_S, Release

COMMON = ("--values", str(ROOT / "k8s" / "values-kind.yaml"))
MONITORED = {"monitoring": {"bundled": {"enabled": True}}}
WEIGHTS = "max by (trainer) (flobc_trainer_weight_ratio)"


@pytest.fixture
def release(cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[Release]:
    namespace = f"sandbox-{abs(hash(request.node.name)) % 10_000}"
    yield Release(cluster, namespace, "flobc")
    cluster.delete_namespace(namespace)


def install(release: Release, folder: Path, question: str) -> None:
    values = ("--values", str(ROOT / "k8s" / "sandbox" / f"{question}.yaml"))
    release.install(folder, MONITORED, *COMMON, *values)
    wait_for_height(release, 20)


def wait_for_height(release: Release, height: int) -> None:
    release.wait_until(f"block {height}", lambda: release.read_height() >= height)


def ask(release: Release, *command: str) -> Any:
    """What a command with ``--release`` answers."""
    place = ["--release", "flobc", "-n", release.namespace, "--kubeconfig", str(release.cluster.kubeconfig)]
    words = [sys.executable, "-m", "flobc.cli.main", *command, *place, "--json"]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.stdout, done.stderr
    return json.loads(done.stdout)


def query(release: Release, expression: str, label: str = "trainer") -> dict[str, float]:
    with release.forward("service/flobc-prometheus", 9090) as address:
        answer = httpx.get(f"http://{address}/api/v1/query", params={"query": expression}, timeout=PATIENCE_S).json()
    return {each["metric"].get(label, ""): float(each["value"][1]) for each in answer["data"]["result"]}


def compute_shares(values: dict[str, float]) -> dict[str, float]:
    total = sum(values.values())
    return {name: value / total for name, value in values.items()}


@pytest.mark.parametrize(("ratio", "partition"), [("4:2", "iid"), ("3:1", "dirichlet:0.5")])
def test_an_install_trains_on_all_data_as_a_run_does(
    release: Release, tmp_path: Path, ratio: str, partition: str
) -> None:
    trainers, validators = map(int, ratio.split(":"))
    release.install(tmp_path, {"ratio": ratio, "rounds": 20, "data": {"partition": partition}})
    wait_for_height(release, 20)

    status = ask(release, "status")
    assert status["training_data"] == {"shards": trainers, "trainers": trainers, "unused": 0, "unused_share": 0}

    accuracy = ask(release, "model", "evaluate", "--height", "20")["sites"][0]["accuracy"]
    run = flobc.run(task="digits", trainers=trainers, validators=validators, partition=partition, rounds=20)
    print(f"{ratio} {partition}: test accuracy {accuracy:.4f}, in a run {run.test_accuracy:.4f}")
    assert accuracy == pytest.approx(run.test_accuracy, abs=0.02)

    statement = ask(release, "chain", "contribution")
    contributions = {statement["names"][row["key"]]: row["contribution"] for row in statement["contributions"]}
    in_run = {f"flobc-trainer-{row['trainer']}": row["contribution"] for row in run.contribution}
    print(f"contributions {contributions}, in a run {in_run}")
    # Each install has new keys, which must not move the shares.
    assert compute_shares(contributions) == pytest.approx(compute_shares(in_run), abs=0.02)


def test_invalid_install_that_a_run_refuses_starts_no_service(release: Release, tmp_path: Path) -> None:
    with pytest.raises(RuntimeError, match="the 3 parties have room for 6 of the 10 labels"):
        release.install(tmp_path, {"ratio": "3:1", "data": {"partition": "label:2"}})
    assert not release.list_objects("statefulsets", "deployments")


def test_new_trainers_bring_the_data_that_had_none(release: Release, tmp_path: Path) -> None:
    install(release, tmp_path, "ratio")
    before = ask(release, "status")
    assert (before["training_data"]["unused"], before["validation_accuracy"] < 0.65) == (4, True)
    unused = query(release, "1 - sum(max by (shard) (flobc_shard_share_ratio))")[""]
    assert unused == pytest.approx(before["training_data"]["unused_share"])

    release.set_values("ratio=6:2")
    release.wait_until(
        "digits that the first trainers lack", lambda: ask(release, "status")["validation_accuracy"] > 0.7
    )
    assert ask(release, "status")["training_data"]["unused"] == 0


def test_the_model_learns_once_the_policy_takes_the_weight_of_a_hostile_group(release: Release, tmp_path: Path) -> None:
    hostile = ("flobc-trainer-hostile-0", "flobc-trainer-hostile-1")

    def read_weight() -> float:
        weights = query(release, WEIGHTS)
        return sum(weights[name] for name in hostile)

    install(release, tmp_path, "trust")
    assert read_weight() > 0.25
    assert ask(release, "status")["validation_accuracy"] < 0.25
    with release.forward("service/flobc-explorer", 80) as address:
        login = ("viewer", release.read_secret("explorer-password")["password"])
        page = httpx.get(f"http://{address}/trainers", auth=login, timeout=PATIENCE_S).text
    assert all(words in page for words in (*hostile, "experiment", "sign flip:factor=3"))

    pods = release.list_ready("trainer")
    release.set_values("chain.trust=penalty")
    release.wait_until("no weight", lambda: read_weight() < 0.01)
    release.wait_until("a model that learns", lambda: ask(release, "status")["validation_accuracy"] > 0.5)
    assert release.list_ready("trainer") == pods


def test_fast_trainers_use_the_wait_for_a_slow_group_under_ssp(release: Release, tmp_path: Path) -> None:
    slow = "flobc-trainer-slow-0"

    def count_fast_updates_per_slow_one() -> float:
        updates = query(release, "max by (trainer) (sum without (outcome) (rate(flobc_trainer_updates_total[1m])))")
        slow_updates = updates.pop(slow)
        return statistics.mean(updates.values()) / slow_updates

    install(release, tmp_path, "sync")
    arrivals_s = query(release, "max by (trainer) (flobc_trainer_arrival_seconds)")
    assert max(arrivals_s, key=arrivals_s.get) == slow
    assert count_fast_updates_per_slow_one() == pytest.approx(1, abs=0.2)

    release.set_values("chain.sync=ssp")
    release.wait_until("three updates in a round", lambda: count_fast_updates_per_slow_one() > 2.7)
    assert query(release, WEIGHTS)[slow] > 0.1
