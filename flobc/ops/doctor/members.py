"""Which trainers and validators have not taken part in the recent blocks."""

from collections.abc import Iterator, Sequence

from flobc.ops.doctor.findings import CheckResult
from flobc.ports.ledger_client import LedgerPeer
from flobc.protocol.blocks import Backstop, Block
from flobc.protocol.consensus.state import ChainState
from flobc.runtime.participation_monitor import compute_quiet_span
from flobc.text.formatting import show_count

VOTE_BLOCKS = 20
"""How many blocks are searched for votes. A round can close before the slowest validator votes."""
MAX_NAMED = 5


def compare_members(state: ChainState, ledger: LedgerPeer) -> Iterator[CheckResult]:
    """Yield how many trainers recently had an update in a block, and how many validators voted."""
    heights = range(max(1, state.height - VOTE_BLOCKS + 1), state.height + 1)
    blocks = [block for block in map(ledger.get_block, heights) if block is not None]
    yield from _check_trainers(state, blocks)
    yield _check_validators(state, blocks)
    yield from _check_assessments(state, blocks)


def _check_trainers(state: ChainState, blocks: Sequence[Block]) -> Iterator[CheckResult]:
    """Yield how many trainers recently had an update in a block, and how many of these blocks took no step.

    A trainer whose updates are rejected takes part too. The notice for lost weight reports it, with the cause.
    """
    span = compute_quiet_span(state.params.sync)
    window_start = state.height - span
    recent_blocks = [block for block in blocks if block.height > window_start]
    cancelled_blocks = [block for block in recent_blocks if block.header.backstop is Backstop.NO_STEP]

    num_active = 0
    inactive_names = []
    for key, entry in state.core.trainers.items():
        if entry.last_decided_height is not None and entry.last_decided_height > window_start:
            num_active += 1
        elif entry.admitted_height <= window_start:  # a trainer that was admitted recently is not missed yet
            inactive_names.append(state.get_name(key))
    what = f"had an update in the last {span} blocks"
    yield _describe_activity("trainers", num_active, len(state.core.trainers), what, inactive_names)

    if cancelled_blocks:
        cause = "the backstop cancelled it, because the accepted updates together raised the validators' loss"
        blocks_text = show_count(len(recent_blocks), "block")
        yield CheckResult("ok", "steps", f"{len(cancelled_blocks)} of the last {blocks_text} took no step: {cause}")


def _check_validators(state: ChainState, blocks: Sequence[Block]) -> CheckResult:
    """Return how many validators have a vote or a seal in these blocks."""
    active_keys: set[bytes] = set()
    for block in blocks:
        active_keys.update(vote.validator for votes in block.body.votes for vote in votes.votes)
        active_keys.update(seal.validator for seal in block.certificate)

    count = len(state.validators)
    silent_names = [state.get_name(key) for key in state.validators if key not in active_keys]
    # Before the first block, nobody is expected to have voted.
    names_to_report = silent_names if state.height > 0 else []
    what = f"voted in the last {VOTE_BLOCKS} blocks"
    return _describe_activity("validators", count - len(silent_names), count, what, names_to_report)


def _check_assessments(state: ChainState, blocks: Sequence[Block]) -> Iterator[CheckResult]:
    """Yield a warning for each validator that seals blocks, but has missed the last pass of most of them (JOINT-5).

    Because it writes to the log, such a validator does not stay marked as absent, and each pass waits for it again.
    """
    scored_blocks = [block for block in blocks if block.body.passes and block.header.validators == state.validators]
    sealers = {seal.validator for block in scored_blocks for seal in block.certificate}

    for key in sorted(sealers.difference(state.core.muted)):
        num_missed = sum(key not in block.body.passes[-1].measurements for block in scored_blocks)
        if num_missed > max(1, len(scored_blocks) // 2):  # one is usual for a validator that has just started
            yield CheckResult(
                "warning",
                "assessments",
                f"{state.get_name(key)} has not assessed {num_missed} of the last {len(scored_blocks)} rounds in time. "
                "Its data is not heard, and each pass waits for it; see its log, or give it more CPU.",
            )


def _describe_activity(role: str, active: int, count: int, what: str, missed: Sequence[str]) -> CheckResult:
    """Return how many of ``count`` members did ``what``. It is a warning if there are ``missed`` members to name."""
    message = f"{active} of {count} {what}"
    if not missed:
        return CheckResult("ok", f"active {role}", message)
    return CheckResult("warning", f"active {role}", f"{message}; see the logs of {show_names(missed)}.")


def show_names(names: Sequence[str]) -> str:
    """Return the first ``MAX_NAMED`` names, and an ellipsis if there are more."""
    return ", ".join(names[:MAX_NAMED]) + (", ..." if len(names) > MAX_NAMED else "")
