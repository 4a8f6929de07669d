"""Take a task's name apart without importing any task."""

import re
import shlex

from flobc.errors import UsageError

IMAGE_TASKS = ("digits", "mnist", "fashion-mnist")
DATA = "data"
FLOWER = "flower"
SCRIPT = "script"
FRAMEWORKS = {
    FLOWER: "flower.workload",
    SCRIPT: "script.workload",
}
"""By the prefix of a task's name: the module in ``frameworks`` whose ``build_workload`` gets the rest of the name.

Each is imported only when it is named, because its library may take seconds to load.
"""
_FLOWER_NAME = re.compile(r"(?P<path>.*?)(?P<overrides>(\s+[\w.-]+=.*)?)", re.DOTALL)


def is_script(task: str) -> bool:
    """Return whether a task's name is that of a training script, such as ``script:train.py``."""
    return task.startswith(f"{SCRIPT}:")


def split_flower_name(text: str) -> tuple[str, str]:
    """Return the folder and the changes to the configuration in ``PATH key=value key=value``."""
    match = _FLOWER_NAME.fullmatch(text)
    return (match["path"].rstrip(), match["overrides"].strip()) if match else (text, "")


def split_script_name(text: str) -> tuple[str, list[str]]:
    """Return the file and the arguments in ``FILE ARGUMENT...``, as a shell splits them.

    Raises:
        UsageError: A quote is not closed, or the first word is not a Python file.
    """
    try:
        file, *arguments = shlex.split(text) or [""]
    except ValueError as error:
        raise UsageError(f"The script's command {text!r} cannot be read ({error}); check its quotes.") from error

    if not file.endswith(".py"):
        raise UsageError(
            f"{SCRIPT}: must be followed by a Python file, not {file!r}; a launcher belongs into FLOBC_LAUNCHER."
        )
    return file, arguments


def shipped_names() -> tuple[str, ...]:
    """Return the names of the tasks that come with FLoBC."""
    return (*IMAGE_TASKS, "synthetic")


def is_shipped(text: str) -> bool:
    """Return whether the task with this name and these options runs only FLoBC's own code."""
    return text.partition(":")[0] in (*shipped_names(), DATA)
