"""Keep the encoding of a run's data, so that the run can be resumed and exported after the data has changed.

The genesis holds only the encoding's digest, which also protects this file.
"""

import json
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.filesystem.text_files import load_json
from flobc.chain.local_system_directory import is_system_directory
from flobc.chain.run_directory import is_run_directory
from flobc.learning.data.division import Division, has_division
from flobc.learning.data.task_uri import format_encoding
from flobc.learning.learners.shards import Shards
from flobc.learning.task_api.calls import has_encoding
from flobc.learning.task_api.model_spec import list_without_constants
from flobc.learning.task_api.task import Splits, Task, compute_tensor_digest
from flobc.preparation.held_out import HeldOut, hold_out, load_record
from flobc.protocol.genesis import ModelSpec

_ENCODING_FILE = "encoding.json"


def restore_encoding(root: Path | None, task: Task | None) -> None:
    """Let ``task`` use the encoding and the division with which the run in ``root`` began, if there is one.

    Raises:
        DataError: If the stored encoding is damaged.
    """
    if root is None or not has_encoding(task):
        return

    stored = _load(root)
    if stored:
        task.keep_encoding(stored["encoding"])
    if stored and has_division(task):
        record = load_record(root)
        task.keep_division(Division(stored["divides_rows"], record.parts if record else {}))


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


def record_data(root: Path, shards: Shards | None) -> None:
    """Store the encoding of a no-code task and the digests of its data, in the directory of a new run or system."""
    if shards is None or not has_encoding(task := shards.task) or _load(root) is not None:
        return

    file_content = {
        "encoding": dict(task.get_encoding()),
        "digests": _compute_digests(shards.splits),
        "divides_rows": has_division(task) and task.get_division().divides_rows,
    }
    write_atomically(root / _ENCODING_FILE, [json.dumps(file_content, indent=1).encode(), b"\n"])


def find_test_set(root: Path | None, task: Task, splits: Splits) -> HeldOut:
    """Return the data with only those test examples on which the model of the run in ``root`` cannot have trained.

    Raises:
        DataError: If the stored encoding or the record of the parts is damaged.
    """
    stored = None if root is None else _load(root)
    has_changed = stored is not None and stored["digests"][0] != splits.train.digest()
    if stored is None and root is not None and is_system_directory(root):  # FLoBC 3.0 has created this system
        has_changed = differs_from_single_rows(task, splits)
    return hold_out(root, task, splits, has_changed=has_changed)


def differs_from_single_rows(task: Task, splits: Splits) -> bool:
    """Return whether the loaded data may have other parts than FLoBC 3.0 gave it.

    That release divided single rows. Dividing persons gives the same parts only if each has one example.
    """
    if not has_division(task):
        return False
    division = task.get_division()
    num_examples = len(splits.train) + len(splits.validation) + len(splits.test)
    return not division.divides_rows and division.count_persons() < num_examples


def _compute_digests(splits: Splits) -> list[str]:
    return [part.digest() for part in (splits.train, splits.validation, splits.test)]


def _load(root: Path) -> dict[str, Any] | None:
    """Return the stored encoding and data digests of the run in ``root``, or None if it has stored none."""

    def read(stored: Any) -> dict[str, Any]:
        divides_rows = bool(stored.get("divides_rows", True))  # FLoBC 3.0 always did
        return {"encoding": dict(stored["encoding"]), "digests": list(stored["digests"]), "divides_rows": divides_rows}

    return load_json(root / _ENCODING_FILE, read, "restore it, or delete it") if is_run_directory(root) else None
