"""Read the exported file or folder of a model that was trained with ``--data``."""

import json
from pathlib import Path
from typing import TYPE_CHECKING, Any

from flobc.errors import DataError
from flobc.host.documents import read_document
from flobc.learning.data.task_uri import ENCODING
from flobc.protocol.versions import read_format

if TYPE_CHECKING:
    from torch import nn


def read_exported_encoding(path: Path) -> dict[str, Any]:
    """Return how an exported model's data is encoded.

    Raises:
        DataError: ``path`` is not such an export.
    """
    from safetensors import safe_open  # noqa: PLC0415 - only needed here

    try:
        if path.is_dir():
            manifest = json.loads(read_document(path / "flobc.json"))
            read_format("flobc-model", manifest, str(path))
            encoding = manifest.get(ENCODING)
        else:
            with safe_open(path, "np") as file:
                names = file.keys()
                encoding = json.loads(file.get_tensor(ENCODING).tobytes()) if ENCODING in names else None
    except DataError:
        raise
    except Exception as error:  # the library has error classes of its own
        raise _build_unreadable(path, error) from error

    if encoding is None:
        raise DataError(f"{path} does not say how its data is encoded; only models trained with --data do.")
    return dict(encoding)


def load_exported_tensors(path: Path, module: nn.Module) -> None:
    """Give ``module`` the values of an export.

    Raises:
        DataError: The export cannot be read, or has other layers.
    """
    from safetensors.torch import load_file  # noqa: PLC0415 - loads torch
    from torch.nn import Module  # noqa: PLC0415

    try:
        tensors = load_file(_find_tensor_file(path))
    except Exception as error:  # as above
        raise _build_unreadable(path, error) from error

    try:
        # Torch's own method, because that of transformers' wrapper for timm renames the tensor with the encoding.
        Module.load_state_dict(module, tensors)
    except RuntimeError as error:
        raise build_other_layers(path) from error


def read_exported_arrays(path: Path) -> dict[str, Any]:
    """Return the tensors of an export as NumPy arrays.

    Raises:
        DataError: The export cannot be read.
    """
    from safetensors.numpy import load_file  # noqa: PLC0415 - only needed here

    try:
        return load_file(_find_tensor_file(path))
    except Exception as error:  # as above
        raise _build_unreadable(path, error) from error


def build_other_layers(path: Path) -> DataError:
    """Return the error for an export whose tensors do not fit its model."""
    return DataError(
        f"{path} has other layers than this FLoBC version builds for its model; use the version that exported it, or "
        "train it again."
    )


def _find_tensor_file(path: Path) -> Path:
    return path / "model.safetensors" if path.is_dir() else path


def _build_unreadable(path: Path, error: Exception) -> DataError:
    reason = str(error).partition("\n")[0]
    return DataError(f"Cannot read {path} as a model ({reason}); write one with flobc model export.")
