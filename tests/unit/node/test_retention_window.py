"""How long Kafka has to keep an update: as long as the chain's own rules let it be of use."""

import pytest

from flobc.node.retention import compute_updates_window_s
from flobc.protocol.sync_schemes import UNBOUNDED_STALENESS, SyncParams


@pytest.mark.parametrize(
    ("sync", "window_s"),
    [
        (SyncParams("bsp", round_timeout_ms=60_000), 3 * 2 * 60),
        (SyncParams("bap", round_timeout_ms=60_000, max_staleness=4), 7 * 2 * 60),
        (SyncParams("ssp", round_timeout_ms=1_500, max_staleness=0), 3 * 2 * 1.5),
        (SyncParams("bsp", round_timeout_ms=1_000, max_staleness=2, late_at_full_weight=True), 5 * 2),
        (SyncParams("bap", max_staleness=UNBOUNDED_STALENESS), None),
    ],
)
def test_the_window_follows_from_the_staleness_bound(sync: SyncParams, window_s: float | None) -> None:
    assert compute_updates_window_s(sync) == window_s
