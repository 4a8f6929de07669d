"""A pretrained model with LoRA and three parties with a volume each: from its folder to an exported model.

The fixture runs the three commands of docs/operate/task-image.md, and prints how long each takes.
"""

import csv
import hashlib
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from unittest import mock
from urllib.parse import urlsplit

import pytest
import yaml

from tests.support.cluster.cluster import REGISTRY_VARIABLE, Cluster
from tests.support.cluster.engine import ROOT, Engine, find_engine
from tests.support.cluster.node import REGISTRY
from tests.support.cluster.release import PATIENCE_S, Release

EXAMPLE = ROOT / "examples" / "minilm-lora"
NAMESPACE = "flobc-own-task"
PARTIES = ("north", "south", "west")
TEAMS = ("billing", "delivery", "login")
ROUNDS = 5
CONNECT = """
import socket, sys
for host in sys.argv[1:]:
    try:
        socket.create_connection((host, 443), timeout=3).close()
        print("reached")
    except OSError:
        print("unreachable")
"""


@dataclass(frozen=True)
class Project:
    """A copy of the example, and its release."""

    folder: Path
    release: Release
    engine: Engine
    registry: str

    def flobc(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "flobc.cli.main", *arguments, "--json"]
        path = os.pathsep.join((str(Path(self.engine.client).parent), os.environ["PATH"]))
        environment = self.engine.environment | {"KUBECONFIG": str(self.release.cluster.kubeconfig), "PATH": path}
        return subprocess.run(command, cwd=self.folder, env=environment, capture_output=True, text=True, check=False)

    def build(self) -> dict[str, Any]:
        done = self.flobc("ops", "build-image", ".", "--data-dir", "data/north", "--tag", self.registry, "--push")
        assert done.returncode == 0, done.stderr
        return dict(json.loads(done.stdout))

    def read_values(self) -> dict[str, Any]:
        return dict(yaml.safe_load((self.folder / "image-values.yaml").read_text()))

    def list_pods(self) -> Iterator[tuple[str, str, dict[str, Any]]]:
        """Yield party, role and pod of each trainer and validator."""
        pods = [pod for pod in self.release.list_objects("pods") if "flobc/party" in pod["metadata"]["labels"]]
        assert len(pods) == 2 * len(PARTIES)
        for pod in pods:
            yield pod["metadata"]["labels"]["flobc/party"], pod["spec"]["containers"][0]["name"], pod

    def run_in(self, pod: dict[str, Any], *command: str) -> str:
        name = pod["spec"]["containers"][0]["name"]
        return self.release.kubectl("exec", pod["metadata"]["name"], "--container", name, "--", *command)


def report(what: str, text: str) -> None:
    print(f"\n  {what}: {text}", end="", flush=True)


def fill_volume(release: Release, party: str, image: str, folder: Path) -> None:
    """Create a party's volume claim with its files. A real party has this volume already."""
    release.kubectl("create", "configmap", party, f"--from-file={folder / 'data' / party}")

    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    mounts = [{"name": "from", "mountPath": "/from"}, {"name": "to", "mountPath": "/to"}]
    pod = {
        "restartPolicy": "Never",
        "securityContext": {"fsGroup": 10001},
        "containers": [
            {"name": "copy", "image": image, "command": ["sh", "-c", "cp /from/* /to"], "volumeMounts": mounts}
        ],
        "volumes": [
            {"name": "from", "configMap": {"name": party}},
            {"name": "to", "persistentVolumeClaim": {"claimName": party}},
        ],
    }
    items = [
        {"apiVersion": "v1", "kind": kind, "metadata": {"name": party}, "spec": spec}
        for kind, spec in (("PersistentVolumeClaim", claim), ("Pod", pod))
    ]
    (folder / "volume.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))

    release.kubectl("apply", "--filename", str(folder / "volume.json"))
    succeeded = "--for=jsonpath={.status.phase}=Succeeded"
    release.kubectl("wait", succeeded, f"pod/{party}", f"--timeout={PATIENCE_S:.0f}s", timeout_s=PATIENCE_S)


@pytest.fixture(scope="module")
def project(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Project]:
    registry = os.environ.get(REGISTRY_VARIABLE) or (cluster.node and REGISTRY)
    engine = find_engine()
    if not registry or engine is None:
        pytest.skip(f"needs Docker, and in {REGISTRY_VARIABLE} a registry from which the cluster pulls")
    folder = shutil.copytree(EXAMPLE, tmp_path_factory.mktemp("own") / "minilm-lora")
    cluster.kubectl("create", "namespace", NAMESPACE)
    try:
        yield Project(folder, Release(cluster, NAMESPACE, "lab"), engine, f"{registry}/minilm-lora")
    finally:
        cluster.delete_namespace(NAMESPACE)
        engine.stop()


@pytest.fixture(scope="module")
def trained(project: Project) -> Project:
    release = project.release
    start_s = time.monotonic()
    built = project.build()
    report("flobc ops build-image", f"{time.monotonic() - start_s:.0f} s, {built}")
    for party in PARTIES:
        fill_volume(release, party, built["image"], project.folder)
    start_s = time.monotonic()
    release.install(project.folder.parent, project.read_values(), "--values", str(project.folder / "parties.yaml"))
    report("helm install", f"{time.monotonic() - start_s:.0f} s")
    start_s = time.monotonic()
    wanted = ("--height", str(ROUNDS), "--wait", "--timeout", f"{PATIENCE_S:.0f}")
    done = project.flobc(
        "model", "export", "--release", "lab", "-n", NAMESPACE, *wanted, "--task", "task.py", "--out", "model"
    )
    assert done.returncode == 0, f"{done.stderr}\n{release.describe()}"
    assert "warning" not in done.stderr
    report(f"flobc model export, with the wait for block {ROUNDS}", f"{time.monotonic() - start_s:.0f} s")
    return project


def test_the_exported_adapter_routes_the_messages_of_all_parties(trained: Project) -> None:
    peft = pytest.importorskip("peft")
    transformers = pytest.importorskip("transformers")
    model = peft.AutoPeftModelForSequenceClassification.from_pretrained(trained.folder / "model", num_labels=len(TEAMS))
    tokenizer = transformers.AutoTokenizer.from_pretrained("sentence-transformers/all-MiniLM-L6-v2")
    tables = [(EXAMPLE / "data" / party / "validation.csv").read_text().splitlines() for party in PARTIES]
    rows = [row for table in tables for row in csv.DictReader(table)]
    logits = model(**tokenizer([row["text"] for row in rows], padding=True, return_tensors="pt")).logits
    hits = [TEAMS[guess] == row["team"] for guess, row in zip(logits.argmax(1).tolist(), rows, strict=True)]
    report("accuracy of the exported adapter", f"{sum(hits)} of {len(hits)}")
    assert sum(hits) / len(hits) > 0.8  # guessing gives a third
    assert trained.release.verify()["height"] >= ROUNDS
    assert len(set().union(*(trained.release.list_trainers(height + 1) for height in range(ROUNDS)))) == len(PARTIES)


def test_no_pod_reaches_the_model_hub(trained: Project) -> None:
    hub = str(urlsplit(pytest.importorskip("huggingface_hub").constants.ENDPOINT).hostname)
    with socket.create_connection((hub, 443), timeout=10) as connection:  # so only the cluster is in the way
        address = connection.getpeername()[0]
    for _, _, pod in trained.list_pods():
        assert trained.run_in(pod, "python", "-c", CONNECT, hub, address).split() == ["unreachable"] * 2


def test_a_pod_has_the_data_of_its_party_and_no_other(trained: Project) -> None:
    for party, _, pod in trained.list_pods():
        claims = {volume.get("persistentVolumeClaim", {}).get("claimName") for volume in pod["spec"]["volumes"]}
        assert claims & set(PARTIES) == {party}
        tables = ("(", "-name", "train.csv", "-o", "-name", "validation.csv", ")", "-exec", "sha256sum", "{}", "+")
        found = trained.run_in(pod, "find", "/data-sets", "/task", "/weights", "/data", "/tmp", *tables)
        own = [hashlib.sha256(path.read_bytes()).hexdigest() for path in (EXAMPLE / "data" / party).iterdir()]
        assert sorted(line.split()[0] for line in found.splitlines()) == sorted(own)


def test_the_measured_memory_is_enough_and_not_far_too_much(trained: Project) -> None:
    for party, role, pod in trained.list_pods():
        assert pod["status"]["containerStatuses"][0]["restartCount"] == 0
        lines = trained.run_in(pod, "sh", "-c", "cat /proc/[0-9]*/status 2>/dev/null || true").splitlines()
        peak_mib = sum(int(line.split()[1]) for line in lines if line.startswith("VmHWM")) / 1024
        limit = trained.read_values()[f"{role}s"]["resources"]["limits"]["memory"]
        limit_mib = int(limit[:-2]) * {"Mi": 1, "Gi": 1024}[limit[-2:]]
        report(f"{role} of {party}", f"peak {peak_mib:.0f} MiB, limit {limit}")
        assert limit_mib / 3 < peak_mib < limit_mib


def test_invalid_order_of_parties_that_would_separate_a_validator_from_its_seal(trained: Project) -> None:
    parties = yaml.safe_load((trained.folder / "parties.yaml").read_text())
    parties["data"]["parties"].reverse()
    with pytest.raises(RuntimeError, match="last seal is on the volume claim data-lab-flobc-validator-north-0"):
        trained.release.upgrade(trained.folder.parent, parties, "--values", str(trained.folder / "image-values.yaml"))


def test_an_upgrade_to_other_code_is_refused_before_any_pod_changes(trained: Project) -> None:
    release = trained.release
    before = {role: release.list_ready(role) for role in ("trainer", "validator")}
    changed = replace(trained, folder=shutil.copytree(trained.folder, trained.folder.with_name("changed")))
    task = changed.folder / "task.py"
    task.write_text(task.read_text().replace("MAX_TOKENS = 24", "MAX_TOKENS = 16"))
    start_s = time.monotonic()
    changed.build()
    report("flobc ops build-image after a change of the code", f"{time.monotonic() - start_s:.0f} s")
    with pytest.raises(RuntimeError, match="genesis"):
        release.upgrade(trained.folder.parent, changed.read_values(), "--values", str(trained.folder / "parties.yaml"))
    (sentence,) = release.kubectl("logs", f"job/{release.name}-genesis").splitlines()
    assert sentence.startswith("The code or the requirements of the task task.py differ from the chain's")
    assert {role: release.list_ready(role) for role in before} == before
    assert "Succeeded" in release.test()


def test_a_fourth_party_joins_the_same_chain(trained: Project) -> None:
    release = trained.release
    chain = release.verify()["chain"]
    image = trained.read_values()["image"]["references"]["trainer"]
    shutil.copytree(trained.folder / "data" / "west", trained.folder / "data" / "east")
    fill_volume(release, "east", image, trained.folder)
    file = trained.folder / "parties.yaml"
    values = yaml.safe_load(file.read_text()) | {"rounds": 0}
    values["data"]["parties"].append({"name": "east", "volume": {"persistentVolumeClaim": {"claimName": "east"}}})
    file.write_text(yaml.safe_dump(values))
    start_s = time.monotonic()
    release.upgrade(trained.folder.parent, trained.read_values(), "--values", str(file), "--timeout", "10m")
    release.wait_for_pods("validator", 4)

    def has_everybody() -> bool:
        height = release.read_height()
        block = release.ask(lambda ledger: ledger.get_block(height)) if height > 0 else None
        return block is not None and len(block.body.headers) == 4

    release.wait_until("a block with updates of four parties", has_everybody)
    report("from helm upgrade to a block of four parties", f"{time.monotonic() - start_s:.0f} s")
    assert release.verify()["chain"] == chain
    with release.reach_ledger() as address, mock.patch.dict(os.environ, release.build_tls_variables()):
        assert json.loads(trained.flobc("status", address).stdout)["validators"] == 4
    release.uninstall()  # it would train for ever


def test_invalid_release_is_named_at_once(project: Project) -> None:
    done = project.flobc("model", "export", "--release", "nobody", "-n", NAMESPACE, "--wait", "--out", "none")
    assert done.returncode == 2
    assert f"There is no release nobody in namespace {NAMESPACE}" in done.stderr
    assert not (project.folder / "none").exists()


@pytest.mark.parametrize(
    ("name", "line", "words"),
    [
        ("requirements.txt", "numpy==0.0.0", "(No matching distribution found for numpy==0.0.0)"),
        ("task.py", "import socket; socket.gethostbyname(socket.gethostname())", "It worked with a network"),
    ],
)
def test_invalid_task_leaves_no_image_and_no_values(
    project: Project, tmp_path: Path, name: str, line: str, words: str
) -> None:
    shutil.copy(ROOT / "examples" / "numpy_task.py", tmp_path / "task.py")
    with (tmp_path / name).open("a") as file:
        print(line, file=file)
    done = replace(project, folder=tmp_path).flobc("ops", "build-image", ".", "--tag", "flobc-invalid:1", "--quiet")
    assert done.returncode == 2
    (sentence,) = done.stderr.splitlines()
    report("refused", sentence)
    assert words in sentence
    assert not project.engine.get_image_id("flobc-invalid:1")
    assert not (tmp_path / "image-values.yaml").exists()


def test_a_flower_app_trains_from_its_image(project: Project, tmp_path: Path) -> None:
    """Flower needs an older protobuf than FLoBC's images have, so this also tests that the services still work."""
    folder = shutil.copytree(ROOT / "examples" / "flower" / "digits-app", tmp_path / "app")
    app = replace(project, folder=folder, release=Release(project.release.cluster, NAMESPACE, "flower"))
    start_s = time.monotonic()
    done = app.flobc("ops", "build-image", ".", "--tag", f"{project.registry}-flower", "--push")
    assert done.returncode == 0, done.stderr
    report("flobc ops build-image of a Flower app", f"{time.monotonic() - start_s:.0f} s")
    counts = "trainers.replicas=1,validators.replicas=1,explorer.enabled=false,rounds=2"
    app.release.install(tmp_path, app.read_values(), "--set", counts)
    app.release.wait_until("block 2", lambda: app.release.read_height() >= 2)
    assert len(app.release.list_trainers(2)) == 1


def test_a_script_with_torch_compile_trains_from_its_image(project: Project, tmp_path: Path) -> None:
    folder = shutil.copytree(ROOT / "examples" / "script", tmp_path / "script")
    source = (folder / "train.py").read_text()
    compiled, count = re.subn(r"(?m)^model = (.*)$", r"model = torch.compile(\1)", source, count=1)
    assert count == 1
    (folder / "train.py").write_text(compiled)

    script = replace(project, folder=folder, release=Release(project.release.cluster, NAMESPACE, "compiled"))
    task = "script:train.py --site {index} --sites {count}"
    done = script.flobc("ops", "build-image", ".", "--task", task, "--tag", f"{project.registry}-compiled", "--push")
    assert done.returncode == 0, done.stderr
    counts = "trainers.replicas=1,validators.replicas=1,explorer.enabled=false,rounds=2"
    script.release.install(tmp_path, script.read_values(), "--set", counts)
    script.release.wait_until("block 2", lambda: script.release.read_height() >= 2)
    assert len(script.release.list_trainers(2)) == 1
    (pod,) = script.release.list_ready("trainer")
    assert script.release.kubectl("exec", pod, "--container", "trainer", "--", "find", "/tmp", "-name", "*.so")


def test_a_script_trains_under_torchrun_from_its_image(project: Project, tmp_path: Path) -> None:
    folder = shutil.copytree(ROOT / "examples" / "script", tmp_path / "script")
    script = replace(project, folder=folder, release=Release(project.release.cluster, NAMESPACE, "script"))
    task = "script:train.py --site {index} --sites {count}"
    done = script.flobc("ops", "build-image", ".", "--task", task, "--tag", f"{project.registry}-script", "--push")
    assert done.returncode == 0, done.stderr
    counts = "trainers.replicas=2,validators.replicas=1,explorer.enabled=false,rounds=3"
    launcher = "torchrun --standalone --nproc-per-node 2 --log-dir /tmp/ranks"
    ranks = f"trainers.launcher={launcher},trainers.resources.limits.memory=3Gi"
    script.release.install(tmp_path, script.read_values(), "--set", counts, "--set", ranks)
    script.release.wait_until("block 3", lambda: script.release.read_height() >= 3)
    assert len(script.release.list_trainers(3)) == 2
    assert script.release.verify()["height"] == 3
    pod = next(pod for pod in script.release.list_objects("pods") if pod["spec"]["containers"][0]["name"] == "trainer")
    # The ranks end with the last round, but torchrun leaves a folder for each.
    folders = script.run_in(pod, "sh", "-c", "ls -d /tmp/ranks/*/attempt_0/*/").split()
    assert {Path(folder).name for folder in folders} == {"0", "1"}
