"""Seeds and virtual durations. Every random value of a run is derived from the run's seed and a label.

No random value depends on earlier ones, so the order of events does not matter.
"""

import hashlib
from dataclasses import dataclass

from flobc.protocol.parameter_fields import PPM

ASSESSMENT_EVALUATIONS = 4
"""On the virtual clock, an assessment takes as long as this many evaluations: one is real, and training costs three."""


def derive_bits(seed: int, *labels: object) -> int:
    """Return 64 bits that depend only on ``seed`` and the labels."""
    text = "/".join([str(seed), *map(str, labels)]).encode()
    return int.from_bytes(hashlib.sha256(text).digest()[:8], "big")


def derive_seed(seed: int, *labels: object) -> int:
    """Return a 63-bit seed for one part of the run."""
    return derive_bits(seed, *labels) >> 1


@dataclass(frozen=True)
class Durations:
    """How long each kind of work takes on average, on the virtual clock.

    Attributes:
        seed: The run's seed, from which each single duration is drawn.
        train_ms: One local training.
        spread_ppm: The largest share by which a single duration differs from its mean.
        score_ms: Scoring one update alone.
        evaluate_ms: Evaluating one certified model.
        aggregate_ms: The fixed part of turning a closed round into a block.
        per_update_us: Receiving and checking one update.
        per_validator_us: What each validator adds to ``aggregate_ms``. An absent one (JOINT-5) adds nothing.
    """

    seed: int
    train_ms: int = 1_000
    spread_ppm: int = 200_000
    score_ms: int = 20
    evaluate_ms: int = 20
    aggregate_ms: int = 50
    per_update_us: int = 0
    per_validator_us: int = 0

    def compute_score_ms(self, updates: int, is_scored_alone: bool) -> int:
        """Return the mean time in which a validator can vote on this many updates, once they have arrived."""
        checking_ms = round(updates * self.per_update_us / 1000)
        return checking_ms + updates * self.score_ms if is_scored_alone else checking_ms

    def compute_aggregate_ms(self, validators: int) -> int:
        """Return the mean time in which this many validators turn a closed round into a block."""
        return self.aggregate_ms + validators * self.per_validator_us // 1000

    def draw(self, mean_ms: int, *labels: object) -> int:
        """Return a duration near ``mean_ms``. The same seed and labels always give the same duration."""
        if mean_ms * (PPM + self.spread_ppm) < 2 * PPM:  # every draw gives 1, as for each check of an update
            return 1
        fraction_ppm = derive_bits(self.seed, *labels) % (2 * self.spread_ppm + 1)
        return max(1, mean_ms + mean_ms * (fraction_ppm - self.spread_ppm) // PPM)
