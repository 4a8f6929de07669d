"""Prepare images for a model, without keeping them all in memory.

An image of 224 by 224 pixels takes 0.6 MB as the model's input, and reading it from its file takes a few percent of the
time of training on it. So images stay in their files, and are read for each batch. Only photos that are far larger than
the model's input are converted once, because reading them would take longer than the training.
"""

import hashlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from flobc.errors import DataError
from flobc.learning.data.image_decoding import Pixels, flatten, open_picture, read_contents
from flobc.learning.data.image_folder import ImageFile
from flobc.learning.task_api.lazy_array import LazyArray

Encode = Callable[[Any], Pixels]
"""A function that converts an RGB Pillow image to a model's input, of shape (channels, height, width)."""

KEPT_BYTES = 1 << 26
"""The converted photos take at most this much memory, under a tenth of a process. Others are read for each batch."""
_LARGE_PHOTO = 16
"""A photo is large if it has this many times the pixels of the model's input."""


def open_images(listed: Sequence[ImageFile], encode: Encode) -> LazyArray:
    """Return the model's inputs for at least one image, of shape (N, channels, height, width).

    Each file is decoded once here, so that a damaged one is found before the training.

    Raises:
        DataError: A file is damaged, or ``encode`` gives the images different shapes.
    """
    sources = np.empty(len(listed), object)
    checksums = np.empty((len(listed), hashlib.sha256().digest_size), np.uint8)

    first_input = encode(flatten(open_picture(listed[0].source, listed[0].name), channels=3))
    reader = _Reader(encode, listed[0].name, first_input.shape)

    # Large photos are kept in converted form while there is room. Any other image is read again for each batch.
    free_slots = KEPT_BYTES // first_input.nbytes
    checked_sizes = set()
    for row, file in enumerate(listed):
        contents = read_contents(file.source, file.name)
        checksums[row] = np.frombuffer(hashlib.sha256(contents).digest(), np.uint8)

        picture = open_picture(contents, file.name)
        sources[row] = file
        if free_slots and picture.width * picture.height >= _LARGE_PHOTO * first_input[0].size:
            sources[row] = reader.convert(picture, file.name)
            free_slots -= 1
        elif picture.size not in checked_sizes:  # check each size once, because the output's shape may depend on it
            reader.convert(picture, file.name)
            checked_sizes.add(picture.size)

    return LazyArray(sources, checksums, reader.read, first_input.shape)


@dataclass(frozen=True)
class _Reader:
    """Gives all images the ``shape`` that ``encode`` gives the image with the name ``first``."""

    encode: Encode
    first: str
    shape: tuple[int, ...]

    def read(self, source: ImageFile | Pixels) -> Pixels:
        if not isinstance(source, ImageFile):
            return source
        return self.convert(open_picture(source.source, source.name), source.name)

    def convert(self, picture: Any, name: str) -> Pixels:
        pixels = self.encode(flatten(picture, channels=3))
        if pixels.shape != self.shape:
            raise DataError(
                f"The model's image processor gives {name} the shape {pixels.shape}, but {self.first} {self.shape}; "
                "choose a model that brings all images to one size."
            )
        return pixels
