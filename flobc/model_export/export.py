"""Export a certified model to files, with all data that is needed to verify the model without FLoBC."""

import io
import json
import logging
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from hashlib import sha256
from pathlib import Path
from typing import Any

import numpy as np
from safetensors.numpy import save

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.filesystem.stores import encode_model
from flobc.chain.annotations import SiteNodes
from flobc.chain.certified_models import read_model_with_block
from flobc.chain.export import require_free, writing
from flobc.chain.model_folder import BLOCKS, CARD, FORMAT, GENESIS, MANIFEST, VECTOR
from flobc.chain.readers import ChainReader
from flobc.errors import DataError, UsageError
from flobc.learning.data.party_files import new_directory, require_new
from flobc.learning.data.site_results import measure_all, omit_small_sites, withhold_rankings
from flobc.learning.data.task_uri import ENCODING, format_encoding
from flobc.learning.frameworks.tensor_files import compare_tensors, replace_tensors
from flobc.learning.learners.port import Workload
from flobc.learning.task_api.calls import get_encoding
from flobc.learning.task_api.task import Examples, Splits, Vector
from flobc.model_export.card import NO_TEST_SET, add_ends, add_threshold, build_card
from flobc.model_export.computed_tensors import list_replacements
from flobc.model_export.proof import copy_model_files, hash_files, write_blocks, write_study
from flobc.model_export.signature import SIGNATURE, sign_folder
from flobc.model_export.threshold_choice import WantedSensitivity, choose_for_scores, score_data, score_run
from flobc.model_export.weights import ABSENT, CONVERTED, THRESHOLD, describe_model
from flobc.old_formats.model_digest import has_raw_leaves
from flobc.preparation.genesis_builder import validate_same_model
from flobc.protocol.blocks import Block
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import Genesis, place_tensors
from flobc.protocol.versions import describe_format
from flobc.study_proof.proof import StartedStudy
from flobc.study_proof.record_files import FOLDERS, list_ends, load_records, read_statuses, write_records
from flobc.study_proof.records import BoardRecord, Status
from flobc.study_proof.stored_study import find_study

logger = logging.getLogger(__name__)

HOW_TO_CHECK = (
    "1. The vector file holds the model as little-endian float32 numbers; 'tensors' lists the coordinates of each "
    "tensor. Split the file into pieces of 4 * chunk_size bytes. The RFC 6962 Merkle root (SHA-256) whose leaves are "
    "{leaves} is model_digest.",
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
    workload: Workload | None = None,
    *,
    encoding: Mapping[str, Any] | None = None,
) -> dict[str, Any]:
    """Write a certified model as three files.

    - ``NAME.safetensors``: the tensors.
    - ``NAME.vector``: the flat vector, from which the chain computes the model's digest.
    - ``NAME.json``: the manifest. For a model of a user's own data, it says how inputs are encoded.

    Args:
        reader: The model's chain.
        out: The path of ``NAME.safetensors``. The other two files are written beside it.
        height: The model's block; by default the newest.
        force: Whether to replace existing files.
        rebuild: Whether to recompute the model from payloads if it is not stored.
        workload: The chain's task. Only with it are frozen tensors included, after a check of their digests.
        encoding: The encoding of the data. It replaces ``task`` if it is the only frozen tensor.

    Returns:
        The manifest.

    Raises:
        UsageError: The height is invalid, or a file exists and ``force`` is not set.
        DataError: The model is neither stored nor recomputable.
        VerificationError: A block or a model is invalid.
    """
    if out.suffix != ".safetensors":
        raise UsageError(f"The file name {out.name} does not end in .safetensors; choose one that does.")
    vector_file = out.with_suffix(".vector")
    manifest_file = out.with_suffix(".json")
    for path in (out, vector_file, manifest_file):
        require_free(path, force)

    block, model = read_model_with_block(reader, height, rebuild=rebuild)
    tensors = _encode_tensors(reader, model, workload, encoding)
    manifest = _build_manifest(reader, block, workload, encoding)
    manifest["files"] = {
        out.name: sha256(tensors).hexdigest(),
        vector_file.name: sha256(encode_model(model)).hexdigest(),
    }

    with writing(out):
        write_atomically(vector_file, [encode_model(model)], overwrite=force)  # the first file decides who writes all
        write_atomically(out, [tensors])
        _write_manifest(manifest_file, manifest)
    return manifest


def export_folder(
    reader: ChainReader,
    out: Path,
    height: int | None = None,
    workload: Workload | None = None,
    *,
    key: Path | None = None,
    splits: Splits | str = NO_TEST_SET,
    sites: Sequence[SiteNodes] = (),
    study_folder: Path | None = None,
    sensitivity: WantedSensitivity | None = None,
) -> dict[str, Any]:
    """Write a certified model as a folder that proves itself. After an error, there is no incomplete folder.

    If the model's library has a folder format, the folder has this format. Otherwise it contains the file
    ``model.safetensors``. It also contains the genesis, the blocks, the model card ``README.md``, and ``flobc.vector``
    and ``flobc.json``, which are the vector and the manifest of :func:`export_model`.

    Args:
        reader: The model's chain. If it has a study's proof, the folder also proves who consented.
        out: The folder, which must be missing or empty.
        height: The model's block; by default the newest.
        workload: The chain's task, which saves the model in its library's format and measures it.
        key: A PEM file with which the folder is signed (:mod:`flobc.model_export.signature`).
        splits: The data on whose test set the card reports results, or a text that says why there are none.
        sites: The sites of a run, for the card's table. A study names its own.
        study_folder: The folder of the chain's study. With it, the export proves who finished or withdrew.
        sensitivity: What the model's threshold must find. Without it, the model has none.

    Returns:
        The manifest.

    Raises:
        UsageError: ``out`` is not empty, the height, the key or the study's proof is invalid, or the folder loads as
            another model.
        DataError: The model is neither stored nor recomputable.
        VerificationError: A block or a model is invalid.
    """
    require_new(out)
    study = find_study(reader)
    block, model = read_model_with_block(reader, height, rebuild=True)
    manifest = _build_manifest(reader, block, workload)

    # Measure first, because saving frees the task's base model. A text instead of results says why there are none.
    results: list[dict[str, Any]] | str = splits if isinstance(splits, str) else NO_TEST_SET
    if workload is not None and workload.row_task is not None and isinstance(splits, Splits):
        validate_same_model(workload, reader.genesis)
        total, *site_rows = measure_all(workload.row_task, model, splits.test, splits.test_groups)
        shown = [total, *omit_small_sites(site_rows, workload.row_task, splits.test_groups)]
        results = withhold_rankings(shown, workload.row_task, splits.test, splits.test_groups)
    scored: dict[str, Examples] = {}
    if sensitivity is not None:
        sensitivity.validate(manifest.get(ENCODING), has_run_data=not isinstance(results, str))
        if sensitivity.data is None and workload and workload.row_task and isinstance(splits, Splits):
            scored = score_run(workload.row_task, model, splits)

    with new_directory(out) as temporary_folder:
        if workload is not None and workload.exporter is not None:
            _save_with_task(reader, model, workload, temporary_folder)
        else:
            write_atomically(temporary_folder / "model.safetensors", [_encode_tensors(reader, model, workload=None)])
        if study is not None and reader.study_proof is not None:
            write_study(study, reader.study_proof, temporary_folder)

        # The model's library may have written its own card, which becomes a part of ours.
        card_file = temporary_folder / CARD
        library_card = card_file.read_text(encoding="utf-8") if card_file.exists() else ""
        write_atomically(card_file, [build_card(reader, manifest, results, library_card, sites).encode()])

        write_atomically(temporary_folder / GENESIS, [encode(reader.genesis)])
        write_atomically(temporary_folder / VECTOR, [encode_model(model)])
        write_blocks(reader, manifest["height"], temporary_folder / BLOCKS)

        for path in sorted(temporary_folder.rglob("*")):
            if path.is_file():
                shutil.copymode(card_file, path)  # safetensors writes files that only their owner can read

        # The manifest lists the digests of the files above, and the signature covers the manifest.
        manifest |= _describe_tensor_files(temporary_folder, reader.genesis, model)
        manifest["files"] = hash_files(temporary_folder)
        _write_manifest(temporary_folder / MANIFEST, manifest)
        if study is not None and study_folder is not None:
            manifest = add_statuses(study, load_records(Status, study, study_folder), temporary_folder)
        if sensitivity is not None:
            manifest = _add_threshold(temporary_folder, sensitivity, scored)
        if key is not None:
            sign_folder(temporary_folder, key)

    return manifest


def copy_folder(source: Path, out: Path, *, key: Path | None, sensitivity: WantedSensitivity | None) -> dict[str, Any]:
    """Copy a verified model's folder, and give the copy a threshold or a signature, as :func:`export_folder` does.

    Returns:
        The copy's manifest.

    Raises:
        UsageError: ``out`` is not empty or lies in ``source``, the key is invalid, or no threshold can be chosen.
    """
    require_new(out)
    if out.resolve().is_relative_to(source.resolve()):
        raise UsageError(f"{out} is inside {source}, which would then no longer verify; choose a folder beside it.")
    manifest: dict[str, Any] = json.loads((source / MANIFEST).read_bytes())
    if sensitivity is not None:
        sensitivity.validate(manifest.get(ENCODING), has_run_data=False)

    with new_directory(out) as temporary_folder:
        copy_model_files(source, temporary_folder)
        if sensitivity is not None:
            (temporary_folder / SIGNATURE).unlink(missing_ok=True)  # it is that of the old manifest
            manifest = _add_threshold(temporary_folder, sensitivity, {})
        if key is not None:
            sign_folder(temporary_folder, key)
    return manifest


def _add_threshold(folder: Path, wanted: WantedSensitivity, scored: Mapping[str, Examples]) -> dict[str, Any]:
    """Choose a threshold on the user's data, or else on the ``scored`` data of the run. Return the new manifest."""
    manifest: dict[str, Any] = json.loads((folder / MANIFEST).read_bytes())
    scored = scored if wanted.data is None else score_data(folder, wanted.data)
    chosen = choose_for_scores(manifest[ENCODING], wanted.share, scored)

    card = folder / CARD
    text = card.read_text(encoding="utf-8", errors="replace") if card.is_file() else ""
    write_atomically(card, [add_threshold(text, chosen.threshold, chosen.results).encode()])
    manifest["files"][CARD] = sha256(card.read_bytes()).hexdigest()
    manifest |= {**describe_format(FORMAT), THRESHOLD: asdict(chosen.threshold)}
    _write_manifest(folder / MANIFEST, manifest)
    return manifest


def _save_with_task(reader: ChainReader, model: Vector, workload: Workload, folder: Path) -> None:
    """Let the task write the model's folder, and then overwrite its computed tensors with the chain's bytes."""
    assert workload.exporter is not None
    workload.exporter.save_folder(model, reader.genesis.model, folder)

    replacements = list_replacements(reader, workload)
    for path in folder.rglob("*.safetensors"):
        with path.open("r+b") as file:
            replace_tensors(file, replacements)


def _write_manifest(path: Path, manifest: Mapping[str, Any]) -> None:
    write_atomically(path, [json.dumps(manifest, indent=2).encode(), b"\n"])


def add_statuses(study: StartedStudy, statuses: Sequence[BoardRecord], folder: Path) -> dict[str, Any]:
    """Add the sites' final statuses to the proof and the card of a study's model (STUDY-25).

    This is a separate step, because a site signs its status only after it has exported the model.

    Args:
        study: The study that trained the model.
        statuses: The signed records in which sites say how their part ended.
        folder: The exported model's folder.

    Returns:
        The folder's new manifest.

    Raises:
        DataError: A status is invalid.
        OSError: The folder cannot be read or written.
    """
    ends = list_ends(study, read_statuses(study, statuses))
    write_records(study, statuses, folder)

    card = folder / CARD
    text = card.read_text(encoding="utf-8", errors="replace") if card.is_file() else ""
    write_atomically(card, [add_ends(text, ends).encode()])

    manifest: dict[str, Any] = json.loads((folder / MANIFEST).read_bytes())
    for path in (card, *sorted((folder / FOLDERS[Status]).glob("[!.]*"))):
        manifest["files"][path.relative_to(folder).as_posix()] = sha256(path.read_bytes()).hexdigest()
    _write_manifest(folder / MANIFEST, manifest)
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


def _encode_tensors(
    reader: ChainReader, model: Vector, workload: Workload | None, encoding: Mapping[str, Any] | None = None
) -> bytes:
    """Return the contents of the safetensors file."""
    if workload is not None and workload.exporter is not None:
        file = io.BytesIO(workload.exporter.encode_model(model, reader.genesis.model))
        replace_tensors(file, list_replacements(reader, workload))
        return file.getvalue()

    places = place_tensors(reader.genesis.model.tensors)
    tensors: dict[str, Any] = {tensor.name: model[start:stop].reshape(tensor.shape) for tensor, start, stop in places}
    if encoding is not None:
        tensors[ENCODING] = np.frombuffer(format_encoding(encoding), np.uint8)
    return save(tensors)


def _build_manifest(
    reader: ChainReader,
    block: Block | None,
    workload: Workload | None,
    encoding: Mapping[str, Any] | None = None,
) -> dict[str, Any]:
    """Return a model's manifest without its list of files.

    Args:
        reader: The chain that the model belongs to.
        block: The model's block, or None for the initial model of the genesis.
        workload: The task that exports the model, or None if the model is exported without one.
        encoding: How the model's inputs and outputs are encoded, as JSON data. If the task knows its own encoding, that
            is used instead.
    """
    # The light client has checked the block, so it knows all reconfigurations before it.
    reconfigurations = reader.light_client.reconfigurations
    if workload is not None:
        encoding = get_encoding(workload.row_task) or encoding

    # An exportable task writes the tensors itself. Without a task, the only tensor beyond the chain's is the encoding.
    has_encoding = encoding is not None
    holds_frozen_tensors = has_encoding if workload is None else workload.exporter is not None

    leaves = "the pieces" if has_raw_leaves(reader.genesis.version) else "the BLAKE3 digests of the pieces"
    manifest: dict[str, Any] = {
        **describe_format(FORMAT),
        "version": 1,  # only a threshold needs version 2, because earlier releases would predict without it
        **describe_model(reader.genesis, None if block is None else block.certified_header, reconfigurations),
        "how_to_check": [step.format(leaves=leaves) for step in HOW_TO_CHECK],
        "holds_frozen_tensors": holds_frozen_tensors,
    }
    if encoding is not None:
        manifest["encoding"] = dict(encoding)
    return manifest
