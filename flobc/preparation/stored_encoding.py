"""Keep the encoding of a run's data, so that the run can be resumed and exported after the data has changed.

The genesis holds only the encoding's digest, which also protects this file.
"""

import json
import logging
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.filesystem.text_files import load_json
from flobc.chain.run_directory import is_run_directory
from flobc.learning.data.task_uri import format_encoding
from flobc.learning.task_api.capabilities import ExplainedTask, has_capability
from flobc.learning.task_api.model_spec import list_without_constants
from flobc.learning.task_api.task import Splits, Task, compute_tensor_digest
from flobc.protocol.genesis import ModelSpec

logger = logging.getLogger(__name__)

_ENCODING_FILE = "encoding.json"


def restore_encoding(root: Path | None, task: Task) -> None:
    """Let ``task`` use the encoding with which the run in ``root`` began, if there is one.

    Raises:
        DataError: If the stored encoding is damaged.
    """
    if root is None or not has_capability(task, ExplainedTask):
        return

    stored = _load(root)
    if stored:
        task.keep_encoding(stored["encoding"])


def find_encoding_for_export(root: Path | None, model: ModelSpec) -> dict[str, Any] | None:
    """Return the encoding of the run in ``root`` if it is the model's only frozen tensor.

    Such a model can be exported without its task, which would import torch and read the data. A pretrained model needs
    its task in any case, because the genesis lists a tied tensor under only one of its names.

    Raises:
        DataError: If the stored encoding is damaged.
    """
    file_content = None if root is None else _load(root)
    if file_content is None or file_content["encoding"].get("tune"):
        return None

    encoding: dict[str, Any] = file_content["encoding"]
    contents = format_encoding(encoding)
    frozen_digests = [tensor.digest for tensor in list_without_constants(model) if tensor.kind == "frozen"]
    return encoding if frozen_digests == [compute_tensor_digest("uint8", (len(contents),), contents)] else None


def record_data(root: Path, task: Task, splits: Splits | None) -> None:
    """Store the encoding of a new run. Warn if a resumed run has other data than at its start.

    Args:
        root: The run's directory.
        task: Only a task that explains its encoding has one to store.
        splits: The whole data set, or None if the task divides its data itself.
    """
    if splits is None or not has_capability(task, ExplainedTask):
        return

    if _load(root) is None:
        file_content = {"encoding": dict(task.get_encoding()), "digests": _compute_digests(splits)}
        write_atomically(root / _ENCODING_FILE, [json.dumps(file_content, indent=1).encode(), b"\n"])
    elif has_changed(root, splits):
        logger.warning(
            "The data has changed since the run began. The model keeps its encoding, but the examples are divided "
            "again, so it may have trained on some of the test set. Measure it on new data with flobc model evaluate."
        )


def has_changed(root: Path, splits: Splits) -> bool:
    """Return whether the run in ``root`` is known to have begun with other data.

    Raises:
        DataError: If the stored encoding is damaged.
    """
    stored = _load(root)
    return stored is not None and stored["digests"] != _compute_digests(splits)


def _compute_digests(splits: Splits) -> list[str]:
    return [part.digest() for part in (splits.train, splits.validation, splits.test)]


def _load(root: Path) -> dict[str, Any] | None:
    """Return the stored encoding and data digests of the run in ``root``, or None if it has stored none."""

    def read(stored: Any) -> dict[str, Any]:
        return {"encoding": dict(stored["encoding"]), "digests": stored["digests"]}

    return load_json(root / _ENCODING_FILE, read, "restore it, or delete it") if is_run_directory(root) else None
