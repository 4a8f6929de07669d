"""``flobc reconfiguration``: end a chain and start its successor in three steps, each of which writes a file."""

from __future__ import annotations

import dataclasses
from argparse import Namespace
from contextlib import closing

from flobc.adapters.filesystem.key_files import load_key_file
from flobc.chain.reconfiguration import (
    Changes,
    approve_plan,
    assemble_successor,
    build_plan,
    load_message,
    save_message,
)
from flobc.chain.run_directory import load_genesis_file
from flobc.cli.output import answer
from flobc.cli.parser import get_given
from flobc.cli.places import choose_path, open_chain
from flobc.config.parameters import change_settings
from flobc.config.run_settings import RunSettings
from flobc.errors import UsageError
from flobc.ops.local.reconfiguration import prepare_nodes
from flobc.protocol.encoding import compute_digest
from flobc.protocol.genesis import Genesis, Plan, get_chain_id, get_quorum
from flobc.protocol.messages import Approve
from flobc.report.tables import show_count


def execute_reconfiguration_propose(arguments: Namespace) -> int:
    """Write a plan for a successor."""
    out = arguments.out
    archive = open_chain(arguments)
    parent = archive.genesis
    archive.close()
    params = change_settings(RunSettings(params=parent.params), get_given(arguments)).params
    changes = Changes(
        add_validators=tuple(arguments.add_validator or ()),
        remove_validators=tuple(arguments.remove_validator or ()),
        add_trainers=tuple(arguments.add_trainer or ()),
        remove_trainers=tuple(arguments.remove_trainer or ()),
    )
    plan = build_plan(parent, changes, params)
    save_message(out, plan)
    hint = (
        f"{get_quorum(len(parent.validators))} of the {len(parent.validators)} validators must approve the plan with: "
        f"flobc reconfiguration approve {out} --genesis FILE --data DIR --key FILE --out FILE"
    )
    return print_data(arguments, describe_plan(parent, plan) | {"file": str(out)}, hint)


def execute_reconfiguration_approve(arguments: Namespace) -> int:
    """Show a plan. With ``--yes``, approve it on behalf of one validator. An approval cannot be withdrawn."""
    plan = load_message(arguments.plan, Plan)
    parent = load_genesis_file(arguments.genesis)
    out = arguments.out
    data = arguments.data
    identity = load_key_file(arguments.key)
    if not arguments.yes:
        print_data(arguments, describe_plan(parent, plan))
        raise UsageError("Nothing is approved yet. An approval is final, so check the plan, then add --yes.")
    approve = approve_plan(parent, plan, identity, data, never_sealed=arguments.never_sealed)
    save_message(out, approve)
    height = 0 if approve.sealed is None else approve.sealed.height
    description: dict[str, object] = {"validator": approve.validator.hex(), "last_seal": height, "file": str(out)}
    hint = "This validator will seal no more blocks of the old chain and will approve no other plan."
    return print_data(arguments, describe_plan(parent, plan) | description, hint)


def execute_reconfiguration_assemble(arguments: Namespace) -> int:
    """Write the successor's genesis and first model from a plan and enough approvals."""
    plan = load_message(arguments.plan, Plan)
    out = arguments.out
    approvals = [load_message(given, Approve) for given in arguments.approval]
    with closing(open_chain(arguments)) as archive:
        genesis = assemble_successor(archive, plan, approvals, out)
    if genesis.parent is None:
        raise UsageError("The genesis names no parent chain; assemble it again.")
    missing = prepare_nodes(choose_path(arguments), out, genesis, arguments.node_key or ())
    description: dict[str, object] = {
        "successor": get_chain_id(genesis).hex(),
        "start": genesis.parent.header.height,
        "approvals": len(genesis.parent.approvals),
        "directory": str(out),
    }
    hint = f"Start the successor on this machine with: flobc up --dir {out}"
    if not (out / "nodes").is_dir():
        hint = (
            f"flobc up cannot start the successor here, because the keys of {show_count(len(missing), 'member')} are "
            f"not on this machine. Start each service with FLOBC_GENESIS={out / 'genesis'} "
            f"FLOBC_INITIAL_MODEL={out / 'initial'}. Validators that stay keep their directories."
        )
    return print_data(arguments, describe_plan(archive.genesis, plan) | description, hint)


def describe_plan(parent: Genesis, plan: Plan) -> dict[str, object]:
    """Return the changes that a plan makes, as JSON data."""
    added = [key.hex() for key in plan.validators if key not in parent.validators]
    gone = [key.hex() for key in parent.validators if key not in plan.validators]
    return {
        "plan": compute_digest(plan).hex(),
        "chain": plan.chain.hex(),
        "validators": len(plan.validators),
        "added_validators": added,
        "removed_validators": gone,
        "added_trainers": [key.hex() for key in plan.admitted],
        "removed_trainers": [key.hex() for key in plan.removed],
        "version": plan.version,
        "changed_params": list_changes("", dataclasses.asdict(parent.params), dataclasses.asdict(plan.params)),
    }


def list_changes(name: str, before: object, after: object) -> list[str]:
    """Return each changed parameter as ``name: before -> after``."""
    if isinstance(before, dict) and isinstance(after, dict):
        inner = (list_changes(f"{name}.{key}".lstrip("."), before[key], after[key]) for key in before)
        return [change for changes in inner for change in changes]
    shown = [value.hex() if isinstance(value, bytes) else str(value) for value in (before, after)]
    return [] if before == after else [f"{name}: {shown[0]} -> {shown[1]}"]


def print_data(arguments: Namespace, data: dict[str, object], hint: str = "") -> int:
    """Print JSON, or one line per field."""
    shown = ((name, ", ".join(value) if isinstance(value, list) else value) for name, value in data.items())
    return answer(arguments, data, [(name.replace("_", " "), value) for name, value in shown if value != ""], hint=hint)
