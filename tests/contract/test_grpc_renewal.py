"""Certificates that are renewed while services run: in place, or behind a link, as a Secret is mounted."""

import shutil
import ssl
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from flobc.adapters.grpc import Timeouts, TlsSettings
from flobc.adapters.grpc.connections import TlsFiles
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.errors import TransientError
from tests.support.certificates import build_authority, build_tls
from tests.support.served_chain import ServedChain
from tests.support.waiting import PATIENCE_S

PATIENCE = Timeouts(call_s=PATIENCE_S, stream_s=PATIENCE_S, retry_s=PATIENCE_S)
NAMES = ("ca.pem", "node.pem", "node.key")
Renew = Callable[[Path], None]


@pytest.fixture(scope="module")
def generations(tmp_path_factory: pytest.TempPathFactory) -> list[Path]:
    """Folders with a certificate of one authority each. The two authorities do not trust each other."""
    folder = tmp_path_factory.mktemp("generations")
    cas = [build_authority(folder / name) for name in ("old", "new")]
    for ca in cas:
        build_tls(ca, "node")
    return [ca.parent for ca in cas]


@pytest.fixture(params=["in place", "behind a link"])
def mounted(request: pytest.FixtureRequest, tmp_path: Path, generations: list[Path]) -> tuple[TlsSettings, Renew]:
    """The files that a service's settings name, and a function that replaces them."""
    place = tmp_path / "mounted"

    def copy(source: Path) -> None:
        place.mkdir(exist_ok=True)
        for name in NAMES:
            shutil.copy(source / name, place / name)

    def link(source: Path) -> None:
        (tmp_path / "next").symlink_to(source)
        (tmp_path / "next").replace(place)

    renew = copy if request.param == "in place" else link
    renew(generations[0])
    return TlsSettings(*(place / name for name in NAMES)), renew


@pytest.fixture
def server(mounted: tuple[TlsSettings, Renew]) -> Iterator[LedgerServer]:
    stores = ServedChain()
    stores.grow(1)
    server = LedgerServer(stores.genesis, stores.blocks, stores.states, stores.models, mounted[0])
    yield server
    server.stop(0)


def get_shown(address: str) -> str:
    host, _, port = address.rpartition(":")
    return ssl.get_server_certificate((host, int(port)))


def test_renewed_files_are_used_without_a_restart(
    server: LedgerServer, mounted: tuple[TlsSettings, Renew], generations: list[Path]
) -> None:
    """The server shows them to new connections, and a running client uses them when it reconnects."""
    tls, renew = mounted
    address = server.start("127.0.0.1:0")
    running = LedgerClient([address], tls, PATIENCE)
    assert running.get_head() is not None
    assert get_shown(address).strip() == (generations[0] / "node.pem").read_text().strip()

    renew(generations[1])
    assert get_shown(address).strip() == (generations[1] / "node.pem").read_text().strip()
    assert LedgerClient([address], tls, PATIENCE).get_head() is not None

    server.stop(0)
    server.start(address)
    assert running.get_head() is not None

    old = TlsSettings(*(generations[0] / name for name in NAMES))
    with pytest.raises(TransientError):
        LedgerClient([address], old, Timeouts(retry_s=0)).get_head()
    running.close()


def test_a_certificate_without_its_key_waits_for_it(
    server: LedgerServer, mounted: tuple[TlsSettings, Renew], generations: list[Path], tmp_path: Path
) -> None:
    """Files are replaced one after the other: in between, the pair of before stays in use."""
    _, renew = mounted
    address = server.start("127.0.0.1:0")
    half = tmp_path / "half"
    shutil.copytree(generations[0], half)
    shutil.copy(generations[1] / "node.pem", half / "node.pem")
    renew(half)
    assert get_shown(address).strip() == (generations[0] / "node.pem").read_text().strip()
    renew(generations[1])
    assert get_shown(address).strip() == (generations[1] / "node.pem").read_text().strip()


def test_each_incomplete_renewal_is_reported(
    mounted: tuple[TlsSettings, Renew], generations: list[Path], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """A second one fails with the same words, and the certificate in use expires all the same."""
    tls, renew = mounted
    files = TlsFiles(tls)
    for number, (certificate, key) in enumerate([(1, 0), (0, 1)], 1):
        half = tmp_path / f"half-{number}"
        shutil.copytree(generations[key], half)
        shutil.copy(generations[certificate] / "node.pem", half / "node.pem")
        renew(half)
        assert not files.renew()
        assert not files.renew()
        assert caplog.text.count("is not usable yet") == number
        renew(generations[certificate])
        assert files.renew()
