"""A site's runner, inbox and client, with the real Kubernetes client, the chart's template and a small API."""

import random
import socket
import threading
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from flobc.adapters.kubernetes import Cluster, connect
from flobc.adapters.kubernetes.sites import FILES_PORT, PIECE_BYTES, ConfigMapInbox, open_site_client, serving_files
from flobc.adapters.kubernetes.study_pods import BACKOFF_S, CACHE_S, JOB_LABEL, PodRunner, SitePod
from flobc.errors import NotFoundError, TransientError, UsageError
from flobc.ports.sites import EXIT_NOT_ISOLATED, JOB, QUEUES, Assignment, SiteClient
from tests.support.kube_api import NAMESPACE, KubeApi, serving_api
from tests.support.site_chart import get_study_template, render_site

SITE = SitePod(NAMESPACE, "south-site-0", "uid-1", "10.0.0.5", Path("/site"))
DATA = {"train/patients": "claim:hospital/2024", "validation/patients": "claim:hospital/public.csv"}
RELAPSE = Assignment("relapse", Path("/site/studies/relapse"), 1, 7001, DATA, has_code=True)
POD = "south-site-study-relapse"


@dataclass
class Clock:
    now_s: float = 0.0

    def __call__(self) -> float:
        return self.now_s


class Logins(set[str]):
    """A proxy that only knows whom it has admitted."""

    def admit(self, assignment: Assignment, address: str) -> dict[str, str]:
        self.add(assignment.name)
        return {"https_proxy": address}

    def dismiss(self, name: str) -> None:
        self.discard(name)


@pytest.fixture
def logins() -> Logins:
    return Logins()


@pytest.fixture
def api() -> Iterator[KubeApi]:
    with serving_api() as served:
        served.config_maps = {f"south-site-{queue}": {} for queue in QUEUES}
        yield served


@pytest.fixture
def cluster(api: KubeApi, tmp_path: Path) -> Cluster:
    return connect(str(api.write_kubeconfig(tmp_path / "kubeconfig")))


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def runner(cluster: Cluster, logins: Logins, clock: Clock) -> PodRunner:
    return PodRunner(cluster, SITE, get_study_template(render_site()), logins, clock)


@pytest.fixture
def client(api: KubeApi, cluster: Cluster, tmp_path: Path) -> Iterator[SiteClient]:
    api.add_pod("site", 0, "south")
    (tmp_path / "public" / "results").mkdir(parents=True)
    with serving_files(tmp_path / "public", 0) as port:
        api.ports["south-site-0", FILES_PORT] = ("127.0.0.1", port)
        with open_site_client(cluster, NAMESPACE, "south") as opened:
            yield opened


def build_status(phase: str, **state: Any) -> dict[str, Any]:
    container = {"name": "study", "image": "i", "imageID": "", "ready": False, "restartCount": 0, "state": state}
    return {"phase": phase, "containerStatuses": [container]}


def is_deleted(api: KubeApi) -> bool:
    return "deletionTimestamp" in api.pods[POD]["metadata"]


def test_a_study_mounts_only_its_folders_and_its_data(api: KubeApi, runner: PodRunner) -> None:
    runner.start(RELAPSE)
    spec = api.pods[POD]["spec"]
    claims = {each["name"]: each["persistentVolumeClaim"] for each in spec["volumes"] if "emptyDir" not in each}
    assert list(claims.values()) == [{"claimName": "south-site"}, {"claimName": "hospital", "readOnly": True}]
    mounts = {
        (claims[mount["name"]]["claimName"], mount["subPath"], mount["mountPath"], mount.get("readOnly", False))
        for container in (*spec["containers"], *spec["initContainers"])
        for mount in container["volumeMounts"]
        if mount["name"] in claims
    }
    assert mounts == {
        ("south-site", "studies/relapse/input", "/study/input", True),
        ("south-site", "studies/relapse/work", "/study/work", False),
        ("hospital", "2024", "/study/data/train/patients", True),
        ("hospital", "public.csv", "/study/data/validation/patients/patients.csv", True),
    }
    assert {"name": "slot-1", "containerPort": 7001} in spec["containers"][0]["ports"]
    (owner,) = api.pods[POD]["metadata"]["ownerReferences"]
    assert (owner["uid"], owner["controller"]) == (SITE.uid, True)


@pytest.mark.parametrize("path", ["claim:my.data", "claim:a/scans.old/", "claim:a/v1.2", "claim:a/b.c/d"])
def test_these_paths_are_folders(api: KubeApi, runner: PodRunner, path: str) -> None:
    runner.start(replace(RELAPSE, port=None, datasets={"train/patients": path}))
    (container,) = api.pods[POD]["spec"]["containers"]
    assert container["volumeMounts"][-1]["mountPath"] == "/study/data/train/patients"
    assert [port["name"] for port in container["ports"]] == ["ledger", "trainer"]


@pytest.mark.parametrize(
    ("objection", "words"),
    [("exceeded quota: team", r"refused .* \(exceeded quota: team\)"), ('User "site" cannot create', "not allowed")],
)
def test_invalid_pod_names_a_quota_apart_from_missing_rights(
    api: KubeApi, runner: PodRunner, objection: str, words: str
) -> None:
    api.objection = objection
    with pytest.raises(UsageError, match=words):
        runner.start(RELAPSE)


def test_a_job_has_only_a_login_which_ends_with_it(
    api: KubeApi, runner: PodRunner, logins: Logins, clock: Clock
) -> None:
    runner.start(replace(RELAPSE, is_job=True))
    assert runner.list_started().keys() == logins == {"relapse"}
    pod = api.pods.pop(POD)
    (container,) = (*pod["spec"]["containers"], *pod["spec"]["initContainers"])
    assert container["command"][3:9] == ["flobc_site.pod_entry", SITE.ip, "python", "-P", "-m", JOB]
    assert (container["ports"], container["env"]) == ([], [{"name": "https_proxy", "value": "10.0.0.5:3128"}])
    assert JOB_LABEL in pod["metadata"]["labels"]
    clock.now_s += CACHE_S
    assert runner.list_started().keys() == logins == set()


def test_a_study_is_listed_from_its_start_until_its_pod_is_gone(api: KubeApi, runner: PodRunner, clock: Clock) -> None:
    assert runner.list_started() == {}
    runner.start(RELAPSE)
    for _ in range(3):
        assert runner.list_started() == {"relapse": None}
        runner.stop("relapse")
    assert api.calls == ["GET", "POST", "GET", "DELETE"]
    del api.pods[POD]
    clock.now_s += CACHE_S
    assert runner.list_started() == {}
    runner.stop("relapse")
    runner.start(RELAPSE)
    runner.stop("relapse")
    assert is_deleted(api)


@pytest.mark.parametrize(
    ("status", "reason"),
    [
        (
            {"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False", "message": "No\nGPU."}]},
            "cannot be scheduled: No GPU",
        ),
        (build_status("Pending", waiting={"reason": "ErrImagePull", "message": "no"}), "(ErrImagePull): no"),
        (build_status("Failed", terminated={"reason": "OOMKilled", "exitCode": 137}), "ran out of memory in study"),
        (build_status("Failed", terminated={"reason": "Error", "exitCode": 4}), "study exited with 4"),
        (build_status("Failed", terminated={"exitCode": EXIT_NOT_ISOLATED}), "its NetworkPolicy has no effect"),
        ({"phase": "Failed", "reason": "Evicted", "message": "no disk"}, "(Evicted): no disk"),
    ],
)
def test_a_stuck_pod_has_a_reason(api: KubeApi, runner: PodRunner, status: dict[str, Any], reason: str) -> None:
    runner.start(RELAPSE)
    api.pods[POD]["status"] = status
    assert reason in runner.list_started()["relapse"]


def test_a_pod_that_starts_is_stuck_only_after_minutes(api: KubeApi, runner: PodRunner, clock: Clock) -> None:
    runner.start(RELAPSE)
    api.pods[POD]["status"] = build_status("Pending", waiting={"reason": "PodInitializing"})
    assert runner.list_started() == {"relapse": None}
    clock.now_s += 600
    assert "its image or a volume" in runner.list_started()["relapse"]


def test_a_failed_pod_is_deleted_after_a_backoff(api: KubeApi, runner: PodRunner, clock: Clock) -> None:
    runner.start(RELAPSE)
    runner.list_started()
    clock.now_s += 1000
    api.pods[POD]["status"] = build_status("Failed", terminated={"exitCode": 4})
    runner.list_started()
    assert not is_deleted(api)
    clock.now_s += BACKOFF_S
    runner.list_started()
    assert is_deleted(api)


def test_a_site_deletes_the_pods_of_its_predecessor_only(api: KubeApi, cluster: Cluster, runner: PodRunner) -> None:
    runner.start(RELAPSE)
    north = PodRunner(cluster, replace(SITE, uid="uid-2"), get_study_template(render_site("north"), "north"), Logins())
    assert north.list_started() == {}
    assert not is_deleted(api)
    successor = PodRunner(cluster, replace(SITE, uid="uid-3"), get_study_template(render_site()), Logins())
    assert successor.list_started() == {"relapse": None}
    assert is_deleted(api)


def test_a_restarted_container_of_the_site_deletes_the_pods_whose_logins_it_has_lost(api, cluster, runner) -> None:
    runner.start(RELAPSE)
    assert runner.list_started() == {"relapse": None}
    assert not is_deleted(api)
    PodRunner(cluster, SITE, get_study_template(render_site()), Logins()).list_started()
    assert is_deleted(api)


def test_a_data_set_is_missing_until_its_claim_exists(api: KubeApi, runner: PodRunner, clock: Clock) -> None:
    assert runner.describe_missing("claim:patients/a") == "the PersistentVolumeClaim patients does not exist"
    api.claims["patients"] = {"metadata": {"name": "patients"}}
    clock.now_s += CACHE_S
    assert [runner.describe_missing("claim:patients/a") for _ in range(3)] == [None] * 3
    assert api.calls == ["GET", "GET"]


@pytest.mark.parametrize("path", ["/srv/patients", "claim:", "claim:a/../b", "claim:a//etc", "claim:south-site/public"])
def test_invalid_path_starts_no_pod(api: KubeApi, runner: PodRunner, path: str) -> None:
    assert runner.describe_missing(path)
    with pytest.raises(UsageError):
        runner.start(replace(RELAPSE, datasets={"train/patients": path}))
    assert not api.calls


def test_requests_wait_in_their_queue_until_they_are_removed(cluster: Cluster, client: SiteClient) -> None:
    inbox = ConfigMapInbox(cluster, NAMESPACE, "south", Clock())
    client.submit("proposals", "a", b"\xff\x00")
    client.submit("proposals", "b", b"two")
    client.submit("decisions", "c", b"three")
    client.retract("decisions", "c")
    assert [inbox.read_all(queue) for queue in QUEUES] == [{"a": b"\xff\x00", "b": b"two"}, {}]
    inbox.remove("proposals", "a")
    inbox.remove("proposals", "a")
    assert inbox.read_all("proposals") == {"b": b"two"}


def test_a_full_queue_says_so(client: SiteClient) -> None:
    client.submit("proposals", "a", bytes(1_000_000))
    with pytest.raises(TransientError, match="1 MiB of the ConfigMap south-site-proposals"):
        client.submit("proposals", "b", bytes(100_000))


@pytest.mark.parametrize("size_bytes", [0, PIECE_BYTES, 2 * PIECE_BYTES + 1])
def test_a_command_reads_the_public_files(client: SiteClient, tmp_path: Path, size_bytes: int) -> None:
    model = random.Random(0).randbytes(size_bytes)
    (tmp_path / "public" / "results" / "a model?").write_bytes(model)
    (tmp_path / "public" / "empty").touch()
    assert (client.read("empty"), client.read("overview.json"), client.read("results")) == (b"", None, None)
    client.copy("results/a model?", tmp_path / "out")
    assert (tmp_path / "out").read_bytes() == model
    with pytest.raises(NotFoundError):
        client.copy("results/other", tmp_path / "out")
    assert (tmp_path / "out").read_bytes() == model


def test_invalid_name_reads_nothing_outside_the_public_folder(client: SiteClient, tmp_path: Path) -> None:
    (tmp_path / "state.json").write_text("secret")
    (tmp_path / "public" / "link").symlink_to(tmp_path / "state.json")
    for name in ("../state.json", str(tmp_path / "state.json"), "link", "a\0"):
        assert client.read(name) is None, name


def test_a_download_that_breaks_leaves_no_file(api: KubeApi, client: SiteClient, tmp_path: Path) -> None:
    def answer_in_part() -> None:
        with server.accept()[0] as connection:
            connection.recv(4096)
            connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf")

    with socket.create_server(("127.0.0.1", 0)) as server:
        api.ports["south-site-0", FILES_PORT] = server.getsockname()
        threading.Thread(target=answer_in_part, daemon=True).start()
        with pytest.raises(TransientError, match="south-site-0 does not answer"):
            client.copy("model", tmp_path / "out")
    assert not list(tmp_path.glob("*out*"))


def test_an_unknown_release_is_named(cluster: Cluster) -> None:
    with pytest.raises(TransientError, match="No site of release west"), open_site_client(cluster, NAMESPACE, "west"):
        pass
