"""The explorer of a running system, in a real browser."""

import csv
import dataclasses
import functools
import hashlib
import json
import re
import time
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, Route, expect

from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.redis.client import RedisClient
from flobc.adapters.redis.settings import RedisSettings
from flobc.adapters.redis.stores import get_prefix
from flobc.chain.run_directory import load_genesis
from flobc.protocol.blocks import Block
from flobc.protocol.encoding import decode, encode
from tests.support.browser import DESK, PHONE, list_serious_findings, open_browser, open_page
from tests.support.system import OPTIONS, WholeSystem, whole_system

pytestmark = pytest.mark.slow

PATIENCE_MS = 60_000.0
FORGED = 2
"""The block that is forged in Redis; tests before that leave it alone."""

expect.set_options(timeout=PATIENCE_MS)


@pytest.fixture(scope="module")
def system(tmp_path_factory: pytest.TempPathFactory, kafka_address: str) -> Iterator[WholeSystem]:
    """A system as ``flobc up`` starts it, explorer included."""
    root = tmp_path_factory.mktemp("explored") / "chain"
    with whole_system(root, (*OPTIONS, "--validators", "2"), ledgers=1, explorer=True, kafka=kafka_address) as actual:
        actual.wait_for_height(5)
        yield actual


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with open_browser() as actual:
        yield actual


@pytest.fixture
def page(system: WholeSystem, browser: Browser) -> Iterator[Page]:
    with open_page(browser, system.explorer_link) as (actual, _):
        yield actual


def read_block(system: WholeSystem, height: int) -> Block:
    client = LedgerClient(system.plan.ledgers)
    try:
        block = client.get_block(height)
    finally:
        client.close()
    assert block is not None
    return block


def list_paths(system: WholeSystem) -> list[str]:
    block, genesis = read_block(system, 3), load_genesis(system.root)
    return [
        "/",
        "/blocks",
        "/blocks/3",
        f"/updates/{block.body.decisions[0].update.hex()}",
        "/trainers",
        f"/trainers/{genesis.trainers[0].hex()}",
        "/validators",
        f"/validators/{genesis.validators[0].hex()}",
        "/health",
        "/training",
        "/verify",
        "/search",
    ]


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_each_page_is_accessible(system: WholeSystem, browser: Browser, scheme: str) -> None:
    """On a desk and on a phone of 360 px, without serious findings of axe and without a script's error."""
    with open_page(browser, system.explorer_link) as (page, complaints):
        page.emulate_media(color_scheme="dark" if scheme == "dark" else "light")
        for path in list_paths(system):
            page.set_viewport_size(PHONE if scheme == "dark" else DESK)
            page.goto(path)
            expect(page.locator("h1")).to_be_visible()
            if scheme == "light" or path in ("/", "/blocks/3", "/training"):
                assert list_serious_findings(page) == [], path
            page.set_viewport_size(PHONE)
            assert page.evaluate("document.documentElement.scrollWidth") <= PHONE["width"], path
        back = page.evaluate("getComputedStyle(document.body).backgroundColor")
        assert (back == "rgb(255, 255, 255)") == (scheme == "light")
    assert complaints == []


def test_the_overview_follows_the_chain_by_itself(system: WholeSystem, page: Page) -> None:
    page.goto("/")
    before = int(page.inner_text("#height"))
    system.wait_for_blocks(2)
    page.wait_for_function("before => Number(document.getElementById('height').textContent) >= before + 2", arg=before)

    # It goes on while somebody has clicked a table, and has scrolled it sideways.
    page.set_viewport_size(PHONE)
    table = page.locator("#blocks .wide")
    table.focus()
    scrolled = table.evaluate("table => { table.scrollLeft = 40; return table.scrollLeft }")
    held = int(page.inner_text("#height"))
    system.wait_for_blocks(2)
    page.wait_for_function("held => Number(document.getElementById('height').textContent) > held", arg=held)
    expect(table).to_be_focused()
    assert table.evaluate("table => table.scrollLeft") == scrolled > 0


def test_blocks_and_updates_are_checked_in_the_browser(system: WholeSystem, page: Page) -> None:
    """CHAIN-7, CHAIN-8: also on a page that is no secure context, where the browser has no SHA-256 to offer."""
    for path in list_paths(system)[2:4]:
        page.goto(path)
        expect(page.locator("#checks.good")).to_contain_text("Verified in your browser")
    page.goto("/blocks/3")
    page.get_by_role("link", name="Block 4").click()
    expect(page.locator("h1")).to_have_text("Block 4")
    expect(page.locator("#checks.good")).to_be_visible()


def flip(text: str, place: int) -> str:
    return text[:place] + ("0" if text[place] != "0" else "1") + text[place + 1 :]


@pytest.mark.parametrize("part", ["header", "decisions", "seals", "next_parent"])
def test_bytes_that_are_not_those_that_were_sealed_are_broken(page: Page, part: str) -> None:
    def forge(route: Route) -> None:
        actual = route.fetch().json()
        actual[part] = flip(actual[part], 70) if part == "header" else forge_digest(actual[part])
        route.fulfill(json=actual)

    def forge_digest(value: str | list[str]) -> str | list[str]:
        return flip(value, 3) if isinstance(value, str) else [flip(value[0], 3), *value[1:]]

    page.route("**/blocks/3/bytes", forge)
    page.goto("/blocks/3")
    expect(page.locator("#checks.bad")).to_contain_text("BROKEN")


@pytest.mark.parametrize("field", ["parent", "height", "model", "metric", "row"])
def test_a_page_that_differs_from_the_signed_bytes_is_broken(page: Page, field: str) -> None:
    def forge(route: Route) -> None:
        answer = route.fetch()
        attribute = {"metric": 'data-millionths="metric">', "row": '<td class="n">'}.get(
            field, f'data-field="{field}">'
        )
        text = answer.text()
        start = text.index(attribute) + len(attribute)
        route.fulfill(response=answer, body=flip(text, start + (2 if field in ("metric", "row") else 0)))

    page.route("**/blocks/3", forge)
    page.goto("/blocks/3")
    words = "with other values than the signed block" if field == "row" else "this page shows another"
    expect(page.locator("#checks.bad")).to_contain_text(words)


def test_a_proof_that_does_not_hold_is_broken(system: WholeSystem, page: Page) -> None:
    def forge(part: str, route: Route) -> None:
        actual = route.fetch().json()
        actual[part] = [flip(actual[part][0], 9), *actual[part][1:]] if part == "path" else flip(actual[part], 140)
        route.fulfill(json=actual)

    for part in ("path", "votes", "decision"):
        page.route("**/updates/*/bytes", functools.partial(forge, part))
        page.goto(list_paths(system)[3])
        expect(page.locator("#checks.bad")).to_contain_text("BROKEN")
        page.unroute("**/updates/*/bytes")


@pytest.mark.parametrize(("before", "after"), [(">accepted<", ">low score<"), (" %</dd>", "9 %</dd>")])
def test_another_outcome_or_weight_than_was_decided_is_broken(
    system: WholeSystem, page: Page, before: str, after: str
) -> None:
    def forge(route: Route) -> None:
        answer = route.fetch()
        assert before in answer.text()
        route.fulfill(response=answer, body=answer.text().replace(before, after))

    used = read_block(system, 3).accepted[0].update.hex()
    page.route(f"**/updates/{used}", forge)
    page.goto(f"/updates/{used}")
    expect(page.locator("#checks.bad")).to_contain_text("this page shows another")


def test_search_works_by_keyboard_alone(system: WholeSystem, page: Page) -> None:
    page.goto("/blocks")
    page.keyboard.press("Tab")
    expect(page.locator(".skip")).to_be_focused()
    for _ in range(30):
        page.keyboard.press("Tab")
        if page.evaluate("document.activeElement.id") == "q":
            break
    page.keyboard.type(read_block(system, 4).header.model.hex()[:16])
    page.keyboard.press("Enter")
    expect(page.locator("h1")).to_have_text("Block 4")
    page.fill("#q", "no such thing")
    page.keyboard.press("Enter")
    expect(page.locator("main .empty")).to_contain_text("No match")


def test_files_can_be_downloaded(system: WholeSystem, page: Page, tmp_path: Path) -> None:
    page.goto("/training")
    with page.expect_download() as started:
        page.get_by_role("link", name="Blocks as CSV").click()
    file = tmp_path / "blocks.csv"
    started.value.save_as(file)
    rows = list(csv.DictReader(file.open(encoding="utf-8-sig")))
    assert rows[2]["model"] == read_block(system, 3).header.model.hex()

    newest = len(rows)
    page.goto(f"/blocks/{newest}")
    with page.expect_download() as started:
        page.get_by_role("link", name="manifest").click()
    manifest = json.loads(Path(started.value.path()).read_text())
    assert manifest["height"] == newest

    with page.expect_download() as started:
        page.get_by_role("link", name="safetensors").click()
    name = started.value.suggested_filename
    # the manifest has the digest of the file that is made with it
    assert manifest["files"][name] == hashlib.sha256(Path(started.value.path()).read_bytes()).hexdigest()

    page.goto("/training")
    page.set_input_files("#other", file)
    expect(page.locator("#compared svg")).to_have_count(2)


def test_the_verdict_arrives_without_a_reload(page: Page) -> None:
    page.goto("/verify")
    expect(page.locator("#verdict")).to_have_attribute("data-state", "genuine")
    expect(page.locator("#progress")).to_contain_text("newest header")


def test_a_page_says_for_whom_the_chain_waits_and_recovers_by_itself(system: WholeSystem, page: Page) -> None:
    page.goto("/")
    health = page.locator("#health")
    faults = (
        (["validator-1"], r"Waiting\. No block has come for .* of validator-1"),
        (system.list_names("trainer"), r"Waiting\. No block has come for .*trainer"),
        (["ledger-0"], r"Not reachable\."),
    )
    with system.moving():
        for names, words in faults:
            expect(health).to_have_attribute("data-state", re.compile("training|converged"))
            with system.paused(*names):
                start_s = time.monotonic()
                expect(health).to_contain_text(re.compile(words))
                system.report_recovery(f"the page shows that {', '.join(names)} hang", time.monotonic() - start_s)
                expect(page.locator("#rate")).to_have_count(0)
        expect(health).to_have_attribute("data-state", re.compile("training|converged"))


def test_a_page_says_that_its_explorer_is_gone_and_recovers_by_itself(system: WholeSystem, page: Page) -> None:
    page.goto("/")
    system.kill("explorer-0")
    expect(page.locator("#connection")).to_contain_text("out of date")
    expect(page.locator("#connection")).to_be_visible()
    held = int(page.inner_text("#height"))
    system.restart()
    expect(page.locator("#connection")).to_be_hidden()
    system.wait_for_blocks(1)
    page.wait_for_function("held => Number(document.getElementById('height').textContent) > held", arg=held)


def test_a_block_that_was_forged_in_redis_is_broken(system: WholeSystem, page: Page) -> None:
    """An attacker with access to Redis can change what ledgers serve, but no viewer accepts it (CHAIN-6)."""
    page.goto(f"/blocks/{FORGED}")
    expect(page.locator("#checks.good")).to_be_visible()

    client = RedisClient(RedisSettings.from_url(system.plan.redis, get_prefix(load_genesis(system.root))))
    key = client.key("block", FORGED)
    before = client.call("GET", key)
    block = decode(Block, before[32:-32])  # between the entry's checksum and the body's digest
    header = dataclasses.replace(block.header, metric=999_999)
    data = encode(dataclasses.replace(block, header=header)) + before[-32:]

    try:
        client.call("SET", key, sha256(data).digest() + data)
        page.wait_for_timeout(5_100)  # until the explorer's cache of blocks has expired
        page.reload()
        expect(page.locator("#defect")).to_contain_text("CHAIN-6")
        expect(page.locator("#checks.bad")).to_contain_text("the seals belong to another header")
    finally:
        client.call("SET", key, before)
        client.close()
