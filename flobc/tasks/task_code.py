"""Find the code of a task, and compute the digest that a genesis holds for it (CHAIN-30).

The code of a task is its module, every module of the same folder that it imports directly or indirectly, and its
requirements. Imports are read from the source, and nothing is executed. So the digest does not depend on the machine,
the folder's path, bytecode, data files, or scripts and tests that the task does not import.
"""

from __future__ import annotations

import ast
import hashlib
import importlib.util
import re
import tomllib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from importlib.machinery import PathFinder
from pathlib import Path

from flobc.data.task_uri import PREFIX
from flobc.errors import PACKAGES, DataError, UsageError
from flobc.protocol.genesis import Genesis
from flobc.tasks.registry import shipped_names, split_flower_name

REQUIREMENTS = "requirements.txt"
PROJECT = "pyproject.toml"
_INCLUDED = re.compile(r"(?:-r|--requirement)[ =]*(\S+)")
_INSTALLED = ("site-packages", "dist-packages")


@dataclass(frozen=True)
class TaskCode:
    """The files of a task below ``folder``, and the lines of its requirements."""

    folder: Path
    files: tuple[Path, ...]
    requirements: tuple[str, ...]

    def compute_digest(self) -> bytes:
        """Return the SHA-256 of a listing of the files and requirements. **Raises** DataError."""
        names = sorted(path.relative_to(self.folder).as_posix() for path in self.files)
        lines = [f"{hashlib.sha256(_read(self.folder / name)).hexdigest()}  {name}" for name in names]
        return hashlib.sha256("".join(f"{line}\n" for line in (*lines, *sorted(self.requirements))).encode()).digest()


def find_task_code(text: str, directory: Path | None = None) -> TaskCode | None:
    """Return the code of the task with this name. Relative paths start at ``directory`` (default: the working one).

    The result is None for a task that is part of FLoBC, and if the name leads to no file.

    **Raises** DataError if a file cannot be read.
    """
    directory = directory or Path.cwd()
    name, colon, rest = text.partition(":")
    if name in (*shipped_names(), PREFIX):
        return None
    if name == "flower":
        return _find_flower_code(directory / Path(split_flower_name(rest)[0]).expanduser())
    if name.endswith(".py"):
        file = directory / name
        return _collect(file.parent, [file]) if file.is_file() else None
    return _find_module_code(name, directory) if colon else None


def compute_code_digest(text: str) -> bytes:
    """Return the digest of a task's code, or no bytes if it has no code of its own. **Raises** DataError."""
    code = find_task_code(text)
    return b"" if code is None else code.compute_digest()


def validate_same_code(genesis: Genesis) -> None:
    """Check that this machine has the code and the requirements of the chain's task (CHAIN-30).

    **Raises** UsageError.
    """
    own = compute_code_digest(genesis.task) if genesis.code else b""
    if genesis.code and not own:
        raise UsageError(
            f"The code of the chain's task {genesis.task} is not in {Path.cwd()}; start in the task's folder, or use "
            "the task's image."
        )
    if own != genesis.code:
        raise UsageError(
            f"The code or the requirements of the task {genesis.task} differ from the chain's (digest "
            f"{own.hex()[:12]} here, {genesis.code.hex()[:12]} in the genesis); use the image or the files "
            "with which the chain was created."
        )


def _find_flower_code(folder: Path) -> TaskCode | None:
    project = folder / PROJECT
    if not project.is_file():
        return None
    try:
        declared = tomllib.loads(_read(project).decode())
        modules = [name.partition(":")[0] for name in declared["tool"]["flwr"]["app"]["components"].values()]
        dependencies = [" ".join(line.split()) for line in declared["project"].get("dependencies", ())]
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise DataError(f"{project} does not describe a Flower app ({error!r}); compare it with flwr new.") from error
    code = _collect(folder, [file for module in modules for file in _list_files(folder, module)])
    # The whole file counts, because it holds the app's configuration.
    return TaskCode(folder, (*code.files, project), (*dependencies, *code.requirements))


def _find_module_code(module: str, directory: Path) -> TaskCode | None:
    top = module.partition(".")[0]
    if not top.isidentifier() or top in PACKAGES:
        return None
    try:
        spec = PathFinder.find_spec(top, [str(directory)]) or importlib.util.find_spec(top)
    except ValueError:  # __main__ of a notebook or script
        return None
    places = [] if spec is None else list(spec.submodule_search_locations or filter(None, [spec.origin]))
    for place in places:
        folder = Path(place).parent
        if files := list(_list_files(folder, module)):
            # The neighbours of an installed package are other libraries.
            return _collect(folder, files, within=top if folder.name in _INSTALLED else "")
    return None


def _collect(folder: Path, entries: Iterable[Path], within: str = "") -> TaskCode:
    """Return ``entries`` with all files of the folder that they import; with ``within``, only those of this package."""
    found: set[Path] = set()
    waiting = list(entries)
    while waiting:
        file = waiting.pop()
        if file in found:
            continue
        found.add(file)
        for module in _list_imports(file, folder):
            top = module.partition(".")[0]
            if top not in PACKAGES and within in ("", top):
                waiting.extend(_list_files(folder, module))
    return TaskCode(folder, tuple(sorted(found)), read_requirements(folder))


def _list_imports(file: Path, folder: Path) -> Iterator[str]:
    """Yield the absolute name of everything that a file imports, also inside functions."""
    try:
        tree = ast.parse(_read(file), str(file))
    except (SyntaxError, ValueError) as error:
        raise DataError(f"{file} is not valid Python ({error}); fix it.") from error
    package = file.relative_to(folder).parts[:-1]
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            start = package[: max(len(package) - node.level + 1, 0)] if node.level else ()
            yield from (".".join(filter(None, (*start, node.module, alias.name))) for alias in node.names)


def _list_files(folder: Path, module: str) -> Iterator[Path]:
    """Yield the files of the folder that Python executes to import a module: its packages, and itself."""
    for part in module.split("."):
        folder /= part
        package = folder / "__init__.py"
        plain = folder.parent / f"{part}.py"
        if package.is_file():
            yield package
        elif plain.is_file():
            yield plain
            return


def read_requirements(folder: Path) -> tuple[str, ...]:
    """Return the lines of a folder's ``requirements.txt`` and of the files that it includes. **Raises** DataError."""
    file = folder / REQUIREMENTS
    return tuple(_read_requirements(file, ())) if file.is_file() else ()


def _read_requirements(file: Path, including: tuple[Path, ...]) -> Iterator[str]:
    if file.resolve() in including:
        raise DataError(f"{file} includes itself; remove that line.")
    for text in _read(file).decode(errors="replace").replace("\\\n", " ").splitlines():
        line = " ".join(re.sub(r"(^|\s)#.*", "", text).split())
        if included := _INCLUDED.fullmatch(line):
            yield from _read_requirements(file.parent / included[1], (*including, file.resolve()))
        elif line:
            yield line


def _read(file: Path) -> bytes:
    """Return a file's bytes with the line ends of Unix, because Git changes line ends on Windows."""
    try:
        return file.read_bytes().replace(b"\r\n", b"\n")
    except OSError as error:
        raise DataError(f"Cannot read {file}: {error.strerror}; check the path and its permissions.") from error
