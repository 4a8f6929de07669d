"""Watches a service's connections for what will stop or slow it: expiring certificates, quotas and faulty peers."""

import logging
import math
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

from cryptography import x509

from flobc.ports.telemetry import Meter, PeerFault, PeerReports, describe_peer_fault
from flobc.runtime.problems import ProblemFile

RENEW_DAYS = 14
"""The limit of the alert CertificateExpiresSoon. By default, cert-manager has tried to renew for 16 days by then."""
WARNING_S = 600
"""How long a pause or a faulty peer is reported. Rounds, and so bursts of records, can be minutes apart."""
_DAY_S = 86_400

logger = logging.getLogger(__name__)


def list_certificate_files(settings: object) -> dict[str, Path]:
    """Return the certificates and CAs that these settings name, by their variables."""
    return {
        f"FLOBC_{name.upper()}": path
        for name, path in vars(settings).items()
        if name.endswith(("_ca", "_certificate")) and path is not None
    }


def read_expiries(files: Mapping[str, Path]) -> dict[str, float]:
    """Return when each file expires, in seconds since 1970. Connections report the files that cannot be read.

    A certificate expires with the first link of its chain. A file of CAs lasts as long as its newest one, because it
    keeps the old CA during a rotation.
    """
    expiries = {}
    for name, path in files.items():
        with suppress(OSError, ValueError):
            expiry_dates = [
                certificate.not_valid_after_utc for certificate in x509.load_pem_x509_certificates(path.read_bytes())
            ]
            expiries[name] = (max(expiry_dates) if name.endswith("_CA") else min(expiry_dates)).timestamp()
    return expiries


def is_expiring(expiry_s: float, now_s: float) -> bool:
    """Return whether a certificate must be renewed now."""
    return expiry_s - now_s < RENEW_DAYS * _DAY_S


def describe_expiry(expiry_s: float, now_s: float) -> str:
    """Return a sentence about a certificate, without its subject."""
    date = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(expiry_s))
    if not is_expiring(expiry_s, now_s):
        return f"valid until {date}"

    verb = "expires" if now_s < expiry_s else "has expired"
    return f"{verb} on {date}; renew it, or connections fail."


def describe_throttling(subject: str = "this service") -> str:
    """Return the sentence for a client that a broker has paused."""
    return f"Kafka throttles {subject}, so records arrive late; ask Kafka's operator for a higher quota."


class ConnectionMonitor(PeerReports):
    """Warns of expiring certificates, Kafka's quotas and faulty gRPC peers: in metrics, in the log and in a file.

    Args:
        meter: Receives the time at which each certificate expires.
        files: The certificates and CAs to watch, as ``list_certificate_files`` returns them.
        problems: Receives the warnings.
        clock: Returns the time in seconds since 1970.
    """

    def __init__(
        self,
        meter: Meter,
        files: Mapping[str, Path],
        problems: ProblemFile | None = None,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._meter = meter
        self._files = files
        self._problems = problems or ProblemFile()
        self._clock = clock
        self._throttled_s = -math.inf
        self._warnings: list[str] = []
        self._peer_warnings_s: dict[str, float] = {}  # when each one was last true

    def on_throttle(self, _pause_s: float) -> None:
        """Note that a broker has paused a connection. Any thread may call this."""
        self._throttled_s = self._clock()

    def on_server_left(self, address: str, fault: PeerFault) -> None:
        """Count a server that a client has left. Warn too, unless honest servers have this fault as well."""
        self._meter.add("flobc_grpc_servers_left_total", server=address, fault=fault)
        if fault not in ("missing", "unreachable"):  # ``flobc doctor`` finds an unreachable server itself
            self._peer_warnings_s[f"{describe_peer_fault(address, fault)} Tell its operator."] = self._clock()

    def on_overload(self, client: str) -> None:
        """Warn of a client that fills this service's gRPC server."""
        sentence = f"The client {client} has the largest share of this overloaded server, so calls may fail."
        self._peer_warnings_s[f"{sentence} If it is honest, add a server; otherwise block it."] = self._clock()

    def list_warnings(self) -> list[str]:
        """Return the present warnings, and set the metric. The files are read again, because they may be renewed."""
        now_s = self._clock()
        warnings = []
        if now_s < self._throttled_s + WARNING_S:
            warnings.append(describe_throttling())

        for warning, at_s in self._peer_warnings_s.copy().items():
            if now_s < at_s + WARNING_S:
                warnings.append(warning)
            else:
                del self._peer_warnings_s[warning]

        for name, expiry_s in read_expiries(self._files).items():
            self._meter.set("flobc_certificate_expiry_timestamp_seconds", expiry_s, setting=name)
            if is_expiring(expiry_s, now_s):
                warnings.append(f"The certificate in {name} {describe_expiry(expiry_s, now_s)}")
        return warnings

    def report(self) -> None:
        """Log each new warning, and keep the service's problems current."""
        warnings = self.list_warnings()
        for warning in warnings:
            if warning not in self._warnings:
                logger.warning("%s", warning)
        self._warnings = warnings
        self._problems.report("connections", warnings)
