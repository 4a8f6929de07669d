"""Own data without code: ``--data`` and its companions, ``flobc data describe`` and ``flobc predict``.

``--data`` is short for three parameters: the task, the data directory and the sharding scheme.
"""

from __future__ import annotations

import csv
import io
import json
from argparse import Namespace
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.cli.output import answer
from flobc.cli.parser import get_given
from flobc.config.parameters import Given
from flobc.config.value_types import expand_path
from flobc.did_you_mean import suggest
from flobc.errors import UsageError
from flobc.learning.data.loader import TABLES, DataOptions, count_groups, load_own
from flobc.learning.data.table_encoding import FORMAT, read_encoding
from flobc.learning.task_uri import TaskUri
from flobc.learning.tasks import shipped_names

_COMPANIONS = ("label", "partition_by", "model", "schema")
_MAX_TRAINERS = 50
"""With more groups, each trainer gets several, unless ``--trainers`` says otherwise."""


def read_given(arguments: Namespace) -> Given:
    """Return the parameters that the user gave. ``--data`` and a task without ``--task`` become parameters, too.

    **Raises** UsageError if options contradict each other, DataError if the data cannot be read.
    """
    given = dict(get_given(arguments))
    data = arguments.data
    what = getattr(arguments, "what", None)
    if what is not None:
        if "task" in given or data is not None:
            raise UsageError(f"{what!r} and {'--data' if data else '--task'} both say what to train; give only one.")
        data = find_data(what)
        if data is None:
            given["task"] = what
    if data is None:
        for name in _COMPANIONS:
            if getattr(arguments, name) is not None:
                raise UsageError(f"--{name.replace('_', '-')} needs your own data; name it with --data PATH.")
        return given
    for name in ("task", "data_dir"):
        if name in given:
            flag = name.replace("_", "-")
            raise UsageError(f"--data already says what to train on; leave --{flag} out.")
    return {**_find_shards(arguments, data), **given, "task": str(name_task(arguments, data)), "data_dir": data.parent}


def describe_data(arguments: Namespace) -> int:
    """Print how a table is encoded, and write the encoding to a file for other parties."""
    if arguments.out is not None and arguments.out.exists():
        raise UsageError(f"{arguments.out} exists already and is never overwritten; choose another name.")
    loaded = load_own(arguments.file, DataOptions(arguments.label or "", arguments.partition_by or ""))
    if loaded.encoding["format"] != FORMAT:
        raise UsageError(f"{arguments.file} is not a table; only tables need a schema.")
    encoding = read_encoding(loaded.encoding, str(arguments.file))
    if arguments.out is not None:
        write_atomically(arguments.out, [json.dumps(loaded.encoding, indent=2, ensure_ascii=False).encode(), b"\n"])
    rows = [(column.name, column.kind, str(column.width), column.describe()) for column in encoding.columns]
    table = (("column", "kind", "inputs", "encoding"), rows)
    data = {"notes": list(loaded.notes), "schema": loaded.encoding}
    return answer(arguments, data, loaded.notes[0], table)


def execute_predict(arguments: Namespace) -> int:
    """Print a table or a list of images with the predictions of an exported model."""
    from flobc.learning.tasks.predict import predict  # noqa: PLC0415 - loads torch

    if arguments.out is not None and arguments.out.exists():
        raise UsageError(f"{arguments.out} exists already and is never overwritten; choose another name.")
    predictions = predict(arguments.model, arguments.file)
    if arguments.json:
        probabilities = None if predictions.probabilities is None else list(predictions.probabilities)
        data = {"label": predictions.label, "predictions": list(predictions.values), "probabilities": probabilities}
        return answer(arguments, data)
    columns = {**predictions.columns, f"predicted {predictions.label}": predictions.values}
    if predictions.probabilities is not None:
        columns["probability"] = [f"{share:.4f}" for share in predictions.probabilities]
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows([list(columns), *zip(*columns.values(), strict=True)])
    if arguments.out is None:
        print(text.getvalue(), end="")
        return 0
    write_atomically(arguments.out, [text.getvalue().encode()])
    return answer(arguments, {}, (("written", arguments.out), ("predictions", len(predictions.values))))


def find_data(what: str) -> Path | None:
    """Return the path if ``what`` is a file or folder of data, or None if it names a task."""
    is_task = what.partition(":")[0] in (*shipped_names(), "flower", "data")
    if is_task or what.endswith(".py") or ".py:" in what:
        return None
    path = expand_path(what)
    if path.exists():
        return path
    if path.suffix in (*TABLES, ".npz") or "/" in what:
        raise UsageError(f"There is no file or folder {path}; check the path.")
    return None


def name_task(arguments: Namespace, data: Path) -> TaskUri:
    """Return the name of the task for the data. **Raises** UsageError if the schema is not beside it."""
    if not data.exists():
        near = suggest(data.name, [item.name for item in data.parent.iterdir()] if data.parent.is_dir() else [])
        raise UsageError(f"There is no file or folder {data}{near}")
    schema = arguments.schema
    if schema is not None and schema.parent != data.parent:
        raise UsageError(
            f"Put the schema {schema.name} into {data.parent}, because each party looks for it beside its data."
        )
    chosen = {name: getattr(arguments, name) or "" for name in ("label", "partition_by", "model")}
    return TaskUri(data.name, schema=schema.name if schema else "", **chosen)


def _find_shards(arguments: Namespace, data: Path) -> dict[str, Any]:
    """Return sharding and number of trainers for data that is divided into groups, by a column or by files."""
    groups = count_groups(data, DataOptions(arguments.label or "", arguments.partition_by or ""))
    if not groups:
        return {}
    is_draft = getattr(arguments, "draft", None) is not None  # its trainers are counted by their keys
    return {"sharding": "groups", **({} if is_draft or groups > _MAX_TRAINERS else {"trainers": groups})}
