"""Compute the outputs of an exported model that was trained with ``--data``."""

import logging
from collections.abc import Callable, Iterable, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor, nn

from flobc.learning.data.image_folder import ImageFile
from flobc.learning.data.task_uri import has_text, is_pretrained
from flobc.learning.frameworks.huggingface import find_model_class
from flobc.learning.frameworks.pytorch.huggingface_files import load_files
from flobc.learning.frameworks.pytorch.objectives import find_scores
from flobc.learning.task_api.task import Examples
from flobc.learning.tasks.export_files import load_exported_tensors, read_exported_encoding
from flobc.learning.tasks.own_data import build_module
from flobc.learning.tasks.pretrained import IMAGES, TEXTS, PretrainedModel, drop_padding

logger = logging.getLogger(__name__)

_ROWS_PER_BATCH = 1024
_LARGE_INPUTS_PER_BATCH = 16
"""This many rows, and this many texts or images, are computed at once."""


class ExportedModel:
    """An exported model, and the ``encoding`` of its data.

    The folder of a pretrained model needs nothing else. Its file needs the base model's configuration and tokenizer.

    Raises:
        DataError: ``path`` is not such an export.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self.encoding = read_exported_encoding(path)
        self._pretrained = None
        if is_pretrained(self.encoding["model"]):
            name = str(path.absolute()) if path.is_dir() else self.encoding["model"]
            self._pretrained = PretrainedModel(name, path.parent, self.encoding.get("image_size", 0))

    @cached_property
    def module(self) -> nn.Module:
        """The model, in evaluation mode."""
        if self._pretrained is not None and self._path.is_dir():
            kind = TEXTS if has_text(self.encoding) else IMAGES
            module: nn.Module = load_files(find_model_class(kind), str(self._path))
            module.register_forward_pre_hook(drop_padding, with_kwargs=True)
            return module.eval()

        module = build_module(self.encoding, self._pretrained)
        load_exported_tensors(self._path, module)
        return module.eval()

    @property
    def pretrained_encoder(self) -> Callable[[Any], npt.NDArray[np.float32]] | None:
        """What converts an image to a pretrained model's input, or None for another model."""
        return None if self._pretrained is None else self._pretrained.encode_picture

    def score_examples(self, examples: Examples) -> Examples:
        """Return examples from ``load_own`` with the model's outputs, of shape (N, outputs), as their features."""
        if self.encoding.get("pictures"):
            outputs = self._score(
                np.asarray(examples[rows].features) for rows in _split(len(examples), _LARGE_INPUTS_PER_BATCH)
            )
        else:
            outputs = self.score_rows(np.asarray(examples.features))
        return Examples(outputs.numpy(), examples.labels)

    def score_rows(self, inputs: npt.NDArray[Any]) -> Tensor:
        """Return the outputs for the result of ``TableEncoding.encode``, of shape (N, outputs)."""
        if self._pretrained is None:
            return self._score(inputs[rows] for rows in _split(len(inputs), _ROWS_PER_BATCH))

        batches = [self._pretrained.encode_texts(inputs[rows]) for rows in _split(len(inputs), _LARGE_INPUTS_PER_BATCH)]
        for note in self._pretrained.describe_cuts(batches):
            logger.warning("%s", note)
        return self._score(batches)

    def score_pictures(self, images: Sequence[ImageFile]) -> Tensor:
        """Return the outputs for image files, of shape (N, classes).

        Raises:
            DataError: A file is damaged.
        """
        from flobc.learning.data.image_decoding import describe_changes, measure  # noqa: PLC0415 - tables do not need Pillow
        from flobc.learning.data.pretrained_images import open_images  # noqa: PLC0415

        for note in describe_changes([measure(image.source, image.name) for image in images], self.encoding["shape"]):
            logger.warning("%s", note)

        encode = self._encode_picture if self._pretrained is None else self._pretrained.encode_picture
        return self._score(
            np.asarray(open_images(images[rows], encode)) for rows in _split(len(images), _LARGE_INPUTS_PER_BATCH)
        )

    def _encode_picture(self, picture: Any) -> npt.NDArray[np.float32]:
        from flobc.learning.data.image_decoding import read_pixels  # noqa: PLC0415 - tables do not need Pillow

        channels, size, _ = self.encoding["shape"]
        pixels = read_pixels(picture, size, channels)
        return (pixels - np.float32(self.encoding["mean"])) / np.float32(self.encoding["scale"])

    def _score(self, batches: Iterable[Any]) -> Tensor:
        """Return the model's outputs for all batches, of shape (N, outputs). A batch is an array, or arrays by name."""
        module = self.module
        scores = []
        with torch.no_grad():
            for batch in batches:
                if isinstance(batch, dict):
                    outputs = module(**{name: torch.from_numpy(array) for name, array in batch.items()})
                else:
                    outputs = module(torch.from_numpy(batch))
                scores.append(find_scores(outputs))
            return torch.cat(scores)


def _split(count: int, size: int) -> list[slice]:
    return [slice(start, start + size) for start in range(0, count, size)]
