"""How much of a user's data is held out of the training, for the validators and for the test."""

import math
import re
from dataclasses import dataclass
from fractions import Fraction

from flobc.errors import UsageError

DEFAULT_SHARE = Fraction(1, 5)
_SHARE = re.compile(r"(\d{0,3}\.?\d{1,8}) ?(%?)", re.ASCII)


@dataclass(frozen=True)
class HeldOutShares:
    """The shares of the persons, or of the rows in time. They are exact, so that 29 % of 100 are 29.

    Raises:
        UsageError: They leave nothing for the training.
    """

    validation: Fraction = DEFAULT_SHARE
    test: Fraction = DEFAULT_SHARE

    def __post_init__(self) -> None:
        if self.training <= 0:
            raise UsageError(
                f"{show_percent(self.validation)} for validation and {show_percent(self.test)} for the test leave "
                "nothing to train on; lower one of them."
            )

    @property
    def training(self) -> Fraction:
        """The rest."""
        return 1 - self.validation - self.test

    @property
    def fewest(self) -> int:
        """The smallest total of which both parts get one."""
        return math.ceil(1 / min(self.validation, self.test))

    def count(self, part: str, total: int) -> int:
        """Return how many of ``total`` the part ``validation`` or ``test`` gets."""
        return int(total * (self.validation if part == "validation" else self.test))


DEFAULT_SHARES = HeldOutShares()


def parse_shares(validation: str, test: str) -> HeldOutShares:
    """Parse a task's ``validation_share`` and ``test_share``. An empty one means the default.

    Raises:
        UsageError: A value is no share above 0, or both leave nothing for the training.

    Examples:
        >>> show_percent(parse_shares("12.5%", "0.3").training)
        '57.5 %'
    """
    return HeldOutShares(_parse_share("validation", validation), _parse_share("test", test))


def parse_split(text: str) -> dict[str, str]:
    """Return the options of a task for the value of ``--split-by``: a time column, the parts' sizes, or both.

    Each share gets one spelling, so that ``30%`` resumes a run that ``0.3`` has started.

    Raises:
        UsageError: A part is named twice, or ``parse_shares`` fails.

    Examples:
        >>> parse_split("date,test=30%")
        {'split_by': 'date', 'validation_share': '', 'test_share': '0.3'}
    """
    column_parts = []  # a column's name may have commas
    texts: dict[str, str] = {}
    for item in text.split(","):
        part, equals, share = map(str.strip, item.partition("="))
        if part in ("train", "training", "valid", "val") and equals:
            raise UsageError(
                f"--split-by takes the sizes validation= and test=, and the rest trains; leave out {part}=."
            )
        if not equals or part not in ("validation", "test"):
            column_parts.append(item)
        elif part in texts or not share:
            raise UsageError(f"--split-by takes one share for {part}, such as {part}=30%, not {text!r}.")
        else:
            texts[part] = share

    shares = parse_shares(texts.get("validation", ""), texts.get("test", ""))
    options = {"split_by": ",".join(column_parts)}
    for name, value in (("validation_share", shares.validation), ("test_share", shares.test)):
        options[name] = "" if value == DEFAULT_SHARE else f"{float(value):.8f}".rstrip("0")
    return options


def _parse_share(part: str, text: str) -> Fraction:
    if not text:
        return DEFAULT_SHARE

    match = _SHARE.fullmatch(text.strip())
    share = Fraction(match[1]) / (100 if match[2] else 1) if match else Fraction(0)
    if not 0 < share < 1:
        raise UsageError(f"The {part} share must be between 0 and 1, such as 0.3 or 30%, not {text!r}.")
    return share


def show_percent(share: Fraction) -> str:
    """Return a share for people."""
    return f"{float(100 * share):g} %"
