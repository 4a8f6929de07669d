"""How an attack declares the values that a search for the worst case tries (`flobc docs attack-search`)."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from flobc.errors import UsageError


@dataclass(frozen=True)
class SearchRange:
    """The numbers that ``search_attacks`` tries for one option of an attack. If both ends are ``int``, so are they.

    Args:
        low: The smallest number.
        high: The largest number.
        log: Whether each order of magnitude is equally likely. ``low`` must then be above 0.

    Raises:
        UsageError: If the range is empty, or is logarithmic and reaches 0.

    Examples:
        >>> from flobc import Attack, SearchRange
        >>> class Shrink(Attack):
        ...     search_space = {"factor": SearchRange(0.01, 1.0, log=True), "sign": (1, -1)}
        ...
        ...     def __init__(self, factor=0.5, sign=1):
        ...         self.factor = sign * factor
        ...
        ...     def poison_update(self, context):
        ...         return self.factor * context.delta
    """

    low: float
    high: float
    log: bool = False

    def __post_init__(self) -> None:
        if not self.low <= self.high or (self.log and self.low <= 0):
            raise UsageError(f"{self} has no numbers to try; low must be at most high, and above 0 with log=True.")


Choice = bool | int | float | str
SearchSpace = Mapping[str, SearchRange | Sequence[Choice]]
"""The values to try, by the name of an option."""
