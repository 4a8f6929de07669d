"""Notice that a task's own training loop does not read a setting that was asked for."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from flobc.errors import UsageError
from flobc.learning.task_api.capabilities import LoopDeclaringTask, SuggestingTask, has_capability
from flobc.learning.task_api.task import ModelInfo, Task
from flobc.learning.task_api.train_settings import TrainSettings, list_train_settings
from flobc.text.warning_once import warn_once

_SCHEDULE = ("warmup_rounds", "schedule", "schedule_rounds")
"""FLoBC applies these to the learning rate, so a loop has to read only that."""
_ADDITIONS = ("momentum", "weight_decay", "clip_norm", "autocast", "warmup_rounds", "schedule", "micro_batch_size")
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
    asked = _list_asked(task, settings)
    if not asked:
        yield settings
        return

    watched = _WatchedSettings(**vars(settings))
    read: set[str] = set()
    _reads[id(watched)] = read
    try:
        yield watched
    finally:
        del _reads[id(watched)]

    for name in asked:
        needed = "learning_rate" if name in _SCHEDULE else name
        if read.isdisjoint((name, needed, "__dict__")):
            _report_unread(task, settings, name, needed)


def _report_unread(task: Task, settings: TrainSettings, name: str, needed: str) -> None:
    """Raise or warn that the setting ``name`` has no effect, because the task has not read ``needed``."""
    sentence = (
        f"--{name.replace('_', '-')} has no effect on {task.name}, because its training loop does not read "
        f"settings.{needed}; apply it in the loop or its optimizer, or leave it out."
    )

    # A task's defaults may merely describe its loop. These two are requests wherever they are set.
    is_request = name in ("proximal_mu", "micro_batch_size") or getattr(settings, name) != _list_own(task)[name]
    if settings.round == settings.first_round and is_request:
        raise UsageError(sentence)
    warn_once(sentence)


def list_model_settings(info: ModelInfo) -> dict[str, Any]:
    """Return the settings that a model brings. They replace those of its task."""
    return {"learning_rate": info.learning_rate} if info.learning_rate else {}


def _list_own(task: Task) -> dict[str, object]:
    """Return the settings of a run without options."""
    return list_train_settings(task.default_settings) | list_model_settings(task.model_info())


def _list_asked(task: Task, settings: TrainSettings) -> list[str]:
    """Return the settings that are on or differ from the task's own, unless it is known which ones the task reads."""
    if has_capability(task, SuggestingTask) or (has_capability(task, LoopDeclaringTask) and not task.has_own_loop):
        return []

    own = _list_own(task) | {"proximal_mu": 0.0, "validation_examples": settings.validation_examples}
    off = list_train_settings(TrainSettings())
    asked = []
    for name, value in list_train_settings(settings).items():
        is_changed = value not in (None, own[name])
        is_switched_on = name in _ADDITIONS and value != off[name]
        if is_changed or is_switched_on:
            asked.append(name)

    return sorted(asked, key=lambda name: name not in _SCHEDULE)  # a schedule also makes the rate differ
