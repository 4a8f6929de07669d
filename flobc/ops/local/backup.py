"""Back up and restore a system that ``flobc up`` started.

**Theory of operation.** A backup is a tar file with the directory of a stopped system: keys, genesis, each validator's
last seal, and the data of Kafka and Redis. Restored services therefore find the same log with the same offsets, and
continue as after any other restart.

A validator must never seal two blocks of the same height (ROUND-15), and only its own directory has its last seal. So a
backup is valid only until the system is started again: then validators seal heights that the backup does not know.
"""

from __future__ import annotations

import io
import json
import os
import shutil
import stat
import tarfile
import tempfile
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path, PurePath
from typing import IO

from flobc.chain.local_system_directory import find_sealed_height, list_processes
from flobc.chain.run_directory import load_genesis
from flobc.errors import DataError, UsageError
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.versions import FORMATS, read_format
from flobc.version import __version__

_KEPT_PERMISSIONS = 0o755
"""A restored file is written only by its owner, and sets no user id."""
MANIFEST = "backup.json"
END = "end"
"""The names of the first and the last entry. All others begin with "./"."""
FORMAT = "flobc-backup"


@dataclass(frozen=True)
class Backup:
    """What a backup contains: the chain's id, and the greatest height that a validator has sealed."""

    chain: str
    sealed: int
    format: str = FORMAT
    version: int = FORMATS[FORMAT]
    release: str = __version__


def back_up(root: Path, file: IO[bytes]) -> Backup:
    """Write the directory of a stopped system to an open file. **Raises** UsageError if the system is running."""
    running = [name for name, number in list_processes(root).items() if number is not None]
    if running:
        raise UsageError(
            f"The system in {root} is running, so a backup would miss its validators' next seals; stop it first: "
            f"flobc down --dir {root}"
        )
    chain = get_chain_id(load_genesis(root))
    backup = Backup(chain.hex(), find_sealed_height(root, chain))
    with tarfile.open(fileobj=file, mode="w|", dereference=True) as target:
        manifest = json.dumps(asdict(backup)).encode()
        description = tarfile.TarInfo(MANIFEST)
        description.size = len(manifest)
        target.addfile(description, io.BytesIO(manifest))
        target.add(root, arcname=".", filter=_select)
        target.addfile(tarfile.TarInfo(END))
    return backup


def _select(item: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leave out what a start writes again: process numbers, logs of programs, traces and the explorer's index."""
    parts = PurePath(item.name).parts
    if item.isdir() or len(parts) < 2:
        return item
    top = parts[0]
    name = parts[-1]
    is_program_log = {
        "nodes": len(parts) == 3 and name.startswith("log"),
        "kafka": len(parts) == 2 and ".log" in name,
        "redis": len(parts) == 2 and ".log" in name,
    }
    is_written_again = name == "pid" or top == "traces" or parts[1].startswith("explorer-")
    return None if is_written_again or is_program_log.get(top, False) else item


def restore(file: IO[bytes], root: Path, *, is_latest: bool) -> Backup:
    """Create the directory of a system from a backup.

    ``is_latest``: whether the operator declares that the system was not started again after the backup.

    **Raises** UsageError without this declaration, or if ``root`` contains anything. **Raises** DataError if the file
    is not a backup or is damaged. After an error, there is no new directory.
    """
    if root.exists() and (not root.is_dir() or any(root.iterdir())):
        raise UsageError(f"{root} exists already; restore into a new directory.")
    root.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=root.parent, prefix=f".{root.name}.") as folder:
        try:
            with tarfile.open(fileobj=file, mode="r|") as source:
                members = iter(source)
                backup = _read_manifest(source, members)
                if not is_latest:
                    raise UsageError(
                        f"This backup ends at height {backup.sealed}. If the system was started again after the "
                        "backup, its validators have sealed later blocks, and must never seal these heights again: "
                        "see `flobc docs archive`. If it was not started again, add --latest."
                    )
                for member in _read_to_end(members):
                    _extract(source, member, Path(folder, "new"))
        except (tarfile.TarError, EOFError) as error:
            raise DataError(f"The backup is damaged ({error}); use another copy.") from error
        Path(folder, "new").replace(root)
    return backup


def _extract(source: tarfile.TarFile, member: tarfile.TarInfo, root: Path) -> None:
    """Write a file or folder below ``root``. **Raises** ExtractError for any other place, and for links and devices.

    The extraction filters of ``tarfile`` need Python 3.11.4, and Debian 12 has 3.11.2.
    """
    path = (root / member.name).resolve()
    if not path.is_relative_to(root.resolve()):
        raise tarfile.ExtractError(f"{member.name!r} lies outside the directory")
    if member.isdir():
        path.mkdir(stat.S_IRWXU | member.mode & _KEPT_PERMISSIONS, parents=True, exist_ok=True)
        return
    content = source.extractfile(member) if member.isfile() else None
    if content is None:
        raise tarfile.ExtractError(f"{member.name!r} is neither a file nor a folder")
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("wb") as file:
        shutil.copyfileobj(content, file)
    path.chmod(member.mode & _KEPT_PERMISSIONS)
    os.utime(path, (member.mtime, member.mtime))


def _read_to_end(members: Iterator[tarfile.TarInfo]) -> Iterator[tarfile.TarInfo]:
    """Yield all members before the last entry. **Raises** ReadError if it is missing.

    Python does not notice if a tar file was cut between two members. A validator's last seal could then be lost.
    """
    for member in members:
        if member.name == END:
            return
        yield member
    raise tarfile.ReadError("its end is missing")


def _read_manifest(source: tarfile.TarFile, members: Iterator[tarfile.TarInfo]) -> Backup:
    first = next(members, None)
    content = source.extractfile(first) if first is not None and first.name == MANIFEST else None
    try:
        data = json.loads(content.read() if content is not None else b"")
        read_format(FORMAT, data, "This backup")
        return Backup(**data)
    except (ValueError, TypeError) as error:
        raise DataError("This file is not a backup of flobc ops backup; use another file.") from error
