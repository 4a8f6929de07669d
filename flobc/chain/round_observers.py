"""Define the reports that a run sends to its observers after each round."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from flobc.chain.summary import BlockSummary, TrainerSummary
from flobc.protocol.consensus.state import ChainState

Progress = Callable[[int, int], None]
"""Gets the number of finished steps of a long job, and the number of all steps."""


@dataclass(frozen=True)
class RoundReport:
    """One committed block of a run in this process.

    Attributes:
        block: the block's summary. Its model is tested later, so it has no test results.
        trainers: the admitted trainers after this block, by their numbers.
        attacks: the name of the attack that each attacker was told to make, by its number.
        rounds: the height at which the run ends.
        seconds: how long the round took in real time.
        duration_ms: how long the round took on the run's virtual clock.
        virtual_ms: the time on that clock at which the block was certified.
        awake: the number of trainers that were running then, and not resting.
        late: the number of updates that became too late for any block during the round.
        training_losses: the mean training loss of each update that the block has decided, by the update's id.
    """

    block: BlockSummary
    trainers: Mapping[int, TrainerSummary]
    attacks: Mapping[int, str]
    rounds: int
    seconds: float
    duration_ms: int
    virtual_ms: int = 0
    awake: int = 0
    late: int = 0
    training_losses: Mapping[bytes, float] = field(default_factory=dict)


@dataclass(frozen=True)
class TestReport:
    """Loss of a block's model on the test set, and the task's metrics by name, the most important one first.

    No trainer or validator has the test set. If the run has no valid one, ``is_measured`` is False. A run with a
    tracker also has ``sites``: a row for each site, with ``site``, ``examples``, and the results on its test examples.
    """

    height: int
    loss: float
    metrics: Mapping[str, float]
    is_measured: bool = True
    sites: Sequence[Mapping[str, Any]] = field(default=(), compare=False)

    @property
    def accuracy(self) -> float | None:
        """The accuracy, or None if the task has other metrics."""
        return self.metrics.get("accuracy")

    @property
    def values(self) -> dict[str, float]:
        """The loss and all metrics by name."""
        return {"loss": self.loss, **self.metrics} if self.is_measured else {}


def list_curves(tests: Mapping[int, Mapping[str, float]]) -> dict[str, list[tuple[int, float]]]:
    """Return the test results by metric, as points (height, value)."""
    names = dict.fromkeys(name for values in tests.values() for name in values)
    curves: dict[str, list[tuple[int, float]]] = {name: [] for name in names}
    for height in sorted(tests):
        for name, value in tests[height].items():
            curves[name].append((height, value))
    return curves


class Observer:
    """Base class of all observers of a run. Its methods do nothing."""

    def on_data(self, notes: Sequence[str]) -> None:
        """Called before ``on_start`` with sentences about the data: how it was read, and who has which groups."""

    def on_start(self, state: ChainState, rounds: int, warning: str | None) -> None:
        """Called before the first round. ``warning`` says that the run tolerates no faulty validator, or is None."""

    def on_update(self, height: int, received: int, decided: int, expected: int) -> None:
        """Called when an update was received or decided. The arguments count the updates of the open round."""

    def on_round(self, report: RoundReport) -> None:
        """Called when a block was committed."""

    def on_test(self, report: TestReport) -> bool | None:
        """Called when a model was tested. Return True to end the run."""
