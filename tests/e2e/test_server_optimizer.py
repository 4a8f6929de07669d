"""The server optimiser and the updates' shares in whole chains: run, resume, verify, export."""

import dataclasses
from pathlib import Path

import numpy as np
import pytest
import torch

from flobc import run
from flobc.adapters.filesystem.stores import get_model_name
from flobc.adapters.grpc.clients import require_block_layout
from flobc.adapters.memory_stores import MemoryModels
from flobc.chain.export import export_chain
from flobc.chain.model_replay import ModelReplay
from flobc.chain.readers import open_chain
from flobc.chain.verification import verify_chain
from flobc.errors import UsageError, VerificationError
from flobc.learning.task_api.task import Evaluation, Examples, ModelInfo, Splits, TensorInfo, TrainResult, TrainSettings
from flobc.model_export.export import export_model
from flobc.node.aggregation import Sources, UpdateEngine
from flobc.node.certified_models import CertifiedModels
from flobc.node.learning_engine import LearningEngine
from flobc.node.payload_encryption import PayloadReader
from flobc.node.peer_fetching import FetchedModels
from flobc.node.round_results import build_unchanged_result, find_result_defect, get_inputs
from flobc.protocol.blocks import Backstop
from flobc.protocol.consensus.state import build_closed_round
from flobc.protocol.encoding import encode
from flobc.protocol.messages import OptimizerState, Treatment
from flobc.protocol.params import PICO
from flobc.research.experiments.privacy_attacks.known_model_changes import read_last_round
from tests.support import small_chain
from tests.support.selection import slow_except
from tests.support.settings import resolve_keywords

pytestmark = pytest.mark.e2e

SIZES = (8, 16, 24, 40, 312)


class Regression:
    """Least squares at five sites of different sizes. The last site's labels are far from the others'."""

    name = "regression"
    default_settings = TrainSettings()

    def __init__(self):
        generator = np.random.default_rng(0)
        self.groups = np.repeat(np.arange(len(SIZES)), SIZES)
        features = generator.normal(size=(len(self.groups), 6)).astype(np.float32)
        labels = features @ np.arange(6) + 30 * (self.groups == 4) * features[:, 0]
        self.examples = Examples(features, labels.astype(np.float32))

    def model_info(self):
        return ModelInfo((TensorInfo("weights", (6,), "float32", "train"),))

    def initial_vector(self, seed):
        return np.zeros(6, np.float32)

    def load(self, source):
        return Splits(self.examples, self.examples, self.examples, groups=self.groups)

    def train(self, vector, examples, settings, seed):
        for _ in range(2):
            vector = vector - 0.1 * examples.features.T @ (examples.features @ vector - examples.labels) / len(examples)
        return TrainResult(vector.astype(np.float32), len(examples), 0.0)

    def evaluate(self, vector, examples):
        return Evaluation(float(np.mean((examples.features @ vector - examples.labels) ** 2)), 0.0, len(examples))


def run_regression(**parameters):
    return run(
        task=Regression(), **{"trainers": 5, "partition": "groups", "workers": 1, "preset": "fedavg", **parameters}
    )


def test_the_preset_fedavg_equals_a_loop_in_torch_and_repeats():
    task, model = Regression(), torch.zeros(6)
    features, labels = torch.tensor(task.examples.features), torch.tensor(task.examples.labels)
    for _ in range(6):
        total = torch.zeros(6)
        for site, size in enumerate(SIZES):
            own, local = torch.tensor(task.groups == site), model.clone().requires_grad_()
            optimizer = torch.optim.SGD([local], lr=0.05)
            for _ in range(2):
                optimizer.zero_grad()
                torch.nn.functional.mse_loss(features[own] @ local, labels[own]).backward()
                optimizer.step()
            total += local.detach() * size / sum(SIZES)
        model = total
    result = run_regression(rounds=6)
    np.testing.assert_allclose(result.vector, model.numpy(), rtol=1e-5, atol=1e-5)
    assert run_regression(rounds=6).state.head_digest == result.state.head_digest


@pytest.mark.parametrize("name", slow_except(["nesterov", "adam"], "adam"))
def test_the_state_survives_a_restart_and_is_recomputed(name: str, tmp_path: Path):
    """AGG-44."""
    whole = run_regression(rounds=5, server_optimizer=name)
    run_regression(rounds=3, server_optimizer=name, directory=tmp_path / "run")
    resumed = run_regression(rounds=5, server_optimizer=name, directory=tmp_path / "run")
    assert resumed.state.head_digest == whole.state.head_digest
    assert [block.header.optimizer.steps for block in resumed.blocks] == [1, 2, 3, 4, 5]
    assert resumed.verify(full=True).recomputed == (1, 2, 3, 4, 5)
    stored = [all(map(resumed.stores.models.has, block.header.optimizer.moments)) for block in resumed.blocks]
    assert stored == [False, False, False, True, True]
    export_chain(resumed.open_chain(), tmp_path / "chain.zip")
    assert all(
        open_chain(tmp_path / "chain.zip").model(digest) is not None for digest in whole.state.head.header.vectors
    )


def test_a_late_validator_fetches_the_moments_like_a_model():
    """AGG-44."""
    result = run_regression(rounds=3, server_optimizer="adam")
    genesis, stores, (_, parent, block) = result.state.genesis, result.stores, result.blocks
    own = MemoryModels()
    reader = PayloadReader(genesis, result.prepared.validators)
    models = FetchedModels(own, stores.models.get)
    engine = LearningEngine(genesis, CertifiedModels(models), stores.payloads.get, reader=reader)
    assert engine.aggregate(build_closed_round(block, engine.genesis.params), parent.header) == block.result
    assert all(map(own.has, block.header.vectors))


def test_clients_accept_the_outline_of_a_block_with_moments():
    require_block_layout(encode(run_regression(rounds=1, server_optimizer="adam").blocks[0]))


def test_an_old_model_is_not_recomputed_from_a_model_whose_moments_are_gone(tmp_path: Path):
    """AGG-44."""
    root = tmp_path / "run"
    result = run_regression(rounds=3, server_optimizer="momentum", directory=root)
    second, third = (block.header for block in result.blocks[1:])
    for digest in (*second.optimizer.moments, third.model):
        next(root.rglob(get_model_name(digest))).unlink()
    assert "server optimiser" in ModelReplay(open_chain(root), second).advance(result.blocks[2])
    assert export_model(open_chain(root), tmp_path / "model.safetensors")["model_digest"] == third.model.hex()


def test_a_restart_takes_the_plain_aggregate_and_forgets_the_state():
    """AGG-45. An observer computes the same plain aggregate from the public moments."""
    result = run_regression(rounds=2, server_optimizer="yogi")
    genesis, (first, second) = result.state.genesis, result.blocks
    engine = UpdateEngine(genesis, PayloadReader(genesis, result.prepared.validators))
    parent, inputs = result.stores.models.get(first.header.model), get_inputs(second.body)
    sources = Sources(lambda update, _: engine.read(result.stores.payloads.get(update)), result.stores.models.get)
    assert engine.aggregate(genesis.params, inputs, parent, first.header.optimizer, sources).result == second.result
    plain = engine.aggregate(genesis.params, inputs, parent, None, sources)
    assert plain.result.optimizer == OptimizerState()
    assert build_unchanged_result(first.header, restart=False).optimizer == first.header.optimizer
    assert build_unchanged_result(first.header, restart=True).optimizer == OptimizerState()
    observed = read_last_round(genesis, result.open_chain().records(), result.stores.models.get)
    np.testing.assert_allclose(observed.after, plain.model, atol=1e-5)
    assert not np.allclose(plain.model, result.vector, atol=0.01)

    changed = {"model": plain.result.model, "model_step": plain.result.model_step, "optimizer": OptimizerState()}
    for backstop in (Backstop.NONE, Backstop.PLAIN_STEP):
        block = dataclasses.replace(second, header=dataclasses.replace(second.header, backstop=backstop, **changed))
        assert (find_result_defect(genesis.params, first.header, block) is None) == (backstop is Backstop.PLAIN_STEP)
    assert ModelReplay(result.open_chain(), first.header).advance(block) is None


def test_the_result_says_which_updates_the_rule_left_out():
    """AGG-32."""
    result = run_regression(rounds=1, aggregator="krum:byzantine=20%")
    rows = sorted(result.updates, key=lambda row: row["weight"])
    assert [(row["outcome"], row["treatment"], row["weight"]) for row in rows[:4]] == [("left_out", "left_out", 0)] * 4
    assert (rows[4]["outcome"], rows[4]["rule"], rows[4]["weight"]) == ("accepted", "krum", pytest.approx(1, abs=1e-5))
    assert (len(result.blocks[0].accepted), len(result.blocks[0].left_out)) == (1, 4)
    assert result.verify(full=True).complete

    block = result.blocks[0]
    stated = [(item.share, item.treatment) for item in block.body.decisions]
    moved = [
        dataclasses.replace(item, share=share, treatment=treatment)
        for item, (share, treatment) in zip(block.body.decisions, [*stated[1:], stated[0]], strict=True)
    ]
    forged = dataclasses.replace(block, body=dataclasses.replace(block.body, decisions=tuple(moved)))
    with pytest.raises(VerificationError, match="AGG-32"):
        ModelReplay(result.open_chain()).advance(forged)


def test_the_header_names_the_rule_that_ran_instead():
    """AGG-26, AGG-32."""
    result = run_regression(rounds=1, aggregator="trimmed_mean", attack="absent@[0]")
    assert {row["rule"] for row in result.updates} == {"norm_clipped_weighted_mean"}
    assert sorted(row["treatment"] for row in result.updates) == ["shortened"] * 2 + ["used"] * 2


@pytest.mark.parametrize(
    ("lie", "full", "rule"),
    [
        ({"shares": (1, 1, 1)}, False, "AGG-33"),
        ({"treatments": (Treatment.LEFT_OUT,) * 3}, False, "AGG-33"),
        ({"rule": "median"}, False, "AGG-33"),
        ({"optimizer": OptimizerState()}, False, "AGG-44"),
        ({"optimizer": OptimizerState(3, (bytes(32),))}, True, "AGG-44"),
    ],
)
def test_invalid_result_of_a_lying_quorum(lie, full: bool, rule: str, tmp_path: Path):
    root = small_chain.build_chain(tmp_path / "run")
    small_chain.commit_wrong_result(root, 3, **lie)
    with pytest.raises(VerificationError) as caught:
        verify_chain(open_chain(root), full=full)
    assert (caught.value.height, caught.value.rule) == (3, rule)


def choose(**values):
    return resolve_keywords(**values).params.optimizer


def test_each_optimiser_has_its_own_defaults():
    assert choose().name == "nesterov"
    assert choose(server_optimizer="adam").learning_rate == PICO // 100
    assert choose(server_optimizer="adam", server_learning_rate=0.5).learning_rate == PICO // 2
    assert {choose(preset=name).name for name in ("fedavg", "paper", "prototype")} == {"none"}
    assert choose(dp_epsilon=2).name == choose(dp_noise_multiplier=1).name == "none"
    assert choose(dp_epsilon=2, server_optimizer="nesterov") == choose(optimizer="sgd")


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"server_optimizer": "none", "server_momentum": 0.5}, "--server-momentum has no effect with .* none"),
        ({"server_optimizer": "nesterov:tau=0.1"}, "--server-optimizer nesterov has no argument 'tau'"),
        ({"server_momentum": 1}, "server.momentum"),
        ({"server_learning_rate": 0}, "server.learning.rate"),
    ],
)
def test_invalid_hyperparameters(given, message: str, tmp_path: Path):
    with pytest.raises(UsageError, match=message):
        run(directory=tmp_path / "run", **given)
    assert not (tmp_path / "run").exists()
