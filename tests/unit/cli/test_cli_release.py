"""``--release``: commands reach the ledgers, pods and studies of a Helm release through the Kubernetes API."""

import base64
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click
import numpy as np
import pytest

from flobc.adapters.grpc import TlsSettings
from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.adapters.kubernetes import Release, connect
from flobc.cli.main import EXIT_STOPPED, EXIT_USAGE, main, program
from flobc.ops.generated_secrets import generate_certificate, write_private_folder
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import decode_genesis
from flobc.runtime.problems import Problem, ProblemFile
from tests.support.certificates import build_authority, build_tls
from tests.support.kube_api import NAMESPACE, RELEASE, KubeApi, serving_api
from tests.support.served_chain import ServedChain

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("error::pytest.PytestUnhandledThreadExceptionWarning")]

EXPORT = ["model", "export", "--out", "model.safetensors"]
OF_RELEASE = ["--release", RELEASE, "-n", NAMESPACE, "--kubeconfig", "kubeconfig"]
NOWHERE = "127.0.0.1:1"


@pytest.fixture
def api(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[KubeApi]:
    monkeypatch.chdir(tmp_path)
    with serving_api() as served:
        served.write_kubeconfig(tmp_path / "kubeconfig")
        add_ledgers(served)
        yield served


def add_ledgers(api: KubeApi, **environment: str) -> None:
    api.add_set("ledger", 1, FLOBC_KAFKA=NOWHERE, FLOBC_REDIS=NOWHERE, FLOBC_GENESIS="genesis", **environment)
    api.deployments["ledger"] = api.sets.pop(f"{RELEASE}-ledger")


@contextmanager
def serving_chain(api: KubeApi, tls: TlsSettings | None = None) -> Iterator[ServedChain]:
    stores = ServedChain()
    stores.grow(3)
    server = LedgerServer(stores.genesis, stores.blocks, stores.states, stores.models, tls=tls)
    host, _, port = server.start("127.0.0.1:0").rpartition(":")
    api.add_pod("ledger", 0)
    api.ports[f"{RELEASE}-ledger-0", 7000] = (host, int(port))
    try:
        yield stores
    finally:
        server.stop(0)


@pytest.fixture
def stores(api: KubeApi) -> Iterator[ServedChain]:
    with serving_chain(api) as served:
        yield served


def ask(capsys: pytest.CaptureFixture[str], *arguments: str, code: int = 0) -> Any:
    assert main([*arguments, "--json"]) == code
    return json.loads(capsys.readouterr().out.splitlines()[-1] if arguments[1] == "watch" else capsys.readouterr().out)


def list_commands(group: click.Command, words: tuple[str, ...] = ()) -> Iterator[tuple[str, click.Command]]:
    if not isinstance(group, click.Group):
        yield " ".join(words), group
        return
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        yield from list_commands(command, (*words, name))


def test_every_command_that_takes_the_addresses_of_ledgers_to_read_them_takes_a_release() -> None:
    readers = {name: item for name, item in list_commands(program) if "HOST:PORT,HOST:PORT" in (item.help or "")}
    assert {"status", "verify", "explorer", "chain watch", "chain archive", "model export"} <= readers.keys()
    for name, command in readers.items():
        assert "--release" in {word for parameter in command.params for word in parameter.opts}, name


@pytest.mark.usefixtures("stores")
def test_the_chain_of_a_release_is_shown_and_verified(capsys: pytest.CaptureFixture[str]) -> None:
    status = ask(capsys, "status", *OF_RELEASE)
    assert (status["height"], status["path"]) == (3, "release lab in namespace flobc")
    assert ask(capsys, "chain", "watch", "--until", "3", *OF_RELEASE)["height"] == 3
    assert ask(capsys, "chain", "blocks", "--height", "2", *OF_RELEASE)["height"] == 2


@pytest.mark.usefixtures("stores")
def test_the_namespace_is_that_of_the_context(api: KubeApi, capsys: pytest.CaptureFixture[str]) -> None:
    api.write_kubeconfig(Path("kubeconfig"), namespace=NAMESPACE)
    assert ask(capsys, "status", "--release", RELEASE, "--kubeconfig", "kubeconfig")["height"] == 3


def test_a_release_moves_to_the_chain_that_continues_its_own(
    api: KubeApi, stores: ServedChain, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    api.add_set("validator", 4, FLOBC_ROUNDS="10")
    api.add_chain([5, 5])
    old = api.config_maps["lab-chain"]
    old["binaryData"] = {"genesis": "", "common-examples.npz": "AAAA"}
    kept_annotations = dict(old["metadata"]["annotations"])
    old["metadata"]["annotations"]["flobc/next-plan"] = "00"
    Path("helm").write_text('#!/bin/sh\necho "$@" >upgrade\n')
    Path("helm").chmod(0o755)
    monkeypatch.setenv("PATH", str(Path.cwd()))
    monkeypatch.setattr("flobc.cli.commands.ops.continuation.sleep", lambda _: None)

    # Without a chart, it only stores the chain. That does not stand in the way of the whole command.
    assert not ask(capsys, "ops", "continue-chain", *OF_RELEASE)["started"]
    assert not Path("upgrade").exists()
    assert ask(capsys, "ops", "continue-chain", *OF_RELEASE, "--chart", "flobc")["started"]
    assert "--set genesis.generation=2,rounds=7 " in Path("upgrade").read_text()

    new = api.config_maps["lab-chain-2"]
    genesis = decode_genesis(base64.b64decode(new["binaryData"]["genesis"]), "the ConfigMap")
    assert genesis.initial_model == stores.blocks.get(3).header.model
    assert (new["data"], new["binaryData"]["common-examples.npz"]) == (old["data"], "AAAA")
    assert new["metadata"]["annotations"] == kept_annotations | {"flobc/generation": "2"}

    stores.grow()
    assert main(["ops", "continue-chain", *OF_RELEASE]) == EXIT_USAGE
    assert "lab-chain-2 exists already" in capsys.readouterr().err

    api.deployments["ledger"]["spec"]["template"]["spec"]["volumes"][0]["configMap"]["name"] = "lab-chain-2"
    ask(capsys, "ops", "continue-chain", *OF_RELEASE)
    assert "lab-chain-3" in api.config_maps


def test_invalid_continuation_of_a_release_that_still_trains(
    api: KubeApi, stores: ServedChain, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    api.add_chain([5, 5])
    monkeypatch.setattr("flobc.cli.commands.ops.continuation.sleep", lambda _: stores.grow())

    assert main(["ops", "continue-chain", *OF_RELEASE]) == EXIT_USAGE
    assert "it grew from block 3 to 4" in capsys.readouterr().err
    assert "lab-chain-2" not in api.config_maps


def test_the_model_of_a_release_is_exported(stores: ServedChain) -> None:
    assert main([*EXPORT, *OF_RELEASE, "--height", "2", "--wait"]) == 0
    assert json.loads(Path("model.json").read_text())["height"] == 2
    assert np.array_equal(np.fromfile("model.vector", "<f4"), stores.chain.models[2])


@pytest.mark.parametrize(("host", "code"), [("lab-ledger.flobc.svc", 0), ("lab-validator.flobc.svc", EXIT_STOPPED)])
def test_a_ledger_s_certificate_must_name_its_service(
    api: KubeApi, tmp_path: Path, capsys: pytest.CaptureFixture[str], host: str, code: int
) -> None:
    authority = build_authority(tmp_path / "ca")
    own = build_tls(authority, "auditor")
    files = ["--tls-ca", str(own.ca), "--tls-certificate", str(own.certificate), "--tls-key", str(own.key)]
    add_ledgers(api, FLOBC_GRPC_CA="/secrets/grpc/ca.crt")
    with serving_chain(api, build_tls(authority, "ledger", f"DNS:{host}")):
        assert main(["status", *OF_RELEASE]) == EXIT_USAGE
        assert "uses mutual TLS; give --tls-ca" in capsys.readouterr().err
        assert main(["status", *OF_RELEASE, *files]) == code
    assert ("its certificate does not name this host" in capsys.readouterr().err) == bool(code)


def test_a_command_reads_the_generated_certificate_if_it_may(
    api: KubeApi, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    files = generate_certificate(["lab-ledger.flobc.svc"])
    write_private_folder(tmp_path / "tls", files)
    data = {name: base64.b64encode(text.encode()).decode() for name, text in files.items()}
    api.secrets["lab-grpc-certificate"] = {"data": data}
    add_ledgers(api, FLOBC_GRPC_CA="/secrets/grpc/ca.crt")
    (ledgers,) = api.deployments.values()
    volumes = ledgers["spec"]["template"]["spec"]["volumes"]
    volumes.append({"name": "secret-grpc", "secret": {"secretName": "lab-grpc-certificate"}})

    with serving_chain(api, TlsSettings.from_folder(tmp_path / "tls")):
        assert main(["status", *OF_RELEASE]) == 0
        api.refusals["secrets"] = 403
        assert main(["status", *OF_RELEASE]) == EXIT_USAGE
    assert "not allowed to read the Secret lab-grpc-certificate" in capsys.readouterr().err


@pytest.mark.usefixtures("stores")
def test_invalid_height_that_does_not_come_in_time(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([*EXPORT, *OF_RELEASE, "--height", "9", "--wait", "--timeout", "1"]) == EXIT_STOPPED
    assert "waiting for block 9: the chain is at block 3" in capsys.readouterr().err
    assert not list(Path().glob("model*"))


@pytest.mark.usefixtures("stores")
def test_invalid_user_who_may_not_forward_ports(api: KubeApi, capsys: pytest.CaptureFixture[str]) -> None:
    api.refusals["portforward"] = 403
    assert main(["status", *OF_RELEASE]) == EXIT_USAGE
    assert "You are not allowed to forward a port of the pod lab-ledger-0" in capsys.readouterr().err


@pytest.mark.usefixtures("api")
@pytest.mark.parametrize(
    ("options", "code", "words"),
    [
        (
            [*EXPORT, *OF_RELEASE],
            EXIT_STOPPED,
            "No ledger of release lab is ready; see why: flobc doctor --release lab",
        ),
        ([*EXPORT, *OF_RELEASE, "--release", "other"], EXIT_USAGE, "There is no release other in namespace flobc"),
        (["doctor", *OF_RELEASE, "--release", "other"], EXIT_USAGE, "There is no release other in namespace flobc"),
        (["doctor", *OF_RELEASE, "--kafka", NOWHERE], EXIT_USAGE, "A release knows its servers"),
        (["study", "show", *OF_RELEASE], EXIT_USAGE, "runs a chain, and is not a site; see it with: flobc status"),
        ([*EXPORT, *OF_RELEASE, "chain"], EXIT_USAGE, "both name a chain"),
        ([*EXPORT, "-n", NAMESPACE], EXIT_USAGE, "give --release NAME too"),
        ([*EXPORT, "chain", "--wait"], EXIT_USAGE, "--wait works only with a running chain"),
    ],
)
def test_invalid_release(options: list[str], code: int, words: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(options) == code
    (sentence,) = capsys.readouterr().err.splitlines()
    assert words in sentence


def list_findings(capsys: pytest.CaptureFixture[str], level: str) -> dict[str, str]:
    findings = ask(capsys, "doctor", *OF_RELEASE, code=1)["findings"]
    return {each["check"]: each["message"] for each in findings if each["level"] == level}


def test_the_doctor_says_why_pods_are_missing(api: KubeApi, capsys: pytest.CaptureFixture[str]) -> None:
    api.add_pod("ledger", 0, ready=False)
    killed = {"terminated": {"exitCode": 137, "reason": "OOMKilled"}}
    api.set_state("lab-ledger-0", {"waiting": {"reason": "CrashLoopBackOff", "message": "back-off"}}, killed)
    api.deployments["ledger"]["status"]["readyReplicas"] = 0
    api.add_set("trainer", 2)["status"]["readyReplicas"] = 0
    for name, day, message in (("lab-trainer", 2, "exceeded quota"), ("lab-trainer", 1, "old"), ("other", 3, "other")):
        time = f"2030-01-0{day}T00:00:00Z"
        api.events.append({"metadata": {}, "involvedObject": {"name": name}, "lastTimestamp": time, "message": message})
    assert list_findings(capsys, "problem") == {
        "trainer pods": "0 of 2 pods ready; Kubernetes has not created 2: exceeded quota.",
        "ledger pods": "the pod lab-ledger-0 ran out of memory in ledger (OOMKilled); raise its limit in the release's "
        "Helm values.",
    }


@pytest.mark.usefixtures("stores")
def test_status_and_doctor_say_how_much_data_has_no_trainer(api: KubeApi, capsys: pytest.CaptureFixture[str]) -> None:
    api.add_chain([10, 20, 30, 40])
    api.add_set("trainer", 3)["status"]["readyReplicas"] = 2
    for index in range(3):
        api.add_pod("trainer", index, ready=index != 1)
    api.set_state("lab-trainer-1", {"waiting": {"reason": "ErrImagePull", "message": "not found"}})
    api.refusals["exec"] = 403

    expected = {"shards": 4, "trainers": 2, "unused": 2, "unused_share": 0.6}
    assert ask(capsys, "status", *OF_RELEASE)["training_data"] == expected
    warning = list_findings(capsys, "warning")["training data"]
    assert warning.startswith("2 of 4 shards, with 60 % of the training examples, have no trainer; run more")

    api.add_set("trainer", 3, FLOBC_SHARDS="5")  # an upgrade has changed data.shards, and the sizes are of others
    assert ask(capsys, "status", *OF_RELEASE)["training_data"] == {
        **expected,
        "shards": 5,
        "unused": 3,
        "unused_share": None,
    }

    api.refusals["configmaps"] = 403
    assert main(["status", *OF_RELEASE]) == 0
    assert "Training data without a trainer is not shown: You are not allowed" in capsys.readouterr().err


def test_a_local_explorer_learns_which_pods_are_an_experiment(api: KubeApi) -> None:
    api.add_set("trainer", 1)
    api.add_group("noisy", 1)
    api.sets["lab-trainer-noisy"]["metadata"]["annotations"] = {"flobc/experiment": "gaussian"}
    api.add_pod("trainer-noisy", 0)
    api.add_pod("trainer", 1)
    release = Release(connect("kubeconfig"), NAMESPACE, RELEASE)
    assert release.describe_experiment() == {"lab-trainer-noisy-0": "gaussian"}


def test_the_doctor_says_why_a_site_cannot_be_asked(api: KubeApi, capsys: pytest.CaptureFixture[str]) -> None:
    api.add_pod("site", 0, ready=False)
    api.set_state("lab-site-0", {"waiting": {"reason": "ErrImagePull", "message": "not found"}})
    assert list_findings(capsys, "problem") == {
        "site pods": "the pod lab-site-0 cannot start site (ErrImagePull): not found."
    }


def test_the_doctor_checks_servers_and_nodes_from_their_pods(
    api: KubeApi, stores: ServedChain, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    api.add_set("trainer", 2)
    for index in range(2):
        api.add_pod("trainer", index)
        Path(f"lab-trainer-{index}").mkdir()
    issue = Problem("not-taking-part", "its invitation is used up", "trainer 0a1b")
    ProblemFile(Path("lab-trainer-1")).replace(issue.kind, [issue])
    Path("lab-trainer-0/resting").write_text("3\n")  # a validator's file, but all pods are read alike
    Path("genesis").write_bytes(encode(stores.genesis))
    ledger = "{}:{}".format(*api.ports["lab-ledger-0", 7000])

    def execute(pod: str, command: list[str]) -> subprocess.CompletedProcess[bytes]:
        path = os.pathsep.join((str(Path(sys.executable).parent), os.environ["PATH"]))
        environment = os.environ | {"PATH": path} | ({"FLOBC_DATA": pod} if "trainer" in pod else {})
        words = [word.replace("localhost:7000", ledger) for word in command]
        return subprocess.run(words, cwd=tmp_path, env=environment, capture_output=True, check=False)

    api.execute = execute
    findings = ask(capsys, "doctor", *OF_RELEASE, code=1)["findings"]
    levels = {each["check"]: each["level"] for each in findings}
    assert {check for check, level in levels.items() if level == "problem"} == {"Kafka", "Redis", "trainer 0a1b"}
    assert (levels["heads"], levels["trainer pods"], "torch" in levels) == ("ok", "ok", False)
    assert levels["progress"] == "ok"
    api.refusals["exec"] = 403
    findings = {each["check"]: each for each in ask(capsys, "doctor", *OF_RELEASE)["findings"]}
    assert findings["servers and chain"]["level"] == "warning"
    assert "You are not allowed to run a command" in findings["servers and chain"]["message"]


@pytest.mark.parametrize("manifest", ["flobc.json", "flobc-results.json"])
@pytest.mark.usefixtures("stores")
def test_invalid_release_beside_a_folder_that_is_verified_alone(
    manifest: str, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("folder").mkdir()
    Path("folder", manifest).write_text("{}")
    assert main(["verify", "folder", *OF_RELEASE]) == EXIT_USAGE
    assert "without --release" in capsys.readouterr().err
