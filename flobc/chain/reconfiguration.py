"""Create the successor of a chain in three steps. Each step reads and writes files.

::

    propose    parent's genesis              -> PLAN
    approve    PLAN, a validator's directory -> APPROVAL, also stored in DIR/seals and never replaced
    assemble   PLAN, APPROVALs, the parent   -> OUT/genesis and OUT/initial/, the successor's first model
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from flobc.adapters.filesystem.atomic_files import read_regular, write_atomically
from flobc.adapters.filesystem.stores import FileModels, FileSeals
from flobc.chain.readers import ChainReader
from flobc.chain.run_directory import find_holder
from flobc.errors import DataError, RemoteProtocolError, UsageError
from flobc.learning.model_digest import compute_model_digest
from flobc.learning.task import Vector
from flobc.protocol.consensus.reconfiguration import (
    Start,
    build_approve,
    build_first_start,
    build_successor,
    find_starts,
    validate_plan,
)
from flobc.protocol.encoding import decode, encode
from flobc.protocol.genesis import Genesis, Plan, get_chain_id
from flobc.protocol.identity import Identity
from flobc.protocol.messages import Approve, sign
from flobc.protocol.params import ChainParams
from flobc.protocol.roles.validator import build_role

_MAX_FILE_BYTES = 1 << 28
T = TypeVar("T", Plan, Approve)


@dataclass(frozen=True)
class Changes:
    """Validators and trainers to add and to remove, as public keys."""

    add_validators: tuple[bytes, ...] = ()
    remove_validators: tuple[bytes, ...] = ()
    add_trainers: tuple[bytes, ...] = ()
    remove_trainers: tuple[bytes, ...] = ()


def build_plan(parent: Genesis, changes: Changes, params: ChainParams) -> Plan:
    """Return a plan for the parent's successor.

    **Raises** UsageError if the plan is invalid, if a validator to remove is not in the parent, or if a validator to
    add is already in the parent.
    """
    for key in changes.remove_validators:
        if key not in parent.validators:
            raise UsageError(f"{key.hex()} is not a validator of this chain, so it cannot be removed; check the key.")
    for key in changes.add_validators:
        if key in parent.validators:
            raise UsageError(f"{key.hex()} is already a validator of this chain, so it cannot be added; leave it out.")
    kept = set(parent.validators).difference(changes.remove_validators)
    plan = Plan(
        chain=get_chain_id(parent),
        version=parent.version,
        validators=tuple(sorted(kept.union(changes.add_validators))),
        admitted=tuple(sorted(set(changes.add_trainers))),
        removed=tuple(sorted(set(changes.remove_trainers))),
        params=params,
    )
    validate_plan(parent, plan, build_first_start(parent))
    return plan


def approve_plan(parent: Genesis, plan: Plan, identity: Identity, data: Path, *, never_sealed: bool) -> Approve:
    """Retire a validator from the old chain for good, and return the validator's approval of ``plan``.

    ``data`` is the validator's directory. ``never_sealed`` confirms that the validator never sealed a block. Repeated
    calls return the same approval.

    **Raises** UsageError if the validator is running, if its last seal is missing, if it has approved another plan, or
    if the plan is invalid.
    """
    validate_plan(parent, plan, build_first_start(parent))
    if identity.public_key not in parent.validators:
        raise UsageError("This key belongs to none of the chain's validators; use a validator's key.")
    process = find_holder(data)
    if process is not None:  # if it starts after this check, the store rejects its seals (CHAIN-14)
        raise UsageError(f"The validator in {data} is running (process {process}); stop it and approve again.")
    seals = FileSeals(data / "seals", lambda: None)
    stored = seals.load(identity.public_key)
    if stored is None and not never_sealed:
        raise UsageError(
            f"There is no seal of this validator in {data / 'seals'}; give the validator's own directory, or add "
            "--never-sealed if it never sealed a block. A validator whose directory is lost must not approve."
        )
    sealed = build_role(parent, identity.public_key, stored, has_approved=False).seal
    approve = sign(build_approve(plan, identity.public_key, sealed), identity)
    seals.save_approve(approve)
    return approve


def assemble_successor(reader: ChainReader, plan: Plan, approvals: Iterable[Approve], out: Path) -> Genesis:
    """Write the successor's genesis and first model to ``out`` and return the genesis.

    **Raises** UsageError if approvals are missing or ``out`` has a genesis already, DataError if the model is missing.
    """
    if (out / "genesis").exists():
        raise UsageError(f"{out} already contains a genesis, which is never overwritten; choose another --out.")
    parent = reader.genesis
    validate_plan(parent, plan, build_first_start(parent))
    starts = read_starts(reader)
    models = {start.header.model: _read_model(reader, start.header.model) for start in starts}
    held = [start for start in starts if models[start.header.model] is not None]
    genesis = build_successor(parent, plan, held or starts, tuple(approvals))
    model = models[genesis.initial_model]
    if model is None:
        raise DataError(
            f"{reader.name} does not have the model {genesis.initial_model.hex()[:12]}, with which the successor "
            "starts; use a copy of the chain that has it."
        )
    FileModels(out / "initial").put(genesis.initial_model, model)
    write_atomically(out / "genesis", [encode(genesis)])
    return genesis


def _read_model(reader: ChainReader, digest: bytes) -> Vector | None:
    """Return a model, or None if the reader has no undamaged copy."""
    model = reader.model(digest)
    sound = model is not None and compute_model_digest(model, reader.genesis.model.chunk_size) == digest
    return model if sound else None


def read_starts(reader: ChainReader) -> tuple[Start, ...]:
    """Return the headers from which a successor can start: all headers in the log, and the newest stored block's."""
    starts = find_starts(reader.genesis, reader.records(), reader.begin())
    block = reader.block(reader.height) if reader.height > starts[0].header.height else None
    state = reader.state(block.header.state) if block is not None else None
    if block is None or state is None:
        return starts
    return (*starts, Start(block.header, state, block.certificate))


def save_message(path: Path, message: Plan | Approve) -> None:
    """Write a plan or an approval. **Raises** UsageError if the file exists with other contents."""
    data = encode(message)
    if path.exists() and read_regular(path, _MAX_FILE_BYTES) != data:
        raise UsageError(f"{path} exists already; choose another --out.")
    write_atomically(path, [data])


_MADE_BY: dict[type, tuple[str, str]] = {
    Plan: ("plan", "flobc reconfigure propose"),
    Approve: ("approval", "flobc reconfigure approve"),
}


def load_message(path: Path, kind: type[T]) -> T:
    """Return the plan or approval in a file. **Raises** DataError if the file is missing or invalid."""
    what, command = _MADE_BY[kind]
    data = read_regular(path, _MAX_FILE_BYTES)
    if data is None:
        raise DataError(f"There is no {what} {path}; create one with: {command}")
    try:
        return decode(kind, data)
    except RemoteProtocolError as error:
        raise DataError(f"{path} is not a valid {what} ({error}); create one with: {command}") from error
