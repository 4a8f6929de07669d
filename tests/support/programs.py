"""Servers that a test starts from a program on the PATH."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from flobc.adapters.detached_processes import DetachedProcess, is_port_open

_START_S = 30


def find_program(*names: str) -> str:
    """The first of these programs that is installed; without any, the test is skipped."""
    path = f"{os.environ.get('PATH', '')}{os.pathsep}/usr/sbin"
    program = next(filter(None, (shutil.which(name, path=path) for name in names)), None)
    if program is None:
        pytest.skip(f"There is no {' or '.join(names)} on the PATH.")
    return program


@contextmanager
def serving(folder: Path, port: int, *command: object) -> Iterator[DetachedProcess]:
    """Run a server for the length of the block, which begins when it listens at ``port``."""
    process = DetachedProcess(str(command[0]), folder / f"{port}.pid", folder / f"{port}.log")
    process.start([str(word) for word in command])
    try:
        process.wait_until(lambda: is_port_open("127.0.0.1", port), _START_S)
        yield process
    finally:
        process.kill()
