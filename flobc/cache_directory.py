"""Folders outside of any chain's directory."""

from __future__ import annotations

import os
from pathlib import Path


def get_cache() -> Path:
    """Return the project's cache folder, usually ``~/.cache/flobc``; it may not exist yet."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "flobc")
