"""A validator learns from its scoring process how many steps to keep."""

from dataclasses import replace
from unittest.mock import Mock

from flobc.node.retention import Retention
from flobc.protocol.consensus.state import build_initial_state
from tests.support.dialogue import Chain


def test_no_step_is_deleted_before_the_limit_is_known() -> None:
    state = build_initial_state(Chain().genesis)
    steps = [bytes([number]) * 32 for number in range(6)]
    kept: list[frozenset[bytes]] = []
    retention = Retention(Mock(keep_models=kept.append), None, state.genesis.first_vectors, kept_steps=None)
    for step in steps:
        retention.on_block(replace(state.head.header, model_step=step))
    retention.on_commit(state)
    retention.limit_steps(2)
    retention.on_commit(state)
    assert [sorted(digests.intersection(steps)) for digests in kept] == [steps, steps[-2:]]
