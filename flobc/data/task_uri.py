"""The names of tasks for a person's own data, such as ``data:patients.csv?label=outcome&model=linear``."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, fields
from pathlib import Path, PureWindowsPath
from typing import Any
from urllib.parse import parse_qsl, urlencode

from flobc.errors import UsageError
from flobc.text.did_you_mean import suggest

PREFIX = "data"
BALANCED = "balanced"
"""The value of ``class_weight`` that computes the weights from the training data."""
IMAGE_MODELS = ("cnn", "mlp", "linear", "resnet18")
TABLE_MODELS = ("mlp", "linear")
"""The models that start from random weights. The first is the default."""
TEXT_MODEL = "sentence-transformers/all-MiniLM-L6-v2"
"""A small pretrained model for English, which messages suggest."""
ALL_WEIGHTS = "all"
TUNINGS = ("lora", ALL_WEIGHTS)
"""The values of ``tune``. The first is the default."""
VALIDATION_EXAMPLES = 64
"""The default of ``validation_examples``. Scoring time grows with it, and not with the size of the data."""
ENCODING = "encoding"
"""Name of the frozen tensor that holds the encoding of the data as UTF-8 JSON."""
_REPEATABLE = ("drop", "where")
_CRITERION = re.compile(r"([^<>=!]+)(<=|>=|!=|==|=|<|>)([^<>=!]+)")


@dataclass(frozen=True)
class TaskUri:
    """A file or folder, and the options of the task. All of them are empty by default.

    - ``label``: the column to predict.
    - ``partition_by``: the column that says whose data a row is.
    - ``schema``: a file with the encoding of the columns (``flobc data describe``).
    - ``size``: the size of images in pixels.
    - ``model``: the name of the model. A name with a slash is a pretrained model, on the hub or in a folder.
    - ``group_by``: the column whose rows with one value stay together in training, validation or test.
    - ``split_by``: the column of times. The oldest rows are for training, and the newest for the test.
    - ``drop``: the columns not to learn from. The name may have this option several times.
    - ``class_weight``: ``balanced``, or the weights of classes in the loss, such as ``fraud=20``.
    - ``text``: the column that a pretrained model reads.
    - ``tune``: what is trained of a pretrained model: ``lora`` or ``all`` weights.
    - ``start_from``: an exported model, whose weights and encoding the chain begins with.
    - ``validation_examples``: on how many of its examples each validator scores a pretrained model.
    - ``where``: eligibility criteria such as ``age>=18``, which a row must all meet. It may also occur several times.
    """

    path: str
    label: str = ""
    partition_by: str = ""
    schema: str = ""
    size: str = ""
    model: str = ""
    group_by: str = ""
    drop: tuple[str, ...] = ()
    class_weight: str = ""
    text: str = ""
    tune: str = ""
    start_from: str = ""
    validation_examples: str = ""
    split_by: str = ""
    where: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        for criterion in self.where:
            parse_criterion(criterion)
        if self.tune not in ("", *TUNINGS):
            raise UsageError(f"--tune must be {' or '.join(TUNINGS)}, not {self.tune!r}.")
        for name in ("text", "tune", "validation_examples"):
            if getattr(self, name) and not is_pretrained(self.model):
                option = name.replace("_", "-")
                raise UsageError(f"--{option} needs a pretrained model; name one, such as --model {TEXT_MODEL}.")
        if self.size and not (self.size.isdecimal() and int(self.size) >= 8):
            raise UsageError(f"The size of images must be a whole number of at least 8 pixels, not {self.size!r}.")
        count = self.validation_examples
        if count and not (count.isdecimal() and int(count) >= 2):
            raise UsageError(f"--validation-examples must be a whole number of at least 2, not {count!r}.")

    def __str__(self) -> str:
        named = {item.name: getattr(self, item.name) for item in fields(self)[1:] if getattr(self, item.name)}
        return f"{PREFIX}:{self.path}{'?' if named else ''}{urlencode(named, doseq=True, safe='/@')}"


def parse_criterion(text: str) -> tuple[str, str, str]:
    """Return the column, the sign and the value of an eligibility criterion. **Raises** UsageError.

    >>> parse_criterion("age >= 18")
    ('age', '>=', '18')
    """
    match = _CRITERION.fullmatch(text.strip())
    if match is None or not text.isprintable():
        raise UsageError(
            f'--where needs one comparison in quotation marks, such as "age>=18" or "sex=female", not {text!r}.'
        )
    return match[1].strip(), match[2], match[3].strip().strip("'\"")


def format_encoding(encoding: Mapping[str, Any]) -> bytes:
    """Return the contents of the tensor :data:`ENCODING`."""
    return json.dumps(encoding, sort_keys=True, ensure_ascii=False, separators=(",", ":")).encode()


def list_classes(encoding: Mapping[str, Any]) -> list[str]:
    """Return the classes that a model for this encoding tells apart. There are none if it predicts a number."""
    return list(encoding.get("label", encoding).get("classes", ()))


def require_private_encoding(options: TaskUri) -> None:
    """Check that a table is encoded by a schema, as differential privacy requires. **Raises** UsageError."""
    if not options.schema:
        raise UsageError(
            "With differential privacy, your own table needs a --schema that was made from other data. Otherwise each "
            "example would affect how all others are encoded. Create a schema with: flobc data describe PUBLIC.csv "
            "--label COLUMN --out SCHEMA.json. For images, name a pretrained --model; for arrays, write a task."
        )


def is_pretrained(model: str) -> bool:
    """Return whether a model's name means a pretrained one."""
    return "/" in model


def parse_data_name(text: str) -> TaskUri:
    """Parse what follows ``data:``. **Raises** UsageError for an unknown option."""
    path, _, rest = text.partition("?")
    known = [item.name for item in fields(TaskUri)[1:]]
    pairs = parse_qsl(rest, keep_blank_values=True)
    options = {name: value for name, value in pairs if name not in _REPEATABLE}
    for name in options:
        if name not in known:
            raise UsageError(f"The task data has no option {name!r}{suggest(name, known)} Use {', '.join(known)}.")
    if not path:
        raise UsageError("The task data needs a file or folder, such as data:patients.csv?label=outcome.")
    drop, where = (tuple(value for name, value in pairs if name == each and value) for each in _REPEATABLE)
    return TaskUri(path, drop=drop, where=where, **options)


def is_inside(path: str) -> bool:
    """Return whether a path stays below the folder at which it starts, on every operating system."""
    parsed = PureWindowsPath(path)  # it knows both separators, and drives
    return not (parsed.anchor or ".." in parsed.parts or path.startswith("~"))


def validate_paths(task: str) -> None:
    """Check that a task's name, which another party may have chosen, stays in its data (CHAIN-36).

    **Raises** UsageError.
    """
    if not task.startswith(f"{PREFIX}:"):
        return
    options = parse_data_name(task.removeprefix(f"{PREFIX}:"))
    for path in (options.path, options.schema, options.model, options.start_from):
        if not is_inside(path):
            raise UsageError(
                f"The task names {path!r}, but nodes read no files outside their data; put it beside the data, and "
                "create the chain with that name."
            )


def resolve(path: str, directory: Path | None) -> Path:
    """Return the path in the data directory, or if there is no such file, in the working directory."""
    inside = Path(path) if directory is None else directory / path
    return inside if inside.exists() else Path(path).absolute()
