"""Find tasks: shipped tasks by name, and all other tasks by import path."""

from flobc.tasks.registry import get_task, shipped_names

__all__ = ["get_task", "shipped_names"]
