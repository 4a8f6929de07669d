"""What is wrong with a service, in one file of its data directory: for ``flobc doctor``, ``flobc status`` and sites.

Each kind of problem has one monitor, which replaces all problems of that kind whenever it knows better. Until then
they stay, also after a restart.
"""

import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal, get_args

from pydantic import TypeAdapter, ValidationError

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.errors import DataError
from flobc.host.documents import read_document

FILE_NAME = "problems"
"""Name of the file in a service's data directory. It exists only while there are problems."""

Kind = Literal[
    "not-taking-part", "backdoors", "connections", "floods", "log-mismatch", "common-examples-unused", "tracking"
]
"""The kinds of problems, in the order in which they are shown."""
_OWN_FILES: tuple[Kind, ...] = ("backdoors", "log-mismatch")
"""FLoBC 3.0 kept each kind in a file of its name. A start may not find these two again, so their files are read."""


@dataclass(frozen=True)
class Problem:
    """One thing that is wrong with a service.

    Attributes:
        kind: What its monitor watches.
        sentence: What is wrong, and what to do.
        node: Which of the service's nodes does not take part; empty for the other kinds.
        reported_s: When it was last reported, in seconds since 1970.
    """

    kind: Kind
    sentence: str
    node: str = ""
    reported_s: float = field(default_factory=time.time, compare=False)


_FILE = TypeAdapter(list[Problem])


class ProblemFile:
    """The problems of this service. Any thread may call the methods. Without a ``directory``, no file is written."""

    def __init__(self, directory: Path | None = None) -> None:
        self._directory = directory
        self._problems = [] if directory is None else read_problems(directory)
        self._lock = threading.Lock()

    def get(self, kind: Kind) -> list[Problem]:
        """Return the problems of one kind."""
        return [problem for problem in self._problems if problem.kind == kind]

    def replace(self, kind: Kind, problems: Iterable[Problem]) -> None:
        """Replace all problems of one kind."""
        with self._lock:
            others = [problem for problem in self._problems if problem.kind != kind]
            self._problems = sorted([*others, *problems], key=lambda problem: get_args(Kind).index(problem.kind))
            if self._directory is not None:
                with suppress(OSError):  # other parts report a full disk
                    self._write(self._directory)

    def report(self, kind: Kind, sentences: Iterable[str]) -> None:
        """Like ``replace``, for problems of the whole service."""
        self.replace(kind, [Problem(kind, sentence) for sentence in sentences])

    def _write(self, directory: Path) -> None:
        if self._problems:
            write_atomically(directory / FILE_NAME, [_FILE.dump_json(self._problems), b"\n"], fsync=False)
        else:
            (directory / FILE_NAME).unlink(missing_ok=True)
        for name in _OWN_FILES:
            (directory / name).unlink(missing_ok=True)


def decode_problems(data: bytes | str) -> list[Problem]:
    """Return the problems in the contents of a file. A damaged file has none."""
    try:
        return _FILE.validate_json(data)
    except ValidationError:
        return []


def read_problems(directory: Path, kind: Kind | None = None) -> list[Problem]:
    """Return the problems of the service with this data directory: all, or those of one kind."""
    try:
        problems = decode_problems(read_document(directory / FILE_NAME))
    except OSError, DataError:
        problems = [problem for own_kind in _OWN_FILES for problem in _read_own_file(directory, own_kind)]
    return [problem for problem in problems if kind in (None, problem.kind)]


def _read_own_file(directory: Path, kind: Kind) -> list[Problem]:
    path = directory / kind
    try:
        return [Problem(kind, line, reported_s=path.stat().st_mtime) for line in path.read_text().splitlines()]
    except OSError, UnicodeDecodeError:
        return []
