"""Keep a run's test set free of examples on which its model has trained, or else withdraw the test results.

Theory of operation: a no-code task divides its data itself, so it gets the parts of earlier rounds and keeps them. Any
other task is only observed. Its test examples that are also training examples are left out. If both its training and
its test examples change, nobody can tell what has moved between them, and the run has no test set from then on.

The record ``parts.json`` has digests of rows and ids, which can be guessed, so it stays with the run's owner.
"""

import json
import logging
import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np

from flobc.adapters.filesystem.atomic_files import replace_atomically, write_atomically
from flobc.adapters.filesystem.text_files import load_json
from flobc.chain.model_folder import MANIFEST
from flobc.chain.run_directory import PARTS, is_run_directory, load_genesis
from flobc.config.directories import get_state_home
from flobc.errors import UsageError
from flobc.host.documents import read_document
from flobc.learning.data.division import DividingTask, KnownParts, has_division, merge_parts
from flobc.learning.data.task_uri import parse_data_name, resolve
from flobc.learning.task_api.calls import has_public_data
from flobc.learning.task_api.split_overlap import compute_part_digest, find_untrained
from flobc.learning.task_api.task import Indices, Splits, Task
from flobc.protocol.genesis import get_chain_id

logger = logging.getLogger(__name__)

_CHANGED = "the data has changed or was divided anew, so the model may have trained on the new test set"
_TRAINED = "test examples are also training examples"
_EMPTY = "no test example is left on which the model cannot have trained"


@dataclass(frozen=True)
class PartsRecord:
    """What a run has trained and tested on.

    Attributes:
        trained: The digest of each version of the training examples.
        tested: The digest of the newest test examples.
        withdrawn: Why the run has no test results, or an empty text. It names no file, because cards publish it.
        parts: For a no-code task, the part of each row or person.
    """

    trained: tuple[str, ...] = ()
    tested: str = ""
    withdrawn: str = ""
    parts: KnownParts = field(default_factory=dict)


@dataclass(frozen=True)
class HeldOut:
    """The data with its valid test examples, why there are none, and the record to store if a model trains on it."""

    splits: Splits
    reason: str = ""
    record: PartsRecord | None = None


def hold_out(root: Path | None, task: Task, splits: Splits, *, has_changed: bool = False) -> HeldOut:
    """Return the data with only those test examples on which the model cannot have trained.

    Args:
        root: The run's directory, or None for a run in memory.
        task: The task that has loaded the data.
        splits: Its data.
        has_changed: Whether a run without known parts had other training data at its start.

    Raises:
        DataError: If the run's record is damaged.
    """
    if has_public_data(task):
        return HeldOut(splits)

    record = load_record(root) or PartsRecord()
    if has_division(task):
        record = _follow_parts(record, task, has_changed=has_changed)
        # The loader keeps persons apart, except in the images and arrays of a chain that divides rows.
        division = task.get_division()
        may_overlap = division.divides_rows and not division.persons
        rows = find_untrained(splits) if may_overlap else np.arange(len(splits.test))
    else:
        record = record if root is None else _follow_digests(record, splits)
        rows = find_untrained(splits)

    if record.withdrawn or not len(rows):
        reason = record.withdrawn or (_TRAINED if len(splits.test) else _EMPTY)
        return HeldOut(_select_test(splits, rows[:0]), reason, record)
    if len(rows) < len(splits.test):
        logger.warning(
            "%d of the %d test examples are also training examples, so they are left out of the test.",
            len(splits.test) - len(rows),
            len(splits.test),
        )
        splits = _select_test(splits, rows)
    return HeldOut(splits, record=record)


def describe_no_test(reason: str) -> str:
    """Return the sentences that a run without test results shows."""
    return f"The run has no test results, because {reason}. Measure its model on new data with flobc model evaluate."


def _follow_parts(record: PartsRecord, task: DividingTask, *, has_changed: bool) -> PartsRecord:
    division = task.get_division()
    if has_changed and (division.divides_rows or not record.parts):  # the nodes of a system keep no parts
        return replace(record, withdrawn=_CHANGED)
    if division.divides_rows:
        return record

    # If no row is known, all may have been written in another way, as after a change of units.
    is_unknown = bool(record.parts) and record.parts.keys().isdisjoint(division.parts)
    parts = merge_parts(division.known_parts, division.parts.keys(), division.parts.values())
    return replace(record, withdrawn=_CHANGED if is_unknown else record.withdrawn, parts=parts)


def _follow_digests(record: PartsRecord, splits: Splits) -> PartsRecord:
    trained = tuple(dict.fromkeys((*record.trained, compute_part_digest(splits.train))))
    tested = compute_part_digest(splits.test)
    has_moved = len(trained) > 1 and tested != record.tested
    return PartsRecord(trained, tested, _CHANGED if has_moved else record.withdrawn)


def _select_test(splits: Splits, rows: Indices) -> Splits:
    return Splits(
        splits.train,
        splits.validation,
        splits.test[rows],
        groups=splits.groups,
        validation_groups=splits.validation_groups,
        test_groups=None if splits.test_groups is None else splits.test_groups[rows],
    )


def save_record(root: Path, record: PartsRecord) -> None:
    """Store a run's record, and note in the user's home where it is, so that the run's exports can find it."""
    with replace_atomically(root / PARTS) as file:
        os.fchmod(file.fileno(), 0o600)
        file.write(json.dumps(asdict(record)).encode())

    if record.parts:
        with suppress(OSError):  # as in a container without a home
            write_atomically(_get_note(get_chain_id(load_genesis(root)).hex()), [os.fsencode(root.resolve())])


def load_record(root: Path | None) -> PartsRecord | None:
    """Return the record of the run in ``root``, or None if it has none.

    Raises:
        DataError: If the file is damaged.
    """

    def read(stored: Mapping[str, Any]) -> PartsRecord:
        parts = {str(key): int(part) for key, part in dict(stored["parts"]).items()}
        return PartsRecord(tuple(stored["trained"]), str(stored["tested"]), str(stored["withdrawn"]), parts)

    return load_json(root / PARTS, read, "restore it from a copy") if root and is_run_directory(root) else None


def inherit_parts(task: Task | None, directory: Path | None) -> None:
    """Let a no-code task that starts from an exported model keep the parts with which this user has trained that.

    Args:
        task: A task that has not loaded its data yet.
        directory: The data directory, in which the task finds the model.
    """
    if task is None or not has_division(task) or task.get_division().known_parts:
        return
    if export := parse_data_name(task.name.partition(":")[2]).start_from:
        task.keep_division(replace(task.get_division(), known_parts=find_export_parts(resolve(export, directory))))


def find_export_parts(export: Path) -> KnownParts:
    """Return the parts of the run that has trained an exported model, if it is this user's; or else none."""
    manifest = export / MANIFEST if export.is_dir() else export.with_suffix(".json")
    try:
        chain = bytes.fromhex(json.loads(read_document(manifest))["chain"])
        root = Path(os.fsdecode(_get_note(chain.hex()).read_bytes()))
        record = load_record(root) if get_chain_id(load_genesis(root)) == chain else None
    except OSError, ValueError, KeyError, TypeError, UsageError:  # the model is another user's, or its run is gone
        return {}
    return {} if record is None else record.parts


def _get_note(chain: str) -> Path:
    return get_state_home() / "runs" / chain
