"""``flobc model export --release``: the ledgers of a Helm release, reached through the Kubernetes API."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest

from flobc.adapters.grpc import LedgerServer
from flobc.cli.main import EXIT_STOPPED, EXIT_USAGE, main
from tests.support.kube_api import NAMESPACE, RELEASE, KubeApi, serving_api
from tests.support.served_chain import ServedChain

EXPORT = ["model", "export", "--out", "model.safetensors"]
OF_RELEASE = ["--release", RELEASE, "-n", NAMESPACE, "--kubeconfig", "kubeconfig"]


@pytest.fixture
def api(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[KubeApi]:
    monkeypatch.chdir(tmp_path)
    with serving_api() as served:
        served.write_kubeconfig(tmp_path / "kubeconfig")
        served.deployments["ledger"] = served.add_set("ledger", 1)
        yield served


@pytest.fixture
def stores(api: KubeApi) -> Iterator[ServedChain]:
    stores = ServedChain()
    stores.grow(3)
    server = LedgerServer(stores.genesis, stores.blocks, stores.states, stores.models)
    host, _, port = server.start("127.0.0.1:0").rpartition(":")
    api.add_pod("ledger", 0)
    api.ports[f"{RELEASE}-ledger-0", 7000] = (host, int(port))
    yield stores
    server.stop(0)


@pytest.mark.slow
def test_the_model_of_a_release_is_exported(stores: ServedChain) -> None:
    assert main([*EXPORT, *OF_RELEASE, "--height", "2", "--wait"]) == 0
    assert json.loads(Path("model.json").read_text())["height"] == 2
    assert np.array_equal(np.fromfile("model.vector", "<f4"), stores.chain.models[2])


@pytest.mark.slow
@pytest.mark.usefixtures("stores")
def test_invalid_height_that_does_not_come_in_time(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([*EXPORT, *OF_RELEASE, "--height", "9", "--wait", "--timeout", "1"]) == EXIT_STOPPED
    assert "waiting for block 9: the chain is at block 3" in capsys.readouterr().err
    assert not list(Path().glob("model*"))


@pytest.mark.slow
@pytest.mark.usefixtures("api")
@pytest.mark.parametrize(
    ("options", "code", "words"),
    [
        (OF_RELEASE, EXIT_STOPPED, "No ledger of release lab is ready"),
        ([*OF_RELEASE, "--release", "other"], EXIT_USAGE, "There is no release other with ledgers in namespace flobc"),
        ([*OF_RELEASE, "chain"], EXIT_USAGE, "both name a chain"),
        (["-n", NAMESPACE], EXIT_USAGE, "give --release NAME too"),
        (["chain", "--wait"], EXIT_USAGE, "--wait works only with a running chain"),
    ],
)
def test_invalid_release(options: list[str], code: int, words: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main([*EXPORT, *options]) == code
    (sentence,) = capsys.readouterr().err.splitlines()
    assert words in sentence
