"""Joins and evidence: how trainers enter a chain, and how equivocation is punished (CHAIN-9, CHAIN-12).

Theory of operation: a ``Join`` record adds a trainer if the chain's admission mode and limits allow this.
``Evidence`` contains two conflicting records signed by one key, and convicts the owner of this key:

- The conflicting update of a convicted trainer is removed at once. The trainer loses trust when the round closes.
- A convicted validator is *muted*: its votes, reports and timeouts no longer count. Its seals still count, because the
  size of a quorum stays the same.

All checks use only the log and the signed bytes, so all nodes get the same result.
"""

from dataclasses import replace

from flobc.errors import RemoteProtocolError
from flobc.protocol.consensus.node_names import get_names
from flobc.protocol.consensus.reconfiguration import can_decide
from flobc.protocol.consensus.state import ChainState, KnownHeader, build_identity_key, is_in_window
from flobc.protocol.consensus.trainer_entry import TrainerEntry
from flobc.protocol.identity import validate_public_key, verify_signature
from flobc.protocol.messages import (
    Evidence,
    Invitation,
    Join,
    Seal,
    UpdateHeader,
    compute_update_id,
    countersigning_bytes,
    decode_record,
    verify_message,
)
from flobc.protocol.names import choose_name, is_valid_name
from flobc.protocol.trust_policies import admit


def _validate_invitation(state: ChainState, join: Join) -> Invitation:
    """Return the invitation of a join, after checking that it is genuine, still valid, and the trainer's to use."""
    invitation = join.invitation
    if invitation is None:
        raise RemoteProtocolError("CHAIN-9", expected="an invitation", actual="none")
    is_for_chain = invitation.operator == state.params.admission.operator and invitation.chain == state.chain
    if not is_for_chain or not verify_message(invitation):
        raise RemoteProtocolError("CHAIN-9", expected="an invitation signed by this chain's operator", actual="another")

    if state.core.height >= invitation.expires_height:
        raise RemoteProtocolError(
            "CHAIN-9", expected=f"a height below {invitation.expires_height}", actual=str(state.core.height)
        )
    num_uses = state.core.invitations.get(invitation.invite_key, 0)
    if num_uses >= invitation.max_joins:
        raise RemoteProtocolError(
            "CHAIN-9", expected=f"at most {invitation.max_joins} joins", actual=f"{num_uses} before this one"
        )

    message = countersigning_bytes(state.chain, join.trainer, invitation.invite_key, join.name)
    if not verify_signature(invitation.invite_key, message, join.countersignature):
        raise RemoteProtocolError("CHAIN-9", expected="the invitation key's countersignature", actual="another")
    return invitation


def _get_trainer_limit(state: ChainState) -> int:
    """Return the largest number of trainers that joins may bring the chain to (CHAIN-9).

    If a plan is scheduled, the trainers must also fit the plan's limit after it has admitted and removed its own.
    """
    limit = state.params.admission.max_trainers
    if state.core.scheduled is None:
        return limit
    plan = state.core.scheduled.plan
    return min(limit, plan.configuration.params.admission.max_trainers - len(plan.admitted) + len(plan.removed))


def count_free_places(state: ChainState) -> int:
    """Return how many more trainers may join in the open round (CHAIN-9)."""
    in_block = state.params.admission.max_joins_per_block - state.core.joins
    return max(0, min(in_block, _get_trainer_limit(state) - len(state.core.trainers)))


def apply_join(state: ChainState, join: Join) -> ChainState:
    """Admit a trainer (CHAIN-9). Under ``penalty``, the trust of all other trainers stays the same (TRUST).

    ``authenticate`` has checked that the key is new, and that the chain has a place for it.

    Raises:
        RemoteProtocolError: The key, the name or the invitation is invalid.
    """
    core = state.core
    if not is_valid_name(join.name):
        raise RemoteProtocolError("CHAIN-50", expected="a valid name", actual="another")

    is_invited = state.params.admission.mode == "invite"
    invitations = core.invitations
    if is_invited:
        invite_key = _validate_invitation(state, join).invite_key
        invitations = {**invitations, invite_key: invitations.get(invite_key, 0) + 1}
    validate_public_key(join.trainer)  # last, because it costs as much as a signature

    names = get_names(state.genesis, core)
    # A key that already has a name keeps it.
    name = names.get(join.trainer) or choose_name(join.name, names.values(), is_vouched=is_invited)

    core = replace(
        core,
        trust=admit(state.params.trust, core.trust, join.trainer, core.height),
        trainers={**core.trainers, join.trainer: TrainerEntry(admitted_height=core.height, by_genesis=False)},
        joins=core.joins + 1,
        invitations=invitations,
        names={**core.names, join.trainer: name},
    )
    return replace(state, core=core)


def is_equivocation(first: UpdateHeader | Seal, second: UpdateHeader | Seal) -> bool:
    """Return whether two records prove equivocation: one key signed both, although they conflict (CHAIN-12).

    Two records conflict if they name the same update identity or the same height, but have different contents. Both
    signatures must be valid.
    """
    if isinstance(first, UpdateHeader) and isinstance(second, UpdateHeader):
        has_same_identity = build_identity_key(first) == build_identity_key(second)
        is_conflict = has_same_identity and compute_update_id(first) != compute_update_id(second)
    elif isinstance(first, Seal) and isinstance(second, Seal):
        has_same_identity = first.validator == second.validator and first.height == second.height
        is_conflict = has_same_identity and first.header != second.header
    else:
        return False

    return is_conflict and first.chain == second.chain and verify_message(first) and verify_message(second)


def build_evidence(first: bytes, second: bytes) -> Evidence:
    """Return evidence with its two records in ascending order, so that each conflict has exactly one encoding."""
    return Evidence(*sorted((first, second)))


def apply_evidence(state: ChainState, evidence: Evidence) -> ChainState:
    """Convict a node that equivocated (CHAIN-12).

    A trainer loses trust when the round closes. A validator loses its votes.

    Raises:
        RemoteProtocolError: The two records do not conflict, a signature is invalid, or the node was already punished.
    """
    first = decode_record(evidence.first)
    second = decode_record(evidence.second)

    if evidence.first >= evidence.second:
        raise RemoteProtocolError("CHAIN-12", expected="the two records in ascending order", actual="another order")
    if not (isinstance(first, UpdateHeader | Seal) and isinstance(second, UpdateHeader | Seal)):
        raise RemoteProtocolError("CHAIN-12", expected="two update headers or two seals", actual=type(first).__name__)
    if first.chain != state.chain or not is_equivocation(first, second):
        raise RemoteProtocolError(
            "CHAIN-12", expected="two signed records that conflict", actual="two records that do not conflict"
        )

    if isinstance(first, Seal):
        return _mute_validator(state, first.validator, evidence)
    return _convict_trainer(state, first, evidence)


def _mute_validator(state: ChainState, validator: bytes, evidence: Evidence) -> ChainState:
    """Return the state in which a validator that equivocated has no vote, and the evidence goes into the next block."""
    core = state.core
    if validator not in state.validators or validator in core.muted:
        raise RemoteProtocolError(
            "CHAIN-12", expected="a validator that was not convicted before", actual=validator.hex()[:12]
        )

    muted = tuple(sorted((*core.muted, validator)))
    state = replace(state, core=replace(core, muted=muted, evidence=(*core.evidence, evidence)))

    # A plan is cancelled if too few of its validators would have a vote (CHAIN-13).
    if core.scheduled is not None and not can_decide(state, core.scheduled.plan):
        return replace(state, core=replace(state.core, scheduled=None))
    return state


def _convict_trainer(state: ChainState, header: UpdateHeader, evidence: Evidence) -> ChainState:
    """Return the state in which the trainer of ``header`` is convicted of equivocation, and that update is dropped.

    The evidence goes into the next block. The trainer loses trust only when the round closes.
    """
    core = state.core
    identity = build_identity_key(header)
    known_header = core.known.get(identity)

    if header.trainer not in core.trainers or not is_in_window(state, header.base_height):
        raise RemoteProtocolError(
            "CHAIN-12", expected="a member's update within the staleness window", actual="another update"
        )
    # One conviction per round is enough, and it bounds how much evidence one key can add to a block.
    if header.trainer in core.convicted or (known_header is not None and known_header.convicted):
        raise RemoteProtocolError("CHAIN-12", expected="a conflict that was not punished before", actual="one that was")

    # Record the identity even if the log has neither of the conflicting headers, so that neither can be listed later.
    if known_header is None:
        known_header = KnownHeader(header.update_id, header.trainer, header.base_height, core.position)

    core = replace(
        core,
        pending={
            update_id: pending_update
            for update_id, pending_update in core.pending.items()
            if build_identity_key(pending_update.header) != identity
        },
        known={**core.known, identity: replace(known_header, convicted=True)},
        evidence=(*core.evidence, evidence),
        convicted=tuple(sorted((*core.convicted, header.trainer))),
    )
    return replace(state, core=core)
