"""Creates the keys of a pod's trainers in one process, because starting Python for each would take most of a minute."""

from collections.abc import Sequence
from pathlib import Path

from flobc.adapters.filesystem.key_files import ensure_unused_key


def create_keys(paths: Sequence[str]) -> None:
    """Create those of the key files that do not exist.

    Raises:
        DataError: If one cannot be written.
    """
    for path in paths:
        ensure_unused_key(Path(path))
