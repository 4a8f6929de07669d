"""Reconfiguration: one chain ends and another continues from it without losing a certified block (CHAIN-13..CHAIN-18).

**Theory of operation.**

1. The operator proposes a *plan*: the successor's validators, trainers and params. A plan names no block.
2. Each old validator that agrees signs an ``Approve``, which contains the last seal that it made. From then on, it
   never seals on the old chain again.
3. ``build_successor`` takes a quorum of approvals and a copy of the old chain. It derives the *start*: the header from
   which the successor continues.
4. Plan, start and approvals determine the successor's genesis. So anyone who has the old genesis can check the new one
   (``validate_successor``).

*Why no certified block is lost.* The successor must not start below the last block that an approving validator sealed.
A quorum of validators sealed each certified block, and at least one honest validator of this quorum also approved the
plan. So the successor never starts below a certified block, even if this block becomes known only later. docs/adr/0009
has the full argument.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from flobc.errors import FlobcError, UsageError, VerificationError
from flobc.protocol.blocks import Header, compute_header_digest
from flobc.protocol.consensus.state import ChainState, CoreState, build_initial_state, decode_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.encoding import compute_digest, encode
from flobc.protocol.genesis import Genesis, Parent, Plan, get_chain_id, get_quorum, validate_genesis
from flobc.protocol.messages import Approve, Ready, Seal, decode_record, verify_message

Proof = tuple[Seal, ...] | tuple[Ready, ...]


@dataclass(frozen=True)
class Start:
    """A header from which a successor may continue, with its core state and a proof.

    The proof shows that the header belongs to the parent chain. The proof is a quorum of ``seals`` or a quorum of
    ``readys``. Block 0 of the parent needs no proof.
    """

    header: Header
    state: bytes
    seals: tuple[Seal, ...] = ()
    readys: tuple[Ready, ...] = ()


def build_first_start(parent: Genesis) -> Start:
    """Return the start for the successor of a chain that has no blocks beyond its genesis."""
    state = build_initial_state(parent)
    return Start(state.head.header, encode(state.core))


def get_plan(genesis: Genesis) -> Plan:
    """Return the plan from which a successor's genesis was built.

    **Raises** UsageError if the genesis names no parent.
    """
    parent = genesis.parent
    if parent is None:
        raise UsageError("This genesis names no parent: the chain is not a successor of another one.")
    return Plan(
        chain=parent.header.chain,
        version=genesis.version,
        validators=genesis.validators,
        admitted=parent.admitted,
        removed=parent.removed,
        params=genesis.params,
    )


def compute_trainers(plan: Plan, core: CoreState) -> tuple[bytes, ...]:
    """Return the successor's trainers: the parent's trainers, minus the plan's ``removed``, plus its ``admitted``.

    If there are more than ``max_trainers``, the old trainers that joined last are left out. So a plan stays valid if
    more trainers join the old chain after its approval.
    """
    barred = {*plan.removed, *plan.admitted, *plan.validators}
    kept = sorted(
        (trainer for trainer in core.trainers if trainer not in barred),
        key=lambda trainer: (core.trainers[trainer].admitted_height, trainer),
    )
    room = plan.params.admission.max_trainers - len(plan.admitted)
    return tuple(sorted((*plan.admitted, *kept[: max(room, 0)])))


def build_genesis(parent: Genesis, plan: Plan, start: Start, approvals: tuple[Approve, ...]) -> Genesis:
    """Return the successor's genesis, which follows from plan, start and approvals (CHAIN-16).

    **Raises** RemoteProtocolError if the state of ``start`` does not match its header.
    """
    core = decode_state(start.state, start.header.state)
    link = Parent(
        header=start.header,
        state=start.state,
        params=parent.params,
        admitted=plan.admitted,
        removed=plan.removed,
        seals=start.seals,
        readys=start.readys,
        approvals=approvals,
    )
    return dataclasses.replace(
        parent,
        version=plan.version,
        initial_model=start.header.model,
        validators=plan.validators,
        trainers=compute_trainers(plan, core),
        params=plan.params,
        parent=link,
    )


def validate_plan(parent: Genesis, plan: Plan, start: Start) -> None:
    """Check that the successor can run if it follows this plan and continues from ``start`` (CHAIN-13).

    If a plan is valid for one start, it is valid for every later start, because a chain never loses trainers.

    **Raises** UsageError if the successor could not run.
    """
    if plan.chain != get_chain_id(parent):
        raise UsageError(
            f"The plan is for a successor of chain {plan.chain.hex()[:12]}, not of {get_chain_id(parent).hex()[:12]}; "
            "give the chain for which the plan was made."
        )
    for name, keys in (("admitted", plan.admitted), ("removed", plan.removed)):
        if list(keys) != sorted(set(keys)):
            raise UsageError(f"The plan's {name} trainers must be distinct keys in ascending order; create a new plan.")
    if set(plan.admitted) & set(plan.removed):
        raise UsageError("The plan both admits and removes a trainer; choose one of the two.")
    validate_genesis(build_genesis(parent, plan, start, ()))


def build_approve(plan: Plan, validator: bytes, sealed: Seal | None) -> Approve:
    """Return a validator's unsigned approval. ``sealed`` is its last seal on the old chain, or None."""
    return Approve(plan.chain, validator, compute_digest(plan), sealed)


def is_valid_approve(parent: Genesis, plan: Plan, approve: Approve) -> bool:
    """Return whether ``approve`` is a parent validator's signed approval of ``plan`` (CHAIN-14).

    If the approval contains a seal, the validator must have signed this seal too.
    """
    seal = approve.sealed
    return (
        approve.chain == plan.chain
        and approve.plan == compute_digest(plan)
        and approve.validator in parent.validators
        and verify_message(approve)
        and (seal is None or _is_own_seal(approve, seal))
    )


def _is_own_seal(approve: Approve, seal: Seal) -> bool:
    return (seal.chain, seal.validator) == (approve.chain, approve.validator) and verify_message(seal)


def is_proved(parent: Genesis, start: Start) -> bool:
    """Return whether ``start`` contains a proof that its header belongs to the parent chain (CHAIN-15).

    The proof is a quorum of seals or a quorum of readys. Block 0 needs none.
    """
    if not start.seals and not start.readys:
        return start.header == build_initial_state(parent).head.header
    if start.seals and start.readys:
        return False
    header = start.header
    digest = compute_header_digest(start.header)
    proof: Proof = start.seals or start.readys
    signers = [item.validator for item in proof]
    return (
        header.chain == get_chain_id(parent)
        and signers == sorted(set(signers))
        and len(signers) >= get_quorum(len(parent.validators))
        and set(signers) <= set(parent.validators)
        and all((item.chain, item.height, item.header) == (header.chain, header.height, digest) for item in proof)
        and all(verify_message(item) for item in proof)
    )


def allows(approve: Approve, start: Start) -> bool:
    """Return whether an approval allows the successor to continue from ``start`` (CHAIN-15).

    The approval contains the validator's last seal. This seal must be for a lower height than ``start``, or for the
    header of ``start``. A seal for another header of the same height is also allowed if ``start`` is certified, because
    a chain never certifies two headers at one height.
    """
    seal = approve.sealed
    if seal is None or seal.height < start.header.height:
        return True
    if seal.height > start.header.height:
        return False
    return bool(start.seals) or seal.header == compute_header_digest(start.header)


def build_successor(parent: Genesis, plan: Plan, starts: Sequence[Start], approvals: Sequence[Approve]) -> Genesis:
    """Return the successor's genesis.

    The successor continues from the highest of ``starts`` that a quorum of approvals allows.

    The result does not depend on the order of starts and approvals. Approvals that are invalid or do not allow the
    start are ignored.

    **Raises** UsageError, which says what is missing, if there are too few approvals.
    """
    quorum = get_quorum(len(parent.validators))
    valid = {item.validator: item for item in sorted(approvals, key=encode) if is_valid_approve(parent, plan, item)}
    if len(valid) < quorum:
        raise UsageError(
            f"Too few validators approved this plan: {len(valid)} did, but a successor needs {quorum} of the "
            f"{len(parent.validators)}. Let more validators approve it."
        )
    proved = [start for start in starts if is_proved(parent, start)]
    for start in sorted(proved, key=_by_height, reverse=True):
        allowing = tuple(item for _, item in sorted(valid.items()) if allows(item, start))
        if len(allowing) >= quorum:
            genesis = build_genesis(parent, plan, start, allowing)
            validate_genesis(genesis)
            return genesis
    newest = max((item.sealed.height for item in valid.values() if item.sealed is not None), default=0)
    raise UsageError(
        "This copy of the chain proves no block from which the successor could continue. The approvals contain seals "
        f"up to block {newest}. Use a copy with a longer log, or collect the approvals of more validators."
    )


def _by_height(start: Start) -> tuple[int, bool, bytes]:
    return start.header.height, bool(start.seals), encode(start.header)


def validate_successor(parent: Genesis, child: Genesis) -> None:
    """Check that ``child`` is the genesis of a valid successor of ``parent`` (CHAIN-16).

    Apart from the parent's genesis, no data of the parent chain is needed.

    **Raises** VerificationError, which names the broken rule.
    """
    link = child.parent
    if link is None:
        raise VerificationError(0, "CHAIN-16", "the genesis names no parent")
    if link.header.chain != get_chain_id(parent):
        named = link.header.chain.hex()[:12]
        given = get_chain_id(parent).hex()[:12]
        raise VerificationError(0, "CHAIN-16", f"the genesis names chain {named} as its parent, not {given}")
    start = Start(link.header, link.state, link.seals, link.readys)
    plan = get_plan(child)
    if not is_proved(parent, start):
        raise VerificationError(
            0, "CHAIN-15", f"neither seals nor readys of a quorum prove the parent's block {link.header.height}"
        )
    _require_approved(parent, plan, start, link.approvals)
    try:
        validate_plan(parent, plan, start)
        expected = build_genesis(parent, plan, start, link.approvals)
    except FlobcError as error:
        raise VerificationError(0, "CHAIN-16", str(error)) from error
    for field in dataclasses.fields(expected):
        if getattr(expected, field.name) != getattr(child, field.name):
            raise VerificationError(0, "CHAIN-16", f"the genesis has a wrong {field.name} for this plan and parent")


def _require_approved(parent: Genesis, plan: Plan, start: Start, approvals: tuple[Approve, ...]) -> None:
    signers = [item.validator for item in approvals]
    if signers != sorted(set(signers)):
        raise VerificationError(0, "CHAIN-14", "the approvals are not sorted by validator, or one occurs twice")
    quorum = get_quorum(len(parent.validators))
    if len(signers) < quorum:
        raise VerificationError(0, "CHAIN-15", f"there are {len(signers)} approvals, but {quorum} are required")
    for item in approvals:
        name = item.validator.hex()[:12]
        if not is_valid_approve(parent, plan, item):
            raise VerificationError(0, "CHAIN-14", f"the approval of {name} is invalid for this plan")
        if not allows(item, start):
            raise VerificationError(0, "CHAIN-15", f"validator {name} sealed a block above the start")


def find_starts(genesis: Genesis, records: Iterable[bytes], beginning: ChainState | None = None) -> tuple[Start, ...]:
    """Return the headers of a log from which a successor may continue.

    ``beginning`` is the state before the first record, if the log begins at a checkpoint (CHAIN-20).

    The first is the header of the newest certified block, or of block 0 if there is none. If the next header is already
    locked, it is the second.
    """
    state = beginning or build_initial_state(genesis)
    head = build_first_start(genesis)
    closed_state = encode(state.core)
    readys = dict[bytes, Ready]()
    for step in fold_log(state, records):
        state = step.after
        if step.broken is not None:
            continue
        if step.committed is not None:
            head = Start(step.committed.header, closed_state, step.committed.certificate)
        if step.closed is not None:
            # The header commits to the core state as it is now; every later record changes it.
            closed_state = encode(state.core)
            readys = {}
        record = decode_record(step.record)
        if isinstance(record, Ready) and state.closed is not None:
            readys[record.validator] = record
    if state.closed is None or state.closed.locked is None:
        return (head,)
    header = state.closed.locked.header
    digest = compute_header_digest(header)
    proof = tuple(item for _, item in sorted(readys.items()) if item.header == digest)
    return head, Start(header, closed_state, readys=proof)
