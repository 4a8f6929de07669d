"""Load the exported file or folder of a model that was trained with ``--data``."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor, nn

from flobc.errors import DataError
from flobc.learning.data.image_folder import ImageFile
from flobc.learning.data.loader import encode_pictures
from flobc.learning.integrations.huggingface import find_model_class
from flobc.learning.objectives import find_scores
from flobc.learning.pytorch.huggingface_files import load_files
from flobc.learning.task_uri import ENCODING, is_pretrained
from flobc.learning.tasks.own_data import build_module, has_text
from flobc.learning.tasks.pretrained import IMAGES, TEXTS, PretrainedModel, drop_padding

_ROWS = 1024
_LARGE_INPUTS = 16
"""So many rows, and so many texts or images, are computed at once."""


class ExportedModel:
    """An exported model, and the ``encoding`` of its data.

    The folder of a pretrained model needs nothing else. Its file needs the base model's configuration and tokenizer.

    **Raises** DataError if ``path`` is no such export.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._file = path / "model.safetensors" if path.is_dir() else path
        self.encoding = self._read_encoding()
        self._pretrained = None
        if is_pretrained(self.encoding["model"]):
            name = str(path.absolute()) if path.is_dir() else self.encoding["model"]
            self._pretrained = PretrainedModel(name, path.parent)

    def _read_encoding(self) -> dict[str, Any]:
        from safetensors import safe_open  # noqa: PLC0415 - only needed here

        try:
            if self._path.is_dir():
                encoding = json.loads((self._path / "flobc.json").read_bytes()).get(ENCODING)
            else:
                with safe_open(self._file, "np") as file:
                    names = file.keys()
                    encoding = json.loads(file.get_tensor(ENCODING).tobytes()) if ENCODING in names else None
        except Exception as error:  # the library has error classes of its own
            raise self._build_unreadable(error) from error
        if encoding is None:
            raise DataError(f"{self._path} does not say how its data is encoded; only models trained with --data do.")
        return dict(encoding)

    def _build_unreadable(self, error: Exception) -> DataError:
        return DataError(f"Cannot read {self._path} as a model ({error}); write one with flobc model export.")

    @cached_property
    def module(self) -> nn.Module:
        """The model, in evaluation mode."""
        from safetensors.torch import load_file  # noqa: PLC0415 - only needed here

        if self._pretrained is not None and self._path.is_dir():
            kind = TEXTS if has_text(self.encoding) else IMAGES
            module: nn.Module = load_files(find_model_class(kind), str(self._path))
            module.register_forward_pre_hook(drop_padding, with_kwargs=True)
            return module.eval()
        module = build_module(self.encoding, self._pretrained)
        try:
            module.load_state_dict(load_file(self._file))
        except Exception as error:  # as above
            raise self._build_unreadable(error) from error
        return module.eval()

    def score_rows(self, inputs: npt.NDArray[Any]) -> Tensor:
        """Return the outputs for the result of ``TableEncoding.encode``. **Shapes**: (N, outputs)."""
        if self._pretrained is None:
            return self._score(inputs[rows] for rows in _split(len(inputs), _ROWS))
        return self._score(self._pretrained.encode_texts(inputs[rows]) for rows in _split(len(inputs), _LARGE_INPUTS))

    def score_pictures(self, files: Sequence[Path]) -> Tensor:
        """Return the outputs for image files. **Shapes**: (N, classes). **Raises** DataError for a damaged file."""
        listed = [ImageFile(file, str(file), "") for file in files]
        encode = self._encode_picture if self._pretrained is None else self._pretrained.encode_picture
        return self._score(encode_pictures(listed[rows], encode) for rows in _split(len(files), _LARGE_INPUTS))

    def _encode_picture(self, picture: Any) -> npt.NDArray[np.float32]:
        from flobc.learning.data.image_decoding import read_pixels  # noqa: PLC0415 - tables do not need Pillow

        channels, size, _ = self.encoding["shape"]
        pixels = read_pixels(picture, size, channels)
        return (pixels - np.float32(self.encoding["mean"])) / np.float32(self.encoding["scale"])

    def _score(self, batches: Iterable[Any]) -> Tensor:
        module = self.module
        with torch.no_grad():
            outputs = (
                module(**{name: torch.from_numpy(array) for name, array in batch.items()})
                if isinstance(batch, dict)
                else module(torch.from_numpy(batch))
                for batch in batches
            )
            return torch.cat([find_scores(each) for each in outputs])


def _split(count: int, size: int) -> list[slice]:
    return [slice(start, start + size) for start in range(0, count, size)]
