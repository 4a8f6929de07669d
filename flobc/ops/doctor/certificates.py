"""Checks of the certificates of clients and servers."""

import ssl
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from flobc.ops.doctor.findings import CheckResult, Level
from flobc.ports.http_proxy import HttpProxy
from flobc.ports.tls_diagnosis import ask_for_expiry, connect_directly
from flobc.runtime.connection_monitor import describe_expiry, is_expiring, read_expiries
from flobc.runtime.settings import find_tls


def check_own_certificates(prefix: str, ca: Path | None, certificate: Path | None) -> Iterator[CheckResult]:
    """Yield when the files of the variables ``FLOBC_<prefix>_CA`` and ``FLOBC_<prefix>_CERTIFICATE`` expire."""
    files = {f"FLOBC_{prefix}_{kind}": path for kind, path in (("CA", ca), ("CERTIFICATE", certificate)) if path}
    for name, expiry_s in read_expiries(files).items():
        yield check_expiry(f"certificate in {name}", expiry_s, time.time())


def check_server_certificates(
    role: str,
    addresses: Iterable[str],
    context: ssl.SSLContext,
    proxy: HttpProxy | None = None,
    server_name: str | None = None,
) -> Iterator[CheckResult]:
    """Yield when the servers' certificates expire. Other checks report a server that makes no TLS connection."""
    connect = connect_directly if proxy is None else proxy.connect
    for address in addresses:
        expiry_s = ask_for_expiry(address, context, connect, server_name)
        if expiry_s is not None:
            yield check_expiry(f"certificate of {role} {address}", expiry_s, time.time())


def check_expiry(check: str, expiry_s: float, now_s: float) -> CheckResult:
    """Return whether a certificate is valid for long enough."""
    level: Level = "ok"
    if expiry_s <= now_s:
        level = "problem"
    elif is_expiring(expiry_s, now_s):
        level = "warning"
    return CheckResult(level, check, describe_expiry(expiry_s, now_s))


def build_context(ca: Path | None, certificate: Path | None, key: Path | None) -> ssl.SSLContext:
    """Return a client's TLS context from these files. Without ``ca``, it trusts the system's authorities."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with suppress(OSError):  # other checks report a file that cannot be used
        if ca is None:
            context.load_default_certs()
        else:
            context.load_verify_locations(ca)
        if certificate is not None:
            context.load_cert_chain(certificate, key, "")
    return context


def check_grpc_certificates(ledgers: Sequence[str], validators: Sequence[str]) -> Iterator[CheckResult]:
    """Yield when the certificates for mutual TLS expire.

    Raises:
        UsageError: If the TLS settings are wrong.
    """
    if (tls := find_tls()) is None:
        return
    yield from check_own_certificates("GRPC", tls.ca, tls.certificate)
    context = build_context(tls.ca, tls.certificate, tls.key)
    context.set_alpn_protocols(["h2"])  # gRPC's server accepts nothing else
    for role, addresses in (("ledger", ledgers), ("validator", validators)):
        yield from check_server_certificates(role, addresses, context, tls.proxy, tls.server_name)
