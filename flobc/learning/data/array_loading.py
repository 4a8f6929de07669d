"""Load arrays from ``.npz`` files, and standardise them."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError
from flobc.learning.data.disclosure import protect_moments
from flobc.learning.data.division import Names, divide_examples, require_no_copied_file
from flobc.learning.data.loaded_data import ARRAYS, DataOptions, LoadedData, build_splits, show_first
from flobc.learning.data.party_files import read_examples
from flobc.learning.task_api.copies import number_array_copies
from flobc.learning.task_api.task import Examples, Indices, concatenate


def load_arrays(name: str, files: Sequence[Path], data_options: DataOptions) -> LoadedData:
    """Load, divide and standardise ``.npz`` files. Their features are rows of numbers, or images.

    Args:
        name: The name of the data, for messages.
        files: Files as ``flobc data split`` writes them. If there are several, each is a site.
        data_options: Has an existing model's encoding. Without it, one is computed from the training examples.
    """
    model_encoding = data_options.encoding
    parts = [read_examples(file) for file in files]
    # Named features have no single shape, and are refused.
    shapes = {None if isinstance(part.features, Mapping) else part.features.shape[1:] for part in parts}
    shape = next(iter(shapes))
    if len(shapes) > 1 or shape is None or len(shape) not in (1, 2, 3):
        raise DataError(f"{name} should hold rows of numbers, or images of one size; write a task for other data.")

    examples = concatenate(parts)
    values = np.asarray(examples.features)
    if values.ndim == 3:  # images without channels
        values = values[:, None]
    groups = np.repeat([file.stem for file in files], [len(part) for part in parts]) if len(files) > 1 else None

    persons = (
        np.arange(len(values)) if data_options.division.divides_rows else number_array_copies([values, examples.labels])
    )
    if groups is not None:
        require_no_copied_file(groups.tolist(), persons)
    contents = (row.tobytes() + label.tobytes() for row, label in zip(values, examples.labels, strict=True))
    rows, known_parts = divide_examples(
        contents, persons, examples.labels, groups, None, data_options.division.known_parts, data_options.shares
    )

    if model_encoding is not None:
        model_shape = model_encoding["shape"]
        if list(values.shape[1:]) != model_shape or "mean" not in model_encoding:
            raise DataError(f"{name} has examples of shape {values.shape[1:]}, but the model needs {model_shape}.")
        labels = _encode_labels_for_model(name, examples.labels, model_encoding)
        return replace(
            _standardise(name, Examples(values, labels), dict(model_encoding), rows, groups), parts=known_parts
        )

    train_rows = rows[0]
    training_persons = None if data_options.is_exact else persons[train_rows]
    feature_encoding = _fit_mean_and_scale(values[train_rows], training_persons)
    labels, label_encoding = _encode_targets(examples.labels, train_rows, training_persons)
    data = _standardise(name, Examples(values, labels), feature_encoding | label_encoding, rows, groups)
    return replace(data, parts=known_parts)


def _encode_labels_for_model(name: str, labels: npt.NDArray[Any], encoding: Mapping[str, Any]) -> npt.NDArray[Any]:
    """Return labels as an existing model's encoding says: as class numbers, or as standardised targets."""
    if "classes" in encoding:
        return number_classes(name, labels.astype(str), encoding["classes"])

    target_mean, target_scale = encoding["target"]
    targets: npt.NDArray[np.float32] = ((labels - target_mean) / target_scale).astype(np.float32)
    return targets


def _fit_mean_and_scale(train_features: npt.NDArray[Any], persons: Indices | None) -> dict[str, Any]:
    """Return the mean and standard deviation of features as JSON data: per column of rows, or one for all pixels.

    With the ``persons`` of the rows, those of a column reveal none of them.
    """
    if persons is not None and train_features.ndim == 2:
        moments = [protect_moments(column.astype(np.float64), persons) for column in train_features.T]
        return {"mean": [mean for mean, _ in moments], "scale": [scale for _, scale in moments]}

    axis = 0 if train_features.ndim == 2 else None
    values = train_features.astype(np.float64)
    mean = np.round(values.mean(axis), 6)
    scale = np.round(values.std(axis), 6)
    return {"mean": mean.tolist(), "scale": np.where(scale > 0, scale, 1.0).tolist()}


def number_classes(name: str, found: npt.NDArray[np.str_], classes: Sequence[str]) -> npt.NDArray[np.int64]:
    """Return the number of each example's class.

    Args:
        name: The name of the data, for the message.
        found: The name of each example's class.
        classes: The model's classes, in the order of their numbers.

    Raises:
        DataError: An example has another class.
    """
    names, places = np.unique(found, return_inverse=True)
    unknown = set(names.tolist()) - set(classes)
    if unknown:
        raise DataError(f"{name} has the class {min(unknown)!r}, but the model knows only {', '.join(classes[:10])}.")
    return np.array([classes.index(each) for each in names.tolist()], np.int64)[places].reshape(found.shape)


def _encode_targets(
    labels: npt.NDArray[Any], training: Indices, persons: Indices | None
) -> tuple[npt.NDArray[Any], dict[str, Any]]:
    """Return class numbers with the names of the classes, or standardised targets with their mean and scale.

    Whole numbers are classes if most of them occur at least twice. With the ``persons`` of the training rows, mean and
    scale reveal none of them.
    """
    values, places = np.unique(labels, return_inverse=True)
    if labels.dtype.kind == "i" and 2 * len(values) <= len(labels):
        return places.reshape(labels.shape).astype(np.int64), {"classes": [str(value) for value in values.tolist()]}

    targets = labels[training].astype(np.float64)
    mean, scale = (float(f"{value:.6g}") for value in (targets.mean(), targets.std()))
    if persons is not None:
        mean, scale = protect_moments(targets.ravel(), np.repeat(persons, targets[0].size))
    scale = scale or 1.0
    return ((labels - mean) / scale).astype(np.float32), {"target": [mean, scale]}


def _standardise(
    name: str, examples: Examples, encoding: dict[str, Any], rows: Sequence[Indices], groups: Names | None = None
) -> LoadedData:
    """Return arrays as the encoding says, divided into ``rows`` for training, validation and test."""
    values = np.asarray(examples.features)
    encoding = {"format": ARRAYS, "shape": list(values.shape[1:]), **encoding}
    encoded = Examples(standardise_arrays(values, encoding), examples.labels)
    splits = build_splits([encoded[part] for part in rows], rows, groups)
    return LoadedData(splits, encoding, (describe_arrays(name, len(values), encoding),))


def standardise_arrays(values: npt.NDArray[Any], encoding: Mapping[str, Any]) -> npt.NDArray[np.float32]:
    """Return features of shape (N, ...) as the model's inputs."""
    scaled: npt.NDArray[np.float64] = (values - np.array(encoding["mean"])) / np.array(encoding["scale"])
    return scaled.astype(np.float32)


def describe_arrays(name: str, count: int, encoding: Mapping[str, Any]) -> str:
    """Return the sentence that says what was read, and what the model predicts."""
    classes = encoding.get("classes", [])
    what = f"{len(classes)} classes ({show_first(classes, 5)})"
    size = "x".join(map(str, encoding["shape"]))
    return f"{name}: {count} examples of {size} values; predicts {what if classes else 'a number'}"
