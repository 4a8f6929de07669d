"""Each service finds the end of the training from headers, and none finds it too early."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flobc.analysis.health import PulseMeter
from flobc.ports.telemetry import SILENCE
from flobc.protocol.blocks import Header
from flobc.protocol.consensus.state import build_initial_state
from flobc.runtime.early_stopping import EarlyStopping
from tests.support.dialogue import Chain

GENESIS = Chain().genesis
FIRST = build_initial_state(GENESIS).head.header


def build_headers(losses: Sequence[int | None]) -> list[Header]:
    return [replace(FIRST, height=height, loss=loss) for height, loss in enumerate(losses, 1)]


def find_end(headers: Sequence[Header], patience: int = 2, **options: Any) -> int | None:
    early = EarlyStopping(GENESIS, SILENCE, patience, **options)
    for header in headers:
        early.add(header)
        if early.has_ended(header.height):
            return header.height
    return None


@pytest.mark.parametrize(
    ("losses", "end"), [([5, 4, 4, 6, 1], 4), ([5, 6, 4, 5, 3], None), ([5, None, 5, None, 7], 5), ([None] * 4, None)]
)
def test_only_measured_rounds_without_a_better_model_count(losses: list[int | None], end: int | None) -> None:
    assert find_end(build_headers(losses)) == end
    assert find_end(build_headers(losses), patience=0) is None


def test_other_validators_begin_a_new_comparison() -> None:
    headers = build_headers([1, 2, 9, 9, 9])
    assert find_end([*headers[:2], *(replace(header, validators=(bytes(32),)) for header in headers[2:])]) == 5


@given(st.lists(st.none() | st.integers(0, 5), max_size=12), st.sets(st.integers(1, 12)))
def test_a_service_that_misses_headers_never_ends_first(losses: list[int | None], missed: set[int]) -> None:
    headers = build_headers(losses)
    seen = [header for header in headers if header.height not in missed]
    true_end = find_end(headers)

    own_end = find_end(seen)
    assert own_end is None or (true_end is not None and true_end <= own_end)
    if true_end is not None and true_end not in missed:
        assert find_end(seen, read_headers=lambda first, end: headers[first - 1 : end - 1]) == true_end


def test_a_restart_keeps_the_count_of_the_same_metric(tmp_path: Path) -> None:
    headers = build_headers([1, 2, 3, 4])
    assert find_end(headers[:2], path=tmp_path / "plateau") is None
    assert find_end(headers[1:], path=tmp_path / "plateau") == 3
    assert find_end(headers[2:], patience=3, path=tmp_path / "plateau") == 4

    (tmp_path / "plateau").write_bytes(b"damaged")
    assert find_end(headers[2:], path=tmp_path / "plateau") is None


def test_a_ledger_reports_the_end_only_when_clients_can_read_its_block() -> None:
    early = EarlyStopping(GENESIS, SILENCE, 1)
    pulse = PulseMeter(has_stopped_early=early.has_ended)
    for header in build_headers([1, 2]):
        early.add(header)

    pulse.note_recorded(1)
    assert not pulse.read().is_over
    pulse.note_recorded(2)
    assert pulse.read().is_over
