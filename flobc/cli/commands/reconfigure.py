"""``flobc reconfigure``: end a chain and start its successor in three steps, each of which writes a file."""

from __future__ import annotations

import dataclasses
from contextlib import closing
from pathlib import Path

import click

from flobc.adapters.filesystem.key_files import load_key_file
from flobc.chain.reconfiguration import (
    Changes,
    approve_plan,
    assemble_successor,
    build_plan,
    load_message,
    save_message,
)
from flobc.cli.chain_location import ChainLocation, chain_argument, read_genesis
from flobc.cli.click_extensions import Group, argument, flag, option
from flobc.cli.output import Console
from flobc.cli.run_options import CHAIN_PARAMETERS, parameter_options
from flobc.cli.shared_options import DIR, FILE, PATH, genesis_option
from flobc.config.parameters import Given, change_settings
from flobc.config.run_settings import RunSettings
from flobc.config.value_types import digest, path
from flobc.errors import UsageError
from flobc.ops.local.reconfiguration import prepare_nodes
from flobc.protocol.encoding import compute_digest
from flobc.protocol.genesis import Genesis, Plan, get_chain_id, get_quorum
from flobc.protocol.messages import Approve
from flobc.report.text_formatting import show_count


@click.group(cls=Group)
def reconfigure() -> None:
    """End a chain, and start a successor with other members or rules."""


@reconfigure.command(
    common=("--out", "--add-validator", "--remove-validator", "--add-trainer", "--remove-trainer"),
    example="reconfigure propose chain --add-validator KEY --out plan",
)
@chain_argument
@option("--out", PATH, "file to write the plan to", required=True)
@option("--add-validator", digest("KEY"), "a validator to add; repeatable", multiple=True)
@option("--remove-validator", digest("KEY"), "a validator to remove; repeatable", multiple=True)
@option("--add-trainer", digest("KEY"), "a trainer to add; repeatable", multiple=True)
@option("--remove-trainer", digest("KEY"), "a trainer to remove; repeatable", multiple=True)
@parameter_options(CHAIN_PARAMETERS)
def propose(
    location: ChainLocation,
    out: Path,
    add_validator: tuple[bytes, ...],
    remove_validator: tuple[bytes, ...],
    add_trainer: tuple[bytes, ...],
    remove_trainer: tuple[bytes, ...],
    given: Given,
    console: Console,
) -> None:
    """Write a plan: the successor's validators, trainers and parameters.

    PATH is a run, a system, an exported chain, or ledgers as HOST:PORT,HOST:PORT (default: the newest run).
    """
    reader = location.open()
    parent = reader.genesis
    reader.close()
    params = change_settings(RunSettings(params=parent.params), given).params
    changes = Changes(
        add_validators=add_validator,
        remove_validators=remove_validator,
        add_trainers=add_trainer,
        remove_trainers=remove_trainer,
    )
    plan = build_plan(parent, changes, params)
    save_message(out, plan)
    hint = (
        f"{get_quorum(len(parent.validators))} of the {len(parent.validators)} validators must approve the plan with: "
        f"flobc reconfigure approve {out} --genesis FILE --node-dir DIR --key FILE --out FILE"
    )
    print_data(console, describe_plan(parent, plan) | {"file": str(out)}, hint)


@reconfigure.command()
@argument("plan_file", path("PLAN"))
@genesis_option(required=True)
@option("--node-dir", DIR, "the validator's directory (FLOBC_DATA)", required=True)
@option("--key", FILE, "the validator's secret key", "key_file", required=True)
@flag("--yes", "approve the plan; without this option, the plan is only shown")
@flag("--never-sealed", "declare that this validator never sealed a block of this chain")
@option("--out", PATH, "file to write the approval to", required=True)
def approve(
    plan_file: Path,
    genesis_path: Path,
    node_dir: Path,
    key_file: Path,
    yes: bool,
    never_sealed: bool,
    out: Path,
    console: Console,
) -> None:
    """Approve a plan on behalf of one validator. An approval cannot be withdrawn.

    --genesis names the chain that is to end.
    """
    plan = load_message(plan_file, Plan)
    parent = read_genesis(genesis_path)
    identity = load_key_file(key_file)
    if not yes:
        print_data(console, describe_plan(parent, plan))
        raise UsageError("Nothing is approved yet. An approval is final, so check the plan, then add --yes.")
    approval = approve_plan(parent, plan, identity, node_dir, never_sealed=never_sealed)
    save_message(out, approval)
    height = 0 if approval.sealed is None else approval.sealed.height
    description: dict[str, object] = {"validator": approval.validator.hex(), "last_seal": height, "file": str(out)}
    hint = "This validator will seal no more blocks of the old chain and will approve no other plan."
    print_data(console, describe_plan(parent, plan) | description, hint)


@reconfigure.command()
@chain_argument
@option("--plan", path("PLAN"), "the plan's file", "plan_file", required=True)
@option("--approval", FILE, "an approval; repeatable", "approval_files", required=True, multiple=True)
@option("--node-key", FILE, "a new member's secret key on this machine; repeatable", "node_keys", multiple=True)
@option("--out", PATH, "directory to create for the successor", required=True)
def assemble(
    location: ChainLocation,
    plan_file: Path,
    approval_files: tuple[Path, ...],
    node_keys: tuple[Path, ...],
    out: Path,
    console: Console,
) -> None:
    """Write the successor's genesis and first model from a plan and enough approvals.

    PATH is a run, a system, an exported chain, or ledgers as HOST:PORT,HOST:PORT (default: the newest run).
    """
    plan = load_message(plan_file, Plan)
    approvals = [load_message(given, Approve) for given in approval_files]
    with closing(location.open()) as reader:
        genesis = assemble_successor(reader, plan, approvals, out)
    if genesis.parent is None:
        raise UsageError("The genesis names no parent chain; assemble it again.")
    missing = prepare_nodes(location.path, out, genesis, node_keys)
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
    print_data(console, describe_plan(reader.genesis, plan) | description, hint)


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


def print_data(console: Console, data: dict[str, object], hint: str = "") -> None:
    """Print JSON, or one line per field."""
    shown = ((name, ", ".join(value) if isinstance(value, list) else value) for name, value in data.items())
    console.answer(data, [(name.replace("_", " "), value) for name, value in shown if value != ""], hint=hint)
