"""Find the directories of runs, and check the paths that commands write to."""

import os
import re
from pathlib import Path

from flobc.config.directories import get_data_home
from flobc.errors import DataError, UsageError


def get_runs_directory() -> Path:
    """Return the directory that contains all runs that were started without ``--dir``."""
    return get_data_home() / "runs"


def list_runs(task: str) -> list[tuple[int, Path]]:
    """Return the numbered runs of a task, oldest first; each is named ``TASK-N``."""
    pattern = re.compile(re.escape(make_slug(task)) + r"-(\d+)")
    matches = [(pattern.fullmatch(path.name), path) for path in get_runs_directory().glob("*")]
    return sorted((int(match[1]), path) for match, path in matches if match)


def claim_run(task: str) -> Path:
    """Create the directory of a task's next run and return it.

    Raises:
        DataError: If the directory cannot be created.
    """
    number = max((number for number, _ in list_runs(task)), default=0)
    while True:
        number += 1
        path = get_runs_directory() / f"{make_slug(task)}-{number}"
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.mkdir()
        except FileExistsError:
            continue  # another process has just taken this number
        except OSError as error:
            raise DataError(f"Cannot create {path}: {error.strerror}; choose a directory with --dir.") from error
        return path


def find_newest_run() -> Path:
    """Return the directory of the run that was changed last.

    Raises:
        DataError: If there is no run.
    """
    runs = [path.parent for path in get_runs_directory().glob("*/settings.json")]
    if not runs:
        raise DataError(f"There is no run in {get_runs_directory()} yet; start one with: flobc run")
    return max(runs, key=_read_change_time)


def _read_change_time(run: Path) -> float:
    return max(part.stat().st_mtime for part in (run, run / "blocks") if part.exists())


def check_run_directory(root: Path) -> None:
    """Check that a run can be stored in ``root``, without writing anything.

    Raises:
        UsageError: If a file or a system of ``flobc up`` is in the way.
        DataError: If the user may not write there.
    """
    check_folder(root, "--dir")
    if (root / "nodes").is_dir():
        raise UsageError(
            f"The directory {root} holds a system that flobc up made; start it with flobc up --dir {root}, or choose "
            "another --dir."
        )


def check_folder(root: Path, flag: str) -> None:
    """Check that a folder exists or can be created, without writing anything.

    Raises:
        UsageError: If a file is in the way. The message names the option ``flag``.
        DataError: If the user may not write there.
    """
    if root.exists() and not root.is_dir():
        raise UsageError(f"{root} is a file, not a directory; choose another {flag}.")

    nearest_existing = next(path for path in (root, *root.parents) if path.exists())
    if not nearest_existing.is_dir():
        raise UsageError(
            f"{nearest_existing} is a file, so the directory {root} cannot be created; choose another {flag}."
        )
    if not os.access(nearest_existing, os.R_OK | os.W_OK | os.X_OK):
        raise DataError(
            f"Cannot read and write in {nearest_existing}; change its permissions or choose another {flag}."
        )


def check_parent_folder(out: Path) -> None:
    """Check that the folder of a new file exists.

    Raises:
        UsageError: If it does not.
    """
    if not out.parent.is_dir():
        raise UsageError(f"There is no directory {out.parent} to write {out.name} into; create it first.")


def require_unused(*paths: Path | None) -> None:
    """Check that none of these files exists.

    Raises:
        UsageError: If one does.
    """
    for path in filter(None, paths):
        if path.exists():
            raise UsageError(f"{path} exists already and is never overwritten; choose another name.")


def move_aside(root: Path) -> Path:
    """Rename a run's directory to the first free ``NAME.old-N`` beside it and return the new path."""
    number = 1
    while (beside := root.with_name(f"{root.name}.old-{number}")).exists():
        number += 1
    return root.rename(beside)


def make_slug(task: str) -> str:
    """Return a task's name, changed so that it can be part of a file name."""
    return re.sub(r"[^A-Za-z0-9]+", "-", task).strip("-")[:60] or "run"
