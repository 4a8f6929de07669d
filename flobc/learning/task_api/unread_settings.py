"""Notice that a task's own training loop does not read a setting that was asked for."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from flobc.errors import UsageError
from flobc.learning.task_api.capabilities import LoopDeclaringTask, SuggestingTask, has_capability
from flobc.learning.task_api.task import ModelInfo, Task
from flobc.learning.task_api.train_settings import TrainSettings, list_train_settings
from flobc.text.warning_once import warn_once

_SCHEDULE_SETTINGS = ("warmup_rounds", "schedule", "schedule_rounds")
"""FLoBC applies these to the learning rate, so a loop has to read only that."""
_OPT_IN_SETTINGS = (
    "momentum",
    "weight_decay",
    "clip_norm",
    "autocast",
    "warmup_rounds",
    "schedule",
    "micro_batch_size",
)
"""These are off unless the user asks for them, also in a task's own settings."""


class _WatchedSettings(TrainSettings):
    """Settings that remember which of their attributes were read. Copying them reads all."""

    def __getattribute__(self, name: str) -> Any:
        _reads.get(id(self), set()).add(name)
        return super().__getattribute__(name)


_reads: dict[int, set[str]] = {}
"""The names that were read, by the id of settings in use. An attribute would show in ``vars(settings)``."""


@contextmanager
def requiring_reads(task: Task, settings: TrainSettings) -> Iterator[TrainSettings]:
    """Context manager: yield the settings for a training, and check afterwards that the task read what was asked.

    Raises:
        UsageError: The task ignored a requested setting in the first round. Later rounds only warn, so that a plan
            cannot stop all trainers.
    """
    requested_names = _list_requested(task, settings)
    if not requested_names:
        yield settings
        return

    watched_settings = _WatchedSettings(**vars(settings))
    read_names: set[str] = set()
    _reads[id(watched_settings)] = read_names
    try:
        yield watched_settings
    finally:
        del _reads[id(watched_settings)]

    for name in requested_names:
        required_name = "learning_rate" if name in _SCHEDULE_SETTINGS else name
        if read_names.isdisjoint((name, required_name, "__dict__")):
            _report_unread(task, settings, name, required_name)


def _report_unread(task: Task, settings: TrainSettings, name: str, needed: str) -> None:
    """Raise or warn that the setting ``name`` has no effect, because the task has not read ``needed``."""
    sentence = (
        f"--{name.replace('_', '-')} has no effect on {task.name}, because its training loop does not read "
        f"settings.{needed}; apply it in the loop or its optimizer, or leave it out."
    )

    # A value that equals the task's default may merely describe its loop, and so is no request. The exceptions are
    # proximal_mu and micro_batch_size, which are requests wherever they are set.
    is_request = (
        name in ("proximal_mu", "micro_batch_size") or getattr(settings, name) != _list_task_defaults(task)[name]
    )
    if settings.round == settings.first_round and is_request:
        raise UsageError(sentence)
    warn_once(sentence)


def list_model_settings(info: ModelInfo) -> dict[str, Any]:
    """Return the settings that a model brings. They replace those of its task."""
    return {"learning_rate": info.learning_rate} if info.learning_rate else {}


def _list_task_defaults(task: Task) -> dict[str, object]:
    """Return the settings of a run without options."""
    return list_train_settings(task.default_settings) | list_model_settings(task.model_info())


def _list_requested(task: Task, settings: TrainSettings) -> list[str]:
    """Return the names of the settings that the task's loop must read: those switched on or changed by the user.

    Return none for a task that declares which settings it reads, or that trains with FLoBC's own loop.
    """
    if has_capability(task, SuggestingTask) or (has_capability(task, LoopDeclaringTask) and not task.has_own_loop):
        return []

    task_defaults = _list_task_defaults(task) | {
        "proximal_mu": 0.0,
        "validation_examples": settings.validation_examples,
    }
    neutral_values = list_train_settings(TrainSettings())
    requested_names = []
    for name, value in list_train_settings(settings).items():
        is_changed = value not in (None, task_defaults[name])
        is_switched_on = name in _OPT_IN_SETTINGS and value != neutral_values[name]
        if is_changed or is_switched_on:
            requested_names.append(name)

    # Put the settings of a schedule first. A schedule also changes the learning rate, and a message should name the
    # cause.
    return sorted(requested_names, key=lambda name: name not in _SCHEDULE_SETTINGS)
