"""Continue a chain that has ended as a new one, from its last certified model (``flobc ops continue-chain``).

The new genesis has the members, params and training settings that were in force. It follows from the old chain alone,
so operators who each run the command get the same chain id. Keys can stay, because each signature names its chain.
"""

import shutil
from dataclasses import dataclass, replace
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.filesystem.stores import FileModels
from flobc.chain.certified_models import read_model
from flobc.chain.local_system_directory import SHARDS_FILE, load_plan, save_plan
from flobc.chain.named_code import mark_own
from flobc.chain.readers import ChainReader
from flobc.chain.run_directory import MARKER, SITE_NODES
from flobc.chain.salts import compute_continuation_salt
from flobc.chain.state_replay import replay_core
from flobc.errors import DataError, UsageError
from flobc.learning.task_api.common_examples import FILE_NAME as COMMON_EXAMPLES_FILE
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.learning.task_api.task import Vector
from flobc.protocol.blocks import Header, compute_header_digest
from flobc.protocol.consensus.node_names import get_names
from flobc.protocol.consensus.state import CoreState, decode_state
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import Genesis, validate_genesis
from flobc.protocol.names import is_valid_name
from flobc.protocol.versions import require_rules
from flobc.study_proof.stored_study import find_study


@dataclass(frozen=True)
class Continuation:
    """A new chain.

    Attributes:
        genesis: Its block 0.
        model: Its first model, of shape (D,).
        height: The height of the old chain's block that certified this model.
        num_left: How many of its trainers had left the old chain. The new chain expects them again.
        computed_tensors: The vector with the model's computed tensors, if it has any.
    """

    genesis: Genesis
    model: Vector
    height: int
    num_left: int
    computed_tensors: Vector | None = None


def build_continuation(reader: ChainReader) -> Continuation:
    """Return the chain that continues from a chain's newest certified block.

    Raises:
        UsageError: If the chain is a study's.
        FlobcError: If the block is not certified, or its model or state is missing.
    """
    old_genesis = reader.genesis
    require_rules(old_genesis.version, "keep its members and rules; begin a new chain from its model with --start-from")
    if (study := find_study(reader)) is not None:
        proposal = study.proposed.proposal
        command = describe_study_continuation(proposal.name, proposal.dataset, proposal.rounds, reader.height)
        raise UsageError(f"A study continues only with the consent of its sites; in a site's directory, run: {command}")

    header, core = _read_head(reader)
    configuration = reader.find_configuration()
    trainers = tuple(sorted(core.trainers))
    members = {*configuration.validators, *trainers}
    # A name that the chain has numbered, such as lab#2, is not valid in a genesis (CHAIN-50, CHAIN-51).
    names = {key: name for key, name in get_names(old_genesis, core).items() if key in members and is_valid_name(name)}

    genesis = replace(
        old_genesis,
        salt=compute_continuation_salt(old_genesis.salt, compute_header_digest(header)),
        initial_model=header.model,
        validators=configuration.validators,
        trainers=trainers,
        params=configuration.params,
        training=configuration.training,
        names=names,
    )
    validate_genesis(genesis)

    num_left = sum(entry.status.has_left for entry in core.trainers.values())
    return Continuation(genesis, read_model(reader), header.height, num_left, _read_computed(reader))


def _read_computed(reader: ChainReader) -> Vector | None:
    """Return the vector with the chain's computed tensors, or None if the model has none."""
    digest = reader.genesis.computed_tensors
    if not digest:
        return None

    vector = reader.model(digest)
    if vector is None or compute_model_digest(vector, reader.genesis.model.chunk_size) != digest:
        raise DataError(f"The model's computed tensors are missing or damaged in {reader.name}; choose another copy.")
    return vector


def _read_head(reader: ChainReader) -> tuple[Header, CoreState]:
    """Return the newest header, whose certificate is checked, and the core state to which it commits."""
    if reader.height == 0:
        state = reader.begin()
        return state.head.header, state.core

    block = reader.require_block(reader.height)
    reader.light_client.require_certified(block.header, block.certificate)
    stored_state = reader.state(block.header.state)
    core = decode_state(stored_state, block.header.state) if stored_state else replay_core(reader, block.header)
    return block.header, core


def count_remaining_rounds(rounds: int, height: int) -> int:
    """Return the rounds of a chain that continues one of ``rounds`` from this height. 0 means that it never ends."""
    return max(1, rounds - height) if rounds else 0


def describe_study_continuation(name: str, dataset: str, rounds: int, height: int) -> str:
    """Return the command that proposes to train a study's remaining rounds, from the model of block ``height``."""
    return (
        f"flobc study propose {name}-2 --start-from {name} --dataset {dataset} "
        f"--rounds {count_remaining_rounds(rounds, height)} --purpose 'Continue {name}'"
    )


def write_continuation(root: Path, continuation: Continuation) -> None:
    """Write the genesis and the first model to a directory, as ``flobc ops genesis`` does."""
    genesis = continuation.genesis
    (root / "initial").mkdir(parents=True, exist_ok=True)

    models = FileModels(root / "initial")
    models.put(genesis.initial_model, continuation.model)
    if continuation.computed_tensors is not None:
        models.put(genesis.computed_tensors, continuation.computed_tensors)

    write_atomically(root / "genesis", [encode(genesis)])


def copy_system(old_root: Path, root: Path, height: int) -> None:
    """Give a new chain the keys, settings and addresses of a system of ``flobc up``, but none of its nodes' data.

    Args:
        old_root: The system's directory.
        root: The directory that ``write_continuation`` has written.
        height: How many rounds the old chain has trained. The new system trains the rest.
    """
    plan = load_plan(old_root)
    for role, index in plan.list_nodes():
        (root / "nodes" / f"{role}-{index}").mkdir(parents=True, exist_ok=True)

    keys = [str(path.relative_to(old_root)) for path in sorted(old_root.glob("nodes/*/key"))]
    for name in (*keys, SHARDS_FILE, SITE_NODES, COMMON_EXAMPLES_FILE, MARKER):
        if (old_root / name).exists():
            (root / name).parent.mkdir(exist_ok=True)
            shutil.copy(old_root / name, root / name)  # with its mode, so that a key stays private

    save_plan(root, replace(plan, rounds=count_remaining_rounds(plan.rounds, height)))
    mark_own(root)
