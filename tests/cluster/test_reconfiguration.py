"""``helm upgrade --set ratio=...`` on a real cluster, while a model of 1.2 million parameters trains.

What a step costs is printed, not asserted: a busy machine is not a failing test.
"""

import base64
import itertools
import json
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.chain.readers.remote_ledgers import watch_ledgers
from flobc.errors import TransientError
from flobc.protocol.blocks import Closing, Header
from tests.support.cluster.cluster import Cluster
from tests.support.cluster.counting import PEERS, Counting
from tests.support.cluster.release import CHART, LIGHT_TASK, PATIENCE_S, Release

NAMESPACE = "flobc-ratio"
ORDINARY_ROUNDS = 3
SERVERS = (("ledger", 7000), ("kafka", 9092))
OPTIONS = ["--round-timeout", "300s"]
"""No round of this test needs the deadline, so a wait for it would show."""
LARGE_TASK = "synthetic:features=37500,examples=200"
"""A torch network with 1.2 million parameters."""
TRAINING = ["--epochs", "120", "--learning-rate", "0.000001"]
"""So that a round takes seconds and the model keeps learning, as with real data."""
VALUES: dict[str, Any] = {
    "ratio": "4:3",
    "kafka": {"keepUpdates": True, "bundled": {"storage": "20Gi"}},
    "explorer": {"enabled": False},
    **PEERS,
}
SMALL: dict[str, Any] = {
    "ratio": "3:4",
    "chain": {"task": LIGHT_TASK, "options": OPTIONS},
    "explorer": {"enabled": False},
}


def install(cluster: Cluster, folder: Path, name: str, values: dict[str, Any]) -> Iterator[Release]:
    release = Release(cluster, f"{NAMESPACE}-{name}", name)
    start_s = time.monotonic()
    release.install(folder, values)
    release.wait_until("the first block", lambda: release.read_height() >= 1)
    print(f"\n  from helm install to the first block: {time.monotonic() - start_s:.1f} s", end="", flush=True)
    yield release
    cluster.delete_namespace(release.namespace)


@pytest.fixture(params=["bsp", "ssp"])
def large(cluster: Cluster, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Release]:
    too_wide = ["--common-examples", "none"]  # examples with so many features do not fit into a ConfigMap
    chain = {"task": LARGE_TASK, "options": [*OPTIONS, *TRAINING, *too_wide, "--sync", request.param]}
    yield from install(cluster, tmp_path, request.param, VALUES | {"chain": chain})


@pytest.fixture(scope="module")
def small(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Release]:
    yield from install(cluster, tmp_path_factory.mktemp("small"), "small", SMALL)


@pytest.fixture
def real_training(cluster: Cluster, tmp_path: Path) -> Iterator[Release]:
    """The other releases only pretend to train, so their task refuses a learning rate."""
    chain = {"task": "digits:softmax", "options": OPTIONS}
    yield from install(cluster, tmp_path, "learning", {**SMALL, "ratio": "1:1", "chain": chain})


@pytest.fixture
def with_newcomer(cluster: Cluster, tmp_path: Path) -> Iterator[Release]:
    """The third trainer joins with a key that only its volume has."""
    values = {**SMALL, "ratio": "3:2", "rounds": 10_000, "genesis": {"founders": 2}}
    yield from install(cluster, tmp_path, "continued", values)


def read_head(release: Release) -> Header:
    header: Header = release.ask(LedgerClient.get_head).header
    return header


def watch_ordinary_rounds(release: Release, trainers: int) -> range:
    """Wait until all trainers take part, and return the heights of some rounds in which nothing else happens."""
    release.wait_until(f"{trainers} trainers", lambda: len(release.list_trainers(release.read_height())) == trainers)
    first = release.read_height() + 1
    release.wait_for_blocks(ORDINARY_ROUNDS + 1)
    return range(first + 1, first + 1 + ORDINARY_ROUNDS)


def run_flobc(release: Release, *arguments: str) -> dict[str, Any]:
    """Run a command in the first validator's pod, which reaches Kafka and can read the updates."""
    command = ["exec", f"{release.name}-validator-0", "-c", "validator", "--", "python", "-m", "flobc.cli.main"]
    answer: dict[str, Any] = json.loads(release.kubectl(*command, *arguments, "--json", timeout_s=3 * PATIENCE_S))
    return answer


def test_the_ratio_changes_while_a_large_model_trains(large: Release, tmp_path: Path) -> None:
    """CHAIN-13..CHAIN-18: one chain, no restart of a pod that stays, no wait for a deadline, and no lost update."""
    counting = Counting(large, tmp_path)
    chain = read_head(large).chain
    ordinary = {"4:3": watch_ordinary_rounds(large, 4)}
    staying = {role: sorted(large.list_ready(role).items())[:2] for role in ("trainer", "validator", "ledger")}
    for trainers, validators in ((2, 5), (7, 3), (3, 7)):
        ratio = f"{trainers}:{validators}"
        start_s = time.monotonic()
        large.set_values(f"ratio={ratio}")
        print(f"\n  helm upgrade to {ratio} returned: {time.monotonic() - start_s:.1f} s", end="", flush=True)
        large.wait_for_pods("validator", validators)
        ordinary[ratio] = watch_ordinary_rounds(large, trainers)
        assert len(read_head(large).validators) == validators
    for role, pods in staying.items():
        assert set(pods) <= large.list_ready(role).items()
    large.kubectl("rollout", "restart", f"statefulset/{large.name}-trainer")
    large.kubectl("rollout", "status", f"statefulset/{large.name}-trainer", timeout_s=PATIENCE_S)
    ordinary["restarted trainers"] = watch_ordinary_rounds(large, 3)
    assert large.count_restarts() == 0
    counting.check("after all changes")

    arrivals = large.read_arrivals()
    gaps = {height: arrivals[height] - arrivals[height - 1] for height in arrivals if height - 1 in arrivals}
    for (before, early), (after, late) in itertools.pairwise(ordinary.items()):
        rounds_s = [statistics.median(gaps[height] for height in heights) for heights in (early, late)]
        longest_s = max(gaps[height] for height in range(early.stop, late.stop))
        print(
            f"\n  {before} to {after}: ordinary rounds {rounds_s[0]:.1f} and {rounds_s[1]:.1f} s, longest gap "
            f"{longest_s:.1f} s",
            end="",
            flush=True,
        )
    height = max(arrivals)
    with large.reach_ledger() as address, closing(watch_ledgers([address], large.find_tls())) as reader:
        headers = [block.header for number in range(1, height + 1) if (block := reader.read_block(number))]
    assert len(headers) == height
    assert Closing.DEADLINE not in {header.closing for header in headers}

    large.scale_trainers(0)  # frees the processors, and the archive ends somewhere
    ledger, kafka = (f"{large.name}-{role}.{large.namespace}.svc:{port}" for role, port in SERVERS)
    where = ["--kafka", kafka, "--genesis", "/data/genesis"]
    run_flobc(large, "chain", "archive", ledger, *where, "--payloads", "--out", "/data/archive")
    report = run_flobc(large, "verify", "/data/archive", "--full", "--secrets", "/data/secrets")
    print(f"\n  verify --full: {json.dumps(report)}", end="", flush=True)
    assert (report["chain"], report["first"], report["complete"]) == (chain.hex(), 1, True)
    assert report["height"] >= height
    assert len(report["reconfigurations"]) == 3


def test_an_upgrade_steers_the_training(real_training: Release) -> None:
    """CHAIN-34."""
    pods = real_training.list_ready("trainer")
    real_training.set_values("chain.options={--round-timeout,300s,--learning-rate=0.03,--steps=5}")
    real_training.wait_for_blocks()
    training = run_flobc(real_training, "ops", "reconfigure", "status", f"{real_training.name}-ledger:7000")["training"]
    assert (training["learning_rate"], training["steps"]) == (0.03, 5)
    assert pods.items() <= real_training.list_ready("trainer").items()


def test_params_follow_the_values_and_a_rollback(small: Release) -> None:
    small.set_values("chain.options={--round-timeout,300s,--aggregator,median}", "ratio=3:5")
    small.wait_until("the new rule", lambda: read_head(small).rule == "median")
    assert len(read_head(small).validators) == 5
    small.rollback(small.read_revision() - 1)
    small.wait_for_blocks()
    head = read_head(small)
    assert (head.rule, len(head.validators)) == ("weighted_mean", 4)
    assert len(small.verify()["reconfigurations"]) >= 2


@pytest.mark.parametrize(
    ("values", "words"),
    [
        (["ratio=3:6", "reconfiguration.autoApprove=false"], "autoApprove is false"),
        (["chain.options={--round-timeout,300s,--codec,sign}"], "codec"),
        (["chain.options={--round-timeout,300s,--optimizer=adam}"], "the local optimizer"),
        (["chain.seed=1"], "fixed for the life of a chain"),
    ],
)
def test_invalid_a_refused_upgrade_changes_nothing(small: Release, values: list[str], words: str) -> None:
    small.wait_for_pods("validator", 4)
    before = small.list_ready("validator"), read_head(small).configured_at
    with pytest.raises(RuntimeError, match=words):
        small.set_values(*values)
    small.wait_for_blocks()
    assert (small.list_ready("validator"), read_head(small).configured_at) == before


def test_invalid_upgrade_to_another_protocol_changes_no_pod(small: Release, tmp_path: Path) -> None:
    """CHAIN-31. In place of images of a later release, the stored genesis gets an earlier version."""
    stored = small.cluster.read(f"configmap/{small.name}-chain", "--namespace", small.namespace)
    stored["metadata"] = {key: stored["metadata"].get(key) for key in ("name", "labels", "annotations")}

    def store(genesis: bytes) -> None:
        item = stored | {"binaryData": {"genesis": base64.b64encode(genesis).decode()}}
        (tmp_path / "chain.json").write_text(json.dumps(item))
        small.kubectl("replace", "--force", "--filename", str(tmp_path / "chain.json"))

    before = small.list_ready("validator")
    genesis = base64.b64decode(stored["binaryData"]["genesis"])
    store((1).to_bytes(2) + genesis[2:])
    try:
        with pytest.raises(RuntimeError, match="genesis"):
            small.set_values("logLevel=DEBUG")
        assert "the old protocol version 1," in small.kubectl("logs", f"job/{small.name}-genesis")
    finally:
        store(genesis)
    small.wait_for_blocks()
    assert small.list_ready("validator") == before


def test_helm_test_passes_after_refused_upgrades(small: Release) -> None:
    assert small.test().count("Succeeded") >= 2


def test_validators_that_never_start_do_not_stop_the_chain(small: Release) -> None:
    """CHAIN-15: the plan waits for them, and the next upgrade withdraws it."""
    configured_at = read_head(small).configured_at
    small.kubectl("create", "quota", "volumes", f"--hard=persistentvolumeclaims={len(small.list_objects('pvc'))}")
    with pytest.raises(RuntimeError, match="post-upgrade"):
        small.set_values("ratio=3:9", timeout_s=40)
    small.wait_for_blocks()
    small.set_values("ratio=3:4")
    small.kubectl("delete", "quota", "volumes")
    small.wait_for_blocks()
    assert read_head(small).configured_at == configured_at
    status = run_flobc(small, "ops", "reconfigure", "status", f"{small.name}-ledger:7000")
    assert (status["scheduled_plan"], any(status["approvals"].values())) == (None, False)


def test_kubectl_scale_adds_no_validator(small: Release) -> None:
    small.scale("validator", 10)
    pod = f"{small.name}-validator-9"
    advice = "add validators with helm upgrade"
    small.wait_until(f"what {pod} says", lambda: advice in small.kubectl("logs", pod, "-c", "enrol", check=False))
    small.scale("validator", 4)
    small.wait_for_blocks()
    assert len(read_head(small).validators) == 4


def wait_for_chain(release: Release, chain: bytes, trainers: set[bytes]) -> None:
    """Wait until only ledgers of this chain run, and it has a new block with updates of exactly these trainers."""
    release.kubectl("rollout", "status", f"deployment/{release.name}-ledger", timeout_s=PATIENCE_S)
    release.wait_for_blocks()

    def has_all_trainers() -> bool:
        try:
            head = read_head(release)
            return head.chain == chain and release.list_trainers(head.height) == trainers
        except TransientError, RuntimeError:  # an old ledger is stopping
            return False

    release.wait_until("a block with all trainers", has_all_trainers)


def test_one_command_continues_the_chain_of_a_release(with_newcomer: Release, tmp_path: Path) -> None:
    """CHAIN-56: the new chain has the same trainers and the last model. A rollback serves the old chain again."""
    release = with_newcomer
    trainers = release.list_trainers(watch_ordinary_rounds(release, 3).start - 1)
    old_chain = read_head(release).chain

    # One validator of two is no quorum, so the chain stands still as after split seals. The upgrade restores the other.
    pod = f"pod/{release.name}-validator-1"
    release.kubectl("set", "image", pod, "validator=absent:0")
    is_down = "--for=jsonpath={.status.containerStatuses[0].started}=false"
    release.kubectl("wait", is_down, pod, "--timeout=120s", timeout_s=PATIENCE_S)

    options = ["--release", release.release, "--namespace", release.namespace, "--chart", str(CHART), "--json"]
    command = [sys.executable, "-m", "flobc.cli.main", "ops", "continue-chain", *options]
    environment = release.cluster.build_environment(tmp_path)
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    answer = json.loads(done.stdout)

    assert answer["chain"] != old_chain.hex()
    wait_for_chain(release, bytes.fromhex(answer["chain"]), trainers)
    release.verify()
    first_model = release.ask(LedgerClient.get_genesis).initial_model

    release.rollback(1)
    wait_for_chain(release, old_chain, trainers)
    assert release.ask(lambda client: client.get_block(answer["from_height"])).header.model == first_model
