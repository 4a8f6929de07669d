"""Say how each trainer fared in the last rounds: its weight, when its updates arrived, and how late they were."""

from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from statistics import fmean

from flobc.protocol.blocks import Block
from flobc.protocol.parameter_fields import compute_lower_median

WINDOW = 10
"""Number of newest blocks from which findings and notices are computed."""
FEWEST_BLOCKS = 3
"""A finding counts only if this many blocks have it."""


def is_repeated(count: int, blocks: int) -> bool:
    """Return whether a finding in ``count`` of this many recent blocks is more than chance."""
    return count >= FEWEST_BLOCKS and 2 * count >= blocks


@dataclass(frozen=True)
class _Round:
    """One block: how far each trainer was behind, when the updates of its round arrived, and the shares of its step."""

    lags: Mapping[bytes, int]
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
        staleness: dict[bytes, int] = {}
        total_share = sum(decision.share for decision in block.body.decisions)
        for decision, counted_votes in zip(block.body.decisions, block.body.votes, strict=True):
            trainer = decision.trainer
            staleness[trainer] = min(decision.staleness, staleness.get(trainer, decision.staleness))
            if decision.share:
                shares[trainer] += decision.share / total_share
            # A stale update was begun in an earlier round, so its arrival time says nothing about this round.
            if not decision.staleness and counted_votes.votes:
                arrival_s = compute_lower_median([vote.elapsed_ms for vote in counted_votes.votes]) / 1000
                arrivals_s[trainer] = min(arrival_s, arrivals_s.get(trainer, arrival_s))

        # A trainer without an update in this block falls behind by one more round.
        earlier_lags = self._rounds[-1].lags if self._rounds else {}
        lags = {trainer: earlier_lags.get(trainer, 0) + 1 for trainer in expected} | staleness
        self._rounds.append(_Round(lags, arrivals_s, shares))

    def compute_weights(self) -> dict[bytes, float]:
        """Return each trainer's mean share of a step, from 0 to 1. Blocks without a step do not count."""
        steps = [step for step in self._rounds if step.shares]
        trainers = {trainer for step in steps for trainer in step.lags}
        return {trainer: fmean(step.shares.get(trainer, 0.0) for step in steps) for trainer in trainers}

    def compute_arrivals_s(self) -> dict[bytes, float]:
        """Return the mean seconds from a round's start until a trainer's first update for that round arrived."""
        return _average(each.arrivals_s for each in self._rounds)

    def compute_lags(self) -> dict[bytes, float]:
        """Return by how many rounds a trainer's newest update was behind when a round closed, on average."""
        return _average(each.lags for each in self._rounds)


def _average(rounds: Iterable[Mapping[bytes, float]]) -> dict[bytes, float]:
    """Return each trainer's mean over the rounds in which it has a value."""
    values: dict[bytes, list[float]] = defaultdict(list)
    for by_trainer in rounds:
        for trainer, value in by_trainer.items():
            values[trainer].append(value)
    return {trainer: fmean(own) for trainer, own in values.items()}
