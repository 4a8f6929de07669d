"""Check that an export has the weights that its chain has certified (CHAIN-37, CHAIN-38).

This reads no blocks, so it takes equally long at any height. Each prediction begins with it, so it imports little.
"""

import hashlib
import json
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from flobc.chain.genesis_file import load_genesis_file, require_chain_id, require_usable
from flobc.chain.inventory import list_files
from flobc.chain.model_folder import FORMAT, GENESIS, MANIFEST, VECTOR, is_model_folder
from flobc.chain.model_manifest import certify_headers, read_manifest, read_vector
from flobc.errors import DataError, IncompleteError, UsageError, VerificationError, VersionError
from flobc.host.documents import read_document
from flobc.learning.data.task_uri import ENCODING, format_encoding, list_classes
from flobc.learning.frameworks.tensor_files import TensorReport, compare_tensors
from flobc.learning.task_api.model_files import find_other_file, list_model_files
from flobc.learning.task_api.task import compute_tensor_digest
from flobc.learning.tasks.thresholds import Threshold, read_threshold
from flobc.old_formats.layouts import decode_stored_genesis
from flobc.protocol.blocks import CertifiedHeader, Header, Reconfigurations, compute_header_digest
from flobc.protocol.encoding import encode, tagged
from flobc.protocol.genesis import Genesis, get_chain_id, place_tensors
from flobc.protocol.quorum import get_quorum
from flobc.protocol.versions import find_release, read_format

ABSENT = "absent_tensors"
CONVERTED = "has_converted_tensors"
"""The manifest's key that says that the model's library wrote other tensors than those of the chain."""
THRESHOLD = "threshold"
RULE = "CHAIN-37"
_OVERRIDING = re.compile(
    r"(?i)(base/)?((added_tokens|special_tokens_map|adapter_config|(pre)?processor_config)\.json|tokenizer.*)"
)
"""Files with which libraries would change a certified tokenizer or model."""


def require_unchanged(export: Path, chain_id: bytes | None = None) -> Mapping[str, Any] | None:
    """Check that an export has the weights that its header certifies, without reading the blocks that led to it.

    A single file has no proof, so it is only compared with the manifest beside it, if there is one.

    Args:
        export: The folder or the file.
        chain_id: The id that a folder's chain must have.

    Returns:
        A folder's manifest. For a file, an empty one, or None if there was nothing to compare the weights with.

    Raises:
        VerificationError: A weight or the encoding was changed, or nothing proves them.
        VersionError: This release cannot read the folder.
        UsageError: A ``chain_id`` was given for a file.
    """
    folder = export if export.is_dir() else export.parent
    if is_model_folder(folder):
        genesis, _ = read_genesis(folder, chain_id)
        if export != folder and export.name != "model.safetensors":
            raise UsageError(f"The chain does not certify {export.name}; give its folder {folder}.")
        checked = check_weights(folder, genesis)
        if ENCODING in checked.manifest and all(tensor.name != ENCODING for tensor in genesis.model.tensors):
            raise VerificationError(checked.manifest["height"], RULE, f"the chain certifies no {ENCODING} of data.")
        if checked.tensors is None:
            raise build_unproven(checked.manifest["height"])
        return checked.manifest
    if chain_id is not None:
        raise UsageError(f"{export.name} does not prove its chain; export a folder, with an --out without extension.")

    with suppress(OSError, ValueError, RecursionError, LookupError, TypeError, DataError):  # it is no manifest of this
        manifest_file = export.with_suffix(".json")
        manifest = json.loads(read_document(manifest_file))
        digest = manifest["files"][export.name]
        with export.open("rb") as file:
            if hashlib.file_digest(file, "sha256").hexdigest() != digest:
                raise VerificationError(
                    manifest["height"], RULE, f"{export.name} was changed after the export, by {manifest_file.name}."
                )
        return {}
    return None


def describe_unchecked(export: Path) -> str:
    """Return the warning for a file that :func:`require_unchanged` could compare with nothing."""
    return f"The weights of {export.name} are not checked, because no manifest lies beside it; use the whole export."


class Weights(NamedTuple):
    """A checked manifest, its header, the reconfigurations before that, and its tensors, or None if converted."""

    manifest: Mapping[str, Any]
    head: CertifiedHeader | None
    reconfigurations: Reconfigurations
    tensors: TensorReport | None


def check_weights(folder: Path, genesis: Genesis) -> Weights:
    """Check the header's certificate, and against that header all that decides the model's outputs."""
    with breaking(0):
        manifest, head, claimed_reconfigurations = read_manifest(folder, genesis.version)
    height = 0 if head is None else head.header.height

    with breaking(height):
        # The model's own block may be a reconfiguration too, but only earlier ones apply to it.
        certified_reconfigurations = certify_headers(genesis, claimed_reconfigurations, head)
        reconfigurations = tuple(item for item in certified_reconfigurations if item.header.height < height)

        _validate_claims(manifest, describe_model(genesis, head, reconfigurations))
        _validate_encoding(manifest, genesis)
        find_threshold(manifest)
        tensors = _check_tensors(folder, genesis, manifest)
        _validate_model_files(folder, genesis, manifest)
    return Weights(manifest, head, reconfigurations, tensors)


@contextmanager
def breaking(height: int) -> Iterator[None]:
    """Context manager: a file that is wrong or unreadable breaks the rule of a model's folder at this height."""
    try:
        yield
    except VersionError:
        raise
    except (UsageError, OSError) as error:
        problem = str(error).partition(";")[0]  # without the advice that follows the semicolon
        if isinstance(error, OSError) and error.filename:
            problem = f"{Path(error.filename).name} cannot be read ({error.strerror})"
        raise VerificationError(height, RULE, f"{problem}.") from error


def build_unproven(height: int) -> IncompleteError:
    """Return the error for a folder whose tensors a library has converted."""
    return IncompleteError(
        height,
        "complete verification",
        f"{VECTOR} is certified, but the manifest says that the model's library converted the other files, so they "
        "cannot be compared with it; ask for the chain, and export the model as one .safetensors file.",
    )


def read_genesis(folder: Path, chain_id: bytes | None) -> tuple[Genesis, str | None]:
    """Return the folder's genesis, which must have the id ``chain_id`` if given, and the release that wrote it."""
    try:
        release = _read_release(folder)
        genesis = require_usable(load_genesis_file(folder / GENESIS, release, decode_stored_genesis), str(folder))
    except VersionError as error:
        _require_genesis_digest(folder, chain_id)
        raise type(error)(f"{error} Nothing was checked, so it may also be forged.") from error

    require_chain_id(genesis, chain_id)
    return genesis, release


def _read_release(folder: Path) -> str | None:
    """Return the release that the manifest names. A later format raises VersionError."""
    try:
        manifest = json.loads(read_document(folder / MANIFEST))
        read_format(FORMAT, manifest, str(folder / MANIFEST))
    except VersionError:
        raise
    except OSError, ValueError, RecursionError, DataError:  # ``_read_manifest`` reports it as damage
        return None
    return find_release(manifest)


def _require_genesis_digest(folder: Path, chain_id: bytes | None) -> None:
    """Check the chain id without decoding the genesis. This exposes a forger who claims another version."""
    path = folder / GENESIS
    if (
        chain_id
        and path.is_file()
        and hashlib.sha256(tagged(Genesis.__name__, read_document(path))).digest() != chain_id
    ):
        raise VerificationError(0, "CHAIN-1", f"this is not the expected chain {chain_id.hex()}; get another copy.")


def _validate_claims(manifest: Mapping[str, Any], proved: Mapping[str, Any]) -> None:
    for name, value in proved.items():
        if manifest.get(name) != value:
            raise DataError(f"the field {name} of {MANIFEST} differs from the chain")


def _validate_encoding(manifest: Mapping[str, Any], genesis: Genesis) -> None:
    """Check the manifest's encoding, from which predictions take the columns and the names of the classes."""
    agreed = next((tensor.digest for tensor in genesis.model.tensors if tensor.name == ENCODING), None)
    if agreed and ENCODING in manifest:
        data = format_encoding(manifest[ENCODING])
        if compute_tensor_digest("uint8", (len(data),), data) != agreed:
            raise DataError(f"the field {ENCODING} of {MANIFEST} differs from the chain")


def find_threshold(manifest: Mapping[str, Any]) -> Threshold | None:
    """Return the threshold that the owner of a folder has chosen, if there is one.

    Raises:
        DataError: It is damaged.
    """
    if THRESHOLD not in manifest:
        return None
    try:
        classes = list_classes(manifest[ENCODING])
    except KeyError, TypeError, AttributeError:  # a chain without an encoding does not prove this field
        classes = []
    return read_threshold(manifest[THRESHOLD], classes)


def _validate_model_files(folder: Path, genesis: Genesis, manifest: Mapping[str, Any]) -> None:
    """Check tokenizer, chat template and adapter configuration (CHAIN-38). An export without the task has none."""
    certified_files = list_model_files(genesis.model)
    present_files = [name for name in list_files(folder) if name in certified_files or _OVERRIDING.fullmatch(name)]
    if not certified_files or not (present_files or any(folder.glob("*config.json"))):
        return

    differing_file = find_other_file(folder, genesis.model)
    if differing_file is not None:
        raise DataError(f"the file {differing_file!r} is missing, or is not the one that the chain certifies")
    for name in present_files:
        if name not in certified_files and not manifest.get(CONVERTED):
            raise DataError(f"the chain's model has no file {name!r}")


def _check_tensors(folder: Path, genesis: Genesis, manifest: Mapping[str, Any]) -> TensorReport | None:
    """Check the vector, and the tensors in the files. Return None if the manifest says that these are converted."""
    vector = read_vector(folder, genesis, manifest["model_digest"])
    if manifest.get(CONVERTED):
        return None

    report = compare_tensors(folder, genesis.model, vector)
    if report.absent and list(report.absent) != manifest.get(ABSENT):
        raise DataError(f"the frozen tensor {report.absent[0]!r} is missing in the files")
    return report


def describe_model(genesis: Genesis, block: CertifiedHeader | None, known: Reconfigurations) -> dict[str, Any]:
    """Return the fields of a manifest that follow from the chain.

    Args:
        genesis: The chain's genesis.
        block: The model's header with its certificate, or None for the first model.
        known: The chain's reconfigurations. Only those before the block are listed.
    """
    header = None if block is None else block.header
    seals = () if block is None else block.certificate
    height = 0 if header is None else header.height
    validators = genesis.validators if header is None else header.validators

    return {
        "task": genesis.task,
        "chain": get_chain_id(genesis).hex(),
        "height": height,
        "model_digest": (genesis.initial_model if header is None else header.model).hex(),
        "header_digest": None if header is None else compute_header_digest(header).hex(),
        "header": None if header is None else encode(header).hex(),
        "header_fields": None if header is None else _describe_header(header),
        "quorum": get_quorum(len(validators)),
        "validators": [key.hex() for key in validators],
        "configured_at": 0 if header is None else header.configured_at,
        "reconfigurations": [encode(item).hex() for item in known if item.header.height < height],
        "trainers": [key.hex() for key in genesis.trainers],
        "certificate": [{"validator": seal.validator.hex(), "signature": seal.signature.hex()} for seal in seals],
        "chunk_size": genesis.model.chunk_size,
        **_describe_tensors(genesis),
    }


def _describe_tensors(genesis: Genesis) -> dict[str, Any]:
    """Return the manifest's lists of tensors: those in the vector with their coordinates, and the frozen ones."""
    in_vector = [
        {
            "name": tensor.name,
            "shape": list(tensor.shape),
            "dtype": tensor.dtype,
            "kind": tensor.kind,
            "coordinates": [start, stop],
        }
        for tensor, start, stop in place_tensors(genesis.model.tensors)
    ]

    frozen = [
        {"name": tensor.name, "shape": list(tensor.shape), "dtype": tensor.dtype, "sha256": tensor.digest.hex()}
        for tensor in genesis.model.tensors
        if tensor.kind == "frozen"
    ]
    return {"tensors": in_vector, "frozen_tensors": frozen}


def _describe_header(header: Header) -> dict[str, Any]:
    return {
        "parent": header.parent.hex(),
        "closing_position": header.closing_position,
        "log_digest": header.log_digest.hex(),
        "decisions_root": header.decisions_root.hex(),
        "passes_root": header.passes_root.hex(),
        "backstop": header.backstop.name.lower(),
        "state": header.state.hex(),
        "model": header.model.hex(),
    }
