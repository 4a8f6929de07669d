"""The shipped tasks, and how a name finds a task. It may know all of ``learning``."""

from flobc.learning.tasks.registry import get_task
from flobc.learning.user_code.task_names import shipped_names

__all__ = ["get_task", "shipped_names"]
