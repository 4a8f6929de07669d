"""Keep a large vector in a temporary file, so that it needs memory only while it is read."""

import mmap
import tempfile

import numpy as np
import numpy.typing as npt


def move_to_file[Scalar: np.generic](vector: npt.NDArray[Scalar]) -> npt.NDArray[Scalar]:
    """Return a read-only copy of a vector in a temporary file, which exists as long as the copy."""
    with tempfile.TemporaryFile(prefix="flobc-") as file:
        file.write(vector.data)
        file.flush()
        return np.memmap(file, vector.dtype, "r")


def release(vector: npt.NDArray[np.generic]) -> None:
    """Free the memory in which a vector of ``move_to_file`` was read. It can be read again."""
    if isinstance(vector.base, mmap.mmap):
        vector.base.madvise(mmap.MADV_DONTNEED)
