"""A service and ``flobc doctor`` name certificates that expire soon, and a broker's throttling."""

import time
from pathlib import Path

import pytest

from flobc.adapters.prometheus import Metrics
from flobc.ops.doctor.certificates import check_expiry
from flobc.ops.doctor.local_system import check_health_issues
from flobc.runtime.connection_monitor import WARNING_S, ConnectionMonitor, list_certificate_files, read_expiries
from flobc.runtime.credentials import GrpcAccess
from flobc.runtime.problems import ProblemFile
from tests.support.certificates import build_authority, build_tls

DAY_S = 86_400


def test_a_certificate_is_reported_until_it_is_renewed(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    tls = build_tls(build_authority(tmp_path / "tls"), "node", days=3)
    files = list_certificate_files(GrpcAccess(grpc_ca=tls.ca, grpc_certificate=tls.certificate, grpc_key=tls.key))
    metrics = Metrics()
    monitor = ConnectionMonitor(metrics, files, ProblemFile(tmp_path / "nodes" / "ledger-0"))

    def read_days_left() -> int:
        labels = {"setting": "FLOBC_GRPC_CERTIFICATE"}
        expiry_s = metrics._registry.get_sample_value("flobc_certificate_expiry_timestamp_seconds", labels)
        return round((expiry_s - time.time()) / DAY_S)

    for _ in range(2):
        monitor.report()
    (finding,) = check_health_issues(tmp_path)
    assert (finding.level, finding.check, read_days_left()) == ("warning", "ledger-0", 3)
    assert finding.message.startswith("The certificate in FLOBC_GRPC_CERTIFICATE expires on ")
    assert caplog.messages == [finding.message]
    build_tls(tls.ca, "node", days=30)
    monitor.report()
    assert (list(check_health_issues(tmp_path)), read_days_left()) == ([], 30)


def test_a_chain_ends_with_its_first_link_and_a_file_of_cas_with_its_last(tmp_path: Path) -> None:
    ca = build_authority(tmp_path / "tls")
    both = tmp_path / "both.pem"
    both.write_text(build_tls(ca, "old", days=3).certificate.read_text() + ca.read_text())
    files = {"FLOBC_KAFKA_CERTIFICATE": both, "FLOBC_KAFKA_CA": both, "FLOBC_REDIS_CA": tmp_path / "absent"}
    days = {name: round((expiry_s - time.time()) / DAY_S) for name, expiry_s in read_expiries(files).items()}
    assert days == {"FLOBC_KAFKA_CERTIFICATE": 3, "FLOBC_KAFKA_CA": 90}


@pytest.mark.parametrize(("days", "level"), [(14, "ok"), (13.9, "warning"), (0, "problem")])
def test_doctor_warns_two_weeks_before(days: float, level: str) -> None:
    assert check_expiry("certificate", days * DAY_S, 0).level == level


def test_throttling_is_reported_for_a_while() -> None:
    now_s = 0
    monitor = ConnectionMonitor(Metrics(), {}, clock=lambda: now_s)
    assert monitor.list_warnings() == []
    monitor.on_throttle(2.0)
    assert monitor.list_warnings()[0].startswith("Kafka throttles this service")
    now_s = WARNING_S
    assert monitor.list_warnings() == []
