"""The one comparison of numbers that two machines have computed with the same code.

Processors and library versions round differently, so equal code gives unequal bytes. A digest of rounded numbers cannot
hide that, because among many numbers one always lies at the edge between two rounded values.
"""

import numpy as np
import numpy.typing as npt

TOLERANCE = 2e-3
"""Random weights differ by 2e-6 between x86 and Arm. Sines of positions differ most, because their angles are large:
by 1.5e-5 for 512 positions, and by up to 1e-3 for 8,192. Another seed or formula changes numbers by their own size."""
_STEP_OF_BFLOAT16 = 2**-7
"""A difference in the last bit of a float32 can move its rounded value by a whole step of this relative size."""
_PART_SIZE = 1 << 18
"""This many numbers are compared at a time, so that a large tensor needs only a few MiB more."""


def are_close(received: npt.ArrayLike, built: npt.ArrayLike, *, dtype: str = "float32") -> bool:
    """Return whether two arrays differ by no more than the rounding of another machine explains.

    Each number may differ by ``TOLERANCE`` times the sum of its own magnitude and the typical one, which is the median
    magnitude of those that are not 0. So the scale does not matter, and a few huge numbers do not hide the others.
    Integers, infinities and NaN must be equal, and so must an array of zeros.

    Args:
        received: The numbers of another machine, of any shape.
        built: This machine's numbers. They alone set the tolerance, so the sender cannot widen it.
        dtype: The type in which both were computed, if they have been converted since.

    Examples:
        >>> are_close([0.30000001, 2.0], [0.3, 2.0]), are_close([2.0, 0.3], [0.3, 2.0])
        (True, False)
    """
    received = np.asarray(received)
    built = np.asarray(built)
    if received.shape != built.shape:
        return False
    if built.dtype.kind not in "fc":
        return np.array_equal(received, built)

    received = received.reshape(-1)
    built = built.reshape(-1)
    absolute = TOLERANCE * _find_typical_magnitude(built)
    relative = _STEP_OF_BFLOAT16 if dtype == "bfloat16" else TOLERANCE

    parts = (slice(start, start + _PART_SIZE) for start in range(0, built.size, _PART_SIZE))
    with np.errstate(over="ignore"):  # an infinite difference is simply too large
        return all(np.allclose(received[part], built[part], relative, absolute, equal_nan=True) for part in parts)


def _find_typical_magnitude(values: npt.NDArray[np.inexact]) -> float:
    """Return the median magnitude of a sample of the finite values other than 0, or 0 if it has none."""
    stride = (values.size // _PART_SIZE) | 1  # odd, so that it does not stay in the same columns of a table
    magnitudes = np.abs(values[::stride])
    magnitudes = magnitudes[np.isfinite(magnitudes) & (magnitudes > 0)]
    return float(np.median(magnitudes)) if magnitudes.size else 0.0
