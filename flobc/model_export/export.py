"""Export a certified model to files, with all data that is needed to verify the model without FLoBC."""

from __future__ import annotations

import json
import logging
import shutil
from collections.abc import Mapping, Sequence
from hashlib import sha256
from pathlib import Path
from typing import Any

import numpy as np
from safetensors.numpy import save

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.filesystem.stores import encode_model
from flobc.chain.annotations import SiteNodes
from flobc.chain.block_checks import read_certified_block
from flobc.chain.export import require_free, writing
from flobc.chain.model_replay import ModelReplay, load_model
from flobc.chain.readers import ChainReader
from flobc.errors import DataError, UsageError
from flobc.learning.data.party_files import new_directory, require_new
from flobc.learning.data.site_results import measure_all
from flobc.learning.data.task_uri import ENCODING, format_encoding
from flobc.learning.frameworks.tensor_files import compare_tensors
from flobc.learning.task_api.capabilities import ExplainedTask, ExportableTask, has_capability
from flobc.learning.task_api.task import Splits, Task, Vector
from flobc.model_export.card import NO_TEST_SET, add_ends, build_card
from flobc.model_export.folder import BLOCKS, CARD, FORMAT, GENESIS, MANIFEST, VECTOR
from flobc.model_export.proof import (
    ABSENT,
    CONVERTED,
    describe_model,
    hash_files,
    write_blocks,
    write_study,
)
from flobc.model_export.signature import sign_folder
from flobc.node.aggregation import UpdateEngine
from flobc.preparation.genesis_builder import validate_same_model
from flobc.protocol.blocks import EMPTY_BODY, Block
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import Genesis, place_tensors
from flobc.protocol.versions import describe_format
from flobc.study_proof.proof import StartedStudy
from flobc.study_proof.record_files import (
    FOLDERS,
    list_ends,
    load_records,
    read_statuses,
    write_records,
)
from flobc.study_proof.records import BoardRecord, Status
from flobc.study_proof.stored_study import find_study

logger = logging.getLogger(__name__)

HOW_TO_CHECK = (
    "1. The vector file holds the model as little-endian float32 numbers; 'tensors' lists the coordinates of each "
    "tensor. Split the file into pieces of 4 * chunk_size bytes. Their RFC 6962 Merkle root (SHA-256) is model_digest.",
    "2. 'header' is the canonical encoding of the block's header, which contains model_digest. header_digest is the "
    "SHA-256 of the byte 14, the text 'flobc/1/Header' and the bytes of 'header'.",
    "3. 'certificate' lists seals. Each is an Ed25519 signature over the byte 12, the text 'flobc/1/Seal', chain (32 "
    "bytes), validator (32 bytes), height (8 bytes, big-endian) and header_digest (32 bytes). At least 'quorum' of the "
    "'validators' must have signed.",
    "4. Each tensor in the safetensors file has the values of its coordinates in the vector, rounded to the tensor's "
    "dtype. A tied tensor appears under several names with the same values.",
    "5. Frozen tensors are not in the vector. The genesis holds the SHA-256 of each one, computed over a text such as "
    "'float32[3,4]' and the little-endian elements. The digest of the genesis is the chain id.",
    "6. If 'configured_at' is 0, the 'validators' are those of the genesis. Otherwise the block of that height "
    "appointed them. 'reconfigurations' has the encoded header and certificate of each such block, oldest first "
    "(`flobc docs CHAIN`).",
)


def export_model(
    reader: ChainReader,
    out: Path,
    height: int | None = None,
    force: bool = False,
    rebuild: bool = True,
    task: Task | None = None,
    *,
    encoding: Mapping[str, Any] | None = None,
) -> dict[str, Any]:
    """Write the model of ``height`` (default: the newest) to ``out`` and return its manifest.

    Three files are written:

    - ``NAME.safetensors`` (``out``): the tensors. Frozen tensors are included only if the chain's ``task`` is given.
      They are checked against their digests. If the only one is the data's ``encoding``, that can be given instead.
    - ``NAME.vector``: the flat vector, from which the chain computes the model's digest.
    - ``NAME.json``: the manifest. For a model of a person's own data, it says how inputs are encoded.

    If the model is not stored, it is recomputed from payloads, unless ``rebuild`` is False.

    **Raises** UsageError if the height is invalid, or if a file exists and ``force`` is not set. **Raises** DataError
    if the model is neither stored nor recomputable, and VerificationError if a block or model is invalid.
    """
    if out.suffix != ".safetensors":
        raise UsageError(f"The file name {out.name} does not end in .safetensors; choose one that does.")
    vector_file = out.with_suffix(".vector")
    manifest_file = out.with_suffix(".json")
    for path in (out, vector_file, manifest_file):
        require_free(path, force)
    block, model = _load_model(reader, height, rebuild)
    tensors = _encode_tensors(reader.genesis, model, task, encoding)
    manifest = _build_manifest(reader, block, task, encoding)
    manifest["files"] = {
        out.name: sha256(tensors).hexdigest(),
        vector_file.name: sha256(encode_model(model)).hexdigest(),
    }
    with writing(out):
        write_atomically(vector_file, [encode_model(model)])
        write_atomically(out, [tensors])
        write_atomically(manifest_file, [json.dumps(manifest, indent=2).encode(), b"\n"])
    return manifest


def export_folder(
    reader: ChainReader,
    out: Path,
    height: int | None = None,
    task: Task | None = None,
    *,
    key: Path | None = None,
    splits: Splits | str = NO_TEST_SET,
    sites: Sequence[SiteNodes] = (),
    study_folder: Path | None = None,
) -> dict[str, Any]:
    """Write the model of ``height`` as a folder. Return the manifest.

    If the model's library has a folder format, the folder has this format. Otherwise it contains the file
    ``model.safetensors``. It also contains the genesis, the blocks, and ``flobc.vector`` and ``flobc.json``, the vector
    and the manifest of :func:`export_model`. The model card ``README.md`` describes the chain. With ``splits``, it
    also has the results on their test set; a text in their place says why there are none. After an error, there is no
    incomplete folder. The card has the table of a run's ``sites``, or of a study's.

    With ``key``, the folder is signed (:mod:`flobc.model_export.signature`). If the reader has a study's
    proof, the folder also proves who consented. With the ``study_folder``, it proves who finished or withdrew.

    **Raises** the errors of :func:`export_model`, and UsageError if ``out`` is not empty, the key cannot be used, the
    study's proof is invalid, or the folder loads as another model.
    """
    require_new(out)
    study = find_study(reader)
    block, model = _load_model(reader, height, rebuild=True)
    manifest = _build_manifest(reader, block, task)
    results: list[dict[str, Any]] | str = splits if isinstance(splits, str) else NO_TEST_SET
    if task is not None and isinstance(splits, Splits):  # first, because saving frees the task's base model
        validate_same_model(task, reader.genesis)
        results = measure_all(task, model, splits.test, splits.test_groups)
    with new_directory(out) as partial:
        if task is not None and has_capability(task, ExportableTask):
            task.save_folder(model, reader.genesis.model, partial)
        else:
            write_atomically(partial / "model.safetensors", [_encode_tensors(reader.genesis, model, None)])
        if study is not None and reader.study_proof is not None:
            write_study(study, reader.study_proof, partial)
        card = partial / CARD
        begun = card.read_text(encoding="utf-8") if card.exists() else ""
        write_atomically(card, [build_card(reader, manifest, results, begun, sites).encode()])
        write_atomically(partial / GENESIS, [encode(reader.genesis)])
        write_atomically(partial / VECTOR, [encode_model(model)])
        write_blocks(reader, manifest["height"], partial / BLOCKS)
        manifest |= _describe_tensor_files(partial, reader.genesis, model)
        files = sorted(path for path in partial.rglob("*") if path.is_file())
        for path in files:
            shutil.copymode(card, path)  # safetensors writes files that only their owner can read
        manifest["files"] = hash_files(partial)
        write_atomically(partial / MANIFEST, [json.dumps(manifest, indent=2).encode(), b"\n"])
        if study is not None and study_folder is not None:
            manifest = add_statuses(study, load_records(Status, study, study_folder), partial)
        if key is not None:
            sign_folder(partial, key)
    return manifest


def add_statuses(study: StartedStudy, statuses: Sequence[BoardRecord], folder: Path) -> dict[str, Any]:
    """Add the sites' final statuses to the proof and the card of a study's model (STUDY-25). Return its new manifest.

    A site signs its status only after it has exported the model. **Raises** DataError, OSError.
    """
    ends = list_ends(study, read_statuses(study, statuses))
    write_records(study, statuses, folder)
    card = folder / CARD
    text = card.read_text(encoding="utf-8", errors="replace") if card.is_file() else ""
    write_atomically(card, [add_ends(text, ends).encode()])
    manifest: dict[str, Any] = json.loads((folder / MANIFEST).read_bytes())
    for path in (card, *sorted((folder / FOLDERS[Status]).glob("[!.]*"))):
        manifest["files"][path.relative_to(folder).as_posix()] = sha256(path.read_bytes()).hexdigest()
    write_atomically(folder / MANIFEST, [json.dumps(manifest, indent=2).encode(), b"\n"])
    return manifest


def _describe_tensor_files(folder: Path, genesis: Genesis, model: Vector) -> dict[str, Any]:
    """Return which frozen tensors the files lack, or that a library converted tensors, as peft does for PiSSA."""
    try:
        return {ABSENT: list(compare_tensors(folder, genesis.model, model).absent)}
    except DataError as error:
        logger.warning(
            "flobc verify cannot confirm this folder, because the model's library converts tensors when it saves them "
            "(%s); give auditors the chain too.",
            error,
        )
        return {CONVERTED: True}


def read_model(reader: ChainReader, height: int | None = None) -> Vector:
    """Return the certified model of ``height`` (default: the newest). **Raises** like :func:`export_model`."""
    return _load_model(reader, height, rebuild=True)[1]


def _load_model(reader: ChainReader, height: int | None, rebuild: bool) -> tuple[Block | None, Vector]:
    """Return the certified block of ``height`` (None for height 0) and its model.

    If ``rebuild`` is True and the model is not stored, it is recomputed from the newest stored model before it.

    **Shapes**: (D,). **Raises** DataError if required data is missing, VerificationError if a block, model or payload
    is invalid.
    """
    height = reader.height if height is None else height
    if not 0 <= height <= reader.height:
        raise UsageError(f"There is no block {height} in {reader.name}; choose a height from 0 to {reader.height}.")
    engine = UpdateEngine(reader.genesis)
    blocks: list[Block | None] = []
    for start in range(height, -1 if rebuild else height - 1, -1):
        block = _read_block(reader, start) if start else None
        header = build_initial_state(reader.genesis).head.header if block is None else block.header
        blocks.append(block)
        # Later models also depend on the moments of the server optimiser.
        needed = (header.model,) if start == height else header.vectors
        loaded_models = {digest: load_model(reader, engine, digest, start) for digest in needed}
        vectors = {digest: vector for digest, vector in loaded_models.items() if vector is not None}
        if len(vectors) == len(loaded_models):
            break
    else:
        earlier = " It cannot be recomputed either, because no earlier model is stored." if rebuild else ""
        raise DataError(
            f"The model of height {height} is not stored in {reader.name}.{earlier} Choose a newer block, or a copy "
            "of the chain with that model."
        )
    replay = ModelReplay(reader, header, vectors)
    for block in filter(None, blocks[-2::-1]):
        missing = replay.advance(block)
        if missing is not None:
            raise DataError(
                f"The model of height {block.height} is not stored in {reader.name} and cannot be recomputed "
                f"({missing}); choose another height or a copy with payloads."
            )
        header = block.header
    return blocks[0], replay.vectors[header.model]


def _read_block(reader: ChainReader, height: int) -> Block:
    """Return a certified block. Of the best model's block, a ledger may have kept only header and certificate."""
    best = reader.read_kept_best() if height < reader.first else None
    if best is None or best.height != height:
        return read_certified_block(reader, height)
    reader.light_client.require_certified(best.block.header, best.block.certificate)
    return Block(best.block.header, best.block.certificate, EMPTY_BODY)


def _encode_tensors(
    genesis: Genesis, model: Vector, task: Task | None, encoding: Mapping[str, Any] | None = None
) -> bytes:
    """Return the contents of the safetensors file."""
    if task is not None and has_capability(task, ExportableTask):
        return task.encode_model(model, genesis.model)
    places = place_tensors(genesis.model.tensors)
    frozen = {} if encoding is None else {ENCODING: np.frombuffer(format_encoding(encoding), np.uint8)}
    return save({tensor.name: model[start:stop].reshape(tensor.shape) for tensor, start, stop in places} | frozen)


def _build_manifest(
    reader: ChainReader,
    block: Block | None,
    task: Task | None,
    encoding: Mapping[str, Any] | None = None,
) -> dict[str, Any]:
    known = reader.light_client.reconfigurations  # all before the block, because the client has checked it
    encoding = task.get_encoding() if task is not None and has_capability(task, ExplainedTask) else encoding
    return {
        **describe_format(FORMAT),
        **describe_model(reader.genesis, None if block is None else block.certified_header, known),
        "how_to_check": list(HOW_TO_CHECK),
        "holds_frozen_tensors": encoding is not None if task is None else has_capability(task, ExportableTask),
        **({} if encoding is None else {"encoding": dict(encoding)}),
    }
