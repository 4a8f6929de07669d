"""A user's attacks and rules run like shipped ones, and a chain never makes a program import them."""

import json
import os
import py_compile
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import flobc
from flobc.chain.offchain_metadata import find_annotations
from flobc.cli.main import main
from flobc.config.parameters import read_values
from flobc.errors import UsageError
from flobc.learning.user_code import importing
from flobc.learning.user_code.plugins import pin_rule, require_rules
from flobc.node.plugin_calls import PluginAggregator, PluginRound, aggregate_by_plugin
from flobc.numerics.aggregation.rules import apply_rule
from flobc.numerics.flat_vectors import Layout
from flobc.numerics.shares import CLIPPED_MEAN, RuleSpec, Shares, are_shares_possible
from flobc.preparation.codec_choice import choose_codec
from flobc.preparation.resolve import change_params
from flobc.protocol import plugin_rules
from flobc.protocol.blocks import Closing
from flobc.protocol.context import Context, Update
from flobc.protocol.messages import Treatment
from flobc.protocol.parameter_fields import validate_parameters
from flobc.protocol.params import AUTO, AggregationParams, ChainParams
from flobc.protocol.sync_schemes import RoundView, SyncParams, decide
from flobc.protocol.trust import TrustParams
from flobc.protocol.trust_policies import admit, admit_genesis, credit
from flobc.research.attacks.registry import parse_attack
from flobc.research.experiments.trials import compute_digest
from flobc.research.simulation.scenario_loader import read_simulation

SOURCE = """
from pathlib import Path

import numpy as np

import flobc

Path("imported").touch()


class Constant(flobc.Attack):
    def __init__(self, value=1.0):
        self.value = value

    def poison_update(self, context):
        return np.full(len(context.delta), self.value)


class Short(flobc.Attack):
    def poison_update(self, context):
        return context.delta[1:]


class Earlier(flobc.OmniscientAttack):
    def forge(self, delta, known, rng, index):
        return -delta


class EarlierBlind(flobc.Attack):
    def poison_update(self, delta, rng, index):
        return -delta


class Grudge(flobc.FalseVotes):
    def choose_score(self, header, validator):
        return -123_000


def lowest(context, factor=1.0, needs: int = 1):
    return factor * context.vectors.min(axis=0) if len(context.updates) >= needs else None


def halve(context):
    return {each.trainer: context.trainers[each.trainer].trust / 2 for each in context.updates}


def all_but(context, missing=1):
    return len(context.active) - missing


def first(context):
    return sorted(context.active)[:2]


def earlier(updates, weights):
    return updates[0]
"""
TASK = "synthetic:parameters=50,examples=200"
RUN: dict[str, Any] = {"task": TASK, "preset": "fedavg", "trainers": 4, "validators": 1, "rounds": 2}


def forget_plugins() -> None:
    """Make this process like a new one, which has allowed and imported nothing."""
    plugin_rules._loaders.clear()
    plugin_rules._functions.clear()
    importing._imported.clear()
    sys.modules.pop("mine", None)
    Path("imported").unlink(missing_ok=True)


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    Path("mine.py").write_text(SOURCE)
    forget_plugins()
    yield tmp_path
    forget_plugins()


def write_rule(body: str) -> str:
    Path("mine.py").write_text(f"import numpy as np\n\ndef rule(context):\n    {body}\n")
    return "mine:rule"


def aggregate(name: str, rows: Any) -> Any:
    context = Context(vectors=np.array(rows, np.float32), updates=[Update(bytes([at]), 0) for at in range(len(rows))])
    return aggregate_by_plugin(name, context, b"", 1000)[0]


def test_a_pinned_name_has_the_sorted_arguments_and_the_digest() -> None:
    """CHAIN-32."""
    digest = importing.Code(Path.cwd(), (Path("mine.py").absolute(),), ()).compute_digest().hex()
    assert pin_rule("mine:lowest:needs=2,factor=0.5") == f"mine:lowest:factor=0.5,needs=2#{digest}"
    assert pin_rule("mine.py:lowest") == f"mine.py:lowest#{digest}"
    validate_parameters(AggregationParams(rule=f"unknown:rule#{digest}"))


@pytest.mark.parametrize(
    "name", ["mine:lowest", *(f"{name}#{64 * '0'}" for name in ("mine", "m:r\x1b", 300 * "m" + ":r", "a b;m:r"))]
)
def test_invalid_names_in_params(name: str) -> None:
    """CHAIN-32."""
    with pytest.raises(UsageError, match="rule must be"):
        validate_parameters(AggregationParams(rule=name))


@pytest.mark.parametrize(
    ("name", "text", "sentence"),
    [
        ("aggregator", "medain", "did you mean 'median'"),
        ("aggregator", "nowhere:rule", "no file for nowhere:rule"),
        ("aggregator", "mine:lowst", "did you mean 'lowest'"),
        ("aggregator", "mine:lowest:factr=2", "no option 'factr'; did you mean 'factor'"),
        ("aggregator", "mine:lowest:needs=1.5", "Expected a whole number for needs"),
        ("aggregator", "mine:lowest:needs=1,needs=2", "given twice"),
        ("aggregator", "mine:earlier", "cannot be called with a context .*'weights'"),
        ("publish_loss", "true", "Only a plug-in rule reads"),
        ("trust", "mine:Constant", "is not a function"),
        ("attack", "mine:Earlier@0.5", "replace its forge"),
        ("attack", "mine:EarlierBlind@0.5", "cannot be called with a context .*'rng'"),
        ("attack", "mine:lowest", "not a subclass of flobc.Attack"),
        ("attack", "mine:Grudge@0.5", "list it under attacks.validators"),
        ("attack", "mine:Constant:value=nan", "Expected a number for value"),
    ],
)
def test_invalid_plugins_are_refused_before_anything_is_written(name: str, text: str, sentence: str) -> None:
    with pytest.raises(UsageError, match=sentence):
        flobc.run(**RUN, directory="run", **{name: text})
    assert not Path("run").exists()


def test_a_rule_gets_discounted_rows_in_the_order_of_their_keys() -> None:
    """AGG-16, AGG-36: the last coordinate is a running statistic, and the weights sum to a half."""
    name = pin_rule(write_rule("np.savez('given', context.vectors, context.weights); return context.vectors[0]"))
    state = flobc.run(**RUN).state
    body = state.head.body
    given = zip(body.decisions, (b"b", b"c", b"a", b""), (1 << 18, 1 << 17, 1 << 17, 0), strict=True)
    body = replace(body, decisions=tuple(replace(item, trainer=key, weight=weight) for item, key, weight in given))
    params = ChainParams(aggregation=AggregationParams(rule=name))
    plugin = PluginAggregator(PluginRound(params, body, state.head.header, np.ones(3, np.float32), {}.__getitem__))

    updates = np.array([[8, 8, 1], [1, 2, 1], [3, 4, 100], [9, 9, 9]], np.float32)
    result = apply_rule(
        RuleSpec(name, plugin=plugin),
        np.ones(3, np.float32),
        updates,
        weights=[1 << 18, 1 << 17, 1 << 17, 0],
        discounts=[1 << 15, 1 << 16, 1 << 16, 1 << 16],
        norms=[1] * 4,
        layout=Layout(2, 3, 3),
    )

    with np.load("given.npz") as given:
        assert given["arr_0"].tolist() == [[3, 4], [4, 4], [1, 2]]
        assert given["arr_1"].tolist() == [0.25, 0.5, 0.25]
    assert result.model.tolist() == [2.5, 3, 1 + 0.5 / 4 + 1 / 8 + 1 / 8], (
        "the statistic takes the mean of its clipped values"
    )
    assert result.shares == Shares(name, (1 << 17,) * 3 + (0,), ("undisclosed",) * 3 + ("unused",))


def test_shares_are_checked_without_the_code() -> None:
    """AGG-33, AGG-36."""
    rule = RuleSpec("unknown:rule#" + 64 * "0")
    inputs: dict[str, Any] = {"weights": [100], "discounts": [1 << 16], "norms": [1]}
    assert are_shares_possible(rule, Shares(rule.name, (100,), ("undisclosed",)), **inputs)
    assert are_shares_possible(rule, Shares(CLIPPED_MEAN, (100,), ("used",)), **inputs)
    assert not are_shares_possible(rule, Shares(rule.name, (100,), ("used",)), **inputs)
    assert not are_shares_possible(rule, Shares(rule.name, (99,), ("undisclosed",)), **inputs)
    assert are_shares_possible(rule, Shares(rule.name, (99,), ("reweighted",)), **inputs)
    assert are_shares_possible(rule, Shares(rule.name, (0,), ("left_out",)), **inputs)
    assert not are_shares_possible(rule, Shares(rule.name, (101,), ("reweighted",)), **inputs)
    assert not are_shares_possible(rule, Shares(rule.name, (1,), ("left_out",)), **inputs)


@pytest.mark.parametrize(
    ("body", "sentence"),
    [
        ("return 1 / 0", r"failed with ZeroDivisionError: division by zero, .*mine.py:4"),
        ("return context.vectors", r"returned the shape \(2, 3\), not \(3,\)"),
        ("return context.vectors[0] * np.nan", "returned NaN"),
        ("return {b'stranger': 1}", "keys are not the trainers"),
        ("return {each.trainer: 0.6 for each in context.updates}", "sum is above 1"),
        ("return {each.trainer: -0.1 for each in context.updates}", "negative"),
        ("return context.trainers", "has no trainers, only state, updates, vectors"),
        ("return context.updates[0].score", "no score when this rule runs"),
        ("return context.updates[0].loss", "only on a chain with publish_loss"),
        ("context.state['seen'] = {1}", "cannot hold this set"),
        ("context.state['sum'] = np.zeros(1000)", "but the limit is 1,000"),
        ("return np.full(3, 1e300)", "infinite"),
        ("return ['1', '2', '3']", "returned a list that is not an array of numbers"),
    ],
)
def test_invalid_aggregates(body: str, sentence: str) -> None:
    """CHAIN-33."""
    with pytest.raises(UsageError, match=f"^The rule mine:rule .*{sentence}"):
        aggregate(pin_rule(write_rule(body)), np.ones((2, 3), np.float32))


def test_a_rule_may_use_torch() -> None:
    name = pin_rule(write_rule("import torch; return torch.from_numpy(context.vectors).amax(0)"))
    result = aggregate(name, np.array([[1, 4], [3, 2]], np.float32))
    assert result is not None
    assert result.tolist() == [3, 4]


def test_a_rule_that_fails_ends_the_run_with_one_sentence(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["run", TASK, "--aggregator", write_rule("raise ValueError('odd')"), "--dir", "run", "--quiet"]) == 2
    assert capsys.readouterr().err.splitlines()[-1].startswith("flobc: The rule mine:rule failed with ValueError: odd")


def test_a_trust_policy_stays_within_floor_and_cap_and_probation_ends() -> None:
    """TRUST-24."""
    name = pin_rule(write_rule("return {b'a': 0, b'b': 1000}"))
    params = TrustParams(policy=name, floor=100_000, cap=2_000_000, probation_rounds=2)
    state = admit(params, admit_genesis(params, [b"a", b"b"]), b"c", 0)
    after = credit(params, state, [Update(b"c", 0, 0, 1 << 16, fault=False, accepted=True, used=True)], 1)
    assert [(entry.trust, entry.probation) for entry in after.entries.values()] == [
        (100_000, 0),
        (2_000_000, 0),
        (500_000, 1),
    ]


@pytest.mark.parametrize("result", ["{b'a': np.nan}", "{b'stranger': 1}", "None"])
def test_invalid_trust(result: str) -> None:
    """TRUST-24."""
    params = TrustParams(policy=pin_rule(write_rule(f"return {result}")))
    with pytest.raises(UsageError, match=r"^The rule mine:rule"):
        credit(params, admit_genesis(params, [b"a"]), [], 1)


@pytest.mark.parametrize("result", ["0", "3", "1.0"])
def test_invalid_targets(result: str) -> None:
    """SYNC-20."""
    params = SyncParams(scheme=pin_rule(write_rule(f"return {result}")), min_updates=1)
    with pytest.raises(UsageError, match=f"returned {result}, not None or a whole number from 1 to 2"):
        decide(params, RoundView((b"a", b"b"), (b"a",), 1))


def test_a_run_uses_the_users_attack_and_rule() -> None:
    """AGG-36: the attacker's value is the lowest, so each round adds half of it."""
    result = flobc.run(
        **RUN, attack="mine:Constant:value=-8@0.25", aggregator="mine:lowest:factor=0.5", directory="run"
    )
    head = result.state.head
    assert head.header.rule == result.state.params.aggregation.rule == pin_rule("mine:lowest:factor=0.5")
    assert {item.treatment for item in head.body.decisions} == {Treatment.UNDISCLOSED}
    assert result.attacks == {3: "mine:Constant"}
    first = flobc.run(**RUN | {"rounds": 1}, attack="mine:Constant:value=-8@0.25", aggregator="mine:lowest:factor=0.5")
    assert np.allclose(result.vector, first.vector - 4, atol=1e-4)
    forget_plugins()
    assert list(find_annotations(Path("run")).attacks.values()) == ["mine:Constant"]
    assert not Path("imported").exists()


def test_annotations_may_name_types_that_only_a_type_checker_imports() -> None:
    Path("typed.py").write_text(
        "def mean(context: Context, factor: float = 1):\n    return factor * context.vectors.mean(axis=0)\n"
    )
    result = flobc.run(**RUN, aggregator="typed:mean:factor=0.5")
    assert result.state.head.header.rule.startswith("typed:mean:factor=0.5")


def test_a_rule_that_needs_more_updates_is_replaced_and_the_block_says_so() -> None:
    """AGG-26, AGG-36."""
    result = flobc.run(**RUN, aggregator="mine:lowest:needs=5")
    assert result.state.head.header.rule == CLIPPED_MEAN
    assert result.verify().complete


def test_an_attack_that_fails_is_one_sentence() -> None:
    with pytest.raises(UsageError, match=r"^The attack Short failed .* shape \(49,\), not \(50,\)"):
        flobc.run(**RUN, attack="mine:Short@0.25")


def test_a_scenario_uses_the_users_policy_scheme_and_dishonest_validator() -> None:
    """SYNC-20, TRUST-24."""
    rules = {"scoring": "alone", "sync": "mine:all_but:missing=1", "trust": "mine:halve"}
    scenario = {
        "run": {"task": TASK, "trainers": 4, "validators": 1, "rounds": 2, **rules},
        "speeds": {"variation": "0%", "stragglers": [{"share": "25%", "factor": 50}]},
        "attacks": {"validators": ["mine:Grudge"]},
    }
    state = flobc.run(scenario=scenario).state
    assert state.head.header.closing is Closing.MAJORITY
    assert sorted(entry.trust for entry in state.core.trust.entries.values()) == [250_000] * 3 + [1_000_000]
    assert {item.score for item in state.head.body.decisions} == {-123_000}


@pytest.mark.parametrize(
    "command", ["verify run", "status run", "chain blocks run", "chain export run --out x.flobc.zip"]
)
def test_a_chain_is_read_without_its_aggregation_rule(command: str) -> None:
    """CHAIN-33."""
    flobc.run(**RUN, aggregator="mine:lowest", directory="run")
    forget_plugins()
    assert main(command.split()) == 0
    assert not Path("imported").exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "rule"),
    [("aggregator", "mine:lowest"), ("trust", "mine:halve"), ("sync", "mine:all_but"), ("selection", "mine:first")],
)
def test_verify_imports_a_rule_only_if_it_is_allowed_and_unchanged(
    name: str, rule: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """CHAIN-33."""
    flobc.run(**RUN, directory="run", **{name: rule})
    forget_plugins()
    for allowed in ([], ["--allow-rule", "mine:another"]):
        assert main(["verify", "run", "--full", "--quiet", *allowed]) == 2
        [sentence] = capsys.readouterr().err.splitlines()
        assert f"allow it with --allow-rule {rule} " in sentence
    Path("mine.py").write_text(SOURCE + "# changed\n")
    with pytest.raises(UsageError, match="differ from the chain's"):
        flobc.verify("run", full=True, allow_rules=rule)
    assert not Path("imported").exists()

    Path("kept").mkdir()
    Path("kept/mine.py").write_text(SOURCE)
    elsewhere = rule.replace("mine", "kept/mine.py")
    assert flobc.verify("run", full=True, allow_rules=[elsewhere]).recomputed == (1, 2)
    forget_plugins()
    monkeypatch.setenv("FLOBC_ALLOW_RULES", f"mine:another,{elsewhere}")
    assert main(["verify", "run", "--full"]) == 0


def test_a_run_resumes_only_with_the_same_rule(capsys: pytest.CaptureFixture[str]) -> None:
    flobc.run(**RUN, aggregator="mine:lowest", directory="run")
    forget_plugins()
    assert main(["run", "--dir", "run", "--rounds", "3"]) == 0
    assert main(["run", "--dir", "run", "--rounds", "4", "--aggregator", "mine:lowest"]) == 0
    forget_plugins()
    Path("mine.py").write_text(SOURCE + "# changed\n")
    assert main(["run", "--dir", "run", "--rounds", "5"]) == 2
    assert "differ from the chain's" in capsys.readouterr().err
    assert not Path("imported").exists()


def test_a_plan_pins_a_rule_and_requires_its_code() -> None:
    """CHAIN-32."""
    params = change_params(ChainParams(), read_values({"aggregator": "mine:lowest"}))
    assert params.aggregation.rule == pin_rule("mine:lowest")
    forget_plugins()
    with pytest.raises(UsageError, match="--allow-rule mine:lowest "):
        require_rules(params)


def test_auto_gives_a_plugin_dense_updates() -> None:
    params = ChainParams(aggregation=AggregationParams(rule=pin_rule("mine:lowest")), codec=AUTO)
    assert choose_codec(params, 11_000_000).params.codec == "int16"


def test_an_edited_rule_is_imported_again() -> None:
    """Otherwise a notebook would pin the new digest and run the old code."""
    names = [pin_rule(write_rule(f"return np.full(1, {value})")) for value in (1, 2)]
    results = [aggregate(name, np.ones((1, 1), np.float32)) for name in names]
    assert results == [1, 2]


def test_a_new_process_does_not_run_the_bytecode_of_an_earlier_version() -> None:
    """CHAIN-33: the edit keeps the file's size and time."""
    write_rule("return np.full(1, 1)")
    py_compile.compile("mine.py")
    before = Path("mine.py").stat()
    rule = write_rule("return np.full(1, 2)")
    os.utime("mine.py", ns=(before.st_atime_ns, before.st_mtime_ns))
    assert aggregate(pin_rule(rule), np.ones((1, 1), np.float32)) == 2


def test_a_plugin_cannot_replace_a_library() -> None:
    Path("json.py").write_text("def rule(context): ...")
    with pytest.raises(UsageError, match="already imported another module 'json'"):
        pin_rule("json:rule")


@pytest.mark.parametrize(
    "section",
    [
        {"run": {"aggregator": "mine:lowest"}},
        {"attacks": {"trainers": ["mine:Constant@0.3"]}},
        {"attacks": {"validators": ["mine:Grudge@0.25"]}},
    ],
)
def test_the_digest_of_a_trial_follows_the_code(section: dict[str, Any]) -> None:
    def digest() -> str:
        scenario = section | {"run": {"task": TASK, **section.get("run", {})}}
        return compute_digest(read_simulation("trial", json.dumps(scenario)), None)

    before = digest()
    assert digest() == before
    Path("mine.py").write_text(SOURCE + "# changed\n")
    assert digest() != before


def test_installed_packages_give_short_names(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    site = folder / "site-packages"
    (site / "mine-1.dist-info").mkdir(parents=True)
    (site / "mine-1.dist-info" / "METADATA").write_text("Name: mine\nVersion: 1\n")
    (site / "mine-1.dist-info" / "entry_points.txt").write_text(
        "[flobc.rules]\nlow = mine:lowest\n[flobc.attacks]\nconstant = mine:Constant\n"
    )
    Path("mine.py").rename(site / "mine.py")
    sys.path.append(str(site))

    assert main(["list", "rules", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["installed"] == {"low": "mine:lowest"}
    assert not Path("imported").exists()

    assert vars(parse_attack("constant:value=2@0.5").attack) == {"value": 2.0}
    result = flobc.run(**RUN, aggregator="low:factor=0.5", directory="run")
    assert result.state.params.aggregation.rule.startswith("mine:lowest:factor=0.5#")
    forget_plugins()
    assert flobc.verify("run", full=True, allow_rules="low").complete


def test_up_refuses_an_attack_that_needs_the_honest_updates(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["up", "--dir", "system", "--task", TASK, "--attack", "alie@0.3"]) == 2
    assert "needs the updates of honest trainers" in capsys.readouterr().err
    assert not Path("system").exists()


def test_the_trainer_service_loads_no_attack() -> None:
    code = "import sys, flobc_trainer.__main__; print('flobc.research.attacks' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout == "False\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "body", "problems"),
    [
        ("aggregator", "return (context.weights[:, None] * context.vectors).sum(axis=0)", []),
        ("aggregator", "return context.vectors[:3].mean(axis=0)", ["order of updates"]),
        ("aggregator", "rule.n = getattr(rule, 'n', 0) + 1; return rule.n * context.vectors.max(axis=0)", ["repeated"]),
        ("aggregator", "return hash('salt') % 1000 * context.vectors.max(axis=0)", ["new process"]),
        (
            "aggregator",
            "import os; return int(os.environ['OMP_NUM_THREADS']) * context.vectors.max(axis=0)",
            ["more threads"],
        ),
        ("trust", "return {each.trainer: 0.5 + each.score for each in context.updates}", []),
        ("trust", "return {next(iter(set(context.trainers))): 0}", ["new process"]),
        ("selection", "context.state['salt'] = hash('salt'); return context.active", ["new process"]),
        ("sync", "return 1 + hash(context.active) % 12", ["new process"]),
    ],
)
def test_the_check_finds_what_makes_validators_disagree(kind: str, body: str, problems: list[str]) -> None:
    assert list(flobc.check_rule(write_rule(body), kind).problems) == problems


@pytest.mark.slow
def test_the_check_finds_that_a_matrix_product_depends_on_the_processor(capsys: pytest.CaptureFixture[str]) -> None:
    rule = write_rule("return context.weights.astype(np.float32) @ context.vectors")
    assert main(["check-rule", rule, "--json"]) == 4
    assert "older processor" in json.loads(capsys.readouterr().out)["problems"]


@pytest.mark.slow
def test_the_check_accepts_a_rule_that_waits_for_more_updates(capsys: pytest.CaptureFixture[str]) -> None:
    """AGG-36."""
    rule = write_rule("return context.vectors.max(axis=0) if len(context.vectors) > 8 else None")
    assert main(["check-rule", rule, "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["problems"] == {}


def test_a_pinned_package_that_is_missing_is_named() -> None:
    lines = ["numpy>=1", "--no-index", "no-such-package==1.0 --hash=sha256:00"]
    assert list(importing.list_unmet(lines)) == ["no-such-package==1.0 (not installed)"]
