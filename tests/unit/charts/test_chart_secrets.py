"""A release generates its passwords and its certificate once, and each pod gets only those that it needs."""

import json
from unittest.mock import Mock

import pytest

from flobc.ops.k8s_jobs.__main__ import main as run_job
from flobc.ops.local.free_ports import find_free_port
from tests.support.chart import get_environment, get_pod, list_pods, render, render_example
from tests.support.chart_scripts import Api, serve_api, store

SECRETS = ("kafka-password", "redis-password", "explorer-password", "grpc-certificate")


def run_secrets_job(api: Api, monkeypatch: pytest.MonkeyPatch) -> int:
    pod = get_pod(render({}), "r1-flobc-secrets")
    for name, value in get_environment(pod).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("KUBERNETES_API", f"http://127.0.0.1:{api.server.server_port}")
    (container,) = pod["containers"]
    return run_job([container["command"][-1], *container["args"]])


def test_invalid_a_job_that_cannot_reach_kubernetes_names_the_value_and_is_not_retried(monkeypatch, capsys) -> None:
    monkeypatch.setattr("flobc.ops.k8s_jobs.connection.PATIENCE_S", 0)
    monkeypatch.setenv("KUBERNETES_API", f"https://127.0.0.1:{find_free_port('127.0.0.1')}")
    monkeypatch.setenv("NAMESPACE", "prod")
    monkeypatch.setenv("APPLIED", "r1-flobc-scale")
    assert run_job(["set-scale"]) == 1, "an API that restarts refuses connections, and is worth a retry"

    monkeypatch.setattr("socket.create_connection", Mock(side_effect=TimeoutError))
    assert run_job(["set-scale"]) == 2
    assert "set networkPolicy.kubernetesPorts" in capsys.readouterr().err

    for item in render({"scaling": "external"}):
        if item["kind"] == "Job":
            assert item["spec"]["podFailurePolicy"]["rules"][0]["onExitCodes"]["values"] == [2]


def test_each_role_mounts_only_the_secrets_that_it_needs() -> None:
    holders: dict[str, set[str]] = {name: set() for name in SECRETS}
    for _, labels, pod in list_pods(render({})):
        mounted = {volume["secret"]["secretName"] for volume in pod["volumes"] if "secret" in volume}
        for name in SECRETS:
            if f"r1-flobc-{name}" in mounted:
                holders[name].add(labels["app.kubernetes.io/component"])

    clients = {"trainer", "validator", "ledger", "reconfiguration", "test"}
    assert holders == {
        "kafka-password": {"kafka", *clients},
        "redis-password": {"redis", "ledger", "test"},
        "explorer-password": {"explorer"},
        "grpc-certificate": {"explorer", *clients},
    }


def test_own_servers_and_certificates_get_no_generated_ones() -> None:
    pod = get_pod(render_example("secured"), "r1-flobc-secrets")
    assert pod["containers"][0]["args"] == ["r1-flobc-explorer-password"]
    assert json.loads(get_environment(pod)["CERTIFICATES"]) == {}


def test_only_a_public_explorer_has_no_password() -> None:
    for login in (True, False):
        environment = get_environment(get_pod(render({"explorer": {"login": login}}), "r1-flobc-explorer"))
        assert ("FLOBC_WEB_PASSWORD_FILE" in environment) is login


def test_the_job_keeps_what_exists_and_prints_no_secret(monkeypatch: pytest.MonkeyPatch, capsys) -> None:
    with serve_api() as api:
        store(api, "secrets", "r1-flobc-redis-password", {"password": b"our-own"})
        assert run_secrets_job(api, monkeypatch) == 0
        stored = {name: api.get_entries("secrets", f"r1-flobc-{name}") for name in SECRETS}
        assert run_secrets_job(api, monkeypatch) == 0
        assert {name: api.get_entries("secrets", f"r1-flobc-{name}") for name in SECRETS} == stored

    assert stored.pop("grpc-certificate").keys() == {"ca.crt", "tls.crt", "tls.key"}
    passwords = [entries["password"].decode() for entries in stored.values()]
    assert ([len(password) for password in passwords], len(set(passwords))) == ([48, len("our-own"), 48], 3)
    printed = capsys.readouterr().out
    assert not any(password in printed for password in passwords)


@pytest.mark.parametrize("entries", [{}, {"password": b""}, {"password": b"two words"}, {"password": b"line\n"}])
def test_invalid_password_of_the_user(entries: dict[str, bytes], monkeypatch: pytest.MonkeyPatch, capsys) -> None:
    with serve_api() as api:
        store(api, "secrets", "r1-flobc-kafka-password", entries)
        assert run_secrets_job(api, monkeypatch) == 2
    assert "r1-flobc-kafka-password needs the entry password" in capsys.readouterr().err
