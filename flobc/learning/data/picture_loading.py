"""Load the images of a folder or of a Hugging Face dataset."""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError
from flobc.learning.data.array_loading import describe_arrays, number_classes
from flobc.learning.data.data_files import find_part, list_files
from flobc.learning.data.disclosure import FEWEST_PERSONS, require_frequent_classes
from flobc.learning.data.division import KnownParts, divide_examples, require_no_copied_file
from flobc.learning.data.image_folder import (
    PARTS,
    ImageFile,
    is_picture,
    list_folder,
    list_image_warnings,
    require_same_classes,
)
from flobc.learning.data.loaded_data import ARRAYS, DataOptions, LoadedData, build_splits
from flobc.learning.data.parquet_and_arrow import has_pictures, is_arrow, list_arrow_pictures, read_arrow
from flobc.learning.task_api.copies import number_copies
from flobc.learning.task_api.task import Examples, Indices

_PIXEL_ENCODING = {"mean": 0.5, "scale": 0.25}
"""Constants, so that parties with different images encode theirs in the same way."""
_PIXELS_IN_MEMORY = 1 << 23
"""This many values take 32 MiB, which hardly shows beside torch. Larger folders are read for each batch."""
_LARGEST_IMAGE = 32


def list_pictures(
    path: Path, data_options: DataOptions, note: Callable[[str], None] = lambda _: None
) -> list[ImageFile] | None:
    """Return the images of a folder or of a Hugging Face dataset, or None for other data."""
    files = list_files(path)
    sources = [path] if is_arrow(path) else files
    if sources and all(map(is_arrow, sources)) and has_pictures(sources[0]):
        if data_options.partition_by:
            raise DataError(f"The images in {path.name} cannot be divided by a column; leave out --partition-by.")
        return _list_dataset_pictures(path, sources, data_options.label, note)

    # A folder of images has no tables, except for the one named "metadata" that Hugging Face's folders often have.
    is_folder = path.is_dir() and not is_arrow(path) and all(file.stem == "metadata" for file in files)
    if not is_folder or (files and not any(map(is_picture, path.rglob("*")))):
        return None
    return list_folder(path, data_options.partition_by)


def _list_dataset_pictures(
    path: Path, sources: Sequence[Path], label: str, note: Callable[[str], None]
) -> list[ImageFile]:
    """Return the images in Arrow tables. The name of a file inside the folder ``path`` may say which part it is."""
    parts = []
    for source in sources:
        named_part = "" if source is path else find_part(source)
        parts += [replace(table, part=named_part or table.part) for table in read_arrow(source)]

    pictures = list_arrow_pictures(parts, label)
    num_left_out = sum(len(part.columns[min(part.images)]) for part in parts) - len(pictures)
    if num_left_out:
        note(f"left out: {num_left_out} rows without an image or a class")
    return pictures


def load_pictures(path: Path, pictures: Sequence[ImageFile], data_options: DataOptions) -> LoadedData:
    """Load images, divide them into training, validation and test, and give them one size and number of channels.

    Classes, size and channels are those of an existing model, if there is one. Otherwise they follow from the images.
    """
    from flobc.learning.data import image_decoding, pretrained_images  # noqa: PLC0415 - tables do not need Pillow

    name = path.name
    model_encoding = data_options.encoding
    if model_encoding is not None and not model_encoding.get("pictures"):
        raise DataError(f"{name} holds no arrays, but the model was trained on arrays; give it a .npz file.")
    # The size 0 means that the user gave no --image-size.
    if model_encoding is not None and data_options.size not in (0, model_encoding["shape"][-1]):
        raise DataError(
            f"The model was trained on images of {model_encoding['shape'][-1]} pixels; leave out --image-size."
        )

    classes = model_encoding["classes"] if model_encoding else sorted({picture.label for picture in pictures})
    are_files = path.is_dir() and all(isinstance(picture.source, Path) for picture in pictures)
    warnings = tuple(list_image_warnings(path, pictures)) if are_files else ()
    if len(classes) < 2 or not pictures:
        raise DataError(
            f"{name} holds neither tables or arrays, nor images of at least two classes in a folder each; check the "
            f"path. {' '.join(warnings)}".strip()
        )

    if model_encoding is None:
        require_same_classes(pictures)
    labels = number_classes(name, np.array([picture.label for picture in pictures]), classes)
    sites = np.array([picture.site for picture in pictures]) if pictures[0].site else None

    headers = [image_decoding.measure(picture.source, picture.name) for picture in pictures]
    size = data_options.size or image_decoding.choose_size([min(header.size) for header in headers], _LARGEST_IMAGE)
    channels = 3 if any(header.is_coloured for header in headers) else 1
    if model_encoding is not None:
        channels, size, _ = model_encoding["shape"]

    def standardise(picture: Any) -> Any:
        pixels = image_decoding.read_pixels(picture, size, channels)
        return (pixels - _PIXEL_ENCODING["mean"]) / _PIXEL_ENCODING["scale"]

    # A pretrained model brings its own conversion of images. For any other model, the pixels are standardised here.
    inputs = pretrained_images.open_images(pictures, data_options.encode_picture or standardise)
    rows, parts = _divide_pictures(name, pictures, inputs.checksums, labels, data_options)

    encoding: dict[str, Any] = {"format": ARRAYS, "shape": list(inputs.row_shape)}
    if data_options.encode_picture is None:
        fits_in_memory = np.prod(inputs.shape) <= _PIXELS_IN_MEMORY
        examples = Examples(np.asarray(inputs) if fits_in_memory else inputs, labels)
        encoding |= _PIXEL_ENCODING
    else:
        examples = Examples({"pixel_values": inputs}, labels)
    encoding |= {"classes": classes, "pictures": True}

    notes = (
        describe_arrays(name, len(pictures), encoding),
        *image_decoding.describe_changes(headers, inputs.row_shape),
    )
    return LoadedData(
        build_splits([examples[part] for part in rows], rows, sites), encoding, notes, warnings, parts=parts
    )


def _divide_pictures(
    name: str, pictures: Sequence[ImageFile], checksums: npt.NDArray[np.uint8], labels: Indices, options: DataOptions
) -> tuple[list[Indices], KnownParts]:
    """Return the images of each part, and the parts by key. Copies, which have equal ``checksums``, stay together."""
    persons = np.arange(len(pictures)) if options.division.divides_rows else number_copies(map(bytes, checksums))
    sites = np.array([picture.site for picture in pictures]) if pictures[0].site else None
    if sites is not None:
        require_no_copied_file(sites.tolist(), persons)

    given_parts = np.array([PARTS.get(picture.part, "train") for picture in pictures])
    divided = divide_examples(
        map(bytes, checksums), persons, labels, sites, given_parts, options.division.known_parts, options.shares
    )
    if options.encoding is None and not options.is_exact:
        sizes = Counter(
            label for label, _ in set(zip((each.label for each in pictures), persons.tolist(), strict=True))
        )
        require_frequent_classes(name, sorted(label for label, size in sizes.items() if size < FEWEST_PERSONS))
    return divided
