"""What a load test reads from the metrics ports of nodes, and what it may write there."""

import time
from contextlib import closing

import pytest

from flobc.adapters.prometheus import Metrics
from flobc.adapters.prometheus.metric_definitions import PHASE_METRIC
from flobc.adapters.prometheus.scraping import send_request
from flobc.errors import TransientError
from flobc.ops.load_test.node_metrics import compute_busy_share, read_busy
from flobc.runtime.event_loop import EventLoop
from tests.support.scraping import scrape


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


def test_clients_can_set_one_valid_phase_and_no_other_text() -> None:
    with closing(Metrics()) as metrics:
        address = metrics.serve("127.0.0.1:0")
        send_request(address, "PUT", "/load-test/2:1/scale")
        send_request(address, "PUT", "/load-test/7:3/measure")
        for path in ("/load-test/7:3/other", "/load-test/many/measure", "/metrics"):
            with pytest.raises(TransientError, match="404"):
                send_request(address, "PUT", path)
        shown = [dict(labels) for name, labels in scrape(metrics) if name == PHASE_METRIC]
    assert shown == [{"ratio": "7:3", "phase": "measure"}]
