"""Generates the passwords and the certificate of what ``flobc up`` and the chart start."""

import shutil
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import make_private
from flobc.adapters.filesystem.key_files import create_private_file, generate_password
from flobc.study_proof.federation import create_tls_key, sign_own_certificate

PASSWORD = "password"
"""The name of a password's file, and of its entry in a Secret."""
_LIFETIME = timedelta(days=36_500)
"""Like a password, the certificate lasts until its owner replaces it. Nothing would renew it."""
_OWN_MACHINE = ("127.0.0.1", "localhost")


def generate_certificate(hosts: Sequence[str] = ()) -> dict[str, str]:
    """Return the files for mutual TLS by name. The certificate is its own authority, so only its key gives access."""
    key = create_tls_key()
    certificate = sign_own_certificate(key, "flobc", [*hosts, *_OWN_MACHINE], datetime.now(UTC), _LIFETIME)
    return {"ca.crt": certificate, "tls.crt": certificate, "tls.key": key}


def ensure_password(folder: Path) -> str:
    """Return the password of the server whose files are in ``folder``. Generate it if there is none.

    Raises:
        DataError: If it cannot be written.
    """
    path = folder / PASSWORD
    make_private(folder).chmod(0o700)  # the folder may be older than its password
    if not path.exists() or not path.read_text().strip():  # a crash may have left it empty
        write_private_file(path, generate_password())
    return path.read_text().strip()


def write_private_file(path: Path, text: str) -> None:
    """Write or replace a file that only its owner may read."""
    path.unlink(missing_ok=True)
    create_private_file(path, "secret", text)


def write_private_folder(folder: Path, files: Mapping[str, str]) -> None:
    """Create a folder with these files, completely or not at all. Only its owner may enter it."""
    unfinished = folder.with_name(f".{folder.name}")
    shutil.rmtree(unfinished, ignore_errors=True)
    make_private(unfinished)
    for name, text in files.items():
        write_private_file(unfinished / name, text)
    unfinished.rename(folder)
