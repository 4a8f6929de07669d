"""``flobc data``, ``flobc tasks`` and ``flobc presets``: list data sets, tasks and presets, and prepare data."""

from __future__ import annotations

import dataclasses
from argparse import Namespace

from flobc.cli.output import Talk, answer, show_value
from flobc.cli.own_data import describe_data
from flobc.config.directories import get_data_directory
from flobc.config.parameters import PARAMETERS
from flobc.config.run_settings import PRESETS, get_preset
from flobc.config.value_types import expand_path
from flobc.errors import UsageError
from flobc.learning.data.download import SOURCES, fetch_data_set
from flobc.learning.data.idx import find_image_set
from flobc.learning.data.loader import TABLES, DataOptions, split_table
from flobc.learning.data.partitioning import parse_scheme
from flobc.learning.data.party_files import MANIFEST_NAME, read_examples, split_to_directory
from flobc.learning.task import DataSource, Examples
from flobc.learning.tasks import get_task, shipped_names


def execute_data_fetch(arguments: Namespace) -> int:
    """Download a data set and print its directory."""
    directory = arguments.data_dir or get_data_directory()
    fetched = fetch_data_set(arguments.name, directory, Talk(arguments.quiet).say)
    return answer(arguments, {"name": arguments.name, "path": str(fetched)}, str(fetched))


def execute_data_list(arguments: Namespace) -> int:
    """Print the data sets that can be fetched, and whether each is on this machine."""
    directory = arguments.data_dir or get_data_directory()
    sources = {name: [mirror.url] for name, mirror in SOURCES.items()}
    folders = {name: find_image_set(name, directory) or directory / name for name in sources}
    sets = [
        {"name": name, "present": folders[name].is_dir(), "path": str(folders[name]), "sources": source}
        for name, source in sources.items()
    ]
    rows = [[show_value(item[name]) for name in ("name", "present", "sources")] for item in sets]
    hint = f"Data sets are stored in {directory}; digits and synthetic need no files."
    data = {"directory": str(directory), "data_sets": sets}
    return answer(arguments, data, table=(("name", "present", "sources"), rows), hint=hint)


def execute_data_describe(arguments: Namespace) -> int:
    """Print how a table is encoded, and write the encoding to a file for other parties."""
    return describe_data(arguments)


def execute_data_split(arguments: Namespace) -> int:
    """Split a data set into one file per party."""
    out = arguments.out
    column = arguments.partition_by or ""
    path = expand_path(arguments.source)
    scheme = parse_scheme(arguments.scheme or ("groups" if column else "iid"))
    if path.suffix in TABLES:
        data_options = DataOptions(arguments.label, column)
        manifest = split_table(path, data_options, out, arguments.parties, scheme, arguments.seed)
    elif column:
        raise UsageError(f"{path.name} has no columns with names, so leave --partition-by out.")
    else:
        manifest = split_to_directory(read_source(arguments), out, arguments.parties, scheme, arguments.seed)
    files = [{"file": party.file, "examples": party.examples, "sha256": party.digest} for party in manifest.parties]
    data = {"out": str(out), "scheme": manifest.scheme, "seed": manifest.seed, "parties": files}
    shown = (("written", out), ("scheme", manifest.scheme), ("manifest", out / MANIFEST_NAME))
    rows = ((party.file, str(party.examples)) for party in manifest.parties)
    return answer(arguments, data, shown, (("file", "examples"), rows))


def read_source(arguments: Namespace) -> Examples:
    """Return the examples in a file, or the training data of a task. **Raises** DataError, UsageError."""
    path = expand_path(arguments.source)
    if path.suffix == ".npz" or path.exists():
        return read_examples(path, arguments.label)
    return get_task(arguments.source).load(DataSource(arguments.data_dir or get_data_directory())).train


def execute_tasks(arguments: Namespace) -> int:
    """Print the shipped tasks with their sizes and training settings."""
    data = []
    rows = []
    for task in map(get_task, shipped_names()):
        size = task.model_info().size
        training = task.default_settings
        data.append({"name": task.name, "parameters": size, "training": dataclasses.asdict(training)})
        optimizer = f"{training.optimizer} {training.learning_rate:g}"
        rows.append((task.name, f"{size:,}", optimizer, str(training.batch_size), str(training.epochs or "-")))
    hint = (
        "For another model, append :mlp or :softmax to digits, mnist or fashion-mnist, or :resnet18 to the last two. "
        "Name your own task as mine.py or package.module:object. To train on your own table or images, use --data."
    )
    table = (("task", "parameters", "optimizer", "batch", "epochs"), rows)
    return answer(arguments, {"tasks": data}, table=table, hint=hint)


def execute_presets(arguments: Namespace) -> int:
    """Print the value of each parameter in each preset."""
    settings = {name: get_preset(name) for name in PRESETS}
    presets = {
        name: {item.flag: item.show(item.get(preset)) for item in PARAMETERS.values() if item.name != "preset"}
        for name, preset in settings.items()
    }
    rows = ((flag, *(shown[flag] for shown in presets.values())) for flag in presets["default"])
    return answer(arguments, {"presets": presets}, table=(("option", *presets), rows))
