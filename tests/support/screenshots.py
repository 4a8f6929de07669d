"""Photographs the explorer's pages for the documentation, from a chain that ``flobc run`` or ``flobc up`` has made.

Usage: python -m tests.support.screenshots [--dir DIR] [--out docs/screenshots]
"""

import argparse
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from playwright.sync_api import Page

from flobc.chain.readers import open_chain
from flobc.explorer.local_pages import serving_locally
from flobc.explorer.server import WebServer
from flobc.explorer.state import Explorer
from flobc.learning.tasks import get_task
from flobc.studies.site.steward_pages import StewardPages
from flobc.study_proof.stored_study import read_annotations
from tests.support.browser import open_browser, open_page
from tests.support.memory_sites import memory_sites
from tests.support.study_chain import export_study

VIEW = {"width": 1100, "height": 860}
FIRST_SCREEN = {"width": 1100, "height": 722}


def take(page: Page, path: str, file: Path, top: str = "body") -> None:
    page.goto(path)
    if page.locator("#checks").count():
        page.wait_for_selector("#checks.good")
    page.wait_for_selector("#verdict:not([data-state=checking])")
    page.eval_on_selector(top, "element => element.scrollIntoView()")
    page.screenshot(path=file)
    print(file)


@contextmanager
def exploring(path: Path) -> Iterator[tuple[Explorer, Page]]:
    reader = open_chain(path)
    explorer = Explorer(reader, is_trusted=True, annotations=read_annotations(reader, path))
    server = WebServer(explorer)
    address = server.start("127.0.0.1:0")
    try:
        while explorer.follower.condition.word != "live":
            time.sleep(0.1)
        with open_browser() as browser, open_page(browser, address) as (page, _):
            page.set_viewport_size(VIEW)
            yield explorer, page
    finally:
        server.stop()


def take_run(root: Path, out: Path) -> None:
    with exploring(root) as (explorer, page):
        height = explorer.index.height
        page.set_viewport_size(FIRST_SCREEN)
        take(page, "/", out / "explorer-overview.png")
        page.set_viewport_size(VIEW)
        take(page, "/trainers", out / "explorer-trainers.png")
        take(page, f"/blocks/{height}", out / "explorer-block.png")
        take(page, "/contribution", out / "explorer-contribution.png", "#range")
        page.emulate_media(color_scheme="dark")
        take(page, "/training", out / "explorer-training-dark.png")


def take_study(out: Path) -> None:
    """Train a study of three sites, and photograph its first page."""
    with TemporaryDirectory() as folder:
        file = Path(folder, "study.flobc.zip")
        purpose = "Read the handwritten digits on the forms of our patients."
        export_study(
            file,
            8,
            get_task("digits"),
            rounds=12,
            purpose=purpose,
            files=None,
            name="handwriting",
        )
        with exploring(file) as (_, page):
            take(page, "/", out / "explorer-study.png")


def take_steward(out: Path) -> None:
    """Photograph the page of a site at which a study waits, while a member is offline."""
    with TemporaryDirectory() as folder, memory_sites(Path(folder)) as sites:
        sites.propose()
        sites.lose("west")
        pages = StewardPages(sites["south"].files, "--dir /srv/south")
        with (
            serving_locally(pages.resolve, "127.0.0.1", 0) as address,
            open_browser() as browser,
            open_page(browser, address) as (page, _),
        ):
            page.goto("/", wait_until="networkidle")
            page.screenshot(path=out / "explorer-steward.png")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument(
        "--dir", type=Path, help="a run's directory; without it, only a study and a site are photographed"
    )
    parser.add_argument("--out", type=Path, default=Path("docs/screenshots"))
    options = parser.parse_args()
    options.out.mkdir(parents=True, exist_ok=True)
    take_study(options.out)
    take_steward(options.out)
    if options.dir is not None:
        take_run(options.dir, options.out)


if __name__ == "__main__":
    main()
