"""Change a running chain: propose a plan, approve it as a validator, and wait until a block carries it out."""

import dataclasses
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import read_regular, write_atomically
from flobc.chain.block_checks import read_certified_state
from flobc.chain.influence_bounds import describe_influence
from flobc.errors import DataError, RemoteProtocolError, TransientError, UsageError
from flobc.learning.task_api.train_settings import (
    TrainSettings,
    decode_budget,
    decode_train_settings,
    encode_train_settings,
    list_train_settings,
)
from flobc.ports.ledger_client import LedgerPeer
from flobc.ports.topics import LOG_KEY, Topic
from flobc.protocol.configuration import Configuration, Plan
from flobc.protocol.consensus.node_names import get_names, name_added_nodes
from flobc.protocol.consensus.reconfiguration import count_approvals, list_unconfirmed, validate_plan
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.consensus.state_machine import MAX_RECORD_BYTES
from flobc.protocol.encoding import decode, encode
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import Identity, short_id
from flobc.protocol.messages import Approve, encode_record, sign
from flobc.protocol.params import (
    ChainParams,
    get_sizes,
    is_trust_by_evidence,
    omit_agreements,
    set_known_to_differ,
    set_sizes,
)

ACKNOWLEDGED_S = 60.0
POLL_S = 0.5


@dataclass(frozen=True)
class Changes:
    """Changes to the members and the training of a chain. Nodes are given by public key.

    Attributes:
        add_validators: Nodes that become validators.
        remove_validators: Validators that leave.
        add_trainers: Nodes that are admitted as trainers.
        remove_trainers: Trainers that leave.
        sizes: New agreed numbers of examples; 0 ends an agreement.
        training: The new training settings, or None to keep the chain's.
        known_to_differ: All trainers whose data is known to differ, or None to keep the chain's.
        names: The name of each added node that was never a member. Names of other keys are ignored.
    """

    add_validators: Collection[bytes] = ()
    remove_validators: Collection[bytes] = ()
    add_trainers: Collection[bytes] = ()
    remove_trainers: Collection[bytes] = ()
    sizes: Mapping[bytes, int] = dataclasses.field(default_factory=dict)
    training: TrainSettings | None = None
    known_to_differ: Collection[bytes] | None = None
    names: Mapping[bytes, str] = dataclasses.field(default_factory=dict)


def build_plan(state: ChainState, changes: Changes, params: ChainParams) -> Plan:
    """Return the plan that makes these changes to a chain.

    Args:
        state: The chain's newest certified state.
        changes: What changes about members and training.
        params: The new params. Their agreed sizes and trainers known to differ are replaced by the chain's, with the
            changes.

    Raises:
        UsageError: A node to remove is not a member, a node to add is one or has no name, or the chain could not run.
    """
    _validate_members(state, changes)
    validators = {*state.validators, *changes.add_validators}.difference(changes.remove_validators)

    training = state.configuration.training
    if changes.training is not None and changes.training != decode_train_settings(training):
        training = encode_train_settings(changes.training, decode_budget(state.genesis.training))

    params = _change_sizes(state, changes, params)
    params = _change_known_to_differ(state, changes, params)

    plan = Plan(
        chain=state.chain,
        configured_at=state.configured_at,
        configuration=Configuration(tuple(sorted(validators)), params, training),
        admitted=tuple(sorted(set(changes.add_trainers))),
        removed=tuple(sorted(set(changes.remove_trainers))),
        names=_find_new_names(state, changes),
    )

    validate_plan(state, plan)
    # Each approval contains the whole plan. This one is built only to measure its size.
    sample_approval = Approve(state.chain, state.validators[0], 0, plan)
    if len(encode_record(sample_approval)) > MAX_RECORD_BYTES:
        raise UsageError("The plan names too many trainers for one record of the log; divide it into several plans.")
    return plan


def _validate_members(state: ChainState, changes: Changes) -> None:
    """Check that the nodes to add are not members yet, and that the validators to remove are."""
    members = {"validator": state.validators, "trainer": state.core.trainers}
    for role, keys in (("validator", changes.add_validators), ("trainer", changes.add_trainers)):
        for key in keys:
            if key in members[role]:
                raise UsageError(f"{key.hex()} is already a {role} of this chain, so it cannot be added; leave it out.")

    for key in changes.remove_validators:
        if key not in state.validators:
            raise UsageError(f"{key.hex()} is not a validator of this chain, so it cannot be removed; check the key.")


def _find_new_names(state: ChainState, changes: Changes) -> dict[bytes, str]:
    """Return the names of the added nodes that have none yet."""
    known_names = get_names(state.genesis, state.core)
    new_keys = [key for key in (*changes.add_validators, *changes.add_trainers) if key not in known_names]
    for key in new_keys:
        if key not in changes.names:
            raise UsageError(f"The new node {key.hex()} needs a name; add it as NAME=KEY.")
    return {key: changes.names[key] for key in new_keys}


def name_planned(state: ChainState, plan: Plan) -> dict[bytes, str]:
    """Return the names of all nodes, as they would be if the plan were carried out now."""
    return get_names(state.genesis, state.core) | name_added_nodes(state.genesis, state.core, plan)


def _change_sizes(state: ChainState, changes: Changes, params: ChainParams) -> ChainParams:
    """Return the params with the agreed sizes after the changes. A size that would have no effect is refused."""
    trainers = {*state.core.trainers, *changes.add_trainers}.difference(changes.remove_trainers)
    for key, size in changes.sizes.items():
        if size and key not in trainers:
            raise UsageError(f"{key.hex()} would be no trainer of this chain, so it cannot have a size; check the key.")
        if size and params.weights.weight_by != "examples":
            raise UsageError(
                f"--sizes has no effect with --weight-by {params.weights.weight_by}; leave it out, or add "
                "--weight-by examples."
            )

    ended_sizes = dict.fromkeys(changes.remove_trainers, 0)  # the size 0 ends an agreement
    return set_sizes(params, {**get_sizes(state.params), **ended_sizes, **changes.sizes})


def _change_known_to_differ(state: ChainState, changes: Changes, params: ChainParams) -> ChainParams:
    """Return the params with the trainers that are known to differ after the changes."""
    trainers = {*state.core.trainers, *changes.add_trainers}.difference(changes.remove_trainers)
    for key in changes.known_to_differ or ():
        if key not in trainers:
            raise UsageError(
                f"{key.hex()} would be no trainer of this chain, so it cannot be known to differ; check the key."
            )

    remaining_keys = set(state.params.scoring.known_to_differ).difference(changes.remove_trainers)
    differing_keys = remaining_keys if changes.known_to_differ is None else changes.known_to_differ
    if differing_keys and not is_trust_by_evidence(params):
        raise UsageError(
            "Trainers can be known to differ only with --scoring joint and --trust penalty; choose these, or propose "
            "--known-to-differ none."
        )
    return set_known_to_differ(params, differing_keys)


def _validate_training(genesis: Genesis, training: str) -> None:
    """Check the training settings of a plan, which the protocol does not read (CHAIN-34)."""
    settings = decode_train_settings(training)
    allowed = dataclasses.replace(settings, optimizer=decode_train_settings(genesis.training).optimizer)
    if training != encode_train_settings(allowed, decode_budget(genesis.training)):
        raise UsageError(
            "The plan changes the local optimizer or the privacy budget, or was edited; ask for a plan that flobc "
            "ops reconfigure propose has written."
        )


def send_approvals(log: Topic, state: ChainState, plan: Plan | None, validators: Sequence[Identity]) -> None:
    """Write each validator's approval of a plan to the chain's log. It replaces the validator's earlier one (CHAIN-14).

    Args:
        log: The chain's log.
        state: The newest certified state.
        plan: The plan to approve, or None to withdraw the approvals.
        validators: The key pairs that sign.

    Raises:
        UsageError: A key is not a validator's, or the plan is invalid. Then nothing was written.
        TransientError: Kafka does not answer.
    """
    for validator in validators:
        if validator.public_key not in state.validators:
            name = short_id(validator.public_key)
            raise UsageError(f"The key {name} belongs to none of the chain's validators; use a validator's key.")
    if plan is not None:
        validate_plan(state, plan)
        if plan.configuration.training != state.configuration.training:
            _validate_training(state.genesis, plan.configuration.training)

    acknowledgements = []
    for validator in validators:
        last_approval = state.core.approvals.get(validator.public_key)
        # An approval needs a greater number than the validator's last one. The log may have a newer approval than
        # ``state`` knows, so the number is the time in milliseconds instead of a count.
        number = max(time.time_ns() // 1_000_000, 1 if last_approval is None else last_approval.number + 1)
        approval = sign(Approve(state.chain, validator.public_key, number, plan), validator)
        acknowledgements.append(log.append(LOG_KEY, encode_record(approval)))

    try:
        for acknowledgement in acknowledgements:
            acknowledgement.result(ACKNOWLEDGED_S)
    except TimeoutError as error:
        raise TransientError("Kafka did not acknowledge the approval in time; try again.", POLL_S) from error


def describe_progress(state: ChainState, plan: Plan) -> str:
    """Return what a plan that is not in force waits for, as a clause."""
    scheduled = state.core.scheduled
    if scheduled is None or scheduled.plan != plan:
        return f"{count_approvals(state, plan)} of the {state.quorum} validators that must approve it have done so"

    unconfirmed = list_unconfirmed(state)
    if unconfirmed:
        names = name_planned(state, plan)
        awaited_names = ", ".join(names.get(key, short_id(key)) for key in unconfirmed)
        return f"it waits for the new validators {awaited_names} to start and confirm it"
    return "it waits for the blocks that decide the updates from before it"


def wait_for_plan(
    genesis: Genesis,
    ledger: LedgerPeer,
    plan: Plan,
    timeout_s: float,
    on_progress: Callable[[str], None] = lambda _: None,
) -> ChainState:
    """Wait until the configuration that a plan replaces has ended. Another plan may have ended it.

    Args:
        genesis: The trusted genesis, with which the ledger's answers are checked.
        ledger: Where the newest state is read.
        plan: The approved plan.
        timeout_s: How long to wait.
        on_progress: Called with a sentence whenever the plan waits for something else than before.

    Returns:
        The first certified state that was seen with a newer configuration.

    Raises:
        TransientError: The time runs out. The approvals then stay valid.
    """
    deadline_s = time.monotonic() + timeout_s
    reported_progress = ""
    while True:
        state = read_certified_state(genesis, ledger)
        if state.configured_at > plan.configured_at:
            return state

        progress = describe_progress(state, plan)
        if time.monotonic() > deadline_s:
            raise TransientError(
                f"The plan is not in force after {timeout_s:.0f} s: as of block {state.height}, {progress}. The "
                "approvals stay valid; see flobc doctor.",
                POLL_S,
            )

        if progress != reported_progress:
            reported_progress = progress
            on_progress(f"Block {state.height}: {progress} ...")
        time.sleep(POLL_S)


def approve_validators(
    genesis: Genesis, ledger: LedgerPeer, log: Topic, wanted: Mapping[bytes, str], keys: Iterable[Identity]
) -> Plan | None:
    """Build and approve a plan that makes exactly the nodes in ``wanted`` the chain's validators.

    Args:
        genesis: The trusted genesis, with which the ledger's answers are checked.
        ledger: Where the newest state is read.
        log: The chain's log, which gets the approvals.
        wanted: The name of each future validator by public key.
        keys: Key pairs that include a quorum of the present validators.

    Returns:
        The plan, or None if these are the validators already. In that case, approvals of any other plan are withdrawn,
        because they belong to an earlier call that did not finish.

    Raises:
        UsageError: The keys are not a quorum, or the plan is invalid.
        TransientError: A server does not answer.
    """
    state = read_certified_state(genesis, ledger)
    available_keys = [key for key in keys if key.public_key in state.validators]
    current_validators = set(state.validators)

    if wanted.keys() == current_validators:
        keys_with_approval = [key for key in available_keys if key.public_key in state.core.approvals]
        send_approvals(log, state, None, keys_with_approval)
        return None

    if len(available_keys) < state.quorum:
        raise UsageError(
            f"Only {len(available_keys)} of the chain's {len(current_validators)} validators have their keys here, but "
            f"{state.quorum} must approve a change; propose it with flobc ops reconfigure, and approve it with the "
            "other validators' keys."
        )

    changes = Changes(
        add_validators=wanted.keys() - current_validators,
        remove_validators=current_validators - wanted.keys(),
        names=wanted,
    )
    plan = build_plan(state, changes, state.params)
    send_approvals(log, state, plan, available_keys)
    return plan


def describe_plan(state: ChainState, plan: Plan) -> dict[str, object]:
    """Return the changes that a plan makes to the chain in ``state``, as JSON data."""
    validators = plan.configuration.validators
    trainers = {*state.core.trainers, *plan.admitted}.difference(plan.removed)
    old_params = dataclasses.asdict(omit_agreements(state.params))
    new_params = dataclasses.asdict(omit_agreements(plan.configuration.params))

    old_sizes = get_sizes(state.params)
    new_sizes = get_sizes(plan.configuration.params)
    resized_keys = [key for key in sorted(old_sizes | new_sizes) if old_sizes.get(key) != new_sizes.get(key)]

    old_differing = state.params.scoring.known_to_differ
    new_differing = plan.configuration.params.scoring.known_to_differ

    affected_keys = {*plan.admitted, *plan.removed, *resized_keys}
    affected_keys |= set(state.validators) ^ set(validators)
    affected_keys |= set(old_differing) ^ set(new_differing)
    names = name_planned(state, plan)

    return {
        "chain": plan.chain.hex(),
        "validators": len(validators),
        "quorum": plan.configuration.quorum,
        "added_validators": [key.hex() for key in validators if key not in state.validators],
        "removed_validators": [key.hex() for key in state.validators if key not in validators],
        "added_trainers": [key.hex() for key in plan.admitted],
        "removed_trainers": [key.hex() for key in plan.removed],
        "changed_params": _list_changes("", old_params, new_params),
        "changed_training": list_training_changes(state.configuration.training, plan.configuration.training),
        "changed_sizes": [
            f"{key.hex()}: {old_sizes.get(key, 'claimed')} -> {new_sizes.get(key, 'claimed')}" for key in resized_keys
        ],
        "now_known_to_differ": [key.hex() for key in new_differing if key not in old_differing],
        "no_longer_known_to_differ": [key.hex() for key in old_differing if key not in new_differing],
        "names": {key.hex(): names[key] for key in sorted(affected_keys) if key in names},
        "influence": describe_influence(plan.configuration.params, trainers),
    }


def list_training_changes(before: str, after: str) -> list[str]:
    """Return how the training settings of two configurations differ.

    Raises:
        DataError: The settings are invalid.
    """
    if before == after:
        return []

    old = list_train_settings(decode_train_settings(before))
    new = list_train_settings(decode_train_settings(after))
    return _list_changes("", old, new)


def _list_changes(name: str, before: object, after: object) -> list[str]:
    """Return each changed parameter as ``name: before -> after``."""
    if isinstance(before, dict) and isinstance(after, dict):
        changes = []
        for key in before:
            changes += _list_changes(f"{name}.{key}".lstrip("."), before[key], after[key])
        return changes

    if before == after:
        return []
    return [f"{name}: {_show(before)} -> {_show(after)}"]


def _show(value: object) -> str:
    return value.hex() if isinstance(value, bytes) else str(value)


def save_plan_file(path: Path, plan: Plan) -> None:
    """Write a plan.

    Raises:
        UsageError: The file exists with other contents.
    """
    data = encode(plan)
    if path.exists() and (not path.is_file() or path.stat().st_size != len(data) or path.read_bytes() != data):
        raise UsageError(f"{path} exists already; choose another --out.")
    if not path.exists():
        write_atomically(path, [data], overwrite=False)


def load_plan_file(path: Path) -> Plan:
    """Return the plan in a file.

    Raises:
        DataError: The file is missing or invalid.
    """
    data = read_regular(path, MAX_RECORD_BYTES)
    if data is None:
        raise DataError(f"There is no plan {path}; create one with: flobc ops reconfigure propose")

    try:
        return decode(Plan, data)
    except RemoteProtocolError as error:
        raise DataError(
            f"{path} is not a valid plan ({error}); create one with: flobc ops reconfigure propose"
        ) from error
