"""Read a chain wherever it is stored. ``ChainReader`` is the interface, and ``open_chain`` picks the one for a path.

- ``directory``: a run's directory.
- ``export``: an export, or a part of an archive.
- ``remote_ledgers``: ledgers, Kafka, or both, as in a running system.
- ``stopped_system``: the files of a stopped system.
- ``in_process``: the open stores of a run in this process.
"""

import zipfile
from pathlib import Path

from flobc.chain.local_system_directory import is_served, is_system_directory, load_plan
from flobc.chain.readers.base import ChainReader, SeenBlock
from flobc.chain.readers.directory import DirectoryReader
from flobc.chain.readers.export import ExportReader
from flobc.errors import DataError

__all__ = ["ChainReader", "SeenBlock", "open_chain"]


def open_chain(path: Path, *, watching: bool = False) -> ChainReader:
    """Open the chain in a run's directory, a system's directory or an export file.

    Nothing is locked or changed, so the run or system may be in use.

    Args:
        path: The directory or file.
        watching: Open a running system with ``watch_ledgers``, for a viewer that outlasts outages of the ledgers.

    Returns:
        A reader, which the caller must close.

    Raises:
        DataError: There is no chain, or its genesis is damaged.
        TransientError: The ledgers of a running system do not answer.
    """
    try:
        if path.is_dir() and is_system_directory(path):
            return _open_system(path, watching=watching)
        if path.is_dir():
            return DirectoryReader(path)

        if not path.exists():
            raise DataError(f"There is no {path}; give a run's directory or a file made by: flobc chain export")
        if not zipfile.is_zipfile(path):
            raise DataError(
                f"{path} is not an export of a chain; give a run's directory or a file made by: flobc chain export"
            )
        return ExportReader(path)
    except OSError as error:
        raise DataError(f"Cannot read {path} ({error.strerror or error}); check its permissions.") from error


def _open_system(root: Path, *, watching: bool) -> ChainReader:
    # These load the clients of every server, which runs and exports do not need.
    from flobc.chain.readers.remote_ledgers import load_served_genesis, watch_ledgers  # noqa: PLC0415
    from flobc.chain.readers.stopped_system import open_system  # noqa: PLC0415

    if watching and is_served(root):
        return watch_ledgers(load_plan(root).ledgers, None, load_served_genesis(root))
    return open_system(root)
