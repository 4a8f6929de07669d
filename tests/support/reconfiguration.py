"""A ``Chain`` of the dialogue tests whose validators and trainers change, and whose log can be lost."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from flobc.protocol.blocks import Block, compute_header_digest
from flobc.protocol.configuration import Configuration, Plan
from flobc.protocol.consensus.log_recovery import LockedRound, build_recovery_records
from flobc.protocol.consensus.state import ApprovalEntry, build_initial_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.identity import Identity
from flobc.protocol.messages import Approve, Record, Seal, encode_record
from flobc.protocol.params import ChainParams
from flobc.protocol.roles.log_checkpoint import LockKeeper
from tests.support.dialogue import Chain, digest, identity

NEWCOMERS = tuple(identity("new validator", index) for index in range(4))


def change_params(params: ChainParams, **changes: Any) -> ChainParams:
    """Return the params with other values; a keyword goes to the group that has a field of that name."""
    for name, value in changes.items():
        groups = ("sync", "trust", "weights", "admission", "scoring", "aggregation", "optimizer", "privacy")
        group = next((item for item in groups if hasattr(getattr(params, item), name)), None)
        inner = value if group is None else replace(getattr(params, group), **{name: value})
        params = replace(params, **{group or name: inner})
    return params


def list_keys(members: Iterable[Identity]) -> tuple[bytes, ...]:
    return tuple(sorted(member.public_key for member in members))


class ChangingChain(Chain):
    """``validators`` are always those in force, in ascending order of key."""

    def __init__(self, validators: int = 4, trainers: int = 3, params: ChainParams | None = None) -> None:
        super().__init__(validators, trainers, params)
        self.known = {one.public_key: one for one in (*self.validators, *NEWCOMERS)}

    def send(self, record: bytes | Record) -> bytes:
        data = super().send(record)
        self.validators = tuple(self.known[key] for key in self.state.validators)
        return data

    def build_plan(
        self,
        validators: Iterable[Identity] | None = None,
        admitted: Iterable[Identity] = (),
        removed: Iterable[Identity] = (),
        **changes: Any,
    ) -> Plan:
        state = self.state
        keys = state.validators if validators is None else list_keys(validators)
        configuration = Configuration(keys, change_params(state.params, **changes), state.configuration.training)
        added = [key for key in (*keys, *list_keys(admitted)) if key not in state.validators]
        names = {key: f"node-{key.hex()[:6]}" for key in added}
        return Plan(state.chain, state.configured_at, configuration, list_keys(admitted), list_keys(removed), names)

    def approve(self, validator: int | Identity, plan: Plan | None) -> bytes:
        signer = self.validators[validator] if isinstance(validator, int) else validator
        last = self.state.core.approvals.get(signer.public_key, ApprovalEntry(0, None))
        scheduled = self.state.core.scheduled
        number = scheduled.position if scheduled and signer.public_key in self.state.incoming else last.number + 1
        return self.say(Approve(self.state.chain, signer.public_key, number, plan), signer)

    def schedule(self, plan: Plan) -> None:
        for validator in range(self.state.quorum):
            self.approve(validator, plan)

    def confirm(self, plan: Plan) -> None:
        """A quorum approves the plan, and so does every validator that it adds."""
        self.schedule(plan)
        for key in self.state.incoming:
            self.approve(self.known[key], plan)

    def carry_out(self, plan: Plan, *trainers: int) -> Block:
        """Confirm a plan, and play rounds until a block carries it out."""
        self.confirm(plan)
        while self.state.configured_at == plan.configured_at:
            self.play_round(*trainers)
        return self.blocks[-1]

    def lock(self) -> LockedRound:
        """A quorum gets ready with the closed round. Return what a validator stores before it seals."""
        assert self.state.closed is not None
        for validator in range(self.state.quorum):
            self.ready(validator, digest("model", self.state.closed.height))
        return self.read_stored()

    def read_stored(self) -> LockedRound:
        """The newest round that a validator has stored."""
        first = build_initial_state(self.genesis)
        keeper = LockKeeper(first)
        for step in fold_log(first, self.log):
            keeper.take(step)
        locked = keeper.build()
        assert locked is not None
        return locked

    def seal_locked(self, validators: Iterable[int] | None = None) -> Block:
        """These validators (default: the first quorum) seal the locked header. Return the newest block."""
        closed = self.state.closed
        assert closed is not None
        assert closed.locked is not None
        header = compute_header_digest(closed.locked.header)
        for signer in [self.validators[index] for index in validators or range(self.state.quorum)]:
            self.say(Seal(self.state.chain, signer.public_key, closed.height, header), signer)
        return self.state.head

    def lose_log(self) -> None:
        self.state = build_initial_state(self.genesis)
        self.log = []

    def recover(self, sender: Identity, locked: LockedRound) -> None:
        for record in list_recovery_records(sender, locked):
            self.send(record)


def list_recovery_records(sender: Identity, locked: LockedRound) -> list[bytes]:
    """Return what a validator writes to a log that has lost its round."""
    return [encode_record(record) for record in build_recovery_records(sender, locked)]
