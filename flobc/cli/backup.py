"""``flobc backup`` and ``flobc restore``: save a stopped system in one file, and create it again from there."""

from __future__ import annotations

import os
from argparse import Namespace
from contextlib import suppress
from dataclasses import asdict

from flobc.chain.archive import open_object_store
from flobc.cli.output import answer
from flobc.errors import UsageError
from flobc.ops.local.backup import back_up, restore
from flobc.ports.object_store import ObjectStore

_OWNER_ONLY = 0o600


def split_address(address: str) -> tuple[ObjectStore, str]:
    """Return the place and the name of a file. **Raises** UsageError."""
    folder, slash, name = address.rpartition("/")
    if not name or folder == "s3:/":
        raise UsageError(f"{address} names no file; write for example {address.rstrip('/')}/chain.tar")
    return open_object_store(folder or slash or "."), name


def execute_backup(arguments: Namespace) -> int:
    """Write the backup of a stopped system to a new file that only its owner may read, because it contains keys."""
    store, name = split_address(arguments.to)
    if name in store.list_names():
        raise UsageError(f"{arguments.to} exists already; choose another name.")
    with store.writing(name) as file:
        with suppress(OSError):  # a file in a bucket has no mode
            os.fchmod(file.fileno(), _OWNER_ONLY)
        backup = back_up(arguments.dir, file)
    hint = "The backup contains secret keys. It is valid until the system is started again."
    return answer(arguments, {"backup": arguments.to, "chain": backup.chain, "sealed": backup.sealed}, hint=hint)


def execute_restore(arguments: Namespace) -> int:
    """Create a system's directory from a backup."""
    store, name = split_address(arguments.file)
    with store.open(name) as file:
        backup = restore(file, arguments.dir, is_latest=arguments.latest)
    hint = f"Start the system with: flobc up --dir {arguments.dir}"
    return answer(arguments, {"directory": str(arguments.dir), **asdict(backup)}, hint=hint)
