"""Write the generated files of this repository, or check that they are up to date."""

from collections.abc import Iterable, Mapping
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent


def write_or_check(fresh: Mapping[Path, str], arguments: list[str], remedy: str, present: Iterable[Path] = ()) -> int:
    """Write each text in ``fresh`` to its path. Delete the files in ``present`` that are not in ``fresh``.

    With ``--check``, change nothing. Print each file that differs, and the command ``remedy`` that writes it. Return 1
    if a file differs, else 0.
    """
    existing = {path: path.read_text(encoding="utf-8") for path in {*fresh, *present} if path.exists()}
    different = sorted(path for path in {*fresh, *existing} if fresh.get(path) != existing.get(path))

    if "--check" in arguments:
        for path in different:
            print(f"{path.relative_to(ROOT)} is out of date; look at the change and run: {remedy}")
        return int(bool(different))

    for path in different:
        if path in fresh:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(fresh[path], encoding="utf-8")
        else:
            path.unlink()
    return 0
