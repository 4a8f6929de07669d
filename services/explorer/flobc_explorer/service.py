"""The explorer service: follows the ledgers of a chain, and serves its pages."""

from __future__ import annotations

import logging
from dataclasses import replace

from flobc.chain.offchain_metadata import load_sites_file
from flobc.chain.readers.remote_ledgers import watch_ledgers
from flobc.explorer.server import WebServer
from flobc.explorer.state import Explorer
from flobc.runtime.disk_usage import DiskUsageMonitor
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.settings import ExplorerSettings, split_addresses
from flobc.runtime.study_guard import load_chain

logger = logging.getLogger(__name__)


def run_explorer(settings: ExplorerSettings, loop: EventLoop) -> None:
    """Run an explorer until the loop stops. **Raises** FlobcError after an error that a retry cannot fix."""
    files = settings.get_web_files()
    chain = load_chain(settings)
    reader = watch_ledgers(split_addresses(settings.ledgers), settings.build_tls(), chain.genesis)
    sites = () if settings.sites is None else load_sites_file(settings.sites)
    annotations = replace(
        chain.annotations,
        sites=chain.annotations.sites or sites,
        rounds=chain.limit_rounds(settings.rounds) or None,
        experiment=settings.experiment,
    )
    server = WebServer(Explorer(reader, True, settings.data, loop.metrics, annotations), files)
    try:
        logger.info("serving the explorer on %s", server.start(settings.listen))
        if settings.data is not None:
            DiskUsageMonitor(loop.metrics, settings.data).watch(loop)
        loop.run()
    finally:
        server.stop()
