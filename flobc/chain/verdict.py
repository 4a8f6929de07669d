"""The one result of a verification, which the command, the Python API, the pages and the downloads all show."""

import re
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from flobc.chain.inventory import Inventory
from flobc.errors import FlobcError, IncompleteError, VerificationError, VersionError

_SERIAL = re.compile(r"[0-9a-f]{8,}|(?<![^/])[0-9a-f]{2}(?=/)|[0-9]+")
"""The parts of a path that only count files: digests, Git's folders for them, and numbers."""
_MAX_LISTED_FILES = 2
"""If more files differ only in their numbers, one pattern stands for them, because a run has thousands of payloads."""
_MAX_NAMED_FOREIGN = 3
"""A verdict must fit on a line. The list of unchecked files has the others."""

State = Literal["genuine", "partial", "forged", "unreachable"]
_TITLES: dict[State, str] = {
    "genuine": "Genuine",
    "partial": "Checked in part",
    "forged": "Forged or damaged",
    "unreachable": "Not reachable",
}


@dataclass(frozen=True)
class Verdict:
    """What a verification has found.

    Attributes:
        state: ``genuine``; ``partial`` if nothing is wrong but something was not checked; ``forged`` if a rule is
            broken, by damage or on purpose; or ``unreachable`` if nothing could be read.
        reason: What is missing, wrong or unreadable. It is empty for ``genuine``.
    """

    state: State
    reason: str = ""

    @property
    def title(self) -> str:
        """The state as the beginning of a sentence."""
        return _TITLES[self.state]


def judge_success(files: Inventory, missing: Sequence[str] = (), root: str = "") -> Verdict:
    """Return the verdict of a verification that has found nothing wrong (CHAIN-60).

    Args:
        files: Which files it has proven.
        missing: Clauses about what else it could not check.
        root: A prefix that the verdict leaves out of paths.

    >>> judge_success(Inventory(3, {"results-final.html": ""}))
    Verdict(state='partial', reason='anyone could have written results-final.html')
    """
    clauses = list(missing)
    if foreign := [_quote(path.removeprefix(root)) for path in files.foreign]:
        more = f" and {len(foreign) - _MAX_NAMED_FOREIGN} more" if len(foreign) > _MAX_NAMED_FOREIGN else ""
        clauses.insert(0, f"anyone could have written {', '.join(foreign[:_MAX_NAMED_FOREIGN])}{more}")
    return Verdict("partial", "; ".join(clauses)) if clauses else Verdict("genuine")


def judge_error(error: FlobcError) -> Verdict:
    """Return the verdict of a verification that has ended with this error."""
    if isinstance(error, IncompleteError | VersionError):
        return Verdict("partial", str(error))
    return Verdict("forged" if isinstance(error, VerificationError) else "unreachable", str(error))


def describe_unchecked(files: Inventory, root: str = "") -> str:
    """Return the files that are not proven, without the prefix ``root``, or an empty text."""
    # Group the unchecked files by their pattern and by the part of them that is not proven (empty: the whole file).
    groups: dict[tuple[str, str], list[str]] = defaultdict(list)
    for path, part in files.unchecked.items():
        name = path.removeprefix(root)
        groups[_SERIAL.sub("*", name), part].append(name)

    shown = []
    for (pattern, part), names in groups.items():
        texts = [f"{len(names)} files {_quote(pattern)}"] if len(names) > _MAX_LISTED_FILES else map(_quote, names)
        shown += [f"{text} ({part})" if part else text for text in texts]
    return ", ".join(shown)


def _quote(name: str) -> str:
    """Quote an unusual file name. A forger chooses these names, and they must not read like our own words."""
    return name if re.fullmatch(r"[\w./*:-]+", name, re.ASCII) else ascii(name)
