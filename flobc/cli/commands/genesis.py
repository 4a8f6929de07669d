"""``flobc genesis``: create a chain's genesis, alone or with other parties."""

from __future__ import annotations

import dataclasses
from pathlib import Path

import click

from flobc.adapters.filesystem.key_files import load_key_file
from flobc.chain.influence import describe_influence
from flobc.chain.run_directory import load_genesis
from flobc.cli.click_extensions import Group, argument, option
from flobc.cli.output import Console
from flobc.cli.run_options import (
    NOT_FOR_SYSTEMS,
    SERVICE_PARAMETERS,
    OwnData,
    add_own_data,
    own_data_options,
    parameter_options,
)
from flobc.cli.shared_options import DIR, FILE, KEY, match_sizes
from flobc.config.parameters import PARAMETERS, Given
from flobc.config.resolved_settings import ResolvedSettings
from flobc.config.value_types import digest, expand_path
from flobc.errors import UsageError
from flobc.federation.settings import resolve, set_members
from flobc.ops.genesis_drafts import (
    Draft,
    Role,
    add_member,
    build_draft,
    describe_genesis,
    load_draft,
    load_genesis_summary,
    save_draft,
    seal_draft,
)
from flobc.ops.local.system import create_system
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.identity import short_id
from flobc.protocol.params import get_sizes
from flobc.task_api.task import Task
from flobc.text_formatting import show_count

_MAX_KEY_BYTES = 4_096
COMMON_OPTIONS = (
    "--dir",
    "--draft",
    "--task",
    "--data",
    "--label",
    "--trainers",
    "--validators",
    "--preset",
    "--admission",
    "--operator",
)
"""What ``flobc genesis new --help`` shows."""


@click.group(cls=Group)
def genesis() -> None:
    """Create a chain's genesis, alone or with other parties."""


@genesis.command(
    common=COMMON_OPTIONS,
    refused=NOT_FOR_SYSTEMS | {"--attack": "services contain no attacks; leave it out, or use flobc up"},
    example="genesis new --draft chain.json --task digits --admission invite",
)
@option("--dir", DIR, "write genesis, first model and every node's key here", "root")
@option("--draft", FILE, "write a draft to which each party adds its public keys")
@option("--operator", KEY, "public key of the operator, who signs invitations")
@option(
    "--rounds", PARAMETERS["rounds"].kind, "number of rounds that the chain trains; --dp-epsilon must last for them"
)
@parameter_options(SERVICE_PARAMETERS)
@own_data_options
def new(
    root: Path | None,
    draft: Path | None,
    operator: str | None,
    rounds: int | None,
    given: Given,
    own: OwnData,
    console: Console,
) -> None:
    """Write a new chain's genesis, or a draft of it, without starting the chain."""
    if (root is None) == (draft is None):
        raise UsageError(
            "flobc genesis new needs either --dir DIR, to create all keys here, or --draft FILE, to which each party "
            "adds its own keys."
        )
    if draft is not None:
        _validate_no_partition(given)
    given = add_own_data(given, own, counts_trainers=draft is None)  # the trainers of a draft are its keys
    if rounds is not None:
        given = {**given, "rounds": rounds}
    ends_schedule = given.get("schedule", "constant") != "constant" and "schedule_rounds" not in given
    if "rounds" in given and not (given.get("dp_epsilon") or ends_schedule):
        raise UsageError(
            "flobc genesis new takes --rounds only for --dp-epsilon, or as the length of a --schedule that changes the "
            "rate, because flobc up sets when services stop training; leave it out."
        )
    if draft is not None and "sizes" in given:
        raise UsageError("A new draft has no trainers; give --sizes to flobc genesis add, together with their keys.")
    settings, task = resolve(given, purpose="system")
    if operator is not None:
        settings = set_members(settings, operator=read_public_key("--operator", operator))
    if root is not None:
        _write_chain(settings, task, root, console)
    if draft is not None:
        _write_draft(settings, task, given, draft, console)


def _validate_no_partition(given: Given) -> None:
    for name in ("partition", "validator_partition"):
        # The services' default is allowed, because a private chain must be able to replace a preset's "shared".
        if given.get(name, "iid") != "iid":
            raise UsageError(
                f"{PARAMETERS[name].flag} has no effect with --draft, because each party starts its own services; "
                f"leave it out, and set FLOBC_{name.upper()} for services that divide one data set."
            )


def _write_chain(settings: ResolvedSettings, task: Task, root: Path, console: Console) -> None:
    """Write keys, genesis, first model and settings of a new chain; existing keys are kept."""

    create_system(root, settings, task, 0)
    made = load_genesis(root)
    chain = get_chain_id(made).hex()
    influence = describe_influence(made.params, made.trainers)
    counts = {"trainers": settings.trainers, "validators": settings.validators}
    hint = (
        f"The chain's genesis is in {root}. The nodes' secret keys are in {root / 'nodes'}; keep a copy of them in a "
        f"safe place. Influence on the model: {influence}."
    )
    console.answer({"directory": str(root), "chain": chain, **counts, "influence": influence}, chain, hint=hint)


def _write_draft(settings: ResolvedSettings, task: Task, given: Given, path: Path, console: Console) -> None:
    counted = sorted({"trainers", "validators"} & set(given))
    if counted:
        raise UsageError(
            f"--{counted[0]} cannot be used with --draft, because each party adds its keys with flobc genesis add; "
            "leave it out."
        )
    if path.exists():
        raise UsageError(f"{path} already exists, and a draft is never overwritten; choose another name.")
    save_draft(path, build_draft(settings, task))
    hint = (
        f"Send {path} to the first party. Each party adds its keys and sends the file to the next party: "
        f"flobc genesis add {path} --validator KEY --trainer KEY"
    )
    _print_draft(load_draft(path), path, console, hint)


@genesis.command(example="genesis add chain.json --validator validator.pub --trainer trainer.pub")
@argument("file", FILE)
@option("--validator", KEY, "a validator's public key: hex, or a file with it; repeatable", multiple=True)
@option("--trainer", KEY, "a trainer's public key: hex, or a file with it; repeatable", multiple=True)
@option("--operator", KEY, "public key of the operator, who signs invitations", multiple=True)
@option("--sizes", PARAMETERS["sizes"].kind, "numbers of examples on which the members agree, one for each --trainer")
def add(
    file: Path,
    validator: tuple[str, ...],
    trainer: tuple[str, ...],
    operator: tuple[str, ...],
    sizes: str | None,
    console: Console,
) -> None:
    """Add public keys to the draft FILE: all of them, or none if one is invalid."""
    keys: dict[Role, tuple[str, ...]] = {"validator": validator, "trainer": trainer, "operator": operator}
    draft = load_draft(file)
    given = [(role, key) for role in keys for key in keys[role]]
    if not given:
        raise UsageError("flobc genesis add needs a key; give --validator, --trainer or --operator.")
    by_trainer = match_sizes([read_public_key("--trainer", key) for key in trainer], sizes)
    for role, key in given:
        public_key = read_public_key(f"--{role}", key)
        draft = add_member(draft, role, public_key, by_trainer.get(public_key, 0))
    save_draft(file, draft)
    _print_draft(draft, file, console)


def _print_draft(draft: Draft, path: Path, console: Console, hint: str = "") -> None:
    counts = {"validators": len(draft.validators), "trainers": len(draft.trainers)}
    members = f"{show_count(len(draft.validators), 'validator')}, {show_count(len(draft.trainers), 'trainer')}"
    operator = draft.operator.hex() if draft.operator else None
    data = {"draft": str(path), **counts, "operator": operator}
    console.answer(data, f"{path}: {members}, not sealed", hint=hint)


@genesis.command(example="genesis seal chain.json --dir chain")
@argument("file", FILE)
@option("--dir", DIR, "directory for genesis and first model", "root", required=True)
def seal(file: Path, root: Path, console: Console) -> None:
    """Turn the draft FILE into a genesis. Every party gets the same bytes."""
    sealed = seal_draft(load_draft(file), root)
    chain = get_chain_id(sealed).hex()
    counts = {"validators": len(sealed.validators), "trainers": len(sealed.trainers)}
    hint = f"All parties must compare this chain id before they start a node; show it with: flobc genesis show {root}"
    console.answer({"directory": str(root), "chain": chain, **counts}, chain, hint=hint)


@genesis.command(example="genesis show chain")
@argument("file", FILE)
@option("--key", FILE, "also show which member this secret key belongs to", "key_file")
def show(file: Path, key_file: Path | None, console: Console) -> None:
    """Show a genesis, so that parties can compare it.

    FILE is a chain's directory, a genesis, or a draft.
    """
    summary = load_genesis_summary(file)
    own = None if key_file is None else load_key_file(key_file).public_key
    role = None if own is None else summary.find_role(own)
    data = describe_genesis(summary)
    fields = [
        (name.replace("_", " "), "-" if value is None else value)
        for name, value in data.items()
        if not isinstance(value, list)
    ]
    sizes = get_sizes(summary.params)
    titles = ("role", "id", "public key", "agreed size")[: 4 if sizes else 3]
    rows = [(role, short_id(key), key.hex(), str(sizes.get(key, "-"))) for role, key in summary.list_members()]
    table = (titles, [row[: len(titles)] for row in rows]) if rows else None
    console.answer({**data, **({} if own is None else {"own_role": role})}, fields, table)
    if own is not None and not console.json:
        print(f"\nYour key {short_id(own)} is {role or 'no member'} of this chain.")


def read_public_key(flag: str, given: str) -> bytes:
    """Return a public key. ``given`` is the key in hex, or the path of a file that holds it.

    **Raises** UsageError if ``given`` is neither, or if the file holds a secret key.
    """
    path = expand_path(given)
    if not path.is_file():
        kind = dataclasses.replace(digest(), expected="a public key of 64 hex digits or a file that holds one")
        return bytes(kind.read(flag, given))
    with path.open("rb") as file:
        text = file.read(_MAX_KEY_BYTES).decode(errors="replace").strip()
    if text.startswith("flobc-ed25519-seed:"):
        raise UsageError(
            f"{path} is a secret key; never share it. {flag} takes the public key, which this command prints: "
            f"flobc member public-key {path}"
        )
    try:
        return bytes(digest().parse(text))
    except ValueError:
        raise UsageError(
            f"{path} holds no public key; write one there with: flobc member public-key KEY > {path}"
        ) from None
