"""Compare the safetensors files of a model's folder with a certified model, without torch (CHAIN-38).

Theory of operation: every tensor is reduced to the digest of its dtype, shape and values. Its name in the file
says which tensor of the chain it must equal. Names are matched by fixed rules, because a table in the manifest would
let a forger exchange two tensors. The chain does not know a tied tensor's second name, or the names of older
checkpoints that transformers writes. Such a tensor must equal some tensor of the chain, and is reported.
"""

import json
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any, NamedTuple

import numpy as np
from safetensors import SafetensorError, safe_open

from flobc.errors import DataError
from flobc.host.documents import read_document
from flobc.learning.data.task_uri import ENCODING
from flobc.learning.task_api.model_files import ADAPTER_CONFIG, DIGEST_PREFIXES, list_model_files
from flobc.learning.task_api.task import Vector, compute_tensor_digest
from flobc.protocol.genesis import ModelSpec, place_tensors

WEIGHTS = re.compile(r"(adapter_model|(base/)?model(-\d+-of-\d+)?)\.safetensors")
"""The names of the files from which libraries load tensors."""
_ADAPTER_FILE = "adapter_model.safetensors"
_LOADABLE = re.compile(
    r"(?is).*\.(safetensors|bin|pth?|ckpt|pkl|npz|h5|msgpack|gguf|onnx|tflite|jinja)|(.*/)?(additional_)?chat_template.*"
)
"""Weights of any usual format, and chat templates."""
_TENSOR_FIELDS = ("dtype", "shape", "data_offsets")
_PIECE_BYTES = 1 << 20
_WRAPPERS = {"base_layer", "default", "modules_to_save", "original_module", "timm_model"}
"""Parts that peft and transformers add to names in memory, and leave out in files."""
_UNUSED_ORIGINAL = ".original_module."
"""Marks the unused original of a layer of which peft trains a copy."""
_DTYPES = {
    "BOOL": "bool",
    "BF16": "bfloat16",
    "C64": "complex64",
    "F8_E4M3": "float8_e4m3fn",
    "F8_E5M2": "float8_e5m2",
    **{f"F{bits}": f"float{bits}" for bits in (16, 32, 64)},
    **{f"I{bits}": f"int{bits}" for bits in (8, 16, 32, 64)},
    **{f"U{bits}": f"uint{bits}" for bits in (8, 16, 32, 64)},
}


@dataclass(frozen=True)
class TensorReport:
    """What :func:`compare_tensors` has found in a folder that passes.

    Attributes:
        checked: How many tensors the files have.
        by_value: The names in the files that the chain does not know, but whose values equal a certified tensor.
        absent: The chain's frozen tensors that no file has.
    """

    checked: int
    by_value: tuple[str, ...]
    absent: tuple[str, ...]


class Replacement(NamedTuple):
    """New little-endian ``values`` for each tensor with this ``digest``. They have its type and shape."""

    digest: bytes
    values: bytes


def compare_tensors(folder: Path, spec: ModelSpec, vector: Vector) -> TensorReport:
    """Check that a folder has all of a model's vector, and no tensor that the chain does not certify.

    Args:
        folder: An exported model.
        spec: The model's tensors, as the genesis lists them.
        vector: The certified model, float32 of shape (D,).

    Raises:
        DataError: A tensor is wrong or missing, or libraries could load another file in place of a certified one. The
            text names the first such tensor or file, as part of a sentence.
    """
    _require_no_other_files(folder, spec)

    index = _TensorIndex(spec, vector)
    may_rename = any(folder.glob("*config.json"))  # only a library's own format has other names
    matches_by_file: dict[str, set[str]] = defaultdict(set)  # names of chain tensors
    matched_by_value = []
    num_checked = 0
    # Each tensor in the files must equal the chain's tensor of that name, or any of them if the name is unknown.
    for file, name, digest in _read_digests(folder):
        same_name = index.find_named(name, file)
        same_values = index.by_digest[digest]
        matches = same_name & same_values if same_name else same_values
        if not matches:
            raise DataError(f"the tensor {name!r} in {file} is not that of the chain's model")

        if not same_name:
            matched_by_value.append(name)
        if same_name or may_rename:
            matches_by_file[file] |= matches
        num_checked += 1

    # Each tensor of the vector must be in the files, and an adapter's tensor in the adapter's file.
    matched_names: set[str] = set().union(*matches_by_file.values())
    for tensor, _, _ in place_tensors(spec.tensors):
        is_of_adapter = "default" in tensor.name.split(".") and (folder / ADAPTER_CONFIG).exists()
        if tensor.name not in (matches_by_file[_ADAPTER_FILE] if is_of_adapter else matched_names):
            raise DataError(f"the trained tensor {tensor.name!r} is missing in the files")

    has_pretrained_base = any(names for file, names in matches_by_file.items() if file.startswith("model"))
    if (folder / "config.json").exists() and not has_pretrained_base:  # transformers would take the folder for the base
        raise DataError("the file 'config.json' has no certified weights of a base model beside it")

    needed_names = (
        tensor.name for tensor in spec.tensors if tensor.name != ENCODING and _UNUSED_ORIGINAL not in tensor.name
    )
    absent = tuple(name for name in needed_names if name not in matched_names and not name.startswith(DIGEST_PREFIXES))
    return TensorReport(num_checked, tuple(sorted(matched_by_value)), absent)


def has_plain_header(path: Path) -> bool:
    """Return whether a valid safetensors file has no text but the names, types and places of its tensors."""
    with path.open("rb") as stream:
        text = stream.read(int.from_bytes(stream.read(8), "little"))

    plain = {
        name: {"format": "pt"} if name == "__metadata__" else {key: item[key] for key in _TENSOR_FIELDS}
        for name, item in json.loads(text).items()
    }
    return text.rstrip(b" ") == json.dumps(plain, separators=(",", ":"), ensure_ascii=False).encode()


def _require_no_other_files(folder: Path, spec: ModelSpec) -> None:
    """Raise DataError if a library could load weights or a chat template that the chain does not certify.

    It could do so from a further file, or because a configuration or an index points to other files.
    """
    certified_files = list_model_files(spec)
    has_adapter = (
        any("default" in tensor.name.split(".") for tensor in spec.tensors) or ADAPTER_CONFIG in certified_files
    )
    for name in sorted(path.relative_to(folder).as_posix() for path in folder.rglob("*") if path.is_file()):
        is_compared = WEIGHTS.fullmatch(name) and (has_adapter or name.startswith("model"))
        if _LOADABLE.fullmatch(name) and not (
            is_compared or name in certified_files or name.startswith((".", "study/"))
        ):
            raise DataError(f"the chain's model has no file {name!r}")

    for model_folder in (folder, folder / "base"):
        if _read_field(model_folder / "config.json", "transformers_weights"):
            raise DataError("the file 'config.json' names weights of its own")

        shards = {path.name for path in model_folder.glob("model-*") if WEIGHTS.fullmatch(path.name)}
        weight_map = _read_field(model_folder / "model.safetensors.index.json", "weight_map") or {}
        if not isinstance(weight_map, dict) or set(map(str, weight_map.values())) != shards:
            raise DataError("the file 'model.safetensors.index.json' does not name exactly the model's files")
        if shards and (model_folder / "model.safetensors").exists():
            raise DataError(f"the file 'model.safetensors' would be loaded in place of {min(shards)!r}")


def _read_field(path: Path, name: str) -> Any:
    try:
        return json.loads(read_document(path)).get(name) if path.is_file() else None
    except (ValueError, AttributeError, RecursionError) as error:
        raise DataError(f"{path.name} is damaged ({error})") from error


class _TensorIndex:
    """The names of a certified model's tensors, by digest and by their names in files."""

    def __init__(self, spec: ModelSpec, vector: Vector) -> None:
        self.by_digest: dict[bytes, set[str]] = defaultdict(set)
        self._by_name: dict[str, set[str]] = defaultdict(set)
        for tensor in spec.tensors:
            self._by_name[_strip_wrappers(tensor.name)].add(tensor.name)
            if tensor.kind == "frozen":
                self.by_digest[tensor.digest].add(tensor.name)

        for tensor, start, stop in place_tensors(spec.tensors):
            for dtype in {tensor.dtype, "float32"}:  # an export without the task does not round
                digest = compute_tensor_digest(dtype, tensor.shape, _round(vector[start:stop], dtype))
                self.by_digest[digest].add(tensor.name)

    def find_named(self, name: str, file: str) -> set[str]:
        """Return the chain's tensors for which a name in a file may stand."""
        names = self._by_name[_strip_wrappers(name)]
        if name in names:
            return {name}
        return {each for each in names if file != _ADAPTER_FILE or _UNUSED_ORIGINAL not in each}


def _strip_wrappers(name: str) -> str:
    return ".".join(part for part in name.removeprefix("base_model.model.").split(".") if part not in _WRAPPERS)


def _round(values: Vector, dtype: str) -> bytes:
    """Return the little-endian elements that torch stores for these values in a tensor of ``dtype``."""
    if dtype == "bfloat16":  # numpy lacks it: the upper half of a float32, rounded to the nearest even
        bits = values.view(np.uint32)
        return ((bits + 0x7FFF + ((bits >> 16) & 1)) >> 16).astype("<u2").tobytes()
    is_converted = dtype in _DTYPES.values() and not dtype.startswith(("complex", "float8"))
    return values.astype(np.dtype(dtype if is_converted else "float32").newbyteorder("<")).tobytes()


def replace_tensors(stream: IO[bytes], replacements: Iterable[Replacement]) -> None:
    """Overwrite each tensor of a safetensors file whose digest has a replacement.

    The file must be valid, and open at its start for reading and writing.
    """
    values_by_digest = dict(replacements)
    if not values_by_digest:  # hashing would read the whole file for nothing
        return

    for _, digest, start in _hash_tensors(stream):
        if digest in values_by_digest:
            stream.seek(start)
            stream.write(values_by_digest[digest])


def _read_digests(folder: Path) -> Iterator[tuple[str, str, bytes]]:
    """Yield the file, the name and the digest of each tensor."""
    files = (path.relative_to(folder).as_posix() for path in folder.rglob("*.safetensors"))
    for file in sorted(filter(WEIGHTS.fullmatch, files)):
        # The library validates the header, but it returns only whole tensors, and none of bfloat16 without torch.
        try:
            with safe_open(folder / file, "np"):
                pass
        except SafetensorError as error:
            raise DataError(f"{file} is damaged ({error})") from error

        with (folder / file).open("rb") as stream:
            for name, digest, _ in _hash_tensors(stream):
                yield file, name, digest


def _hash_tensors(stream: IO[bytes]) -> Iterator[tuple[str, bytes, int]]:
    """Yield the name, the digest and the offset of each tensor in a valid safetensors file."""
    header_bytes = int.from_bytes(stream.read(8), "little")
    header = json.loads(stream.read(header_bytes))
    data_start = stream.tell()

    for name in sorted(header.keys() - {"__metadata__"}):
        header_entry = header[name]
        dtype = _DTYPES.get(header_entry["dtype"], header_entry["dtype"])
        shape = (*header_entry["shape"], 2) if dtype == "complex64" else tuple(header_entry["shape"])

        start, stop = header_entry["data_offsets"]
        stream.seek(data_start + start)
        pieces = (stream.read(min(_PIECE_BYTES, stop - offset)) for offset in range(start, stop, _PIECE_BYTES))
        yield name, compute_tensor_digest(dtype, shape, pieces), data_start + start
