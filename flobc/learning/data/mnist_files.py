"""Read the image sets of the MNIST family from IDX files, compressed or not."""

import gzip
import math
import zlib
from pathlib import Path

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError
from flobc.learning.task_api.task import Examples

Bytes = npt.NDArray[np.uint8]

_CLASSES = 10
_IDX_UINT8 = 0x08
_MAX_RANK = 8
SYSTEM_DATA_SETS = Path("/usr/share/datasets")
"""Where Debian and Ubuntu install data sets, such as the package ``dataset-fashion-mnist``."""


def find_image_set(name: str, directory: Path | None) -> Path | None:
    """Return the folder of a data set in ``directory``, or else among the system's data sets, or None."""
    places = (folder / name for folder in (directory, SYSTEM_DATA_SETS) if folder is not None)
    return next((folder for folder in places if folder.is_dir()), None)


def require_image_set(name: str, directory: Path | None) -> Path:
    """Return the folder of a data set in ``directory``, or else among the system's data sets.

    Raises:
        DataError: It is missing. The message says how to fetch it.
    """
    image_set = find_image_set(name, directory)
    if image_set is not None:
        return image_set

    if directory is None:
        raise DataError(
            f"The task {name} reads its images from a data directory, but none was given; "
            f"set FLOBC_DATA_DIR and run: flobc data fetch {name}"
        )
    raise DataError(f"There is no {name} in {directory}; run: flobc data fetch {name} --data-dir {directory}")


def read_idx(path: Path) -> Bytes:
    """Read an IDX file of unsigned bytes; it is decompressed if its name ends in ``.gz``.

    Raises:
        DataError: The file is unreadable, truncated or in another format.
    """
    try:
        raw = gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()
    except (OSError, EOFError, zlib.error) as error:
        raise DataError(f"Cannot read {path}: {error}; fetch the data set again.") from error

    # The file begins with two zeros, the type of its values and the number of dimensions. Their sizes follow.
    if len(raw) < 4 or raw[0] != 0 or raw[1] != 0 or raw[2] != _IDX_UINT8:
        raise DataError(f"{path} is not an IDX file of bytes: it starts with {raw[:4].hex() or 'nothing'}.")
    rank = raw[3]
    header_bytes = 4 + 4 * rank
    if len(raw) < header_bytes:
        raise DataError(f"{path} ends inside its header: expected {header_bytes} bytes, found {len(raw)}.")

    shape = tuple(int(size) for size in np.frombuffer(raw, dtype=">u4", count=rank, offset=4))
    expected_bytes = math.prod(shape)
    if rank > _MAX_RANK:
        raise DataError(f"{path} declares {rank} dimensions, but data sets have at most {_MAX_RANK}.")
    if len(raw) - header_bytes != expected_bytes:
        raise DataError(
            f"{path} declares the shape {shape} ({expected_bytes} bytes), but holds {len(raw) - header_bytes} bytes."
        )
    return np.frombuffer(raw, dtype=np.uint8, offset=header_bytes).reshape(shape)


def read_idx_pair(directory: Path, prefix: str) -> Examples:
    """Read ``PREFIX-images-idx3-ubyte`` and ``PREFIX-labels-idx1-ubyte``, with or without ``.gz``."""
    return build_image_examples(*read_idx_bytes(directory, prefix))


def read_idx_bytes(directory: Path, prefix: str) -> tuple[Bytes, Bytes]:
    """Like :func:`read_idx_pair`, but return the stored bytes: images of shape (N, 28, 28), and labels (N,).

    Raises:
        DataError: A file is missing or damaged, or the two do not fit together.
    """
    images_path = find_idx(directory, f"{prefix}-images-idx3-ubyte")
    labels_path = find_idx(directory, f"{prefix}-labels-idx1-ubyte")
    if images_path is None or labels_path is None:
        missing = "images" if images_path is None else "labels"
        raise DataError(f"{directory} has no {prefix}-{missing} IDX file; fetch the data set again.")

    images = read_idx(images_path)
    labels = read_idx(labels_path)
    if images.ndim != 3 or images.shape[1:] != (28, 28):
        raise DataError(f"{images_path} should hold images of 28x28 pixels, but has the shape {images.shape}.")
    if labels.ndim != 1 or (labels.size and int(labels.max()) >= _CLASSES):
        raise DataError(f"{labels_path} should be a list of labels 0 to 9, but has other values or another shape.")
    if len(images) != len(labels):
        raise DataError(f"{images_path} has {len(images)} images, but {labels_path} has {len(labels)} labels.")
    return images, labels


def find_idx(directory: Path, name: str) -> Path | None:
    """Return the file ``name`` or ``name.gz`` in ``directory``, or None."""
    return next((path for path in (directory / name, directory / f"{name}.gz") if path.is_file()), None)


def build_image_examples(images: Bytes, labels: Bytes) -> Examples:
    """Turn images of shape (N, 28, 28) into examples with features (N, 1, 28, 28) from 0 to 1."""
    features = images.astype(np.float32)[:, None, :, :]
    features /= np.float32(255.0)
    return Examples(features, labels.astype(np.int64))
