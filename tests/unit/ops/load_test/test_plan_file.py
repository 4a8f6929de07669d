"""A load plan's file: what it may say, and that every mistake is named with its line and key."""

from pathlib import Path

import pytest

from flobc.errors import DataError, UsageError
from flobc.ops.load_test.plan import Drain, LoadStep, Window, load_load_plan, parse_ratio, read_plan

EXAMPLES = Path(__file__).resolve().parents[4] / "examples" / "load"
RATIOS = 'nodes: 10\nratios: ["9:1", "7:3"]\n'


def test_ratios_are_shared_out_among_the_nodes() -> None:
    assert read_plan("x", "nodes: 20\nratios: ['7:3', 1:1]").steps == (
        LoadStep(trainers=14, validators=6),
        LoadStep(trainers=10, validators=10),
    )


def test_every_key_is_read() -> None:
    plan = read_plan(
        "file.yaml",
        "name: both\nsteps: [{trainers: 3, validators: 4}]\nrepeats: 5\nwarm_up: {rounds: 2}\n"
        "measure: {seconds: 1.5}\ndrain: {quiet_s: 1}\nready_timeout_s: 9\nmax_machine_share: 1\n"
        "system: {task: digits, round_timeout: 3s, ledgers: 2}",
    )
    assert (plan.name, plan.steps, plan.repeats) == ("both", (LoadStep(trainers=3, validators=4),), 5)
    assert (plan.warm_up, plan.measure) == (Window(rounds=2), Window(seconds=1.5))
    assert plan.drain == Drain(quiet_s=1.0)
    assert (plan.given, plan.ledgers) == ({"task": "digits", "round_timeout": 3_000}, 2)


def test_a_plan_without_a_name_has_its_file_s() -> None:
    assert read_plan("quick.yaml", RATIOS).name == "quick"


@pytest.mark.parametrize("path", sorted(EXAMPLES.glob("*.yaml")), ids=lambda path: path.stem)
def test_the_examples_are_plans(path: Path) -> None:
    assert load_load_plan(path).steps


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("repaets: 3", "x:3: repaets is not a known key; did you mean 'repeats'?"),
        ("steps: [{trainers: 1, validators: 1}]", "needs either steps"),
        ("repeats: 0", "x:3: repeats must be a whole number from 1"),
        ("repeats: yes", "repeats must be a whole number"),
        ("warm_up: {round: 1}", "warm_up.round is not a known key; did you mean 'rounds'?"),
        ("measure: {seconds: 1, rounds: 1}", "measure needs either seconds or rounds"),
        ("measure: {}", "measure needs either"),
        ("measure: {seconds: -1}", "measure.seconds must be a number above 0, not '-1'"),
        ("drain: {quiet: 1}", "drain.quiet is not a known key; did you mean 'quiet_s'?"),
        ("max_machine_share: 80", "max_machine_share must be a number above 0 and up to 1, not '80'"),
        ("system: {trainers: 3}", "system.trainers is not a known key"),
        ("system: {rounds: 3}", "system.rounds is not a known key"),
        ("system: {task: [digits]}", "system.task must be a task, not a list"),
        ("system: {round_timeout: 3}", "did you mean 3s?"),
        ("system: digits", "system must be a map of keys"),
        ("name: [3]", "name must be a name, not a list"),
    ],
)
def test_invalid_plans_are_refused_with_the_key(text: str, words: str) -> None:
    with pytest.raises(UsageError) as refusal:
        read_plan("x", RATIOS + text)
    assert words in str(refusal.value)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("nodes: 1\nratios: ['1:1']", "nodes must be a whole number from 2"),
        ("nodes: 10\nratios: []", "must have at least one ratio"),
        ("nodes: 10\nratios: ['9:1', '8:3']", "ratios.1 does not divide 10 nodes"),
        ("nodes: 10\nratios: [9-1]", "ratios.0 must be TRAINERS:VALIDATORS"),
        ("nodes: 10\nratios: ['10:0']", "ratios.0 must be TRAINERS:VALIDATORS"),
        ("nodes: 10\nratios: ['9:1', '9:1']", "has the same ratio twice"),
        ("steps: [{trainers: 3}]", "steps.0 lacks the key validators"),
        ("steps: [{trainers: 3, validators: 0}]", "steps.0.validators must be a whole number from 1"),
        ("steps: [3]", "steps.0 must be a map of keys, which are trainers, validators"),
        ("steps: []", "must have at least one ratio"),
        ("ratios: ['1:1']", "needs both nodes and ratios"),
        ("name: x", "needs either steps"),
        ("[]", "the plan must be a map of keys"),
        ("", "is empty"),
        ("a: [", "is not valid YAML"),
        (f"name: [{'1, ' * 10_000}1]\n", "name must be a name, not a list"),
    ],
    ids=lambda text: text[:40],
)
def test_invalid_mixes_and_texts_are_one_short_sentence(text: str, words: str) -> None:
    with pytest.raises(UsageError) as refusal:
        read_plan("x", text)
    assert words in str(refusal.value)
    assert len(str(refusal.value)) < 500


def test_a_missing_file_is_named(tmp_path: Path) -> None:
    with pytest.raises(DataError, match=r"There is no plan .*nowhere"):
        load_load_plan(tmp_path / "nowhere.yaml")


def test_invalid_ratio_without_trainers() -> None:
    with pytest.raises(UsageError, match="0:1"):
        parse_ratio("0:1", 10)
