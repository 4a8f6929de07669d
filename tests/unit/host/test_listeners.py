"""A server on ``[::]`` is reached over both address families."""

import socket
import urllib.request
from contextlib import closing

import pytest

from flobc.adapters.prometheus.exporter import Metrics
from flobc.explorer.server import open_listener
from flobc.host.listeners import listen


def list_loopbacks() -> list[str]:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return ["127.0.0.1"]
    return ["127.0.0.1", "::1"]


@pytest.mark.parametrize("host", list_loopbacks())
def test_pages_and_metrics_are_served_on_all_addresses(host: str) -> None:
    with open_listener("[::]:0") as listener:
        socket.create_connection((host, listener.getsockname()[1])).close()
    with closing(Metrics()) as metrics:
        port = metrics.serve("[::]:0").rpartition(":")[2]
        with urllib.request.urlopen(f"http://{f'[{host}]' if ':' in host else host}:{port}/metrics") as answer:
            assert b"process_" in answer.read()


def test_all_addresses_are_those_of_ipv4_on_a_machine_without_ipv6(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)
    with listen("[::]", 0) as listener:
        assert listener.getsockname()[0] == "0.0.0.0"
