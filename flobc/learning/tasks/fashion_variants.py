"""Variants of the task ``fashion-mnist`` for studies of parties whose data is non-IID.

Their names are ``fashion-mnist:small`` and so on.

=================  ===========================================================================================
``small``          images of 14x14 pixels and a perceptron 196-64-10, so that a run takes seconds
``rotated``        like ``small``, but three of the ten sites store their images rotated by 90 degrees
``low-contrast``   like ``small``, but the images of three of the ten sites have half the contrast
``convolutional``  the data of ``small``, and a convolutional network with BatchNorm
``niid-bench``     the model and the training of NIID-Bench, with all 60,000 training images
=================  ===========================================================================================

Feature skew and NIID-Bench are those of Li, Diao, Chen and He 2022, arXiv 2102.02079.
"""

from collections.abc import Callable
from functools import partial

import numpy as np
import numpy.typing as npt
from torch import nn

from flobc.errors import DataError
from flobc.learning.data.mnist_files import read_idx_bytes, read_idx_pair, require_image_set
from flobc.learning.data.partitioning import split_stratified
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.task_api.task import DataSource, Examples, Splits, TrainSettings
from flobc.learning.tasks.models import ChannelsLastConv2d, ChannelsLastFlatten, build_mlp
from flobc.learning.tasks.public_data import PublicDataTask

Pixels = npt.NDArray[np.float32]
Shift = Callable[[Pixels], Pixels]
"""Changes standardised images of shape (N, 14, 14)."""

DATA_SET = "fashion-mnist"
SITES = 10
SHIFTED_SITES = (0, 4, 8)
"""If four validators get whole sites, validator 0 gets these three, and the others get no shifted image."""

_TRAIN = 20_000
_VALIDATION = 2_000
_MEAN = 0.286
_DEVIATION = 0.32
"""Approximate mean and standard deviation of the pixels of the halved training images, on a scale from 0 to 1."""


def load_sites(shift: Shift, source: DataSource) -> Splits:
    """Load images of shape (1, 14, 14) from ten sites of equal size. ``shift`` changes those of ``SHIFTED_SITES``.

    The first 20,000 training images are for trainers and the next 2,000 for validators. The test set is the official
    one.

    Raises:
        DataError: The data set is missing or too small.
    """
    directory = require_image_set(DATA_SET, source.directory)
    images, labels = read_idx_bytes(directory, "train")
    end = _TRAIN + _VALIDATION
    if len(labels) < end:
        raise DataError(f"{directory} has {len(labels)} training images, but {end} are needed; fetch it again.")

    train, train_sites = _build_sites(images[:_TRAIN], labels[:_TRAIN], shift)
    validation, validation_sites = _build_sites(images[_TRAIN:end], labels[_TRAIN:end], shift)
    test, test_sites = _build_sites(*read_idx_bytes(directory, "t10k"), shift)
    return Splits(
        train, validation, test, groups=train_sites, validation_groups=validation_sites, test_groups=test_sites
    )


def _build_sites(
    images: npt.NDArray[np.uint8], labels: npt.NDArray[np.uint8], shift: Shift
) -> tuple[Examples, npt.NDArray[np.str_]]:
    """Return images of shape (N, 28, 28) halved and standardised, and the site of each."""
    rows = images[:, 0::2].astype(np.uint16) + images[:, 1::2]
    pixels = (rows[:, :, 0::2] + rows[:, :, 1::2]).astype(np.float32) / np.float32(4 * 255)
    pixels = ((pixels - np.float32(_MEAN)) / np.float32(_DEVIATION)).astype(np.float32, copy=False)

    sites = np.arange(len(labels)) % SITES
    is_shifted = np.isin(sites, SHIFTED_SITES)
    pixels[is_shifted] = shift(pixels[is_shifted])

    names = np.array([f"site-{site}" for site in range(SITES)])
    return Examples(pixels[:, None], labels.astype(np.int64)), names[sites]


def load_niid_bench(source: DataSource) -> Splits:
    """Load all training images for the trainers, as NIID-Bench does: of shape (1, 28, 28), and divided by 255.

    NIID-Bench has no validators. Ours get a fifth of the official test set, and the other four fifths measure the
    accuracy.

    Raises:
        DataError: The data set is missing.
    """
    directory = require_image_set(DATA_SET, source.directory)
    held_out = read_idx_pair(directory, "t10k")
    fifth = len(held_out) // 5
    return Splits(read_idx_pair(directory, "train"), *split_stratified(held_out, (fifth, len(held_out) - fifth)))


def build_lenet() -> nn.Module:
    """Return the CNN of NIID-Bench: 44,426 parameters, for (N, 1, 28, 28) images.

    It is that of Li, Diao, Chen and He 2022, section 5, after LeCun et al. 1998. The original applies ReLU before
    pooling. The other order computes the same function with a quarter of the values.
    """
    return nn.Sequential(
        ChannelsLastConv2d(1, 6, 5),  # (N, 6, 24, 24)
        nn.MaxPool2d(2),
        nn.ReLU(),
        ChannelsLastConv2d(6, 16, 5),  # (N, 16, 8, 8)
        nn.MaxPool2d(2),
        nn.ReLU(),
        ChannelsLastFlatten(),  # (N, 256)
        nn.Linear(256, 120),
        nn.ReLU(),
        nn.Linear(120, 84),
        nn.ReLU(),
        nn.Linear(84, 10),
    )


def build_small_cnn() -> nn.Module:
    """Return a convolutional network with running statistics, for (N, 1, 14, 14) images."""
    return nn.Sequential(
        nn.Conv2d(1, 8, 3, stride=2, padding=1),  # (N, 8, 7, 7)
        nn.BatchNorm2d(8),
        nn.ReLU(),
        nn.Conv2d(8, 16, 3, stride=2, padding=1),  # (N, 16, 4, 4)
        nn.BatchNorm2d(16),
        nn.ReLU(),
        nn.Flatten(),
        nn.Linear(256, 10),
    )


def build_sites_task(variant: str, shift: Shift) -> TorchTask:
    """Return a task with halved images from ten sites."""
    settings = TrainSettings(learning_rate=0.05, batch_size=32, epochs=1)
    build_model = partial(build_mlp, 14 * 14, (64,), 10)
    return PublicDataTask(f"{DATA_SET}:{variant}", build_model, partial(load_sites, shift), settings)


small = build_sites_task("small", lambda pixels: pixels)
rotated = build_sites_task("rotated", lambda pixels: np.rot90(pixels, axes=(1, 2)))
low_contrast = build_sites_task("low-contrast", lambda pixels: pixels / np.float32(2))
convolutional = PublicDataTask(
    f"{DATA_SET}:convolutional",
    build_small_cnn,
    partial(load_sites, lambda pixels: pixels),
    TrainSettings(learning_rate=0.1, batch_size=100, epochs=1),
)
niid_bench = PublicDataTask(
    f"{DATA_SET}:niid-bench",
    build_lenet,
    load_niid_bench,
    TrainSettings(learning_rate=0.01, momentum=0.9, weight_decay=1e-5, batch_size=64, epochs=10),
    input_shape=(1, 28, 28),
)
VARIANTS = {task.name: task for task in (small, rotated, low_contrast, convolutional, niid_bench)}
