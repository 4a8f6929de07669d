"""The contribution statement in whole runs: only work earns, and sabotage is charged."""

import hashlib
import math
import shutil
import statistics
from pathlib import Path

import pytest

import flobc
from bench.cheats import STRATEGIES
from bench.reward_noise import compute_noise, run_with_keys
from flobc.analysis.contribution_statement import describe_range, read_statement
from flobc.protocol.encoding import tagged
from flobc.protocol.genesis import get_chain_id
from tests.support.selection import slow_except

TASK = "synthetic:examples=12000,features=100,classes=10"
"""Validators have far more than the common examples, so that something is left which is not public."""
CHAIN = {"task": TASK, "common_examples": "from-data", "trainers": 6, "validators": 4, "steps": 8, "workers": 1}
TINY_CHAIN = {"task": "examples.numpy_task:task", "trainers": 3, "validators": 4, "workers": 1}

BOUNDS = {
    "difference-of-steps": (-math.inf, 0.1),
    "common-examples": (-math.inf, 0.1),
    "common-examples-shorter": (-math.inf, 0.1),
    "times-2": (0.7, 1.15),
    "times-0.01": (0, 0.1),
    "extrapolation": (-0.4, 0.1),
    "reversed-fifth-step": (-math.inf, 0.1),
    "scaled-weights": (-0.4, 0.1),
    "sign-flip": (-math.inf, -0.5),
    "sign-flip-every-third": (-math.inf, 0.5),
}


@pytest.mark.parametrize("strategy", slow_except(BOUNDS, "difference-of-steps", "common-examples", "times-2"))
def test_a_strategy_earns_within_its_bounds(strategy: str) -> None:
    """JOINT-3: the unit is the mean reward of the honest trainers."""
    rows = flobc.run(**CHAIN, rounds=8, attack=f"{STRATEGIES[strategy]}@[0]").contribution
    rewards = {row["trainer"]: row["contribution"] for row in rows}
    own_reward = rewards.pop(0)

    lowest, highest = BOUNDS[strategy]
    assert min(rewards.values()) > 0
    assert lowest < own_reward / statistics.fmean(rewards.values()) < highest


@pytest.mark.slow
def test_other_keys_move_no_share_and_equal_trainers_get_no_order() -> None:
    """JOINT-3: the network of ``digits`` fits into a sketch, although one of its eight tensors has most weights."""
    options = {"task": "digits", "trainers": 4, "validators": 2, "rounds": 3, "steps": 3}
    first, second = (run_with_keys(key_seed, **options) for key_seed in (1, 2))
    assert {row["key"] for row in first}.isdisjoint(row["key"] for row in second)

    noise = compute_noise([first, second])
    assert noise.move < 0.01
    assert (noise.held, noise.ordered) == (1, 0)


@pytest.mark.parametrize(("features", "is_read"), [(100, True), (7_000, False)])
def test_sketches_of_release_3_are_read_unless_their_form_has_changed(
    tmp_path: Path, features: int, is_read: bool
) -> None:
    """That release gave each of the two tensors half of a sketch, so it folded one of 70,000 weights."""
    task = f"synthetic:examples=300,features={features},classes=10"
    result = flobc.run(task=task, trainers=1, validators=1, rounds=1, steps=1, workers=1, directory=tmp_path / "run")

    secret = result.prepared.validators[0].derive_secret(tagged("Sketch", get_chain_id(result.state.genesis)))
    key_of_release_3 = hashlib.sha256(secret + b"model" + bytes(8)).hexdigest()
    keys = {path.stem for path in (tmp_path / "run" / "sketches" / "0").glob("[!.]*")}
    assert len(keys) == 2, "the first model and its direction"
    assert (key_of_release_3 in keys) == is_read


@pytest.mark.slow
@pytest.mark.parametrize(("lost", "unmeasured"), [(0, 0), (1, 0), (2, 9)])
def test_validators_without_their_sketches_state_no_novelties_and_the_statement_says_so(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, lost: int, unmeasured: int
) -> None:
    """JOINT-3, JOINT-4: a validator still has the newest two models, so it needs three more blocks."""
    flobc.run(**TINY_CHAIN, rounds=5, directory=tmp_path / "run")
    for validator in range(lost):
        shutil.rmtree(tmp_path / "run" / "sketches" / str(validator))
    result = flobc.run(**TINY_CHAIN, rounds=9, directory=tmp_path / "run")

    passes = [block.body.passes[-1] for block in result.blocks]
    num_silent = [sum(not own.novelties for own in done.measurements.values()) for done in passes]
    assert num_silent == [0] * 5 + [lost] * 3 + [0]
    assert caplog.text.count("has missed some of the chain's last 4 steps") == lost
    assert len(list((tmp_path / "run" / "sketches" / "3").glob("[!.]*"))) == 6 + 5, "models and directions"

    statement = read_statement(result.open_chain())
    assert statement.unmeasured == unmeasured
    assert ("It leaves out 9 updates" in describe_range(statement)) == bool(unmeasured)
