"""Read the model that ``--start-from`` names, and fit it to a new chain's model.

It is the last certified model of a run, a system, an export or an archive, of any protocol version that this release
reads, or else an exported model's folder or file.
"""

import hashlib
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from flobc.adapters.filesystem.text_files import load_json
from flobc.chain.genesis_file import load_genesis_file, require_usable
from flobc.chain.locations import open_location
from flobc.chain.model_folder import GENESIS, MODEL, TENSOR_SUFFIX, is_model_folder, is_study_folder
from flobc.chain.model_manifest import certify_headers, read_manifest, read_vector
from flobc.chain.readers import ChainReader
from flobc.errors import DataError, UsageError
from flobc.learning.data.task_uri import ENCODING
from flobc.learning.task_api.model_spec import list_without_constants
from flobc.learning.task_api.task import Vector
from flobc.old_formats.layouts import decode_stored_genesis
from flobc.protocol.blocks import Header, Reconfigurations, compute_header_digest
from flobc.protocol.certificates import find_configuration
from flobc.protocol.genesis import Genesis, ModelSpec, get_chain_id, place_tensors
from flobc.protocol.params import ChainParams


@dataclass(frozen=True)
class EarlierChain:
    """The chain that certified a model: its ``genesis``, the ``params`` after the model, and the model's ``height``."""

    genesis: Genesis
    params: ChainParams
    height: int


@dataclass(frozen=True)
class EarlierModel:
    """A model to start from.

    Attributes:
        path: Where it is stored.
        tensors: Its tensors by name, without the frozen ones if it has a chain.
        head: The digest of the header that certified it. For a chain's first model, this is the chain id. For a file
            without its manifest, it is the file's SHA-256.
        chain: Its chain, or None for a file, which has no genesis.
    """

    path: Path
    tensors: Mapping[str, Any]
    head: bytes
    chain: EarlierChain | None = None


def read_earlier_model(path: Path) -> EarlierModel:
    """Return the model at a path, after checking its certificate if it has a chain.

    Raises:
        UsageError: There is no model, or it is damaged.
        VerificationError: It is not certified.
    """
    if not path.exists():
        raise UsageError(f"There is no {path} to start from; give a run, a system, an exported chain or a model.")
    if path.suffix == TENSOR_SUFFIX:
        return _read_file(path)

    folder = path / MODEL if is_study_folder(path) else path
    if is_model_folder(folder):
        return _read_folder(folder)
    with closing(open_location(str(path), lambda: None)) as reader:
        return _read_chain(path, reader)


def _read_chain(path: Path, reader: ChainReader) -> EarlierModel:
    from flobc.chain.certified_models import read_model_with_block  # noqa: PLC0415 - loads all rules of aggregation

    block, vector = read_model_with_block(reader, None, rebuild=True)
    header = None if block is None else block.header
    return _build_certified(path, reader.genesis, reader.light_client.reconfigurations, header, vector)


def _read_folder(folder: Path) -> EarlierModel:
    genesis = require_usable(load_genesis_file(folder / GENESIS, decode=decode_stored_genesis), str(folder))
    try:
        _, head, claimed = read_manifest(folder, genesis.version)
        reconfigurations = certify_headers(genesis, claimed, head)
        header = None if head is None else head.header
        vector = read_vector(folder, genesis, (genesis.initial_model if header is None else header.model).hex())
    except (DataError, OSError) as error:
        raise DataError(f"The model in {folder} cannot be continued ({error}); export it again.") from error
    return _build_certified(folder, genesis, reconfigurations, header, vector)


def _build_certified(
    path: Path, genesis: Genesis, reconfigurations: Reconfigurations, header: Header | None, vector: Vector
) -> EarlierModel:
    """Return the model that ``header`` certifies, or without one the chain's first model."""
    places = place_tensors(genesis.model.tensors)
    tensors = {tensor.name: vector[start:stop].reshape(tensor.shape) for tensor, start, stop in places}

    height = 0 if header is None else header.height
    _, configuration = find_configuration(genesis, reconfigurations, height + 1)
    head = get_chain_id(genesis) if header is None else compute_header_digest(header)
    return EarlierModel(path, tensors, head, EarlierChain(genesis, configuration.params, height))


def _read_file(path: Path) -> EarlierModel:
    """Return the tensors of an exported file, with the head that its manifest names."""
    import safetensors.numpy  # noqa: PLC0415 - only needed here

    try:
        tensors = safetensors.numpy.load_file(path)
    except (safetensors.SafetensorError, OSError, TypeError) as error:  # TypeError: numpy has no bfloat16
        raise DataError(f"Cannot read {path} as a model ({error}); start from its chain or its folder.") from error
    return EarlierModel(path, tensors, read_file_head(path))


def read_file_head(path: Path) -> bytes:
    """Return the header digest that the manifest beside an exported file names for it, or else the file's SHA-256.

    Raises:
        DataError: The manifest is damaged.
    """
    with path.open("rb") as file:
        file_digest = hashlib.file_digest(file, "sha256").digest()

    def read(manifest: Any) -> bytes | None:
        is_listed = file_digest.hex() in manifest.get("files", {}).values()
        return bytes.fromhex(manifest["header_digest"] or manifest["chain"]) if is_listed else None

    return load_json(path.with_suffix(".json"), read, "export the model again") or file_digest


def fit_earlier_model(earlier: EarlierModel, spec: ModelSpec) -> Vector:
    """Return an earlier model as the vector of a new chain, of shape (D,). Tensors are matched by their names.

    Raises:
        UsageError: The earlier model lacks a tensor or has another shape, or was trained around other frozen tensors.
    """
    vector = np.empty(spec.size, np.float32)
    for tensor, start, stop in place_tensors(spec.tensors):
        values = earlier.tensors.get(tensor.name)
        if values is None or values.shape != tensor.shape:
            found = "no such tensor" if values is None else f"the shape {values.shape}"
            raise UsageError(
                f"The task's tensor {tensor.name} has the shape {tensor.shape}, but the model in {earlier.path} has "
                f"{found}; start from a model of this task."
            )
        vector[start:stop] = values.reshape(-1)

    if earlier.chain is not None:
        _require_same_frozen(earlier.path, earlier.chain.genesis.model, spec)
    return vector


def _require_same_frozen(path: Path, earlier: ModelSpec, spec: ModelSpec) -> None:
    """Check that the new model loses no trained tensor, and has the frozen ones to which those were fitted."""
    computed_names = {tensor.name for tensor in (*earlier.computed, *spec.computed)}  # machines round them otherwise
    tensors = {tensor.name: tensor for tensor in spec.tensors}
    for old in list_without_constants(earlier):
        new = tensors.get(old.name)
        if old.kind != "frozen" and (new is None or new.kind == "frozen"):
            raise UsageError(
                f"The model in {path} has trained the tensor {old.name}, which the task lacks or has frozen, so its "
                "values would be lost; train that tensor too."
            )
        if new is None or old.name in computed_names or not (old.digest and new.digest) or old.digest == new.digest:
            continue

        if old.name == ENCODING:
            raise UsageError(
                f"The data is encoded otherwise than for the model in {path}; start from that model's export, which "
                "has its encoding, and name the data with --data."
            )
        raise UsageError(
            f"The frozen tensor {old.name} has other values than in the model in {path}; use the weights with which "
            "that model was trained."
        )
