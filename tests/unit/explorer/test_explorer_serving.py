"""How an explorer is served: settings, HTTPS, mutual TLS with ledgers, and unavailable ports."""

import socket
import ssl
from pathlib import Path

import httpx
import pytest

from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.chain.readers.remote_ledgers import watch_ledgers
from flobc.errors import UsageError
from flobc.explorer import server as serving
from flobc.explorer.server import WebServer, open_listener
from flobc.explorer.state import Explorer
from flobc.runtime.settings import ExplorerSettings, load_settings
from tests.support.certificates import build_authority, build_tls
from tests.support.explored import ExploredChain, explored
from tests.support.waiting import wait_until


def test_pages_and_ledgers_use_tls_if_it_is_configured(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """New connections also get a certificate that was renewed in its file."""
    monkeypatch.setattr(serving, "CERTIFICATE_POLL_S", 0.05)
    simulation = ExploredChain()
    simulation.grow(2)

    ca = build_authority(tmp_path / "ca")
    files = build_tls(ca, "localhost")
    ledger = LedgerServer(simulation.chain.genesis, simulation.blocks, simulation.states, simulation.models, files)
    address = ledger.start("localhost:0")
    explorer = Explorer(watch_ledgers([address], files, simulation.chain.genesis), is_trusted=True)
    server = WebServer(explorer, (files.certificate, files.key))

    try:
        pages = server.start("localhost:0")
        assert pages.startswith("https://")
        with httpx.Client(verify=ssl.create_default_context(cafile=str(ca)), base_url=pages) as client:
            while client.get("/readyz").status_code != 200:
                pass
            assert "BROKEN" not in client.get("/blocks/2").text
            assert client.get("/models/2.json").json()["height"] == 2

        place = ("localhost", int(pages.rstrip("/").rpartition(":")[2]))
        shown = ssl.get_server_certificate(place)
        build_tls(ca, "localhost")
        wait_until(lambda: ssl.get_server_certificate(place) != shown)
    finally:
        server.stop()
        ledger.stop(0)


def test_an_unusable_address_or_certificate_is_explained(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(UsageError, match="choose another HOST:PORT"):
        open_listener(f"127.0.0.1:{taken.getsockname()[1]}")
    for address in ("127.0.0.1", "127.0.0.1:web", "127.0.0.1:99999"):
        with pytest.raises(UsageError, match="choose another HOST:PORT"):
            open_listener(address)
    with explored(0) as viewer, pytest.raises(UsageError, match="FLOBC_WEB_CERTIFICATE"):
        WebServer(viewer.explorer, (tmp_path / "none.pem", tmp_path / "none.key")).start("127.0.0.1:0")


@pytest.mark.parametrize(("host", "status"), [("127.0.0.1", 400), ("0.0.0.0", 200)])
def test_only_a_public_address_answers_to_any_name(host: str, status: int) -> None:
    with explored(0) as viewer:
        chain = viewer.simulation
        server = WebServer(Explorer(watch_ledgers([chain.address], None, chain.chain.genesis), True))
        try:
            address = server.start(f"{host}:0").replace(host, "127.0.0.1") + "/healthz"
            assert httpx.get(address).status_code == 200
            assert httpx.get(address, headers={"host": "example.org"}).status_code == status
        finally:
            server.stop()


def test_certificate_and_key_go_together(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FLOBC_GENESIS", "genesis")
    monkeypatch.setenv("FLOBC_LEDGERS", "ledger:7100")
    assert load_settings(ExplorerSettings).get_certificate_and_key() is None
    monkeypatch.setenv("FLOBC_WEB_CERTIFICATE", "web.pem")
    with pytest.raises(UsageError, match="set both, or neither"):
        load_settings(ExplorerSettings).get_certificate_and_key()
    monkeypatch.setenv("FLOBC_WEB_KEY", "web.key")
    assert load_settings(ExplorerSettings).get_certificate_and_key() == (Path("web.pem"), Path("web.key"))
