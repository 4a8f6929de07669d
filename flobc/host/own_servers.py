"""Lets a user's programs find the secrets of the servers that this user has started on this machine.

Theory of operation: ``flobc up`` notes in the user's cache where the secret for each of its ports lies. A client that
was given no credentials looks there, as PostgreSQL's clients read ``~/.pgpass``. So a bare address is enough for the
owner, and useless to anyone else. A note counts only while its system runs, because the port may be reused later.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Literal
from urllib.parse import quote

from flobc.errors import UsageError
from flobc.host.cache_directory import get_cache
from flobc.host.process_ids import read_pid

Kind = Literal["kafka", "redis", "grpc"]


def register_server(kind: Kind, address: str, secret: Path, pid_files: Sequence[Path]) -> None:
    """Note where the secret of a server lies.

    Args:
        kind: What the server speaks.
        address: Its HOST:PORT. Clients must spell it the same, because another name may lead to another server.
        secret: The file with its password, or the folder with its certificate.
        pid_files: The note counts while one of these processes runs.

    Raises:
        UsageError: If the cache cannot be written.
    """
    note = {"secret": str(secret.absolute()), "processes": [str(path.absolute()) for path in pid_files]}
    try:
        path = _get_note(kind, address)
        path.parent.mkdir(0o700, parents=True, exist_ok=True)
        _forget_deleted(path.parent)
        unfinished = path.with_name(f".{path.name}")
        unfinished.write_text(json.dumps(note))
        unfinished.replace(path)
    except (OSError, RuntimeError) as error:  # RuntimeError: no home directory
        raise UsageError(
            f"Commands could not find this system's passwords, because the cache is not writable ({error}); set "
            "XDG_CACHE_HOME to a writable folder."
        ) from error


def find_secret(kind: Kind, address: str) -> Path | None:
    """Return the path of the secret if this user's running system serves at HOST:PORT, and otherwise None."""
    try:
        secret, pid_files = _read_note(_get_note(kind, address))
        return secret if any(map(read_pid, pid_files)) and secret.exists() else None
    except OSError, ValueError, RuntimeError:
        return None


def find_password(kind: Kind, address: str) -> str | None:
    """Like ``find_secret``, but return the password itself."""
    path = find_secret(kind, address)
    return None if path is None else path.read_text().strip()


def _get_note(kind: Kind, address: str) -> Path:
    return get_cache() / "servers" / f"{kind}-{quote(address, safe='')}"


def _read_note(path: Path) -> tuple[Path, list[Path]]:
    note = json.loads(path.read_text())
    return Path(note["secret"]), [Path(name) for name in note["processes"]]


def _forget_deleted(folder: Path) -> None:
    """Remove the notes of systems whose directories are gone."""
    for path in folder.glob("[!.]*"):
        with suppress(OSError, ValueError):  # another command does the same
            if not _read_note(path)[0].exists():
                path.unlink()
