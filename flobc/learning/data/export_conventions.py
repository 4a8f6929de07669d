"""How REDCap, SPSS, Stata, SAS, OMOP and laboratory systems write missing values, limits and events (RESULTS-17).

A spelling with one meaning, such as ``UNK`` or ``<10``, is read at every site, whether or not the schema lists it. A
spelling with several meanings, such as 999 or ``n.d.``, is only suspected here. The schema must then say what it means.
"""

import re
from collections.abc import Sequence
from string import ascii_lowercase

import numpy as np
import numpy.typing as npt

MISSING = frozenset({"", "na", "n/a", "nan", "null", "?"})
UNKNOWN = MISSING.union(
    ("unk", "asku", "nask", "navu"),  # HL7's null flavours, which REDCap offers
    ("unknown", "missing", "don't know", "no information", "no matching concept"),
    ("not known", "not asked", "not available", "not recorded", "not reported", "not measured"),
    ("#n/a", "#null!", "<na>", "n.a.", "\\n"),  # Excel, SPSS, R and SQL
    (f".{letter}" for letter in ("", "_", *ascii_lowercase)),  # Stata and SAS
)
"""These are missing in every column, unless the schema lists them as a value or class."""
NO_NUMBER = UNKNOWN.union(
    ("none", "nil", "-", "--", "nat", "refused", "declined", "not done", "not applicable"),
    ("ni", "nav", "msk", "inv", "np"),  # null flavours that are also ordinary abbreviations
    ("qns", "tnp", "hemolyzed", "haemolysed", "clotted", "pending", "canceled", "cancelled"),  # laboratories
)
"""These are missing among numbers and dates. Among texts, a word such as "none" is a value like any other."""

LIMIT = re.compile(r"(<=?|>=?|≤|≥)\s*(.+)")
UNDETECTED = re.compile(r"<.*|b[dlq][lq]|b?l?lo[dq]|neg|negative|(below|not detect|undetect).*", re.IGNORECASE)
CODE_NAME = re.compile(r"(.* )?(concept id|(?<!of )code|zip|zipcode|postcode|icd ?\d*)|.+ cd")
"""The words of a column's name that say that its numbers are no quantities."""
PLACEHOLDER_DAYS = ("1582-10-14", "1800-01-01", "1899-12-30", "1900-01-01", "2099-12-31", "9999-09-09", "9999-12-31")
"""Day zero of SPSS, Excel and SQL Server, and the usual dates for "unknown" and "not yet"."""

_MISSING_CODE = re.compile(r"-\d|[789]|-?(9+[5-9]|88+|77+|666+|555+|99+\.9+)")
_STEP = 2
"""A scale may have steps of this size, as from -1 to 1."""
_NEIGHBOURS = 10
"""Ten whole numbers include a round one, which people prefer when they estimate."""
_WINDOW = 5000
_BY_CHANCE = 3
"""This many patients may share the highest age."""
_SPIKE = 5
"""A code is this many times as frequent as each of its neighbours, which chance hardly ever causes."""
_REMOTE = 5
"""Times the range of all lower values. A skewed laboratory value can lie as far out, but then it does not repeat."""
_REPEATS = 5
"""A schema publishes its codes, so a rarer number could be one patient's."""

_EVENT = re.compile(
    r"1|y|yes|t|true|checked|pos|positive|present|case|event|died|dead|death|deceased|expired|fatal|malignant|abnormal"
    r"|sick|ill|diseased?|failed|failure|relapsed?|recur(red|rence)|progress(ed|ion)|readmi(tted|ssion)"
)
_NO_EVENT = re.compile(
    r"0|n|no|none|false|unchecked|neg|negative|absent|control|censored|alive|living|lived|surviv(ed|or|al)|recovered"
    r"|discharged|benign|normal|healthy|stable|remission|(no|not|non|never|without) .+|.+ free"
)
_NOT_SURVIVED = re.compile(r"(non|not|did not) ?(surviv.*|alive|recovered)")
REVERSED_NAME = re.compile(r"cens|cnsr|alive|survived", re.IGNORECASE)
"""In a column with such a name, 1 may mean that there was no event, as in CDISC's ``CNSR``."""


def split_words(name: str) -> str:
    """Return the words of a name in lower case, with one space between them."""
    return " ".join(re.findall(r"[a-z0-9]+", re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name).lower()))


def is_usual_missing_code(text: str) -> bool:
    """Return whether exports commonly write a missing value in this way.

    Examples:
        >>> [is_usual_missing_code(text) for text in ("999", "Refused", "1900-01-01", "63", "no")]
        [True, True, True, False, False]
    """
    return bool(_MISSING_CODE.fullmatch(text)) or text.lower() in NO_NUMBER or text in PLACEHOLDER_DAYS


def suspect_missing_codes(numbers: npt.NDArray[np.float64]) -> list[float]:
    """Return the missing codes that stand out: far from all other numbers, or far more frequent than near ones.

    Args:
        numbers: A column's numbers, of shape (N,), with NaN for missing cells.

    Examples:
        >>> suspect_missing_codes(np.array([54, 61, 77, 88, 93, 99, 999, -9.0]))
        [-9.0, 999.0]
    """
    return suspect_among_distinct(*np.unique(numbers[~np.isnan(numbers)], return_counts=True))


def suspect_among_distinct(values: npt.NDArray[np.float64], counts: npt.NDArray[np.intp]) -> list[float]:
    """Like :func:`suspect_missing_codes`, for the distinct numbers in ascending order and their counts."""
    # A code is whole, or ends like 99.9.
    sizes = np.abs(values)
    is_candidate = (sizes == np.floor(sizes)) | ((sizes > 99) & (np.ceil(sizes) - sizes < 0.11))
    is_candidate[is_candidate] = [
        bool(_MISSING_CODE.fullmatch(f"{value:.15g}")) for value in values[is_candidate].tolist()
    ]
    is_candidate |= values >= _find_remote_codes(values[~is_candidate], counts[~is_candidate])
    ordinary_values, ordinary_counts = values[~is_candidate], counts[~is_candidate]
    if len(ordinary_values) < 2:
        return []

    suspected_codes = []
    for code, count in zip(values[is_candidate].tolist(), counts[is_candidate].tolist(), strict=True):
        # In a long column, only the values around the code are sorted by their distance.
        start = max(0, int(np.searchsorted(ordinary_values, code)) - _WINDOW)
        distances = np.abs(ordinary_values[start : start + 2 * _WINDOW] - code)
        nearest_counts = ordinary_counts[start + np.argsort(distances)[:_NEIGHBOURS]]
        # A saturation of 98 % and an Apgar score of 9 are frequent, but so are the values beside them.
        adjacent_count = counts[(values == code - 1) | (values == code + 1)].sum() if abs(code) < 100 else 0
        is_spike = len(nearest_counts) == _NEIGHBOURS and count > _SPIKE * max(nearest_counts.max(), adjacent_count)

        gap = _measure_gap(code, values, ordinary_values)
        # A code that a gap separates from the ordinary values needs one more sign of these three.
        is_far = gap >= ordinary_values[-1] - ordinary_values[0]
        is_only_negative = code < 0 <= ordinary_values[0]
        is_frequent = count > max(nearest_counts.max(), 0 if abs(code) > 100 else _BY_CHANCE)
        if is_spike or (gap > _STEP and (is_far or is_only_negative or is_frequent)):
            suspected_codes.append(code)
    return suspected_codes


def _find_remote_codes(values: npt.NDArray[np.float64], counts: npt.NDArray[np.intp]) -> float:
    """Return the lowest of a form's own codes, such as 991 and 993 among the sorted ages, or else infinity."""
    for place in range(len(values) - 1, _NEIGHBOURS - 1, -1):
        if values[place] % 1 or counts[place] < _REPEATS or 2 * counts[place:].sum() > counts.sum():
            break
        if values[place] - values[place - 1] > _REMOTE * (values[place - 1] - values[0]):
            return float(values[place])
    return np.inf


def _measure_gap(code: float, values: npt.NDArray[np.float64], others: npt.NDArray[np.float64]) -> float:
    """Return the widest gap between one of the sorted ``values`` and the range of the ``others``."""
    edge = np.clip(code, others[0], others[-1])
    between = values[np.searchsorted(values, min(code, edge)) : np.searchsorted(values, max(code, edge), "right")]
    return float(np.diff(between).max(initial=0))


def guess_event(classes: Sequence[str]) -> str:
    """Return which of two classes is the event, or an empty text if their names do not say.

    Examples:
        >>> guess_event(["died", "survived"]), guess_event(["Checked", "Unchecked"]), guess_event(["1", "2"])
        ('died', 'Checked', '')
    """
    if len(classes) != 2:
        return ""
    if not any(character.isalpha() for character in "".join(classes)):
        return "1" if set(classes) == {"0", "1"} else ""  # with 1 and 2, R means 2 and many questionnaires mean 1

    first, second = map(_rate_as_event, classes)
    if first == second:
        return ""
    return classes[0] if first > second else classes[1]


def _rate_as_event(name: str) -> int:
    """Return 1 if a class's name suggests the event, -1 if it suggests its absence, and else 0."""
    words = re.sub(r"^\d+ ", "", split_words(name))  # as in "1, Yes" and "0:LIVING"
    if _NOT_SURVIVED.fullmatch(words):
        return 1
    if _NO_EVENT.fullmatch(words):
        return -1

    first = words.partition(" ")[0]
    return bool(_EVENT.fullmatch(first)) - bool(_NO_EVENT.fullmatch(first))
