"""Masking keys, and the cohort that masks the updates from each block (MASK-2..MASK-4, MASK-12).

Theory of operation: masks cancel only if all trainers use the same keys, weights and ranges. So the state of each
block fixes these in a *cohort*, and a trainer uses only a cohort that a quorum has certified.

A masking key lives as long as its process. A node that starts again has a new one, which enters the next block's
cohort. If the open round cannot succeed without it, the round closes without a step. So the first block of a chain only
records keys.
"""

from dataclasses import replace

from flobc.errors import RemoteProtocolError
from flobc.protocol.blocks import Body
from flobc.protocol.configuration import Configuration
from flobc.protocol.consensus.state import ChainState, CoreState, MaskingKeyEntry
from flobc.protocol.identity import validate_public_key
from flobc.protocol.masking import MAX_EXPONENT, Cohort, CohortTrainer, decode_peak
from flobc.protocol.messages import MaskingKey
from flobc.protocol.params import MAX_MASKING_TRAINERS, ChainParams
from flobc.protocol.sync_schemes import has_enough
from flobc.protocol.trust import WEIGHT_ONE, Standing, compute_weights, get_agreed_sizes

LEVELS = 2**15 - 1 - MAX_MASKING_TRAINERS
"""The trainers divide this many levels by weight. Each gets at least one, and their sum fits into 16 signed bits."""


def is_new_key(state: ChainState, record: MaskingKey) -> bool:
    """Return whether a record is later than its sender's last one, and has another key (MASK-2)."""
    last = state.core.masking_keys.get(record.member)
    return last is None or (record.height > last.height and record.key != last.key)


def is_announceable(state: ChainState, record: MaskingKey) -> bool:
    """Return whether a record with a valid signature would give its sender a new masking key now (MASK-2)."""
    core = state.core
    is_member = record.member in core.trainers or record.member in state.validators
    return core.cohort is not None and is_member and is_new_key(state, record) and record.height <= core.height


def apply_masking_key(state: ChainState, record: MaskingKey) -> ChainState:
    """Replace a member's masking key. It is used from the next block that closes (MASK-2).

    Raises:
        RemoteProtocolError: The chain has no secure aggregation, the sender is not a member, the record is outdated, or
            the key is not acceptable.
    """
    if not is_announceable(state, record):
        raise RemoteProtocolError(
            "MASK-2", expected="a member's new key for secure aggregation", actual=f"one at {record.height}"
        )
    validate_public_key(record.key)

    entry = MaskingKeyEntry(record.key, record.height, record.num_examples)
    return replace(state, core=replace(state.core, masking_keys={**state.core.masking_keys, record.member: entry}))


def is_usable(cohort: Cohort, configuration: Configuration) -> bool:
    """Return whether a cohort has enough trainers for a sum, and enough validators to open it (MASK-3)."""
    has_trainers = len(cohort.trainers) >= configuration.params.sync.min_updates
    return has_trainers and len(cohort.validators) >= configuration.quorum


def needs_new_cohort(state: ChainState) -> bool:
    """Return whether the open round must close without a step, so that a new cohort can be drawn (MASK-4).

    The cohort fixes the masking keys of a round, and a member that restarts announces a new key. The round is given up
    if the next cohort could make a step, and this one either lacks a trainer that it needs, or has too few validators
    with unchanged keys to unmask the sum.
    """
    core = state.core
    cohort = core.cohort
    if cohort is None:
        return False

    members_with_new_key = {key for key, entry in core.masking_keys.items() if cohort.get_masking_key(key) != entry.key}
    keyed_validators = core.masking_keys.keys() & state.validators
    decided_trainers = state.round_view.decided_trainers
    # An absent trainer may have to wait for some blocks before its status changes back. A new key or a decided update
    # shows that it runs, so it counts as present here.
    running_members = members_with_new_key.union(decided_trainers)
    present_trainers = {
        key for key, entry in core.trainers.items() if key in running_members or not entry.status.is_absent
    }

    sync = state.params.sync
    next_trainers = tuple(sorted(present_trainers & core.masking_keys.keys()))
    best_view = replace(state.round_view, decided_trainers=next_trainers, decided_updates=len(next_trainers))
    can_next_succeed = has_enough(sync, best_view) and len(keyed_validators) >= state.quorum
    if not can_next_succeed:
        return False

    has_new_trainer = not members_with_new_key.isdisjoint(core.trainers)
    gains_needed_trainer = has_new_trainer and not has_enough(sync, state.round_view)
    can_still_unmask = len(keyed_validators - members_with_new_key) >= state.quorum
    if can_still_unmask and not gains_needed_trainer:
        return False

    # Until its deadline, the round waits for the members that may still announce a key.
    has_heard_from_all = len(keyed_validators) == len(state.validators) and present_trainers <= running_members
    is_past_deadline = core.step > 0
    return is_past_deadline or has_heard_from_all


def draw_cohort(core: CoreState, configuration: Configuration, body: Body) -> CoreState:
    """Return the core state with the cohort for the block of a round that has closed (MASK-3).

    Args:
        core: The core state after the round. Without secure aggregation, it is returned as it is.
        configuration: The configuration of the next round.
        body: The body of the round's block, whose peaks give the next ranges.
    """
    if core.cohort is None:
        return core

    members = {*core.trainers, *configuration.validators}
    keys = {member: entry for member, entry in sorted(core.masking_keys.items()) if member in members}
    trainers = {member: entry for member, entry in keys.items() if member in core.trainers}
    levels = _compute_levels(configuration.params, core, trainers)

    cohort = Cohort(
        trainers={member: CohortTrainer(entry.key, levels[member]) for member, entry in trainers.items()},
        validators={member: entry.key for member, entry in keys.items() if member not in trainers},
        exponents=_compute_exponents(core.cohort.exponents, body),
    )
    return replace(core, masking_keys=keys, cohort=cohort)


def _compute_levels(params: ChainParams, core: CoreState, trainers: dict[bytes, MaskingKeyEntry]) -> dict[bytes, int]:
    """Return how many of the ``LEVELS`` quantisation levels each trainer gets: its share by weight, and at least one.

    The weights follow from the sizes of the trainers' data. Masked chains keep no trust, so all trust is set to 1.
    """
    agreed_sizes = get_agreed_sizes(params.weights)
    standings = [
        Standing(
            trust=1, num_examples=core.trainers[key].num_examples or entry.num_examples, agreed=agreed_sizes.get(key, 0)
        )
        for key, entry in trainers.items()
    ]
    weights = compute_weights(params.weights, submitters=standings, active=standings)
    return {key: max(1, weight * LEVELS // WEIGHT_ONE) for key, weight in zip(trainers, weights, strict=True)}


def _compute_exponents(exponents: tuple[int, ...], body: Body) -> tuple[int, ...]:
    """Return the exponents of the ranges within which the next round's masked updates are quantised (MASK-12).

    Each exponent moves as the peak that the trainers reported for its range asks. If the round opened no sum, the
    exponents stay. If the block takes no step, they can only fall.
    """
    if body.unmasking is None:
        return exponents

    # Garbage must not widen the ranges, or honest updates would be rounded to noise after it has stopped.
    has_step = any(decision.is_aggregated for decision in body.decisions)

    def follow(exponent: int, peak: int) -> int:
        change = decode_peak(peak) if has_step else min(decode_peak(peak), 0)
        return max(-MAX_EXPONENT, min(exponent + change, MAX_EXPONENT))

    return tuple(map(follow, exponents, body.unmasking.peaks, strict=False))
