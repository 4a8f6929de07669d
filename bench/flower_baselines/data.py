"""Provide a part of Fashion-MNIST in the form in which each baseline reads its own data set."""

import pickle
from pathlib import Path
from typing import Any

import numpy as np
from datasets import ClassLabel, Dataset, Features, Image, disable_progress_bars
from PIL import Image as Picture

from flobc.learning.data.mnist_files import read_idx_bytes, require_image_set

FEDBN_PARTS = 10


def read_images(prefix: str, count: int) -> tuple[np.ndarray, np.ndarray]:
    """Return the first images, (N, 28, 28), and labels, (N,), of ``train`` or ``t10k``."""
    images, labels = read_idx_bytes(require_image_set("fashion-mnist", None), prefix)
    return images[:count], labels[:count]


def write_for_fedprox(folder: Path, train: int, test: int) -> None:
    """Write a data set for the library datasets."""
    folder.mkdir(parents=True)
    disable_progress_bars()
    features = Features({"image": Image(), "label": ClassLabel(num_classes=10)})
    for name, (images, labels) in {"train": read_images("train", train), "test": read_images("t10k", test)}.items():
        columns = {"image": [Picture.fromarray(image) for image in images], "label": labels}
        Dataset.from_dict(columns, features=features).to_parquet(folder / f"{name}.parquet")


def load_for_fedavgm(num_classes: int, input_shape: list[int], train: int, test: int) -> tuple[Any, ...]:
    """Return what the baseline's loader of Fashion-MNIST returns, for fewer images. Its configuration names the loader.

    The baseline's own loader cannot do this, because Keras accepts only the complete files.
    """
    images, labels = read_images("train", train)
    tested, test_labels = read_images("t10k", test)
    return images / np.float32(255), labels, tested / np.float32(255), test_labels, images.shape[1:], num_classes


def write_for_fedbn(folder: Path, part: int, test: int) -> None:
    """Write two domains under names that FedBN knows: the images as they are, and others in pale colours.

    FedBN is made for clients whose inputs differ. Each domain has ten parts with ``part`` training images.
    """
    styles = {
        "MNIST": lambda images: images,
        "MNIST_M": lambda images: (images[..., None] * [0.5, 0.2, 0.3] + [100, 180, 20]).astype(np.uint8),
    }
    train = read_images("train", len(styles) * FEDBN_PARTS * part)
    tested = read_images("t10k", len(styles) * test)

    for domain, (name, style) in enumerate(styles.items()):
        (folder / name / "partitions").mkdir(parents=True)
        files = {
            f"partitions/train_part{index}": (train, domain * FEDBN_PARTS + index, part) for index in range(FEDBN_PARTS)
        }
        for file, ((images, labels), index, size) in {**files, "test": (tested, domain, test)}.items():
            rows = slice(index * size, (index + 1) * size)
            contents = (style(images[rows]), labels[rows].astype(np.int64))
            (folder / name / f"{file}.pkl").write_bytes(pickle.dumps(contents))
