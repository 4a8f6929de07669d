"""The default directories of runs and data sets."""

import os
from pathlib import Path

from flobc.config.value_types import expand_path

PACKAGE_DATA = Path(__file__).parents[1] / "package_data"
"""The installed documentation, specification and examples. In the repository, these are symbolic links.

So a checkout, a wheel and an image have them at the same path.
"""


def get_data_home() -> Path:
    """Return the folder for FLoBC's data: ``$XDG_DATA_HOME/flobc``, or by default ``~/.local/share/flobc``."""
    base = os.environ.get("XDG_DATA_HOME", "")
    return (Path(base) if Path(base).is_absolute() else Path.home() / ".local" / "share") / "flobc"


def get_state_home() -> Path:
    """Return the folder for FLoBC's state: ``$XDG_STATE_HOME/flobc`` or ``~/.local/state/flobc``."""
    base = os.environ.get("XDG_STATE_HOME", "")
    return (Path(base) if Path(base).is_absolute() else Path.home() / ".local" / "state") / "flobc"


def get_data_directory() -> Path:
    """Return the directory of the data sets: ``FLOBC_DATA_DIR``, or by default ``~/.local/share/flobc/data``.

    Examples:
        >>> from flobc import DataSource, get_data_directory
        >>> source = DataSource(get_data_directory())  # for a task's load, after `flobc data fetch`
    """
    configured_path = os.environ.get("FLOBC_DATA_DIR", "")
    return expand_path(configured_path) if configured_path else get_data_home() / "data"
