"""What we rely on in kafka-python: decoders are compiled by one thread at a time, and files of TLS read again."""

import selectors
import socket
import ssl
import threading
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from kafka.net.transport import KafkaSSLTransport
from kafka.protocol.metadata import MetadataResponse
from kafka.protocol.schemas.fields.struct import StructField

from flobc.adapters.kafka import KafkaSettings
from flobc.adapters.kafka.patches import (
    TESTED_VERSIONS,
    prepare_library,
)
from tests.support.certificates import build_authority, build_tls

VERSIONS = range(1, 5)


def test_no_two_threads_compile_decoders_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """The library swaps an attribute that all threads share meanwhile: one of them would keep a broken decoder."""
    prepare_library()
    struct, emit = MetadataResponse._struct, StructField.emit_decode_from
    inside: set[int] = set()
    two_inside = threading.Event()

    def emit_slowly(field: Any, *arguments: Any, **options: Any) -> None:
        inside.add(threading.get_ident())
        if len(inside) > 1:
            two_inside.set()
        if field is struct:
            two_inside.wait(0.1)  # as a busy machine would hold it back here
        emit(field, *arguments, **options)
        if field is struct:
            inside.discard(threading.get_ident())

    monkeypatch.setattr(StructField, "emit_decode_from", emit_slowly)
    monkeypatch.setattr(struct, "_compiled_encoders", {})
    with ThreadPoolExecutor(len(VERSIONS)) as executor:
        compiled = list(executor.map(struct.compiled_decode_from, VERSIONS))
    assert len(set(compiled)) == len(VERSIONS)
    assert not two_inside.is_set()


def test_an_untested_version_gives_one_warning(caplog: pytest.LogCaptureFixture) -> None:
    prepare_library("3.9.0")
    prepare_library("3.9.0")
    (message,) = caplog.messages
    assert "not tested with kafka-python 3.9.0" in message
    assert "pip install kafka-python==3" in message


def test_only_tested_versions_can_be_installed() -> None:
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]
    services = project["optional-dependencies"]["services"]
    assert f"kafka-python>={TESTED_VERSIONS[0]},<={TESTED_VERSIONS[-1]}" in services


def test_each_connection_reads_the_certificate_again(tmp_path: Path) -> None:
    """So a renewed one is used without a restart of the service."""
    own = build_tls(build_authority(tmp_path / "ca"), "trainer-0")
    settings = KafkaSettings(
        "localhost:9093",
        security_protocol="SSL",
        tls_ca_file=own.ca,
        tls_certificate_file=own.certificate,
        tls_key_file=own.key,
    )
    options = {name: value for name, value in settings.build_options().items() if name.startswith("ssl_")}

    def connect() -> None:
        here, there = socket.socketpair()
        with here, there:
            KafkaSSLTransport(None, here, host="localhost", **options)

    connect()
    own.certificate.write_text("half of a certificate")
    with pytest.raises(ssl.SSLError):
        connect()


def test_the_selector_finds_a_socket_that_was_closed() -> None:
    """Otherwise the library could not unregister it, and every wait would end at once."""
    with KafkaSettings("nowhere:1").build_options()["selector"]() as selector, socket.socket() as connection:
        with pytest.raises(KeyError):
            selector.get_key(connection)
        key = selector.register(connection, selectors.EVENT_READ)
        assert selector.get_key(connection) == key
        connection.close()
        assert selector.get_key(connection) == key
