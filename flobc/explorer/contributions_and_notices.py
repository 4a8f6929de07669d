"""What the explorer derives from valid blocks: the contribution statement, the table of sites, and the notices."""

import json
import threading
from collections.abc import Sequence

import numpy as np

from flobc.analysis import convergence
from flobc.analysis.advice import Advice
from flobc.analysis.contribution import Account, ContributionTotals, Statement
from flobc.analysis.lost_weight import ShareHistory
from flobc.analysis.overfitting import Losses, describe_rise
from flobc.analysis.problem_notices import BlockSymptoms, Notice, decode_symptoms, find_notices
from flobc.analysis.recent_rounds import WINDOW
from flobc.analysis.site_table import BlockMeasurements, SiteTable, SiteTotals
from flobc.chain.annotations import SiteNodes
from flobc.explorer.sqlite_index import Index, Row
from flobc.protocol.genesis import Genesis
from flobc.protocol.params import ChainParams

MAX_ACCOUNTS = 100_000
"""A page sums about this many updates at most, so that its cost does not grow with the chain."""


class IndexedSites:
    """Sums an index's blocks for the table of sites. It reads each block once, so pages stay cheap on a long chain."""

    def __init__(self, index: Index, sites: Sequence[SiteNodes], metric: str) -> None:
        self._index = index
        self._sites = sites
        self._metric = metric
        self._lock = threading.Lock()
        self._totals = SiteTotals()
        self._generation = index.generation

    def read_table(self, params: ChainParams) -> SiteTable | None:
        """Return the table after the newest valid block, or None. This is safe to call from any thread."""
        if not self._sites:
            return None

        with self._lock:
            if self._generation != self._index.generation:
                self._generation = self._index.generation
                self._totals = SiteTotals()

            rows = self._index.select(
                "SELECT found, figures FROM signs WHERE height > ? ORDER BY height", self._totals.height
            )
            for row in rows:
                measurements = BlockMeasurements(**json.loads(row["figures"]))
                self._totals.add(params, measurements, decode_symptoms(row["found"]).updates)
            return self._totals.build_table(params, self._sites, self._metric)


def read_notices(index: Index, params: ChainParams, table: SiteTable | None) -> list[Notice]:
    """Return the notices that hold after the newest indexed block, under the newest params."""
    blocks = _read_last_symptoms(index)
    history = ShareHistory()
    for symptoms in blocks:
        history.add(params, symptoms.height, symptoms.updates)

    recent = [symptoms for symptoms in blocks if symptoms.height > index.height - WINDOW]
    is_converged = convergence.has_converged([symptoms.progress for symptoms in blocks])
    return find_notices(recent, history.find_losses(params).values(), table, is_converged=is_converged)


def read_convergence(index: Index) -> bool:
    """Return whether the model has converged at the newest indexed block."""
    return convergence.has_converged([symptoms.progress for symptoms in _read_last_symptoms(index)])


def _read_last_symptoms(index: Index) -> list[BlockSymptoms]:
    rows = index.select("SELECT found FROM signs WHERE height > ? ORDER BY height", index.height - convergence.BLOCKS)
    return [decode_symptoms(row["found"]) for row in rows]


def find_losses(index: Index, height: int) -> Losses | None:
    """Return what the valid block of this height states about its parent's model, or None."""
    row = index.select_one("SELECT found FROM signs WHERE height = ?", height)
    return None if row is None else decode_symptoms(row["found"]).losses


def list_loss_advice(index: Index, curve: Sequence[Row]) -> list[Advice]:
    """Return the advice to use the best model if the newest loss is clearly above the lowest one, or else no advice.

    ``curve`` has the rows of the drawn learning curve, among which the lowest loss is sought.
    """
    losses = {row["height"]: row["loss"] for row in curve if row["loss"] is not None}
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

    rows = index.select("SELECT height FROM signs WHERE height BETWEEN ? AND ?", first, last)
    valid_heights = {row["height"] for row in rows}
    missing_heights = (height for height in range(first, last + 1) if height not in valid_heights)
    return totals.build_statement(first, last, missing_heights)
