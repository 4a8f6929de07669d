"""The port through which a validator has models evaluated, and updates scored and aggregated."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from flobc.protocol.blocks import Header
from flobc.protocol.consensus.state import ClosedRound
from flobc.protocol.messages import Measurement, RoundResult, UpdateHeader, Vote
from flobc.protocol.roles.duty_types import Assess, BaseEvaluation, EvaluateBase, ScoreUpdate


class Scorer(Protocol):
    """The computations of a validator. Its methods run on several worker threads at once.

    At most ``max_jobs`` scoring jobs run at once. Each job scores at most ``batch_size`` updates.
    """

    max_jobs: int
    batch_size: int

    def evaluate(self, duty: EvaluateBase) -> BaseEvaluation:
        """Return loss and metric of a certified model. **Raises** NotFoundError if no node has it at the moment."""

    def score(self, duties: Sequence[ScoreUpdate], elapsed_ms: int) -> list[Vote | None]:
        """Return one vote per update (ROUND-6..ROUND-8).

        A vote is None if the update's payload or its base model is not available.
        """

    def assess(self, duty: Assess) -> Measurement:
        """Return the measurement for a pass of joint scoring (JOINT-3). **Raises** like ``aggregate``."""

    def read_boxes(self, headers: Sequence[UpdateHeader]) -> list[bytes]:
        """Return the first chunk of each masked update (MASK-7). **Raises** NotFoundError if no node has one."""

    def aggregate(self, closed: ClosedRound, parent: Header) -> RoundResult:
        """Aggregate a closed round onto its parent block, store model and moments, and return the result (AGG).

        **Raises** NotFoundError if no node has a payload, the parent model or one of its moments at the moment.
        """
