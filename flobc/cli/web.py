"""``flobc explorer`` and ``flobc run --web``: show a chain as web pages until Ctrl-C."""

from __future__ import annotations

import importlib.util
import sys
import threading
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from flobc.chain.annotations import Annotations, find_notes
from flobc.cli.output import Talk, answer, require_packages
from flobc.cli.places import choose_path, open_growing_chain, read_addresses, read_genesis
from flobc.errors import UsageError

if TYPE_CHECKING:
    from flobc.explorer.background_process import BackgroundExplorer

NEEDED = ("jinja2", "starlette", "uvicorn")
DEFAULT_PORT = 8080


def execute_explorer(arguments: Namespace) -> int:
    """Serve pages until Ctrl-C."""
    require_packages("The explorer", "explorer", *NEEDED)
    if arguments.ledger is not None:
        if arguments.path is not None or arguments.dir is not None:
            raise UsageError("--ledger, --dir and PATH mean the same; give only one of them.")
        arguments.path = arguments.ledger
        if not read_addresses(arguments):
            raise UsageError(f"--ledger {arguments.ledger!r} is not an address; write HOST:PORT,HOST:PORT.")
    is_served = bool(read_addresses(arguments))
    if arguments.genesis is not None and not is_served:
        raise UsageError(
            "--genesis is only for chains that ledgers serve. A directory or an export contains its genesis; leave "
            "--genesis out."
        )
    genesis = None if arguments.genesis is None else read_genesis(arguments.genesis)
    source = open_growing_chain(arguments, genesis)
    from flobc.explorer.server import WebServer  # noqa: PLC0415
    from flobc.explorer.state import Explorer  # noqa: PLC0415 - loads the web's libraries

    notes = Annotations() if is_served else find_notes(choose_path(arguments))
    server = WebServer(Explorer(source, is_trusted=genesis is not None or not is_served, notes=notes))
    try:
        address = server.start(f"{arguments.host}:{arguments.port}")
        data = {"address": address, "source": source.name}
        answer(arguments, data, f"Open {source.name} in a browser: {address}")
        Talk(arguments.quiet).say("Press Ctrl-C to stop.")
        threading.Event().wait()
    finally:
        server.stop()
    return 0


def is_web_installed() -> bool:
    """Return whether the libraries of the extra ``explorer`` are installed."""
    return all(importlib.util.find_spec(name) is not None for name in NEEDED)


@contextmanager
def open_run_pages(arguments: Namespace, talk: Talk) -> Iterator[BackgroundExplorer | None]:
    """Yield the explorer of a run, whose port is already open. Without ``--web``, yield None.

    After a successful run at a terminal, the pages stay up until Ctrl-C. **Raises** UsageError if the port is taken or
    the libraries are missing.
    """
    if not arguments.web:
        if arguments.web_port is not None or arguments.no_wait:
            raise UsageError("--web-port and --no-wait require --web; add --web, or leave out the other two.")
        yield None
        return
    require_packages("--web", "explorer", *NEEDED)
    from flobc.explorer.background_process import BackgroundExplorer  # noqa: PLC0415 - loads the whole library

    explorer = BackgroundExplorer(DEFAULT_PORT if arguments.web_port is None else arguments.web_port)
    try:
        yield explorer
        if is_attended() and not arguments.no_wait:
            talk.say(f"The run has ended; its pages stay up at {explorer.address} until Ctrl-C.")
            with suppress(KeyboardInterrupt):
                explorer.wait()
    finally:
        explorer.stop()


def is_attended() -> bool:
    """Return whether the command runs at a terminal. In a script, commands must end by themselves."""
    return sys.stdin is not None and sys.stdin.isatty() and sys.stderr.isatty()
