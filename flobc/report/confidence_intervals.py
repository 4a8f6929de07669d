"""Means over seeds or repetitions, with their confidence intervals."""

import math
import statistics
from collections.abc import Sequence
from dataclasses import dataclass
from decimal import Decimal

CONFIDENCE = 0.95
_NEGLIGIBLE_SHARE = 0.001
"""A mean below this share of its margin is shown as 0. Rounded accuracies leave such differences between equals."""

Range = tuple[float, float]
UNBOUNDED: Range = (-math.inf, math.inf)
NOT_NEGATIVE: Range = (0.0, math.inf)
PERCENT: Range = (0.0, 100.0)


@dataclass(frozen=True)
class Estimate:
    """A mean with the ends of its 95 % confidence interval. ``low`` and ``high`` are None for a single value."""

    mean: float
    low: float | None
    high: float | None

    def __str__(self) -> str:
        if self.low is None or self.high is None:
            return show_digits(self.mean)

        above = self.high - self.mean
        below = self.mean - self.low
        if math.isclose(above, below, rel_tol=1e-6, abs_tol=1e-12):
            mean = self.mean if abs(self.mean) >= _NEGLIGIBLE_SHARE * above else 0.0
            return f"{show_digits(mean)} ± {show_digits(above, 2)}"
        return f"{show_digits(self.mean)} ({show_digits(self.low)} to {show_digits(self.high)})"


def show_digits(value: float, digits: int = 3) -> str:
    """Return a number with this many significant digits and without an exponent, such as ``204,000``."""
    rounded = round(value, 9) + 0.0  # neither the error of a subtraction nor -0 is a result
    return f"{Decimal(f'{rounded:.{digits}g}'):,f}"


def get_interval(estimate: Estimate) -> Range | None:
    """Return the ends of the interval, or None if there is none."""
    return None if estimate.low is None or estimate.high is None else (estimate.low, estimate.high)


INTERVALS = (
    "Intervals are 95 % confidence intervals of the mean (Student's t): `5 ± 1`, or `97 (95 to 98)` if they are not "
    "symmetric. They contain only possible values: intervals of shares are computed on the logit scale, and intervals "
    "of other numbers end at 0."
)
"""Explains the notation of estimates, for the text of a report."""


def estimate_mean(values: Sequence[float], possible: Range = UNBOUNDED) -> Estimate:
    """Estimate the mean of independent values from the range ``possible``.

    The interval stays within this range. If the range has two ends, the interval is computed on the logit scale, so it
    is shorter towards the nearer end. If the range has one end, the interval is cut off there.

    The method is that of Korn and Graubard 1998, as in ``svyciprop(method="logit")`` of the R package survey.
    """
    mean = statistics.fmean(values)
    if len(values) < 2:
        return Estimate(mean, None, None)

    from scipy import special, stats  # noqa: PLC0415 - the images of ledger and explorer have no scipy

    quantile = float(stats.t.ppf((1 + CONFIDENCE) / 2, df=len(values) - 1))
    half_width = quantile * statistics.stdev(values) / math.sqrt(len(values))

    minimum, maximum = possible
    share = (mean - minimum) / (maximum - minimum)
    # The share is 0 or NaN for an unbounded range. Otherwise it reaches 0 or 1 only by rounding, as the values differ.
    if not half_width or not 0 < share < 1:
        return Estimate(mean, max(minimum, mean - half_width), min(maximum, mean + half_width))

    span = maximum - minimum
    logit = math.log(share / (1 - share))
    # The half width is converted with the derivative of the logit, which is 1 / (share * (1 - share)).
    logit_half_width = half_width / span / (share * (1 - share))
    low = minimum + span * float(special.expit(logit - logit_half_width))
    high = minimum + span * float(special.expit(logit + logit_half_width))
    return Estimate(mean, low, high)
