"""Say how each trainer fared in the last rounds: its weight, when its updates arrived, and how often they were late."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from statistics import fmean

from flobc.analysis.site_table import WINDOW
from flobc.protocol.blocks import Block
from flobc.protocol.parameter_fields import compute_lower_median


@dataclass(frozen=True)
class _Round:
    """One block: who should have sent an update, when those from its parent's model arrived, and who made its step."""

    expected: frozenset[bytes]
    arrivals_s: Mapping[bytes, float]
    shares: Mapping[bytes, float]


class RecentRounds:
    """Keeps the last ``WINDOW`` blocks that it was given. All results are by a trainer's public key."""

    def __init__(self) -> None:
        self._rounds: deque[_Round] = deque(maxlen=WINDOW)

    def add(self, block: Block, expected: Collection[bytes]) -> None:
        """Add the next certified block.

        Args:
            block: The block, with its body.
            expected: The trainers that should have sent an update for its round.
        """
        arrivals_s: dict[bytes, float] = {}
        shares: dict[bytes, float] = defaultdict(float)
        total = sum(decision.share for decision in block.body.decisions)
        for decision, counted in zip(block.body.decisions, block.body.votes, strict=True):
            trainer = decision.trainer
            if decision.share:
                shares[trainer] += decision.share / total
            # A stale update was begun in an earlier round, so its time says nothing about this one.
            if not decision.staleness and counted.votes:
                arrival_s = compute_lower_median([vote.elapsed_ms for vote in counted.votes]) / 1000
                arrivals_s[trainer] = min(arrival_s, arrivals_s.get(trainer, arrival_s))

        senders = (decision.trainer for decision in block.body.decisions)
        self._rounds.append(_Round(frozenset(expected).union(senders), arrivals_s, shares))

    def compute_weights(self) -> dict[bytes, float]:
        """Return each trainer's mean share of a step, from 0 to 1. Blocks without a step do not count."""
        steps = [each for each in self._rounds if each.shares]
        trainers = {trainer for each in steps for trainer in each.expected}
        return {trainer: fmean(each.shares.get(trainer, 0.0) for each in steps) for trainer in trainers}

    def compute_arrivals_s(self) -> dict[bytes, float]:
        """Return the mean seconds from a round's start until a trainer's first update for that round arrived."""
        arrivals_s: dict[bytes, list[float]] = defaultdict(list)
        for each in self._rounds:
            for trainer, arrival_s in each.arrivals_s.items():
                arrivals_s[trainer].append(arrival_s)
        return {trainer: fmean(own_s) for trainer, own_s in arrivals_s.items()}

    def compute_late_shares(self) -> dict[bytes, float]:
        """Return the share of a trainer's rounds that closed without an update that it had made for them."""
        expected = Counter(trainer for each in self._rounds for trainer in each.expected)
        in_time = Counter(trainer for each in self._rounds for trainer in each.arrivals_s)
        return {trainer: 1 - in_time[trainer] / rounds for trainer, rounds in expected.items()}
