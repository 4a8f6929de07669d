"""What the place of a chain knows about its pace. Blocks have no time, so nothing proves any of this."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from statistics import median

TIMED_BLOCKS = 11
"""The usual round is the median of the ten between this many blocks."""


@dataclass(frozen=True)
class Pulse:
    """Whether and how fast a chain grows.

    Attributes:
        is_running: Whether a process trains or records the chain there.
        age_s: How long ago the newest block came, or None if that is unknown. After a restart, it counts from then.
        round_s: How long a round usually takes, or None if that is unknown.
        lacks: What the open round lacks, as a clause, or an empty text if that is unknown.
        is_quiet: Whether the log has no vote or timeout for that round, although it has trainers.
        is_over: Whether the trainers' own loops have ended (SYNC-27), or the training has stopped early.
    """

    is_running: bool = True
    age_s: float | None = None
    round_s: float | None = None
    lacks: str = ""
    is_quiet: bool = False
    is_over: bool = False


STOPPED = Pulse(is_running=False)


def compute_round_s(times_s: Sequence[float]) -> float | None:
    """Return the usual time between blocks that came at these times, or None for fewer than two.

    >>> compute_round_s([0, 2, 4, 64, 66])
    2.0
    """
    return float(median(later - earlier for earlier, later in pairwise(times_s))) if len(times_s) > 1 else None
