"""``flobc genesis``, ``flobc invite``, ``flobc join`` and ``flobc keys``: create a chain and manage its members."""

from __future__ import annotations

import dataclasses
from argparse import Namespace
from contextlib import closing
from pathlib import Path

from flobc.adapters.filesystem.key_files import create_key_file, is_private, load_key_file
from flobc.adapters.grpc import LedgerClient
from flobc.adapters.kafka import KafkaTopic
from flobc.chain.invitations import create_invitation, find_join, wait_for_admission
from flobc.chain.run_directory import is_run_directory, load_genesis, validate_room
from flobc.chain.submit_requests import send_request
from flobc.cli.output import Talk, answer
from flobc.cli.own_data import read_given
from flobc.cli.places import check_settings, complete, read_genesis
from flobc.config.parameters import Given, build_settings
from flobc.config.privacy_defaults import require_rounds
from flobc.config.run_settings import RunSettings
from flobc.config.value_types import digest, expand_path
from flobc.errors import UsageError
from flobc.ops.genesis_drafts import (
    Draft,
    Role,
    add_member,
    build_draft,
    describe_beginning,
    load_beginning,
    load_draft,
    save_draft,
    seal_draft,
)
from flobc.ops.local.system import create_system
from flobc.ports.topics import get_topic_names
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.identity import Identity, short_id
from flobc.protocol.messages import Join
from flobc.report.tables import show_count
from flobc.runtime.settings import find_kafka, find_tls, split_addresses

ROLES: tuple[Role, ...] = ("validator", "trainer", "operator")
_CLOSE_S = 5.0
_MAX_KEY_BYTES = 4_096


def execute_genesis_new(arguments: Namespace) -> int:
    """Write a new chain with all its keys, or a draft that several parties complete."""
    if (arguments.dir is None) == (arguments.draft is None):
        raise UsageError(
            "flobc genesis new needs either --dir DIR, to create all keys here, or --draft FILE, to which each party "
            "adds its own keys."
        )
    given = read_given(arguments)
    if "rounds" in given and "dp_epsilon" not in given:
        raise UsageError(
            "flobc genesis new takes --rounds only with --dp-epsilon, because flobc up sets when services stop "
            "training; leave it out."
        )
    require_rounds(given)
    settings = complete(build_settings(given))
    if arguments.operator is not None:
        operator = read_public_key("--operator", arguments.operator)
        admission = dataclasses.replace(settings.params.admission, operator=operator)
        settings = dataclasses.replace(settings, params=dataclasses.replace(settings.params, admission=admission))
    return _write_chain(settings, arguments) if arguments.draft is None else _write_draft(settings, given, arguments)


def _write_chain(settings: RunSettings, arguments: Namespace) -> int:
    """Write keys, genesis, first model and settings of a new chain; existing keys are kept."""
    root = arguments.dir
    if is_run_directory(root):
        raise UsageError(
            f"The directory {root} already holds a chain, which is never overwritten; choose another --dir."
        )
    check_settings(settings, Talk(arguments.quiet))
    if root.exists() and not (root / "nodes").exists():
        validate_room(root)
    create_system(root, settings, 0)
    chain = get_chain_id(load_genesis(root)).hex()
    counts = {"trainers": settings.trainers, "validators": settings.validators}
    hint = (
        f"The chain's genesis is in {root}. The nodes' secret keys are in {root / 'nodes'}; keep a copy of them in a "
        "safe place."
    )
    return answer(arguments, {"directory": str(root), "chain": chain, **counts}, chain, hint=hint)


def _write_draft(settings: RunSettings, given: Given, arguments: Namespace) -> int:
    path = arguments.draft
    counted = sorted({"trainers", "validators"} & set(given))
    if counted:
        raise UsageError(
            f"--{counted[0]} cannot be used with --draft, because each party adds its keys with flobc genesis add; "
            "leave it out."
        )
    if path.exists():
        raise UsageError(f"{path} already exists, and a draft is never overwritten; choose another name.")
    save_draft(path, build_draft(settings))
    hint = (
        f"Send {path} to the first party. Each party adds its keys and sends the file to the next party: "
        f"flobc genesis add {path} --validator KEY --trainer KEY"
    )
    return _print_draft(load_draft(path), path, arguments, hint)


def execute_genesis_add(arguments: Namespace) -> int:
    """Add public keys to a draft: all of them, or none if one is invalid."""
    draft = load_draft(arguments.file)
    given = [(role, text) for role in ROLES for text in getattr(arguments, role) or ()]
    if not given:
        raise UsageError("flobc genesis add needs a key; give --validator, --trainer or --operator.")
    for role, text in given:
        draft = add_member(draft, role, read_public_key(f"--{role}", text))
    save_draft(arguments.file, draft)
    return _print_draft(draft, arguments.file, arguments)


def _print_draft(draft: Draft, path: Path, arguments: Namespace, hint: str = "") -> int:
    counts = {"validators": len(draft.validators), "trainers": len(draft.trainers)}
    members = f"{show_count(len(draft.validators), 'validator')}, {show_count(len(draft.trainers), 'trainer')}"
    operator = draft.operator.hex() if draft.operator else None
    data = {"draft": str(path), **counts, "operator": operator}
    return answer(arguments, data, f"{path}: {members}, not sealed", hint=hint)


def execute_genesis_seal(arguments: Namespace) -> int:
    """Turn a draft into a chain's genesis and first model."""
    root = arguments.dir
    genesis = seal_draft(load_draft(arguments.file), root)
    chain = get_chain_id(genesis).hex()
    counts = {"validators": len(genesis.validators), "trainers": len(genesis.trainers)}
    hint = f"All parties must compare this chain id before they start a node; show it with: flobc genesis show {root}"
    return answer(arguments, {"directory": str(root), "chain": chain, **counts}, chain, hint=hint)


def execute_genesis_show(arguments: Namespace) -> int:
    """Print the genesis of a directory, a genesis file or a draft."""
    beginning = load_beginning(arguments.file)
    own = None if arguments.key is None else load_key_file(arguments.key).public_key
    role = None if own is None else beginning.find_role(own)
    data = describe_beginning(beginning)
    fields = [
        (name.replace("_", " "), "-" if value is None else value)
        for name, value in data.items()
        if not isinstance(value, list)
    ]
    rows = [(role, short_id(key), key.hex()) for role, key in beginning.list_members()]
    table = (("role", "id", "public key"), rows) if rows else None
    answer(arguments, {**data, **({} if own is None else {"own_role": role})}, fields, table)
    if own is not None and not arguments.json:
        print(f"\nYour key {short_id(own)} is {role or 'no member'} of this chain.")
    return 0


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
            f"flobc keys show {path}"
        )
    try:
        return bytes(digest().parse(text))
    except ValueError:
        raise UsageError(f"{path} holds no public key; write one there with: flobc keys show KEY > {path}") from None


def execute_keys_new(arguments: Namespace) -> int:
    """Create a key file and print the public key."""
    hint = f"The secret key is in {arguments.file}; keep a copy of it in a safe place."
    return _print_key(create_key_file(arguments.file), arguments, hint)


def execute_keys_show(arguments: Namespace) -> int:
    """Print the public key of a key file."""
    path = arguments.file
    identity = load_key_file(arguments.file)
    hint = "" if is_private(path) else f"warning: other users may read the secret key; run: chmod 600 {path}"
    return _print_key(identity, arguments, hint)


def _print_key(identity: Identity, arguments: Namespace, hint: str) -> int:
    key = identity.public_key.hex()
    return answer(arguments, {"public_key": key, "file": str(arguments.file)}, key, hint=hint)


def execute_invite(arguments: Namespace) -> int:
    """Write an invitation file. A limited number of trainers may join with it."""
    path = arguments.out
    joins = arguments.max_joins
    until = arguments.until_height
    operator = load_key_file(arguments.key)
    invitation = create_invitation(path, read_genesis(arguments.genesis), operator, joins, until)
    data = {
        "invitation": str(path),
        "chain": invitation.chain.hex(),
        "invite_key": invitation.invite_key.hex(),
        "max_joins": joins,
        "until_height": until,
    }
    hint = (
        f"{show_count(joins, 'trainer')} may join with {path} below height {until}; "
        "send the file over a private channel."
    )
    return answer(arguments, data, str(path), hint=hint)


def execute_join(arguments: Namespace) -> int:
    """Publish a trainer's request to join; with ``--wait``, return when a block admits the trainer."""
    genesis = read_genesis(arguments.genesis)
    if arguments.wait != (arguments.ledger is not None):
        raise UsageError(
            "--wait and --ledger must be given together: --wait asks the ledger whether the trainer is admitted."
        )
    trainer = load_key_file(arguments.key)
    name = short_id(trainer.public_key)
    join = find_join(genesis, trainer, arguments.invitation)
    if join is None:
        raise UsageError(f"The key {name} belongs to a trainer in the genesis, so this trainer need not join.")
    height = _publish(genesis, join, arguments)
    shown = f"{name} is admitted by block {height}."
    if height is None:
        shown = f"{name} asked to join. A later block admits it; to wait for that block, use --wait and --ledger."
    return answer(
        arguments, {"trainer": trainer.public_key.hex(), "joined": height is not None, "height": height}, shown
    )


def _publish(genesis: Genesis, join: Join, arguments: Namespace) -> int | None:
    """Publish the request. Return the height that admits the trainer, or None without ``--wait``."""
    topic = KafkaTopic(find_kafka(arguments.kafka, "join"), get_topic_names(genesis)[1])
    try:
        if not arguments.wait:
            send_request(topic, join)
            return None
        with closing(LedgerClient(split_addresses(arguments.ledger), find_tls())) as ledger:
            Talk(arguments.quiet).say("Waiting for a block that admits the trainer ...")
            return wait_for_admission(genesis, ledger, topic, join, arguments.timeout)
    finally:
        topic.close(_CLOSE_S)
