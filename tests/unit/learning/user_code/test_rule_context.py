"""What plug-ins know and keep (CHAIN-48, CHAIN-49), given as functions as in a notebook."""

import itertools
import statistics
import sys
from collections import Counter
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest

import flobc
from flobc.cli.main import main
from flobc.errors import TransientError, UsageError, VerificationError
from flobc.learning.user_code.plugins import pin_function
from flobc.learning.user_code.rule_state import decode_state, encode_state
from flobc.protocol import plugin_rules
from flobc.protocol.consensus.trainer_entry import TrainerEntry
from flobc.protocol.consensus.trainer_sampling import Selection, draw_sample
from flobc.protocol.params import ChainParams
from flobc.protocol.roles.optimizer_access import build_credential, list_public_vectors
from flobc_validator.service import VectorAccess

run = partial(flobc.run, task="synthetic:examples=400,features=4,classes=3", trainers=4, rounds=3, workers=1)
CELL = """
import numpy as np
RATE = {"value": np.array([0.5])}
def scale(vector):
    return RATE["value"] * vector
def rule(context, shift=0):
    context.state["step"] = scale(context.state.get("step", shift)) + context.vectors.mean(axis=0)
    return context.state["step"]
"""


def run_cell(source=CELL):
    variables = {"__name__": "__main__"}
    exec(source, variables)
    return variables["rule"]


def test_a_state_comes_back_as_it_was():
    state = {b"z": [2**80, -0.0, float("inf"), "é\n"], (1, None): {True: np.float32(0.1)}, "none": np.zeros((0, 2))}
    state["array"] = np.arange(6, dtype=np.int16).reshape(2, 3).T
    data = encode_state("rule", state)
    assert repr(decode_state("rule", data + bytes(7))) == repr(state)
    assert encode_state("rule", decode_state("rule", data)) == data
    assert decode_state("rule of a later plan", data) == {}


@pytest.mark.parametrize("value", [Counter(), np.array(["text"]), np.array([None]), len])
def test_a_state_refuses_what_would_come_back_otherwise(value):
    with pytest.raises(TypeError, match="cannot hold"):
        encode_state("rule", {"value": value})


@pytest.mark.parametrize(("old", "new"), [("0.5", "0.6"), ("* vector", "/ vector"), ("=0)", "=1)"), ("mean", "max")])
def test_the_name_of_a_function_follows_all_that_it_reads(old, new):
    """CHAIN-32."""
    assert pin_function(run_cell()) == pin_function(run_cell(f"\n\nunrelated = 1\n{CELL}"))
    assert pin_function(run_cell()) != pin_function(run_cell(CELL.replace(old, new, 1)))
    assert pin_function(partial(run_cell(), shift=1)) != pin_function(partial(run_cell(), shift=2))


def test_a_notebook_resumes_and_verifies_after_a_restart(tmp_path, monkeypatch, capsys):
    """AGG-54, under joint scoring, whose passes call the rule too."""
    whole = run(aggregator=run_cell())
    run(aggregator=run_cell(), rounds=1, directory=tmp_path)
    monkeypatch.setattr(plugin_rules, "_functions", {})
    assert main(["verify", str(tmp_path), "--full"]) == 2
    assert "gave as a function" in capsys.readouterr().err
    assert flobc.verify(tmp_path, full=True, allow_rules=run_cell()).complete
    with pytest.raises(UsageError, match="aggregator"):
        run(aggregator=run_cell(CELL.replace("0.5", "0.6")), directory=tmp_path)
    assert run(aggregator=run_cell(), directory=tmp_path).state.head_digest == whole.state.head_digest


def test_a_refused_step_leaves_no_trace_in_the_state():
    """AGG-54."""

    def count(context):
        context.state.setdefault("rounds", []).append(context.round)
        return context.vectors.mean(axis=0) * (-1e5 if context.round == 2 else 1)

    result = run(aggregator=count)
    assert len(result.blocks[1].body.passes) > 1
    assert result.rule_states["aggregator"] == {"rounds": [1, 3]}
    assert result.verify().complete


def test_verify_recomputes_the_state():
    """AGG-54: the models are right, but the state is another one."""
    calls = itertools.count()

    def rule(context):
        context.state["calls"] = next(calls)
        return context.vectors[0]

    with pytest.raises(VerificationError, match="another state"):
        run(aggregator=rule, preset="fedavg").verify()


def test_a_rule_may_give_no_update_a_weight():
    result = run(aggregator=lambda _: {}, preset="fedavg")
    assert {row["outcome"] for row in result.updates} == {"left_out"}
    assert np.array_equal(result.vector, result.prepared.initial_model)
    assert result.verify().complete


def test_only_validators_get_the_state_of_an_encrypted_chain():
    """PRIV-19: it may hold whole updates."""
    result = run(aggregator=run_cell(), rounds=1)
    state = result.state
    header = state.head.header
    page = header.rule_state[0]
    access = VectorAccess(state.genesis, runs_plugins=True)
    access.attach(SimpleNamespace(state=state, certified_models={header.model}))
    assert [each for each in header.vectors if access.may_read(each, b"")] == [header.model, *header.optimizer.moments]
    assert access.may_read(page, build_credential(result.prepared.validators[0], state.chain, page))
    assert page in list_public_vectors(replace(state.params, payloads="open"), header)


def test_each_validator_scores_with_its_own_data_and_the_median_counts():
    """JOINT-11."""

    def score(context):
        return [update.trainer[0] + float(context.examples.features.mean()) for update in context.updates]

    def remember(context):
        context.state |= {update.trainer: (update.score, update.scores) for update in context.updates}

    result = run(scoring=score, aggregator=remember, validators=4)
    assert len(result.rule_states["aggregator"]) == 4
    for key, (agreed, scores) in result.rule_states["aggregator"].items():
        assert len(set(scores.values())) == 4
        assert agreed == statistics.median_low(scores.values()) == pytest.approx(key[0], abs=0.9)
    assert not result.state.head.body.passes
    assert result.verify().complete


def test_a_negative_score_costs_trust_under_the_default_policy():
    """JOINT-11, TRUST-20: the first round leaves the trust 1 - 3."""
    result = run(scoring=lambda _: [-3, 1, 1, 1])
    first = result.trainer_keys.index(min(result.trainer_keys))
    assert [(row["height"], row["trainer"]) for row in result.updates if not row["weight"]] == [(2, first), (3, first)]


@pytest.mark.parametrize(
    ("name", "rule", "sentence"),
    [
        ("scoring", lambda _: [1], r"not \(4,\) with a score for each update"),
        ("scoring", lambda context: [context.state.setdefault("own", 1)] * 4, "a score can only read"),
        ("aggregator", lambda context: context.updates[0].score, "no score when this rule runs"),
        ("aggregator", lambda context: context.model.fill(0), "read-only"),
        ("selection", lambda _: [0, 1], "list of keys"),
        ("selection", lambda _: [], "but a round needs 1"),
        ("selection", lambda context: [context.active[0]] * 2, "twice"),
    ],
)
def test_a_mistake_is_one_sentence(name, rule, sentence):
    with pytest.raises(UsageError, match=sentence):
        run(**{name: rule})


def test_the_trouble_of_a_node_is_not_blamed_on_the_rule():
    def fail(_model):
        raise TransientError("The data is not there now.", 1)

    with pytest.raises(TransientError):
        plugin_rules.call_rule(pin_function(lambda context: context.evaluate(0)), flobc.Context(evaluate=fail), b"")


def test_an_unavailable_trainer_can_return_under_any_selection():
    """SYNC-28."""
    trainers = {bytes([index]): TrainerEntry(0, by_genesis=True, missed=0 if index else 99) for index in range(5)}
    selection = Selection(pin_function(lambda context: [min(context.active)]))
    samples = {draw_sample(ChainParams(), trainers, bytes([seed]), selection) for seed in range(20)}
    assert samples == {(b"\1",), (b"\0", b"\1")}


def test_no_loss_leaves_a_trainer_unless_the_chain_asks():
    """PRIV-20."""
    assert {header.loss for header in run(aggregator=run_cell()).state.head.body.headers} == {None}
    with pytest.raises(UsageError, match="No noise protects"):
        run(aggregator=run_cell(), publish_loss=True, dp_epsilon=1)


def test_a_policy_gets_no_unscored_update():
    """TRUST-24, SYNC-20: trainers publish several updates while the round waits for its deadline."""

    def wait(context):
        context.state.setdefault("rounds", []).append(context.round)

    def remember(context):
        context.state["scores"] = [update.score for update in context.updates]
        return {}

    result = run(sync=wait, scoring=lambda context: [7] * len(context.updates), trust=remember)
    assert len(result.state.head.body.decisions) > 4
    assert result.rule_states["trust"] == {"scores": [7] * 4}
    assert result.rule_states["sync"] == {"rounds": [1, 2, 3]}


def test_no_score_ends_a_chain(caplog):
    """JOINT-11: a trainer can choose the loss that validators measure."""
    result = run(scoring=lambda _: [np.nan, -np.inf, 1e30, 5], rounds=1)
    assert sorted(row["score"] for row in result.updates) == [-2000, -2000, 5, 2000]
    assert "is cut off" in caplog.text


def test_a_changed_variable_does_not_make_a_chain_a_forgery():
    options = SimpleNamespace(rate=1)
    result = run(aggregator=lambda context: options.rate * context.vectors[0], preset="fedavg", rounds=1)
    options.rate = 2
    with pytest.raises(UsageError, match="reads have changed"):
        result.verify()
    options.rate = 1
    assert result.verify().complete


def test_accomplices_from_a_notebook_see_the_senders_and_all_count(monkeypatch):
    """ROUND-11: their updates are equal."""
    senders = []

    class Reverse(flobc.OmniscientAttack):
        def poison_update(self, context):
            senders.append([update.trainer for update in context.updates])
            return -context.vectors.mean(axis=0)

    monkeypatch.setattr(sys.modules["__main__"], "Reverse", Reverse, raising=False)
    result = run(attack="__main__:Reverse@0.5", preset="fedavg", encryption=False, rounds=1)
    assert senders == [result.trainer_keys[:2]] * 2
    assert [row["outcome"] for row in result.updates] == ["accepted"] * 4


@pytest.mark.parametrize(
    ("options", "sentence"),
    [
        ({"trust": lambda context: dict.fromkeys(context.trainers, 50)}, "4 trainers ended at 0.1 or 2"),
        ({"attack": "ipm@0.25", "sync": lambda context: len(context.active)}, "later arrival times"),
        ({"scenario": {"attacks": {"validators": ["collusion@0.25"]}}}, "had no effect"),
    ],
)
def test_a_run_says_how_it_deviated_from_its_settings(options, sentence):
    assert sentence in " ".join(run(preset="fedavg", rounds=1, **options).deviations)


def test_a_liar_gives_the_highest_score_that_a_plugin_can():
    attacks = {"trainers": ["sign_flip@0.25"], "validators": ["inflation"]}
    result = run(scenario={"run": {"scoring": lambda _: [50] * 4}, "attacks": attacks}, validators=1, rounds=1)
    assert sorted(row["score"] for row in result.updates) == [50, 50, 50, 2000]


def test_a_scheme_learns_of_faults_and_used_samples_are_dropped():
    """SYNC-17, SYNC-20."""

    def wait(context):
        context.state["faults"] = sum(update.fault for update in context.updates)
        return len(context.active)

    options = {"sync": wait, "preset": "fedavg", "max_updates_per_round": 1, "max_staleness": "unbounded"}
    assert run(attack="nan@0.25", rounds=1, **options).rule_states["sync"] == {"faults": 1}
    assert list(run(participation=0.5, **options).state.core.samples) == [3]
