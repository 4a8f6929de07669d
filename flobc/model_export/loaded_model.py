"""Load an exported model, check it against its chain, and predict with it."""

import logging
import os
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from io import IOBase
from pathlib import Path
from typing import Any, BinaryIO, cast

from flobc.config.value_types import digest, expand_path
from flobc.errors import UsageError
from flobc.extras import explaining_missing_extras
from flobc.learning.data.chats import CHATS
from flobc.learning.data.table_encoding import FORMAT, read_encoding
from flobc.learning.data.task_uri import has_text
from flobc.learning.tasks.export_files import read_exported_encoding
from flobc.learning.tasks.predictions import Predictions, Predictor, Target, join_predictions, read_target
from flobc.learning.tasks.table_network import load_table_network
from flobc.learning.tasks.table_predictor import TablePredictor
from flobc.learning.tasks.thresholds import Threshold
from flobc.model_export.weights import describe_unchecked, find_threshold, require_unchanged

logger = logging.getLogger(__name__)


@dataclass(frozen=True, eq=False)
class Model:
    """An exported model, as ``load_model`` returns it.

    Attributes:
        classes: The names of its classes, if it has any.
        threshold: When it predicts the event, if it was exported with ``--sensitivity``. Otherwise it predicts the most
            probable class.
        chain: The id of the chain that certifies it, in hexadecimal. This and the next two are None for a
            ``.safetensors`` file, which has no proof.
        height: The height of its block.
        digest: Its digest in that block, in hexadecimal.
        encoding: How its inputs become numbers, as JSON data. For a table, this is the data dictionary.
        predictor: What ``predict`` and ``stream`` call. It may change between versions.
    """

    classes: tuple[str, ...]
    threshold: Threshold | None
    chain: str | None
    height: int | None
    digest: str | None
    encoding: Mapping[str, Any] = field(repr=False)
    predictor: Predictor = field(repr=False)

    @explaining_missing_extras()
    def predict(self, inputs: Any) -> Predictions:
        """Predict raw inputs. The model encodes them like its training data, and logs a warning if they differ.

        Args:
            inputs: A path or a binary file, as for ``stream``, or inputs in memory. For a model of a table, these are
                a data frame, an Arrow table, a dictionary of columns, or one or more rows as dictionaries. Columns are
                found by name, and ``None`` or NaN is a missing value. For other models, they are one or more texts,
                images (paths, bytes, Pillow's or arrays of uint8), or chats. A model of texts or chats takes a
                ``str`` as its input, so give it a path as ``Path``.

        Returns:
            One prediction for each input, in their order.

        Raises:
            DataError: A column is missing, or an input does not fit the model.
        """
        is_path = isinstance(inputs, str) and not (has_text(self.encoding) or self.encoding["format"] == CHATS)
        if is_path or isinstance(inputs, os.PathLike | IOBase):
            return join_predictions(self.stream(cast("BinaryIO", inputs)))
        return self.predictor.predict_values(inputs)

    def stream(self, source: str | os.PathLike[str] | BinaryIO) -> Iterator[Predictions]:
        """Predict a file of any length. Only a workbook is read whole.

        Args:
            source: The path of a table, an image, chats, or a folder of them. Or an open binary file, such as
                ``sys.stdin.buffer``, with CSV text, chats or one image.

        Yields:
            The predictions of one block of inputs after another.

        Raises:
            DataError: The data cannot be read, or does not fit the model.
        """
        with explaining_missing_extras():
            if not isinstance(source, str | os.PathLike):
                if not isinstance(source.read(0), bytes):
                    raise UsageError("The model finds a file's encoding itself; open it with the mode 'rb'.")
                yield from self.predictor.predict_source(source)
            elif (path := expand_path(os.fspath(source))).is_fifo():
                with path.open("rb") as pipe:
                    yield from self.predictor.predict_source(pipe)
            else:
                yield from self.predictor.predict_source(path)


@explaining_missing_extras()
def load_model(path: str | os.PathLike[str], *, chain_id: str | None = None) -> Model:
    """Load a model that was trained with ``--data``, after checking its weights and its encoding.

    A folder must have the weights and the encoding that its validators have certified. The earlier blocks are not read;
    ``verify`` checks those too. Nothing certifies a ``threshold``.
    A ``.safetensors`` file is compared with the manifest beside it. The model of a table
    needs the extra ``data``, but no torch.

    Args:
        path: The folder or the file that ``flobc model export`` wrote.
        chain_id: The id that a folder's chain must have. Without it, the folder's own genesis is trusted.

    Returns:
        The model.

    Raises:
        VerificationError: The export was changed, or belongs to another chain.
        DataError: It is no export, or its model was not trained with ``--data``.
        VersionError: It needs a later release.
    """
    export = expand_path(os.fspath(path))
    expected_chain_id = None if chain_id is None else digest().read("chain_id", chain_id)
    manifest = require_unchanged(export, expected_chain_id)
    encoding = read_exported_encoding(export)
    target = Target("answer") if encoding["format"] == CHATS else read_target(encoding)
    proved = manifest or {}
    threshold = find_threshold(proved)
    predictor = _build_predictor(export, encoding, replace(target, threshold=threshold))
    if manifest is None:  # only now, because the file may be no model at all
        logger.warning("%s", describe_unchecked(export))

    origin = (proved.get("chain"), proved.get("height"), proved.get("model_digest"))
    return Model(target.classes, threshold, *origin, encoding, predictor)


def describe_origin(model: Model) -> dict[str, str]:
    """Return what ties another form of a model to its chain, under the keys of the manifest."""
    return {"chain": str(model.chain), "height": str(model.height), "model_digest": str(model.digest)}


def _build_predictor(path: Path, encoding: Mapping[str, Any], target: Target) -> Predictor:
    table = read_encoding(encoding, str(path)) if encoding["format"] == FORMAT else None
    if table is not None and table.text is None:
        return TablePredictor(table, load_table_network(path, encoding).score, target)

    from flobc.learning.tasks import torch_predictors  # noqa: PLC0415 - loads torch
    from flobc.learning.tasks.exported_model import ExportedModel  # noqa: PLC0415

    if encoding["format"] == CHATS:
        return torch_predictors.ChatPredictor(path)
    model = ExportedModel(path)
    model.module  # noqa: B018 - reads the weights now, when they have just been checked
    if table is not None:
        return TablePredictor(table, lambda texts: model.score_rows(texts).numpy(), target)
    kind = torch_predictors.ImagePredictor if encoding.get("pictures") else torch_predictors.ArrayPredictor
    return kind(model, target)
