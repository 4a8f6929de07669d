"""Watch whether the trainers of a process take part in the chain, and tell their operator why one does not."""

from collections.abc import Callable
from functools import partial

from flobc.learning.learners.port import Workload
from flobc.node.trainer import TrainerSpec
from flobc.ports.ledger_client import LedgerPeer
from flobc.ports.scheduler import Scheduler
from flobc.preparation.node_learners import find_nonfinite_training_value
from flobc.protocol.consensus.state import ChainState
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.health_issues import HealthIssues
from flobc.runtime.participation_monitor import ParticipationMonitor, ShareReview
from flobc.runtime.settings import TrainerSettings
from flobc_trainer.task_setup import LoadedTrainers

SCRIPT_WATCH_MS = 2_000


class TrainerMonitors:
    """The monitors of all trainers in one process. All methods but ``on_fetch`` run on the loop.

    Args:
        health_issues: Receives the reason why a trainer does not take part.
        scheduler: The loop's scheduler.
        find_nonfinite_value: Given a trainer's number, returns where its data has a NaN or an infinite value, or None.
        review: Asks a ledger why updates are left out. By default, no ledger is asked.
    """

    def __init__(
        self,
        health_issues: HealthIssues,
        scheduler: Scheduler,
        *,
        find_nonfinite_value: Callable[[int], str | None] = lambda _: None,
        review: ShareReview | None = None,
    ) -> None:
        self._health_issues = health_issues
        self._scheduler = scheduler
        self._find_nonfinite_value = find_nonfinite_value
        self._review = review
        self._participations: list[ParticipationMonitor] = []

    def add_trainer(self, spec: TrainerSpec, state: ChainState) -> ParticipationMonitor:
        """Start to watch a trainer, and return its monitor.

        Messages use the trainer's name in ``state``, or the name in its request if it still has to join the chain.
        """
        key = spec.identity.public_key
        name = state.get_name(key) if spec.join is None else spec.join.name
        find_nonfinite_value = partial(self._find_nonfinite_value, spec.index)

        participation = ParticipationMonitor(name, key, self._health_issues, self._scheduler, find_nonfinite_value)
        self._participations.append(participation)
        return participation

    def on_fetch(self, has_arrived: bool) -> None:
        """Record that a model was requested (False) or has arrived (True). Any thread may call this."""

        def notify_all() -> None:
            for participation in self._participations:
                participation.on_fetch(has_arrived)

        self._scheduler.post(notify_all)

    def on_block(self, state: ChainState) -> None:
        """Ask a ledger about the trainers' shares, if that is due."""
        if self._review is not None:
            self._review.on_block(state.height, state.core.names)


def start_monitors(
    loaded: LoadedTrainers, settings: TrainerSettings, ledger: LedgerPeer, loop: EventLoop
) -> TrainerMonitors:
    """Return the monitors of a trainer service. Start to watch the workload's processes too.

    Args:
        loaded: The task, whose data is searched if a training diverges, and the trainers' names for messages.
        settings: The service's settings, with the trainers' shards.
        ledger: The client through which the monitors get a ledger's notices about these trainers.
        loop: The service's event loop, which runs the monitors and holds their metrics.
    """
    workload = loaded.workload
    health_issues = HealthIssues(loop.metrics, loop.problems)
    _watch_script(workload, health_issues, loop.scheduler)

    assignment = settings.get_shard_assignment()
    first_trainer_index = loaded.specs[0].index

    def find_nonfinite_value(trainer_index: int) -> str | None:
        # The search needs the trainer's position among those of this process, not its number in the whole system.
        position_in_process = trainer_index - first_trainer_index
        return find_nonfinite_training_value(workload, assignment, position_in_process)

    review = ShareReview(loaded.names, ledger.list_notices, loop.scheduler, loop.metrics)
    return TrainerMonitors(health_issues, loop.scheduler, find_nonfinite_value=find_nonfinite_value, review=review)


def _watch_script(workload: Workload, health_issues: HealthIssues, scheduler: Scheduler) -> None:
    """Report why the task's processes have stopped, now and at regular intervals."""
    causes = " ".join(workload.list_problems())
    health_issues.update("the script", causes or None)  # None clears the issue
    scheduler.call_later(SCRIPT_WATCH_MS, lambda: _watch_script(workload, health_issues, scheduler))
