"""Keep a copy of a task's code, and compare the present files with it."""

import ast
from collections.abc import Mapping
from pathlib import Path

from flobc.learning.user_code.importing import REQUIREMENTS, Code, read_requirements, read_source

_DOCUMENTED = (ast.Module, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)
_SUFFIXES = (".py", ".toml", ".json")
"""The kinds of files that a task's code has. Running the copy adds others, such as bytecode."""


def list_copy(code: Code) -> dict[str, bytes]:
    """Return the files of a copy by their paths. The requirements become one file, whichever files had them."""
    requirements = "".join(f"{line}\n" for line in code.requirements).encode()
    return code.read_files() | ({REQUIREMENTS: requirements} if requirements else {})


def read_copy(folder: Path, digest: bytes) -> Code | None:
    """Return the copy in a folder, or None if there is none with this digest."""
    files = tuple(path for path in sorted(folder.rglob("*")) if path.suffix in _SUFFIXES and path.is_file())
    copy = Code(folder, files, read_requirements(folder))
    return copy if copy.compute_digest() == digest else None


def list_changed(copy: Code, code: Code) -> list[str]:
    """Return the paths of the files that differ by more than comments, docstrings and layout."""
    old_files = _parse_all(copy)
    new_files = _parse_all(code)
    return sorted(name for name in old_files.keys() | new_files.keys() if old_files.get(name) != new_files.get(name))


def _parse_all(code: Code) -> Mapping[str, object]:
    parsed = {path.relative_to(code.folder).as_posix(): _parse(path) for path in code.files}
    return {**parsed, REQUIREMENTS: sorted(code.requirements)}


def _parse(path: Path) -> str | bytes:
    if path.suffix != ".py":
        return read_source(path)

    tree = ast.parse(read_source(path))
    for node in ast.walk(tree):
        if isinstance(node, _DOCUMENTED) and ast.get_docstring(node) is not None:
            del node.body[0]
    return ast.dump(tree)
