"""Scaling a release through the API: what is patched, what is refused, and when it is ready."""

import json
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import numpy as np
import pytest

from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.adapters.kubernetes import Cluster, HelmRelease, KubernetesScaler, PodForward, PodMeter, Release, connect
from flobc.adapters.prometheus import Metrics
from flobc.cli.main import main
from flobc.errors import TransientError, UsageError
from flobc.ops.load_test.backstop import ReleaseBackstop, suspending_backstop
from flobc.ops.load_test.measurement import compute_cores, compute_machine_share
from flobc.ops.load_test.node_metrics import read_busy
from flobc.ops.load_test.plan import LoadPlan, LoadStep
from flobc.ops.load_test.targets import RunningRelease, restoring
from flobc.ops.load_test.timetable import Timetable
from flobc.protocol.params import ChainParams
from tests.support.kube_api import NAMESPACE, NODE, RELEASE, KubeApi, serving_api
from tests.support.served_chain import ServedChain


@pytest.fixture
def api() -> Iterator[KubeApi]:
    with serving_api() as served:
        served.add_set("trainer", 6)
        served.add_set("validator", 4)
        served.add_set("trainer", 9, release="other")
        yield served


@pytest.fixture
def cluster(api: KubeApi, tmp_path: Path) -> Cluster:
    return connect(str(api.write_kubeconfig(tmp_path / "kubeconfig")))


@pytest.fixture
def scaler(cluster: Cluster) -> KubernetesScaler:
    return KubernetesScaler(cluster, NAMESPACE, RELEASE)


def test_a_role_is_scaled_and_no_other(api: KubeApi, scaler: KubernetesScaler) -> None:
    assert (scaler.get_replicas("trainer"), scaler.get_replicas("validator")) == (6, 4)
    scaler.set_replicas("trainer", 3)
    assert api.patches == [(f"{RELEASE}-trainer", 3)]
    assert (scaler.get_replicas("trainer"), scaler.get_replicas("validator")) == (3, 4)


def test_invalid_pods_that_a_quota_keeps_refusing_are_named(api, scaler, monkeypatch) -> None:
    scaler.set_replicas("trainer", 8)
    event = {"metadata": {}, "involvedObject": {"name": f"{RELEASE}-trainer"}, "message": "exceeded quota: small"}
    api.events.append(event | {"lastTimestamp": "2030-01-01T00:00:00Z"})
    assert not scaler.is_ready("trainer")
    monkeypatch.setattr("flobc.adapters.kubernetes.scaler.ADMISSION_S", 0)
    with pytest.raises(UsageError, match=r"admits only 6 of 8 trainer pods \(exceeded quota: small\)"):
        scaler.is_ready("trainer")
    assert scaler.get_replicas("trainer") == 6


def test_numbers_are_of_trainers_and_not_of_pods(api: KubeApi, scaler: KubernetesScaler) -> None:
    api.add_set("trainer", 2, FLOBC_TRAINERS_PER_PROCESS="4")
    assert scaler.get_replicas("trainer") == 8
    with pytest.raises(UsageError, match="give a multiple of 4"):
        scaler.set_replicas("trainer", 2)
    scaler.set_replicas("trainer", 12)
    assert api.patches == [(f"{RELEASE}-trainer", 3)]


def test_groups_count_as_trainers_and_keep_their_size(api: KubeApi, scaler: KubernetesScaler) -> None:
    api.add_group("noisy", 2)
    assert scaler.get_replicas("trainer") == 8
    with pytest.raises(UsageError, match="groups of release lab have 2 trainers, so 1 are not possible"):
        scaler.set_replicas("trainer", 1)

    scaler.set_replicas("trainer", 5)
    assert api.patches == [(f"{RELEASE}-trainer", 3)]

    api.settle("trainer")
    api.settle("trainer-noisy", ready=1)
    assert not scaler.is_ready("trainer")


def test_an_unchanged_number_is_not_patched_and_needs_no_right(api: KubeApi, scaler: KubernetesScaler) -> None:
    api.add_autoscaler("grow", f"{RELEASE}-trainer")
    scaler.set_replicas("trainer", 6)
    assert api.patches == []


def test_it_is_ready_when_all_pods_are_and_none_is_left(api: KubeApi, scaler: KubernetesScaler) -> None:
    assert scaler.is_ready("trainer")
    scaler.set_replicas("trainer", 8)
    assert not scaler.is_ready("trainer")  # the controller has not seen it
    api.settle("trainer", ready=7)
    assert not scaler.is_ready("trainer")
    api.settle("trainer")
    assert scaler.is_ready("trainer")
    scaler.set_replicas("trainer", 2)
    api.settle("trainer")
    api.sets[f"{RELEASE}-trainer"]["status"]["replicas"] = 3
    assert not scaler.is_ready("trainer")


def test_an_autoscaler_is_not_fought(api: KubeApi, scaler: KubernetesScaler) -> None:
    api.add_autoscaler("others", "other-trainer")
    api.add_autoscaler("grow", f"{RELEASE}-trainer")
    with pytest.raises(UsageError, match=r"The autoscaler grow in flobc manages lab-trainer .* delete hpa grow"):
        scaler.set_replicas("trainer", 3)
    assert api.patches == []
    scaler.validate_replicas("validator", 4)


def install_helm(folder: Path, monkeypatch: pytest.MonkeyPatch, values: dict[str, object]) -> Path:
    """Put a helm on the PATH that has these values, and return the file to which it writes an upgrade's arguments."""
    program = folder / "helm"
    program.write_text(f"#!/bin/sh\n[ $1 = get ] && echo '{json.dumps(values)}' || echo \"$@\" >{folder}/upgrade\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(folder))
    return folder / "upgrade"


@pytest.mark.parametrize(
    ("ratio", "replicas", "counts"),
    [
        ("", 4, "trainers.replicas=6,validators.replicas=7"),
        ("1:4", None, "ratio=6:7,nodes=null"),
        ("", None, "ratio=6:7,nodes=null"),
    ],
)
def test_validators_change_by_an_upgrade_that_keeps_the_running_trainers(
    ratio: str,
    replicas: int | None,
    counts: str,
    api: KubeApi,
    cluster: Cluster,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    roles = {"trainers": {}, "validators": {"replicas": replicas}}
    upgrade = install_helm(tmp_path, monkeypatch, {"ratio": ratio, "genesis": {"create": True}, **roles})
    helm = HelmRelease("charts/flobc", RELEASE, NAMESPACE, 60)
    KubernetesScaler(cluster, NAMESPACE, RELEASE, helm).set_replicas("validator", 7)
    assert upgrade.read_text().startswith("upgrade lab charts/flobc ")
    assert f" --set {counts} " in upgrade.read_text()
    assert api.patches == [], "pods alone would not change the chain"


@pytest.mark.parametrize("own", [[], ["--max-regression", "5%"], ["--max-regression=5%"]])
def test_a_release_s_backstop_is_restored_after_an_interruption(
    own: list[str], cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    options = [*own, "--sync", "ssp"]
    values = {"genesis": {"create": True}, "reconfiguration": {"autoApprove": True}, "trainers": {}, "validators": {}}
    upgrade = install_helm(tmp_path, monkeypatch, {**values, "chain": {"options": options}})
    helm = HelmRelease("charts/flobc", RELEASE, NAMESPACE, 60)
    switch = ReleaseBackstop(KubernetesScaler(cluster, NAMESPACE, RELEASE, helm), helm)
    messages: list[str] = []
    timetable = Timetable(LoadPlan(), {}, messages.append)
    assert switch.find_obstacle() is None

    with pytest.raises(KeyboardInterrupt), suspending_backstop(switch, ChainParams(), timetable, messages.append):  # noqa: PT012
        off = 'chain.options=["--sync", "ssp", "--max-regression", "0%"]'
        assert f" --set ratio=6:4,nodes=null --set-json {off} " in upgrade.read_text()
        raise KeyboardInterrupt

    assert f" --set-json chain.options={json.dumps(options)} " in upgrade.read_text()
    assert "without its backstop during this test (--max-regression 0% instead of 10%)" in messages[0]


def test_invalid_changes_of_validators(
    scaler: KubernetesScaler, cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(UsageError, match="give it with --chart"):
        scaler.set_replicas("validator", 3)
    with pytest.raises(UsageError, match="cannot have 0 validators"):
        scaler.set_replicas("validator", 0)
    upgrade = install_helm(tmp_path, monkeypatch, {"ratio": "", "genesis": {"create": False}})
    helm = HelmRelease("charts/flobc", RELEASE, NAMESPACE, 60)
    with pytest.raises(UsageError, match=r"several parties.*flobc ops reconfigure"):
        KubernetesScaler(cluster, NAMESPACE, RELEASE, helm).set_replicas("validator", 3)
    assert not upgrade.exists()


def test_invalid_release(cluster: Cluster) -> None:
    with pytest.raises(UsageError, match=r"There is no release nobody with trainers in namespace flobc"):
        KubernetesScaler(cluster, NAMESPACE, "nobody").get_replicas("trainer")


@pytest.mark.parametrize(
    ("status", "kind", "words"),
    [
        (403, UsageError, "not allowed to scale lab-trainer .*flobc docs load-tests"),
        (422, UsageError, "refused to scale"),
        (409, TransientError, "could not scale lab-trainer .*; try again later"),
        (503, TransientError, "could not scale"),
    ],
)
def test_refusals_say_whether_to_try_again(
    status: int, kind: type[Exception], words: str, api: KubeApi, scaler: KubernetesScaler
) -> None:
    api.refusals["/scale"] = status
    with pytest.raises(kind, match=words):
        scaler.set_replicas("trainer", 3)


def test_invalid_cluster_that_is_not_there(tmp_path: Path) -> None:
    with serving_api() as gone:
        path = gone.write_kubeconfig(tmp_path / "kubeconfig")
    with pytest.raises(TransientError, match="Cannot reach the cluster"):
        KubernetesScaler(connect(str(path)), NAMESPACE, RELEASE).get_replicas("trainer")
    with pytest.raises(UsageError, match=r"no valid configuration .*--kubeconfig"):
        connect(str(tmp_path / "nowhere"))
    with pytest.raises(UsageError, match="no valid configuration"):
        connect(str(path), "elsewhere")


def test_replicas_are_restored_whatever_happens(api: KubeApi, scaler: KubernetesScaler) -> None:
    messages: list[str] = []

    def settle(sentence: str) -> None:
        messages.append(sentence)
        api.sets[f"{RELEASE}-trainer"]["status"]["observedGeneration"] = 99  # as soon as it is patched again
        api.sets[f"{RELEASE}-trainer"]["status"] |= {"replicas": 6, "readyReplicas": 6}

    with pytest.raises(KeyboardInterrupt), restoring(scaler, settle, 30):  # noqa: PT012
        scaler.set_replicas("trainer", 1)
        raise KeyboardInterrupt
    assert api.patches == [(f"{RELEASE}-trainer", 1), (f"{RELEASE}-trainer", 6)]
    assert messages == ["Restoring 6 trainers ..."]


def test_restoring_retries_while_the_api_refuses(api: KubeApi, scaler: KubernetesScaler) -> None:
    messages: list[str] = []

    def settle(sentence: str) -> None:
        messages.append(sentence)
        if len(messages) == 2:
            del api.refusals["/scale"]
            api.sets[f"{RELEASE}-trainer"]["status"] = {"observedGeneration": 9, "replicas": 6, "readyReplicas": 6}

    with restoring(scaler, settle, 30):
        scaler.set_replicas("trainer", 1)
        api.refusals["/scale"] = 503
    assert api.patches == [(f"{RELEASE}-trainer", 1), (f"{RELEASE}-trainer", 6)]


def test_a_plan_is_checked_before_anything_changes(api: KubeApi, cluster: Cluster) -> None:
    steps = (LoadStep(trainers=7, validators=4), LoadStep(trainers=5, validators=5))
    plan = LoadPlan(name="x", steps=steps)
    with pytest.raises(UsageError, match="give it with --chart"):
        RunningRelease(Release(cluster, NAMESPACE, RELEASE), plan, print).validate(steps)
    assert api.patches == []


def test_flobc_scale_on_a_cluster(api: KubeApi, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    where = ["-n", NAMESPACE, "--release", RELEASE, "--kubeconfig", str(api.write_kubeconfig(tmp_path / "kubeconfig"))]
    assert main(["ops", "scale", "--trainers", "6", *where, "--json"]) == 0
    assert json.loads(capsys.readouterr().out) == {"before": {"trainer": 6}, "now": {"trainer": 6}}
    assert main(["ops", "scale", "--validators", "9", "--trainers", "1", *where]) == 2
    assert "give it with --chart" in capsys.readouterr().err
    assert api.patches == []  # all numbers are checked before the first is set
    assert main(["ops", "scale", "--trainers", "7", "--timeout", "0.1", *where]) == 4
    assert "for 7 trainers to come up" in capsys.readouterr().err


def set_usage(api: KubeApi, at: str, node: float, trainers: float) -> None:
    """What the kubelet says: seconds of the node, and of each of two trainers."""
    pods = [
        {"podRef": {"name": name, "namespace": namespace}, "cpu": {"usageCoreNanoSeconds": int(seconds * 1e9)}}
        for name, namespace, seconds in (
            (f"{RELEASE}-trainer-0", NAMESPACE, trainers),
            (f"{RELEASE}-trainer-1", NAMESPACE, trainers),
            (f"{RELEASE}-trainer-0", "elsewhere", 1e6),
            ("stranger", NAMESPACE, 1e6),
        )
    ]
    api.summary = {"node": {"cpu": {"time": at, "usageCoreNanoSeconds": int(node * 1e9)}}, "pods": pods}


def test_usage_is_what_the_kubelet_counts(api: KubeApi, cluster: Cluster) -> None:
    for index in range(2):
        api.add_pod("trainer", index)
    meter = PodMeter(cluster, NAMESPACE, RELEASE)
    set_usage(api, "2030-01-01T00:00:00Z", 100, 10)
    before = meter.read()
    set_usage(api, "2030-01-01T00:00:10Z", 130, 12.5)
    after = meter.read()
    assert after.cores == {NODE: 4}
    assert compute_cores(before, after) == pytest.approx({"trainer": 0.5})
    assert compute_machine_share(before, after) == pytest.approx(0.75)


def test_a_node_in_a_container_has_only_the_processors_of_its_quota(api: KubeApi, cluster: Cluster) -> None:
    api.add_pod("trainer", 0)
    api.node_metrics = b"""# TYPE container_spec_cpu_period gauge
container_spec_cpu_period{container="",id="/"} 100000
container_spec_cpu_period{container="trainer",id="/kubepods/pod1/a"} 100000
# TYPE container_spec_cpu_quota gauge
container_spec_cpu_quota{container="",id="/"} 200000
container_spec_cpu_quota{container="trainer",id="/kubepods/pod1/a"} 50000
"""
    meter = PodMeter(cluster, NAMESPACE, RELEASE)
    set_usage(api, "2030-01-01T00:00:00Z", 100, 10)
    before = meter.read()
    set_usage(api, "2030-01-01T00:00:10Z", 119, 12.5)
    assert compute_machine_share(before, meter.read()) == pytest.approx(0.95)


def test_without_the_right_to_ask_kubelets_nothing_is_known(api: KubeApi, cluster: Cluster) -> None:
    api.add_pod("trainer", 0)
    api.refusals["proxy"] = 403
    actual = PodMeter(cluster, NAMESPACE, RELEASE).read()
    assert (actual.cpu_s, actual.machine_s) == ({}, {})
    assert compute_machine_share(actual, actual) is None


@pytest.mark.slow
def test_a_ledger_is_read_through_the_api(api: KubeApi, cluster: Cluster) -> None:
    """Several connections one after the other, to the pod that is ready."""
    stores = ServedChain()
    stores.grow(3)
    server = LedgerServer(stores.genesis, stores.blocks, stores.states, stores.models)
    host, _, port = server.start("127.0.0.1:0").rpartition(":")
    api.add_pod("ledger", 0, ready=False)
    api.add_pod("ledger", 1)
    api.ports[f"{RELEASE}-ledger-1", 7000] = (host, int(port))
    try:
        with PodForward(cluster, NAMESPACE, RELEASE, "ledger", 7000) as forward:
            for _ in range(2):
                client = LedgerClient((forward.address,))
                heights = [block.height for block in client.list_blocks(1)]
                model = client.get_model(stores.genesis.initial_model)
                client.close()
                assert heights == [1, 2, 3]
                assert model is not None
                assert np.array_equal(model, stores.chain.models[0])
    finally:
        server.stop(0)


def test_each_pod_s_metrics_are_read_through_the_api(api: KubeApi, cluster: Cluster) -> None:
    with closing(Metrics()) as first, closing(Metrics()) as second:
        for ordinal, metrics in ((10, second), (9, first)):
            metrics.add("flobc_busy_seconds_total", ordinal)
            host, _, port = metrics.serve("127.0.0.1:0").rpartition(":")
            api.add_pod("trainer", ordinal)
            api.ports[f"{RELEASE}-trainer-{ordinal}", 9100] = (host, int(port))
        with RunningRelease(Release(cluster, NAMESPACE, RELEASE), LoadPlan(), print).open_metrics(
            "trainer", 2
        ) as addresses:
            assert [busy_s for _, busy_s in read_busy(addresses, print)] == [9, 10]


def test_each_broker_is_reached_by_the_name_that_it_advertises(api: KubeApi, cluster: Cluster) -> None:
    """Two other servers stand in for the brokers. The proxy leads nowhere else."""
    api.add_pod("ledger", 0)
    with closing(Metrics()) as first, closing(Metrics()) as second:
        for index, metrics in enumerate((first, second)):
            metrics.set("flobc_height", 70 + index)
            host, _, port = metrics.serve("127.0.0.1:0").rpartition(":")
            api.add_pod("kafka", index)
            api.ports[f"{RELEASE}-kafka-{index}", 9092] = (host, int(port))
        with RunningRelease(Release(cluster, NAMESPACE, RELEASE), LoadPlan(), print).open_kafka() as kafka:
            assert kafka is not None
            assert kafka.proxy is not None
            assert kafka.address == "lab-kafka-0:9092,lab-kafka-1:9092"
            for index in (1, 0):
                with closing(HTTPConnection(kafka.proxy.address)) as connection:
                    connection.set_tunnel(f"lab-kafka-{index}.lab-kafka.{NAMESPACE}.svc:9092")
                    connection.request("GET", "/metrics?name[]=flobc_height")
                    assert f"flobc_height 7{index}.0".encode() in connection.getresponse().read()
            for server in ("lab-ledger-0:9092", "lab-kafka-0:9093", "example.org:9092"):
                with pytest.raises(OSError, match="502"):
                    kafka.proxy.connect(server)


def test_a_release_without_its_own_kafka_says_so_at_once(cluster: Cluster) -> None:
    messages: list[str] = []
    with RunningRelease(Release(cluster, NAMESPACE, RELEASE), LoadPlan(), messages.append).open_kafka() as kafka:
        assert kafka is None
    assert messages[0].endswith("give --kafka ADDRESS.")


def test_port_forwarding_needs_a_ready_pod(api: KubeApi, cluster: Cluster) -> None:
    api.add_pod("ledger", 0, ready=False)
    with pytest.raises(TransientError, match="No ledger of release lab is ready"):
        PodForward(cluster, NAMESPACE, RELEASE, "ledger", 7000).__enter__()


def test_invalid_scaling_of_parties(api: KubeApi, cluster: Cluster) -> None:
    api.sets[f"{RELEASE}-trainer"]["metadata"]["labels"]["flobc/party"] = "north"
    with pytest.raises(UsageError, match=r"change data\.parties"):
        KubernetesScaler(cluster, NAMESPACE, RELEASE).set_replicas("trainer", 2)
    assert not api.patches
