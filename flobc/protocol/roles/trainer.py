"""The trainer's duties: join, train from the newest certified model, and publish a bounded number of updates."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from flobc.protocol.consensus.state import ChainState, build_identity_key
from flobc.protocol.consensus.trainer_sampling import is_in_sample
from flobc.protocol.consensus.voting import is_base_open
from flobc.protocol.messages import Join, UpdateHeader
from flobc.protocol.params import ChainParams
from flobc.protocol.roles.duty_types import Duty, Publish, Train
from flobc.protocol.roles.masking_duties import find_announcement, may_mask
from flobc.protocol.sync_schemes import is_k_allowed


@dataclass(frozen=True)
class TrainerRole:
    """What a trainer remembers.

    Attributes:
        key: Its public signing key.
        join: Its request for admission, if it may need one.
        signed: The highest (base height, k) for which it ever signed a header.
        updates: How many updates it has published (PRIV-16).
        masking_key: With secure aggregation, the public masking key of its process (MASK-2).
        examples: The number of examples that it claims when it announces this key.
    """

    key: bytes
    join: Join | None = None
    signed: tuple[int, int] = (-1, 0)
    updates: int = 0
    masking_key: bytes = b""
    examples: int = 0


def on_published(role: TrainerRole, header: UpdateHeader) -> TrainerRole:
    """Return the role after the trainer signed ``header``, in this run or before a restart."""
    return replace(
        role,
        signed=max(role.signed, (header.base_height, header.k)),
        updates=max(role.updates, header.updates),
    )


def get_duty_inputs(role: TrainerRole, state: ChainState) -> tuple[object, ...]:
    """Return the immutable objects that determine the duties.

    The duties can change only when one of these objects is replaced.
    """
    return (role, state.head, state.core.trainers, state.core.samples, state.params)


def is_of_use(role: TrainerRole, state: ChainState, duty: Train) -> bool:
    """Return whether a running training should continue (ROUND-31).

    The first training from a base (k = 0) continues while its update could still be decided. A further training from
    the same base only fills the time until the next block.
    """
    if duty.k > 0 and duty.base_height < state.height:
        return False
    return is_base_open(state, role.key, duty.base_height)


def choose_residual(state: ChainState, headers: Sequence[UpdateHeader]) -> UpdateHeader | None:
    """Return the earlier update whose residual a trainer adds to its next update, or None if there is none (AGG-15).

    A *residual* is what a lossy codec left out of an update. Only that of an update which the chain used, or may still
    use, is carried on. The residual of a rejected update would be rejected again, and that of an update which came too
    late would move the model without the update's largest part.

    Args:
        state: The chain's newest state.
        headers: The trainer's updates from its last base, in ascending order of k.
    """
    newest = headers[-1]
    core = state.core
    entry = core.trainers.get(newest.trainer)

    was_base_used = entry is not None and entry.last_used_base >= newest.base_height
    if was_base_used:
        if newest.k == 0:  # the only update from this base
            return newest
        for header in reversed(headers):
            known_header = core.known.get(build_identity_key(header))
            if known_header is not None and known_header.accepted_height is not None:
                return header
        return None

    is_decided = build_identity_key(newest) in core.known and newest.update_id not in core.pending
    may_still_be_used = is_base_open(state, newest.trainer, newest.base_height) and not is_decided
    return newest if may_still_be_used else None


def is_k_wanted(params: ChainParams, k: int) -> bool:
    """Return whether a trainer publishes update number ``k`` (counted from 0) from one base.

    Each private update costs as much of the privacy budget as any other. So there is only one per base (PRIV-17).
    """
    if params.privacy.noise:
        return k == 0
    return is_k_allowed(params.sync, k)


def get_duties(role: TrainerRole, state: ChainState) -> tuple[Duty, ...]:
    """Return what the trainer has to do now: join, or train from the newest certified model (ROUND-1..ROUND-3).

    A trainer signs updates in ascending order of (base height, k). If the newest block is below the last signed base,
    the trainer waits, because the ledger has lost its data and is still catching up (ROUND-2).
    """
    entry = state.core.trainers.get(role.key)
    if entry is None:
        # A newcomer announces its masking key at once, because the block that shows its admission may need this key.
        join_duties = () if role.join is None else (Publish(role.join),)
        return join_duties + _get_announcing_duties(role, state)
    if state.core.cohort is not None and not may_mask(state, role.key, role.masking_key):
        return _get_announcing_duties(role, state)

    base_height = state.height
    signed_base, signed_k = role.signed
    is_outdated = base_height <= entry.last_used_base or base_height < signed_base
    if is_outdated or not is_in_sample(state.core.samples, role.key, base_height):
        return ()

    # k numbers the trainer's updates from one base, from 0.
    k = signed_k + 1 if base_height == signed_base else 0
    if not is_k_wanted(state.params, k):
        return ()
    return (Train(base_height, state.head.header.model, k, updates=max(role.updates, entry.updates) + 1),)


def _get_announcing_duties(role: TrainerRole, state: ChainState) -> tuple[Publish, ...]:
    announcement = find_announcement(state, role.key, role.masking_key, role.examples)
    return () if announcement is None else (Publish(announcement),)
