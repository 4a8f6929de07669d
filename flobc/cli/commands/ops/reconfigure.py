"""``flobc ops reconfigure``: change the validators, trainers or parameters of a running chain."""

from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import click

from flobc.chain.block_checks import read_newest_state
from flobc.chain.local_system_directory import is_served, is_system_directory, require_more_blocks
from flobc.chain.local_system_directory import load_plan as load_system_plan
from flobc.chain.named_code import require_named_task
from flobc.chain.reconfiguration import (
    Changes,
    build_plan,
    describe_plan,
    describe_progress,
    load_plan_file,
    name_planned,
    save_plan_file,
    send_approvals,
    wait_for_plan,
)
from flobc.cli.chain_location import ChainLocation, allow_rule_option, chain_argument
from flobc.cli.click_extensions import Group, argument, flag, option
from flobc.cli.output import Console
from flobc.cli.run_options import CHAIN_PARAMETERS, parameter_options
from flobc.cli.running_chain import RunningChain, load_members, member_options, request_options
from flobc.cli.shared_options import PATH, match_sizes, task_option
from flobc.config.parameters import PARAMETERS, Given
from flobc.config.value_types import NO_TRAINERS, ValueType, digest, names, path
from flobc.errors import DataError, UsageError
from flobc.learning.task_api.train_settings import TrainSettings, decode_train_settings, list_train_settings
from flobc.learning.tasks.registry import get_agreed_workload
from flobc.learning.user_code.plugins import require_rules
from flobc.preparation.codec_choice import describe_lossy_change
from flobc.preparation.genesis_builder import warn_of_single_step
from flobc.preparation.resolve import change_params, change_training
from flobc.protocol.configuration import Plan
from flobc.protocol.consensus.node_names import get_names
from flobc.protocol.consensus.reconfiguration import validate_plan
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.encoding import compute_digest
from flobc.text.formatting import show_count


class AddedNode(NamedTuple):
    """A node that a plan adds. Its name may be empty if it was a member before."""

    name: str
    key: bytes


def _parse_added_node(given: str) -> AddedNode:
    name, _, key = given.rpartition("=")
    return AddedNode(name, digest().parse(key))


_ADDED_NODE = ValueType("NAME=KEY", "a name, an equals sign and a key of 64 hex digits", _parse_added_node)
_TRAINER = replace(digest("KEY"), expected="the name of one of the chain's trainers, or a key of 64 hex digits")


@click.group(cls=Group)
def reconfigure() -> None:
    """Change the validators, trainers or parameters of a running chain."""


@reconfigure.command(
    common=(
        "--out",
        "--add-validator",
        "--remove-validator",
        "--add-trainer",
        "--remove-trainer",
        "--trainer",
        "--sizes",
        "--known-to-differ",
        "--learning-rate",
    ),
    example="ops reconfigure propose chain --add-validator NAME=KEY --out plan",
)
@chain_argument
@option("--out", PATH, "file to write the plan to", required=True)
@option("--add-validator", _ADDED_NODE, "a validator to add, with its name; repeatable", multiple=True)
@option("--remove-validator", digest("KEY"), "a validator to remove; repeatable", multiple=True)
@option("--add-trainer", _ADDED_NODE, "a trainer to add, with its name; repeatable", multiple=True)
@option("--remove-trainer", digest("KEY"), "a trainer to remove; repeatable", multiple=True)
@option("--trainer", digest("KEY"), "a trainer whose size --sizes gives; repeatable", multiple=True)
@option("--sizes", PARAMETERS["sizes"].kind, "numbers of examples to agree on, one for each --trainer; 0: only claimed")
@option("--known-to-differ", names("trainers' names or keys"), "NAME,NAME or none: all whose low scores cost no trust")
@task_option
@parameter_options(CHAIN_PARAMETERS)
def propose(
    location: ChainLocation,
    out: Path,
    add_validator: tuple[AddedNode, ...],
    remove_validator: tuple[bytes, ...],
    add_trainer: tuple[AddedNode, ...],
    remove_trainer: tuple[bytes, ...],
    trainer: tuple[bytes, ...],
    sizes: str | None,
    known_to_differ: str | None,
    task_name: str | None,
    given: Given,
    console: Console,
) -> None:
    """Write a plan: which validators, trainers and parameters change. This does not change the chain.

    PATH is a system, an exported chain, or ledgers as HOST:PORT,HOST:PORT.
    """
    if bool(trainer) != (sizes is not None):
        raise UsageError("--trainer and --sizes need each other; give both, with one number for each key.")
    sizes_by_trainer = match_sizes(trainer, sizes)

    with closing(location.open()) as reader:
        state = read_newest_state(reader)
    differing_trainers = None if known_to_differ is None else _find_trainers(state, known_to_differ)

    # Some options change how trainers train, and the others change the chain's params.
    training_values = {name: value for name, value in given.items() if PARAMETERS[name].is_steerable}
    chain_values = {name: value for name, value in given.items() if name not in training_values}
    params = change_params(state.params, chain_values)
    training = choose_training(state, training_values, location.path, task_name, console) if training_values else None

    changes = Changes(
        add_validators=[node.key for node in add_validator],
        remove_validators=remove_validator,
        add_trainers=[node.key for node in add_trainer],
        remove_trainers=remove_trainer,
        sizes=sizes_by_trainer,
        training=training,
        known_to_differ=differing_trainers,
        names={node.key: node.name for node in (*add_validator, *add_trainer) if node.name},
    )
    plan = build_plan(state, changes, params)
    save_plan_file(out, plan)

    hint = (
        f"{state.quorum} of the {len(state.validators)} validators must approve the plan with: flobc ops reconfigure "
        f"approve {out} --key KEY --genesis FILE --kafka HOST:PORT --ledger HOST:PORT"
    )
    print_plan(console, state, plan, {"file": str(out)}, hint)


def _find_trainers(state: ChainState, given: str) -> list[bytes]:
    """Return the keys of the trainers that ``--known-to-differ`` lists by name or by key."""
    if given == NO_TRAINERS:
        return []

    node_names = get_names(state.genesis, state.core)
    key_by_name = {name: key for key, name in node_names.items() if key in state.core.trainers}
    return [key_by_name.get(item) or _TRAINER.read("--known-to-differ", item) for item in given.split(",")]


def choose_training(
    state: ChainState, given: Given, root: Path | None, task_name: str | None, console: Console
) -> TrainSettings:
    """Return the chain's training settings, changed by the values that the user gave.

    If the task's code is available, the new settings are checked against it. Otherwise there is only a warning,
    because an operator need not have that code.
    """
    workload = None
    try:
        require_named_task(state.genesis, root, task_name)
        workload = get_agreed_workload(state.genesis.task, state.genesis.code, model=state.genesis.model)
    except (UsageError, DataError) as error:
        console.warn(f"It was not checked whether the task uses these training settings. {error}")
    training = change_training(state, given, workload)
    warn_of_single_step(training, state.params)
    return training


@reconfigure.command(example="ops reconfigure approve plan --dir chain --yes --wait")
@argument("plan_file", path("PLAN"))
@flag("--yes", "approve the plan; without this option, the plan is only shown")
@flag("--wait", "wait until a block carries out the plan")
@request_options
@allow_rule_option
def approve(
    plan_file: Path,
    yes: bool,
    wait: bool,
    chain: RunningChain,
    key_files: tuple[Path, ...],
    timeout_s: float,
    console: Console,
) -> None:
    """Approve a plan on behalf of a validator, which keeps running. With --dir, all validators there approve."""
    plan = load_plan_file(plan_file)
    state = chain.read_state()
    validate_plan(state, plan)
    validators = load_members(chain, key_files, trainer=None, state=state)

    if not yes:
        print_plan(console, state, plan, extra_fields={})
        raise UsageError("Nothing is approved yet; check the plan, then add --yes.")

    require_rules(plan.configuration.params)  # a validator without their code would stop when the plan takes effect
    if wait and chain.root is not None:
        require_more_blocks(chain.root, state.chain)
    with chain.open_log() as log:
        send_approvals(log, state, plan, validators)

    if not wait:
        hint = (
            f"A block carries out the plan when {state.quorum} validators approve it; see: flobc ops reconfigure status"
        )
        print_plan(console, state, plan, {"approved_by": len(validators)}, hint)
        return

    with chain.open_ledger() as ledger:
        new_state = wait_for_plan(chain.genesis, ledger, plan, timeout_s, console.say)
    if new_state.configuration != plan.configuration or not is_carried_out(new_state, plan):
        raise UsageError(f"Block {new_state.configured_at} carried out another plan; propose this one again.")
    print_plan(console, state, plan, {"approved_by": len(validators), "in_force_after_block": new_state.configured_at})


def is_carried_out(state: ChainState, plan: Plan) -> bool:
    """Return whether the trainers that a plan names are admitted and removed as it says."""
    trainers = state.core.trainers
    return all(key in trainers for key in plan.admitted) and not any(key in trainers for key in plan.removed)


@reconfigure.command(example="ops reconfigure withdraw --dir chain")
@member_options
def withdraw(chain: RunningChain, key_files: tuple[Path, ...], console: Console) -> None:
    """Withdraw a validator's approval. A plan that loses its quorum is not carried out."""
    state = chain.read_state()
    validators = load_members(chain, key_files, trainer=None, state=state)
    with chain.open_log() as log:
        send_approvals(log, state, None, validators)  # approving no plan replaces the earlier approval
    console.answer({"withdrawn_by": len(validators)}, f"Withdrawn for {show_count(len(validators), 'validator')}.")


@reconfigure.command(example="ops reconfigure status chain")
@chain_argument
def status(location: ChainLocation, console: Console) -> None:
    """Show the validators in force, which plans they approve, and what a plan waits for.

    PATH is a system, an exported chain, or ledgers as HOST:PORT,HOST:PORT.
    """
    with closing(location.open()) as reader:
        state = read_newest_state(reader)
    # A system that has finished makes no block that would have the newest approvals.
    root = location.path
    if root is not None and is_system_directory(root) and is_served(root):
        from flobc.ops.open_round import read_open_round  # noqa: PLC0415 - loads the Kafka client

        state = read_open_round(load_system_plan(root).kafka, state, if_overdue=False)

    approved_plans = {key: entry.plan.hex() for key, entry in state.core.approvals.items() if entry.plan}
    approvals = {key.hex(): approved_plans.get(key) for key in state.validators}
    scheduled = state.core.scheduled
    progress = None if scheduled is None else describe_progress(state, scheduled.plan)
    reconfiguration_heights = [reconfiguration.header.height for reconfiguration in state.reconfigurations]
    data = {
        "height": state.height,
        "reconfigurations": reconfiguration_heights,
        "approvals": approvals,
        "scheduled_plan": progress,
    }
    training = list_train_settings(decode_train_settings(state.configuration.training))
    validator_names = {key.hex(): state.get_name(key) for key in state.validators}

    shown = [
        ("height", state.height),
        (
            "reconfigured by",
            f"block {', '.join(map(str, reconfiguration_heights))}" if reconfiguration_heights else "no block",
        ),
        *(
            (validator_names[key], f"key {key}, {_describe_approval(plan, state.height)}")
            for key, plan in approvals.items()
        ),
        ("training", ", ".join(f"{name} {value}" for name, value in training.items() if value)),
        ("scheduled plan", progress or "none"),
    ]
    console.answer({**data, "names": validator_names, "training": training}, shown)


def _describe_approval(plan: str | None, height: int) -> str:
    return f"approves plan {plan[:12]}" if plan else f"no plan as of block {height}"


def print_plan(
    console: Console, state: ChainState, plan: Plan, extra_fields: dict[str, object], hint: str = ""
) -> None:
    """Print what a plan changes in ``state``, followed by ``extra_fields``: as JSON, or one line per field."""
    if warning := describe_lossy_change(state.params, plan.configuration.params):
        console.warn(warning)

    data = {"plan": compute_digest(plan).hex(), **describe_plan(state, plan), **extra_fields}
    node_names = {key.hex(): name for key, name in name_planned(state, plan).items()}

    def name_node(text: str) -> str:
        """Put a node's name before a text that begins with its key."""
        name = node_names.get(text.partition(":")[0])
        return text if name is None else f"{name}={text}"

    shown = []
    for field, value in data.items():
        if field != "names" and value not in ("", []):
            text = ", ".join(map(name_node, value)) if isinstance(value, list) else value
            shown.append((field.replace("_", " "), text))
    console.answer(data, shown, hint=hint)
