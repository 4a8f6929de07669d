"""Ports that are given out before a server listens there."""

import contextlib
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from flobc.ops.local import free_ports
from flobc.ops.local.free_ports import find_free_addresses, find_free_port

ASK = "from flobc.ops.local.free_ports import find_free_port\nfor _ in range(10): print(find_free_port())"


@pytest.fixture(autouse=True)
def cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    return tmp_path / "flobc"


def test_processes_that_start_together_get_different_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(free_ports, "_PORTS", (20_000, 20_040))  # so few that chance would repeat one
    few = [find_free_port() for _ in range(20)]
    others = [subprocess.Popen([sys.executable, "-c", ASK], stdout=subprocess.PIPE, text=True) for _ in range(3)]
    given = few + [int(port) for other in others for port in other.communicate()[0].split()]
    assert len(set(given)) == len(given) == 50


def test_a_reservation_expires_and_noise_in_the_file_is_ignored(cache: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    port = find_free_port()  # a server of another test may have any fixed one
    monkeypatch.setattr(free_ports, "_PORTS", (port, port + 1))
    (cache / "ports").write_bytes(b"%d 1000.0\n%d 99999999999\n\xff\xfe\n201" % (port, port))
    assert find_free_port() == port
    assert (cache / "ports").read_text().startswith(f"{port} ")


def test_a_port_in_use_is_not_free(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        taken = server.getsockname()[1]
        choices = iter([taken, find_free_port()])
        monkeypatch.setattr(free_ports, "_reservations", lambda: contextlib.nullcontext({}))
        monkeypatch.setattr(free_ports.random, "randrange", lambda *_: next(choices))
        assert find_free_port() != taken


def test_without_a_home_ports_are_found_all_the_same(monkeypatch: pytest.MonkeyPatch) -> None:
    def no_home() -> None:
        raise RuntimeError("Could not determine home directory.")

    monkeypatch.setattr(free_ports, "get_cache", no_home)
    assert 20_000 <= find_free_port() < 32_000


def test_without_a_writable_cache_ports_are_found_all_the_same(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "file").write_text("")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "file"))
    assert 20_000 <= find_free_port() < 32_000


def test_new_addresses_follow_the_existing_ones_and_repeat_none(monkeypatch: pytest.MonkeyPatch) -> None:
    ports = iter([1, 2, 2, 3])  # without the shared file, a port can come twice
    monkeypatch.setattr(free_ports, "find_free_port", lambda _host: next(ports))

    assert find_free_addresses("host", 3, ["host:1"]) == ("host:1", "host:2", "host:3")
    assert find_free_addresses("host", 1, ["host:1", "host:2"]) == ("host:1", "host:2")
