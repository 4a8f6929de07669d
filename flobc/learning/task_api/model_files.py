"""Digests of the files that belong to a model, such as its tokenizer and chat template (CHAIN-19).

A genesis lists each as a frozen tensor without elements. So parties with another file do not start, and an exported
folder with another file does not verify.
"""

import hashlib
import json
from pathlib import Path, PureWindowsPath

from flobc.errors import DataError
from flobc.host.documents import read_document
from flobc.protocol.genesis import ModelSpec

FILE_PREFIX = "file:"
CONSTANT_PREFIX = "constant:"
DIGEST_PREFIXES = (FILE_PREFIX, CONSTANT_PREFIX)
"""A genesis has only a digest under such a name, and no tensor of a state dict."""
ADAPTER_CONFIG = "adapter_config.json"
_BASE_PATH_FIELD = "base_model_name_or_path"
_PARTY_SPECIFIC_FIELDS = ("peft_version", "transformers_version", "is_local", "local_files_only")
"""These fields differ between parties that have the same model."""


def list_model_files(model: ModelSpec) -> dict[str, bytes]:
    """Return the digest of each file that a genesis certifies, by its name in an exported folder."""
    files = (tensor for tensor in model.tensors if tensor.name.startswith(FILE_PREFIX))
    return {file.name.removeprefix(FILE_PREFIX): file.digest for file in files}


def compute_file_digest(path: Path) -> bytes:
    """Return the SHA-256 of a file, or of a configuration's canonical form.

    Raises:
        DataError: A configuration is not a JSON object.
        OSError: The file cannot be read.
    """
    if not path.name.endswith("config.json"):
        with path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").digest()

    # An adapter's revision counts, because peft loads the base at this commit.
    ignored_fields = _PARTY_SPECIFIC_FIELDS if path.name == ADAPTER_CONFIG else (*_PARTY_SPECIFIC_FIELDS, "revision")
    try:
        fields = {name: value for name, value in json.loads(read_document(path)).items() if name not in ignored_fields}
    except (ValueError, AttributeError, RecursionError) as error:
        raise DataError(f"{path.name} is damaged ({error})") from error
    # Each party has the pretrained base in another folder, so all absolute paths count as equal.
    if PureWindowsPath(str(fields.get(_BASE_PATH_FIELD))).anchor:
        fields[_BASE_PATH_FIELD] = "/"

    canonical = json.dumps(fields, sort_keys=True, separators=(",", ":"))
    return hashlib.sha256(canonical.encode()).digest()


def find_other_file(folder: Path, model: ModelSpec) -> str | None:
    """Return the name of a certified file that is missing or different in ``folder``, or None.

    Raises:
        DataError: A configuration in the folder is damaged.
        OSError: A file cannot be read.
    """
    present = {path.relative_to(folder).as_posix(): path for path in folder.rglob("*") if path.is_file()}
    for name, digest in list_model_files(model).items():
        if name not in present or compute_file_digest(present[name]) != digest:
            return name
    return None


def describe_other_file(name: str) -> str:
    """Return the sentence for a party whose task writes another file than the chain's."""
    return (
        f"The model's {name} is not that of the chain; use the tokenizer, the adapter and the base's revision "
        "(OWNER/NAME@REVISION) with which the chain was created."
    )
