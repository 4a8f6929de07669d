"""Chooses what goes into a task's image: its name, its files and its requirements.

Files are copied only if they are code or if the user names them. A task's folder often holds private data too, and
every party gets the image.
"""

import os
import re
import shutil
from collections.abc import Iterator, Mapping, Sequence
from importlib import metadata
from pathlib import Path

from flobc.errors import UsageError
from flobc.learning.user_code.importing import Code, read_requirements
from flobc.learning.user_code.task_code import PROJECT, find_task_code
from flobc.text.did_you_mean import suggest

_OWN_REQUIREMENT = re.compile(r"flobc(?![\w.-])\s*(?:\[(?P<extras>[^\]]*)\])?", re.IGNORECASE)
_EXTRA = re.compile(r"""(?P<requirement>[^;]*);\s*extra == ["'](?P<extra>[^"']+)["']""")
_LOCAL_REQUIREMENT = re.compile(r"-e|--editable|-c|--constraint|[./~]|file:")
_SERVICE_EXTRAS = ("", "data", "kubernetes", "services", "torch", "tracing")  # the chart's Jobs run in the image too
"""The packages that trainers and validators import; "" stands for those that FLoBC always requires."""


def find_code(folder: Path, task: str | None) -> tuple[str, Code]:
    """Return the name and the code of the task in a folder. By default, this is ``task.py`` or the Flower app.

    Raises:
        UsageError: If the folder does not contain the task.
    """
    if not folder.is_dir():
        raise UsageError(f"There is no folder {folder}; give the folder with the task and its requirements.")
    if task is None:
        # Flower's templates have a task.py too, but inside their package.
        is_flower = (folder / PROJECT).is_file() and b"[tool.flwr" in (folder / PROJECT).read_bytes()
        task = "flower:." if is_flower else "task.py"

    code = find_task_code(task, folder)
    is_absolute = task.removeprefix("flower:").removeprefix("script:").startswith(("/", "~"))
    if code is None or is_absolute or not code.folder.resolve().is_relative_to(folder.resolve()):
        raise UsageError(
            f"The folder {folder} does not contain the task {task}; give --task with a name relative to this folder, "
            "such as mine.py, package.module:object or flower:app."
        )
    return task, code


def list_requirements(code: Code) -> list[str]:
    """Return what pip installs: the task's requirements and FLoBC's, so that pip finds versions that suit both.

    The image contains FLoBC already, so a line such as ``flobc[huggingface]`` stands only for that extra's packages.

    Raises:
        UsageError: If a requirement names a local file, or an extra that FLoBC does not have.
    """
    lines = []
    extras = list(_SERVICE_EXTRAS)
    for line in code.requirements:
        if _LOCAL_REQUIREMENT.match(line):
            raise UsageError(
                f"The requirement {line!r} names a local file, which other parties do not have; name a package and "
                "its version, or put the code into the task's folder."
            )
        if match := _OWN_REQUIREMENT.match(line):
            extras += (match["extras"] or "").replace(",", " ").split()
        else:
            lines.append(line)
        if re.match(r"flwr(?![\w-])", line):  # apps allow every later version, and FLoBC only the tested ones
            extras.append("flower")

    flobc_requirements = _read_own_requirements()
    for extra in extras:
        if extra not in flobc_requirements:
            raise UsageError(
                f"FLoBC has no extra {extra!r}{suggest(extra, flobc_requirements)} Correct the task's requirements."
            )

    if any("--hash" in line for line in lines):  # pip then refuses lines without a hash
        return lines
    return list(dict.fromkeys([*lines, *_expand(extras, flobc_requirements)]))


def _read_own_requirements() -> dict[str, list[str]]:
    """Return FLoBC's requirements by extra. The empty name has those that it always requires."""
    by_extra: dict[str, list[str]] = {}
    for line in metadata.requires("flobc") or ():
        if match := _EXTRA.fullmatch(line):
            by_extra.setdefault(match["extra"], []).append(match["requirement"].strip())
        else:
            by_extra.setdefault("", []).append(line)
    return by_extra


def _expand(extras: Sequence[str], flobc_requirements: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """Yield the requirements of extras, with those of the extras that they include."""
    for extra in extras:
        for line in flobc_requirements[extra]:
            if match := _OWN_REQUIREMENT.match(line):
                yield from _expand(match["extras"].split(","), flobc_requirements)
            else:
                yield line


def list_files(folder: Path, code: Code, patterns: Sequence[str], data: Path | None) -> list[Path]:
    """Return the files for the image, relative to the folder.

    Args:
        folder: The task's folder. All Python files in it are taken.
        code: The files that the task imports.
        patterns: The values of ``--include``.
        data: The folder with private data, from which nothing may be taken.

    Raises:
        UsageError: If a pattern matches nothing, or a file in ``data``.
    """
    files = {*code.files, *_walk(folder, data)}
    for pattern in patterns:
        is_inside = bool(Path(pattern).parts) and not Path(pattern).is_absolute() and ".." not in Path(pattern).parts
        matches = list(folder.glob(pattern)) if is_inside else []
        matching_files = [file for match in matches for file in (match, *match.rglob("*")) if file.is_file()]
        if not matching_files:
            raise UsageError(f"--include {pattern} matches no file in {folder}; give a pattern relative to it.")
        if data is not None and any(file.resolve().is_relative_to(data.resolve()) for file in matching_files):
            raise UsageError(
                f"--include {pattern} matches data in {data}, which every party could read in the image; use a "
                "narrower pattern."
            )
        files.update(matching_files)
    return sorted({Path(os.path.relpath(file, folder)) for file in files})


def _walk(folder: Path, data: Path | None) -> Iterator[Path]:
    """Yield Python files, also those that are imported by a computed name, and the files that describe a project."""
    for path in folder.iterdir():
        if path.name.startswith(".") or (data is not None and path.resolve() == data.resolve()):
            continue
        if path.is_file():
            if path.suffix == ".py" or path.name == PROJECT or path.name.startswith("LICENSE"):
                yield path
        elif path.is_dir() and not (path.is_symlink() or _is_environment(path)):
            yield from _walk(path, data)


def _is_environment(folder: Path) -> bool:
    return (folder / "pyvenv.cfg").exists() or (folder / "conda-meta").exists()


def write_context(context: Path, folder: Path, code: Code, files: Sequence[Path]) -> None:
    """Write Docker's build context, with an empty folder for the weights.

    Raises:
        UsageError: If the task's requirements are invalid.
    """
    (context / "weights").mkdir(parents=True)
    shutil.copyfile(Path(__file__).with_name("Dockerfile"), context / "Dockerfile")
    (context / "requirements.txt").write_text("".join(f"{line}\n" for line in list_requirements(code)), "utf-8")
    for file in files:
        (context / "task" / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(folder / file, context / "task" / file)

    # The digest of a task or a rule covers the requirements in its folder, so each folder with code gets them too.
    # They are written as one file, which also has the lines of the files that the original includes.
    code_files = [file for file in files if file.suffix == ".py" or file.name == PROJECT]
    for subfolder in {parent for file in code_files for parent in file.parents}:
        if lines := read_requirements(folder / subfolder):
            (context / "task" / subfolder / "requirements.txt").write_text(
                "".join(f"{line}\n" for line in lines), "utf-8"
            )

    make_readable(context)


def make_readable(folder: Path) -> None:
    """Let the containers' user read everything in a folder, whatever the umask is."""
    for path in folder.rglob("*"):
        if not path.is_symlink():
            path.chmod(0o755 if path.is_dir() else 0o644)
