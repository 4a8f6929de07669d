"""Remember which patients stand behind each count, and find counts that differ by few patients (STUDY-17).

Theory of operation: a count is the sum of a vector with a 1 for each of its patients. A reader who adds and
subtracts counts learns the sum of any vector in their span. This is a disclosure if the vector has few patients.

A site keeps no list of patients for this. A hash of a patient's rows chooses one of ``BUCKETS``, and the *sketch* of a
set is its number of patients in each. Sketches add and subtract as the sets do, so few patients are in few buckets.

This is the query auditing of Chin and Özsoyoglu 1982, on one row of the sketch of Cormode and Muthukrishnan 2005.
"""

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
    content_hashes: defaultdict[int, int] = defaultdict(int)
    rows = zip(*(table.columns[name] for name in sorted(table.columns)), strict=True)
    for person, row in zip(persons.tolist(), rows, strict=True):
        content_hashes[person] += _hash("\0".join(row))

    buckets = np.empty(len(content_hashes), dtype=np.int64)
    copies: Counter[int] = Counter()
    for person, content_hash in content_hashes.items():
        # Number the persons with equal rows, or they would all share a bucket and look like one person.
        copies[content_hash] += 1
        buckets[person] = _hash(f"{content_hash} {copies[content_hash]}") % BUCKETS
    return buckets


def _hash(text: str) -> int:
    return int.from_bytes(blake2b(text.encode(errors="replace"), digest_size=8).digest())


def sketch_sets(buckets: Indices, sets: Indices, count: int) -> str:
    """Return the sketches of ``count`` sets, from each person's bucket and set, (P,) each."""
    return encode_sketches(np.bincount(sets * BUCKETS + buckets, minlength=count * BUCKETS))


def discloses_few(earlier: Sketches, new: Sketches, min_patients: int) -> bool:
    """Return whether the ``new`` counts let a reader derive a count of few patients, which ``earlier`` alone do not.

    A reader can derive every vector in the span of the sketches. So this searches for fewer than ``min_patients``
    buckets that hold more independent vectors of the span with the new sketches than without them.

    >>> first = np.arange(BUCKETS) < np.array([[100], [103], [105]])
    >>> discloses_few(first[:1], first[1:2], 5), discloses_few(first[:1], first[2:], 5)
    (True, False)
    """
    earlier_basis = _find_basis(earlier)
    joint_basis = _find_basis(np.concatenate([earlier, new]))
    leverage = (joint_basis**2).sum(1)
    gain = leverage - (earlier_basis**2).sum(1)

    # A bucket's leverage is the squared length of its unit vector's projection on the span. If the span has a vector
    # that is 0 outside a few buckets, their leverages add up to at least 1. So one of them has at least
    # 1 / (min_patients - 1). Search from each such bucket whose leverage the new counts have raised.
    start_buckets = np.flatnonzero((leverage * (min_patients - 1) > 1 - _ZERO) & (gain > _ZERO))
    for start in start_buckets[np.argsort(-gain[start_buckets])][:_MOST_STARTS]:
        buckets = _grow_support(joint_basis, start, min_patients - 1)
        if _count_within(joint_basis, buckets) > _count_within(earlier_basis, buckets):
            return True
    return False


def _find_basis(sketches: Sketches) -> npt.NDArray[np.float64]:
    """Return an orthonormal basis of the span, (BUCKETS, rank)."""
    vectors, lengths, _ = np.linalg.svd(sketches.T.astype(float), full_matrices=False)
    return np.asarray(vectors[:, lengths > _ZERO * lengths.max(initial=0)])


def _count_within(basis: npt.NDArray[np.float64], buckets: list[int]) -> int:
    """Return how many independent vectors of the span are 0 outside these buckets."""
    return int((np.linalg.svd(basis[buckets], compute_uv=False) > 1 - _ZERO).sum())


def _grow_support(basis: npt.NDArray[np.float64], start_bucket: int, max_buckets: int) -> list[int]:
    """Return up to ``max_buckets`` buckets, from ``start_bucket`` on, that come closest to holding a vector of a span.

    A bucket's residual is the part of its unit vector outside the span of ``basis``. Each step adds the bucket that
    shrinks the first bucket's residual most: orthogonal least squares (Chen, Billings and Luo 1989).
    """

    def find_residual(bucket: int) -> npt.NDArray[np.float64]:
        return np.asarray((np.arange(BUCKETS) == bucket) - basis @ basis[bucket])

    buckets = [start_bucket]
    while len(buckets) < max_buckets:
        residual = find_residual(start_bucket)
        if residual[start_bucket] <= _ZERO:
            break

        scores = residual**2 / np.maximum(1 - (basis**2).sum(1), _ZERO)
        scores[start_bucket] = 0
        if scores.max() <= _ZERO:
            break

        buckets.append(int(scores.argmax()))
        added_residual = find_residual(buckets[-1])
        basis = np.column_stack([basis, added_residual / np.linalg.norm(added_residual)])
    return buckets
