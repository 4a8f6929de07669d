"""Summarise the rounds of both sides, and say where they differ."""

import itertools
import math
import statistics
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from bench.prediction.rows import Round, Row

TARGET_ACCURACY = 0.7
"""Most rows reach it after about six rounds, where the curve is still steep enough to give a clear time."""
TIME_TOLERANCE = 0.2
ACCURACY_TOLERANCE = 0.02
TIME_TIE = 0.05
"""Two settings whose times differ by less on both sides have no order."""
PENALISED_BELOW = 0.5
"""A trainer is penalised if it ends with less than this part of an equal share of all trust."""


@dataclass(frozen=True)
class Summary:
    """What a user reads from a run, or the mean of several runs.

    Attributes:
        blocks: How many were certified within the row's time.
        round_s: The mean time of a round, up to the last block.
        target_s: When a model first had the target accuracy; infinite if none had.
        accuracy: That of the last block that both sides have.
        shares: Each trainer's mean share of a block's aggregate.
        penalised: The numbers of the trainers that have lost most of their trust, in any of the runs.
    """

    blocks: float
    round_s: float
    target_s: float
    accuracy: float
    shares: list[float]
    penalised: list[int]


@dataclass(frozen=True)
class RunPair:
    """The real and the simulated run of a row with one seed."""

    real_rounds: Sequence[Round]
    simulated_rounds: Sequence[Round]

    @property
    def common_height(self) -> int:
        """The last block of both sides. Whether one more fits into the row's time can depend on a few milliseconds."""
        return min(len(self.real_rounds), len(self.simulated_rounds))

    @property
    def real(self) -> Summary:
        return summarise(self.real_rounds, self.common_height)

    @property
    def simulated(self) -> Summary:
        return summarise(self.simulated_rounds, self.common_height)


@dataclass(frozen=True)
class Comparison:
    """Both sides of a row, with a pair for each seed. ``spread`` is the range of several simulated final accuracies."""

    row: Row
    pairs: Sequence[RunPair]
    spread: float

    @property
    def real(self) -> Summary:
        return average([pair.real for pair in self.pairs])

    @property
    def simulated(self) -> Summary:
        return average([pair.simulated for pair in self.pairs])

    def list_misses(self) -> list[str]:
        """Return the names of the measures in which the simulated runs differ from the real ones beyond tolerance."""
        real = self.real
        simulated = self.simulated
        reach_alike = all(math.isinf(pair.real.target_s) == math.isinf(pair.simulated.target_s) for pair in self.pairs)

        agreements = {
            "blocks": abs(simulated.blocks - real.blocks) <= max(1, TIME_TOLERANCE * real.blocks),
            "round": is_close(real.round_s, simulated.round_s, TIME_TOLERANCE),
            "time to the accuracy": reach_alike and is_close(real.target_s, simulated.target_s, TIME_TOLERANCE),
            "accuracy": abs(simulated.accuracy - real.accuracy) <= max(ACCURACY_TOLERANCE, self.spread),
            "penalised": all(pair.real.penalised == pair.simulated.penalised for pair in self.pairs),
        }
        return [measure for measure, agrees in agreements.items() if not agrees]


def summarise(rounds: Sequence[Round], common_height: int) -> Summary:
    """Return the summary of one side's rounds. Its accuracy is that of the block at ``common_height``."""
    times_at_target_s = (round_.time_s for round_ in rounds if round_.accuracy >= TARGET_ACCURACY)

    final_trust = rounds[-1].trust
    penalised = [trainer for trainer, share in enumerate(final_trust) if share * len(final_trust) < PENALISED_BELOW]

    return Summary(
        blocks=len(rounds),
        round_s=rounds[-1].time_s / len(rounds),
        target_s=next(times_at_target_s, math.inf),
        accuracy=rounds[common_height - 1].accuracy,
        shares=np.mean([round_.weights for round_ in rounds], axis=0).tolist(),
        penalised=penalised,
    )


def average(summaries: Sequence[Summary]) -> Summary:
    """Return the mean of several runs' summaries."""
    return Summary(
        blocks=statistics.fmean(each.blocks for each in summaries),
        round_s=statistics.fmean(each.round_s for each in summaries),
        target_s=statistics.fmean(each.target_s for each in summaries),
        accuracy=statistics.fmean(each.accuracy for each in summaries),
        shares=np.mean([each.shares for each in summaries], axis=0).tolist(),
        penalised=sorted({trainer for each in summaries for trainer in each.penalised}),
    )


def is_close(real_s: float, simulated_s: float, tolerance: float) -> bool:
    """Return whether a time is within a share of the real one. An infinite time is close only to another one."""
    return real_s == simulated_s or abs(simulated_s / real_s - 1) <= tolerance


def list_reversals(comparisons: Sequence[Comparison]) -> list[str]:
    """Return the pairs of settings that the two sides put in opposite order, unless they tie on both sides."""
    reversals = []
    for first, second in itertools.combinations(comparisons, 2):
        if first.row.condition != second.row.condition:
            continue

        for measure in ("round_s", "target_s", "accuracy"):
            if is_reversed(measure, first, second):
                reversals.append(f"{first.row.name} and {second.row.name} in {measure}")
    return reversals


def is_reversed(measure: str, first: Comparison, second: Comparison) -> bool:
    """Return whether the sides put two rows in opposite order by a field of ``Summary``, and not both sides tie."""
    first_real = getattr(first.real, measure)
    second_real = getattr(second.real, measure)
    first_simulated = getattr(first.simulated, measure)
    second_simulated = getattr(second.simulated, measure)

    has_opposite_order = (first_real - second_real) * (first_simulated - second_simulated) < 0
    if not has_opposite_order:
        return False
    return not (is_tie(measure, first_real, second_real) and is_tie(measure, first_simulated, second_simulated))


def is_tie(measure: str, first: float, second: float) -> bool:
    return abs(first - second) <= ACCURACY_TOLERANCE if measure == "accuracy" else is_close(first, second, TIME_TIE)
