"""Drafts of a genesis: a text file to which several parties add their public keys before a chain starts.

``flobc genesis new --draft`` creates it, ``add`` adds keys, ``seal`` writes the genesis. Keys are sorted, so every
party that seals the same draft gets the same genesis, byte for byte.
"""

from __future__ import annotations

import dataclasses
import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from pydantic import ConfigDict, TypeAdapter, ValidationError

from flobc.adapters.filesystem.atomic_files import read_regular, write_atomically
from flobc.adapters.filesystem.stores import FileModels
from flobc.chain.influence import describe_influence
from flobc.chain.run_directory import (
    load_genesis_file,
    save_genesis_and_settings,
    validate_room_for_system,
)
from flobc.config.resolved_settings import ResolvedSettings
from flobc.errors import DataError, RemoteProtocolError, UsageError
from flobc.federation.genesis_builder import build_genesis, state_budget
from flobc.federation.settings import fit_to_model, set_members
from flobc.protocol.genesis import (
    Genesis,
    get_chain_id,
    get_fault_tolerance,
    get_quorum,
    validate_genesis,
)
from flobc.protocol.identity import short_id, validate_public_key
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.params import ChainParams, get_sizes, set_sizes
from flobc.protocol.trust import AgreedSize
from flobc.task_api.task import Task
from flobc.tasks.task_code import get_agreed_task

Role = Literal["validator", "trainer", "operator"]


@dataclass(frozen=True)
class Draft:
    """The contents of a draft, on which all parties agree. Keys are sorted.

    ``initial_model`` is the digest of the first model on the machine that created the draft. A machine that seals the
    draft must compute the same digest. The same holds for ``code``, the digest of the task's code.
    """

    settings: ResolvedSettings
    initial_model: bytes
    validators: tuple[bytes, ...] = ()
    trainers: tuple[bytes, ...] = ()
    code: bytes = b""
    sizes: tuple[AgreedSize, ...] = ()

    @property
    def params(self) -> ChainParams:
        """The params of the drafted chain, with the agreed sizes."""
        return set_sizes(self.settings.params, {item.trainer: item.examples for item in self.sizes})

    @property
    def operator(self) -> bytes | None:
        """The public key that signs invitations."""
        return self.settings.params.admission.operator


def build_draft(settings: ResolvedSettings, task: Task) -> Draft:
    """Return a draft without members. **Raises** UsageError for invalid settings or params."""
    genesis, _ = build_genesis(settings, task, (), ())
    settled = fit_to_model(settings, task, genesis.model)  # so that all parties see the codec
    return Draft(settled, genesis.initial_model, code=genesis.code)


def add_member(draft: Draft, role: Role, key: bytes, size: int = 0) -> Draft:
    """Return the draft with one more public key. ``size`` is a trainer's agreed size, or 0.

    **Raises** UsageError when the key cannot be added.
    """
    try:
        validate_public_key(key)
    except RemoteProtocolError as error:
        raise UsageError(
            f"{key.hex()} is not a valid key: expected {error.expected}, found {error.actual}; create one with: "
            "flobc member keygen FILE"
        ) from error
    if role == "operator":
        return _set_operator(draft, key)
    for name, keys in (("validator", draft.validators), ("trainer", draft.trainers)):
        if key in keys:
            raise UsageError(
                f"The key {short_id(key)} is already a {name} of the draft; use a separate key for each role."
            )
    if role == "validator":
        return dataclasses.replace(draft, validators=tuple(sorted((*draft.validators, key))))
    if size and draft.params.weights.weight_by == "equal":
        raise UsageError("--sizes has no effect, because the draft has --weight-by equal; leave it out.")
    sizes = set_sizes(draft.params, {**get_sizes(draft.params), key: size}).weights.sizes
    return dataclasses.replace(draft, trainers=tuple(sorted((*draft.trainers, key))), sizes=sizes)


def _set_operator(draft: Draft, key: bytes) -> Draft:
    if draft.operator is not None:
        raise UsageError(f"The draft already has the operator {short_id(draft.operator)}; a chain has only one.")
    return dataclasses.replace(draft, settings=set_members(draft.settings, operator=key))


def seal_draft(draft: Draft, root: Path) -> Genesis:
    """Write genesis, first model and settings of the drafted chain into ``root``, but no keys; return the genesis.

    **Raises** UsageError when members are missing, when the directory is not empty, or when this machine computes a
    different first model.
    """
    validate_room_for_system(root)
    task = get_agreed_task(draft.settings.task, draft.code)
    genesis, initial = build_genesis(draft.settings, task, draft.trainers, draft.validators, get_sizes(draft.params))
    if genesis.initial_model != draft.initial_model:
        raise UsageError(
            f"This machine computes the first model {genesis.initial_model.hex()[:12]}, but the draft was created with "
            f"{draft.initial_model.hex()[:12]}; seal the draft where it was created, and copy the directory."
        )
    genesis = state_budget(genesis, draft.settings.dp_epsilon)
    validate_genesis(genesis)
    if not genesis.trainers:
        raise UsageError(
            "The draft has no trainer, and without one a chain never gets its first block; add at least one."
        )
    settings = set_members(draft.settings, trainers=len(genesis.trainers), validators=len(genesis.validators))
    (root / "initial").mkdir(parents=True, exist_ok=True)
    FileModels(root / "initial").put(genesis.initial_model, initial)
    save_genesis_and_settings(root, settings, genesis)
    return genesis


FORMAT = "flobc-genesis-draft"
VERSION = 1
AGREED = ("task", "seed", "partition", "validator_partition", "training", "chunk_size", "preset", "dp_epsilon")
"""Settings that are the same for all parties. Each party chooses the other settings for itself."""
_MAX_BYTES = 1 << 26


def is_draft(path: Path) -> bool:
    """Return whether the file is a draft, which is JSON, and not a genesis, which is binary."""
    with path.open("rb") as file:
        return file.read(1) == b"{"


def save_draft(path: Path, draft: Draft) -> None:
    """Write a draft atomically. **Raises** OSError."""
    write_atomically(path, [json.dumps(_describe(draft), indent=2).encode() + b"\n"])


def _describe(draft: Draft) -> dict[str, Any]:
    """Return a draft as the JSON data of its file."""
    data = dataclasses.asdict(draft)
    settings = data.pop("settings")
    del settings["params"]["weights"]["sizes"]  # they are listed beside the trainers
    agreed = {"settings": {name: settings[name] for name in AGREED}, "params": settings["params"]}
    whole = {"format": FORMAT, "version": VERSION, **agreed, **data}
    return dict(json.loads(json.dumps(whole, default=bytes.hex)))


def load_draft(path: Path) -> Draft:
    """Return the draft in a file. **Raises** DataError when the file is missing or not a valid draft."""
    try:
        text = read_regular(path, _MAX_BYTES)
    except OSError as error:
        raise DataError(
            f"Cannot read the draft {path}: {error.strerror}; check the path and its permissions."
        ) from error
    if text is None:
        raise DataError(f"There is no draft {path}; create one with: flobc genesis new --draft {path}")
    try:
        data = json.loads(text)
        if (data["format"], data["version"]) != (FORMAT, VERSION):
            raise ValueError(f"expected version {VERSION} of {FORMAT}")
        return _read_draft(data)
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError, UsageError, RemoteProtocolError) as error:
        raise DataError(
            f"The file {path} is not a valid draft ({error}); ask its organiser for another copy."
        ) from error


_DRAFTS = TypeAdapter(list[Draft], config=ConfigDict(strict=True, extra="forbid", val_json_bytes="hex"))


def _read_draft(data: dict[str, Any]) -> Draft:
    settings = {**data["settings"], "params": data["params"]}
    members = {name: data[name] for name in ("initial_model", "validators", "trainers", "code", "sizes")}
    try:
        (draft,) = _DRAFTS.validate_json(json.dumps([{"settings": settings, **members}]))
    except ValidationError as error:
        first = error.errors()[0]
        raise ValueError(f"{'.'.join(map(str, first['loc'][1:]))}: {first['msg'].lower()}") from error
    if _describe(draft) != data:
        raise ValueError("some fields are missing or unknown")
    for key in (*draft.validators, *draft.trainers):
        validate_public_key(key)
    if not get_sizes(draft.params).keys() <= set(draft.trainers):
        raise ValueError("a size belongs to none of its trainers")
    return draft


@dataclass(frozen=True)
class GenesisSummary:
    """The settings and members with which a chain starts, read from a genesis or a draft.

    For a draft, ``chain`` is None.
    """

    chain: bytes | None
    name: str
    task: str
    params: ChainParams
    initial_model: bytes
    validators: tuple[bytes, ...]
    trainers: tuple[bytes, ...]

    def list_members(self) -> list[tuple[str, bytes]]:
        """Return the role and the key of every member. Validators come first."""
        operator = self.params.admission.operator
        members = [("validator", key) for key in self.validators] + [("trainer", key) for key in self.trainers]
        return members + ([] if operator is None else [("operator", operator)])

    def find_role(self, key: bytes) -> str | None:
        """Return the roles of a key, or None when no member has it."""
        return " and ".join(role for role, member in self.list_members() if member == key) or None


def load_genesis_summary(path: Path) -> GenesisSummary:
    """Read a chain's directory, a genesis file or a draft. **Raises** DataError, UsageError."""
    file = path / "genesis" if path.is_dir() else path
    if not file.is_file():
        raise DataError(f"There is no {file}; give a chain's directory, its genesis, or a draft.")
    if is_draft(file):
        draft = load_draft(file)
        task = draft.settings.task
        return GenesisSummary(None, task, task, draft.params, draft.initial_model, draft.validators, draft.trainers)
    genesis = load_genesis_file(file)
    validate_genesis(genesis)
    members = (genesis.validators, genesis.trainers)
    return GenesisSummary(
        get_chain_id(genesis), genesis.name, genesis.task, genesis.params, genesis.initial_model, *members
    )


def describe_genesis(summary: GenesisSummary) -> dict[str, object]:
    """Return what the parties compare before they start: identity, size, and the most important params."""
    params = summary.params
    validators = summary.validators
    count = len(validators)
    operator = params.admission.operator
    return {
        "chain": None if summary.chain is None else summary.chain.hex(),
        "sealed": summary.chain is not None,
        "name": summary.name,
        "task": summary.task,
        "first_model": summary.initial_model.hex(),
        "validator_count": count,
        "trainer_count": len(summary.trainers),
        "quorum": get_quorum(count) if count else None,
        "fault_tolerance": get_fault_tolerance(count) if count else None,
        "admission": params.admission.mode,
        "operator": None if operator is None else operator.hex(),
        "max_trainers": params.admission.max_trainers,
        "sync": params.sync.scheme,
        "round_timeout_ms": params.sync.round_timeout_ms,
        "max_staleness": params.sync.max_staleness,
        "max_updates_per_round": params.sync.max_updates_per_round,
        "trust": params.trust.policy,
        "aggregator": params.aggregation.rule,
        "codec": params.codec,
        "scoring": params.scoring.mode,
        "score_metric": params.scoring.metric,
        "max_regression": params.scoring.max_regression_ppm / PPM,
        "norm_factor": params.aggregation.norm_factor_ppm / PPM,
        "claims_share": params.weights.claims_share_ppm / PPM,
        "influence": describe_influence(params, summary.trainers),
        "sizes": [{"trainer": key.hex(), "examples": size} for key, size in get_sizes(params).items()],
        "validators": [key.hex() for key in validators],
        "trainers": [key.hex() for key in summary.trainers],
    }
