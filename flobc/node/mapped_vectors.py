"""Keep a large vector in a temporary file, so that it needs memory only while it is read."""

from __future__ import annotations

import mmap
import tempfile

import numpy as np

from flobc.learning.task_api.task import Vector


def move_to_file(vector: Vector) -> Vector:
    """Return a read-only copy of a vector in a temporary file, which exists as long as the copy."""
    with tempfile.TemporaryFile(prefix="flobc-") as file:
        file.write(vector.data)
        file.flush()
        return np.memmap(file, np.float32, "r")


def release(vector: Vector) -> None:
    """Free the memory in which a vector of ``move_to_file`` was read. It can be read again."""
    if isinstance(vector.base, mmap.mmap):
        vector.base.madvise(mmap.MADV_DONTNEED)
