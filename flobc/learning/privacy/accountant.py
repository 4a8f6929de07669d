"""Compute how much private updates give away: epsilon and delta of differential privacy (PRIV-15).

Each private update contains normal noise. Its standard deviation is ``noise`` times the largest effect that a single
example can have. For k such updates, the exact relation of epsilon and delta is known. It depends only on
``loss = sqrt(k) / noise``, even if each update depends on the earlier ones.

The formula is theorem 8 of Balle and Wang 2018. Its composition is corollary 2 and theorem 4 of Dong, Roth and Su 2022.
"""

from collections.abc import Callable
from math import erfc, exp, inf, log, pi, sqrt

from flobc.protocol.parameter_fields import PPM as MICRO
from flobc.protocol.params import PICO, PrivacyParams

_HALVINGS = 200
"""Bisection stops at the precision of a float long before this."""
_TERMS = 60


def compute_delta(epsilon: float, loss: float) -> float:
    """Return the smallest delta for which updates with this privacy ``loss`` are (epsilon, delta)-private.

    For a standard normal N, and ``loss = sqrt(updates) / noise``::

        delta = P(N > epsilon / loss - loss / 2) - exp(epsilon) * P(N > epsilon / loss + loss / 2)
    """
    if loss <= 0:
        return 0.0

    lower_point = epsilon / loss - loss / 2
    upper_point = epsilon / loss + loss / 2
    # The second term is exp(epsilon) * P(N > upper_point). Written like this, it neither overflows nor loses digits.
    return max(
        0.0,
        erfc(lower_point / sqrt(2)) / 2
        - exp(-lower_point * lower_point / 2) / sqrt(2 * pi) * _compute_mills_ratio(upper_point),
    )


def _compute_mills_ratio(x: float) -> float:
    """Return P(N > x) divided by the density of N at ``x``, for a standard normal N and ``x`` >= 0."""
    if x < 5:
        return erfc(x / sqrt(2)) / 2 * sqrt(2 * pi) * exp(x * x / 2)

    ratio = x
    for term in range(_TERMS, 0, -1):  # Laplace's continued fraction
        ratio = x + term / ratio
    return 1 / ratio


def compute_epsilon(updates: int, noise: float, delta: float) -> float:
    """Return the smallest epsilon for which some updates together are (epsilon, delta)-private, rounded up.

    Args:
        updates: How many updates the trainer has published.
        noise: The standard deviation of each update's noise, relative to the largest effect of one example.
        delta: The probability with which the guarantee may fail, between 0 and 1.
    """
    if updates == 0:
        return 0.0

    loss = sqrt(updates) / noise
    if compute_delta(0.0, loss) <= delta:
        return 0.0

    upper_bound = loss * loss / 2 + loss * sqrt(2 * log(1 / delta))
    return _bisect(upper_bound, 0.0, lambda epsilon: compute_delta(epsilon, loss) <= delta)


def compute_noise(updates: int, epsilon: float, delta: float) -> float:
    """Return the least noise with which some updates together are (epsilon, delta)-private, rounded up.

    Args:
        updates: How many updates the trainer will publish.
        epsilon: The budget for all of them. It must be above 0.
        delta: The probability with which the guarantee may fail, between 0 and 1.

    Returns:
        The standard deviation of each update's noise, relative to the largest effect of one example.
    """
    # Bracket the largest privacy loss that is still allowed.
    low = 0.0
    high = 1.0
    while compute_delta(epsilon, high) <= delta:
        low = high
        high = 2 * high

    return sqrt(updates) / _bisect(low, high, lambda loss: compute_delta(epsilon, loss) <= delta)


def _bisect(inside: float, outside: float, is_private: Callable[[float], bool]) -> float:
    """Return the last private number on the way from ``inside``, which is private, to ``outside``, which is not."""
    for _ in range(_HALVINGS):
        middle = (inside + outside) / 2
        if middle in (inside, outside):
            break
        if is_private(middle):
            inside = middle
        else:
            outside = middle
    return inside


def count_updates(noise: float, epsilon: float, delta: float) -> int:
    """Return how many updates with this ``noise`` are still (epsilon, delta)-private together."""
    count = int((noise / compute_noise(1, epsilon, delta)) ** 2)
    # The noise is often chosen for a whole number of updates, and rounding must not make it one less.
    return count + 1 if compute_epsilon(count + 1, noise, delta) <= epsilon else count


def get_epsilon(params: PrivacyParams, updates: int) -> float | None:
    """Return the epsilon that a trainer has spent with this many updates, or None without differential privacy."""
    return compute_epsilon(updates, params.noise / MICRO, params.delta / PICO) if params.noise else None


def count_affordable(params: PrivacyParams, epsilon: float) -> int | None:
    """Return how many updates a trainer with this privacy budget may publish, or None if it has no budget (PRIV-17).

    The budgets 0 and infinity mean that there is none.
    """
    if not params.noise or not 0 < epsilon < inf:
        return None
    return count_updates(params.noise / MICRO, epsilon, params.delta / PICO)
