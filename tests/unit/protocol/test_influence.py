"""Agreed sizes, the bound on lengths, and what FLoBC states about both."""

import json
from dataclasses import replace
from fractions import Fraction
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

import flobc
from flobc.adapters.filesystem.key_files import load_key_file
from flobc.chain.influence_bounds import compute_influence, count_third, describe_influence
from flobc.chain.reconfiguration import Changes, build_plan, describe_plan
from flobc.chain.run_directory import load_genesis
from flobc.cli.main import main
from flobc.cli.shared_options import match_sizes
from flobc.errors import UsageError
from flobc.ops.k8s_jobs import reconfiguration
from flobc.protocol.blocks import FACTOR_ONE
from flobc.protocol.consensus.reconfiguration import validate_plan
from flobc.protocol.genesis import validate_genesis
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.params import MAX_AGREED_SIZES, ChainParams, get_sizes, set_sizes
from flobc.protocol.trust import (
    WEIGHT_ONE,
    AgreedSize,
    Standing,
    WeightParams,
    compute_length_factors,
    compute_weights,
)
from tests.support.dialogue import Chain, build_genesis, build_params, identities
from tests.support.reconfiguration import ChangingChain
from tests.support.settings import resolve_keywords

KEYS = [one.public_key for one in identities("trainer", 4)]
TEN = [bytes([index]) for index in range(10)]
TASK = "synthetic:examples=200,features=4"


def start(*sizes: int) -> Chain:
    default = ChainParams()
    params = build_params("bsp", scoring="none", weights=default.weights, aggregation=default.aggregation)
    return Chain(trainers=4, params=set_sizes(params, dict(zip(KEYS, sizes, strict=False))))


@pytest.mark.parametrize(
    ("sizes", "clip", "weight"),
    [
        ((), Fraction(1, 16), Fraction(1, 4)),
        ((100, 100, 100, 1_600), Fraction(1, 4), Fraction(16, 19)),
        ((1_600, 100, 100, 100), Fraction(1, 16), Fraction(1, 19)),
        ((100, 100, 100, 25), Fraction(1, 16), Fraction(1, 13)),
    ],
)
def test_only_its_own_agreed_size_lets_an_update_be_longer(sizes, clip, weight):
    """AGG-W9, AGG-W10: the last trainer claims a huge size, and sends 32 medians."""
    chain = start(*sizes)
    updates = [chain.update(at, norm=1_000, num_examples=100) for at in range(3)]
    chain.fix_updates(*updates, chain.update(3, norm=32_000, num_examples=10**12))
    block = chain.commit()
    assert [item.clip for item in block.accepted] == [FACTOR_ONE] * 3 + [FACTOR_ONE * clip]
    assert block.accepted[3].weight == int(WEIGHT_ONE * weight)


@pytest.mark.parametrize(
    ("sizes", "words"),
    [
        ([(KEYS[1], 1), (KEYS[0], 1)], "ascending order"),
        ([(KEYS[0], 1), (KEYS[0], 2)], "distinct"),
        ([(KEYS[0], 0)], "size of 0"),
        ([(KEYS[0], 1)] * (MAX_AGREED_SIZES + 1), "the limit is 2000"),
    ],
)
def test_invalid_sizes_in_a_genesis_or_a_plan(sizes, words):
    """AGG-W9, CHAIN-13."""
    sizes = tuple(AgreedSize(*pair) for pair in sizes)
    with pytest.raises(UsageError, match=words):
        validate_genesis(build_genesis(params=build_params(sizes=sizes)))
    state = start().state
    plan = build_plan(state, Changes(sizes={KEYS[0]: 1}), state.params)
    params = replace(state.params, weights=replace(state.params.weights, sizes=sizes))
    with pytest.raises(UsageError, match=words):
        validate_plan(state, replace(plan, configuration=replace(plan.configuration, params=params)))


def test_sizes_count_from_the_block_after_their_plan():
    """AGG-W9, CHAIN-16."""
    chain = ChangingChain(trainers=4, params=start().state.params)
    plan = build_plan(
        chain.state, Changes(sizes=dict(zip(KEYS, (500, 100, 100, 100), strict=True))), chain.state.params
    )
    for validator in range(chain.state.quorum):
        chain.approve(validator, plan)
    assert [chain.play_round().accepted[0].weight for _ in range(2)] == [WEIGHT_ONE // 4, WEIGHT_ONE * 5 // 8]


def test_a_plan_changes_only_the_sizes_that_it_names():
    """AGG-W9."""
    state = start(100, 200, 300).state
    sizes = match_sizes([KEYS[0], KEYS[3]], "0,7")
    for trainers, given_sizes in (([], "7"), ([KEYS[0]], "shards"), ([KEYS[0]] * 2, "1,2")):
        with pytest.raises(UsageError, match="one number for each --trainer"):
            match_sizes(trainers, given_sizes)
    plan = build_plan(state, Changes(remove_trainers=[KEYS[1]], sizes=sizes), set_sizes(state.params, {}))
    assert get_sizes(plan.configuration.params) == {KEYS[2]: 300, KEYS[3]: 7}
    assert describe_plan(state, plan)["changed_sizes"][-1] == f"{KEYS[3].hex()}: claimed -> 7"
    with pytest.raises(UsageError, match="no trainer of this chain"):
        build_plan(state, Changes(sizes={state.validators[0]: 5}), state.params)


SIZES = st.integers(1, 30) | st.sampled_from([1, 1_000, 2**60])


@given(
    st.builds(
        WeightParams,
        weight_by=st.sampled_from(["examples", "examples", "claims", "equal"]),
        max_weight_ppm=st.sampled_from([PPM, PPM, 250_000]),
    ),
    st.lists(st.tuples(SIZES, st.just(0) | SIZES), min_size=1, max_size=13),
)
def test_no_claims_give_more_influence_than_is_stated(weights, trainers):
    """AGG-W11."""
    keys = [bytes([index]) for index in range(len(trainers))]
    params = set_sizes(ChainParams(weights=weights), {key: size for key, (_, size) in zip(keys, trainers, strict=True)})
    everyone = [Standing(1, claim, size) for claim, size in trainers]
    shares = [Fraction(weight, WEIGHT_ONE) for weight in compute_weights(params.weights, everyone, everyone)]
    by_size = compute_length_factors(params.weights)
    steps = [share * 2 * by_size.get(key, PPM) / PPM for key, share in zip(keys, shares, strict=True)]
    for count in (1, count_third(len(keys))):
        stated = compute_influence(params, keys, count)
        assert sum(sorted(shares)[-count:]) <= stated.share <= 1
        assert sum(sorted(steps)[-count:]) <= stated.step


@pytest.mark.parametrize("agreed", [0, 1, 5, 9])
@pytest.mark.parametrize("count", [1, 3])
def test_liars_can_reach_the_stated_share(agreed, count):
    """AGG-W11: the figure is no higher than necessary."""
    params = set_sizes(ChainParams(), dict.fromkeys(TEN[:agreed], 10**6))
    reached = []
    for large in range(11):
        claims = [1] * (10 - large) + [10**12] * large
        everyone = [Standing(1, claim, 10**6 * (at < agreed)) for at, claim in enumerate(claims)]
        reached.append(sum(sorted(compute_weights(params.weights, everyone, everyone))[-count:]) / WEIGHT_ONE)
    assert max(reached) == pytest.approx(float(compute_influence(params, TEN, count).share), abs=0.01)


@pytest.mark.parametrize(
    ("keywords", "expected"),
    [
        (
            {},
            "one trainer at most 17% of the weight and a step of 0.34 median lengths, any 3 together at most 50% of "
            "the weight and a step of 1 median lengths, in a round with all trainers at equal trust",
        ),
        ({"preset": "fedavg"}, "no limit"),
        (
            {"preset": "paper"},
            "one trainer at most 10% of the weight, any 3 together at most 30% of the weight, in a round with all "
            "trainers at equal trust; no fixed limit on the length of an update",
        ),
        ({"aggregator": "krum"}, "not known, because the aggregation rule changes the weights"),
        ({"participation": "50%"}, "not known, because it depends on the trainers that a round draws"),
    ],
)
def test_the_statement_is_true_or_absent(keywords, expected):
    """AGG-W11."""
    assert describe_influence(resolve_keywords(task=TASK, **keywords).params, TEN) == expected


def call(capsys: pytest.CaptureFixture[str], *words: object) -> dict:
    assert main([*map(str, words), "--json"]) == 0
    return json.loads(capsys.readouterr().out)


def test_a_run_agrees_on_the_sizes_of_its_shards_and_resumes(tmp_path: Path, capsys: pytest.CaptureFixture[str]):
    flobc.run(task=TASK, trainers=3, partition="quantity:0.3", sizes="shards", rounds=1, directory=tmp_path)
    result = flobc.run(rounds=2, directory=tmp_path)
    sizes = get_sizes(result.state.params)
    assert sizes == {header.trainer: header.num_examples for header in result.blocks[-1].body.headers}
    status = call(capsys, "status", tmp_path)
    assert status["agreed_sizes"] == 3
    assert status["influence"].startswith(
        f"one trainer at most {-(-100 * max(sizes.values()) // sum(sizes.values()))}%"
    )


@pytest.mark.parametrize(
    ("keywords", "sizes"),
    [
        ({}, "shards"),
        ({"dp_epsilon": 3}, "shards"),
        ({"sizes": "none"}, "none"),
        ({"partition": "quantity:0.5"}, "none"),
        ({"preset": "fedavg"}, "none"),
        ({"weight_by": "equal"}, "none"),
        ({"trainers": MAX_AGREED_SIZES + 1}, "none"),
    ],
)
def test_sites_agree_on_their_true_sizes_by_default(keywords, sizes):
    assert resolve_keywords(**{"task": TASK, "partition": "groups", **keywords}).sizes == sizes


def test_a_genesis_gives_each_size_to_its_trainer(tmp_path: Path, capsys: pytest.CaptureFixture[str]):
    made = call(
        capsys, "ops", "genesis", "--dir", tmp_path / "a", "--task", TASK, "--trainers", 3, "--sizes", "900,0,50"
    )
    keys = [load_key_file(tmp_path / "a" / "nodes" / f"trainer-{at}" / "key").public_key for at in range(3)]
    genesis = load_genesis(tmp_path / "a")
    assert get_sizes(genesis.params) == {keys[0]: 900, keys[2]: 50}
    assert describe_influence(genesis.params, genesis.trainers) == made["influence"]
    assert made["influence"].startswith("one trainer at most 95% of the weight and a step of 8.04 median lengths")


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("run --dir chain --trainers 3 --sizes 1,2", "--sizes has 2 numbers, but --trainers is 3"),
        ("run --dir chain --sizes 1,-2", "a whole number for each trainer"),
        ("run --dir chain --sizes shards --weight-by equal", "--sizes has no effect"),
    ],
)
def test_invalid_request_for_sizes(line, words, tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert main([*line.split(), "--task", TASK]) == 2
    assert words in capsys.readouterr().err
    assert not Path("chain").exists()


@pytest.mark.parametrize("flag", ["--sizes", "--known-to-differ"])
def test_invalid_upgrade_of_a_release_that_changes_an_agreement(flag: str, monkeypatch: pytest.MonkeyPatch):
    """The Job has no trainer's key, so it could not tell to whom a size belongs."""
    chain = SimpleNamespace(annotations={reconfiguration.OPTIONS: f"--validators 4 {flag} 1,2"})
    monkeypatch.setattr(reconfiguration, "open_namespace", lambda: SimpleNamespace(get=lambda *_: chain))
    monkeypatch.setenv("CHAIN", "chain")
    monkeypatch.setenv("AUTO_APPROVE", "true")
    with pytest.raises(UsageError, match=f"flobc ops reconfigure propose {flag}"):
        reconfiguration.approve_values(["--validators", "4", f"{flag}=3,1"])
