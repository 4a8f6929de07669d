"""Reads the secrets that the chart has generated for a release, so that its commands need no credentials."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from flobc.adapters.grpc import TlsSettings
from flobc.adapters.kubernetes.release import Release
from flobc.ops.generated_secrets import PASSWORD, write_private_folder

_CERTIFICATE_SUFFIX = "-grpc-certificate"
"""How the name of the generated Secret ends. One of ``grpc.tls`` has the ledgers' own key, which no command borrows."""


def read_kafka_password(release: Release) -> str | None:
    """Return the password of a release's bundled Kafka, or None if there is none.

    Raises:
        FlobcError: If the cluster refuses or fails.
    """
    for workload in release.list_workloads():
        if workload.role == "kafka" and (name := workload.secrets.get("secret-kafka")):
            return release.read_secret(name)[PASSWORD].strip()
    return None


@contextmanager
def copying_certificate(release: Release) -> Iterator[TlsSettings | None]:
    """Context manager: yield a private copy of the generated files for a release's ledgers, or None if there are none.

    Raises:
        FlobcError: If the cluster refuses or fails.
    """
    ledgers = next((workload for workload in release.list_workloads() if workload.role == "ledger"), None)
    if ledgers is None or not ledgers.secrets.get("secret-grpc", "").endswith(_CERTIFICATE_SUFFIX):
        yield None
        return

    with TemporaryDirectory(prefix="flobc-") as parent:
        folder = Path(parent, "tls")
        write_private_folder(folder, release.read_secret(ledgers.secrets["secret-grpc"]))
        yield TlsSettings.from_folder(folder, release.get_host(ledgers))
