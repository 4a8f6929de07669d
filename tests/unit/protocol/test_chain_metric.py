"""The loss and the metric in headers, and the metric in the genesis (CHAIN-39, ROUND-18)."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flobc.errors import UsageError
from flobc.protocol.chain_metric import NO_METRIC, ChainMetric
from flobc.protocol.consensus.reports import combine_reports
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.genesis import validate_genesis
from flobc.protocol.messages import BaseReport
from flobc.protocol.roles import validator as rules
from flobc.protocol.roles.duty_types import BaseEvaluation
from tests.support.dialogue import Chain, build_genesis, build_joint_params, build_params

INT64 = st.integers(-(2**63), 2**63 - 1)


def combine(num_validators, reports, **genesis_changes):
    state = build_initial_state(replace(build_genesis(num_validators), **genesis_changes))
    by_key = {key: BaseReport(0, *report) for key, report in zip(state.validators, reports, strict=False)}
    return combine_reports(replace(state, core=replace(state.core, reports=by_key)))


@pytest.mark.parametrize(
    ("num_validators", "reports", "expected"),
    [
        (4, [(1, 999)], (None, None)),
        (4, [(1, 999), (50, 700)], (None, None)),
        (4, [(1, 999), (50, 700), (40, 800)], (40, 800)),
        (4, [(1, 999), (50, 700), (40, 800), (61, 601)], (45, 750)),
        (4, [(1, NO_METRIC), (50, -700), (40, -800), (60, -900)], (50, -800)),
        (4, [(1, 999), (50, 700), (40, NO_METRIC), (60, NO_METRIC)], (45, None)),
        (2, [(0, 1000), (60, 985)], (30, 992)),
        (2, [(0, 1000)], (None, None)),
        (3, [(0, 1000), (60, 985), (70, 900)], (60, 985)),
    ],
)
def test_a_header_has_the_medians_of_the_same_reports_of_a_quorum(num_validators, reports, expected):
    """ROUND-18."""
    chain = Chain(num_validators)
    for validator, (loss, metric) in enumerate(reports):
        chain.report(validator, loss, metric)

    header = chain.play_round().header
    assert (header.loss, header.metric) == expected
    assert chain.state.core.initial_loss == header.loss


def vote_without_a_quorum_of_reports():
    """Return a chain whose validator 0 has voted first, and has kept its report back."""
    chain = Chain(trainers=1)
    chain.report(1, loss=10)
    chain.report(2, loss=20)
    chain.votes(chain.update(0), 0, 0, 0)
    assert chain.state.is_open
    return chain


def test_a_voter_that_keeps_its_report_back_cannot_leave_a_model_unmeasured():
    """ROUND-30."""
    chain = vote_without_a_quorum_of_reports()
    chain.report(3, loss=30)
    assert chain.commit().header.loss == 20


def test_a_round_waits_for_reports_only_until_its_deadline():
    """ROUND-30."""
    chain = vote_without_a_quorum_of_reports()
    chain.expire()
    assert chain.commit().header.loss is None


def test_a_round_of_late_updates_waits_for_no_report():
    """ROUND-30: their votes can be older than the round, so no further batch may come."""
    chain = Chain(trainers=2, params=build_params(majority_ratio_ppm=500_000))
    chain.play_round(0)
    chain.report(1, loss=10)
    chain.votes(chain.update(1, base=0), 0, 0, 0)
    assert not chain.state.is_open


@given(
    honest=st.lists(st.tuples(st.integers(0, 99), st.integers(NO_METRIC, 99)), max_size=5),
    lies=st.lists(st.tuples(INT64, INT64), max_size=2),
)
def test_two_liars_of_seven_move_no_number_out_of_the_honest_range(honest, lies):
    """ROUND-18."""
    loss, metric = combine(7, honest + lies)
    losses = [report[0] for report in honest]
    metrics = [report[1] for report in honest if report[1] != NO_METRIC]

    assert loss is None or min(losses) <= loss <= max(losses)
    assert metric is None or min(metrics) <= metric <= max(metrics)
    assert loss is not None or len(honest) < 5, "liars have withheld the loss"
    assert metric is not None or len(metrics) < 5, "liars have withheld the metric"


def test_a_chain_without_a_metric_states_none():
    assert combine(4, [(7, 5)] * 4, metric=None) == (7, None)


def test_a_report_that_came_with_no_vote_comes_with_the_assessment():
    """ROUND-18, JOINT-4: otherwise a fast round would state no loss."""
    chain = Chain(params=build_joint_params())
    chain.fix_updates()

    for index, validator in enumerate(chain.validators):
        evaluation = BaseEvaluation(chain.genesis.initial_model, BaseReport(0, loss=10 * index, metric=index))
        role = rules.on_evaluated(rules.ValidatorRole(validator.public_key), evaluation)
        assessment = chain.build_assessment(index)
        role = rules.on_assessed(role, chain.state, assessment.subject, assessment.measurement)
        chain.say(rules.get_first_duties(role, chain.state)[0].message, validator)

    assert chain.commit().header.loss == 15


@pytest.mark.parametrize("name", ["", "loss", "a\nb", "m" * 65])
def test_invalid_name(name):
    """CHAIN-39."""
    with pytest.raises(UsageError, match="cannot be called"):
        validate_genesis(replace(build_genesis(), metric=ChainMetric(name, None)))
