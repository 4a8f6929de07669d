"""Say that a round has too few updates after its deadline, which trainers it lacks, and how to continue (SYNC-30).

Validators, ledgers, the simulator and the commands share these words.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from flobc.protocol.consensus.state import ChainState
from flobc.protocol.sync_schemes import count_needed_in_round, get_timer_ms
from flobc.text.formatting import show_count

_MAX_NAMED = 10


@dataclass(frozen=True)
class StalledRound:
    """A round that waits for updates although its deadline has passed.

    Attributes:
        height: The height of the block that it is to make.
        num_due: The number of trainers that are due in it.
        num_needed: Of how many of them it needs an update.
        missing: The names of those without a decided update, sorted.
        num_updates: The number of its decided updates.
        min_updates: How many it needs.
    """

    height: int
    num_due: int
    num_needed: int
    missing: tuple[str, ...]
    num_updates: int
    min_updates: int

    @property
    def num_attending(self) -> int:
        """The number of due trainers with a decided update."""
        return self.num_due - len(self.missing)

    @property
    def num_lacking(self) -> int:
        """The fewest further updates with which the round can close."""
        return max(self.num_needed - self.num_attending, self.min_updates - self.num_updates)

    @property
    def option(self) -> str | None:
        """The value of ``--min-attendance`` with which the chain continues, or None if that alone does not help."""
        if not self.num_attending or self.num_updates < self.min_updates:
            return None
        return f"{100 * self.num_attending // self.num_due}%"

    def describe(self) -> str:
        """Return what the round lacks, as a clause."""
        if self.num_attending < self.num_needed:
            attending = f"{self.num_attending} of its {show_count(self.num_due, 'trainer')}"
            clause = f"round {self.height} has updates of {attending}, but needs {self.num_needed} (--min-attendance)"
        else:
            updates = show_count(self.num_updates, "update")
            clause = f"round {self.height} has {updates}, but needs {self.min_updates} (--min-updates)"

        if not self.missing:
            return clause
        return f"{clause}, and waits for {join_names(self.missing)}"


def join_names(names: Iterable[str]) -> str:
    """Return sorted names with commas between them. Those after the first ten are only counted."""
    sorted_names = sorted(names)
    more = f" and {len(sorted_names) - _MAX_NAMED} more" if len(sorted_names) > _MAX_NAMED else ""
    return ", ".join(sorted_names[:_MAX_NAMED]) + more


def find_stalled_round(state: ChainState) -> StalledRound | None:
    """Return what the open round lacks if no timer can close it any more, and otherwise None (SYNC-8).

    Raises:
        UsageError: The scheme is a plug-in that is not allowed here.
    """
    sync = state.params.sync
    if not state.is_open or not state.core.step or get_timer_ms(sync, state.round_view) is not None:
        return None

    view = state.round_view
    missing_trainers = set(view.due).difference(view.decided_trainers)
    return StalledRound(
        height=state.height + 1,
        num_due=len(view.due),
        num_needed=count_needed_in_round(sync, view),
        missing=tuple(sorted(map(state.get_name, missing_trainers))),
        num_updates=view.decided_updates,
        min_updates=sync.min_updates,
    )
