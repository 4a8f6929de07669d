"""``RunSettings``: what a Python program asks of a run."""

from typing import Any

from flobc.config.parameters import read_values
from flobc.errors import UsageError
from flobc.learning.learners.task_adapter import is_trainable


class RunSettings:
    """Keywords of ``run`` as one object, to keep them or to pass them on. A parameter that is not given stays unset.

    ``run(RunSettings(**keywords))`` is the same as ``run(**keywords)``. ``RunResult.settings`` has the resolved values.

    Args:
        **parameters: The parameters of `flobc docs parameters`, written as for ``run``. ``task`` must be a name.

    Raises:
        UsageError: If a name or value is invalid.

    Examples:
        >>> from flobc import RunSettings, run
        >>> small = RunSettings(task="digits:softmax", rounds=1, preset="fedavg")
        >>> run(small, trainers=3).state.params.scoring.mode
        'none'
    """

    __slots__ = ("given",)

    def __init__(self, **parameters: Any) -> None:
        if is_trainable(parameters.get("task")):
            raise UsageError("RunSettings holds only a task's name; give the object as run(settings, task=task).")
        self.given = read_values(parameters)

    def __repr__(self) -> str:
        return f"RunSettings({', '.join(self.given)})"
