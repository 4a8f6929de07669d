"""Choose the numbers at which an axis has its ticks."""

from __future__ import annotations

import math


def list_ticks(low: float, high: float, steps: int = 4) -> list[float]:
    """Return round numbers from below ``low`` to above ``high``. At most ``steps`` of their steps fit in between.

    >>> list_ticks(0.12, 0.88)
    [0.0, 0.2, 0.4, 0.6, 0.8, 1.0]
    """
    rough = (high - low) / steps
    size = 10.0 ** math.floor(math.log10(rough))
    step = next(size * factor for factor in (1, 2, 2.5, 5, 10) if size * factor >= rough * (1 - 1e-9))
    first = math.floor(low / step + 1e-9)
    last = math.ceil(high / step - 1e-9)
    return [float(f"{number * step:.12g}") for number in range(first, last + 1)]
