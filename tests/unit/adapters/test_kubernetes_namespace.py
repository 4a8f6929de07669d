"""The requests with which the chart's Jobs store and scale objects."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from flobc.adapters.kubernetes import namespace
from flobc.adapters.kubernetes.namespace import KEEP, NamespaceClient
from flobc.errors import TransientError
from flobc.ops.local.free_ports import find_free_port
from tests.support.chart_scripts import Api, serve_api


@pytest.fixture
def api() -> Iterator[Api]:
    with serve_api() as served:
        yield served


def connect(port: int) -> NamespaceClient:
    return NamespaceClient(f"http://127.0.0.1:{port}", "prod", {"team": "a"}, report=print)


def test_objects_are_stored_and_patched(api: Api) -> None:
    client = connect(api.server.server_port)
    assert client.find("configmaps", "chain") is None

    client.create("configmaps", "chain", {"genesis": b"\xff\0"}, {"old": "1"}, texts={"shards": "3"})
    client.annotate("chain", {"old": None, "new": "2"})
    client.create("secrets", "keys", {"first": b"\xfe"}, immutable=False)
    client.add_entries("keys", {"second": b"\xfd"})

    chain = client.get("configmaps", "chain")
    assert chain.entries == {"genesis": b"\xff\0", "shards": b"3"}
    assert chain.annotations == KEEP | {"new": "2"}
    assert client.get("secrets", "keys").entries == {"first": b"\xfe", "second": b"\xfd"}
    assert {patch_type for patch_type, _ in api.patches.values()} == {"application/merge-patch+json"}


def test_scaling_names_its_field_manager(api: Api) -> None:
    client = connect(api.server.server_port)
    path = "/apis/apps/v1/namespaces/prod/statefulsets/validator/scale"
    api.objects[path] = {"spec": {}}
    assert client.get_replicas("validator") == client.get_replicas("missing") == 0

    client.set_replicas("statefulsets/validator", 4)

    assert api.requests[-1][0] == f"{path}?fieldManager=flobc-scale"
    assert client.get_replicas("validator") == 4


def test_each_request_has_the_newest_token(api: Api, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(namespace, "SERVICE_ACCOUNT", tmp_path)
    (tmp_path / "token").write_text("first\n")
    client = connect(api.server.server_port)

    client.find("secrets", "keys")
    (tmp_path / "token").write_text("second\n")
    client.find("secrets", "keys")

    assert [login for _, login in api.requests] == ["Bearer first", "Bearer second"]


def test_a_failed_request_is_transient_and_not_retried(api: Api) -> None:
    api.refuses = {"keys"}
    with pytest.raises(TransientError, match=r"\(HTTP Error 503: Service Unavailable\); this Job tries again"):
        connect(api.server.server_port).create("secrets", "keys", {})
    assert len(api.requests) == 1

    with pytest.raises(TransientError, match="Connection refused"):
        connect(find_free_port()).find("secrets", "keys")
