"""Tell an auditor which kind of folder was verified, and which of its files were not checked (CHAIN-41)."""

import re
from collections import defaultdict
from collections.abc import Iterator

from flobc.chain.inventory import Inventory
from flobc.text.formatting import show_count

_SERIAL = re.compile(r"[0-9a-f]{8,}|(?<![^/])[0-9a-f]{2}(?=/)|[0-9]+")
"""The parts of a path that only count files: digests, Git's folders for them, and numbers."""
_MAX_LISTED_FILES = 2
"""If more files differ only in their numbers, one pattern stands for them, because a run has thousands of payloads."""
_MAX_NAMED_FOREIGN = 3
"""The verdict must fit on a line. The list of unchecked files has the others."""


def show_verdict(kind: str, files: Inventory, root: str = "") -> Iterator[tuple[str, str]]:
    """Yield the first lines of a successful verification. Paths are shown without the prefix ``root``."""
    foreign = [_quote(path.removeprefix(root)) for path in files.foreign]
    more = f" and {len(foreign) - _MAX_NAMED_FOREIGN} more" if len(foreign) > _MAX_NAMED_FOREIGN else ""
    exception = f"only in part: anyone could have written {', '.join(foreign[:_MAX_NAMED_FOREIGN])}{more}"
    yield "verified", exception if foreign else "yes"
    yield "checked as", f"{kind}; {show_count(files.proven, 'file')} proven" if files.proven else kind

    # Group the unchecked files by their pattern and by the part of them that is not proven (empty: the whole file).
    groups: dict[tuple[str, str], list[str]] = defaultdict(list)
    for path, part in files.unchecked.items():
        name = path.removeprefix(root)
        groups[_SERIAL.sub("*", name), part].append(name)

    shown = []
    for (pattern, part), names in groups.items():
        texts = [f"{len(names)} files {_quote(pattern)}"] if len(names) > _MAX_LISTED_FILES else map(_quote, names)
        shown += [f"{text} ({part})" if part else text for text in texts]
    if shown:
        yield "not checked", ", ".join(shown)


def describe_files(files: Inventory) -> dict[str, object]:
    """Return an inventory as JSON data."""
    return {"proven": files.proven, "unchecked": dict(files.unchecked), "foreign": files.foreign}


def _quote(name: str) -> str:
    """Quote an unusual file name. A forger chooses these names, and they must not read like our own words."""
    return name if re.fullmatch(r"[\w./*:-]+", name, re.ASCII) else ascii(name)
