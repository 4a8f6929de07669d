"""``flobc ops genesis``: create the chain of one owner, with all keys in one directory."""

import dataclasses
from pathlib import Path

from flobc.adapters.filesystem.directory_locks import lock_directory
from flobc.chain.influence_bounds import describe_influence
from flobc.chain.liar_tolerance import describe_liar_tolerance
from flobc.chain.run_directory import load_genesis, load_settings
from flobc.cli.click_extensions import command, option
from flobc.cli.output import Console
from flobc.cli.run_options import (
    NOT_FOR_SYSTEMS,
    SERVICE_PARAMETERS,
    OwnData,
    add_own_data,
    own_data_options,
    parameter_options,
)
from flobc.cli.shared_options import DIR, KEY
from flobc.config.parameters import PARAMETERS, Given
from flobc.config.run_parameters import RESTART_PARAMETERS, ResolvedSettings
from flobc.config.value_types import ValueType, digest, expand_path
from flobc.errors import UsageError
from flobc.learning.task_api.common_examples import FILE_NAME
from flobc.ops.capacity import Capacity, parse_capacity
from flobc.ops.local.system import create_system
from flobc.preparation.member_names import GivenNames, validate_given_names
from flobc.preparation.resolve import describe_codec, resolve, set_members
from flobc.protocol.genesis import get_chain_id

_MAX_KEY_BYTES = 4_096
_NAMES = ValueType("LIST", "names with commas between them", lambda given: given.split(","), ",".join)
_CAPACITY = ValueType("JSON", "the limits of a release, as its chart writes them", parse_capacity)
COMMON_OPTIONS = (
    "--dir",
    "--task",
    "--data",
    "--label",
    "--trainers",
    "--validators",
    "--preset",
    "--admission",
    "--operator",
)
"""What ``flobc ops genesis --help`` shows."""
_NOT_IN_GENESIS = {
    PARAMETERS[name].flag: "no genesis has it; give it to flobc up, or set it in the chart's values"
    for name in RESTART_PARAMETERS
}


@command(
    common=COMMON_OPTIONS,
    refused=NOT_FOR_SYSTEMS
    | _NOT_IN_GENESIS
    | {"--attack": "services contain no attacks; leave it out, or use flobc up"},
    example="ops genesis --dir chain --task digits --trainers 6 --validators 4",
)
@option("--dir", DIR, "write genesis, first model and every node's key here", "root", required=True)
@option("--operator", KEY, "public key of the operator, who signs invitations")
@option("--trainer-names", _NAMES, "the trainers' names, in the order of their numbers (default: trainer-N)")
@option("--validator-names", _NAMES, "the validators' names, in the order of their numbers (default: validator-N)")
@option(
    "--rounds", PARAMETERS["rounds"].kind, "number of rounds that the chain trains; --dp-epsilon must last for them"
)
@option("--capacity", _CAPACITY, "for the chart's genesis Job: refuse a model that these limits cannot hold")
@parameter_options(SERVICE_PARAMETERS)
@own_data_options
def genesis(
    root: Path,
    operator: str | None,
    trainer_names: list[str] | None,
    validator_names: list[str] | None,
    rounds: int | None,
    capacity: Capacity | None,
    given: Given,
    own_data: OwnData,
    console: Console,
) -> None:
    """Write a new chain's genesis, first model and keys, without starting the chain."""
    given = add_own_data(given, own_data)
    if rounds is not None:
        given = {**given, "rounds": rounds}
    schedule_needs_rounds = given.get("schedule", "constant") != "constant" and "schedule_rounds" not in given
    if "rounds" in given and not (given.get("dp_epsilon") or schedule_needs_rounds):
        raise UsageError(
            "flobc ops genesis takes --rounds only for --dp-epsilon, or as the length of a --schedule that changes the "
            "rate, because flobc up sets when services stop training; leave it out."
        )

    with lock_directory(root):
        settings, task = resolve(given, purpose="system")
        if operator is not None:
            settings = set_members(settings, operator=read_public_key("--operator", operator))

        names = GivenNames(trainer_names or (), validator_names or ())
        validate_given_names("--trainer-names", names.trainers, settings.trainers)
        validate_given_names("--validator-names", names.validators, settings.validators)

        require_room = None if capacity is None else capacity.require_room
        create_system(root, settings, task, ledgers=0, names=names, require_room=require_room)
    _report_chain(settings, root, console)


def _report_chain(settings: ResolvedSettings, root: Path, console: Console) -> None:
    """Print the new chain's id, where its files are, and what its settings protect against."""
    new_genesis = load_genesis(root)
    params = new_genesis.params
    chain_id = get_chain_id(new_genesis).hex()
    has_common_examples = bool(new_genesis.common_examples)
    influence = describe_influence(params, new_genesis.trainers)
    tolerance = describe_liar_tolerance(params, settings.validators, has_common_examples=has_common_examples)

    hint = (
        f"The chain's genesis is in {root}. The nodes' secret keys are in {root / 'nodes'}; keep a copy of them in a "
        f"safe place. Influence on the model: {influence}. With these settings, {tolerance}. "
        f"Codec: {describe_codec(load_settings(root, params))}."
    )
    if has_common_examples:
        hint += f" Each validator needs {root / FILE_NAME} beside its copy of the genesis."

    data = {
        "directory": str(root),
        "chain": chain_id,
        "trainers": settings.trainers,
        "validators": settings.validators,
        "influence": influence,
        "liar_tolerance": tolerance,
    }
    console.answer(data, chain_id, hint=hint)


def read_public_key(flag: str, key_or_path: str) -> bytes:
    """Return a public key. ``key_or_path`` is the key in hex, or the path of a file that holds it.

    Raises:
        UsageError: If ``key_or_path`` is neither, or if the file holds a secret key.
    """
    path = expand_path(key_or_path)
    if not path.is_file():
        key_type = dataclasses.replace(digest(), expected="a public key of 64 hex digits or a file that holds one")
        return bytes(key_type.read(flag, key_or_path))

    with path.open("rb") as file:
        text = file.read(_MAX_KEY_BYTES).decode(errors="replace").strip()
    if text.startswith("flobc-ed25519-seed:"):
        raise UsageError(
            f"{path} is a secret key; never share it. {flag} takes the public key, which this command prints: "
            f"flobc ops member public-key {path}"
        )
    try:
        return bytes(digest().parse(text))
    except ValueError:
        raise UsageError(
            f"{path} holds no public key; write one there with: flobc ops member public-key KEY > {path}"
        ) from None
