"""The explorer service: follows the ledgers of a chain, and serves its pages."""

import logging
from dataclasses import replace

from flobc.chain.annotations import Annotations
from flobc.chain.offchain_metadata import load_sites_file
from flobc.chain.readers.remote_ledgers import watch_ledgers
from flobc.explorer.server import WebServer
from flobc.explorer.state import Explorer
from flobc.runtime.disk_usage import DiskUsageMonitor
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.settings import ExplorerSettings, split_addresses
from flobc.runtime.study_guard import ServiceChain, load_chain

logger = logging.getLogger(__name__)


def run_explorer(settings: ExplorerSettings, loop: EventLoop) -> None:
    """Load a chain, follow its ledgers, and serve its pages until a signal or an error stops the loop.

    Args:
        settings: Where to find the chain and its ledgers, and where to serve the pages.
        loop: The service's event loop. The web server and the chain's follower have threads of their own.

    Raises:
        FlobcError: After an error that a retry cannot fix.
    """
    # Load the settings for HTTPS, the chain, and what the pages show beside its blocks.
    certificate_and_key = settings.get_certificate_and_key()
    password = settings.read_web_password()
    chain = load_chain(settings)
    annotations = _build_annotations(chain, settings)

    # Follow the ledgers. The genesis is trusted, because it comes from the operator and not from a ledger.
    addresses = split_addresses(settings.ledgers)
    reader = watch_ledgers(addresses, settings.build_tls(), chain.genesis, reports=loop.connections)
    explorer = Explorer(reader, is_trusted=True, directory=settings.data, meter=loop.metrics, annotations=annotations)
    server = WebServer(explorer, certificate_and_key, password)

    # Serve the pages, and report how full the data directory's disk is, until the loop stops.
    try:
        address = server.start(settings.listen)
        logger.info("serving the explorer on %s", address)
        if settings.data is not None:
            DiskUsageMonitor(loop.metrics, settings.data).watch(loop)
        loop.run()
    finally:
        server.stop()  # this also closes the explorer and its reader


def _build_annotations(chain: ServiceChain, settings: ExplorerSettings) -> Annotations:
    """Return what the pages show beside the blocks. A study's sites win over those in FLOBC_SITES."""
    sites = () if settings.sites is None else load_sites_file(settings.sites)
    return replace(
        chain.annotations,
        sites=chain.annotations.sites or sites,
        rounds=chain.limit_rounds(settings.rounds) or None,
        experiment=settings.experiment,
    )
