"""Changes the number of validators of a local system: its chain ends, and a successor continues with the same model.

::

    DIR/reconfiguration/plan               the plan that all validators approve; final
    DIR/reconfiguration/validator-N.key    the key of a new validator
    DIR/reconfiguration/approval-N         a validator's approval

Every step is idempotent and reuses existing files, so the same command resumes after a failure.

Validators approve such a plan automatically. That is safe because the plan changes only the set of validators and, if
the chain has an operator, carries the operator's signature. All other plans must be reviewed by a person.
"""

from __future__ import annotations

import dataclasses
import shutil
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import read_regular, write_atomically
from flobc.adapters.filesystem.key_files import create_key_file, load_key_file
from flobc.adapters.filesystem.stores import FileSeals
from flobc.chain.local_system_directory import get_process, load_plan
from flobc.chain.readers import open_chain
from flobc.chain.reconfiguration import (
    Changes,
    approve_plan,
    assemble_successor,
    build_plan,
    load_message,
    save_message,
)
from flobc.chain.run_directory import is_run_directory, load_genesis, load_settings, save_settings
from flobc.errors import UsageError
from flobc.ops.local.system import Say, start_system, stop_processes, stop_system
from flobc.protocol.encoding import compute_digest
from flobc.protocol.genesis import Genesis, Plan, get_chain_id, get_quorum
from flobc.protocol.identity import Identity, verify_signature
from flobc.protocol.messages import Approve
from flobc.report.text_formatting import show_count

SUCCESSOR = "successor"
"""Name of a file in a validator's folder ``seals``. It contains the id of the chain to which the seals were copied."""


def prepare_nodes(parent: Path | None, out: Path, genesis: Genesis, keys: Iterable[Path]) -> tuple[bytes, ...]:
    """Copy all members' keys and the validators' seals into ``out``, so that ``flobc up --dir OUT`` can start them.

    Keys come from the parent's nodes and from the given files. Members keep the parent's order, so a trainer keeps its
    shard unless a trainer before it was removed.

    Return the members whose keys were not found. If there are any, nothing is written, because other parties start
    those services.

    **Raises** DataError when a key file is damaged, UsageError when a validator here serves another successor.
    """
    stored = () if parent is None else (parent / "nodes").glob("*-*/key")  # None: the parent is at ledgers
    nodes = sorted(stored, key=lambda path: (len(path.parent.name), path.parent.name))
    identities = {load_key_file(path).public_key: path for path in (*nodes, *keys)}
    missing = tuple(key for key in (*genesis.validators, *genesis.trainers) if key not in identities)
    if missing or parent is None or not is_run_directory(parent):
        return missing
    for path in identities.values():
        _require_unclaimed(path.parent / "seals", get_chain_id(genesis))
    for role, members in (("validator", genesis.validators), ("trainer", genesis.trainers)):
        here = [path for key, path in identities.items() if key in members]
        for index, path in enumerate(here):
            _move_in(path, out / "nodes" / f"{role}-{index}", get_chain_id(genesis))
    settings = load_settings(parent, genesis.params)
    trainers = len(genesis.trainers)
    validators = len(genesis.validators)
    save_settings(out, dataclasses.replace(settings, trainers=trainers, validators=validators))
    return ()


def _require_unclaimed(seals: Path, successor: bytes) -> None:
    noted = read_regular(seals / SUCCESSOR, len(successor))
    if noted is not None and noted != successor:
        raise UsageError(
            f"The validator in {seals.parent} already serves the successor {noted.hex()[:12]}, not "
            f"{successor.hex()[:12]}; continue with {noted.hex()[:12]}."
        )


def _move_in(key: Path, node: Path, successor: bytes) -> None:
    """Copy a member's key file and its permissions, and what it remembers of the parent: a validator its seals, and a
    trainer the last header that it signed, because each update costs privacy (PRIV-16).

    A validator serves one successor only (CHAIN-18), so the successor is recorded before the seals are copied.
    Otherwise the validator could serve two successors with different geneses, and seal conflicting blocks.
    """
    seals = key.parent / "seals"
    if seals.is_dir():
        write_atomically(seals / SUCCESSOR, [successor])
    node.mkdir(parents=True, exist_ok=True, mode=0o700)
    shutil.copy2(key, node / "key")
    if seals.is_dir():
        shutil.copytree(seals, node / "seals", dirs_exist_ok=True, ignore=shutil.ignore_patterns(SUCCESSOR))
    if (key.parent / "signed").is_dir():
        shutil.copytree(key.parent / "signed", node / "signed", dirs_exist_ok=True)


_CONTEXT = b"flobc/automatic-reconfiguration/"
"""The operator signs this prefix followed by the plan's digest. So no other signature can be used for a plan."""


def build_automatic_plan(parent: Genesis, validators: Iterable[bytes]) -> Plan:
    """Return a plan for a successor with exactly these validators and no other change.

    **Raises** UsageError when the plan is not valid.
    """
    wanted = set(validators)
    present = set(parent.validators)
    changes = Changes(add_validators=tuple(sorted(wanted - present)), remove_validators=tuple(sorted(present - wanted)))
    return build_plan(parent, changes, parent.params)


def sign_plan(plan: Plan, operator: Identity) -> bytes:
    """Return the operator's signature for a plan."""
    return operator.sign(_CONTEXT + compute_digest(plan))


def validate_automatic(parent: Genesis, plan: Plan, signature: bytes) -> None:
    """Check that a plan may be approved automatically. **Raises** UsageError when a person has to review it."""
    if plan != build_automatic_plan(parent, plan.validators):
        raise UsageError(
            "The plan changes more than the validators, so it is not approved automatically; review it and approve it "
            "with: flobc reconfigure approve"
        )
    operator = parent.params.admission.operator
    if operator is not None and not verify_signature(operator, _CONTEXT + compute_digest(plan), signature):
        raise UsageError(
            "The plan is not signed by the chain's operator, so it is not approved automatically; let the operator "
            "sign it, or approve it with: flobc reconfigure approve"
        )


def approve_or_explain(parent: Genesis, plan: Plan, key: Path, data: Path, say: Say) -> Approve | None:
    """Approve a plan for the validator with this key and data directory.

    If the validator cannot approve, report the reason with ``say`` and return None. A quorum of the others is enough.
    """
    try:
        approve = approve_plan(parent, plan, load_key_file(key), data, never_sealed=False)
    except UsageError as error:
        say(f"The validator in {data} does not approve. {error}")
        return None
    height = 0 if approve.sealed is None else approve.sealed.height
    say(f"The validator in {data} approves; its last seal is of block {height}.")
    return approve


FOLDER = "reconfiguration"


def succeed_system(root: Path, out: Path, validators: int, say: Say) -> Genesis:
    """End the chain of the system in ``root``, and start its successor with ``validators`` validators in ``out``.

    It signs the approvals with the keys of all validators, so one party must own the whole system.

    **Raises** UsageError when the number is not possible, when another number was approved before, or when too few
    validators can approve. **Raises** TransientError when a ledger or Kafka does not answer.
    """
    parent = load_genesis(root)
    places = load_plan(root)
    if (out / "genesis").exists():
        raise UsageError(
            f"There is already a genesis in {out}; choose another --successor, or start it with: flobc up --dir {out}"
        )
    _require_seals(root, parent)
    plan, keys = _take_plan(root, parent, validators, say)
    processes = [get_process(root, "validator", index) for index in range(len(places.validators))]
    say(f"Stopping {show_count(len(processes), 'validator')} ...")
    stop_processes(processes)
    approvals = _collect_approvals(root, parent, plan, say)
    with closing(open_chain(root)) as reader:
        genesis = assemble_successor(reader, plan, approvals, out)
    missing = prepare_nodes(root, out, genesis, keys)
    if missing:
        raise UsageError(
            f"The successor cannot be started in {out}, because the keys of {show_count(len(missing), 'member')} are "
            f"not in {root}."
        )
    start = 0 if genesis.parent is None else genesis.parent.header.height
    say(f"The successor continues from block {start} with {show_count(len(genesis.validators), 'validator')}.")
    stop_system(root, say)
    start_system(out, len(places.ledgers), say, places.trainers_per_process, explorer=bool(places.explorer))
    return genesis


def _require_seals(root: Path, parent: Genesis) -> None:
    """Check that a quorum can approve, before any validator stops.

    Only validators that have sealed a block can approve (CHAIN-14).
    """
    nodes = [root / "nodes" / f"validator-{index}" for index in range(len(parent.validators))]
    stores = {load_key_file(node / "key").public_key: FileSeals(node / "seals", lambda: None) for node in nodes}
    seals = [store.load(key) for key, store in stores.items()]
    ready = sum(seal is not None and seal.chain == get_chain_id(parent) for seal in seals)
    quorum = get_quorum(len(parent.validators))
    if ready < quorum:
        raise UsageError(
            f"Only {ready} of the {len(nodes)} validators in {root} can approve a successor, because the others have "
            f"not sealed a block of this chain yet. {quorum} must approve; wait for the next block."
        )


def _take_plan(root: Path, parent: Genesis, validators: int, say: Say) -> tuple[Plan, list[Path]]:
    """Return the plan and the new validators' keys; create them on the first call.

    If the successor has fewer validators, those with the highest indexes are removed.
    """
    folder = root / FOLDER
    nodes = [root / "nodes" / f"validator-{index}" / "key" for index in range(len(parent.validators))]
    newcomers = [folder / f"validator-{index}.key" for index in range(len(nodes), validators)]
    path = folder / "plan"
    if path.exists():
        plan = load_message(path, Plan)
        if len(plan.validators) != validators:
            raise UsageError(
                f"A reconfiguration to {show_count(len(plan.validators), 'validator')} was started in {root} and "
                f"cannot be undone; complete it with that number, then change the successor to {validators}."
            )
        return plan, newcomers
    folder.mkdir(exist_ok=True, mode=0o700)
    for key in newcomers:
        if not key.exists():
            create_key_file(key)
    plan = build_automatic_plan(parent, (load_key_file(key).public_key for key in (*nodes, *newcomers)[:validators]))
    save_message(path, plan)
    say(f"Plan for {show_count(len(plan.validators), 'validator')} instead of {len(parent.validators)}: {path}")
    return plan, newcomers


def _collect_approvals(root: Path, parent: Genesis, plan: Plan, say: Say) -> list[Approve]:
    approvals = []
    for index in range(len(parent.validators)):
        node = root / "nodes" / f"validator-{index}"
        approve = approve_or_explain(parent, plan, node / "key", node, say)
        if approve is not None:
            save_message(root / FOLDER / f"approval-{index}", approve)
            approvals.append(approve)
    return approvals
