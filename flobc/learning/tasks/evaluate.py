"""Measure an exported model on all examples of a party's own table or images."""

import logging
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt
from torch import nn

from flobc.errors import DataError
from flobc.learning.data.array_loading import number_classes
from flobc.learning.data.chats import CHATS, read_chats, read_field
from flobc.learning.data.data_files import describe_left_out, list_chat_files, read_tables
from flobc.learning.data.image_folder import list_folder, list_image_warnings
from flobc.learning.data.schema_checks import compare_with_schema, describe_suspected_codes
from flobc.learning.data.site_results import measure_all
from flobc.learning.data.table_encoding import FORMAT, drop_unlabelled, read_encoding
from flobc.learning.data.table_loading import shuffle_for_survival
from flobc.learning.data.task_uri import list_classes
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.task_api.task import Examples, Splits, concatenate
from flobc.learning.tasks.chat_tuning import ExportedChatModel
from flobc.learning.tasks.export_files import read_exported_encoding
from flobc.learning.tasks.exported_model import ExportedModel
from flobc.learning.tasks.own_data import choose_metrics, choose_objective
from flobc.learning.tasks.predictions import compute_probabilities
from flobc.learning.tasks.thresholds import Threshold
from flobc.learning.tasks.training_overlap import Training, find_overlap

logger = logging.getLogger(__name__)

_HELD_OUT = ("validation", "test")


@dataclass(frozen=True)
class Results:
    """What an exported model achieves on some data.

    Attributes:
        rows: The rows of :func:`~flobc.learning.data.site_results.measure_all` for all examples.
        notes: Sentences that explain them.
        test_rows: The same rows for the test examples of the data that has trained the model, if there is any.
    """

    rows: list[dict[str, Any]]
    notes: list[str]
    test_rows: list[dict[str, Any]]


def evaluate_export(
    model: Path, data: Path, site_column: str = "", training: Training | None = None, threshold: Threshold | None = None
) -> Results:
    """Measure an exported model on all examples of some data. The loss has no class weights.

    Args:
        model: The file or folder that ``flobc model export`` wrote.
        data: A table, chats, a folder of such files, or a folder with images by class. Each file of a folder is a site.
        site_column: The column whose values are the sites instead.
        training: What is known of the model's training. Data that is recognised from it is logged as a warning.
        threshold: The model's threshold. A note says what it finds.

    Returns:
        The metrics of all examples and of each site.

    Raises:
        DataError: The model was not trained with ``--data``, or on another kind of data.
    """
    if read_exported_encoding(model)["format"] == CHATS:
        return _evaluate_chats(model, data, site_column)

    exported_model = ExportedModel(model)
    scored_examples, sites = _score(exported_model, data, site_column)

    # The model's outputs are the features now, so a task whose model passes them through computes the metrics.
    metrics, notes = choose_metrics(exported_model.encoding, scored_examples.labels)
    loss = choose_objective(exported_model.encoding)
    task = TorchTask(
        model.name,
        _PassThrough,
        lambda _: Splits(scored_examples, scored_examples, scored_examples),
        loss=loss,
        metrics=metrics,
    )
    vector = task.initial_vector(seed=0)
    if threshold is not None:
        event = list_classes(exported_model.encoding).index(threshold.event)
        risks = compute_probabilities(np.asarray(scored_examples.features))[:, event]
        found = threshold.describe_results(risks, scored_examples.labels == event)
        notes.append(
            f"with the threshold {threshold.probability}: {found}; accuracy is that of the more probable class"
        )

    overlap = find_overlap(exported_model, training, data)
    for warning in overlap.list_warnings():
        logger.warning("%s", warning)
    if overlap.unknown:
        notes.append(f"FLoBC cannot tell whether examples of {', '.join(overlap.unknown)} trained this model")

    # Of data that has trained the model, only the test examples give unbiased results, so they are measured apart.
    test_rows = []
    splits_by_name = {name: splits for name, splits in overlap.trained.items() if len(splits.test)}
    if splits_by_name:
        test = concatenate([exported_model.score_examples(splits.test) for splits in splits_by_name.values()])
        groups = np.concatenate([_name_tested(name, splits) for name, splits in splits_by_name.items()])
        test_rows = measure_all(task, vector, test, None if sites is None else groups)
    return Results(measure_all(task, vector, scored_examples, sites), notes, test_rows)


def score_held_out(model: Path, data: Path, training: Training | None) -> dict[str, Examples]:
    """Return labelled data as ``validation`` examples, with an exported model's outputs as their features.

    If some of the data has trained the model, only its own ``validation`` and ``test`` examples are returned.

    Raises:
        DataError: The model was trained on another kind of data.
    """
    exported_model = ExportedModel(model)
    overlap = find_overlap(exported_model, training, data)
    if not overlap.trained:
        scored_examples, _ = _score(exported_model, data, "")
        logger.warning(
            "%s",
            f"{', '.join(overlap.suspected)} may have trained this model; if so, new data gives a lower sensitivity."
            if overlap.suspected
            else f"FLoBC cannot tell whether examples of {data.name} trained this model; make sure that none did.",
        )
        return {"validation": scored_examples}

    logger.warning("%s trained this model, so only its validation examples are used.", ", ".join(overlap.trained))
    parts = {name: concatenate([getattr(each, name) for each in overlap.trained.values()]) for name in _HELD_OUT}
    if not len(parts["validation"]):
        raise DataError(f"{data.name} has no validation examples; name data that has not trained the model.")
    return {name: exported_model.score_examples(part) for name, part in parts.items() if len(part)}


def _score(exported: ExportedModel, data: Path, site_column: str) -> tuple[Examples, npt.NDArray[np.str_] | None]:
    score = _score_tables if exported.encoding["format"] == FORMAT else _score_pictures
    return score(exported, data, site_column)


def _evaluate_chats(model: Path, data: Path, site_field: str) -> Results:
    lines = read_chats(list_chat_files(data) or [data])
    sites = read_field(lines, site_field) if site_field else [line.file for line in lines]
    rows = ExportedChatModel(model).measure([line.chat for line in lines], sites)
    return Results(rows, [f"FLoBC cannot tell whether examples of {data.name} trained this model"], [])


def _name_tested(name: str, splits: Splits) -> npt.NDArray[np.str_]:
    return np.full(len(splits.test), Path(name).stem) if splits.test_groups is None else splits.test_groups


class _PassThrough(nn.PReLU):
    """Returns its input. A task with this model computes the usual metrics from outputs that are already known."""

    def __init__(self) -> None:
        super().__init__(init=1.0)


def _score_tables(
    exported: ExportedModel, data: Path, site_column: str
) -> tuple[Examples, npt.NDArray[np.str_] | None]:
    """Return the model's outputs with the labels, and the site of each row."""
    encoding = read_encoding(exported.encoding, "The model")
    table = read_tables(data, encoding, [site_column])
    has_sites = len(set(table.files)) > 1
    for name in filter(None, (encoding.label.name, site_column)):
        if name not in table.columns:
            raise DataError(f"{table.name} has no column {name!r}; it has {', '.join(list(table.columns)[:20])}.")

    num_rows = len(table)
    table, _ = drop_unlabelled(table, encoding.label, encoding.time)
    if len(table) < num_rows:
        or_time = f" or {encoding.time.name}" if encoding.time else ""
        logger.warning("left out: %d rows without %s%s", num_rows - len(table), encoding.label.name, or_time)
    if encoding.time is not None:
        table = table.select(shuffle_for_survival(np.arange(len(table))).tolist())

    scored_examples = Examples(exported.score_rows(encoding.encode(table)).numpy(), encoding.encode_outcomes(table))
    changes = describe_suspected_codes(table, encoding) + encoding.describe_changes(table)
    for warning in (
        *describe_left_out(data),
        *table.warnings,
        *compare_with_schema(table, encoding, "the training data"),
        *changes,
    ):
        logger.warning("%s", warning)

    if site_column:
        return scored_examples, np.array([cell or "(missing)" for cell in table.columns[site_column]])
    return scored_examples, np.array(table.files) if has_sites else None


def _score_pictures(
    exported: ExportedModel, data: Path, site_column: str
) -> tuple[Examples, npt.NDArray[np.str_] | None]:
    """Return the model's outputs for a folder of images with their labels, and each image's site if there are sites."""
    images = list_folder(data, site_column) if data.is_dir() else []
    if not images or not exported.encoding.get("pictures"):
        raise DataError(f"{data} has no folder of images for each class, or the model was not trained on image files.")
    for warning in list_image_warnings(data, images):
        logger.warning("%s", warning)

    labels = number_classes(data.name, np.array([image.label for image in images]), exported.encoding["classes"])
    scored_examples = Examples(exported.score_pictures(images).numpy(), labels)
    return scored_examples, np.array([image.site for image in images]) if site_column else None
