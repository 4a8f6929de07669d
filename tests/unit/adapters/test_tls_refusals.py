"""Which TLS errors last: those about certificates and keys, not a server's own trouble."""

import contextlib
import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from flobc.adapters.kafka import KafkaSettings
from flobc.adapters.kafka.connection import build_context
from flobc.errors import UsageError
from flobc.ports.tls_diagnosis import ask_for_refusal

BAD_CERTIFICATE, INTERNAL_ERROR = 42, 80
"""Alerts of RFC 8446, 6."""


@contextlib.contextmanager
def answering(alert: int) -> Iterator[str]:
    """A server that answers each greeting with a fatal alert."""
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def answer() -> None:
            client, _ = listener.accept()
            with client:
                client.recv(1 << 16)
                client.sendall(bytes([21, 3, 3, 0, 2, 2, alert]))

        thread = threading.Thread(target=answer)
        thread.start()
        yield f"127.0.0.1:{listener.getsockname()[1]}"
        thread.join()


@pytest.mark.parametrize(("alert", "lasts"), [(BAD_CERTIFICATE, True), (INTERNAL_ERROR, False)])
def test_only_a_refused_certificate_lasts(alert: int, lasts: bool) -> None:
    with answering(alert) as address:
        assert (ask_for_refusal(address, ssl.create_default_context()) is not None) == lasts


def test_a_key_with_a_passphrase_is_refused_and_not_asked_for(tmp_path: Path) -> None:
    key, certificate = tmp_path / "key.pem", tmp_path / "node.pem"
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-subj", "/CN=node"]
    subprocess.run(
        [*command, "-passout", "pass:secret", "-keyout", key, "-out", certificate], check=True, capture_output=True
    )
    settings = KafkaSettings(
        "localhost:1", "test", security_protocol="SSL", tls_certificate_file=certificate, tls_key_file=key
    )
    with pytest.raises(UsageError, match="cannot be used"):
        build_context(settings)
