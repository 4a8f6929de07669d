"""What viewers see while a chain grows, lies, and while its ledger is down."""

import asyncio
import dataclasses
import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from flobc.adapters.prometheus import Metrics
from flobc.explorer.live_indexer import EventBroadcaster
from flobc.protocol.blocks import EMPTY_BODY, Block
from tests.support.explored import ExploredChain, Viewer, explored, read_state
from tests.support.scraping import scrape
from tests.support.selection import slow_except
from tests.support.waiting import NEVER_S, finish


def read_event(lines: Iterator[str], height: int) -> Any:
    """Return the first event with at least this height."""
    for line in lines:
        if line.startswith("data: "):
            event = json.loads(line.removeprefix("data: "))
            if event["height"] >= height:
                return event
    raise AssertionError(f"the stream ended before height {height}")


def test_viewers_get_an_event_for_each_new_block() -> None:
    with explored(2) as viewer:
        with viewer.client.stream("GET", "/events") as answer:
            lines = answer.iter_lines()
            first = read_event(lines, 2)
            assert first["condition"] == "live"
            viewer.simulation.grow()
            assert '"/blocks/3"' in read_event(lines, 3)["html"]
        viewer.wait_for(lambda: not viewer.explorer.hub.streams, "the end of a stream whose viewer left")


@pytest.mark.slow
def test_a_chain_without_blocks_has_pages_too() -> None:
    with explored(0) as viewer:
        for path in ("/", "/blocks", "/trainers", "/validators", "/training", "/verify", "/blocks.csv", "/updates.csv"):
            viewer.get(path)
        assert "There are no blocks yet." in viewer.get("/").text
        assert "no blocks yet" in viewer.get("/blocks/1", 404).text
        viewer.wait_for(lambda: viewer.client.get("/readyz").status_code == 200, "readiness")
        viewer.simulation.grow()
        viewer.wait_for_height(1)
        assert "There are no blocks yet." not in viewer.get("/").text


@pytest.mark.slow
def test_pages_are_served_while_the_ledger_is_down_and_then_catch_up() -> None:
    with explored(3) as viewer:
        viewer.simulation.shut()
        viewer.wait_for(lambda: viewer.explorer.follower.condition.trouble is not None, "trouble")
        text = viewer.get("/").text
        assert read_state(text, "health") == "unreachable"
        assert '"/blocks/3"' in text
        assert "Cannot get block 2: no server reachable" in viewer.get("/blocks/2", 503).text
        assert viewer.client.get("/readyz").status_code == 200
        viewer.simulation.grow(2)
        viewer.simulation.open()
        viewer.wait_for_height(5)
        viewer.wait_for(lambda: read_state(viewer.get("/").text, "health") != "unreachable", "recovery")
        viewer.get("/blocks/5")


def change_header(block: Block) -> Block:
    return dataclasses.replace(block, header=dataclasses.replace(block.header, model=bytes(32)))


def cut_certificate(block: Block) -> Block:
    return dataclasses.replace(block, certificate=block.certificate[:2])


def change_score(block: Block) -> Block:
    first, *others = block.body.decisions
    decisions = (dataclasses.replace(first, score=first.score + 1000), *others)
    return dataclasses.replace(block, body=dataclasses.replace(block.body, decisions=decisions))


def drop_body(block: Block) -> Block:
    return dataclasses.replace(block, body=EMPTY_BODY)


@pytest.mark.parametrize(
    ("lie", "rule"),
    slow_except(
        [(change_header, "CHAIN-6"), (cut_certificate, "CHAIN-6"), (change_score, "CHAIN-7"), (drop_body, "CHAIN-7")],
        (change_header, "CHAIN-6"),
        (change_score, "CHAIN-7"),
    ),
)
def test_an_invalid_block_is_marked_and_indexing_continues(lie: Callable[[Block], Block], rule: str) -> None:
    simulation = ExploredChain()
    simulation.grow(5)
    simulation.blocks.lies[3] = lie
    simulation.open()
    viewer = Viewer(simulation)
    try:
        viewer.wait_for_height(5)
        overview = viewer.get("/").text
        assert read_state(overview, "verdict") == "forged"
        assert rule in overview
        page = viewer.get("/blocks/3").text
        assert "<strong>BROKEN.</strong>" in page
        assert rule in page
        assert "BROKEN" not in viewer.get("/blocks/2").text
        # A changed header also breaks the next block's link to it.
        assert ("BROKEN" in viewer.get("/blocks/4").text) == (lie is change_header)
    finally:
        viewer.close()
        simulation.shut()


@pytest.mark.slow
def test_a_block_that_the_ledger_has_lost_is_named_and_waited_for() -> None:
    simulation = ExploredChain()
    simulation.grow(4)
    simulation.blocks.damaged.add(2)
    simulation.open()
    viewer = Viewer(simulation)
    try:
        viewer.wait_for(lambda: viewer.explorer.follower.condition.trouble is not None, "trouble")
        assert "only a damaged copy of blocks from 2 on" in viewer.get("/").text
        viewer.wait_for(lambda: '"/blocks/1"' in viewer.get("/").text, "the block before it")
        simulation.blocks.damaged.clear()
        viewer.wait_for_height(4)
        viewer.wait_for(lambda: "only a damaged copy" not in viewer.get("/").text, "recovery")
        simulation.blocks.damaged.add(3)
        assert "damaged" in viewer.get("/blocks/3", 502).text
    finally:
        viewer.close()
        simulation.shut()


@pytest.mark.slow
def test_a_block_that_is_changed_later_is_marked_on_its_page() -> None:
    with explored(4) as viewer:
        assert "BROKEN" not in viewer.get("/blocks/2").text
        viewer.simulation.blocks.lies[3] = change_score
        assert "CHAIN-7" in viewer.get("/blocks/3").text
        viewer.simulation.blocks.lies[4] = lambda block: dataclasses.replace(
            block, body=dataclasses.replace(block.body, votes=block.body.votes[::-1])
        )
        assert "votes on update" in viewer.get("/blocks/4").text


def await_verdict(viewer: Viewer, state: str) -> str:
    def has_state() -> bool:
        assert viewer.client.post("/verify").status_code == 303
        return read_state(viewer.get("/summary").text, "verdict") == state

    viewer.wait_for(has_state, f"the verdict {state}")
    return viewer.get("/verify").text


def test_pages_say_checking_until_the_verifier_has_a_verdict() -> None:
    with explored(5) as viewer:
        viewer.simulation.models.may_answer.clear()
        assert read_state(viewer.get("/").text, "verdict") == "checking"
        viewer.simulation.models.may_answer.set()
        assert viewer.simulation.chain.state.head_digest.hex() in await_verdict(viewer, "genuine")
        viewer.simulation.blocks.lies[4] = cut_certificate
        viewer.simulation.shut()
        viewer.simulation.open()  # a ledger caches what it has served
        assert "height 4 breaks CHAIN-6" in await_verdict(viewer, "forged")


def test_viewers_share_one_verification(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flobc.explorer.chain_check.MIN_PAUSE_S", NEVER_S)
    with explored(3) as viewer:
        viewer.wait_for(lambda: read_state(viewer.get("/").text, "verdict") == "genuine", "the verdict")
        first = viewer.explorer.check.result
        viewer.get("/blocks")
        assert (viewer.explorer.check.progress, viewer.explorer.check.result is first) == (None, True)


def test_a_ledger_without_states_costs_the_trust_only() -> None:
    simulation = ExploredChain()
    simulation.grow(2)
    simulation.states = type(simulation.states)()
    simulation.open()
    viewer = Viewer(simulation)
    try:
        viewer.wait_for_height(2)
        assert "All trainers with an update." in viewer.get("/trainers").text
        rows = viewer.explorer.queries.list_trainers().rows
        assert {row["share"] for row in rows} == {None}
        assert sum(row["accepted"] for row in rows) == sum(len(block.accepted) for block in simulation.chain.blocks)
        assert viewer.explorer.queries.read_totals().broken == 0
        viewer.get(f"/trainers/{simulation.chain.blocks[0].accepted[0].trainer.hex()}")
    finally:
        viewer.close()
        simulation.shut()


def read_total(metrics: Metrics, name: str, **labels: str) -> float:
    return scrape(metrics).get((name, tuple(sorted(labels.items()))), 0.0)


@pytest.mark.slow
def test_requests_viewers_and_verifications_are_counted() -> None:
    """The label is the route's pattern, because a path that a client chooses must not become a label."""
    metrics = Metrics()
    with explored(3, metrics) as viewer:
        for path in ("/blocks/1", "/blocks/2"):
            viewer.get(path)
        viewer.get("/blocks/9", 404)
        viewer.get("/some/stranger's/idea", 404)
        block = {"page": "/blocks/{height}"}
        assert read_total(metrics, "flobc_web_requests_total", **block, status="200") == 2
        assert read_total(metrics, "flobc_web_requests_total", **block, status="404") == 1
        assert read_total(metrics, "flobc_web_requests_total", page="other", status="404") == 1
        viewer.wait_for(
            lambda: read_total(metrics, "flobc_web_request_seconds_count", **block) == 3, "the last answer's end"
        )

        with viewer.client.stream("GET", "/events") as answer:
            lines = answer.iter_lines()
            read_event(lines, 3)
            assert read_total(metrics, "flobc_web_viewers") == 1
            # A stream is timed only until its start, because a long visit is no slow answer.
            assert read_total(metrics, "flobc_web_request_seconds_count", page="/events") == 1
        viewer.wait_for(lambda: read_total(metrics, "flobc_web_viewers") == 0, "the end of the stream")

        viewer.client.post("/verify")
        viewer.wait_for(
            lambda: read_total(metrics, "flobc_web_verifications_total", result="genuine") >= 1, "the verification"
        )
        viewer.wait_for(lambda: read_total(metrics, "flobc_ready") == 1, "readiness")
        assert read_total(metrics, "flobc_height") == 3
        assert read_total(metrics, "flobc_web_blocks_behind") == 0


def test_closing_ends_a_waiting_stream_without_another_event(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flobc.explorer.live_indexer.KEEP_ALIVE_INTERVAL_S", NEVER_S)
    hub = EventBroadcaster(lambda: "now")

    async def watch() -> list[bytes]:
        running = asyncio.create_task(hub.run())
        asyncio.get_running_loop().call_soon(hub.close)  # runs when the stream first waits
        events = [event async for event in hub.stream()]
        running.cancel()
        return events

    assert finish(asyncio.run, watch())[1:] == [b'data: "now"\n\n']
    assert hub.streams == 0
