"""Divide examples into training, validation and test, so that the test has no person on whom a model has trained.

Theory of operation: persons are divided, not rows. Rows with one id are one person, and so are copies of a row. The
first division is random and stratified. A run records it, and when the table grows, only the new persons are divided.
"""

import hashlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol, TypeIs

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError, UsageError
from flobc.learning.data.held_out_shares import DEFAULT_SHARE, DEFAULT_SHARES, HeldOutShares, show_percent
from flobc.learning.data.partitioning import find_classes, split_stratified
from flobc.learning.data.repeated_ids import find_representatives
from flobc.learning.task_api.capabilities import has_members
from flobc.learning.task_api.task import Examples, Indices

Names = npt.NDArray[np.str_]
KnownParts = Mapping[str, int]
"""The part of each row and person that an earlier division has seen, by its key."""

TRAIN, VALIDATION, TEST, UNDECIDED = range(4)
"""Of two parts that rows of one person have, the lower one counts. So nothing moves from the training into the test."""
_COPIED_SHARE = 0.5
"""A file is a copy if more than this share of its examples are in one other file."""


@dataclass(frozen=True)
class Division:
    """How a no-code task divides its data.

    Attributes:
        divides_rows: Whether it divides single rows, even if they have one id or are copies. A chain of FLoBC 3.0 did
            so, and keeps its division.
        known_parts: The parts that persons have had in the model's training so far.
        parts: The parts of the persons in the data that is loaded.
        persons: For training, validation and test, the person of each example, if the data is a table or chats.
    """

    divides_rows: bool = False
    known_parts: KnownParts = field(default_factory=dict)
    parts: KnownParts = field(default_factory=dict)
    persons: tuple[Indices, ...] = ()

    def count_persons(self) -> int:
        """Return the number of persons in the data that is loaded. Copies of an image or an array are one."""
        return len(np.unique(np.concatenate(self.persons))) if self.persons else len(self.parts)


class DividingTask(Protocol):
    """A task whose data FLoBC divides."""

    def keep_division(self, division: Division) -> None:
        """Continue an earlier division. Call this before the data is loaded."""

    def get_division(self) -> Division:
        """Return the division, with the parts of the data if that is loaded."""

    def expect_encoding(self, digest: bytes) -> None:
        """Derive the encoding and the division of FLoBC 3.0, if only that gives a chain's tensor ``encoding``."""


def has_division(task: object) -> TypeIs[DividingTask]:
    """Return whether ``task`` knows the persons of its data, as a no-code task does."""
    return has_members(task, DividingTask)


def divide(
    labels: npt.NDArray[Any],
    groups: Names | None = None,
    given: Names | None = None,
    shares: HeldOutShares = DEFAULT_SHARES,
) -> list[Indices]:
    """Return the rows for training, validation and test. Each class of each group is represented evenly.

    Args:
        labels: The label of each row, of shape (N,) or (N, ...).
        groups: The site of each row, if there are sites.
        given: The part to which each row belongs already: ``train``, ``validation`` or ``test``. Parts without a row
            are taken from ``train``.
        shares: The sizes of the parts that are not given.

    Raises:
        DataError: There are too few rows.
    """
    # A stratum is one class at one site.
    classes = find_classes(labels)
    strata = np.zeros(len(labels), dtype=np.int64) if classes is None else classes
    if groups is not None:
        _, group_numbers = np.unique(groups, return_inverse=True)
        strata = strata + (strata.max() + 1) * group_numbers

    prescribed_rows = {}
    free_rows = np.arange(len(labels))
    for part in ("validation", "test"):
        if given is not None and part in given:
            prescribed_rows[part] = np.flatnonzero(given == part)
            free_rows = np.setdiff1d(free_rows, prescribed_rows[part])

    if DEFAULT_SHARES.fewest <= len(free_rows) < shares.fewest:
        smallest = show_percent(min(shares.validation, shares.test))
        raise DataError(f"{smallest} of {len(free_rows)} examples is less than one; raise that share in --split-by.")
    if len(free_rows) < shares.fewest:
        raise DataError(
            f"{len(free_rows)} examples are too few to train, validate and test; give hundreds, at least "
            f"{shares.fewest}."
        )

    # ``split_stratified`` divides examples. With row numbers as their features, its parts tell which rows they got.
    sizes = [0 if part in prescribed_rows else shares.count(part, len(free_rows)) for part in ("validation", "test")]
    parts = split_stratified(Examples(free_rows, strata[free_rows]), (len(free_rows) - sum(sizes), *sizes))
    train, validation, test = (np.sort(np.asarray(part.features)) for part in parts)
    return [train, prescribed_rows.get("validation", validation), prescribed_rows.get("test", test)]


def require_effect(shares: HeldOutShares, given: Names | None) -> None:
    """Check that the user has chosen no size for a part that the files prescribe.

    Raises:
        UsageError: One is chosen.
    """
    for part, share in (("validation", shares.validation), ("test", shares.test)):
        if share != DEFAULT_SHARE and given is not None and part in given:
            raise UsageError(f"The files already say which examples are for {part}; leave out the {part} share.")


def divide_persons(
    persons: Indices,
    labels: npt.NDArray[Any],
    groups: Names | None = None,
    given: Names | None = None,
    known: Indices | None = None,
    shares: HeldOutShares = DEFAULT_SHARES,
) -> list[Indices]:
    """Like :func:`divide`, but keep each person's rows together.

    Args:
        persons: The person of each row, numbered from 0 without gaps, of shape (N,).
        labels: The label of each row.
        groups: The site of each row, if there are sites.
        given: The part that the files prescribe for each row, if they do.
        known: The part that each row must keep, or ``UNDECIDED``.
        shares: The sizes of the parts of the undecided persons.

    Raises:
        DataError: There are too few persons, or a given part has only copies of another one's examples.
    """
    require_effect(shares, given)
    representatives = find_representatives(persons, labels)
    parts = np.full(len(representatives), UNDECIDED) if known is None else _find_lowest(persons, known)

    given_by_person = None
    if given is not None:
        given_numbers = _find_lowest(persons, np.select([given == "test", given == "validation"], [TEST, VALIDATION]))
        given_by_person = np.array(["train", "validation", "test"])[given_numbers]
        for name in ("validation", "test"):
            if name in given and name not in given_by_person:
                raise DataError(f"Every {name} example is a copy of one in another part; give other {name} examples.")

    new = np.flatnonzero(parts == UNDECIDED)
    try:
        rows = representatives[new]
        drawn = divide(labels[rows], select(groups, rows), select(given_by_person, new), shares) if len(new) else []
    except DataError:
        if len(new) == len(parts):
            raise
        drawn = [np.arange(len(new))]  # too few are new to hold any back
    for part, places in enumerate(drawn):
        parts[new[places]] = part
    return list_parts(parts[persons])


def divide_examples(
    contents: Iterable[str | bytes],
    persons: Indices,
    labels: npt.NDArray[Any],
    groups: Names | None,
    given: Names | None,
    known: KnownParts,
    shares: HeldOutShares = DEFAULT_SHARES,
) -> tuple[list[Indices], KnownParts]:
    """Like :func:`divide_persons`, but keep the ``known`` parts. Also return the parts by the keys of ``contents``."""
    keys = compute_keys(contents)
    kept_parts, may_be_edited = look_up(known, keys)
    drawn_rows = divide_persons(persons, labels, groups, given, kept_parts, shares)
    rows = keep_apart(persons, drawn_rows, kept_parts, may_be_edited)
    return rows, merge_parts({}, keys, number_parts(rows).tolist())


def look_up(known: KnownParts, *keys: Sequence[str]) -> tuple[Indices, npt.NDArray[np.bool_]]:
    """Return the part that each row must keep, and whether it may be a corrected row on which a model has trained.

    Each further argument has a key for each row, such as that of its cells or of its id.
    """
    parts = np.array([[known.get(key, UNDECIDED) for key in row_keys] for row_keys in keys]).min(axis=0)
    is_new = parts == UNDECIDED

    # A corrected row looks like a new one, so new rows are tested only while nothing that was trained on is gone.
    present_keys = set().union(*keys)
    has_lost_rows = any(part == TRAIN and key not in present_keys for key, part in known.items())
    return parts, is_new & (has_lost_rows and not is_new.all())


def keep_apart(
    persons: Indices, rows: Sequence[Indices], kept_parts: Indices, may_be_edited: npt.NDArray[np.bool_]
) -> list[Indices]:
    """Return the ``rows`` of three parts, after moving those that :func:`look_up` keeps out of the test."""
    parts = number_parts(rows)
    parts[may_be_edited & (parts == TEST)] = TRAIN
    return list_parts(_find_lowest(persons, np.minimum(parts, kept_parts))[persons])


def _find_lowest(persons: Indices, parts: Indices) -> Indices:
    lowest = np.full(persons.max() + 1, UNDECIDED)
    np.minimum.at(lowest, persons, parts)
    return lowest


def number_parts(rows: Sequence[Indices]) -> Indices:
    """Return the part of each row, from the rows of each part."""
    parts = np.empty(sum(map(len, rows)), np.int64)
    for part, part_rows in enumerate(rows):
        parts[part_rows] = part
    return parts


def list_parts(parts: Indices) -> list[Indices]:
    """Return the rows of each part, from the part of each row."""
    return [np.flatnonzero(parts == part) for part in (TRAIN, VALIDATION, TEST)]


def select(names: Names | None, rows: Indices) -> Names | None:
    """Return the names of some rows, or None if there are no names."""
    return None if names is None else names[rows]


def join_persons(persons: Indices, copies: Indices) -> Indices:
    """Return the person of each row, after joining the persons that have copies of one row.

    Examples:
        >>> join_persons(np.array([0, 0, 1, 2]), np.array([0, 1, 1, 2])).tolist()
        [0, 0, 0, 1]
    """
    while True:
        joined = persons
        for links in (copies, persons):
            lowest = np.full(len(links), len(links))
            np.minimum.at(lowest, links, joined)
            joined = lowest[links]
        if np.array_equal(joined, persons):
            return np.unique(persons, return_inverse=True)[1]
        persons = joined


def require_no_copied_file(files: Iterable[str], copies: Indices) -> None:
    """Check that no site's file repeats another one. ``copies`` has equal numbers for the copies of an example.

    Raises:
        DataError: One does. Its examples would count twice, in the model's weights and in every interval.
    """
    sizes: Counter[str] = Counter()
    shared: Counter[tuple[str, str]] = Counter()
    first_files: dict[int, str] = {}
    for file, example in dict.fromkeys(zip(files, copies.tolist(), strict=True)):
        sizes[file] += 1
        if (first_file := first_files.setdefault(example, file)) != file:
            shared[first_file, file] += 1

    for (first_file, file), count in shared.items():
        if count > _COPIED_SHARE * min(sizes[first_file], sizes[file]):
            raise DataError(
                f"{first_file} and {file} have {count} examples in common, so one is a copy and no further site; "
                "remove it."
            )


def compute_keys(contents: Iterable[str | bytes]) -> list[str]:
    """Return a key for the contents of each example. Equal ones are numbered, because they may be different persons."""
    seen: Counter[str] = Counter()
    keys = []
    for key in map(compute_key, contents):
        keys.append(f"{key}+{seen[key]}" if seen[key] else key)
        seen[key] += 1
    return keys


def compute_key(content: str | bytes) -> str:
    """Return a short digest of an example or an id."""
    data = content.encode(errors="replace") if isinstance(content, str) else content
    return hashlib.blake2b(data, digest_size=8).hexdigest()


def merge_parts(known: KnownParts, keys: Iterable[str], parts: Iterable[int]) -> dict[str, int]:
    """Return the known parts with further ones. Rows that are gone stay known, because they may return."""
    merged = dict(known)
    for key, part in zip(keys, parts, strict=True):
        merged[key] = min(part, merged.get(key, UNDECIDED))
    return merged
