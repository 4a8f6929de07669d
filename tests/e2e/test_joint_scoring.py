"""Joint scoring in whole runs and simulations, with real models.

Simulating a simulation includes verifying its chain.
"""

from collections import Counter
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import numpy as np
import pytest

import flobc
from examples.numpy_task import task
from flobc.adapters.filesystem.stores import FileBlocks
from flobc.chain.seeded_keys import derive_identity
from flobc.errors import DataError, DecisionError, TransientError
from flobc.learning.data.mnist_files import find_image_set
from flobc.node import joint_score_measurement
from flobc.node.aggregation import UpdateEngine
from flobc.node.payload_encryption import PayloadReader
from flobc.node.seeds import derive_seed
from flobc.numerics.codecs.chunking import decode_update
from flobc.protocol.blocks import Backstop, Block
from flobc.protocol.joint_scoring import LOSS_UNIT_BITS, read_loss
from flobc.protocol.messages import Treatment
from flobc.research.attacks.byzantine_validators import VALIDATOR_ATTACKS
from tests.support.embedded import Simulation, build_settings
from tests.support.learners import bind
from tests.support.programs import describe_missing
from tests.support.simulations import simulate_text

SCHEMES = ("bsp", "ssp", "bap")
LAST_VALIDATOR = derive_identity(0, "validator", 3).public_key


def simulate_blocks(directory: Path, text: str) -> list[Block]:
    state = simulate_text(text, directory=directory, workers=1).state
    blocks = FileBlocks(directory / "blocks", b"")
    return [blocks.get(height) for height in range(1, state.height + 1)]


def list_trainers(*numbers: int) -> set[bytes]:
    return {derive_identity(0, "trainer", number).public_key for number in numbers}


def sum_shares(blocks: list[Block]) -> Counter[bytes]:
    shares: Counter[bytes] = Counter()
    for item in (item for block in blocks for item in block.body.decisions):
        shares[item.trainer] += item.share
    return shares


def to_float(bits: int) -> float:
    return read_loss(bits) / 2**LOSS_UNIT_BITS


def cosine(first: np.ndarray, second: np.ndarray) -> float:
    return float(first @ second / np.linalg.norm(first) / np.linalg.norm(second))


@pytest.mark.parametrize(("codec", "rule"), [("float32", "median"), ("sparse", "weighted_mean")])
def test_the_measurements_in_a_block_are_those_that_the_spec_names(codec: str, rule: str) -> None:
    """JOINT-3: computed again with numpy, also for a rule that is not the mean."""
    simulation = Simulation(build_settings(params={"codec": codec, "rule": rule}, rounds=2))
    simulation.run()
    genesis, block = simulation.prepared.genesis, simulation.get_block(2)
    parent, model = (simulation.stores.models.get(simulation.get_block(at).header.model) for at in (1, 2))
    first = simulation.prepared.initial_model
    engine = UpdateEngine(genesis, PayloadReader(genesis, ()))
    payloads = [engine.read(simulation.stores.payloads.get(item.update)) for item in block.body.decisions]
    coding = (engine.layout, engine.codec, genesis.model.chunk_size)
    updates = [decode_update(chunks, *coding).update for chunks in payloads]
    settings = replace(simulation.prepared.settings.training, epochs=1, steps=None)

    def train(vector: np.ndarray, height: int, shard: flobc.Examples) -> np.ndarray:
        digest = simulation.get_block(height).header.model if height else genesis.initial_model
        key = digest + height.to_bytes(8)
        change = task.train(vector, shard, settings, derive_seed(0, "reference", key.hex())).vector - vector
        return change / np.linalg.norm(change)

    rounding = 1e6 * 0.01 / np.sqrt(len(model))  # of the directions
    for identity, shard in zip(simulation.prepared.validators, simulation.shards.validators, strict=True):
        own = block.body.passes[-1].measurements[identity.public_key]
        losses = [task.evaluate(vector, shard).loss for vector in (parent, model, np.zeros_like(model))]
        assert [to_float(own.parent), to_float(own.model), to_float(own.constant)] == pytest.approx(losses)
        reference = train(parent, 1, shard) + train(model, 2, shard)
        assert own.scores == pytest.approx([1e6 * cosine(update, reference) for update in updates], abs=rounding)
        known = np.column_stack([parent, first, train(first, 0, shard)])
        new = reference.copy()
        for tensor in (slice(0, 6), slice(6, 9)):
            new[tensor] -= known[tensor] @ np.linalg.lstsq(known[tensor], reference[tensor])[0]
        share = np.linalg.norm(new) / np.linalg.norm(reference)
        assert own.novelties == pytest.approx([1e6 * share * cosine(update, new) for update in updates], abs=rounding)


@pytest.mark.parametrize("trainers", [2, 12])
def test_a_validators_work_does_not_grow_with_the_trainers(trainers: int) -> None:
    """JOINT-3: one evaluation and one training in each round, the same for the first model, and a constant answer."""
    validation = task.load(flobc.DataSource()).validation
    calls = []

    def note(name: str, examples: flobc.Examples) -> None:
        if np.array_equal(np.sort(examples.features, axis=0), np.sort(validation.features, axis=0)):
            calls.append(name)

    class Counting(type(task)):
        def train(self, vector, examples, settings, seed):
            note("train", examples)
            return super().train(vector, examples, settings, seed)

        def evaluate(self, vector, examples):
            note("evaluate", examples)
            return super().evaluate(vector, examples)

    flobc.run(task=Counting(), trainers=trainers, validators=1, rounds=3, workers=1)
    assert calls.count("train") == 4
    assert calls.count("evaluate") == 4 + 1 + 4  # this task's training also evaluates its result


def test_a_large_shard_gives_a_sample_for_the_reference() -> None:
    """JOINT-3."""
    seen = []

    class Noting(type(task)):
        def train(self, vector, examples, settings, seed):
            seen.append(examples.labels.tolist())
            return flobc.TrainResult(vector + 1, len(examples), 0.0)

    shard = flobc.Examples(np.zeros((600, 1), np.float32), np.arange(600))
    for seed in (1, 2):
        trained = joint_score_measurement.train_briefly(
            bind(Noting(), shard), np.ones(3, np.float32), task.default_settings, seed
        )
        assert trained.tolist() == [2, 2, 2]
    assert [len(set(labels)) for labels in seen] == [512, 512]
    assert seen[0] != seen[1]


def simulate_late_updates(directory: Path, scheme: str, training: str = "{}") -> list[Block]:
    """Eight trainers of different speeds, of which the last one flips its updates. No round waits past its deadline."""
    return simulate_blocks(
        directory,
        f"run: {{trainers: 8, validators: 4, rounds: 6, sync: {scheme}, round_timeout: 3s, min_attendance: 0%}}\n"
        f"training: {training}\n"
        "speeds: {training: {uniform: {from: 1s, to: 4s}}}\n"
        "attacks: {trainers: ['sign_flip:factor=4@0.125']}",
    )


@pytest.mark.parametrize("scheme", SCHEMES)
@pytest.mark.slow
def test_late_updates_are_used_and_only_an_attacker_loses_weight(tmp_path: Path, scheme: str) -> None:
    """JOINT-1, JOINT-9, SYNC-13: the model learns slowly, so it does not fit yet when the attacker first arrives."""
    blocks = simulate_late_updates(tmp_path, scheme, "{learning_rate: 0.01}")
    assert all(block.body.passes for block in blocks)
    assert any(item.staleness for block in blocks for item in block.accepted) == (scheme != "bsp")
    assert {item.trainer for block in blocks for item in block.rejected} == list_trainers(7)
    shares = sum_shares(blocks)
    assert shares.pop(*list_trainers(7)) == 0 < min(shares.values())
    assert blocks[-1].header.loss < blocks[0].header.loss / 2


@pytest.mark.parametrize("scheme", ["bsp", "bap"])
@pytest.mark.slow
def test_an_attacker_that_first_arrives_once_the_model_fits_is_only_shortened(tmp_path: Path, scheme: str) -> None:
    """JOINT-7, AGG-W10: its harm is within the tolerance for honest updates, and the loss still falls in each round."""
    blocks = simulate_late_updates(tmp_path, scheme)
    assert list_trainers(7).isdisjoint(item.trainer for item in blocks[0].body.decisions)
    assert blocks[1].header.loss < blocks[0].header.loss / 20
    assert not any(block.rejected for block in blocks)

    attacks = [item for block in blocks for item in block.accepted if item.trainer in list_trainers(7)]
    assert attacks[0].score < 0
    assert {item.treatment for item in attacks} == {Treatment.SHORTENED}
    assert all(later.header.loss < 0.75 * earlier.header.loss for earlier, later in pairwise(blocks))


@pytest.mark.parametrize("attack", VALIDATOR_ATTACKS)
@pytest.mark.slow
def test_one_lying_validator_and_a_minority_of_trainers_do_not_stop_learning(tmp_path: Path, attack: str) -> None:
    """JOINT-5, JOINT-7, JOINT-8."""
    blocks = simulate_blocks(
        tmp_path,
        "run: {trainers: 7, validators: 4, rounds: 6, sync: bsp}\n"
        "training: {learning_rate: 0.05}\n"  # once the model has converged, a flipped update does no harm
        f"attacks: {{trainers: ['sign_flip:factor=4@0.3'], validators: ['{attack}@0.25']}}",
    )
    honest = [own for key, own in blocks[0].body.passes[0].measurements.items() if key != LAST_VALIDATOR]
    last = [own for key, own in blocks[-1].body.passes[-1].measurements.items() if key != LAST_VALIDATOR]
    assert max(to_float(own.model) for own in last) < min(to_float(own.parent) for own in honest) / 2
    rejected = {item.trainer for block in blocks for item in block.rejected}
    # A validator that praises them keeps some of their weight (JOINT-7).
    assert (
        rejected <= list_trainers(5, 6)
        if attack in ("random", "inflation", "collusion")
        else rejected == list_trainers(5, 6)
    )


@pytest.mark.slow
def test_the_backstop_holds_the_model_if_all_trainers_attack_and_a_validator_helps_them(tmp_path: Path) -> None:
    """JOINT-8: the loss stays near the first one, and the same chain without the backstop is lost."""
    text = (
        "run: {{trainers: 4, validators: 4, rounds: 7, sync: bsp, max_regression: {}}}\n"
        "attacks: {{trainers: ['sign_flip:factor=10'], validators: ['collusion@0.25']}}"
    )
    held, lost = (simulate_blocks(tmp_path / limit, text.format(limit)) for limit in ("1%", "0%"))
    assert held[-1].header.backstop is Backstop.NO_STEP
    assert held[-1].header.model == held[-2].header.model
    assert held[-1].header.loss <= 1.1 * held[0].header.loss < lost[-1].header.loss / 5


@pytest.mark.slow
@pytest.mark.parametrize("at_ms", [1_500, 2_500])
def test_a_validator_that_crashes_delays_one_round_and_is_heard_again(tmp_path: Path, at_ms: int) -> None:
    """JOINT-5: it crashes while the first round is scored, or while the second one is trained."""
    events = f"{{at: {at_ms}ms, what: crash, validators: [3]}}, {{at: 13s, what: return, validators: [3]}}"
    actual = simulate_text(
        "run: {trainers: 4, validators: 4, rounds: 8, sync: bsp, round_timeout: 40s}\n"
        f"speeds: {{training: 1s, scoring: 200ms}}\nchurn: {{events: [{events}]}}",
        directory=tmp_path,
    )
    times = [0, *(row.virtual_ms for row in actual.reports.values())]
    assert np.count_nonzero(np.diff(times) > 4_000) == 1
    assert LAST_VALIDATOR in actual.state.head.body.passes[0].measurements
    assert actual.state.core.absent == ()


@pytest.mark.parametrize("error", [TransientError("A peer is down.", 1), DataError("A peer sent another model.")])
def test_a_round_does_not_wait_for_the_model_before_its_parent(
    monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    """JOINT-3: validators without its sketch may have to ask their peers for it."""
    simulation = Simulation(build_settings())
    simulation.run(2)
    for validator in range(len(simulation.prepared.validators)):
        simulation.stores.open_sketches(validator).keep_only(frozenset())

    old, get, asked = simulation.get_block(1).header.model, simulation.stores.models.get, []

    def fetch(digest: bytes) -> np.ndarray | None:
        if digest != old:
            return get(digest)
        asked.append(digest)
        assert len(asked) <= len(simulation.prepared.validators), "an assessment was tried again"
        raise error

    monkeypatch.setattr(simulation.stores.models, "get", fetch)
    assert simulation.run(3).height == 3
    assert asked


@pytest.mark.slow
def test_a_resumed_run_equals_an_uninterrupted_one_and_a_replay_has_no_novelty(tmp_path: Path) -> None:
    """JOINT-3: novelties need the sketches of the last models, which a resumed run must still have."""
    options = {"task": "digits:mlp", "trainers": 5, "epochs": 1, "attack": "free_rider:std=0@0.2", "workers": 1}
    straight = flobc.run(**options, rounds=5)
    for rounds in (3, 4, 5):
        resumed = flobc.run(**options, rounds=rounds, directory=tmp_path / "run")
    assert [block.header for block in resumed.blocks] == [block.header for block in straight.blocks]
    body = straight.blocks[1].body
    (place,) = (at for at, item in enumerate(body.decisions) if item.trainer in list_trainers(4))
    for own in body.passes[-1].measurements.values():
        assert abs(own.novelties[place]) < 1_000 < 100_000 < own.scores[place]


def test_a_validator_that_cannot_train_says_so_and_the_chain_continues(caplog: pytest.LogCaptureFixture) -> None:
    """JOINT-3."""

    class Demanding(type(task)):
        def train(self, vector, examples, settings, seed):
            if len(examples) < 50:
                raise ValueError("The shard is too small.")
            return super().train(vector, examples, settings, seed)

    result = flobc.run(task=Demanding(), trainers=3, validators=4, rounds=2, workers=1)
    assert {(row["score"], row["outcome"]) for row in result.updates} == {(0, "accepted")}
    assert "cannot train on its shard, so it gives every update the score 0: The shard is too small." in caplog.text


@pytest.mark.filterwarnings("error::RuntimeWarning")
@pytest.mark.parametrize("number", [float, np.float64])
def test_without_a_constant_answer_progress_is_measured_from_the_first_model(
    caplog: pytest.LogCaptureFixture, number: type
) -> None:
    """JOINT-3: a division by 0 raises an error in Python, and is not finite in numpy."""

    class Dividing(type(task)):
        def evaluate(self, vector, examples):
            result = super().evaluate(vector, examples)
            return replace(result, loss=result.loss / number(vector.any()))

    result = flobc.run(task=Dividing(), trainers=2, validators=1, rounds=2, workers=1)
    first, second = (own for block in result.blocks for own in block.body.passes[0].measurements.values())
    assert first.constant == second.constant == first.parent != second.parent
    assert caplog.text.count("measures progress from the first model that it sees") == 1


class SteepInOneCoordinate(type(task)):
    """The loss is linear, and a hundred times as steep in the first coordinate. Adam then follows the signs."""

    default_settings = flobc.TrainSettings(optimizer="adam", learning_rate=0.01)
    slopes = np.array([100, 1, 1, 1, 1, 1, 1, 1, 1], np.float32)

    def train(self, vector, examples, settings, seed):
        direction = self.slopes if settings.optimizer == "sgd" else np.sign(self.slopes)
        noise = np.random.default_rng(flobc.get_public_seed(seed)).uniform(0.99, 1.01, 9).astype(np.float32)
        return flobc.TrainResult(vector - settings.learning_rate * direction * noise, len(examples), 0.0)

    def evaluate(self, vector, examples):
        return flobc.Evaluation(10 + float(self.slopes @ vector), 0.5, len(examples))


def test_harm_that_adam_hardly_undoes_costs_weight_and_the_chain_continues(tmp_path: Path) -> None:
    """JOINT-3: the attackers' cosine with Adam's direction is positive, but any step with them raises the loss."""
    (tmp_path / "steep.py").write_text(
        "import flobc\n"
        "class Uphill(flobc.OmniscientAttack):\n"
        "    def poison_update(self, context):\n"
        "        return (context.delta * [-3, 1, 1, 1, 1, 1, 1, 1, 1]).astype(context.delta.dtype)\n"
    )
    attack = f"{tmp_path / 'steep.py'}:Uphill@0.34"
    result = flobc.run(task=SteepInOneCoordinate(), trainers=6, rounds=12, attack=attack, workers=1)
    attackers = list_trainers(4, 5)
    assert all((item.score < 0) == (item.trainer in attackers) for item in result.blocks[0].body.decisions)
    assert result.history[-1]["loss"] < result.history[0]["loss"]


@pytest.mark.slow
@pytest.mark.skipif(find_image_set("fashion-mnist", None) is None, reason=describe_missing("Fashion-MNIST"))
def test_attackers_that_reverse_the_first_steps_do_not_hold_a_network_at_its_start() -> None:
    """JOINT-3: a validator's training of the round's model alone would continue their direction for ever."""
    attack = "adaptive:direction=reverse,harm=2,cover=0,hide=1.5,weight=0.4,claim=10@0.3"
    options = {"trainers": 10, "rounds": 8, "partition": "dirichlet:0.5", "batch_size": 100, "learning_rate": 0.1}
    result = flobc.run(task="fashion-mnist:small", attack=attack, seed=10, workers=1, **options)
    assert result.test_accuracy > 0.6


@pytest.mark.turn(4)
@pytest.mark.slow
def test_a_trained_model_learns_the_classes_of_a_new_site_with_the_mark_that_the_run_advises() -> None:
    """JOINT-7, AGG-W10: the loss hardly falls at the other sites, and their updates vanish."""
    options = {"task": "digits:differ=classes,trained=true", "seed": 1, "encryption": False, "workers": 1}
    with pytest.raises(DecisionError, match="serves site-3 far worse"):
        flobc.run(**options)
    (notice,) = (row for row in flobc.run(accept_sites="site-3", **options).notices if row["kind"] == "lost_weight")
    assert "--known-to-differ site-3" in str(notice)
    result = flobc.run(known_to_differ="site-3", **options)
    assert min(row["accuracy"] for row in result.sites) > 0.85
    assert not result.notices
