"""The explorer's limits for clients: on the time for a request, and on the numbers of streams and connections."""

import socket
from contextlib import ExitStack, suppress

import pytest

from flobc.explorer import app as limiting
from tests.support.explored import PATIENCE_S, Viewer, explored
from tests.support.waiting import NEVER_S

SHORT_S = 0.3


def connect(viewer: Viewer) -> socket.socket:
    host, _, port = viewer.address.removeprefix("http://").rpartition(":")
    return socket.create_connection((host, int(port)), timeout=PATIENCE_S)


def read_to_the_end(connection: socket.socket) -> bytes:
    """What the explorer sends until it hangs up."""
    data = b""
    try:
        while piece := connection.recv(1 << 16):
            data += piece
    except ConnectionResetError:
        pass
    return data


def read_until(connection: socket.socket, words: bytes) -> None:
    data = b""
    while words not in data:
        piece = connection.recv(1 << 16)
        assert piece, f"hung up on after {data!r}"
        data += piece


@pytest.mark.slow
@pytest.mark.parametrize(
    "half",
    [
        b"",
        b"GET / HTTP/1.1\r\nHost: localhost",
        b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\nGET / HTTP/1.1\r\n",
        b"POST /verify HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n",
        b"POST /training/compare HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n",
    ],
)
def test_a_slow_client_is_disconnected(half: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limiting, "HEADERS_TIMEOUT_S", SHORT_S)
    monkeypatch.setattr(limiting, "BODY_TIMEOUT_S", SHORT_S)
    with explored(1) as viewer, connect(viewer) as connection:
        with suppress(ConnectionError):  # on a busy machine, the deadline may pass before this
            connection.sendall(half[:-1])
            connection.sendall(half[-1:])
        read_to_the_end(connection)  # a time-out fails


@pytest.mark.slow
def test_a_keep_alive_connection_and_a_stream_outlive_the_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limiting, "HEADERS_TIMEOUT_S", 1.0)  # a busy machine sends late
    with explored(1) as viewer, connect(viewer) as connection:
        connection.sendall(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n")
        with connect(viewer) as kept, connect(viewer) as silent:
            for _ in range(2):
                kept.sendall(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
                read_until(kept, b"alive")
                read_to_the_end(silent)  # the deadline has passed
        viewer.simulation.grow()
        read_until(connection, b'"height": 2')


def test_streams_are_bounded_by_address_and_released(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limiting, "MAX_STREAMS_EACH", 2)
    with explored(1) as viewer:
        with ExitStack() as streams:
            for _ in range(2):
                assert streams.enter_context(viewer.client.stream("GET", "/events")).status_code == 200
            assert "Too many viewers" in viewer.get("/events", 503).text
            viewer.get("/")

        def find_seat() -> bool:
            with viewer.client.stream("GET", "/events") as answer:
                return answer.status_code == 200

        for _ in range(6):  # each gives its seat back
            viewer.wait_for(find_seat, "a seat")


def test_streams_are_bounded_in_total() -> None:
    limiter = limiting.ConnectionLimiter()
    taken = [f"{number % 5}" for number in range(limiting.MAX_STREAMS)]
    assert all(limiter.take(address) for address in taken)
    assert not limiter.take("another")
    limiter.leave(taken[0])
    assert limiter.take("another")


def test_connections_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first connections above the limit get status 503; all further ones are closed at once."""
    monkeypatch.setattr(limiting, "MAX_CONNECTIONS", 4)
    monkeypatch.setattr(limiting, "HEADERS_TIMEOUT_S", NEVER_S)
    with explored(1) as viewer, ExitStack() as connections:
        for _ in range(4):
            connections.enter_context(connect(viewer)).sendall(b"GET / HTTP/1.1\r\n")
        with connect(viewer) as surplus:
            surplus.sendall(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert read_to_the_end(surplus).startswith(b"HTTP/1.1 503 ")
            for _ in range(2):
                connections.enter_context(connect(viewer))
            with connect(viewer) as refused:
                assert read_to_the_end(refused) == b""
