"""Find the default directories of runs and data sets, and the chain that a command refers to."""

from __future__ import annotations

import dataclasses
import os
import re
from argparse import Namespace
from pathlib import Path
from typing import TYPE_CHECKING

from flobc.adapters.filesystem.key_files import load_key_file
from flobc.adapters.filesystem.reading_keys import StoredSecrets
from flobc.chain.audit_keys import load_grant
from flobc.chain.readers.directory import open_archive
from flobc.chain.run_directory import load_genesis_file
from flobc.cli.output import Talk
from flobc.config.directories import get_data_directory, get_data_home
from flobc.config.run_settings import RunSettings, build_train_settings, validate_settings
from flobc.config.value_types import expand_path
from flobc.errors import DataError, UsageError, VerificationError
from flobc.ports.peers import ChainReader
from flobc.protocol.genesis import Genesis, get_chain_id

if TYPE_CHECKING:
    from flobc.adapters.grpc import TlsSettings
    from flobc.chain.readers.following import ChainSource

# Functions that read from ledgers import their clients themselves, because most commands do not need them.


def get_runs_directory() -> Path:
    """Return the directory that contains all runs that were started without ``--dir``."""
    return get_data_home() / "runs"


def list_runs(task: str) -> list[tuple[int, Path]]:
    """Return the numbered runs of a task, oldest first; each is named ``TASK-N``."""
    pattern = re.compile(re.escape(make_slug(task)) + r"-(\d+)")
    matches = [(pattern.fullmatch(path.name), path) for path in get_runs_directory().glob("*")]
    return sorted((int(match[1]), path) for match, path in matches if match)


def claim_run(task: str) -> Path:
    """Create the directory of a task's next run and return it. **Raises** DataError if that fails."""
    number = max((number for number, _ in list_runs(task)), default=0)
    while True:
        number += 1
        path = get_runs_directory() / f"{make_slug(task)}-{number}"
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.mkdir()
        except FileExistsError:
            continue  # another process has just taken this number
        except OSError as error:
            raise DataError(f"Cannot create {path}: {error.strerror}; choose a directory with --dir.") from error
        return path


def find_newest_run() -> Path:
    """Return the directory of the run that was changed last. **Raises** DataError if there is none."""
    runs = [path.parent for path in get_runs_directory().glob("*/settings.json")]
    if not runs:
        raise DataError(f"There is no run in {get_runs_directory()} yet; start one with: flobc run")
    return max(runs, key=lambda path: max(part.stat().st_mtime for part in (path, path / "blocks") if part.exists()))


def check_run_place(root: Path) -> None:
    """Check that a run can be stored in ``root``, without writing anything. **Raises** UsageError or DataError."""
    check_folder(root, "--dir")
    if (root / "nodes").is_dir():
        raise UsageError(
            f"The directory {root} holds a system that flobc up made; start it with flobc up --dir {root}, or choose "
            "another --dir."
        )


def check_folder(root: Path, flag: str) -> None:
    """Check that a folder exists or can be created, without writing anything. **Raises** UsageError or DataError."""
    if root.exists() and not root.is_dir():
        raise UsageError(f"{root} is a file, not a directory; choose another {flag}.")
    above = next(path for path in (root, *root.parents) if path.exists())
    if not above.is_dir():
        raise UsageError(f"{above} is a file, so the directory {root} cannot be created; choose another {flag}.")
    if not os.access(above, os.R_OK | os.W_OK | os.X_OK):
        raise DataError(f"Cannot read and write in {above}; change its permissions or choose another {flag}.")


def move_aside(root: Path) -> Path:
    """Rename a run's directory to the first free ``NAME.old-N`` beside it and return the new path."""
    number = 1
    while (beside := root.with_name(f"{root.name}.old-{number}")).exists():
        number += 1
    return root.rename(beside)


def make_slug(task: str) -> str:
    """Return a task's name, changed so that it can be part of a file name."""
    return re.sub(r"[^A-Za-z0-9]+", "-", task).strip("-")[:60] or "run"


_ADDRESS = r"(\[[0-9A-Fa-f:]+\]|[A-Za-z0-9._-]+):\d{1,5}"
ADDRESSES = re.compile(rf"{_ADDRESS}(,{_ADDRESS})*")


def choose_path(arguments: Namespace) -> Path:
    """Return the run or export that the user means: PATH, ``--dir`` or the newest run. **Raises** UsageError."""
    given = [item for item in (arguments.path, arguments.dir) if item is not None]
    if len(given) > 1:
        raise UsageError(f"PATH and --dir mean the same; give only one of {given[0]} and {given[1]}.")
    if not given:
        return find_newest_run()
    return expand_path(given[0])


def read_addresses(arguments: Namespace) -> tuple[str, ...]:
    """Return the addresses of ledgers if PATH has the form HOST:PORT,HOST:PORT, else an empty tuple."""
    given = arguments.path or ""
    if not hasattr(arguments, "tls_ca") or not ADDRESSES.fullmatch(given) or Path(given).exists():
        return ()
    return tuple(given.split(","))


def read_tls(arguments: Namespace) -> TlsSettings | None:
    """Return the files for mutual TLS, or None if there are none.

    They come from the command's flags, or else from the environment variables that services use.

    **Raises** UsageError if one of the three files is missing.
    """
    flags = ("--tls-ca", "--tls-certificate", "--tls-key")
    given = [getattr(arguments, flag.lstrip("-").replace("-", "_"), None) for flag in flags]
    files = [path for path in given if path is not None]
    if not files:
        if not read_addresses(arguments):
            return None
        from flobc.runtime.settings import find_tls  # noqa: PLC0415

        return find_tls()
    if not read_addresses(arguments):
        raise UsageError(
            "--tls-ca, --tls-certificate and --tls-key work only with ledgers. Give a ledger's address, for example "
            "ledger-1:7100, in place of PATH."
        )
    if len(files) < len(flags):
        missing = flags[given.index(None)]
        raise UsageError(f"{missing} is missing; TLS with a ledger requires a CA, a certificate and a key.")
    from flobc.adapters.grpc import TlsSettings  # noqa: PLC0415

    return TlsSettings(*files)


def open_chain(arguments: Namespace) -> ChainReader:
    """Open the chain that the user means. **Raises** UsageError, DataError, TransientError."""
    path = choose_path(arguments)
    tls = read_tls(arguments)
    addresses = read_addresses(arguments)
    if path.is_dir() and any(path.glob("*.flobc.zip")):
        raise UsageError(f"{path} is an archive; name one of the files in it. Only flobc verify reads all of them.")
    if not addresses:
        return open_archive(path)
    from flobc.chain.readers.remote import LedgerReader  # noqa: PLC0415

    return LedgerReader(addresses, tls)


def let_read(archive: ChainReader, arguments: Namespace) -> ChainReader:
    """Let the archive's updates be read with the files that the user gave as ``--key`` and ``--secrets``, if any.

    ``--secrets`` can be a directory of a validator. It can also be a file for an auditor, and ``--key`` is then the
    auditor's key.

    **Raises** DataError if a file is missing or damaged, and UsageError if it does not belong to this chain or key.
    """
    key = arguments.key and load_key_file(arguments.key)
    secrets = arguments.secrets
    chain = get_chain_id(archive.genesis)
    if secrets is not None and not secrets.is_dir():
        if key is None:
            raise UsageError(f"The file {secrets} can be used only with the auditor's key; give it with --key.")
        archive.keys = ()
        archive.secrets = load_grant(secrets, chain, key)
        return archive
    if key is not None and key.public_key not in archive.genesis.validators:
        raise UsageError(
            f"The key in {arguments.key} is not one of this chain's validators, and only they can read the updates."
        )
    archive.keys = archive.keys if key is None else (key,)
    if secrets is not None:
        archive.secrets = StoredSecrets([secrets], chain)
    return archive


def open_growing_chain(arguments: Namespace, genesis: Genesis | None = None) -> ChainSource:
    """Open the chain that the user means, to follow its new blocks.

    ``genesis`` replaces the genesis that ledgers report.

    **Raises** UsageError, DataError, TransientError.
    """
    from flobc.chain.readers.following import LedgerSource, open_source  # noqa: PLC0415

    path = choose_path(arguments)
    tls = read_tls(arguments)
    addresses = read_addresses(arguments)
    return LedgerSource(addresses, tls, genesis) if addresses else open_source(path)


def require_height(value: int, flag: str, height: int) -> int:
    """Return ``value`` if the chain has a block of this height. **Raises** UsageError."""
    if not 1 <= value <= height:
        actual = f"the blocks 1 to {height}" if height else "no blocks yet"
        raise UsageError(f"{flag} {value} is not in this chain, which has {actual}.")
    return value


def require_range(first: int | None, last: int | None, height: int) -> tuple[int, int]:
    """Return the heights given as ``--from`` and ``--to``; by default, the whole chain. **Raises** UsageError."""
    if first is not None and last is not None and first > last:
        raise UsageError(f"--from {first} is above --to {last}, so the range is empty; swap the two.")
    return (
        1 if first is None else require_height(first, "--from", height),
        height if last is None else require_height(last, "--to", height),
    )


def require_chain_id(genesis: Genesis, expected: bytes | None) -> None:
    """Check that this is the chain given as ``--chain``, if one was given. **Raises** VerificationError."""
    actual = get_chain_id(genesis)
    if expected is not None and expected != actual:
        sentence = f"this is chain {actual.hex()}, not the expected {expected.hex()}; get another copy."
        raise VerificationError(0, "CHAIN-1", sentence)


def read_genesis(path: Path) -> Genesis:
    """Return the genesis from a file or from a chain's directory. **Raises** DataError."""
    return load_genesis_file(path / "genesis" if path.is_dir() else path)


def complete(settings: RunSettings) -> RunSettings:
    """Return the settings. If they name no data directory, add the user's default data directory."""
    return dataclasses.replace(settings, data_directory=settings.data_directory or get_data_directory())


def check_settings(settings: RunSettings, talk: Talk) -> None:
    """Check all settings that can be checked without the data set, and warn if updates would reveal most of the data.

    **Raises** UsageError.
    """
    # These load torch, which the commands for keys and invitations do not need.
    from flobc.learning.pytorch.device import set_device  # noqa: PLC0415
    from flobc.learning.tasks import get_task  # noqa: PLC0415
    from flobc.simulation.attackers import build_attacks  # noqa: PLC0415

    validate_settings(settings)
    build_attacks(settings)
    set_device(settings.device)
    training = build_train_settings(get_task(settings.task).default_settings, settings.training)
    if training.steps == 1 and not settings.params.privacy.noise:
        talk.warn(
            "After a single step, updates reveal most examples from which they were learnt, and public models reveal "
            "some of them. For private data, use more steps, or --dp-epsilon (docs/leakage.md)."
        )
