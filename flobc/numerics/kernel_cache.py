"""The folder in which numba keeps compiled kernels, with two checks that numba lacks.

numba runs whatever machine code it finds, so a damaged file can give wrong numbers without an error. It also keeps a
kernel's code after a kernel that it calls has changed in another module. So the folder has a list of checksums, and its
name depends on the source code of this whole package. A file gets its checksum when the next process starts or ends.
Damage before that moment is not noticed.

An image brings compiled kernels in a shared data folder. numba uses only a folder that it can write, so a new cache
starts as a copy of them. They are compiled for a few classes of processors, of which the best usable one is chosen.
"""

import atexit
import functools
import hashlib
import json
import logging
import os
import shutil
import tempfile
from contextlib import suppress
from pathlib import Path

from flobc.host.cache_directory import get_cache, list_shared_folders
from flobc.host.processor_levels import list_processor_levels

_CODE_SUFFIX = ".nbc"
_INDEX_SUFFIX = ".nbi"
_CHECKSUMS = "checksums.json"

logger = logging.getLogger(__name__)


@functools.cache
def open_kernel_cache() -> Path | None:
    """Return the folder for compiled kernels, or None if it cannot be written.

    The folder's name depends on this package's source code. It is created if needed, and damaged files are removed, now
    and again when the process exits. If an image has kernels, this also sets numba's processor in the environment.
    """
    sources = b"".join(path.read_bytes() for path in sorted(Path(__file__).parent.rglob("*.py")))
    version = hashlib.sha256(sources).hexdigest()[:16]
    processor = os.environ.get("NUMBA_CPU_NAME") or _choose_processor(version)
    name = _name_folder(version, processor)

    try:
        folder = get_cache() / name
        if not folder.exists():
            _create(folder, [shared / name for shared in list_shared_folders()])
        _check_files(folder)
    except (OSError, RuntimeError) as error:  # RuntimeError: the user has no home directory
        logger.warning(
            "Compiled code cannot be cached (%s), so each start takes longer; set XDG_CACHE_HOME to a writable folder.",
            error,
        )
        return None

    atexit.register(_check_at_exit, folder)
    return folder


def _name_folder(version: str, processor: str | None) -> Path:
    return Path("kernels", version if processor is None else f"{version}-{processor}")


def _choose_processor(version: str) -> str | None:
    """Make numba compile for the best class of processors that has installed kernels and runs on this machine.

    numba loads a kernel only if it would compile it for the same processor. By default, that is the exact model.

    Returns:
        The name of that class, or None if no installed kernels suit this machine.
    """
    for processor in list_processor_levels():
        if any((shared / _name_folder(version, processor)).is_dir() for shared in list_shared_folders()):
            os.environ.update(NUMBA_CPU_NAME=processor, NUMBA_CPU_FEATURES="")
            return processor
    return None


def _create(folder: Path, originals: list[Path]) -> None:
    """Create the folder, as a copy of the first of ``originals`` that can be read."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    for original in originals:
        # Processes that start together must not see half a copy. The rename fails for all but the first of them.
        with suppress(OSError), tempfile.TemporaryDirectory(dir=folder.parent) as temporary:
            shutil.copytree(original, Path(temporary, "copy")).rename(folder)
            return
    folder.mkdir(exist_ok=True)


def _check_at_exit(folder: Path) -> None:
    """Record the checksums of what this process has compiled. If that fails, the next process does it."""
    with suppress(OSError):
        _check_files(folder)


def _check_files(folder: Path) -> None:
    """Remove each kernel with a file that differs from its checksum, and record the checksums of new files.

    The other kernels stay, because a file also differs if two processes have compiled its kernel at the same time.
    """
    try:
        recorded_checksums = json.loads((folder / _CHECKSUMS).read_bytes())
    except FileNotFoundError, ValueError:
        recorded_checksums = None
    # The files are read after the recorded checksums, so that no file is older than its entry.
    actual_checksums = _compute_checksums(folder)

    # Without recorded checksums, no file can be trusted.
    changed_kernels = (
        _find_changed(recorded_checksums, actual_checksums)
        if isinstance(recorded_checksums, dict)
        else set(map(_get_kernel, actual_checksums))
    )
    for name in list(actual_checksums):
        if _get_kernel(name) in changed_kernels:
            (folder / name).unlink(missing_ok=True)
            del actual_checksums[name]

    # Other processes may read the checksums meanwhile, so their file is replaced in one step.
    with tempfile.NamedTemporaryFile("w", dir=folder, delete=False) as file:
        json.dump(actual_checksums, file)
    Path(file.name).replace(folder / _CHECKSUMS)


def _compute_checksums(folder: Path) -> dict[str, str]:
    checksums = {}
    for path in folder.glob("*/*"):
        if path.suffix in (_CODE_SUFFIX, _INDEX_SUFFIX):
            with suppress(FileNotFoundError):  # another process removes the kernel
                checksums[str(path.relative_to(folder))] = hashlib.sha256(path.read_bytes()).hexdigest()
    return checksums


def _find_changed(recorded: dict[str, str], actual: dict[str, str]) -> set[str]:
    """Return the kernels with a file that differs from its checksum."""
    # numba rewrites a kernel's index whenever it adds a code file.
    added = [name for name in actual if name not in recorded and name.endswith(_CODE_SUFFIX)]
    rewritten = {_get_kernel(name) + _INDEX_SUFFIX for name in added}
    differing = {name for name, checksum in actual.items() if checksum != recorded.get(name, checksum)}
    return set(map(_get_kernel, differing - rewritten))


def _get_kernel(name: str) -> str:
    """Return KERNEL for the name of an index, KERNEL.nbi, or of a code file, KERNEL.NUMBER.nbc."""
    return name.rsplit(".", 2 if name.endswith(_CODE_SUFFIX) else 1)[0]
