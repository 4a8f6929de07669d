"""Tasks that classify images: scikit-learn's digits, MNIST and Fashion-MNIST.

The 1,797 digits of 8x8 pixels come with scikit-learn and need no download. MNIST and Fashion-MNIST are read from the
data directory.

The three are by Alpaydin and Kaynak (UCI 1998); LeCun, Cortes and Burges (1998); and Xiao, Rasul and Vollgraf (2017).
"""

import importlib.util
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError, UsageError
from flobc.learning.data.mnist_files import find_idx, read_idx_pair, require_image_set
from flobc.learning.data.partitioning import split_stratified, split_three_ways
from flobc.learning.frameworks.pytorch.model_factory import ModelBuilder
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.task_api.task import DataSource, Examples, Splits, TrainSettings
from flobc.learning.tasks.fashion_variants import VARIANTS
from flobc.learning.tasks.models import (
    build_centred_softmax,
    build_mlp,
    build_paper_cnn,
    build_resnet18,
    build_small_cnn,
    build_softmax,
)
from flobc.learning.tasks.public_data import PublicDataTask
from flobc.text.did_you_mean import suggest

_DIGIT_MODELS: dict[str, ModelBuilder] = {
    "cnn": build_small_cnn,
    "mlp": partial(build_mlp, 64, (64,), 10),
    "softmax": build_centred_softmax,
}
_MNIST_MODELS: dict[str, ModelBuilder] = {
    "cnn": build_paper_cnn,
    "mlp": partial(build_mlp, 28 * 28, (128,), 10),
    "softmax": partial(build_softmax, 28 * 28, 10),
    "resnet18": partial(build_resnet18, channels_in=1),
}


def load_digits(source: DataSource) -> Splits:
    """Load the 1,797 digits, of which 1,257 are for training. No data directory is needed."""
    del source
    pixels, labels = _read_bundled_table()
    features = (pixels / 16.0).astype(np.float32).reshape(-1, 1, 8, 8)
    return split_three_ways(Examples(features, labels.astype(np.int64)), validation=270, test=270)


def _read_bundled_table() -> tuple[npt.NDArray[np.float64], npt.NDArray[np.float64]]:
    """Read scikit-learn's file directly, because importing the library takes two seconds."""
    package_spec = importlib.util.find_spec("sklearn")
    if package_spec is None or not package_spec.submodule_search_locations:
        raise ModuleNotFoundError("No module named 'sklearn'", name="sklearn")

    path = Path(package_spec.submodule_search_locations[0]) / "datasets" / "data" / "digits.csv.gz"
    try:
        table = np.loadtxt(path, delimiter=",")
    except OSError as error:
        raise DataError(f"scikit-learn is installed without its digits: {error}; reinstall it.") from error
    return table[:, :-1], table[:, -1]


def load_images(name: str, source: DataSource) -> Splits:
    """Load the data set ``name`` from ``DIRECTORY/name``, or else from the system's data sets.

    The test set is the official one. A sixth of the official training set becomes validation data, which is stratified
    and the same for every seed.

    Raises:
        DataError: The directory or the data set is missing or malformed.
    """
    directory = require_image_set(name, source.directory)
    if find_idx(directory, "train-images-idx3-ubyte") is None:
        raise DataError(
            f"There is no {name} in {directory.parent}; run: flobc data fetch {name} --data-dir {directory.parent}"
        )

    official_train = read_idx_pair(directory, "train")
    test = read_idx_pair(directory, "t10k")

    num_validation = len(official_train) // 6
    train, validation = split_stratified(official_train, (len(official_train) - num_validation, num_validation))
    return Splits(train, validation, test)


def list_models(name: str) -> tuple[str, ...]:
    """Return the models and variants of ``digits``, ``mnist`` or ``fashion-mnist``; the first is the default."""
    variants = [variant.partition(":")[2] for variant in VARIANTS if variant.startswith(f"{name}:")]
    models = _DIGIT_MODELS if name == "digits" else _MNIST_MODELS
    return (*models, *variants)


def build_image_task(name: str, model: str) -> TorchTask:
    """Return the task ``digits``, ``mnist`` or ``fashion-mnist`` with this model, or with its default if it is empty.

    Raises:
        UsageError: The task has no such model.
    """
    variant = VARIANTS.get(f"{name}:{model}")
    if variant is not None:
        return variant

    model_names = list_models(name)
    default = model_names[0]
    model_name = model or default
    if model_name not in model_names:
        raise UsageError(
            f"The task {name} has no model {model!r}{suggest(model, model_names)} Use {', '.join(model_names)}."
        )
    task_name = name if model_name == default else f"{name}:{model_name}"

    # Adam and batches of 32 for one epoch, like the published prototype.
    settings = TrainSettings(optimizer="adam", learning_rate=0.001, batch_size=32, epochs=1)
    if name == "digits":
        settings = replace(settings, learning_rate=0.005, batch_size=16, epochs=3)
        return PublicDataTask(task_name, _DIGIT_MODELS[model_name], load_digits, settings, input_shape=(1, 8, 8))
    return PublicDataTask(
        task_name, _MNIST_MODELS[model_name], partial(load_images, name), settings, input_shape=(1, 28, 28)
    )
