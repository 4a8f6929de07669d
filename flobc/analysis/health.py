"""The one account of a chain's health, which ``flobc status``, ``flobc doctor`` and the pages give.

Theory of operation: a ledger follows the log, so it knows when the newest block came, and what the open round lacks.
``PulseMeter`` keeps that. A reader fetches this pulse, or takes that of a run from its files, and ``judge_health``
turns it into one state and one sentence. The alert ChainStalled has the limit of ``compute_stall_s``.
"""

import time
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Literal

from flobc.analysis.stalled_round import find_stalled_round, join_names
from flobc.errors import FlobcError
from flobc.ports.pulse import TIMED_BLOCKS, Pulse, compute_round_s
from flobc.protocol.consensus.presence import is_over
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.params import ChainParams
from flobc.text.formatting import show_duration

if TYPE_CHECKING:
    from flobc.chain.readers import ChainReader

RESTING_HEIGHT = 100
"""From this block on, the validators of a release rest if the model has converged."""
_LATE_ROUNDS = 1.75
_LATE_S = 6.0
"""A block is late after both. A page needs up to 3 s more, and so shows that within two rounds, or ten seconds."""

State = Literal["training", "waiting", "converged", "finished", "stopped", "unreachable", "unknown"]


@dataclass(frozen=True)
class Health:
    """How a chain is doing.

    Attributes:
        state: One word for it.
        detail: A sentence that says since when, and for whom it waits.
        round_s: How long a round usually takes, if blocks arrive and that is known.
        is_stalled: Whether it has waited so long that somebody must act.
    """

    state: State
    detail: str
    round_s: float | None = None
    is_stalled: bool = False

    @property
    def title(self) -> str:
        """The state as the beginning of a sentence."""
        return "Not reachable" if self.state == "unreachable" else self.state.capitalize()

    def __str__(self) -> str:
        return f"{self.title}. {self.detail}"


def compute_stall_s(params: ChainParams) -> float:
    """Return after how long without a block a chain stands still."""
    return 60 + 5 * params.sync.round_timeout_ms / 1000


def judge_health(pulse: Pulse, params: ChainParams, height: int, rounds: int | None, *, is_converged: bool) -> Health:
    """Return a chain's health.

    Args:
        pulse: What its place knows about its pace.
        params: The params in force.
        height: Its newest block.
        rounds: The height at which its training ends, if that is known.
        is_converged: Whether its model has converged.

    >>> print(judge_health(Pulse(age_s=90, round_s=2, lacks="a vote"), ChainParams(), 7, None, is_converged=False))
    Waiting. No block has come for 90 s, since block 7: a vote.
    """
    if pulse.is_over or 0 < (rounds or 0) <= height:
        return Health("finished", f"The training has ended with block {height}.")
    newest = f"block {height}" if height else "the genesis"
    if not pulse.is_running:
        return Health("stopped", f"Nothing trains this copy of the chain, which ends with {newest}.")

    moving: State = "converged" if is_converged else "training"
    age_s = pulse.age_s
    is_timely = age_s is not None and age_s <= max(_LATE_S, _LATE_ROUNDS * (pulse.round_s or 0))
    # A ledger that has just started knows no round, and counts the age from its start.
    if age_s is None or (is_timely and pulse.round_s is None):
        return Health("unknown", f"The chain has reached {newest}; its source does not know its pace.")
    if is_timely:
        return Health(moving, f"Block {height} came {show_duration(age_s)} ago.", pulse.round_s)

    silence = f"No block has come for {'' if pulse.round_s else 'at least '}{show_duration(age_s)}, since {newest}"
    if not pulse.lacks:  # a run waits for nobody, however long it computes
        return Health(moving, f"{silence}.")
    if is_converged and pulse.is_quiet and height >= RESTING_HEIGHT:
        return Health("converged", f"{silence}. No validator works, as when a release rests.")
    return Health("waiting", f"{silence}: {pulse.lacks}.", is_stalled=age_s > compute_stall_s(params))


def read_health(reader: ChainReader, rounds: int | None, *, is_converged: bool) -> Health:
    """Return the health of the chain that a reader has just opened. See ``judge_health``."""
    try:
        pulse = reader.read_pulse()
    except FlobcError as error:
        return Health("unreachable", str(error))
    return judge_health(pulse, reader.find_configuration().params, reader.height, rounds, is_converged=is_converged)


def describe_lack(state: ChainState) -> str:
    """Return a clause that names the nodes of which the log lacks a record for the next block."""

    def name_others(what: str, heard: Iterable[bytes]) -> str:
        missing = set(state.validators).difference(heard)
        return f"round {state.height + 1} lacks the {what} of {join_names(map(state.get_name, missing))}"

    if (closed := state.closed) is not None:
        if closed.locked is not None:
            return name_others("seals", closed.seals)
        return name_others("results", closed.readys if len(closed.readys) < len(state.validators) else ())
    if (scoring := state.scoring) is not None:
        if scoring.masked is None:
            return name_others("assessments", scoring.current.measurements)
        masked = scoring.masked
        return name_others("shares of masks", masked.shares or masked.endorsers)

    undecided = [update for update in state.core.pending.values() if len(update.votes) < state.quorum]
    if undecided:
        return name_others("votes", undecided[0].votes)
    if stalled_round := find_stalled_round(state):
        return stalled_round.describe()
    if state.core.timeouts:
        return name_others("timeouts", state.core.timeouts)

    view = state.round_view
    awaited = set(view.active or view.due or state.core.trainers).difference(view.decided_trainers)
    if not awaited:
        return f"round {state.height + 1} waits for {'its deadline' if view.decided_trainers else 'a trainer to join'}"
    has_left = all(state.core.trainers[key].status.has_left for key in awaited)
    names = join_names(map(state.get_name, awaited))
    return f"round {state.height + 1} lacks the updates of {names}{', which stopped' if has_left else ''}"


class PulseMeter:
    """Keeps the pulse of the chain that a service follows. One thread adds states, and any may read.

    Args:
        clock: Gives the time in seconds.
        has_stopped_early: Says whether the training has ended with the block of a height, before its last round.
    """

    def __init__(
        self, clock: Callable[[], float] = time.monotonic, has_stopped_early: Callable[[int], bool] = lambda _: False
    ) -> None:
        self._clock = clock
        self._has_stopped_early = has_stopped_early
        self._recorded_height = 0
        self._state: ChainState | None = None
        self._times_s: deque[float] = deque(maxlen=TIMED_BLOCKS)
        self._newest_s = clock()
        self._round_s: float | None = None
        self._described: tuple[ChainState | None, Pulse] = (None, Pulse())

    def add(self, state: ChainState) -> None:
        """Note the state at the end of the log, as far as the service has read it."""
        if self._state is not None and state.height > self._state.height:
            self._newest_s = self._clock()
            self._times_s.append(self._newest_s)
            self._round_s = compute_round_s(self._times_s)
        self._state = state

    def note_recorded(self, height: int) -> None:
        """Note the newest block that clients can read. They must not hear of an early end before its block."""
        self._recorded_height = height

    def read(self) -> Pulse:
        """Return the pulse now."""
        state = self._state
        described_state, pulse = self._described
        if state is not None and state is not described_state:  # this looks at all trainers, and anyone may ask often
            is_quiet = bool(state.is_open and state.round_view.active) and not (
                state.core.pending or state.core.timeouts
            )
            pulse = Pulse(lacks=describe_lack(state), is_quiet=is_quiet, is_over=is_over(state))
            self._described = (state, pulse)
        has_ended = pulse.is_over or self._has_stopped_early(self._recorded_height)
        return replace(pulse, age_s=self._clock() - self._newest_s, round_s=self._round_s, is_over=has_ended)
