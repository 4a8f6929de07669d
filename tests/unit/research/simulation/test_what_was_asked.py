"""A run is the experiment that its settings describe, or it says how it differs."""

from dataclasses import replace
from pathlib import Path
from statistics import NormalDist

import numpy as np
import pytest

from examples.numpy_task import SoftmaxRegression
from flobc import RunResult, UsageError, run
from flobc.chain.offchain_metadata import find_annotations
from flobc.config.attack_notation import name_attackers
from flobc.node.local_update import UpdateCoding
from flobc.node.payload_encryption import PayloadReader
from flobc.numerics.codecs.chunking import decode_update
from flobc.protocol.blocks import Block

PLAIN = {"task": SoftmaxRegression(), "preset": "fedavg", "trainers": 6, "validators": 1, "rounds": 3, "workers": 1}
IPM = "ipm:epsilon=0.5@[1,4]"
CRASH = {"churn": {"events": [{"at": "1500ms", "what": "crash", "trainers": [0]}]}}


class Accelerating(SoftmaxRegression):
    def train_with_state(self, vector, examples, settings, seed, state):
        result = self.train(vector, examples, settings, seed)
        return replace(result, vector=result.vector + len(state) * (result.vector - vector)), state + b"."


class AtSites(SoftmaxRegression):
    def load(self, source):
        splits = super().load(source)
        return replace(splits, groups=np.resize(["east", "north", "north", "west"], len(splits.train)))


def start(**options: object) -> RunResult:
    return run(**PLAIN | options)


def slow(factor: float, trainer: object = 0, **speeds: str) -> dict:
    return {"speeds": {"stragglers": [{"trainers": [trainer], "factor": factor}], **speeds}}


def read_updates(result: RunResult, block: Block) -> tuple[list[np.ndarray], list[np.ndarray]]:
    """Return the honest and the forged updates that a block has accepted."""
    coding = UpdateCoding(result.state.genesis)
    reader = PayloadReader(result.state.genesis, result.prepared.validators)
    attackers = {result.prepared.trainers[index].public_key for index in result.attacks}
    updates = ([], [])
    for decision in block.accepted:
        chunks = reader.read(result.stores.payloads.get(decision.update))
        decoded = decode_update(chunks, coding.layout, coding.codec, coding.chunk_size)
        updates[decision.trainer in attackers].append(decoded.update)
    return updates


@pytest.mark.parametrize(
    "options",
    [
        {"task": Accelerating()},
        {"participation": 0.8},
        {"sync": "bap", "majority_ratio": 0.8, "scenario": slow(2.5)},
        {"sync": "ssp"},
        {"round_timeout": 3, "scenario": CRASH},
        {"round_timeout": 3, "scenario": slow(9)},
        {"scenario": {"network": {"trainers": {"latency": {"uniform": {"from": "1ms", "to": "3s"}}}}}},
        {"clock": "wall", "workers": 2},
    ],
)
def test_attackers_see_exactly_the_honest_updates_of_their_block(options: dict) -> None:
    result = start(attack=IPM, **options)
    count = 0
    for honest, forged in (read_updates(result, block) for block in result.blocks):
        count += len(forged)
        assert all(np.allclose(update, -0.5 * np.mean(honest, axis=0), atol=1e-5) for update in forged)
    assert count >= 3
    assert "forged" not in str(result.deviations)
    assert not any(row["late"] for row in result.trainers if row["attack"])


def test_alie_counts_all_trainers_of_its_round_and_no_others() -> None:
    result = start(trainers=90, participation=0.9, rounds=1, attack="alie@0.3")
    honest, forged = read_updates(result, result.blocks[0])
    z = NormalDist().inv_cdf(40 / len(honest))
    assert len(honest) + len(forged) == 81
    assert np.allclose(forged[0], np.mean(honest, axis=0) - z * np.std(honest, axis=0), atol=1e-5)


def test_attackers_cancel_even_masked_updates() -> None:
    result = start(
        secure_aggregation=True, validators=2, codec="int16", attack="ipm:epsilon=2@[1,4]", rounds=2, max_regression=0
    )
    assert result.history[-1]["accepted"] == 6
    assert np.allclose(result.vector, result.prepared.initial_model, atol=1e-3)


def test_an_attacked_run_resumes_exactly(tmp_path: Path) -> None:
    options = {"task": Accelerating(), "attack": ("min_max@[0]", "free_rider@[1]"), "codec": "sign"}
    start(directory=tmp_path, rounds=2, **options)
    assert start(directory=tmp_path, **options).state.head_digest == start(**options).state.head_digest


@pytest.mark.parametrize("options", [{"participation": 0.99}, {"scoring": "alone:tolerance=100%"}])
def test_a_very_late_update_counts_even_after_a_restart(options: dict) -> None:
    """SYNC-11, SYNC-17, ROUND-4."""
    events = [{"at": "9s", "what": "crash", "validators": [0]}, {"at": "10s", "what": "return", "validators": [0]}]
    scenario = slow(22, variation="0%") | {"churn": {"events": events}}
    result = start(
        scenario=scenario, trainers=2, rounds=22, sync="bap", majority_ratio=0.5, max_staleness=30, **options
    )
    assert result.trainers[0]["accepted"] == 1
    assert max(row["max_staleness"] for row in result.history) > 16
    assert result.verify().complete


@pytest.mark.parametrize(
    ("scenario", "reason"),
    [(slow(9), "abandoned"), ({"partitions": [{"from": "500ms", "to": "1h", "trainers": [0]}]}, "too_stale")],
)
def test_work_that_is_too_late_is_counted(scenario: dict, reason: str, caplog: pytest.LogCaptureFixture) -> None:
    """SYNC-11."""
    result = start(scenario=scenario, round_timeout=2)
    assert {(row["trainer"], row["reason"]) for row in result.undecided} == {(0, reason)}
    assert result.trainers[0]["late"] == sum(row["late"] for row in result.history) == len(result.undecided)
    assert "1 trainer never counted; a higher --round-timeout" in caplog.text


@pytest.mark.parametrize("crashed", [[], [1]], ids=["no timeout", "another trainer causes a timeout"])
def test_no_timeout_is_advised_for_a_trainer_that_rounds_do_not_await(crashed: list[int]) -> None:
    """SYNC-21: a trainer whose updates are all faulty stops being active, so rounds close without it."""
    crashes = [{"at": "1500ms", "what": "crash", "trainers": [trainer]} for trainer in crashed]
    result = start(preset="default", rounds=10, attack="nan@[0]", scenario=slow(3) | {"churn": {"events": crashes}})
    assert result.trainers[0]["late"]
    assert any(block.header.step for block in result.blocks) == bool(crashed)

    (sentence,) = result.deviations
    assert "rounds do not wait" in sentence
    assert "--round-timeout" not in sentence


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"aggregator": "median", "trainers": 3, "scenario": CRASH}, "2 of 3 blocks had too few updates"),
        ({"aggregator": "krum"}, "assumed 1 of 6"),
        ({"attack": "zero@1%"}, "rounded to 1 of 6 trainers"),
        ({"attack": "ipm"}, "For 18 of 18 forged updates, no honest update"),
        ({"attack": IPM, "round_timeout": 10, "scenario": slow(9.5, variation="0%")}, "did not see exactly"),
    ],
)
def test_a_deviation_is_reported(options: dict, message: str) -> None:
    """AGG-26."""
    (sentence,) = start(**options).deviations
    assert message in sentence


def test_sites_name_attackers_and_stragglers(tmp_path: Path) -> None:
    options = {"task": AtSites(), "partition": "groups", "trainers": 3, "rounds": 1, "directory": tmp_path}
    result = start(scenario=slow(5, "west"), attack="zero@[north]", **options)
    rows = {row["site"]: (row["examples"], row["attack"], row["training_ms"]) for row in result.trainers}
    assert rows == {"east": (75, "", 1000), "north": (150, "zero", 1000), "west": (75, "", 5000)}
    annotations = find_annotations(tmp_path)
    assert [annotations.names[key] for key in annotations.attacks] == ["north"]


def test_a_share_leaves_out_named_nodes_and_a_site_may_be_a_number() -> None:
    assert name_attackers(["nan@0.5", "zero@[3]"], 4) == {1: "nan", 2: "nan", 3: "zero"}
    assert name_attackers(["zero@[1]"], 2, ["1", "2"]) == {0: "zero"}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"aggregator": "trimmed_mean", "participation": 0.5}, "needs 5 updates here, but a round has only 3"),
        ({"attack": "zero@[6]"}, "no trainer '6'"),
        ({"attack": ("zero@[1]", "nan@[1]")}, "trainer 1 twice"),
        ({"scenario": slow(2, "north")}, "no trainer 'north'"),
        ({"scenario": {"speeds": {"stragglers": [{"factor": 2}]}}}, "either the key share or trainers"),
        ({"scenario": {"speeds": {"stragglers": [{"share": "5%", "factor": 2}]}}}, "rounds to none of 6"),
        ({"scenario": {}, "clock": "wall"}, "^--clock has no effect"),
        ({"scenario": {"attacks": {"trainers": ["zero@0.5"]}}, "attack": IPM}, "in one place"),
    ],
)
def test_invalid_experiment(options: dict, message: str, tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=message):
        start(directory=tmp_path / "run", **options)
    assert not (tmp_path / "run").exists()
