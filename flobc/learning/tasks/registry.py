"""Find the task that ``--task`` names, either a shipped task with options or ``package.module:object``."""

import inspect
import re
import sys
from collections.abc import Callable
from importlib import import_module as import_library
from pathlib import Path

from flobc.errors import UsageError
from flobc.extras import explaining_missing_extras, require_extras
from flobc.learning.data.division import has_division
from flobc.learning.data.task_uri import ENCODING, PREFIX, parse_data_name, validate_paths
from flobc.learning.learners.port import Workload
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.capabilities import has_members, validate_capabilities
from flobc.learning.task_api.task import Task, TrainSettings
from flobc.learning.tasks.synthetic import SyntheticOptions, build_synthetic_task
from flobc.learning.user_code.importing import find_code, import_module, import_object, read_source
from flobc.learning.user_code.plugins import read_arguments
from flobc.learning.user_code.task_code import validate_same_code, warn_of_other_versions
from flobc.learning.user_code.task_names import FRAMEWORKS, IMAGE_TASKS, SCRIPT, shipped_names
from flobc.protocol.genesis import ModelSpec
from flobc.text.did_you_mean import suggest

_METHODS = ("model_info", "initial_vector", "load", "train", "evaluate")


def _build_sites(name: str, options: str) -> Task:
    require_extras("torch", "data")
    from flobc.learning.tasks.simulated_sites import SimulatedSites, SiteOptions  # noqa: PLC0415 - loads torch

    return SimulatedSites(f"{name}:{options}", name, SiteOptions(**read_arguments(options, SiteOptions, "task")))


def _build_images(name: str, model: str) -> Task:
    if "=" in model:
        return _build_sites(name, model)
    require_extras("torch")
    from flobc.learning.tasks.image_classification import build_image_task  # noqa: PLC0415 - loads torch, which takes seconds

    return build_image_task(name, model)


def _build_synthetic(options: str) -> Task:
    name = f"synthetic:{options}" if options else "synthetic"
    return build_synthetic_task(SyntheticOptions(**read_arguments(options, SyntheticOptions, "synthetic task")), name)


def _build_framework(name: str, options: str) -> Workload:
    build: Callable[[str], Workload] = import_library(f"flobc.learning.frameworks.{FRAMEWORKS[name]}").build_workload
    return build(options)


def _build_own(options: str) -> Task:
    parsed = parse_data_name(options)
    require_extras("torch", "data")
    from flobc.learning.tasks.chat_tuning import ChatTask  # noqa: PLC0415 - as above
    from flobc.learning.tasks.own_data import DataTask  # noqa: PLC0415 - as above

    return ChatTask(parsed) if parsed.has_chats else DataTask(parsed)


@explaining_missing_extras()
def get_task(text: str) -> Task | Workload:
    """Return the task that a name means, as ``--task`` does.

    Args:
        text: ``digits``, ``mnist:mlp`` and ``synthetic:examples=500,classes=3`` are shipped tasks with options.
            ``data:patients.csv?label=outcome`` learns from a user's own data. ``flower:PATH`` is the Flower app in a
            folder. ``package.module:object`` is imported; the module may be in the working directory.
            ``folder/mine.py`` is the file's only task, and ``folder/mine.py:object`` any.
            ``script:train.py --epochs 3`` is a script that calls ``federate``, with its arguments.

    Returns:
        The task, which has not loaded its data yet. A script and a Flower app take no examples, so they have only
        ``name``, ``model_info`` and ``initial_vector`` of a ``Task``. ``run`` takes them like any other.

    Raises:
        UsageError: There is no such task. The message suggests the most similar name.

    Examples:
        >>> from flobc import get_task
        >>> get_task("digits:softmax").model_info().size
        650
    """
    name, _, rest = text.partition(":")
    if name in IMAGE_TASKS:
        return _build_images(name, rest)
    if name == "synthetic":
        return _build_synthetic(rest)
    if name in FRAMEWORKS:
        return _build_framework(name, rest)
    if name == PREFIX and ":" in text:
        return _build_own(rest)

    if name.endswith(".py"):
        return _import_file(Path(name), rest)
    if ":" in text and _names_module(name):
        return _import_task(name, rest, Path.cwd())

    if text and Path(text).exists():
        raise UsageError(f"{text!r} is not a task but a path; to train on your own data, use --data {text}.")
    raise UsageError(
        f"There is no task {text!r}{suggest(name, shipped_names())} "
        f"Choose one of {', '.join(shipped_names())}, or give your own file, such as mine.py or package.module:object, "
        "or a Flower app, such as flower:PATH."
    )


def get_workload(text: str) -> Workload:
    """Return the workload of the task that a name means; see ``get_task``."""
    return as_workload(get_task(text))


def _names_module(name: str) -> bool:
    """Return whether the text before a colon means a module. A mistyped shipped name with options looks like one."""
    resembles_shipped = suggest(name, shipped_names()) != "."
    return not resembles_shipped or name in sys.modules or find_code(name, Path.cwd()) is not None


def _import_file(path: Path, attribute: str) -> Task:
    """Return a task of a Python file. Its folder is searched for imports, as if Python ran the file."""
    if not path.is_file():
        raise UsageError(f"There is no file {path.absolute()}; check the path.")
    source = read_source(path)
    if re.search(rb"\bfederate\(", source) and b"def federate(" not in source:  # importing would run its training
        raise UsageError(f"{path} is a training script; name it as {SCRIPT}:{path}.")

    folder = path.absolute().parent
    if attribute:
        return _import_task(path.stem, attribute, folder)

    namespace = vars(import_module(path.stem, folder))
    names = [name for name, item in namespace.items() if not inspect.isclass(item) and has_members(item, Task)]
    if len({id(namespace[name]) for name in names}) == 1:  # one task may have several names
        return _check_task(namespace[names[0]], f"{path}:{names[0]}")

    which = f"several tasks; choose one, such as {path}:{names[0]}" if names else "no task; see `flobc docs own-model`"
    raise UsageError(f"The file {path} defines {which}.")


def _import_task(module: str, attribute: str, folder: Path) -> Task:
    return _check_task(import_object(module, attribute, folder), f"{module}:{attribute}")


def _check_task(candidate: object, path: str) -> Task:
    """Return ``candidate`` if it is a task, or raise UsageError that lists what it lacks."""
    if inspect.isclass(candidate):
        raise UsageError(f"{path} is a class; give an object made from it, such as task = {candidate.__name__}(...).")

    missing = [name for name in _METHODS if not callable(getattr(candidate, name, None))]
    if not isinstance(getattr(candidate, "name", None), str):
        missing.append("name")
    if not isinstance(getattr(candidate, "default_settings", None), TrainSettings):
        missing.append("default_settings")
    if missing or not has_members(candidate, Task):
        raise UsageError(f"{path} is not a task: it lacks {', '.join(missing)}; see `flobc docs own-model`.")

    validate_capabilities(candidate)
    return candidate


def get_agreed_workload(
    name: str, digest: bytes, *, is_own: bool = False, model: ModelSpec | None = None, copy: Path | None = None
) -> Workload:
    """Return the workload that a genesis names. Code with another digest is never imported (CHAIN-30).

    Args:
        name: The task's name in the genesis.
        digest: The digest of its code in the genesis; empty for a shipped task.
        is_own: Whether it is the task of a run on this machine. Only that may name files outside its data (CHAIN-36).
        model: The model in the genesis, whose encoding a no-code task is to derive.
        copy: The folder with a run's copy of the code, from which the code may differ in comments.

    Raises:
        UsageError: The code differs, the name has such a path, or there is no such task.
    """
    if not is_own:
        validate_paths(name)
    validate_same_code(name, digest, copy)
    warn_of_other_versions(name)

    task = get_task(name)
    if model is not None and has_division(task):
        task.expect_encoding(next((tensor.digest for tensor in model.tensors if tensor.name == ENCODING), b""))
    return as_workload(task)
