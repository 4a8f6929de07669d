"""Find the code of a task, whose digest a genesis holds (CHAIN-30).

``flobc/learning/user_code/importing.py`` says what belongs to it.
"""

import logging
import re
import tomllib
from dataclasses import replace
from pathlib import Path

from flobc.errors import DataError, UsageError
from flobc.learning.user_code.code_copy import list_changed, read_copy
from flobc.learning.user_code.importing import (
    Code,
    collect,
    find_code,
    find_package,
    list_files,
    list_unmet,
    read_source,
)
from flobc.learning.user_code.task_names import (
    DATA,
    FLOWER,
    FRAMEWORKS,
    IMAGE_TASKS,
    SCRIPT,
    shipped_names,
    split_flower_name,
    split_script_name,
)

logger = logging.getLogger(__name__)

PROJECT = "pyproject.toml"
COMMON_SUFFIX = ".common.json"
"""The file with the classes and statistics that all sites of a script use. It is a part of the code."""
_TORCH_IMPORT = re.compile(
    rb"(?m)^ *(from|import) (torch|transformers|lightning|timm)|\b(TorchTask|build_hugging_face_task|federate)\("
)


def find_task_code(text: str, directory: Path | None = None) -> Code | None:
    """Return the code of the task with this name. Relative paths start at ``directory`` (default: the working one).

    The result is None for a task that is part of FLoBC, and if the name leads to no file.

    Raises:
        DataError: A file cannot be read.
    """
    directory = directory or Path.cwd()
    name, colon, rest = text.partition(":")
    if name in (*shipped_names(), DATA):
        return None

    if name == SCRIPT:
        script = split_script_name(rest)[0]
        code = find_code(script, directory)
        common_file = (directory / script).with_suffix(COMMON_SUFFIX)
        return replace(code, files=(*code.files, common_file)) if code and common_file.is_file() else code

    if name == FLOWER:
        return _find_flower_code(directory / Path(split_flower_name(rest)[0]).expanduser())
    names_code = (colon or name.endswith(".py")) and name not in FRAMEWORKS
    return find_code(name, directory) if names_code else None


def guess_torch_use(text: str) -> bool:
    """Guess whether a task will import torch, without running its code. Use this only where a mistake costs time."""
    try:
        code = find_task_code(text)
        if code is None:
            return text.partition(":")[0] in (*IMAGE_TASKS, DATA)
        return any(map(_TORCH_IMPORT.search, code.read_files().values()))
    except UsageError:  # the node that loads the task reports this
        return False


def compute_code_digest(text: str) -> bytes:
    """Return the digest of a task's code, or no bytes if it has no code of its own.

    Raises:
        DataError: A file cannot be read.
    """
    code = find_task_code(text)
    return b"" if code is None else code.compute_digest()


def validate_same_code(name: str, digest: bytes, copy: Path | None = None) -> None:
    """Check that a task has the agreed code and requirements here, without importing it (CHAIN-30).

    Args:
        name: The task's name in the genesis.
        digest: The digest of its code in the genesis. If it is empty, the name must lead to no code.
        copy: The folder with a run's copy of the code. If that has the digest, comments and layout may differ from it.

    Raises:
        UsageError: The code is missing here, has no source, or has another digest.
    """
    local_digest = compute_code_digest(name)
    if digest and not local_digest:
        raise UsageError(
            f"The code of the chain's task {name} is not in {Path.cwd()}; start in the task's folder, or use "
            "the task's image."
        )

    module, colon, _ = name.partition(":")
    names_module = colon and module not in (*shipped_names(), DATA, *FRAMEWORKS)
    if not local_digest and names_module and find_package(module, Path.cwd()):
        raise UsageError(f"The task {name} has no source here to compare with the chain's; provide its .py files.")

    if local_digest == digest:
        return

    code = find_task_code(name)
    kept_code = None if copy is None else read_copy(copy, digest)
    if code is None or kept_code is None:
        raise UsageError(
            f"The code or the requirements of the task {name} differ from the chain's (digest "
            f"{local_digest.hex()[:12]} here, {digest.hex()[:12] or 'none'} in the genesis); use the image or the "
            "files with which the chain was created."
        )
    if changed_files := list_changed(kept_code, code):
        raise UsageError(
            f"The code of the task {name} has changed since the run began, in {', '.join(changed_files)}; restore it "
            f"from the run's copy in {copy}, or start a new run."
        )


def warn_of_other_versions(name: str) -> None:
    """Warn if the installed packages are not those that a task requires.

    Raises:
        DataError: A file of the task cannot be read.
    """
    code = find_task_code(name)
    if code is None:
        return

    unmet = ", ".join(list_unmet(code.requirements))
    if unmet:
        logger.warning(
            "The task %s requires %s, so its results may differ from those of other parties; install these versions.",
            name,
            unmet,
        )


def _find_flower_code(folder: Path) -> Code | None:
    """Return the files and requirements of the Flower app in a folder, or None if it has no ``pyproject.toml``."""
    project = folder / PROJECT
    if not project.is_file():
        return None

    try:
        project_data = tomllib.loads(read_source(project).decode())
        modules = [name.partition(":")[0] for name in project_data["tool"]["flwr"]["app"]["components"].values()]
        dependencies = [" ".join(line.split()) for line in project_data["project"].get("dependencies", ())]
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise DataError(f"{project} does not describe a Flower app ({error!r}); compare it with flwr new.") from error

    code = collect(folder, [file for module in modules for file in list_files(folder, module)])
    # Remove duplicates, because a site also writes the app's dependencies into its requirements.txt.
    requirements = tuple(dict.fromkeys((*dependencies, *code.requirements)))
    # The whole file counts, because it holds the app's configuration.
    return Code(folder, (*code.files, project), requirements)
