"""Account for every file that a verifier was given (CHAIN-41).

Theory of operation: a verifier lists all files first, and then removes those that a check has proven. It names the
rest. So a file that no check knows is named, whatever it is called and whichever kind of folder it is in.

A long list can hide a forged page. So unchecked files that are not FLoBC's own bookkeeping are *foreign*, and a
verifier names them in its verdict (CHAIN-60). The rule lists what is harmless, because a forger can rename a page.
"""

import os
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from flobc.errors import DataError

MISSING = "missing"
_BOOKKEEPING = re.compile(
    r"""(.*/)?(
        [^./]+                                                  # no suffix, such as a log
        | (nodes|kafka|redis|keys|data|initial|best|traces|tls)/  # a system's folders, which are named as a whole
        | [^/]+\.(block|model|payload|state|step|seal|plan|key|log|end|sig)
        | (settings|task|encoding|masks|sites|site_nodes|shards|system|manifest|tests|secrets|study|flobc-results)\.json
        | names\.json                                           # of an earlier protocol version
        | parts\.json | code/.+\.(py|toml) | code/requirements\.txt | code/[^/]+\.common\.json
        | rounds\.jsonl | machines\.txt | scenario\.yaml | common-examples\.npz
        | \.[^/]+ | \.git/.+                                    # hidden files of other tools
    )""",
    re.VERBOSE,
)
"""The files that FLoBC keeps beside a chain for its own use. Nobody takes one of them for a result or a model."""


@dataclass(frozen=True)
class Inventory:
    """What a verification says about files.

    Attributes:
        proven: The number of files whose whole content is proven.
        unchecked: All other files by path. The value says which part is not proven, or is empty for the whole file.
            An entry of a zip file has the path ``FILE/ENTRY``.
    """

    proven: int = 0
    unchecked: Mapping[str, str] = field(default_factory=dict)

    @property
    def foreign(self) -> list[str]:
        """The wholly unchecked files that a reader could take for proven results or models. Pages come first.

        The model card (README.md) beside a verified manifest is left out, because every exported model has one.
        """
        partly_checked = [name for name, unproven_part in self.unchecked.items() if unproven_part]
        wholly_unchecked = [name for name, unproven_part in self.unchecked.items() if not unproven_part]

        manifests = [name for name in partly_checked if name.endswith("flobc.json")]
        model_cards = {f"{manifest.removesuffix('flobc.json')}README.md" for manifest in manifests}

        names = [name for name in wholly_unchecked if name not in model_cards and not _BOOKKEEPING.fullmatch(name)]
        return sorted(names, key=lambda name: ".htm" not in name)

    def join(self, other: Inventory, folder: str = "") -> Inventory:
        """Return these files with the ``other`` ones, whose paths start at ``folder``."""
        moved = {"/".join(filter(None, (folder, name))): part for name, part in other.unchecked.items()}
        return Inventory(self.proven + other.proven, {**self.unchecked, **moved})


def build_inventory(present: Iterable[str], proven: Collection[str], parts: Mapping[str, str] = {}) -> Inventory:
    """Return which files are proven, and which are not.

    Args:
        present: The paths of all files.
        proven: The paths that a check has proven. They need not all be present.
        parts: What is not proven of some files, in words, by path.

    Examples:
        >>> build_inventory(["genesis", "log", "notes"], {"genesis", "log"}, {"log": "its end"})
        Inventory(proven=1, unchecked={'log': 'its end', 'notes': ''})
    """
    names = set(present)
    unchecked = dict.fromkeys(names.difference(proven), "") | dict(parts)
    return Inventory(len(names - unchecked.keys()), dict(sorted(unchecked.items())))


def list_files(folder: Path) -> Iterator[str]:
    """Yield the relative path of every file, link and unreadable subfolder below a folder. No link is followed."""
    pending_folders = [""]
    while pending_folders:
        prefix = pending_folders.pop()
        try:
            entries = list(os.scandir(folder / prefix))
        except OSError:  # an unreadable folder may hold anything, so the folder itself is reported
            yield prefix or "./"
            continue

        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                pending_folders.append(f"{prefix}{entry.name}/")
            else:
                yield f"{prefix}{entry.name}"


def require_regular_files(folder: Path) -> None:
    """Check that a folder has no link, which leads to other files, and no pipe, which blocks.

    Hidden files at the root are exempt. They belong to tools such as Git, and no check opens them.

    Raises:
        DataError: An entry is neither a regular file nor a readable folder.
    """
    for name in sorted(name for name in list_files(folder) if not name.startswith(".")):
        if (folder / name).is_symlink():
            raise DataError(f"{name!r} is a symbolic link, so verify and use a copy without links (cp -rL)")
        if not (folder / name).is_file():
            raise DataError(f"{name!r} is neither a regular file nor a readable folder")
