"""Predict with an exported model, which holds the encoding of its data."""

import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import torch

from flobc.errors import DataError
from flobc.learning.data.chats import CHATS, read_chats
from flobc.learning.data.data_files import describe_left_out, list_chat_files, read_tables
from flobc.learning.data.image_folder import ImageFile, is_picture, list_image_warnings
from flobc.learning.data.schema_checks import compare_with_schema, describe_suspected_codes
from flobc.learning.data.table_encoding import FORMAT, TableEncoding, read_encoding
from flobc.learning.tasks.chat_tuning import ExportedChatModel
from flobc.learning.tasks.export_files import read_exported_encoding
from flobc.learning.tasks.exported_model import ExportedModel

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class Predictions:
    """What a model predicts for some inputs.

    Attributes:
        columns: The inputs as text, by column.
        label: The name of what is predicted.
        values: The prediction for each row, as text.
        probabilities: Each class's probability in each row, by the name of the class. It is None without classes.
    """

    columns: Mapping[str, Sequence[str]]
    label: str
    values: Sequence[str]
    probabilities: Mapping[str, Sequence[float]] | None


def predict(model: Path, data: Path) -> Predictions:
    """Predict the rows of tables, the answers of chats, or the classes of images.

    Columns that seem to have other codes or units than in training are logged as warnings.

    Args:
        model: The file or folder that ``flobc model export`` wrote.
        data: One file, or a folder with several.

    Returns:
        One prediction for each row, chat or image.

    Raises:
        DataError: The model does not say how its data is encoded, or was trained on another kind of data.
    """
    if read_exported_encoding(model)["format"] == CHATS:
        return _answer_chats(model, data)

    exported = ExportedModel(model)
    if exported.encoding["format"] == FORMAT:
        return _predict_tables(exported, read_encoding(exported.encoding, str(model)), data)
    return _predict_pictures(exported, data)


def _answer_chats(model: Path, data: Path) -> Predictions:
    chats = [line.chat for line in read_chats(list_chat_files(data) or [data], needs_answer=False)]
    questions = [str(chat.question[-1].get("content")) for chat in chats]

    exported = ExportedChatModel(model)
    return Predictions({"question": questions}, "answer", [exported.answer(chat) for chat in chats], probabilities=None)


def _predict_pictures(exported: ExportedModel, data: Path) -> Predictions:
    files = sorted(filter(is_picture, data.rglob("*"))) if data.is_dir() else [data]
    if not exported.encoding.get("pictures") or not files:
        raise DataError(
            f"{data} holds no image, or the model was not trained on image files. Check both paths. If the model "
            "was trained on arrays, use it from Python."
        )
    for warning in list_image_warnings(data, [ImageFile(file, str(file), label="") for file in files]):
        logger.warning("%s", warning)

    names = [str(file.relative_to(data) if data.is_dir() else file.name) for file in files]
    return _build_classes({"file": names}, "class", exported.encoding["classes"], exported.score_pictures(files))


def _predict_tables(exported: ExportedModel, encoding: TableEncoding, data: Path) -> Predictions:
    """Predict a class, a number or a relative hazard for each row, and warn of columns that differ from training."""
    table = read_tables(data, encoding)
    outputs = exported.score_rows(encoding.encode(table))

    # The label is not an input, so its cells may be anything.
    label = encoding.label
    features = replace(table, columns={name: cells for name, cells in table.columns.items() if name != label.name})
    changes = describe_suspected_codes(features, encoding) + encoding.describe_changes(table)
    for warning in (
        *describe_left_out(data),
        *table.warnings,
        *compare_with_schema(features, encoding, "the training data"),
        *changes,
    ):
        logger.warning("%s", warning)

    columns = table.columns
    if len(set(table.files)) > 1:
        file_column = "source file" if "file" in columns else "file"
        columns = {file_column: table.files, **columns}

    if encoding.time is not None:
        return _build_numbers(columns, "relative hazard", outputs.double().exp())
    if label.classes:
        return _build_classes(columns, label.name, label.classes, outputs)
    return _build_numbers(columns, label.name, outputs * label.scale + label.mean)


def _build_numbers(columns: Mapping[str, Sequence[str]], label: str, outputs: torch.Tensor) -> Predictions:
    return Predictions(columns, label, [f"{value:.6g}" for value in outputs[:, 0].tolist()], probabilities=None)


def _build_classes(
    columns: Mapping[str, Sequence[str]], label: str, classes: Sequence[str], outputs: torch.Tensor
) -> Predictions:
    probabilities = dict(zip(classes, outputs.double().softmax(1).T.tolist(), strict=True))
    return Predictions(columns, label, [classes[index] for index in outputs.argmax(1).tolist()], probabilities)
