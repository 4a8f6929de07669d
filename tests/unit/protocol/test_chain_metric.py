"""The metric in the genesis and in headers (CHAIN-39, ROUND-18)."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flobc.errors import UsageError
from flobc.protocol.chain_metric import NO_METRIC, ChainMetric, combine_metric
from flobc.protocol.genesis import validate_genesis
from tests.support.dialogue import Chain, build_genesis


@pytest.mark.parametrize(
    ("reported", "expected"),
    [
        ((NO_METRIC, 700, 800, 900), 800),
        ((NO_METRIC, NO_METRIC, 700, 999_999), 700),
        ((NO_METRIC, NO_METRIC, NO_METRIC, 999_999), None),
        ((999_999,), None),
        ((NO_METRIC, -700, -800, -900), -800),
    ],
)
def test_a_header_skips_reports_without_a_value_and_trusts_no_single_one(reported, expected):
    """ROUND-18."""
    chain = Chain()
    for validator, value in enumerate(reported):
        chain.report(validator, loss=10, metric=value)
    assert chain.play_round().header.metric == expected


@given(st.lists(st.integers(0, 99), max_size=7), st.lists(st.integers(), max_size=3), st.booleans())
def test_liars_cannot_flatter_a_model(honest, lies, higher_is_better):
    """ROUND-18."""
    stated = combine_metric(ChainMetric("m", higher_is_better), honest + lies, faulty=3)
    if len(honest) > 3:
        assert min(honest) <= stated <= max(honest)
    elif stated is not None:
        assert any(stated <= value if higher_is_better else stated >= value for value in honest)


def test_a_chain_without_a_metric_states_none():
    assert combine_metric(None, [5, 5, 5, 5], faulty=1) is None


@pytest.mark.parametrize("name", ["", "loss", "a\nb", "m" * 65])
def test_invalid_name(name):
    """CHAIN-39."""
    with pytest.raises(UsageError, match="cannot be called"):
        validate_genesis(replace(build_genesis(), metric=ChainMetric(name, None)))
