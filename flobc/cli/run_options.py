"""The options that set the parameters of a run or chain, and those for no-code training.

The former come from the declarations that :mod:`flobc.config.parameters` collects. ``--data`` is short for several
parameters: the task, the data directory and the partitions.
"""

import dataclasses
import os
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from flobc.cli.click_extensions import Decorator, bundle, flag, option
from flobc.cli.shared_options import NAME, PATH
from flobc.config.parameters import OPTIONS, PARAMETERS, Given, Parameter, list_options
from flobc.config.run_parameters import RESTART_PARAMETERS
from flobc.config.value_types import NO_TRAINERS, accept_plain, expand_path, text
from flobc.errors import UsageError
from flobc.learning.data.data_files import TABLES, list_chat_files
from flobc.learning.data.held_out_shares import parse_split
from flobc.learning.data.loaded_data import DataOptions
from flobc.learning.data.loader import count_groups
from flobc.learning.data.partitioning import BY_SITE
from flobc.learning.data.task_uri import CHAT_FILE, CHAT_KIND, IMAGE_MODELS, TUNINGS, TaskUri, is_pretrained
from flobc.learning.tasks import shipped_names
from flobc.learning.tasks.export_files import read_exported_encoding
from flobc.text.did_you_mean import suggest

_MAX_TRAINERS = 50
"""With more groups, each trainer gets several, unless ``--trainers`` says otherwise."""
_START_FROM = PARAMETERS["start_from"]
"""Its option is among those of the user's own data, because it can decide how that data is read."""
RUN_PARAMETERS = tuple(item for item in OPTIONS.values() if not item.declared.is_rare and item is not _START_FROM)
SERVICE_PARAMETERS = tuple(
    item
    for item in list_options("system")
    if item.name not in ("rounds", "attack", *RESTART_PARAMETERS) and item is not _START_FROM
)
"""Each command for systems has its own ``--rounds``. Only ``flobc up`` starts services, and so takes the others."""
CHAIN_PARAMETERS = tuple(item for item in SERVICE_PARAMETERS if item.is_of_chain or item.is_steerable)
"""What a plan can change."""


def parameter_options(parameters: Iterable[Parameter]) -> Decorator:
    """Declare an option for each parameter. The command gets ``given: Given``, with the values that the user gave."""
    by_name = {item.name: item for item in parameters}

    def collect(**values: Any) -> Given:
        given = {name: value for name, value in values.items() if value not in (None, ())}
        return {name: by_name[name].read(value) if by_name[name].is_switch else value for name, value in given.items()}

    return bundle("given", collect, list(by_name), *map(_declare, by_name.values()))


def _declare(item: Parameter) -> Decorator:
    if item.is_switch:
        return flag("/".join(item.flags), item.help, item.name, default=None, section=item.group)
    value_type = accept_plain(item.kind)
    return option(item.flag, value_type, item.help, item.name, multiple=item.repeatable, section=item.group)


NOT_FOR_RUNS = {
    item.flag: "few runs need it; flobc up and scenarios take it" for item in OPTIONS.values() if item.declared.is_rare
}
NOT_FOR_SYSTEMS = {
    item.flag: f"{reason}; leave it out, or use flobc run"
    for item in OPTIONS.values()
    if (reason := item.declared.refused.get("system"))
}
"""Why a command lacks an option of the others, and what to do instead, by option."""


@dataclass(frozen=True)
class OwnData:
    """The values of ``--data`` and its companions."""

    data: Path | None
    label: str | None
    event: str | None
    time: str | None
    partition_by: str | None
    group_by: str | None
    split_by: str | None
    drop: tuple[str, ...]
    where: tuple[str, ...]
    class_weight: str | None
    model: str | None
    text: str | None
    tune: str | None
    image_size: str | None
    schema: Path | None
    start_from: Path | None


_OWN_DATA_SECTION = "your own data, without code"
label_option = partial(option, "--label", NAME, "the column to predict")
event_option = partial(option, "--event", text("a class", metavar="CLASS"), "the label's class that is the event")
time_option = partial(option, "--time", NAME, "the column with the time to the event or censoring, for survival")
partition_by_option = partial(
    option, "--partition-by", NAME, "a column such as hospital, or folder for images; each party gets whole groups"
)
group_by_option = partial(option, "--group-by", NAME, "a column such as patient_id; rows with one value stay together")
split_by_option = partial(
    option,
    "--split-by",
    text("a column, shares, or both", metavar="SPEC"),
    "a time column, to train on old rows and test on the newest; or the parts' sizes, such as "
    "validation=10%,test=30% (default: 20% each); or both, with a comma between",
)
drop_option = partial(option, "--drop", NAME, "columns not to learn from, separated by commas", multiple=True)
where_option = partial(
    option,
    "--where",
    text("a comparison", metavar="CRITERION"),
    'use only rows that meet this, such as "age>=18"',
    multiple=True,
)
text_option = partial(option, "--text", NAME, "the column of free text, for a pretrained model")
own_data_options = bundle(
    "own_data",
    OwnData,
    [item.name for item in dataclasses.fields(OwnData)],
    option(
        "--data",
        PATH,
        "a table, chats, a folder with one file per party, or a folder of images",
        section=_OWN_DATA_SECTION,
    ),
    label_option(section=_OWN_DATA_SECTION),
    event_option(section=_OWN_DATA_SECTION),
    time_option(section=_OWN_DATA_SECTION),
    partition_by_option(section=_OWN_DATA_SECTION),
    group_by_option(section=_OWN_DATA_SECTION),
    split_by_option(section=_OWN_DATA_SECTION),
    drop_option(section=_OWN_DATA_SECTION),
    where_option(section=_OWN_DATA_SECTION),
    option(
        "--class-weight",
        text("weights of classes", metavar="WEIGHTS"),
        "balanced, or weights in the loss such as fraud=20",
        section=_OWN_DATA_SECTION,
    ),
    option(
        "--model",
        text("a model", metavar="MODEL"),
        "mlp or linear; for images also cnn or resnet18; or a pretrained model: OWNER/NAME or a folder",
        section=_OWN_DATA_SECTION,
    ),
    text_option(section=_OWN_DATA_SECTION),
    option(
        "--tune",
        text("lora or all", metavar="lora|all"),
        "what to train of a pretrained model (default: lora); for chats also as lora:rank=16,base=4bit",
        section=_OWN_DATA_SECTION,
    ),
    option(
        "--image-size",
        text("a size", metavar="PIXELS"),
        "width and height to scale images to",
        section=_OWN_DATA_SECTION,
    ),
    option(
        "--schema", PATH, "the data dictionary, from flobc data describe; beside the data", section=_OWN_DATA_SECTION
    ),
    _declare(_START_FROM),
)
"""Gives a command ``own_data: OwnData``."""


def refuse_budget_variable() -> None:
    """Raise UsageError if a trainer service's privacy budget is set, because its user would expect a private chain."""
    if os.environ.get("FLOBC_DP_EPSILON"):
        raise UsageError(
            "FLOBC_DP_EPSILON has no effect, because this command gives all trainers the chain's budget; unset it, and "
            "use --dp-epsilon."
        )


def add_own_data(given: Given, own_data: OwnData, task_or_data: str | None = None, *, as_study: bool = False) -> Given:
    """Return ``given`` with the parameters that ``--data`` stands for.

    Args:
        given: The parameters that the user gave as options.
        own_data: The values of ``--data`` and its companions.
        task_or_data: A task or a path of data that the user gave without an option.
        as_study: Whether each group also gets its own validator, unless the user divides the data otherwise.

    Raises:
        UsageError: If options contradict each other.
        DataError: If the data cannot be read.
    """
    data = own_data.data
    if task_or_data is not None:
        if "task" in given or data is not None:
            raise UsageError(
                f"{task_or_data!r} and {'--data' if data else '--task'} both say what to train; give only one."
            )
        data = find_data(task_or_data)
        if data is None:
            given = {**given, "task": task_or_data}

    from flobc.chain.model_folder import is_exported_model  # noqa: PLC0415 - the help loads no part of a chain

    # A no-code task names an export itself. With any other start, only the maker of the genesis reads the model.
    start = own_data.start_from
    if start is not None and (data is None or not is_exported_model(start)):
        given = {**given, "start_from": start}
        own_data = dataclasses.replace(own_data, start_from=None)

    if data is None:
        for name, value in dataclasses.asdict(own_data).items():
            if value not in (None, ()):
                raise UsageError(f"--{name.replace('_', '-')} needs your own data; name it with --data PATH.")
        return given
    for name in ("task", "data_dir"):
        if name in given:
            raise UsageError(f"--data already says what to train on; leave {PARAMETERS[name].flag} out.")

    task = _choose_base_type(name_task(own_data, data), given.get("device"))
    num_groups = count_groups(data, _build_data_options(task, own_data))
    implied_defaults = _imply_partition(num_groups, given, as_study=as_study)
    return {**implied_defaults, **given, "task": str(task), "data_dir": data.parent}


def _build_data_options(task: TaskUri, own_data: OwnData) -> DataOptions:
    """Return how the task will read the user's data."""
    options = DataOptions(
        label=task.label,
        partition_by=task.partition_by,
        schema=own_data.schema,
        group_by=task.group_by,
        split_by=task.split_by,
        drop=task.drop,
        where=task.where,
        event=task.event,
        time=task.time,
        shares=task.shares,
        text=task.text if is_pretrained(task.model) else None,
    )
    if own_data.start_from is None:
        return options
    return dataclasses.replace(options, encoding=read_exported_encoding(own_data.start_from))


def _imply_partition(num_groups: int, given: Given, *, as_study: bool) -> dict[str, Any]:
    """Return the default parameters for data that has ``num_groups`` groups, such as hospitals.

    Each group gets its own trainer, unless there are more than ``_MAX_TRAINERS`` groups. With ``as_study``, each group
    also gets its own validator, unless the user's parameters in ``given`` divide the data in another way.
    """
    if not num_groups:
        return {}
    if given.get("leave_out", NO_TRAINERS) != NO_TRAINERS:  # a name may have commas, so the user's number counts first
        num_groups = given.get("trainers", max(1, num_groups - len(given["leave_out"].split(","))))
    if num_groups > _MAX_TRAINERS:
        return {"partition": "groups"}

    defaults = {"partition": "groups", "trainers": num_groups}
    # A group is one site only if the user has not chosen another partition or another number of trainers.
    is_by_site = all(given.get(name, value) == value for name, value in defaults.items())
    if as_study and num_groups > 1 and is_by_site and "validators" not in given:
        defaults["validator_partition"] = BY_SITE
    return defaults


def _choose_base_type(task: TaskUri, device: str | None) -> TaskUri:
    """Return the task with ``base=bfloat16`` if it tunes a new chat model on a GPU and the user chose no base type.

    The type of the frozen base model is part of the task's name, because all parties must use the same type.
    """
    if not task.has_chats or not (device or "").startswith("cuda") or "base=" in task.tune or task.start_from:
        return task
    separator = "," if ":" in task.tune else ":"
    return dataclasses.replace(task, tune=f"{task.tune or TUNINGS[0]}{separator}base=bfloat16")


def find_data(task_or_data: str) -> Path | None:
    """Return the path if the argument is a file or folder of data, or None if it names a task."""
    is_task = task_or_data.partition(":")[0] in (*shipped_names(), "flower", "script", "data")
    if is_task or task_or_data.endswith(".py") or ".py:" in task_or_data:
        return None

    data = expand_path(task_or_data)
    if data.exists():
        return data
    if data.suffix.lower() in (*TABLES, ".npz", CHAT_FILE) or "/" in task_or_data:
        raise UsageError(f"There is no file or folder {data}; check the path.")
    return None


def name_task(own_data: OwnData, data: Path) -> TaskUri:
    """Return the name of the task for the data.

    Raises:
        UsageError: If the data does not exist, or the schema is not beside it.
    """
    if not data.exists():
        suggestion = suggest(data.name, [item.name for item in data.parent.iterdir()] if data.parent.is_dir() else [])
        raise UsageError(f"There is no file or folder {data}{suggestion}")
    schema = own_data.schema
    if schema is not None and schema.parent != data.parent:
        raise UsageError(
            f"Put the schema {schema.name} into {data.parent}, because each party looks for it beside its data."
        )

    file_options = {"schema": schema.name if schema else ""}
    model = name_model(own_data.model or "", data.parent)
    if own_data.start_from is not None:
        earlier_encoding = read_exported_encoding(own_data.start_from)
        model = model or earlier_encoding["model"]
        file_options["tune"] = own_data.tune or earlier_encoding.get("tune", "")
        file_options["start_from"] = (
            own_data.start_from.name if own_data.start_from.parent == data.parent else str(own_data.start_from)
        )
    return dataclasses.replace(describe_task(own_data, data.name, model, data), **file_options)  # type: ignore[arg-type]


def describe_task(own_data: OwnData, path: str, model: str, sample: Path | None) -> TaskUri:
    """Return the task for the user's data options, without ``--schema`` and ``--start-from``, which name files.

    Args:
        own_data: The values of ``--data`` and its companions.
        path: The name of the data within the task's name.
        model: The name of the model, or an empty text for the default.
        sample: Local data that shows whether the task is about chats, or None if there is none.

    Raises:
        UsageError: If the options contradict each other.
    """
    names = ("label", "event", "time", "partition_by", "group_by", "class_weight", "text", "tune")
    task_options = {name: getattr(own_data, name) or "" for name in names}
    task_options |= parse_split(own_data.split_by or "")
    if sample is not None and not path.lower().endswith(CHAT_FILE) and list_chat_files(sample):
        task_options["kind"] = CHAT_KIND
    return TaskUri(
        path, size=own_data.image_size or "", drop=own_data.drop, where=own_data.where, model=model, **task_options
    )


def name_model(model: str, directory: Path) -> str:
    """Return the name of a model in a task. A folder beside the data keeps a name that all parties can use."""
    if model in ("", *IMAGE_MODELS) or not expand_path(model).is_dir():
        return model
    folder = expand_path(model)
    return f"./{folder.name}" if folder.parent == directory else str(folder)
