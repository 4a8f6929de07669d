"""The queries of the pages: totals, lists, curves and search. A page has at most ``PAGE`` rows."""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from flobc.explorer.sqlite_index import Index, Row
from flobc.old_formats.changes import FormerReason

PAGE = 50
MAX_POINTS = 400
"""Largest number of points in a curve. A screen could not show more points."""
MIN_PREFIX = 4
UNUSED = ("superseded", "left out", *(reason.name.lower() for reason in FormerReason))
"""Outcomes of updates that were neither accepted nor rejected."""
MAX_FOUND = 20
RECENT_UPDATES = 10
"""A standing follows from this many updates: one bad round does not change it, and a good past does not hide it."""

_TOTALS_BETWEEN_SQL = (
    "SELECT TOTAL(accepted), TOTAL(rejected), TOTAL(unused), TOTAL(evidence), TOTAL(size_bytes), COUNT(defect)"
    " FROM blocks WHERE height > ? AND height <= ?"
)


@dataclass(frozen=True)
class Page:
    """One page of a list, newest first.

    ``older`` and ``newer`` are the positions at which the neighbouring pages start, or None.
    """

    rows: Sequence[Row]
    older: int | None
    newer: int | None


class Totals(NamedTuple):
    """Counts over the whole chain."""

    accepted: int = 0
    rejected: int = 0
    unused: int = 0
    evidence: int = 0
    size_bytes: int = 0
    broken: int = 0


class _CachedTotals(NamedTuple):
    """The ``totals`` up to ``height``. They hold only for this ``generation`` of the index."""

    generation: int
    height: int = 0
    totals: Totals = Totals()


@dataclass(frozen=True)
class SearchResult:
    """A search result: its ``kind``, its name, and the path of its page."""

    kind: str
    name: str
    path: str


class Queries:
    """Queries to one index; their cost does not grow with the chain."""

    def __init__(self, index: Index) -> None:
        self._index = index
        self._cached_totals = _CachedTotals(index.generation)

    def read_totals(self) -> Totals:
        """Return the totals. They are cached, so that only blocks since the last call are read."""
        cached = self._cached_totals
        if cached.generation != self._index.generation:
            cached = _CachedTotals(self._index.generation)

        height = self._index.height
        (added,) = self._index.select(_TOTALS_BETWEEN_SQL, cached.height, height)
        totals = Totals._make(old + int(new) for old, new in zip(cached.totals, added, strict=True))

        self._cached_totals = _CachedTotals(cached.generation, height, totals)
        return totals

    def read_block(self, height: int) -> Row | None:
        """Return a block's row, or None."""
        return self._index.select_one("SELECT * FROM blocks WHERE height = ?", height)

    def list_blocks(self, before: int | None = None, count: int = PAGE) -> Page:
        """Return blocks below the height ``before`` (default: the newest blocks)."""
        return self._read_page("SELECT * FROM blocks WHERE height < ? ORDER BY height DESC LIMIT ?", before, count)

    def list_broken(self) -> Sequence[Row]:
        """Return the first invalid blocks."""
        return self._index.select(
            "SELECT height, defect FROM blocks WHERE defect IS NOT NULL ORDER BY height LIMIT ?", MAX_FOUND
        )

    def list_latest_updates(self, count: int) -> Sequence[Row]:
        """Return the newest decided updates."""
        return self._index.select(
            "SELECT * FROM updates WHERE height > ? ORDER BY height DESC, place LIMIT ?",
            self._index.height - count,
            count,
        )

    def find_update(self, update: bytes) -> Row | None:
        """Return an update's row, or None if no block contains it."""
        return self._index.select_one("SELECT * FROM updates WHERE id = ?", update)

    def list_updates(self, trainer: bytes, before: int | None = None) -> Page:
        """Return a trainer's updates below the height ``before``; updates of one block stay on one page."""
        end_height = self._index.height + 1 if before is None else before
        rows = self._index.select(
            "SELECT * FROM updates WHERE trainer = ? AND height < ? ORDER BY height DESC, place LIMIT ?",
            trainer,
            end_height,
            PAGE + 1,
        )

        older = None
        if len(rows) > PAGE:
            next_page_height = rows[PAGE]["height"]
            # A block's updates stay together, unless one block alone fills the page.
            rows = [row for row in rows[:PAGE] if row["height"] > next_page_height] or rows[:PAGE]
            older = rows[-1]["height"]
        newer = None if before is None else self._index.height + 1  # the link leads back to the first page
        return Page(rows, older, newer)

    def list_trainers(self, first: int = 0) -> Page:
        """Return a page of trainers, from most to least trust, at the newest height with a known state.

        The page begins at the position ``first``. The numbers of updates and the mean score are over all blocks.
        If no state is known, the trainers are those with an update, and have no share.
        """
        rows = self._index.select(
            "WITH listed AS (SELECT trainer, share, probation FROM trust WHERE height = (SELECT MAX(height) FROM trust)"
            " UNION SELECT trainer, NULL, 0 FROM outcomes WHERE NOT EXISTS (SELECT 1 FROM trust))"
            " SELECT trainer, share, probation, SUM(score) / SUM(number) score,"
            " COALESCE(SUM(number) FILTER (WHERE outcome = 'accepted'), 0) accepted,"
            f" COALESCE(SUM(number) FILTER (WHERE outcome NOT IN {('accepted', *UNUSED)}), 0) rejected"
            " FROM listed LEFT JOIN outcomes USING (trainer)"
            " GROUP BY trainer ORDER BY share DESC, trainer LIMIT ? OFFSET ?",
            PAGE + 1,
            first,
        )

        older = first + PAGE if len(rows) > PAGE else None
        newer = max(0, first - PAGE) if first else None
        return Page(rows[:PAGE], older, newer)

    def list_trainers_with_updates(self) -> list[bytes]:
        """Return the keys of the trainers with an update in any block."""
        return [row["trainer"] for row in self._index.select("SELECT DISTINCT trainer FROM outcomes")]

    def count_outcomes(self, trainer: bytes) -> Sequence[Row]:
        """Return, for each outcome, the number and the mean score of a trainer's updates."""
        return self._index.select(
            "SELECT outcome, number, score / number score FROM outcomes WHERE trainer = ? ORDER BY number DESC",
            trainer,
        )

    def list_recent_outcomes(self, trainer: bytes) -> list[str]:
        """Return the outcomes of a trainer's newest updates, except those that its own later ones replaced."""
        rows = self._index.select(
            "SELECT outcome FROM updates WHERE trainer = ? AND outcome != 'superseded' ORDER BY height DESC LIMIT ?",
            trainer,
            RECENT_UPDATES,
        )
        return [row["outcome"] for row in rows]

    def count_missed(self, trainer: bytes) -> tuple[int, int]:
        """Return how many valid blocks lack an update of a trainer, and the number of all valid blocks.

        A block that only records masking keys needs no update (MASK-4).
        """
        (row,) = self._index.select(
            "SELECT TOTAL(closing != 'keys' AND height NOT IN (SELECT height FROM updates WHERE trainer = ?)), COUNT(*)"
            " FROM valid JOIN blocks USING (height)",
            trainer,
        )
        return int(row[0]), row[1]

    def read_trust(self, trainer: bytes) -> Row | None:
        """Return a trainer's newest trust, or None."""
        return self._index.select_one("SELECT * FROM trust WHERE trainer = ? ORDER BY height DESC LIMIT 1", trainer)

    def read_trust_shares(self, height: int) -> dict[bytes, float]:
        """Return each trainer's share of trust after a block. It is empty if that state is not known."""
        rows = self._index.select("SELECT trainer, share FROM trust WHERE height = ?", height)
        return {row["trainer"]: row["share"] for row in rows}

    def read_trust_curve(self, trainer: bytes) -> Sequence[Row]:
        """Return a trainer's share of trust by height, with at most ``MAX_POINTS`` points."""
        return self._select_thinned(
            "SELECT height, share FROM points JOIN trust USING (height) WHERE trainer = ?", trainer
        )

    def read_weight_curve(self, trainer: bytes) -> Sequence[Row]:
        """Return the weights and scores of a trainer's updates, at no more than ``MAX_POINTS`` heights."""
        return self._select_thinned(
            "SELECT height, weight, score FROM points JOIN updates USING (height) WHERE trainer = ?", trainer
        )

    def read_shares(self, trainers: Sequence[bytes], heights: range) -> dict[bytes, dict[int, float]]:
        """Return each trainer's part of all weight, from 0 to 1, at those of ``heights`` at which it has an update."""
        placeholders = ", ".join("?" * len(heights))
        weights_sql = f"SELECT height, TOTAL(weight) total FROM updates WHERE height IN ({placeholders})"
        total_weights = {
            row["height"]: row["total"] for row in self._index.select(f"{weights_sql} GROUP BY height", *heights)
        }

        shares = {}
        for trainer in trainers:
            rows = self._index.select(f"{weights_sql} AND trainer = ? GROUP BY height", *heights, trainer)
            shares[trainer] = {height: weight / (total_weights.get(height) or 1) for height, weight in rows}
        return shares

    def read_curve(self) -> Sequence[Row]:
        """Return the blocks' loss, metric and counts by height, with at most ``MAX_POINTS`` points."""
        return self._select_thinned(
            "SELECT height, loss, metric, accepted, rejected, vote_ms FROM points JOIN blocks USING (height)"
        )

    def read_work(self, validator: bytes) -> Row | None:
        """Return a validator's totals: its votes and seals, mean distance from the median, and mean time to vote."""
        return self._index.select_one(
            "SELECT blocks, votes, sealed, distance / NULLIF(voted, 0) distance,"
            " elapsed_ms / NULLIF(voted, 0) elapsed_ms FROM works WHERE validator = ?",
            validator,
        )

    def list_work(self, validator: bytes, before: int | None = None) -> Page:
        """Return a validator's votes and seals in each block below the height ``before``."""
        sql = "SELECT * FROM work WHERE validator = ? AND height < ? ORDER BY height DESC LIMIT ?"
        return self._read_page(sql, before, PAGE, validator)

    def read_work_curve(self, validator: bytes) -> Sequence[Row]:
        """Return a validator's distance from the median by height, with at most ``MAX_POINTS`` points."""
        return self._select_thinned(
            "SELECT height, distance FROM points JOIN work USING (height) WHERE validator = ? AND distance IS NOT NULL",
            validator,
        )

    def stream_blocks(self) -> Iterator[Row]:
        """Yield all blocks' rows in order, in batches."""
        height = 0
        while rows := self._index.select("SELECT * FROM blocks WHERE height > ? ORDER BY height LIMIT 500", height):
            yield from rows
            height = rows[-1]["height"]

    def stream_updates(self) -> Iterator[Row]:
        """Yield all updates' rows in order, in batches of blocks."""
        height = 0
        while height < self._index.height:
            yield from self._index.select(
                "SELECT * FROM updates WHERE height > ? AND height <= ? ORDER BY height, place", height, height + 50
            )
            height += 50

    def search(self, digits: str) -> list[SearchResult]:
        """Return everything with a digest, id or key that begins with these hexadecimal digits."""
        low, high = _find_range(digits)

        results: list[SearchResult] = []
        for table, column, kind, path in (
            ("blocks", "digest", "block {height}", "/blocks/{height}"),
            ("blocks", "model", "model of block {height}", "/blocks/{height}"),
            ("blocks", "state", "state of block {height}", "/blocks/{height}"),
            ("updates", "id", "update", "/updates/{name}"),
        ):
            sql = f"SELECT height, {column} name FROM {table} WHERE {column} BETWEEN ? AND ? ORDER BY height LIMIT ?"
            for height, name in self._index.select(sql, low, high, MAX_FOUND):
                description = {"height": height, "name": name.hex()}
                results.append(SearchResult(kind.format(**description), name.hex(), path.format(**description)))
        return results

    def find_trainers(self, digits: str) -> list[bytes]:
        """Return the trainers whose public keys begin with these hexadecimal digits."""
        sql = (
            "SELECT trainer FROM trust WHERE height = (SELECT MAX(height) FROM trust) AND trainer BETWEEN ? AND ?"
            " UNION SELECT trainer FROM updates WHERE trainer BETWEEN ? AND ? ORDER BY trainer LIMIT ?"
        )
        low, high = _find_range(digits)
        return [row["trainer"] for row in self._index.select(sql, low, high, low, high, MAX_FOUND)]

    def _read_page(self, sql: str, before: int | None, count: int, *values: bytes) -> Page:
        """Return a page of at most ``count`` rows below the height ``before``, or below the chain's end for None.

        ``sql`` must select one row per height. Its parameters are ``values``, the height to stay below, and ``count``.
        """
        chain_end = self._index.height + 1
        page_end = chain_end if before is None else min(before, chain_end)
        rows = self._index.select(sql, *values, page_end, count)

        older = rows[-1]["height"] if rows and rows[-1]["height"] > 1 else None
        newer = min(page_end + count, chain_end) if page_end < chain_end else None
        return Page(rows, older, newer)

    def _select_thinned(self, sql: str, *values: bytes) -> list[Row]:
        """Return a query's rows at evenly spaced heights, including the newest height.

        ``sql`` must join the table ``points``, whose column ``height`` contains these heights.
        """
        points = "WITH RECURSIVE points (height) AS (SELECT ? UNION ALL SELECT height - ? FROM points WHERE height > ?)"
        return self._index.select(f"{points} {sql} ORDER BY height", self._index.height, self.step, self.step, *values)

    @property
    def step(self) -> int:
        """Distance in heights between two points of a curve."""
        return max(1, math.ceil(self._index.height / MAX_POINTS))


def _find_range(digits: str) -> tuple[bytes, bytes]:
    """Return the lowest and the highest 32 bytes that begin with these hexadecimal digits."""
    return bytes.fromhex(digits.ljust(64, "0")), bytes.fromhex(digits.ljust(64, "f"))
