"""Each trainer's weight, arrivals and late updates in the last rounds."""

from dataclasses import replace

import pytest

from flobc.analysis.recent_rounds import WINDOW, RecentRounds
from flobc.protocol.blocks import Block, CountedVotes
from tests.support.dialogue import Chain

FAST = b"fast"
SLOW = b"slow"
SILENT = b"silent"


@pytest.fixture(scope="module")
def template() -> Block:
    return Chain().play_round()


def build_block(template: Block, updates: dict[bytes, tuple[int, int, int]]) -> Block:
    """``updates`` has each trainer's staleness, arrival in milliseconds, and share."""
    decisions = []
    votes = []
    for trainer, (staleness, arrival_ms, share) in updates.items():
        decisions.append(replace(template.body.decisions[0], trainer=trainer, staleness=staleness, share=share))
        votes.append(CountedVotes((replace(template.body.votes[0].votes[0], elapsed_ms=arrival_ms),)))
    return replace(template, body=replace(template.body, decisions=tuple(decisions), votes=tuple(votes)))


def test_a_stale_update_has_weight_but_is_late_and_has_no_arrival(template: Block) -> None:
    rounds = RecentRounds()
    expected = (FAST, SLOW, SILENT)
    rounds.add(build_block(template, {FAST: (0, 100, 2), SLOW: (0, 900, 2)}), expected)
    rounds.add(build_block(template, {FAST: (0, 300, 3), SLOW: (3, 5, 1)}), expected)

    assert rounds.compute_weights() == {FAST: 0.625, SLOW: 0.375, SILENT: 0}
    assert rounds.compute_arrivals_s() == pytest.approx({FAST: 0.2, SLOW: 0.9})
    assert rounds.compute_lags() == {FAST: 0, SLOW: 1.5, SILENT: 1.5}


def test_blocks_without_a_step_give_no_weight_and_a_trainer_that_left_is_forgotten(template: Block) -> None:
    rounds = RecentRounds()
    rounds.add(build_block(template, {FAST: (0, 100, 1), SLOW: (0, 900, 1)}), (FAST, SLOW))
    for _ in range(WINDOW):
        rounds.add(build_block(template, {FAST: (0, 100, 0)}), (FAST,))

    assert rounds.compute_weights() == {}
    assert rounds.compute_lags() == {FAST: 0}
