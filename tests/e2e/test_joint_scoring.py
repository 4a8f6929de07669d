"""Joint scoring in whole runs and simulations, with real models.

Simulating a simulation includes verifying its chain.
"""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

import flobc
from examples.numpy_task import task
from flobc.adapters.filesystem.stores import FileBlocks
from flobc.attacks.byzantine_validators import VALIDATOR_ATTACKS
from flobc.chain.sandbox_keys import derive_identity
from flobc.errors import DataError, TransientError
from flobc.node import joint_scoring
from flobc.node.aggregation import UpdateEngine
from flobc.node.payload_encryption import PayloadReader
from flobc.protocol.blocks import FACTOR_ONE, Backstop, Block, Reason
from flobc.protocol.joint_scoring import LOSS_UNIT_BITS, list_solo, read_loss
from flobc.protocol.messages import Mark
from flobc.protocol.trust import WEIGHT_ONE
from tests.support.embedded import Simulation, build_settings
from tests.support.simulations import simulate_text

SCHEMES = ("bsp", "ssp", "bap", "adaptive")
LAST_VALIDATOR = derive_identity(0, "validator", 3).public_key


def simulate_blocks(directory: Path, text: str) -> list[Block]:
    state = simulate_text(text, directory=directory, workers=1).state
    blocks = FileBlocks(directory / "blocks", b"")
    return [blocks.get(height) for height in range(1, state.height + 1)]


def list_trainers(*numbers: int) -> set[bytes]:
    return {derive_identity(0, "trainer", number).public_key for number in numbers}


def to_float(bits: int) -> float:
    return read_loss(bits) / 2**LOSS_UNIT_BITS


def test_the_losses_in_a_block_are_those_of_the_models_that_the_spec_names(monkeypatch: pytest.MonkeyPatch) -> None:
    """JOINT-2, JOINT-3: computed again with numpy, for a clipped update and a rule that is not the mean."""
    monkeypatch.setattr(joint_scoring, "MAX_AT_ONCE", 2)
    params = {"codec": "float32", "rule": "median", "accept_tolerance": 1_000_000}
    simulation = Simulation(build_settings(params=params, rounds=1, attacks=("sign_flip:factor=8@0.25",)))
    simulation.run()
    genesis, parent, block = simulation.federation.genesis, simulation.federation.initial_model, simulation.get_block(1)
    engine, decisions, first = (
        UpdateEngine(genesis, PayloadReader(genesis, ())),
        block.body.decisions,
        block.body.passes[0],
    )
    assert sum(item.clip < FACTOR_ONE for item in decisions) == 1
    payloads = [engine.read(simulation.stores.payloads.get(item.update)) for item in decisions]
    updates = [
        np.frombuffer(b"".join(chunks), "<f4") * item.clip / FACTOR_ONE
        for chunks, item in zip(payloads, decisions, strict=True)
    ]
    parts = [update * item.weight / WEIGHT_ONE for update, item in zip(updates, decisions, strict=True)]
    mean = parent + sum(parts)
    for identity, shard in zip(simulation.federation.validators, simulation.shards.validators, strict=True):
        solo = list_solo(decisions, first.probes, 1 + genesis.validators.index(identity.public_key), 4)
        models = [parent, mean, simulation.stores.models.get(block.header.model), *(mean - part for part in parts)]
        models += [parent + updates[place] for place in solo]
        own = first.losses[identity.public_key]
        stated = [to_float(bits) for bits in (own.parent, own.mean, own.model, *own.probed, *own.solo)]
        assert stated == pytest.approx([task.evaluate(model, shard).loss for model in models], rel=1e-4)
        assert own.mean != own.model


@pytest.mark.parametrize("scheme", SCHEMES)
def test_late_updates_are_used_and_only_an_attacker_is_rejected(tmp_path: Path, scheme: str) -> None:
    """JOINT-1, JOINT-9, SYNC-13."""
    blocks = simulate_blocks(
        tmp_path,
        f"run: {{trainers: 8, validators: 4, rounds: 6, sync: {scheme}, round_timeout: 3s}}\n"
        "speeds: {training: {uniform: {from: 1s, to: 4s}}}\n"
        "attacks: {trainers: ['sign_flip:factor=4@0.125']}",
    )
    assert all(block.body.passes for block in blocks)
    assert any(item.staleness for block in blocks for item in block.accepted) == (scheme != "bsp")
    assert {item.trainer for block in blocks for item in block.rejected} == list_trainers(7)
    assert blocks[-1].header.loss < blocks[0].header.loss / 2


@pytest.mark.parametrize("attack", VALIDATOR_ATTACKS)
def test_one_lying_validator_and_a_minority_of_trainers_do_not_stop_learning(tmp_path: Path, attack: str) -> None:
    """JOINT-5, JOINT-6, JOINT-8, JOINT-11."""
    blocks = simulate_blocks(
        tmp_path,
        "run: {trainers: 7, validators: 4, rounds: 5, sync: bsp}\n"
        f"attacks: {{trainers: ['sign_flip:factor=4@0.3'], validators: ['{attack}@0.25']}}",
    )
    honest = [own for key, own in blocks[0].body.passes[0].losses.items() if key != LAST_VALIDATOR]
    last = [own for key, own in blocks[-1].body.passes[-1].losses.items() if key != LAST_VALIDATOR]
    assert max(to_float(own.model) for own in last) < min(to_float(own.parent) for own in honest) / 2
    assert {item.trainer for block in blocks for item in block.rejected} == list_trainers(5, 6)


def test_the_backstop_holds_the_model_if_all_trainers_attack_and_a_validator_helps_them(tmp_path: Path) -> None:
    """JOINT-11: the loss stays within ``max_regression`` of the first one, and the same chain without it is lost."""
    text = (
        "run: {{trainers: 4, validators: 4, rounds: 4, sync: bsp, max_regression: {}}}\n"
        "attacks: {{trainers: ['sign_flip:factor=10'], validators: ['collusion@0.25']}}"
    )
    held, lost = (simulate_blocks(tmp_path / limit, text.format(limit)) for limit in ("20%", "0%"))
    assert held[-1].header.backstop is Backstop.NO_STEP
    assert held[-1].header.model == held[-2].header.model
    assert held[-1].header.loss <= 1.25 * held[0].header.loss < lost[-1].header.loss / 5


@pytest.mark.parametrize("at_ms", [1_500, 2_500])
def test_a_validator_that_crashes_delays_one_round_and_is_heard_again(tmp_path: Path, at_ms: int) -> None:
    """JOINT-5: it crashes while the first round is scored, or while the second one is trained."""
    events = f"{{at: {at_ms}ms, what: crash, validators: [3]}}, {{at: 13s, what: return, validators: [3]}}"
    actual = simulate_text(
        "run: {trainers: 4, validators: 4, rounds: 8, sync: bsp, round_timeout: 40s}\n"
        f"speeds: {{training: 1s, scoring: 200ms}}\nchurn: {{events: [{events}]}}",
        directory=tmp_path,
    )
    times = [0, *(row.virtual_ms for row in actual.results.rounds)]
    assert np.count_nonzero(np.diff(times) > 4_000) == 1
    assert LAST_VALIDATOR in actual.state.head.body.passes[0].losses
    assert actual.state.core.absent == ()


@pytest.mark.parametrize("error", [TransientError("A peer is down.", 1), DataError("A peer sent another model.")])
def test_a_round_does_not_wait_for_the_model_before_its_parent(
    monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    """JOINT-10: after a restart, validators may have to ask their peers for it."""
    simulation = Simulation(build_settings())
    simulation.run(2)
    old, get, asked = simulation.get_block(1).header.model, simulation.stores.models.get, []

    def fetch(digest: bytes) -> np.ndarray | None:
        if digest != old:
            return get(digest)
        asked.append(digest)
        assert len(asked) == 1, "the assessment was tried again"
        raise error

    monkeypatch.setattr(simulation.stores.models, "get", fetch)
    assert simulation.run(3).height == 3
    assert asked


def test_a_resumed_run_equals_an_uninterrupted_one_and_both_mark_a_replay(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """JOINT-10, JOINT-11: marks need the model before the parent, which a resumed run must still have."""
    monkeypatch.setattr(joint_scoring, "MAX_SKETCHED", 5 * 600)  # as short as with the most trainers
    options = {"task": "digits:mlp", "trainers": 5, "epochs": 1, "attack": "free_rider:std=0@0.2", "workers": 1}
    straight = flobc.run(**options, rounds=5)
    for rounds in (3, 4, 5):
        resumed = flobc.run(**options, rounds=rounds, directory=tmp_path / "run")
    assert [block.header for block in resumed.blocks] == [block.header for block in straight.blocks]
    marked = [{item.trainer for item in block.body.decisions if item.mark is Mark.REPLAY} for block in straight.blocks]
    assert marked == [set(), *[list_trainers(4)] * 4]
    assert [item.reason for item in straight.blocks[-1].rejected] == [Reason.LOW_TRUST]
