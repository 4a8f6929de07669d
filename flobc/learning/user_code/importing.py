"""Import a user's task or plug-in, and compute the digest of its code that a chain holds (CHAIN-30, CHAIN-32).

The code is the module, every module of the same folder that it imports directly or indirectly, and its
requirements. Imports are read from the source, and nothing is executed. So the digest does not depend on the machine,
the folder's path, bytecode, data files, or scripts and tests that it does not import.
"""

import ast
import contextlib
import hashlib
import importlib.util
import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType

from flobc.errors import PACKAGES, DataError, MissingExtraError, UsageError
from flobc.extras import explaining_missing_extras
from flobc.text.did_you_mean import suggest

REQUIREMENTS = "requirements.txt"
_COMMENT = re.compile(r"(^|\s)#.*")
_INCLUDED = re.compile(r"(?:-r|--requirement)[ =]*(\S+)")
_INSTALLED = ("site-packages", "dist-packages")


@dataclass(frozen=True)
class Code:
    """The files of a task or plug-in below ``folder``, and the lines of its requirements."""

    folder: Path
    files: tuple[Path, ...]
    requirements: tuple[str, ...]

    def compute_digest(self) -> bytes:
        """Return the SHA-256 of a listing of the files and requirements.

        Raises:
            DataError: A file cannot be read.
        """
        return compute_listing_digest(self.read_files(), self.requirements)

    def read_files(self) -> dict[str, bytes]:
        """Return the contents of the files by their paths below the folder.

        Raises:
            DataError: A file cannot be read.
        """
        return {path.relative_to(self.folder).as_posix(): read_source(path) for path in self.files}


def compute_listing_digest(files: Mapping[str, bytes], requirements: Iterable[str]) -> bytes:
    """Return the digest of code with these contents by path, and these requirements (CHAIN-30)."""
    lines = [f"{hashlib.sha256(files[name]).hexdigest()}  {name}" for name in sorted(files)]
    lines += sorted(requirements)
    listing = "".join(f"{line}\n" for line in lines)
    return hashlib.sha256(listing.encode()).digest()


def find_code(module: str, directory: Path) -> Code | None:
    """Return the code of ``package.module`` or ``folder/file.py``, or None if it has no file or is part of FLoBC.

    Modules and relative paths are searched in ``directory`` first.

    Raises:
        DataError: A file cannot be read, or is not valid Python.
    """
    if module.endswith(".py"):
        file = directory / module
        # Python prefers a package of the same name to the file.
        return collect(file.parent, [file, *list_files(file.parent, file.stem)]) if file.is_file() else None

    spec = find_package(module, directory)
    if spec is None:
        return None

    top_package = module.partition(".")[0]
    places = spec.submodule_search_locations or filter(None, [spec.origin])
    for place in places:
        folder = Path(place).parent
        files = list(list_files(folder, module))
        if files:
            # The neighbours of an installed package are other libraries.
            return collect(folder, files, within=top_package if folder.name in _INSTALLED else "")
    return None


def find_package(module: str, directory: Path) -> ModuleSpec | None:
    """Return what Python would import first for ``package.module``, or None if that is nothing or part of FLoBC."""
    top = module.partition(".")[0]
    if not top or top in PACKAGES:
        return None

    try:
        return PathFinder.find_spec(top, [str(directory)]) or importlib.util.find_spec(top)
    except ValueError:  # __main__ of a notebook or script
        return None


def collect(folder: Path, entries: Iterable[Path], within: str = "") -> Code:
    """Return some files together with all files of their folder that they import, directly or indirectly.

    Args:
        folder: The folder in which imports are resolved, and which has the requirements.
        entries: The files to begin with.
        within: If given, only imports of this top-level package are followed.
    """
    found_files: set[Path] = set()
    pending_files = list(entries)
    while pending_files:
        file = pending_files.pop()
        if file in found_files:
            continue
        found_files.add(file)

        for module in _list_imports(file, folder):
            top = module.partition(".")[0]
            if top not in PACKAGES and within in ("", top):
                pending_files.extend(list_files(folder, module))

    return Code(folder, tuple(sorted(found_files)), read_requirements(folder))


def _list_imports(file: Path, folder: Path) -> Iterator[str]:
    """Yield the absolute name of everything that a file imports, also inside functions."""
    try:
        tree = ast.parse(read_source(file), str(file))
    except (SyntaxError, ValueError) as error:
        raise DataError(f"{file} is not valid Python ({error}); fix it.") from error

    package = file.relative_to(folder).parts[:-1]
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            # A relative import starts at the file's package, and each dot after the first goes up one package.
            start = package[: max(len(package) - node.level + 1, 0)] if node.level else ()
            yield from (".".join(filter(None, (*start, node.module, alias.name))) for alias in node.names)


def list_files(folder: Path, module: str) -> Iterator[Path]:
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
    """Return the lines of a folder's ``requirements.txt`` and of the files that it includes.

    Raises:
        DataError: A file cannot be read, or includes itself.
    """
    file = folder / REQUIREMENTS
    return tuple(_read_requirements(file, ())) if file.is_file() else ()


def _read_requirements(file: Path, including: tuple[Path, ...]) -> Iterator[str]:
    """Yield a file's requirements without comments, and follow its ``-r`` lines. ``including`` led to this file."""
    if file.resolve() in including:
        raise DataError(f"{file} includes itself; remove that line.")

    text = read_source(file).decode(errors="replace").replace("\\\n", " ")
    for raw_line in text.splitlines():
        line = " ".join(_COMMENT.sub("", raw_line).split())
        included = _INCLUDED.fullmatch(line)
        if included:
            yield from _read_requirements(file.parent / included[1], (*including, file.resolve()))
        elif line:
            yield line


def list_unmet(requirements: Iterable[str]) -> Iterator[str]:
    """Yield each requirement of a version that the installed packages do not meet, with what is installed.

    Examples:
        >>> list(list_unmet(["numpy>=2", "--no-index", "no-such-package==1.0 --hash=sha256:00"]))
        ['no-such-package==1.0 (not installed)']
    """
    from importlib import metadata  # noqa: PLC0415 - every command loads this module, and few check requirements

    from packaging.requirements import InvalidRequirement, Requirement  # noqa: PLC0415

    for line in requirements:
        try:
            requirement = Requirement(line.partition(" --")[0])
        except InvalidRequirement:  # options and paths name no version
            continue
        if not requirement.specifier or (requirement.marker and not requirement.marker.evaluate()):
            continue

        try:
            version = metadata.version(requirement.name)
        except metadata.PackageNotFoundError:
            version = None
        if version is None or not requirement.specifier.contains(version, prereleases=True):
            yield f"{requirement.name}{requirement.specifier} ({version or 'not'} installed)"


def read_source(file: Path) -> bytes:
    """Return a file's bytes with Unix line endings, because Git changes line ends on Windows.

    Raises:
        DataError: The file cannot be read.
    """
    try:
        return file.read_bytes().replace(b"\r\n", b"\n")
    except OSError as error:
        raise DataError(f"Cannot read {file}: {error.strerror}; check the path and its permissions.") from error


def import_object(module: str, attribute: str, folder: Path) -> object:
    """Import a module and return one of its objects.

    Args:
        module: The module's dotted name.
        attribute: The object's name, which may have dots too.
        folder: Where the module is searched first.

    Raises:
        UsageError: The module cannot be imported, or has no such object.
    """
    candidate: object = import_module(module, folder)
    for part in attribute.split("."):
        if not hasattr(candidate, part):
            names = tuple(name for name in vars(candidate) if not name.startswith("_"))
            raise UsageError(
                f"The module {module!r} has no object {attribute!r}{suggest(part, names)} Give package.module:object."
            )
        candidate = getattr(candidate, part)
    return candidate


_imported: dict[Path, bytes] = {}
"""The content of each file when ``import_current`` last imported it."""


def import_current(source: str, code: Code) -> object:
    """Return ``module:object`` or ``file.py:object`` as the files of ``code`` define it now.

    Python caches modules, for example in a notebook. If it has another version of these files, or modules of the same
    names from another folder, they are imported again. Otherwise a digest would name code that did not run.

    Raises:
        UsageError: The import fails, or a file has the name of another module that is already imported.
    """
    contents = {file.resolve(): read_source(file) for file in code.files}
    _unload_stale_modules(code, contents)

    for file in code.files:
        # The cached bytecode of a new or changed file may be that of another version, so delete it.
        if _imported.get(file.resolve()) != contents[file.resolve()]:
            with contextlib.suppress(OSError):
                Path(importlib.util.cache_from_source(str(file))).unlink()
    importlib.invalidate_caches()
    _imported.update(contents)

    module, _, attribute = source.partition(":")
    return import_object(Path(module).stem if module.endswith(".py") else module, attribute, code.folder)


def _unload_stale_modules(code: Code, contents: Mapping[Path, bytes]) -> None:
    """Remove all modules of ``code`` from ``sys.modules`` if any of them has changed, or came from another folder."""
    dotted_paths = (".".join(file.relative_to(code.folder).with_suffix("").parts) for file in code.files)
    names = {path.removesuffix(".__init__") for path in dotted_paths} & sys.modules.keys()

    file_by_module = {
        name: Path(getattr(sys.modules[name], "__file__", None) or name).resolve() for name in sorted(names)
    }
    for name, file in file_by_module.items():
        if file not in contents and file not in _imported:
            raise UsageError(f"Python has already imported another module {name!r} ({file}); rename your own.")

    has_changed = any(_imported.get(file, content) != content for file, content in contents.items())
    is_from_elsewhere = any(file not in contents for file in file_by_module.values())
    if has_changed or is_from_elsewhere:
        for name in names:
            del sys.modules[name]


def import_module(module_name: str, folder: Path) -> ModuleType:
    """Return a user's module, which is searched in ``folder`` first.

    Raises:
        UsageError: The module or one of its imports is missing, or importing it raises any error.
    """
    try:
        with _looking_first(folder), explaining_missing_extras():
            return importlib.import_module(module_name)
    except MissingExtraError:
        raise
    except Exception as error:  # the user's own module may raise anything
        missing_module = error.name if isinstance(error, ModuleNotFoundError) else None
        if missing_module is None:  # transformers raises a ModuleNotFoundError without a name
            raise UsageError(f"Importing {module_name!r} failed with {type(error).__name__}: {error}") from error
        if module_name == missing_module or module_name.startswith(f"{missing_module}."):
            raise UsageError(f"There is no module {module_name!r}; run this in the module's directory.") from error
        raise UsageError(f"The module {module_name!r} needs {missing_module!r}, which is not installed.") from error


@contextlib.contextmanager
def _looking_first(folder: Path) -> Iterator[None]:
    """Context manager: let Python import a user's module from ``folder``, which is usually the working directory.

    Installed programs do not search this directory. Inside the block, it is the first entry of ``sys.path``.
    Afterwards, it is the last entry, unless it was listed before. So a file with the same name as a library can replace
    that library only inside the block.
    """
    is_listed = str(folder) in sys.path
    sys.path.insert(0, str(folder))
    try:
        yield
    finally:
        with contextlib.suppress(ValueError):  # the module may have removed it already
            sys.path.remove(str(folder))
        if not is_listed:
            sys.path.append(str(folder))
