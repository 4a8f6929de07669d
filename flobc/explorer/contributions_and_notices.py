"""What the explorer derives from valid blocks: the contribution statement, and the notices."""

from __future__ import annotations

import numpy as np

from flobc.analysis.contribution import Account, ContributionTotals, Statement
from flobc.analysis.problem_notices import WINDOW, Notice, decode_symptoms, find_notices
from flobc.explorer.sqlite_index import Index
from flobc.protocol.genesis import Genesis
from flobc.protocol.params import ChainParams

MAX_ACCOUNTS = 100_000
"""A page sums about this many updates at most, so that its cost does not grow with the chain."""


def read_notices(params: ChainParams, index: Index) -> list[Notice]:
    """Return the notices that hold after the newest indexed block."""
    rows = index.select("SELECT found FROM signs WHERE height > ? ORDER BY height", index.height - WINDOW)
    return find_notices(params, [decode_symptoms(row["found"]) for row in rows])


def count_summable(index: Index, last: int) -> int:
    """Return how many blocks, up to the height ``last``, one page may sum."""
    row = index.select_one(
        "SELECT height FROM accounts WHERE height <= ? ORDER BY height DESC LIMIT 1 OFFSET ?", last, MAX_ACCOUNTS
    )
    return min(MAX_ACCOUNTS, last if row is None else max(1, last - row["height"]))


def read_statement(genesis: Genesis, index: Index, first: int, last: int) -> Statement:
    """Return the statement for these heights. Blocks that are invalid or not in the index count as missing."""
    tally = ContributionTotals(genesis)
    tally.add(
        (trainer, Account(np.frombuffer(values), 1, *counts))
        for trainer, values, *counts in index.select(
            "SELECT trainer, estimates, used, configured_at FROM accounts"
            " WHERE height BETWEEN ? AND ? ORDER BY height, place",
            *(first, last),
        )
    )
    valid = {
        row["height"] for row in index.select("SELECT height FROM signs WHERE height BETWEEN ? AND ?", first, last)
    }
    return tally.build_statement(first, last, (height for height in range(first, last + 1) if height not in valid))
