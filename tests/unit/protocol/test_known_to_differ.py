"""Trainers that are known to differ: the rule, and the ways to name them."""

from dataclasses import replace

import pytest

from flobc.chain.influence_bounds import compute_influence
from flobc.chain.reconfiguration import Changes, build_plan, describe_plan
from flobc.config.parameters import read_values
from flobc.errors import UsageError
from flobc.learning.learners.task_adapter import as_workload
from flobc.preparation.data_shards import list_data_notes
from flobc.preparation.genesis_builder import prepare_chain
from flobc.preparation.node_learners import open_learners
from flobc.preparation.resolve import change_params, resolve
from flobc.protocol.blocks import FACTOR_ONE, Reason
from flobc.protocol.consensus.trust_credit import credit_round
from flobc.protocol.genesis import validate_genesis
from flobc.protocol.messages import Fault
from flobc.protocol.params import ChainParams, set_known_to_differ
from flobc.protocol.trust import INITIAL_TRUST
from tests.support.dialogue import Chain, build_genesis, build_joint_params, identities

KEYS = [one.public_key for one in identities("trainer", 5)]
TASK = "synthetic:examples=200,features=4"


def start() -> Chain:
    return Chain(
        trainers=5, params=build_joint_params(known_to_differ=(KEYS[0],), aggregation=ChainParams().aggregation)
    )


def play(chain: Chain) -> dict:
    """Return the decisions by trainer of a round in which the first two send long and harmful updates."""
    chain.fix_updates(*(chain.update(at, norm=8_000 if at < 2 else 1_000) for at in range(5)))
    while chain.state.scoring is not None:
        chain.assess({0: -1.0, 1: -1.0})
    return {item.trainer: item for item in chain.commit().body.decisions}


def test_low_scores_cost_no_weight_but_the_length_is_bounded():
    """TRUST-25."""
    chain = start()
    for _ in range(4):
        decisions = play(chain)
    known, unknown, usual = (decisions[key] for key in KEYS[:3])
    assert known.weight == usual.weight > unknown.weight == 0
    assert known.score == unknown.score < 0
    assert known.clip == FACTOR_ONE // 2


def test_the_stated_influence_has_the_wider_bound():
    """AGG-W10, AGG-W11."""
    params = start().state.params
    plain = compute_influence(set_known_to_differ(params, []), KEYS, 1)
    assert compute_influence(params, KEYS, 1) == (plain.share, 2 * plain.step)


def test_a_fault_costs_trust_and_lost_trust_returns():
    """TRUST-21, TRUST-25."""
    chain = start()
    decision = play(chain)[KEYS[0]]
    fault = next(each for each in Fault if each not in (Fault.NONE, Fault.NORM_BOUND))
    state = chain.state
    body = state.head.body
    faulty = replace(decision, reason=Reason.FAULT, fault=fault, weight=0)
    trust = credit_round(state, replace(body, decisions=(faulty,), headers=body.headers[:1]), {})
    assert trust.entries[KEYS[0]].trust == 0
    for _ in range(10):
        trust = credit_round(
            replace(state, core=replace(state.core, trust=trust)),
            replace(body, decisions=(decision,), headers=body.headers[:1]),
            {0: -3_000_000},
        )
    assert trust.entries[KEYS[0]].trust >= INITIAL_TRUST


def test_invalid_order():
    """TRUST-25."""
    with pytest.raises(UsageError, match="known to differ must be distinct keys in ascending order"):
        validate_genesis(build_genesis(params=build_joint_params(known_to_differ=(KEYS[1], KEYS[0]))))


def test_a_plan_keeps_or_replaces_the_list():
    """TRUST-25."""
    state = start().state
    for changes, added, removed in (
        (Changes(remove_trainers=KEYS[4:]), [], []),
        (Changes(remove_trainers=KEYS[:1]), [], [KEYS[0].hex()]),
        (Changes(known_to_differ=KEYS[1:2]), [KEYS[1].hex()], [KEYS[0].hex()]),
    ):
        shown = describe_plan(state, build_plan(state, changes, set_known_to_differ(state.params, ())))
        assert (shown["now_known_to_differ"], shown["no_longer_known_to_differ"]) == (added, removed)
    with pytest.raises(UsageError, match="no trainer of this chain"):
        build_plan(state, Changes(known_to_differ=state.validators[:1]), state.params)
    with pytest.raises(UsageError, match="only with --scoring joint"):
        build_plan(state, Changes(), change_params(state.params, {"scoring": "none"}))


def test_without_sites_a_run_names_trainers_by_number():
    prepared = prepare_chain(*resolve(read_values({"task": TASK, "known_to_differ": [4, 1]})))
    assert set(prepared.genesis.params.scoring.known_to_differ) == {prepared.trainers[at].public_key for at in (1, 4)}
    with pytest.raises(UsageError, match="numbers from 0 to 5"):
        resolve(read_values({"task": TASK, "known_to_differ": 6}))


def test_a_run_names_sites_and_says_what_scores_cannot_do():
    settings, task = resolve(read_values({"task": "digits:sites=2", "known_to_differ": ["site-1"]}))
    learners = open_learners(settings, task)
    shards = learners.shards
    prepared = prepare_chain(settings, as_workload(task), shards=shards)
    trainer = prepared.trainers[shards.trainers.groups.index(["site-1"])]
    assert prepared.genesis.params.scoring.known_to_differ == (trainer.public_key,)
    assert "scores protect nobody" in list_data_notes(settings, learners, prepared.genesis)[-1]
    with pytest.raises(UsageError, match="choose from site-0, site-1"):
        prepare_chain(replace(settings, known_to_differ="1"), as_workload(task), shards=shards)
