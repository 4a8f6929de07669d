"""A plan cannot combine a lossy codec with a rule that needs each coordinate, unless the user is warned."""

import pytest

from flobc.chain.reconfiguration import Changes, build_plan
from flobc.cli.commands.ops.reconfigure import print_plan
from flobc.cli.output import Console
from flobc.preparation.resolve import change_params
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.params import AggregationParams, ChainParams
from tests.support.dialogue import build_genesis


@pytest.mark.parametrize(
    ("codec", "old_rule", "change", "is_warned"),
    [
        ("sign", "weighted_mean", {"aggregator": "median"}, True),
        ("sign", "weighted_mean", {"aggregator": "geometric_median"}, False),
        ("int16", "weighted_mean", {"aggregator": "median"}, False),
        ("sign", "median", {"sync": "ssp"}, False),
    ],
)
def test_a_new_rule_for_which_auto_avoids_the_codec_gets_a_warning(codec, old_rule, change, is_warned, capsys):
    params = ChainParams(codec=codec, aggregation=AggregationParams(rule=old_rule))
    state = build_initial_state(build_genesis(params=params))
    print_plan(Console(), state, build_plan(state, Changes(), change_params(params, change)), {})
    assert ("warning: This plan may cost accuracy" in capsys.readouterr().err) == is_warned
