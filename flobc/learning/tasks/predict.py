"""Predict with an exported model, which holds the encoding of its data."""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt
import torch

from flobc.errors import DataError
from flobc.learning.data.file_comparison import compare_with_schema
from flobc.learning.data.image_folder import is_picture
from flobc.learning.data.parquet_and_arrow import read_any_table
from flobc.learning.data.table_encoding import FORMAT, read_encoding
from flobc.learning.task_uri import ENCODING
from flobc.learning.tasks.own_data import build_module

logger = logging.getLogger(__name__)

_BATCH = 1024


@dataclass(frozen=True)
class Predictions:
    """The inputs as columns of text, and for each row the predicted label.

    ``probabilities`` has each class's probability in each row, by the name of the class. It is None for numbers.
    """

    columns: Mapping[str, Sequence[str]]
    label: str
    values: Sequence[str]
    probabilities: Mapping[str, Sequence[float]] | None


def predict(model: Path, data: Path) -> Predictions:
    """Predict the rows of a table, or images: one file, or all in a folder.

    ``model`` is a safetensors file that ``flobc model export`` wrote. Columns that seem to have other codes or units
    than in training are logged as warnings.

    **Raises** DataError if the model does not say how its data is encoded, or ``data`` is not what it was trained on.
    """
    from safetensors.torch import load_file  # noqa: PLC0415 - only needed here

    try:
        state = load_file(model)
    except Exception as error:  # the library has error classes of its own
        raise DataError(f"Cannot read {model} as a model ({error}); write one with flobc model export.") from error
    if ENCODING not in state:
        raise DataError(f"{model} does not say how its data is encoded; only models trained with --data do.")
    stored_encoding = json.loads(state[ENCODING].numpy().tobytes())
    module = build_module(stored_encoding).eval()
    module.load_state_dict(state)
    if stored_encoding["format"] != FORMAT:
        files, inputs = _read_pictures(data, stored_encoding)
        return _answer({"file": files}, "class", stored_encoding.get("classes", ()), _compute(module, inputs))
    encoding = read_encoding(stored_encoding, str(model))
    table = read_any_table(data)
    outputs = _compute(module, encoding.encode(table))
    label = encoding.label
    # The label is no input, so its cells may be anything.
    features = replace(table, columns={name: cells for name, cells in table.columns.items() if name != label.name})
    for warning in compare_with_schema(features, encoding, "the training data"):
        logger.warning("%s", warning)
    return _answer(
        table.columns, label.name, label.classes, outputs if label.classes else outputs * label.scale + label.mean
    )


def _compute(module: torch.nn.Module, inputs: npt.NDArray[np.float32]) -> torch.Tensor:
    with torch.no_grad():
        return torch.cat([module(part) for part in torch.split(torch.from_numpy(inputs), _BATCH)])


def _answer(
    columns: Mapping[str, Sequence[str]], label: str, classes: Sequence[str], outputs: torch.Tensor
) -> Predictions:
    if not classes:
        return Predictions(columns, label, [f"{value:.6g}" for value in outputs[:, 0].tolist()], None)
    probabilities = dict(zip(classes, outputs.double().softmax(1).T.tolist(), strict=True))
    return Predictions(columns, label, [classes[index] for index in outputs.argmax(1).tolist()], probabilities)


def _read_pictures(data: Path, encoding: Mapping[str, Any]) -> tuple[list[str], npt.NDArray[np.float32]]:
    """Return the names of the images, and their pixels as the encoding says."""
    from flobc.learning.data.image_decoding import open_picture, read_pixels  # noqa: PLC0415 - tables do not need Pillow

    files = sorted(filter(is_picture, data.rglob("*"))) if data.is_dir() else [data]
    if not encoding.get("pictures") or not files:
        raise DataError(
            f"{data} holds no image, or the model was not trained on image files. Check both paths. If the model was "
            "trained on arrays, use it from Python."
        )
    channels, size, _ = encoding["shape"]
    pixels = np.stack([read_pixels(open_picture(file, str(file)), size, channels) for file in files])
    scaled = (pixels - np.float32(encoding["mean"])) / np.float32(encoding["scale"])
    return [str(file.relative_to(data) if data.is_dir() else file.name) for file in files], scaled
