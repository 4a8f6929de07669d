"""Trainers that leave, miss a deadline and return (SYNC-21 to SYNC-26).

Theory of operation: each trainer has a status, which decides whether rounds wait for it. A trainer that stops says
so in a signed ``Presence``, and says in another one that it is back. A trainer that was killed says nothing, and looks
like a slow one. So a trainer that misses a deadline becomes *overdue*. If it runs, it reads this in the block and
answers, and rounds still wait for it. If it has not answered after a short grace period, it is *missing*.

The status never enters trust, probation or weights. Absent trainers stay active for as long as silent ones do, so the
limits on the other trainers' weights and norms still count them.

A suspicion that a member can refute comes from SWIM (Das, Gupta and Motivala, DSN 2002).
docs/development/design/consensus.md has the rejected alternatives.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from flobc.errors import RemoteProtocolError
from flobc.protocol.blocks import Closing, Decision
from flobc.protocol.consensus.state import ChainState, is_decided
from flobc.protocol.consensus.trainer_entry import TrainerEntry
from flobc.protocol.encoding import replace_fields
from flobc.protocol.messages import Presence, Status, Timeout
from flobc.protocol.params import ChainParams
from flobc.protocol.sync_schemes import SyncParams, get_target

GRACE_STEP = 2**32 - 1
"""The step that Timeouts for the grace period name. No round reaches it."""
MAX_DOUBLINGS = 6
"""The delay of a return doubles at most this many times, so that a repaired trainer is not excluded for long."""


def may_return(params: SyncParams, entry: TrainerEntry, height: int) -> bool:
    """Return whether an absent trainer may ask rounds to wait for it again, after round ``height`` closed (SYNC-24).

    Its first returns without a scored update are free. From return number ``liveness_rounds`` on, it must stay absent
    for that many rounds, and the delay doubles with each further return, up to ``MAX_DOUBLINGS`` times.
    """
    doublings = entry.returns + 1 - params.liveness_rounds
    if doublings < 0:
        return True

    delay_rounds = params.liveness_rounds << min(doublings, MAX_DOUBLINGS)
    return height >= entry.absent_height + delay_rounds


def are_too_few_left(params: ChainParams, num_trainers: int, num_finished: int) -> bool:
    """Return whether a chain ends once this many of its trainers have finished (SYNC-27)."""
    # Only a script finishes, and scripts have no differential privacy. So with noise, the claim can only be false.
    if params.privacy.noise:
        return False
    return num_finished > 0 and num_trainers - num_finished < params.sync.min_updates


def is_over(state: ChainState) -> bool:
    """Return whether so many trainers have finished that the open round cannot get enough updates (SYNC-27)."""
    trainers = state.core.trainers
    finished = {key for key, entry in trainers.items() if entry.status is Status.FINISHED}
    finished -= {item.header.trainer for item in state.core.pending.values()}  # their last updates still count

    return state.is_open and are_too_few_left(state.params, len(trainers), len(finished))


def is_newest_presence(state: ChainState, record: Presence) -> bool:
    """Return whether a member's record is newer than all that the log has about this trainer (SYNC-22)."""
    entry = state.core.trainers.get(record.trainer)
    if entry is None:
        return False
    return record.number > entry.presence_number and record.height >= max(entry.presence_height, entry.admitted_height)


def is_applicable(state: ChainState, record: Presence) -> bool:
    """Return whether a record with a valid signature would change its trainer's status now (SYNC-22 to SYNC-24)."""
    if not is_newest_presence(state, record) or record.height > state.core.height:
        return False

    entry = state.core.trainers[record.trainer]
    if record.status is not Status.PRESENT:
        return record.status.has_left and not entry.status.has_left

    # What a trainer sent before it missed a deadline does not show that it still runs.
    is_current = entry.status.has_left or record.height > entry.absent_height
    return entry.status is not Status.PRESENT and is_current and may_return(state.params.sync, entry, state.core.height)


def apply_presence(state: ChainState, record: Presence) -> ChainState:
    """Let a trainer leave or return (SYNC-22 to SYNC-24).

    Raises:
        RemoteProtocolError: The sender is not a trainer, or the record is outdated or changes nothing.
    """
    core = state.core
    if not is_applicable(state, record):
        actual = f"{record.status.name.lower()} with number {record.number} at height {record.height}"
        raise RemoteProtocolError(
            "SYNC-22", expected="a trainer's newest record, with a change that is allowed now", actual=actual
        )

    entry = replace(core.trainers[record.trainer], status=record.status, presence_number=record.number)
    if record.status is Status.PRESENT:
        entry = replace_fields(entry, returns=entry.returns + 1, missed=0)
    else:
        entry = replace_fields(entry, absent_height=core.height)
    return replace(state, core=replace(core, trainers={**core.trainers, record.trainer: entry}))


def apply_grace_timeout(state: ChainState, timeout: Timeout) -> ChainState:
    """Count a validator whose grace period has ended. With a quorum, the overdue trainers are missing (SYNC-25).

    Raises:
        RemoteProtocolError: The round is not open or has no overdue trainers, or the validator is muted or has been
            counted before.
    """
    core = state.core
    is_for_open_round = state.is_open and timeout.height == core.height + 1
    if not is_for_open_round or not state.overdue:
        raise RemoteProtocolError(
            "SYNC-25", expected="an open round with overdue trainers", actual=f"height {timeout.height}"
        )
    if timeout.validator in core.grace_timeouts or timeout.validator in core.muted:
        raise RemoteProtocolError(
            "SYNC-25", expected="one timeout per round, from an unconvicted validator", actual="another"
        )

    core = replace(core, grace_timeouts=tuple(sorted((*core.grace_timeouts, timeout.validator))))
    if len(core.grace_timeouts) >= state.quorum:
        missing = {key: replace(core.trainers[key], status=Status.MISSING) for key in state.overdue}
        core = replace(core, trainers=core.trainers | missing)
    return replace(state, core=core)


def update_statuses(state: ChainState, closing: Closing, decisions: Sequence[Decision]) -> ChainState:
    """Return the state with the trainers' new statuses, when the open round's updates are fixed (SYNC-24, SYNC-25).

    A trainer that missed the deadline becomes overdue, or missing if it may not return yet. An absent trainer becomes
    present again if an update that it began after it left was decided.

    This must run before the scoring phase. After it, updates that came too late for the block would look as if they had
    been in time.
    """
    core = state.core
    trainers = dict(core.trainers)

    for key in _list_late_trainers(state, closing):
        entry = replace_fields(trainers[key], absent_height=core.height)
        status = Status.OVERDUE if may_return(state.params.sync, entry, core.height + 1) else Status.MISSING
        trainers[key] = replace_fields(entry, status=status)

    scored_trainers = {decision.trainer for decision in decisions if decision.is_scored}
    decided_headers = [update.header for update in core.pending.values() if is_decided(state, update)]
    for header in decided_headers:
        entry = trainers[header.trainer]
        trainers[header.trainer] = replace_fields(
            entry,
            # An update from an older base may have been on its way when the trainer stopped.
            status=Status.PRESENT if header.base_height > entry.absent_height else entry.status,
            returns=0 if header.trainer in scored_trainers else entry.returns,
            last_decided_height=core.height + 1,
        )

    if decisions:
        trainers |= _count_attendance(state, closing, trainers)
    return replace(state, core=replace(core, trainers=trainers))


def _count_attendance(
    state: ChainState, closing: Closing, trainers: Mapping[bytes, TrainerEntry]
) -> dict[bytes, TrainerEntry]:
    """Count the open round as attended or absent for each drawn trainer, and return the entries that change.

    No rule reads these numbers. They keep a long absence visible after the trainer has returned (SYNC-32).
    """
    changed_entries = {}
    for key in state.round_view.decided_trainers:
        entry = trainers[key]
        changed_entries[key] = replace_fields(entry, rounds_attended=entry.rounds_attended + 1)

    drawn_trainers = state.core.samples.get(state.core.height, trainers)  # without a sample, all are drawn
    for key in drawn_trainers:
        entry = trainers[key]
        # A round that closes with a majority leaves out the slowest trainers on purpose.
        is_only_slower = closing is Closing.MAJORITY and entry.missed < state.params.sync.liveness_rounds
        if key not in changed_entries and not is_only_slower:
            changed_entries[key] = replace_fields(entry, rounds_absent=entry.rounds_absent + 1)
    return changed_entries


def _list_late_trainers(state: ChainState, closing: Closing) -> list[bytes]:
    """Return the awaited trainers that have missed the deadline of the open round (SYNC-25)."""
    view = state.round_view
    is_at_deadline = closing is Closing.DEADLINE or (closing is Closing.KEYS and state.core.step > 0)
    # A scheme without a target number of updates always waits for the deadline, so no trainer is to blame for that.
    if not is_at_deadline or get_target(state.params.sync, view) is None:
        return []
    return sorted(set(view.active) - set(view.decided_trainers))
