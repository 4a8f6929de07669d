"""The names of tasks for a user's own data, such as ``data:patients.csv?label=outcome&model=linear``."""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, fields
from pathlib import Path, PureWindowsPath
from typing import Any
from urllib.parse import parse_qsl, urlencode

from flobc.errors import UsageError
from flobc.learning.data.held_out_shares import HeldOutShares, parse_shares
from flobc.learning.user_code.task_names import DATA
from flobc.protocol.chain_metric import ACCURACY, ROC_AUC
from flobc.text.did_you_mean import suggest

PREFIX = DATA
BALANCED = "balanced"
"""The value of ``class_weight`` that computes the weights from the training data."""
IMAGE_MODELS = ("cnn", "mlp", "linear", "resnet18")
TABLE_MODELS = ("mlp", "linear")
"""The models that start from random weights. The first is the default."""
TEXT_MODEL = "sentence-transformers/all-MiniLM-L6-v2"
"""A small pretrained model for English, which messages suggest."""
CHAT_MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
"""The same for chats."""
CHAT_FILE = ".jsonl"
CHAT_KIND = "chats"
_BASES = ("float32", "bfloat16", "4bit")
_NOT_FOR_CHATS = ("label", "schema", "size", "drop", "class_weight", "text", "split_by", "where", "event", "time")
METRICS = (ROC_AUC.name, ACCURACY.name)
"""The values of ``metric``."""
ALL_WEIGHTS = "all"
TUNINGS = ("lora", ALL_WEIGHTS)
"""The values of ``tune``. The first is the default."""
ENCODING = "encoding"
"""Name of the frozen tensor that holds the encoding of the data as UTF-8 JSON."""
_REPEATABLE = ("drop", "where")
_CRITERION = re.compile(r"([^<>=!]+)(<=|>=|!=|==|=|<|>)([^<>=!]+)")


@dataclass(frozen=True)
class Tuning:
    """The value of ``--tune``, such as ``lora:rank=16,base=4bit``. All arguments but ``rank`` are only for chats.

    The defaults of ``rank`` and ``max_length`` are those of peft and trl. Four such chats have logits of 2 GiB
    in a model with 128,000 words, so more are not computed at once.
    """

    method: str = TUNINGS[0]
    rank: int = 8
    base: str = _BASES[0]
    max_length: int = 1024
    micro_batch_size: int = 4


def parse_tuning(text: str, *, has_chats: bool = True) -> Tuning:
    """Parse the value of ``--tune``.

    Raises:
        UsageError: The method is unknown, or an argument is unknown, repeated or invalid.

    Examples:
        >>> parse_tuning("lora:rank=16").rank
        16
    """
    method, _, arguments = (text or TUNINGS[0]).partition(":")
    if method not in TUNINGS:
        raise UsageError(f"--tune must be {' or '.join(TUNINGS)}, not {method!r}.")

    allowed_names = [] if method == ALL_WEIGHTS else ["rank"]
    if has_chats:
        allowed_names += ["base", "max_length", "micro_batch_size"]

    values: dict[str, Any] = {}
    for argument in filter(None, arguments.split(",")):
        name, _, value = argument.partition("=")
        if name not in allowed_names or name in values:
            raise UsageError(
                f"For this data, --tune {method} takes {', '.join(allowed_names) or 'no arguments'}, each once; not "
                f"{name!r}."
            )
        values[name] = _parse_tuning_argument(method, name, value)
    return Tuning(method, **values)


def _parse_tuning_argument(method: str, name: str, value: str) -> str | int:
    if name == "base":
        bases = _BASES[:2] if method == ALL_WEIGHTS else _BASES
        if value not in bases:
            raise UsageError(f"{name} of --tune {method} must be one of {', '.join(bases)}, not {value!r}.")
        return value

    if not value.isdecimal() or int(value) == 0:
        raise UsageError(f"{name} of --tune {method} must be a whole number above 0, not {value!r}.")
    return int(value)


@dataclass(frozen=True)
class TaskUri:
    """A file or folder, and the options of the task. All options are empty by default.

    Attributes:
        path: The file or folder with the data.
        label: The column to predict.
        partition_by: The column that says whose data a row is.
        schema: A file with the encoding of the columns (``flobc data describe``).
        size: The size of images in pixels.
        model: The name of the model. A name with a slash is a pretrained model, on the hub or in a folder.
        group_by: The column whose rows with one value stay together in training, validation or test.
        drop: The columns not to learn from. The name may have this option several times.
        class_weight: ``balanced``, or the weights of classes in the loss, such as ``fraud=20``.
        text: The column that a pretrained model reads.
        tune: What is trained of a pretrained model: ``lora`` or ``all`` weights (:class:`Tuning`).
        start_from: An exported model, whose weights and encoding the chain begins with.
        split_by: The time column. The oldest rows are for training, and the newest for the test.
        where: Eligibility criteria such as ``age>=18``, which a row must all meet. It may also occur several times.
        kind: ``chats`` if the path is a folder of chat files.
        event: The label's class that is the event.
        time: The column with the time to the event or to censoring. The model then predicts survival.
        metric: What blocks certify of a classifier: one of ``METRICS``.
        validation_share: The share of the data for the validators, such as ``0.3``.
        test_share: The same for the test.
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
    split_by: str = ""
    where: tuple[str, ...] = ()
    kind: str = ""
    event: str = ""
    time: str = ""
    metric: str = ""
    validation_share: str = ""
    test_share: str = ""

    def __post_init__(self) -> None:
        for criterion in self.where:
            parse_criterion(criterion)

        parse_shares(self.validation_share, self.test_share)
        if self.metric not in ("", *METRICS):
            raise UsageError(f"The task's metric must be {' or '.join(METRICS)}, not {self.metric!r}.")

        if self.kind not in ("", CHAT_KIND):
            raise UsageError(f"The kind of data can only be {CHAT_KIND}, not {self.kind!r}.")
        if self.has_chats:
            self._validate_for_chats()

        parse_tuning(self.tune, has_chats=self.has_chats)
        for name in ("text", "tune"):
            if getattr(self, name) and not is_pretrained(self.model):
                raise UsageError(f"--{name} needs a pretrained model; name one, such as --model {TEXT_MODEL}.")

        if self.size and not (self.size.isdecimal() and int(self.size) >= 8):
            raise UsageError(f"The size of images must be a whole number of at least 8 pixels, not {self.size!r}.")

    @property
    def shares(self) -> HeldOutShares:
        """How much of the data is for validation and test."""
        return parse_shares(self.validation_share, self.test_share)

    @property
    def has_chats(self) -> bool:
        """Whether the data is chats. The name says so, because a party without data must build the same model."""
        return self.kind == CHAT_KIND or self.path.lower().endswith(CHAT_FILE)

    def _validate_for_chats(self) -> None:
        for name in _NOT_FOR_CHATS:
            if getattr(self, name):
                option = "image-size" if name == "size" else name.replace("_", "-")
                raise UsageError(
                    f"JSON lines are read as chats, which take no --{option}; leave it out, or give a table."
                )
        if self.metric:
            raise UsageError("Chats have no classes, so their task takes no metric; leave it out.")
        if not is_pretrained(self.model):
            raise UsageError(f"Chats need a pretrained language model; name one, such as --model {CHAT_MODEL}.")

    def __str__(self) -> str:
        named = {item.name: getattr(self, item.name) for item in fields(self)[1:] if getattr(self, item.name)}
        return f"{PREFIX}:{self.path}{'?' if named else ''}{urlencode(named, doseq=True, safe='/@')}"


def parse_criterion(text: str) -> tuple[str, str, str]:
    """Return the column, the sign and the value of an eligibility criterion.

    Raises:
        UsageError: The text is not one comparison.

    Examples:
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


def has_text(encoding: Mapping[str, Any]) -> bool:
    """Return whether this is the encoding of a table with a column for a pretrained model."""
    return any(column["kind"] == "text" for column in encoding.get("columns", ()))


def has_time(encoding: Mapping[str, Any]) -> bool:
    """Return whether a model for this encoding predicts survival."""
    return any(column["kind"] == "time" for column in encoding.get("columns", ()))


def list_classes(encoding: Mapping[str, Any]) -> list[str]:
    """Return the classes that a model for this encoding tells apart. There are none for a number, or for survival."""
    return [] if has_time(encoding) else list(encoding.get("label", encoding).get("classes", ()))


def require_private_encoding(options: TaskUri) -> None:
    """Check that a table is encoded by a schema, as differential privacy requires.

    Raises:
        UsageError: The task has no schema.
    """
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
    """Parse what follows ``data:``.

    Raises:
        UsageError: The path is missing, or an option is unknown or invalid.
    """
    path, _, query = text.partition("?")
    option_names = [item.name for item in fields(TaskUri)[1:]]
    pairs = parse_qsl(query, keep_blank_values=True)
    options = {name: value for name, value in pairs if name not in _REPEATABLE}

    for name in options:
        if name not in option_names:
            raise UsageError(
                f"The task data has no option {name!r}{suggest(name, option_names)} Use {', '.join(option_names)}."
            )
    if not path:
        raise UsageError("The task data needs a file or folder, such as data:patients.csv?label=outcome.")

    drop = tuple(value for name, value in pairs if name == "drop" and value)
    where = tuple(value for name, value in pairs if name == "where" and value)
    return TaskUri(path, drop=drop, where=where, **options)


def is_inside(path: str) -> bool:
    """Return whether a path stays below the folder at which it starts, on every operating system."""
    parsed = PureWindowsPath(path)  # it knows both separators, and drives
    return not (parsed.anchor or ".." in parsed.parts or path.startswith("~"))


def validate_paths(task: str) -> None:
    """Check that a task's name, which another party may have chosen, stays in its data (CHAIN-36).

    Raises:
        UsageError: A path leads outside the data directory.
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
