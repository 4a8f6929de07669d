"""Remember which patients stand behind each count, and find counts that differ by few patients (STUDY-17).

Theory of operation: a count is the sum of a vector with a 1 for each of its patients. A reader who adds and
subtracts counts learns the sum of any vector in their span. This is a disclosure if the vector has few patients.

A site keeps no list of patients for this. A hash of a patient's rows chooses one of ``BUCKETS``, and the *sketch* of a
set is its number of patients in each. Sketches add and subtract as the sets do, so few patients are in few buckets.

This is the query auditing of Chin and Özsoyoglu 1982, on one row of the sketch of Cormode and Muthukrishnan 2005.
"""

from __future__ import annotations

import base64
import zlib
from collections import Counter, defaultdict
from hashlib import blake2b
from typing import Annotated, Any

import numpy as np
import numpy.typing as npt
from pydantic import AfterValidator, Field

from flobc.learning.data.csv_tables import Table
from flobc.learning.task_api.task import Indices
from flobc.studies.results.figures import MOST_CLASSES, MOST_COLUMNS, Name, SiteFigures

BUCKETS = 1024
"""Five patients then share a bucket, and so look like four, once in a hundred times."""
_MOST_SETS = MOST_CLASSES + 2
"""A column has at most this many cells: its values, "other" and "missing"."""
_COUNT = np.dtype("<u4")
_ZERO = 1e-9
"""Far above the rounding errors of a projection, and far below the effect of one patient."""
_MOST_STARTS = 64
"""Bounds the search's time. A disclosure is found from any of its buckets, and these come early."""

Sketches = npt.NDArray[Any]
"""The number of patients of each set in each bucket: (sets, BUCKETS)."""


def encode_sketches(sketches: Sketches) -> str:
    """Return sketches as a short text."""
    return base64.b64encode(zlib.compress(sketches.astype(_COUNT).tobytes())).decode()


def decode_sketches(text: str) -> Sketches:
    """Return the sketches of :func:`encode_sketches`; none for an empty text.

    Raises:
        ValueError: If the text is damaged.
    """
    try:
        data = zlib.decompressobj().decompress(base64.b64decode(text), _MOST_SETS * BUCKETS * _COUNT.itemsize)
    except zlib.error as error:
        raise ValueError("the sketches are damaged") from error
    return np.frombuffer(data, _COUNT).reshape(-1, BUCKETS)


def _validate(text: str) -> str:
    decode_sketches(text)
    return text


_Encoded = Annotated[str, AfterValidator(_validate)]


class SketchedFigures(SiteFigures):
    """A table's exact statistics, with the sketches of their counts. Sketches never leave the site.

    ``flow_sketches`` are those of the ineligible patients, those without an outcome, and the included ones.
    If the column ``split_by`` divides these, each part has its own sketch, because its size counts that column.
    ``cell_sketches`` are those of the cells of the outcome and of each column, by its name. ``criteria`` are
    the columns that decide who is included.
    """

    criteria: tuple[Name, ...]
    split_by: Name
    flow_sketches: _Encoded
    cell_sketches: Annotated[dict[Name, _Encoded], Field(max_length=MOST_COLUMNS + 1)]


def assign_buckets(table: Table, persons: Indices) -> Indices:
    """Return each person's bucket. It depends on neither the order of rows and columns, nor on other persons.

    Args:
        table: All rows, with all columns.
        persons: The person of each row, (N,), numbered from 0 without gaps.
    """
    contents: defaultdict[int, int] = defaultdict(int)
    rows = zip(*(table.columns[name] for name in sorted(table.columns)), strict=True)
    for person, row in zip(persons.tolist(), rows, strict=True):
        contents[person] += _hash("\0".join(row))

    buckets = np.empty(len(contents), dtype=np.int64)
    copies: Counter[int] = Counter()
    for person, content in contents.items():
        copies[content] += 1  # or many persons with equal rows would look like one
        buckets[person] = _hash(f"{content} {copies[content]}") % BUCKETS
    return buckets


def _hash(text: str) -> int:
    return int.from_bytes(blake2b(text.encode(errors="replace"), digest_size=8).digest())


def sketch_sets(buckets: Indices, sets: Indices, count: int) -> str:
    """Return the sketches of ``count`` sets, from each person's bucket and set, (P,) each."""
    return encode_sketches(np.bincount(sets * BUCKETS + buckets, minlength=count * BUCKETS))


def discloses_few(earlier: Sketches, new: Sketches, min_patients: int) -> bool:
    """Return whether the ``new`` counts let a reader derive one of few patients that ``earlier`` alone do not.

    >>> first = np.arange(BUCKETS) < np.array([[100], [103], [105]])
    >>> discloses_few(first[:1], first[1:2], 5), discloses_few(first[:1], first[2:], 5)
    (True, False)
    """
    before = _find_basis(earlier)
    after = _find_basis(np.concatenate([earlier, new]))
    leverage = (after**2).sum(1)
    gain = leverage - (before**2).sum(1)

    # The leverages of a vector's buckets add up to at least 1.
    starts = np.flatnonzero((leverage * (min_patients - 1) > 1 - _ZERO) & (gain > _ZERO))
    for start in starts[np.argsort(-gain[starts])][:_MOST_STARTS]:
        buckets = _grow_support(after, start, min_patients - 1)
        if _count_within(after, buckets) > _count_within(before, buckets):
            return True
    return False


def _find_basis(sketches: Sketches) -> npt.NDArray[np.float64]:
    """Return an orthonormal basis of the span, (BUCKETS, rank)."""
    vectors, lengths, _ = np.linalg.svd(sketches.T.astype(float), full_matrices=False)
    return np.asarray(vectors[:, lengths > _ZERO * lengths.max(initial=0)])


def _count_within(basis: npt.NDArray[np.float64], buckets: list[int]) -> int:
    """Return how many independent vectors of the span are 0 outside these buckets."""
    return int((np.linalg.svd(basis[buckets], compute_uv=False) > 1 - _ZERO).sum())


def _grow_support(basis: npt.NDArray[np.float64], start: int, most: int) -> list[int]:
    """Return ``start`` and the buckets, ``most`` in all, with which it comes closest to a vector of the span.

    This is orthogonal least squares (Chen, Billings and Luo 1989), on what the span leaves of each bucket.
    """

    def find_residual(bucket: int) -> npt.NDArray[np.float64]:
        return np.asarray((np.arange(BUCKETS) == bucket) - basis @ basis[bucket])

    buckets = [start]
    while len(buckets) < most:
        residual = find_residual(start)
        if residual[start] <= _ZERO:
            break

        scores = residual**2 / np.maximum(1 - (basis**2).sum(1), _ZERO)
        scores[start] = 0
        if scores.max() <= _ZERO:
            break

        buckets.append(int(scores.argmax()))
        added = find_residual(buckets[-1])
        basis = np.column_stack([basis, added / np.linalg.norm(added)])
    return buckets
