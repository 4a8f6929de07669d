"""A trainer that may use only a web proxy, which may reach only one port: the recipe of docs/operate/production.md.

The proxy is Tinyproxy. Behind the port, HAProxy runs with docs/operate/security/haproxy.cfg.
"""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from flobc.adapters.grpc.connections import Timeouts
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.kafka import get_version
from flobc.errors import FlobcError, TransientError, UsageError
from flobc.ops.local.free_ports import find_free_port
from flobc.runtime.settings import find_kafka, find_tls
from tests.support.certificates import build_authority, build_tls
from tests.support.external_system import ExternalSystem, external_system
from tests.support.programs import find_program, serving
from tests.support.slow_link import kafka_behind
from tests.support.system import TASK

pytestmark = pytest.mark.slow
RECIPE = Path(__file__).resolve().parents[2] / "docs" / "operate" / "security" / "haproxy.cfg"
PROXY_SOURCE = "127.0.0.77"
"""The address from which the proxy connects. HAProxy rejects all others, as a firewall would."""
LOGIN = "hospital:pass-word"


@dataclass(frozen=True)
class Federation:
    """A chain without a running trainer. Kafka and the ledger have the same port."""

    system: ExternalSystem
    ca: Path
    kafka: str
    ledger: str
    proxy: str


def use_certificate(monkeypatch: pytest.MonkeyPatch, ca: Path, name: str, *servers: str) -> None:
    tls = build_tls(ca, name)
    for server in servers:
        for setting, path in (("CA", ca), ("CERTIFICATE", tls.certificate), ("KEY", tls.key)):
            monkeypatch.setenv(f"FLOBC_{server}_{setting}", str(path))


def build_listener_settings(ca: Path) -> dict[str, str]:
    tls = build_tls(ca, "broker")
    store = ca.with_name("broker-store.pem")
    store.write_text(tls.key.read_text() + tls.certificate.read_text())
    return {
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,FAR:SSL",
        "ssl.client.auth": "required",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(store),
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": str(ca),
    }


def write_recipe(path: Path, port: int, broker_port: int, ledger: str) -> Path:
    text = RECIPE.read_text()
    for example, actual in {
        "bind :443": f"bind 127.0.0.1:{port}\n    tcp-request connection reject unless {{ src {PROXY_SOURCE} }}",
        "kafka-0.example.org": "localhost",
        "10.0.0.10:9094": f"127.0.0.1:{broker_port}",
        "10.0.0.20:7000": ledger,
        "10.0.0.21:7000": ledger,
    }.items():
        assert example in text
        text = text.replace(example, actual)
    path.write_text(text)
    return path


@pytest.fixture(scope="module")
def federation(tmp_path_factory: pytest.TempPathFactory, redis_address: str) -> Iterator[Federation]:
    haproxy = find_program("haproxy")
    tinyproxy = find_program("tinyproxy")

    folder = tmp_path_factory.mktemp("firewall")
    ca = build_authority(folder / "ca")
    port, broker_port, proxy_port = (find_free_port() for _ in range(3))
    (folder / "tinyproxy.conf").write_text(
        f"Port {proxy_port}\nListen 127.0.0.1\nBind {PROXY_SOURCE}\nTimeout 600\nConnectPort {port}\n"
        f"BasicAuth {LOGIN.replace(':', ' ')}\n"
    )

    with ExitStack() as stack:
        kafka = stack.enter_context(
            kafka_behind(folder / "kafka", broker_port, f"localhost:{port}", build_listener_settings(ca))
        )
        options = ("--task", TASK, "--trainers", "1", "--validators", "1")
        system = stack.enter_context(external_system(folder / "chain", options, kafka, redis_address))
        with pytest.MonkeyPatch.context() as monkeypatch:
            use_certificate(monkeypatch, ca, "consortium", "GRPC")
            system.start("ledger", "validator")

        recipe = write_recipe(folder / "haproxy.cfg", port, broker_port, system.plan.ledgers[0])
        stack.enter_context(serving(folder, port, haproxy, "-db", "-n", 100, "-f", recipe))
        stack.enter_context(serving(folder, proxy_port, tinyproxy, "-d", "-c", folder / "tinyproxy.conf"))
        yield Federation(system, ca, f"localhost:{port}", f"127.0.0.1:{port}", f"127.0.0.1:{proxy_port}")


@pytest.fixture(autouse=True)
def _hospital(federation: Federation, monkeypatch: pytest.MonkeyPatch) -> None:
    use_certificate(monkeypatch, federation.ca, "hospital", "GRPC", "KAFKA")
    monkeypatch.setenv("FLOBC_KAFKA_SECURITY", "ssl")
    monkeypatch.setenv("FLOBC_HTTP_PROXY", f"http://{LOGIN}@{federation.proxy}")


def ask_ledger(address: str) -> None:
    with closing(LedgerClient((address,), find_tls(), Timeouts(retry_s=0.1))) as ledger:
        ledger.get_head()


def ask_kafka(address: str) -> None:
    get_version(replace(find_kafka(address, "hospital"), connect_timeout_s=1.0))


def test_a_trainer_makes_blocks_through_the_proxy_and_one_port(federation: Federation) -> None:
    system = federation.system
    system.start("trainer", kafka=federation.kafka, ledgers=(federation.ledger,))
    log = system.get_process("ledger-0").log
    system.advance_until("three blocks", lambda: "block 3 is certified" in log.read_text())
    system.get_process("trainer-0").stop()


def test_the_port_is_closed_without_the_proxy(federation: Federation, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("FLOBC_HTTP_PROXY")
    with pytest.raises(TransientError):
        ask_kafka(federation.kafka)
    with pytest.raises(TransientError):
        ask_ledger(federation.ledger)


def test_a_refused_login_names_the_proxy(federation: Federation, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FLOBC_HTTP_PROXY", f"http://hospital:mistyped@{federation.proxy}")
    with pytest.raises(UsageError, match=f"proxy at {federation.proxy} refuses a tunnel") as kafka:
        ask_kafka(federation.kafka)
    with pytest.raises(FlobcError, match="HTTP proxy returned response code 40") as ledger:
        ask_ledger(federation.ledger)
    assert "mistyped" not in f"{kafka.value} {ledger.value}"


def test_a_port_that_the_proxy_forbids_is_named(federation: Federation) -> None:
    with pytest.raises(UsageError, match=f"refuses a tunnel to {federation.system.plan.kafka} .403"):
        ask_kafka(federation.system.plan.kafka)


def test_a_proxy_that_is_down_is_waited_for(federation: Federation, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FLOBC_HTTP_PROXY", f"http://127.0.0.1:{find_free_port()}")
    with pytest.raises(TransientError, match="through the HTTP proxy"):
        ask_kafka(federation.kafka)
