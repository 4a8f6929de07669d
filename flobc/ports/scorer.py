"""The port through which a validator has models evaluated, and updates scored and aggregated."""

from collections.abc import Sequence
from typing import Protocol

from flobc.protocol.blocks import Header
from flobc.protocol.consensus.state import ClosedRound
from flobc.protocol.messages import Measurement, RoundResult, UpdateHeader, Vote
from flobc.protocol.roles.duty_types import Assess, BaseEvaluation, EvaluateBase, ScoreUpdate


class Scorer(Protocol):
    """The computations of a validator. Its methods run on several worker threads at once.

    A scorer that uses other processes may also raise TransientError from any method. The node then tries again.

    Attributes:
        max_jobs: How many calls of ``score`` may run at once.
        batch_size: How many updates one call of ``score`` gets at most.
    """

    max_jobs: int
    batch_size: int

    def evaluate(self, duty: EvaluateBase) -> BaseEvaluation:
        """Evaluate a certified model on the validator's shard.

        Args:
            duty: The model's digest, and the height of its block.

        Returns:
            The report with loss and metric in 1e-6 (ROUND-18).

        Raises:
            NotFoundError: If no node has the model at the moment.
        """

    def score(self, duties: Sequence[ScoreUpdate], elapsed_ms: int) -> list[Vote | None]:
        """Check updates for objective faults, and score them if they are scored alone (ROUND-6..ROUND-8).

        Args:
            duties: One for each update, all with the same scoring params.
            elapsed_ms: The time since this validator opened the round, which the votes state.

        Returns:
            One vote for each duty, in their order. It is None if the update's payload or base model is not available.
        """

    def assess(self, duty: Assess) -> Measurement:
        """Measure the model that a round's updates would make, for one pass of joint scoring (JOINT-3).

        Args:
            duty: The pass, with the round's updates and its parent.

        Returns:
            The losses before and after the round, and the score of each scored update.

        Raises:
            NotFoundError: If no node has a payload, the parent model or one of its moments at the moment.
        """

    def read_boxes(self, headers: Sequence[UpdateHeader]) -> list[bytes]:
        """Read the validators' shares of the masks of some updates (MASK-7).

        Args:
            headers: Masked updates that a quorum has accepted.

        Returns:
            The first chunk of each update, which has the boxes with these shares.

        Raises:
            NotFoundError: If no node has one of the payloads.
        """

    def aggregate(self, closed: ClosedRound, parent: Header) -> RoundResult:
        """Compute and store the model and the moments of a closed round (AGG).

        Args:
            closed: The round, with the decision about each of its updates.
            parent: The header of the block before it.

        Returns:
            The result that the validator's ready states.

        Raises:
            NotFoundError: If no node has a payload, the parent model or one of its moments at the moment.
        """
