"""``flobc explorer``: show a chain, a site or a study's results as web pages until Ctrl-C."""

import threading
from dataclasses import replace
from functools import partial
from pathlib import Path

from flobc.adapters.filesystem.key_files import generate_password
from flobc.chain.annotations import Annotations
from flobc.chain.local_system_directory import is_served, is_system_directory
from flobc.chain.locations import open_segments
from flobc.chain.model_folder import is_study_folder
from flobc.chain.offchain_metadata import find_annotations
from flobc.cli.chain_location import ChainLocation, chain_argument, read_genesis
from flobc.cli.click_extensions import command, option
from flobc.cli.output import Console
from flobc.cli.shared_options import DEFAULT_PORT, PORT, genesis_option
from flobc.cli.site_location import SiteLocation
from flobc.config.value_types import text
from flobc.errors import TransientError, UsageError
from flobc.explorer.login import build_link
from flobc.extras import require_extras
from flobc.studies.site.directory import POLICY
from flobc.studies.site.public_files import read_overview


@command(example="explorer ledger-0:7100 --genesis chain")
@chain_argument
@genesis_option()
@option("--host", text("a host", metavar="HOST"), "host to listen on", default="127.0.0.1")
@option("--port", PORT, "port to listen on; 0 for any free port", default=DEFAULT_PORT)
def explorer(location: ChainLocation, genesis_path: Path | None, host: str, port: int, console: Console) -> None:
    """Show a chain, a site or a study's results as web pages, until Ctrl-C.

    PATH is a run, a system, an exported chain, or ledgers as HOST:PORT,HOST:PORT (default: the newest run).
    With ledgers, give --genesis too, or a dishonest ledger could show another chain.
    For a site's directory or release, this shows the steward's page. For a study's export, it shows the results.
    """
    require_extras("explorer")
    is_stewards_page = location.path_argument is None and location.release.is_site
    if genesis_path is not None and (is_stewards_page or not location.addresses):
        raise UsageError(
            "--genesis is only for chains that ledgers serve. A directory or an export contains its genesis; leave "
            "--genesis out."
        )

    if is_stewards_page:
        _show_site(SiteLocation(None, location.release), host, port, console)
    elif location.path is not None and (location.path / POLICY).exists():
        _show_site(SiteLocation(location.path, location.release), host, port, console)
    elif location.path is not None and is_study_folder(location.path):
        _show_results(location.path, host, port, console)
    else:
        _show_chain(location, genesis_path, host, port, console)


def _show_site(location: SiteLocation, host: str, port: int, console: Console) -> None:
    from flobc.explorer.local_pages import serving_locally  # noqa: PLC0415 - loads the web's libraries
    from flobc.studies.site.steward_pages import StewardPages  # noqa: PLC0415

    with location.open() as client:
        name = read_overview(client).name
        pages = StewardPages(client, location.describe_options(), location.root)
        password = generate_password()
        with serving_locally(pages.resolve, host, port, password) as url:
            _announce_and_wait(f"the site {name}", build_link(url, password), console)


def _show_results(folder: Path, host: str, port: int, console: Console) -> None:
    """Verify a study's exported folder, and serve its results page until Ctrl-C."""
    from flobc.chain.model_folder import CHAIN  # noqa: PLC0415
    from flobc.explorer.local_pages import serving_locally  # noqa: PLC0415 - loads the web's libraries
    from flobc.studies.page.results_page import PAGE, add_verdict, render_results  # noqa: PLC0415
    from flobc.studies.site.steward_pages import find_result  # noqa: PLC0415
    from flobc.studies.site.study_export import verify_export  # noqa: PLC0415

    report = verify_export(folder)
    results = report.results
    files = render_results(results)
    files[PAGE] = add_verdict(files[PAGE], report.verdict)
    if report.verdict.state != "genuine":
        console.warn(f"{report.verdict.title}: {report.verdict.reason.removesuffix('.')}.")
    password = generate_password()
    with serving_locally(partial(find_result, files), host, port, password) as url:
        console.say("The reports are signed by the federation that the page names; compare its id with a member's.")
        for chain in sorted(folder.rglob(CHAIN)):
            # Anyone can add a file to the folder. An empty text means that no part of the file was verified.
            unchecked_part = report.files.unchecked.get(chain.relative_to(folder).as_posix())
            if unchecked_part != "":
                console.say(f"See the training with: flobc explorer {chain}")
        _announce_and_wait(f"the results of {results.title}", build_link(url, password), console)


def _announce_and_wait(source: str, address: str, console: Console) -> None:
    console.answer({"address": address, "source": source}, f"Open {source} in a browser: {address}")
    console.say("Press Ctrl-C to stop.")
    threading.Event().wait()


def _show_chain(location: ChainLocation, genesis_path: Path | None, host: str, port: int, console: Console) -> None:
    """Serve the explorer's pages for a chain until Ctrl-C."""
    # The genesis is trusted unless it comes from ledgers that the user named only by their addresses. A release needs
    # no --genesis, because an attacker who can change its ledgers can change its genesis too.
    is_trusted = genesis_path is not None or location.release.name is not None or not location.addresses
    genesis = None if genesis_path is None else read_genesis(genesis_path)
    reader = location.watch(genesis)
    from flobc.explorer.server import WebServer  # noqa: PLC0415
    from flobc.explorer.state import Explorer  # noqa: PLC0415 - loads the web's libraries

    try:
        annotations = location.read_annotations(reader)
    except TransientError:  # the explorer itself waits for the ledgers
        console.warn("No ledger answers, so the pages will lack the chain's study, if it has one; start again later.")
        annotations = Annotations(reader.genesis.names) if location.path is None else find_annotations(location.path)
    if location.release.name is not None and location.addresses:
        annotations = replace(annotations, experiment=location.release.deployed.describe_experiment())

    # A path is verified exactly as by the command, with the log of a system and the files beside an archive.
    path = location.path
    open_whole = None if path is None else partial(open_segments, [location.text], lambda: None)

    def is_stopped() -> bool:
        return path is not None and is_system_directory(path) and not is_served(path)

    pages = Explorer(reader, is_trusted, annotations=annotations, open_segments=open_whole, is_stopped=is_stopped)
    password = generate_password()
    server = WebServer(pages, password=password)
    try:
        _announce_and_wait(location.describe(reader), build_link(server.start(f"{host}:{port}"), password), console)
    finally:
        server.stop()
