"""What the explorer derives from valid blocks: the contribution statement, and whether the loss has risen."""

from collections.abc import Sequence

import numpy as np

from flobc.analysis.advice import Advice
from flobc.analysis.contribution import Account, ContributionTotals, Statement
from flobc.analysis.overfitting import Losses, describe_rise
from flobc.explorer.sqlite_index import Index, Row
from flobc.protocol.genesis import Genesis

MAX_ACCOUNTS = 100_000
"""A page sums about this many updates at most, so that its cost does not grow with the chain."""


def find_losses(index: Index, height: int) -> Losses | None:
    """Return what the valid block of this height states about its parent's model, or None."""
    row = index.select_one("SELECT median, mean, constant FROM valid WHERE height = ? AND median IS NOT NULL", height)
    return None if row is None else Losses(height - 1, *row)


def list_loss_advice(index: Index, curve: Sequence[Row], after: int) -> list[Advice]:
    """Return the advice to use the best model if the newest loss is clearly above the lowest one, or else no advice.

    ``curve`` has the rows of the drawn learning curve, among which the lowest loss is sought. Only those
    ``after`` the newest change of validators count, because other validators have other data.
    """
    losses = {row["height"]: row["loss"] for row in curve if row["loss"] is not None and row["height"] > after}
    if not losses:
        return []

    first_losses = find_losses(index, min(losses))
    best_losses = find_losses(index, min(losses, key=losses.__getitem__))
    newest_losses = find_losses(index, index.height)
    if first_losses is None or best_losses is None or newest_losses is None:
        return []

    rise = describe_rise(first_losses, best_losses, newest_losses)
    if not rise:
        return []
    sentence = "Use the best model and not the newest one, because the validators' loss has risen."
    return [Advice("rising_loss", sentence, [f"{rise}."])]


def count_summable(index: Index, last: int) -> int:
    """Return how many blocks, up to the height ``last``, one page may sum."""
    row = index.select_one(
        "SELECT height FROM accounts WHERE height <= ? ORDER BY height DESC LIMIT 1 OFFSET ?", last, MAX_ACCOUNTS
    )
    return min(MAX_ACCOUNTS, last if row is None else max(1, last - row["height"]))


def read_statement(genesis: Genesis, index: Index, first: int, last: int) -> Statement:
    """Return the statement of each trainer's contribution in the blocks from ``first`` to ``last``.

    Blocks that are invalid or not in the index count as missing.
    """
    accounts = index.select(
        "SELECT trainer, estimates, variance, used, configured_at, unmeasured FROM accounts"
        " WHERE height BETWEEN ? AND ? ORDER BY height, place",
        first,
        last,
    )
    totals = ContributionTotals(genesis)
    totals.add(
        (trainer, Account(np.frombuffer(estimates), variance, 1, used, configured_at, unmeasured))
        for trainer, estimates, variance, used, configured_at, unmeasured in accounts
    )

    rows = index.select("SELECT height FROM valid WHERE height BETWEEN ? AND ?", first, last)
    valid_heights = {row["height"] for row in rows}
    missing_heights = (height for height in range(first, last + 1) if height not in valid_heights)
    return totals.build_statement(first, last, missing_heights)
