"""What a load test reads from the metrics ports of nodes, and how its phases get there."""

import time
from contextlib import closing
from functools import partial
from pathlib import Path

import httpx
import pytest

from flobc.adapters.prometheus import Metrics
from flobc.adapters.prometheus.metric_definitions import PHASE_FILE
from flobc.ops.load_test.node_metrics import compute_busy_share, read_busy
from flobc.ops.load_test.phases import announcing, write_local_phase
from flobc.ops.load_test.plan import LoadStep
from flobc.runtime.event_loop import EventLoop
from tests.support.scraping import scrape
from tests.support.waiting import wait_until


@pytest.mark.parametrize(("kind", "counts"), [("score", True), ("watch", False)])
def test_parallel_jobs_count_once_and_monitoring_never(kind: str, counts: bool) -> None:
    loop = EventLoop(workers=3)

    def submit() -> None:
        for _ in range(3):
            loop.scheduler.submit(kind, lambda: time.sleep(0.05), 0, lambda _: loop.stop())

    loop.scheduler.post(submit)
    start_s = time.monotonic()
    loop.run()
    busy_s = scrape(loop.metrics)["flobc_busy_seconds_total", ()]
    assert (busy_s > 0) == counts
    assert busy_s <= time.monotonic() - start_s


def test_the_share_is_the_busiest_node_s_or_absent() -> None:
    before = [(0.0, 5.0), (1.0, 5.0)]
    assert compute_busy_share(before, [(10.0, 7.0), (21.0, 15.0)]) == 0.5
    assert compute_busy_share(before, [(10.0, 1.0), (21.0, 15.0)]) is None
    messages: list[str] = []
    assert compute_busy_share(before, read_busy(["127.0.0.1:1"], messages.append)) is None
    assert "not measured" in messages[0]


def test_a_phase_comes_from_the_validator_s_file_and_from_no_client(tmp_path: Path) -> None:
    def list_shown() -> list[str]:
        lines = httpx.get(f"http://{address}/metrics").text.splitlines()
        name = "flobc_load_test_phase_timestamp_seconds"
        return [line.split()[0].removeprefix(name) for line in lines if line.startswith(name)]

    with closing(Metrics()) as metrics:
        address = metrics.serve("127.0.0.1:0", tmp_path / "nodes" / "validator-0" / PHASE_FILE)
        httpx.put(f"http://{address}/load-test/7:3/measure")
        assert list_shown() == []

        with announcing(partial(write_local_phase, tmp_path), pytest.fail) as announce:
            announce(LoadStep(trainers=2, validators=1), "scale")
            announce(LoadStep(trainers=7, validators=3), "measure")
            wait_until(lambda: list_shown() == ['{phase="measure",ratio="7:3"}'])
        assert list_shown() == []

        for text in ("7:3 other", "many measure"):
            write_local_phase(tmp_path, text)
            assert list_shown() == []
