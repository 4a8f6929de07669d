"""Reconfiguration: a certified block changes the validators, the trainers or the params (CHAIN-13..CHAIN-18).

Theory of operation: a plan passes through four stages, all inside the running chain:

1. *Proposed.* Each validator that agrees writes an ``Approve`` to the log. Only its newest one counts.
2. *Scheduled.* A quorum approves the plan. The validators that it adds are now *incoming*: trainers encrypt their
   updates for them too, but they do not vote yet.
3. *Confirmed.* Every incoming validator has approved the plan itself. Its service does this when it has read the log
   and evaluated the newest model. So a wrong key or a slow start cannot stop the chain.
4. *In force.* When the incoming validators can judge every update that may still be decided, the round that closes next
   puts the new configuration into its header. The old validators certify this block, the new ones all later blocks.

*Why it is safe.* Only one header per height is ever certified, and an honest validator seals a block only after its
parent is certified. So all honest validators agree on who certifies each height, and the quorums of two configurations
never decide the same height. docs/development/design/consensus.md has the full argument.

The design follows the change of validators in CometBFT, and etcd's members that catch up before they vote.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace

from flobc.errors import RemoteProtocolError, UsageError
from flobc.protocol.configuration import MAX_RECONFIGURATIONS, Plan
from flobc.protocol.consensus.erasure import get_agreed_height
from flobc.protocol.consensus.node_names import name_added_nodes
from flobc.protocol.consensus.state import ApprovalEntry, ChainState, CoreState, PendingUpdate, ScheduledPlan
from flobc.protocol.consensus.trainer_entry import TrainerEntry
from flobc.protocol.encoding import compute_digest
from flobc.protocol.genesis import (
    validate_admission,
    validate_agreements,
    validate_codec,
    validate_keys,
    validate_validators,
)
from flobc.protocol.messages import Approve
from flobc.protocol.names import validate_member_names
from flobc.protocol.parameter_fields import validate_parameters
from flobc.protocol.params import ChainParams
from flobc.protocol.sync_schemes import get_oldest_base
from flobc.protocol.trust_policies import carry
from flobc.protocol.update_protection import validate_protection_change

MAX_WAITING_BLOCKS = 16
"""A confirmed plan waits at most this many blocks for updates that the incoming validators cannot read."""


def _list_fixed_params(params: ChainParams) -> dict[str, object]:
    """Return the params that never change. Trainers rely on them before they know which round decides an update."""
    return {
        "codec": params.codec,
        "density": params.density_shift,
        "secure aggregation": params.secure_aggregation,
        "encryption": params.payloads,
        "differential privacy": params.privacy,
        "publishing of losses": params.publish_loss,
        "score scale": params.scoring.probe_shift,
    }


def validate_plan(state: ChainState, plan: Plan) -> None:
    """Check that the chain can carry out a plan now, and can run afterwards (CHAIN-13).

    Raises:
        UsageError: The plan is for another chain or configuration, changes nothing or a fixed param, or leaves members
            or params with which no chain can run.
    """
    _validate_applies(state, plan)

    params = plan.configuration.params
    fixed_params = _list_fixed_params(state.params)
    for name, value in _list_fixed_params(params).items():
        if value != fixed_params[name]:
            raise UsageError(f"The {name} of a chain cannot change; leave it out of the plan, or start another chain.")

    validators = plan.configuration.validators
    trainers = _list_trainers(state, plan)
    validate_validators(validators, trainers, "plan")
    added_validators = [key for key in validators if key not in state.validators]
    validate_member_names(plan.names, (added_validators, plan.admitted), "plan")
    if not can_decide(state, plan):
        raise UsageError(
            "The plan keeps so many convicted validators, whose votes do not count, that the others are not a quorum; "
            "remove them, or add validators."
        )

    validate_protection_change(state.params, params, len(validators))
    validate_admission(params, len(trainers))
    validate_parameters(params)
    validate_codec(params)
    validate_agreements(params, "plan")


def _validate_applies(state: ChainState, plan: Plan) -> None:
    """Check that a plan changes the configuration in force, and that the chain allows one more change."""
    if plan.chain != state.chain:
        raise UsageError(
            f"The plan is for chain {plan.chain.hex()[:12]}, not for {state.chain.hex()[:12]}; give the chain for "
            "which it was made."
        )
    if plan.configured_at != state.configured_at:
        raise UsageError(
            f"The plan changes the configuration of block {plan.configured_at}, but that of block "
            f"{state.configured_at} is in force; propose it again."
        )

    if len(state.reconfigurations) >= MAX_RECONFIGURATIONS:
        raise UsageError(
            f"This chain was reconfigured {MAX_RECONFIGURATIONS} times, which is the limit; start another."
        )
    if plan == Plan(plan.chain, plan.configured_at, state.configuration):
        raise UsageError("The plan changes nothing; name a validator, a trainer or a parameter to change.")


def can_decide(state: ChainState, plan: Plan) -> bool:
    """Return whether a plan's validators that are not convicted are a quorum (CHAIN-13)."""
    return len(set(plan.configuration.validators).difference(state.core.muted)) >= plan.configuration.quorum


def _list_trainers(state: ChainState, plan: Plan) -> set[bytes]:
    """Check the lists of trainers in a plan, and return the trainers after it."""
    validate_keys("admitted trainers", plan.admitted, "plan")
    validate_keys("removed trainers", plan.removed, "plan")
    for key in plan.removed:
        if key not in state.core.trainers or key in plan.admitted:
            raise UsageError(f"{key.hex()} is not a trainer that the plan can remove; check the key.")

    return {*state.core.trainers, *plan.admitted}.difference(plan.removed)


def apply_approve(state: ChainState, approve: Approve) -> ChainState:
    """Replace a validator's approval, and schedule, confirm or cancel the plan (CHAIN-14, CHAIN-15).

    Raises:
        RemoteProtocolError: The approval is not newer than the validator's last one or says the same, the plan is
            invalid, or an incoming validator approves another plan than the scheduled one.
    """
    core = state.core
    previous_approval = core.approvals.get(approve.validator, ApprovalEntry(number=0, plan=None))
    digest = None if approve.plan is None else compute_digest(approve.plan)
    if approve.number <= previous_approval.number or digest == previous_approval.plan:
        raise RemoteProtocolError(
            "CHAIN-14", expected="an approval that is newer than the last one, and differs", actual="another"
        )

    # A validator that the scheduled plan adds may only confirm this plan. Its approval is numbered with the log
    # position at which the plan was scheduled, so that it cannot be replayed later.
    scheduled = core.scheduled
    is_scheduled = scheduled is not None and approve.plan == scheduled.plan
    is_confirmation = is_scheduled and scheduled is not None and approve.number == scheduled.position
    if approve.validator not in state.validators and not is_confirmation:
        raise RemoteProtocolError(
            "CHAIN-15", expected="an incoming validator's approval of the scheduled plan", actual="another"
        )

    approvals = {**core.approvals, approve.validator: ApprovalEntry(approve.number, digest)}
    state = replace(state, core=replace(core, approvals=approvals))
    if approve.plan is not None and not is_scheduled:
        _validate_approved_plan(state, approve.plan)
    return _confirm_if_ready(_schedule(state, approve.plan))


def _validate_approved_plan(state: ChainState, plan: Plan) -> None:
    """Check that a plan applies to the chain now. Once a quorum approves the plan, validate all of it (CHAIN-14).

    Checking one key of a plan costs as much as checking a signature, so a single validator must not be able to cause
    the whole validation.
    """
    has_quorum = count_approvals(state, plan) >= state.quorum
    try:
        if has_quorum:
            validate_plan(state, plan)
        else:
            _validate_applies(state, plan)
    except UsageError as error:
        raise RemoteProtocolError("CHAIN-13", expected="a plan that can be carried out", actual=str(error)) from error


def count_approvals(state: ChainState, plan: Plan) -> int:
    """Return how many validators approve a plan. Incoming validators do not count."""
    digest = compute_digest(plan)
    approvals = state.core.approvals
    return sum(approvals[key].plan == digest for key in state.validators if key in approvals)


def list_unconfirmed(state: ChainState) -> tuple[bytes, ...]:
    """Return the incoming validators for whose approval the scheduled plan waits (CHAIN-15)."""
    return tuple(key for key in state.incoming if key not in state.core.approvals)


def _schedule(state: ChainState, approved_plan: Plan | None) -> ChainState:
    """Return the state with the plan that a quorum approves now as the scheduled plan, or with none.

    ``approved_plan`` is the plan of the approval that just arrived, or None for a withdrawal. No other plan can have
    gained a quorum.
    """
    core = state.core
    if core.scheduled is not None and count_approvals(state, core.scheduled.plan) >= state.quorum:
        return state

    scheduled = None
    if approved_plan is not None and count_approvals(state, approved_plan) >= state.quorum:
        scheduled = ScheduledPlan(approved_plan, position=core.position + 1)

    # The confirmations of incoming validators end with the plan that they confirmed.
    approvals = _restrict(core.approvals, state.validators)
    return replace(state, core=replace(core, scheduled=scheduled, approvals=approvals))


def _confirm_if_ready(state: ChainState) -> ChainState:
    """Mark the scheduled plan as confirmed once all incoming validators have approved it (CHAIN-15)."""
    core = state.core
    if core.scheduled is None or is_confirmed(state) or list_unconfirmed(state):
        return state

    # Updates from the next block on are certain to be encrypted for the incoming validators too. If the plan adds no
    # validators, it need not wait for any base.
    first_base = core.height + 1 if state.incoming else 0
    return replace(state, core=replace(core, scheduled=replace(core.scheduled, first_base=first_base)))


def is_confirmed(state: ChainState) -> bool:
    """Return whether a plan is scheduled, and all validators that it adds have approved it (CHAIN-15)."""
    return state.core.scheduled is not None and state.core.scheduled.first_base is not None


def is_due(state: ChainState) -> bool:
    """Return whether the round that closes now carries out the scheduled plan (CHAIN-16).

    A confirmed plan is due when the incoming validators can read every update that may still be decided, or when it has
    waited for ``MAX_WAITING_BLOCKS`` blocks.
    """
    scheduled = state.core.scheduled
    if scheduled is None or scheduled.first_base is None:
        return False

    height = state.core.height + 1
    oldest_base = max(get_oldest_base(state.params.sync, height), height - MAX_WAITING_BLOCKS)
    return oldest_base >= scheduled.first_base


def carry_out(state: ChainState, scheduled: ScheduledPlan, core: CoreState) -> CoreState:
    """Apply a plan, and return the core state with which the new configuration begins (CHAIN-18).

    Trainers are admitted and removed, and their trust is carried over. Pending updates that the new configuration may
    not decide are dropped, and so are the votes and losses of validators that leave.

    Args:
        state: The state in which the round closes. It still has the old configuration.
        scheduled: The confirmed plan.
        core: The core state after this round.
    """
    plan = scheduled.plan
    old_params = state.params
    new_params = plan.configuration.params
    validators = plan.configuration.validators

    # A trainer's count of updates outlives its removal, because its privacy budget depends on it (PRIV-16).
    trainers = {key: entry for key, entry in core.trainers.items() if key not in plan.removed}
    removed_trainers = core.removed | {key: core.trainers[key].updates for key in plan.removed}
    for key in plan.admitted:
        entry = TrainerEntry(admitted_height=core.height, by_genesis=False, updates=removed_trainers.pop(key, 0))
        trainers.setdefault(key, entry)

    # What was dropped as too old must not come back if the new params allow older updates.
    oldest_base = max(core.oldest_base, get_oldest_base(old_params.sync, core.height), scheduled.first_base or 0)
    if new_params.scoring != old_params.scoring:  # votes of the two configurations would mean different things
        oldest_base = core.height

    oldest_allowed = max(oldest_base, get_oldest_base(new_params.sync, core.height))
    pending: dict[bytes, PendingUpdate] = {}
    for update_id, pending_update in core.pending.items():
        if pending_update.header.trainer in trainers and pending_update.header.base_height >= oldest_allowed:
            pending[update_id] = replace(pending_update, votes=_restrict(pending_update.votes, validators))

    norm_bounds = core.norm_bounds
    if new_params.aggregation != old_params.aggregation or new_params.scoring.mode != old_params.scoring.mode:
        norm_bounds = {**norm_bounds, core.height: new_params.aggregation.norm_cap}

    # What is noise follows from the longest updates so far, which say nothing about another learning rate.
    if plan.configuration.training != state.configuration.training:
        core = replace(core, noise_level=0, noise_norm=0)

    return replace(
        core,
        trust=carry(new_params.trust, old_params.trust, core.trust, sorted(trainers), core.height),
        trainers=trainers,
        removed=removed_trainers,
        names=core.names | name_added_nodes(state.genesis, core, plan),
        pending=pending,
        oldest_base=oldest_base,
        norm_bounds=norm_bounds,
        recent_losses=_restrict(core.recent_losses, validators),
        lowest_losses=_restrict(core.lowest_losses, validators),
        absent=tuple(key for key in core.absent if key in validators),
        forgotten=_restrict(core.forgotten, validators),
        forgotten_before=get_agreed_height(state),
        approvals={},
        scheduled=None,
    )


def _restrict[T](by_validator: Mapping[bytes, T], validators: Collection[bytes]) -> dict[bytes, T]:
    """Return only the entries of these validators."""
    return {key: value for key, value in by_validator.items() if key in validators}
