"""Folders outside of any chain's directory."""

import os
from pathlib import Path


def get_cache() -> Path:
    """Return the project's cache folder, usually ``~/.cache/flobc``; it may not exist yet."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "flobc")


def list_shared_folders() -> list[Path]:
    """Return the folders in which an administrator may install files for all users; usually none of them exists."""
    search_path = os.environ.get("XDG_DATA_DIRS") or "/usr/local/share:/usr/share"
    folders = [Path(name) for name in search_path.split(":")]
    return [folder / "flobc" for folder in folders if folder.is_absolute()]
