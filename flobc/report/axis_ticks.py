"""Choose the numbers at which an axis has its ticks."""

import math

_TOLERANCE = 1e-9
"""Keeps the rounding error of a division from adding a tick."""


def list_ticks(low: float, high: float, steps: int = 4) -> list[float]:
    """Return evenly spaced round numbers that cover a range.

    Args:
        low: The first tick is at or below this number.
        high: The last tick is at or above this number.
        steps: At most this many steps between ticks fit between ``low`` and ``high``.

    Examples:
        >>> list_ticks(0.12, 0.88)
        [0.0, 0.2, 0.4, 0.6, 0.8, 1.0]
    """
    min_step = (high - low) / steps
    magnitude = 10.0 ** math.floor(math.log10(min_step))
    round_steps = [magnitude * factor for factor in (1, 2, 2.5, 5, 10)]
    step = next(step for step in round_steps if step >= min_step * (1 - _TOLERANCE))

    first = math.floor(low / step + _TOLERANCE)
    last = math.ceil(high / step - _TOLERANCE)
    return [float(f"{number * step:.12g}") for number in range(first, last + 1)]  # 0.6, not 0.6000000000000001
