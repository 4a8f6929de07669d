"""The explorer of a run with joint scoring: its notices, its contribution page, and what the browser verifies."""

import re
from collections.abc import Iterator

import httpx
import pytest
from playwright.sync_api import Browser, Route, expect

from flobc import RunResult, run
from flobc.chain.offchain_metadata import find_annotations
from flobc.chain.readers import open_chain
from flobc.explorer import statements
from flobc.explorer.server import WebServer
from flobc.explorer.state import Explorer
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.joint_scoring import LOSS_UNIT_BITS, read_loss
from flobc.protocol.trust_policies import compute_trust_shares
from tests.support.browser import list_serious_findings, open_browser, open_page
from tests.support.waiting import wait_until

ROUNDS = 6


@pytest.fixture(scope="module")
def result(tmp_path_factory: pytest.TempPathFactory) -> RunResult:
    return run(
        task="examples.numpy_task:task",
        directory=tmp_path_factory.mktemp("joint") / "run",
        trainers=8,
        validators=3,  # they tolerate no fault, but a score is still the second highest vote (JOINT-10)
        rounds=ROUNDS,
        workers=1,
        partition="dirichlet:0.5",
        common_examples="from-data",
        attack=["free_rider@0.125", "sign_flip:factor=3@0.125", "nan@0.125"],
    )


@pytest.fixture(scope="module")
def address(result: RunResult) -> Iterator[str]:
    assert result.directory is not None
    explorer = Explorer(open_chain(result.directory), True, annotations=find_annotations(result.directory))
    server = WebServer(explorer)
    try:
        actual = server.start("127.0.0.1:0")
        wait_until(lambda: explorer.index.height == ROUNDS, "the index")
        yield actual
    finally:
        server.stop()


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with open_browser() as actual:
        yield actual


def test_the_page_has_the_statement_of_the_range(result: RunResult, address: str) -> None:
    text = httpx.get(f"{address}/contribution?from=2&to=4").text
    assert "covers blocks 2 to 4." in text
    shown = re.findall(r'href="/trainers/(\w+)".*?<td class="n">(.*?)</td>', text)
    assert shown == [(row["key"], f"{row['contribution']:.4g}") for row in result.compute_contribution(2, 4)]
    for row in result.compute_contribution(2, 4):
        assert f">{row['low']:.4g} to {row['high']:.4g}<" in text
        assert re.search(rf'<tr><td>{row["rank"]}(-\d)?</td><td><a [^>]*href="/trainers/{row["key"]}"', text)
    for query in ("from=4&to=2", "to=99", "from=x"):
        answer = httpx.get(f"{address}/contribution?{query}")
        assert (answer.status_code, '<form action="/contribution"' in answer.text) == (404, True)


@pytest.mark.parametrize("last", [1, ROUNDS])
def test_the_page_has_the_trust_after_the_range_beside_it(result: RunResult, address: str, last: int) -> None:
    text = httpx.get(f"{address}/contribution?to={last}").text
    shown = re.findall(r'href="/trainers/(\w+)".*\n<td class="n">([\d.]+) %', text)

    reader = result.open_chain()
    state = next(step.after for step in fold_log(reader.begin(), reader.records()) if step.after.height == last)
    shares = compute_trust_shares(state.params.trust, state.core.trust)
    expected = {key.hex(): 100 * share for key, share in shares.items()}
    assert {key: float(share) for key, share in shown} == pytest.approx(expected, abs=0.051)


def test_a_page_says_that_it_sums_only_the_newest_blocks(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(statements, "MAX_ACCOUNTS", 16)
    assert "covers blocks 5 to 6. This page sums at most 2 blocks" in httpx.get(f"{address}/contribution").text


def test_the_overview_shows_each_trainer_s_share_of_the_blocks(result: RunResult, address: str) -> None:
    expected = {trainer.public_key: 0.0 for trainer in result.prepared.trainers}
    for block in result.blocks:
        for item in block.body.decisions:
            expected[item.trainer] += (
                100 * item.share / (sum(each.share for each in block.body.decisions) or 1) / ROUNDS
            )
    shown = re.findall(r'<span class="n">([\d.]+) %', httpx.get(address).text)
    assert list(map(float, shown)) == pytest.approx(list(expected.values()), abs=0.051)


def test_a_notice_is_on_the_overview_and_on_its_trainer_s_page(result: RunResult, address: str) -> None:
    row = next(row for row in result.notices if row["kind"] == "lost_weight")
    opening, honest = row["message"].partition(",")[0], result.prepared.trainers[0].public_key.hex()
    overview = httpx.get(address).text
    assert opening not in overview
    assert re.search(rf'">Check [^.<]+ trainer-\d[^.<]+\. <a href="/health#{row["cause"]}">', overview)
    assert overview.index('id="health"') < overview.index("Share of each round") < overview.index("notice warning")
    assert opening in httpx.get(f"{address}/health").text.partition(f'id="{row["cause"]}"')[2]
    assert opening in httpx.get(f"{address}/trainers/{row['keys'][0]}").text
    assert opening not in httpx.get(f"{address}/trainers/{honest}").text


def test_a_block_s_page_shows_the_losses_that_the_backstop_judged(result: RunResult, address: str) -> None:
    """JOINT-8: after the validator's own."""
    rows = re.findall(r"<tr data-losses>.*", httpx.get(f"{address}/blocks/1").text)
    shown = [float(loss) for loss in re.findall(r'<td class="n">(.*?)</td>', rows[0])]

    measurement = next(iter(result.blocks[0].body.passes[0].measurements.values()))
    signed = (measurement.parent, measurement.model, *measurement.filled_losses)
    assert len(shown) == 4
    assert shown == pytest.approx([read_loss(bits) / 2**LOSS_UNIT_BITS for bits in signed], rel=1e-3)


@pytest.mark.slow
def test_the_browser_verifies_blocks_and_every_kind_of_decision(
    result: RunResult, address: str, browser: Browser
) -> None:
    kinds = {(item.reason, item.treatment): item for block in result.blocks for item in block.body.decisions}
    assert len(kinds) >= 3
    with open_page(browser, address) as (page, complaints):
        for path in ("/blocks/1", f"/blocks/{ROUNDS}", *(f"/updates/{item.update.hex()}" for item in kinds.values())):
            page.goto(path)
            expect(page.locator("#checks")).to_contain_text("Verified in your browser")
        page.goto("/contribution")
        expect(page.locator(".bars rect")).to_have_count(8)
        assert not list_serious_findings(page)
        assert not complaints


@pytest.mark.slow
@pytest.mark.parametrize(
    ("true", "false"),
    [
        ("<td>used</td>", "<td>left out by the rule</td>"),
        ('"backstop">did not act', '"backstop">no step'),
        ("<tr data-losses><td>1</td>", "<tr data-losses><td>2</td>"),
    ],
)
def test_the_browser_finds_a_page_that_lies(address: str, browser: Browser, true: str, false: str) -> None:
    def falsify(route: Route) -> None:
        answer = route.fetch()
        route.fulfill(response=answer, body=answer.text().replace(true, false))

    with open_page(browser, address) as (page, _):
        page.route("**/blocks/3", falsify)
        page.goto("/blocks/3")
        expect(page.locator("#checks")).to_contain_text("BROKEN")
