"""Ask a no-code task whose its examples are."""

from collections.abc import Mapping
from typing import Any, Protocol

from flobc.learning.data.loaded_data import TableRows
from flobc.learning.task_api.capabilities import has_members
from flobc.learning.task_api.task import Indices, Task

Origin = TableRows | tuple[Indices, ...]
"""Whose the examples are: their table, or the persons of each part. If it is empty, each example is a person."""


class _TaskWithoutCode(Protocol):
    def get_encoding(self) -> Mapping[str, Any]: ...

    def read_rows(self) -> TableRows | None: ...


class _TaskWithPersons(Protocol):
    def get_persons(self) -> tuple[Indices, ...]: ...


def read_origin(task: Task) -> tuple[Mapping[str, Any], Origin]:
    """Return the encoding and the origin of the data of a no-code task. For other tasks, both are empty."""
    if not has_members(task, _TaskWithoutCode):
        return {}, ()
    if has_members(task, _TaskWithPersons):
        return task.get_encoding(), task.get_persons()
    return task.get_encoding(), task.read_rows() or ()
