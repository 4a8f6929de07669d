"""Choose the probability from which a model of two classes predicts the event, and measure what that finds."""

import math
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError

Risks = npt.NDArray[np.float64]
Flags = npt.NDArray[np.bool_]

_ROUNDING = 1e-5
"""Other programs and machines give probabilities that differ by less than this share."""


@dataclass(frozen=True)
class Threshold:
    """The owner's choice of when a model predicts the event. The chain does not certify it.

    Attributes:
        event: The class that the model must find.
        probability: The model predicts the event if it gives it at least this probability.
        sensitivity: The share of the validation data's events that it was chosen to find, at least.
    """

    event: str
    probability: float
    sensitivity: float

    def describe(self) -> str:
        """Return the rule and its purpose as a phrase."""
        return f"{self.event!r} from a probability of {self.probability} on, for a sensitivity of {self.sensitivity:g}"

    def describe_results(self, risks: Risks, is_event: Flags) -> str:
        """Return the sensitivity and the specificity for examples with these probabilities of the event."""
        is_right = (risks >= self.probability) == is_event
        parts = {"sensitivity": is_right[is_event], "specificity": is_right[~is_event]}
        return ", ".join(
            f"{name} {part.mean():.4f} ({part.sum()} of {len(part)})" for name, part in parts.items() if len(part)
        )


def choose_threshold(event: str, risks: Risks, is_event: Flags, sensitivity: float) -> Threshold:
    """Return the threshold that finds this share of at least one event, with the fewest false alarms.

    It lies between the last event that must be found and the next example. So it is no person's risk, and no rounding
    of a probability changes what it finds.

    Examples:
        >>> risks = np.array([0.9, 0.31, 0.2, 0.1, 0.05])
        >>> choose_threshold("ill", risks, np.array([True, True, False, True, False]), 0.6).probability
        0.26
    """
    num_found = max(1, math.ceil(round(sensitivity * is_event.sum(), 9)))  # 0.56 * 100 is a little above 56
    upper = float(np.sort(risks[is_event])[-num_found])
    lower = float(risks[risks < upper * (1 - 4 * _ROUNDING)].max(initial=0))

    middle = (lower + upper) / 2
    rounded = (float(f"{middle:.{digits}g}") for digits in range(2, 18))
    return Threshold(event, next(each for each in rounded if abs(each - middle) <= (upper - lower) / 4), sensitivity)


def read_threshold(data: Any, classes: list[str]) -> Threshold:
    """Return the threshold in a manifest's JSON data, for a model with these classes.

    Raises:
        DataError: It is damaged. The text is part of a sentence.
    """
    try:
        threshold = Threshold(**data)
        is_valid = 0 <= threshold.probability <= 1 and 0 < threshold.sensitivity <= 1 and threshold.event in classes
    except TypeError:
        is_valid = False
    if not is_valid or len(classes) != 2:
        raise DataError("the threshold needs one of two classes as event, a probability and a sensitivity")
    return threshold
