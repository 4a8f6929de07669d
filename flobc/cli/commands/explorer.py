"""``flobc explorer``: show a chain as web pages until Ctrl-C."""

from __future__ import annotations

import threading
from pathlib import Path

from flobc.chain.offchain_metadata import Annotations, find_annotations
from flobc.cli.chain_location import ChainLocation, chain_argument, read_genesis
from flobc.cli.click_extensions import command, option
from flobc.cli.output import Console
from flobc.cli.shared_options import DEFAULT_PORT, PORT, genesis_option
from flobc.config.value_types import text
from flobc.errors import TransientError, UsageError
from flobc.extras import require_extras


@command(example="explorer ledger-0:7100 --genesis chain")
@chain_argument
@genesis_option()
@option("--host", text("a host", metavar="HOST"), "host to listen on", default="127.0.0.1")
@option("--port", PORT, "port to listen on; 0 for any free port", default=DEFAULT_PORT)
def explorer(location: ChainLocation, genesis_path: Path | None, host: str, port: int, console: Console) -> None:
    """Show a chain and its training as web pages, until Ctrl-C.

    PATH is a run, a system, an exported chain, or ledgers as HOST:PORT,HOST:PORT (default: the newest run).
    With ledgers, give --genesis too, or a dishonest ledger could show another chain.
    """
    require_extras("explorer")
    is_served = bool(location.addresses)
    if genesis_path is not None and not is_served:
        raise UsageError(
            "--genesis is only for chains that ledgers serve. A directory or an export contains its genesis; leave "
            "--genesis out."
        )
    genesis = None if genesis_path is None else read_genesis(genesis_path)
    reader = location.watch(genesis)
    from flobc.explorer.server import WebServer  # noqa: PLC0415
    from flobc.explorer.state import Explorer  # noqa: PLC0415 - loads the web's libraries

    try:
        annotations = location.read_annotations(reader)
    except TransientError:  # the explorer itself waits for the ledgers
        console.warn("No ledger answers, so the pages will lack a study's names; start again later to see them.")
        annotations = Annotations() if location.path is None else find_annotations(location.path)
    server = WebServer(Explorer(reader, is_trusted=genesis is not None or not is_served, annotations=annotations))
    try:
        address = server.start(f"{host}:{port}")
        data = {"address": address, "source": reader.name}
        console.answer(data, f"Open {reader.name} in a browser: {address}")
        console.say("Press Ctrl-C to stop.")
        threading.Event().wait()
    finally:
        server.stop()
