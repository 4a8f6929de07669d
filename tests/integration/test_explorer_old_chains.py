"""The explorer shows the chains of earlier releases, and the browser verifies their blocks (CHAIN-40)."""

from contextlib import contextmanager

import httpx
import pytest
from playwright.sync_api import expect

from flobc.chain.locations import open_location
from flobc.chain.offchain_metadata import find_annotations
from flobc.explorer.server import WebServer
from flobc.explorer.state import Explorer
from tests.releases.samples import ALL, OLD, read_answer, unpack_sample
from tests.support.browser import open_browser, open_page
from tests.support.waiting import wait_until


@contextmanager
def serving(root):
    explorer = Explorer(open_location(str(root), lambda: None), True, annotations=find_annotations(root))
    server = WebServer(explorer)
    try:
        address = server.start("127.0.0.1:0")
        wait_until(lambda: explorer.follower.condition.word == "live", "the index")
        yield address, explorer.reader
    finally:
        server.stop()


@pytest.mark.parametrize("chain", ["coded", "system"])
@pytest.mark.parametrize("release", OLD)
def test_every_page_shows_the_chain_and_says_what_it_lacks(release, chain, tmp_path):
    stored = unpack_sample(release, tmp_path)
    (statement,) = read_answer(stored, f"chain contribution {chain}")
    with serving(stored / chain) as (address, reader), httpx.Client(base_url=address) as client:
        first = statement["contributions"][0]
        paths = ("/", "/blocks", "/blocks/1", "/health", "/trainers", f"/trainers/{first['key']}", "/contribution")
        paths += ("/validators", f"/validators/{reader.genesis.validators[0].hex()}", "/training", "/verify")
        pages = {path: client.get(path).raise_for_status().text for path in paths}

    assert not [path for path, text in pages.items() if f"only FLoBC {release} from commit" not in text]
    assert not [path for path, text in pages.items() if "BROKEN" in text]
    assert f"{first['contribution']:.4g}" in pages["/contribution"]
    assert all(f'href="/trainers/{row["key"]}"' in pages["/trainers"] for row in statement["contributions"])
    assert "trainer-1" in pages["/trainers"]


@pytest.mark.parametrize("release", ALL)
def test_an_archive_is_shown_as_one_chain(release, tmp_path):
    stored = unpack_sample(release, tmp_path)
    with serving(stored / "archive") as (address, _), httpx.Client(base_url=address) as client:
        pages = [client.get(path).raise_for_status().text for path in ("/", "/blocks/1", "/blocks/4", "/trainers")]
    assert not [text for text in pages if "BROKEN" in text]
    assert read_answer(stored, "verify run")[0]["head"] in pages[2]


@pytest.mark.slow
def test_the_browser_verifies_old_blocks_and_finds_a_page_that_lies(tmp_path):
    def falsify(route):
        answer = route.fetch()
        route.fulfill(response=answer, body=answer.text().replace("identical to another update", "used"))

    with open_browser() as browser:
        for release in OLD:
            stored = unpack_sample(release, tmp_path / release)
            with serving(stored / "idle") as (address, reader), open_page(browser, address) as (page, complaints):
                updates = [f"/updates/{decision.update.hex()}" for decision in reader.block(2).body.decisions]
                for path in ("/blocks/1", "/blocks/2", *updates):
                    page.goto(path)
                    expect(page.locator("#checks")).to_contain_text("Verified in your browser")
                assert not complaints

                page.route("**/blocks/2", falsify)
                page.goto("/blocks/2")
                expect(page.locator("#checks")).to_contain_text("BROKEN")
