"""What the codecs ``sign`` and ``sparse`` share: a *level* is the magnitude of many coordinates, as a bfloat16.

The mean magnitude of its coordinates is the level with the least error, but it makes every update too short. The rest
arrives late or never, so the chain learns more slowly. Levels are therefore multiplied by a *gain* (AGG-38), which
gives the decoded block the full length in the direction of the original. The error that remains is orthogonal to the
update, and mostly cancels between trainers. Vargaftik and others use this scale in DRIVE (arXiv 2105.08339).
"""

import numpy as np

from flobc.numerics.codecs.quantization import LARGEST_PATTERN, MIN_PATTERN, EncoderInput, Squares
from flobc.numerics.numba_support import Float32s, Int32s, kernel, view_part

MAX_GAIN = 4 / 3
"""The gain of a block that keeps 3/4 of its energy. With 2, the few entries of ``sparse`` overshoot."""
LARGEST_LEVEL = float(np.int32(LARGEST_PATTERN - (1 << 16)).view(np.float32))


@kernel
def load_block(encoder_input: EncoderInput, start: int, decay: np.float32, values: Float32s, sizes: Int32s) -> np.int32:
    """Compute one block of the numbers to encode, ``vector - base + decay * residual``, from ``start`` on.

    The numbers are written to ``values``, with tiny ones as 0, and the float32 bits of their magnitudes to ``sizes``.
    These bits are ordered like the magnitudes. The residual is multiplied by ``decay``, because it points to
    where the model should have gone rounds ago.

    Returns:
        The bits of the largest magnitude.
    """
    length = len(values)
    vector = view_part(encoder_input.vector, start, length)
    base = view_part(encoder_input.base, start, length)
    residual = view_part(encoder_input.rest, start, length)

    peak = np.int32(0)
    for i in range(length):
        value = vector[i] - base[i] if len(base) else vector[i]
        value = value + decay * residual[i] if len(residual) else value
        size = np.int32(np.float32(value).view(np.int32) & np.int32(0x7FFFFFFF))
        values[i] = value if size >= MIN_PATTERN else np.float32(0)
        sizes[i] = size
        peak = max(peak, size)
    return peak


@kernel
def find_unit(peak: np.int32) -> float:
    """Return a block's unit: the power of two in which its largest magnitude is an integer of 15 bits.

    In this unit, magnitudes are cut to integers. Their sums are exact in any order, so they use vector instructions.
    ``peak`` has the float32 bits of the largest magnitude.
    """
    exponent = (peak >> 23) - 14  # a float32 has its exponent above 23 bits of mantissa
    return np.float64(np.int32(exponent << 23).view(np.float32))


@kernel
def compute_energy(values: Float32s, unit: float) -> float:
    """Return the exact sum of the squares of a block's magnitudes, each cut to a multiple of ``unit``."""
    scale = np.float32(1 / unit)
    total = np.int64(0)
    for i in range(len(values)):
        size = np.int32(abs(values[i]) * scale)
        total += np.int32(size * size)
    return float(total) * unit * unit


@kernel
def scale_levels(means: tuple[float, float], counts: tuple[int, int], energy: float) -> tuple[int, int]:
    """Return the bfloat16 bits of a block's low and high level (AGG-38).

    Args:
        means: The mean magnitude of the coordinates that get the low level, and of those that get the high one.
        counts: The numbers of these coordinates.
        energy: The sum of the squares of the whole block.
    """
    low, high = means
    kept_energy = low * low * counts[0] + high * high * counts[1]
    gain = min(max(energy / kept_energy, 1.0), MAX_GAIN)
    return _round_level(gain * low), _round_level(gain * high)


@kernel
def _round_level(size: float) -> int:
    """Return the bits of a magnitude that is rounded to float32, and then towards 0 to bfloat16."""
    return int(np.float32(min(size, LARGEST_LEVEL)).view(np.int32) >> 16)


@kernel
def get_level(bits: int) -> np.float32:
    """Return the value of a bfloat16."""
    return np.int32(bits << 16).view(np.float32)


@kernel
def add_squares(level: int, count: int, squares: Squares) -> bool:
    """Add ``count`` squares of a level to ``squares``. Return whether this many coordinates may have this level."""
    if not count or not MIN_PATTERN <= level << 16 < LARGEST_PATTERN:
        return not count and not level  # an unused level must be 0

    # A bfloat16 has 7 bits after its implicit 1. They become a mantissa of 15 bits, like those of ``int16``.
    mantissa = (level & 127 | 128) << 7
    squares[(level >> 7) + 1] += np.uint64(count * mantissa * mantissa)
    return True
