"""A disk that is really full, under one directory of a running process."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

_SIZE = "64k"
_FILLER = "filler"


class SmallDisk:
    """A small disk that is mounted over ``folder``, with a copy of its files, until ``close``.

    No process may write there during the mount or the unmount. Without the right to mount, the folder becomes
    read-only instead, which makes the same write fail with another error.
    """

    def __init__(self, folder: Path, size: str = _SIZE) -> None:
        self._folder = folder
        self._is_mounted = os.geteuid() == 0
        if not self._is_mounted:
            return
        files = {path.name: path.read_bytes() for path in folder.iterdir()}
        command = ["mount", "-t", "tmpfs", "-o", f"size={size}", "none", str(folder)]
        if shutil.which("mount") is None or subprocess.run(command, capture_output=True, check=False).returncode:
            pytest.skip("nothing can be mounted here, and to root no folder is closed")
        for name, content in files.items():
            (folder / name).write_bytes(content)

    def fill(self, leave_bytes: int = 0) -> None:
        """Use up the free space, except for ``leave_bytes``."""
        if not self._is_mounted:
            self._folder.chmod(0o500)
            return
        try:
            with (self._folder / _FILLER).open("ab", buffering=0) as filler:
                while shutil.disk_usage(self._folder).free > leave_bytes or not leave_bytes:
                    filler.write(bytes(4_096))
        except OSError:
            return

    def make_room(self) -> None:
        """Give back what ``fill`` took."""
        if self._is_mounted:
            (self._folder / _FILLER).unlink(missing_ok=True)
        else:
            self._folder.chmod(0o700)

    def drop(self) -> None:
        """Unmount the disk and discard its files."""
        if self._is_mounted:
            subprocess.run(["umount", "--lazy", str(self._folder)], check=True)

    def close(self) -> None:
        """Unmount the disk and move its files into the folder."""
        self.make_room()
        if not self._is_mounted:
            return
        files = {path.name: path.read_bytes() for path in self._folder.iterdir()}
        subprocess.run(["umount", str(self._folder)], check=True)
        for path in self._folder.iterdir():
            path.unlink()
        for name, content in files.items():
            (self._folder / name).write_bytes(content)
