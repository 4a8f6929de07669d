"""Each example in examples/plugins equals a plain loop from its paper, also when it is resumed, and verifies in full.

The loops are in float64, and share no code with FLoBC. Every step uses a whole shard, so they need no seeds. Which
trainers take part in a round is an input of each paper's algorithm, and comes from the chain.
"""

import itertools
import math
import re
import runpy
import sys
from functools import partial
from pathlib import Path

import numpy as np
import pytest
import torch

import flobc
from flobc.cli.main import main
from flobc.preparation.data_shards import build_shards

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
FOLDER = ROOT / "examples" / "plugins"
TRAINERS, ROUNDS, STEPS, RATE = 5, 6, 3, 0.3
SHAPE = (3, 8)
SETTINGS = flobc.TrainSettings(learning_rate=RATE, steps=STEPS, batch_size=1000)


def load(_source):
    rng = np.random.default_rng(0)
    labels = rng.integers(SHAPE[0], size=400)
    features = rng.normal(size=SHAPE)[labels] / 2 + rng.normal(size=(400, SHAPE[1]))
    return flobc.split_three_ways(flobc.Examples(features.astype(np.float32), labels), validation=60, test=40)


def build_module():
    return torch.nn.Linear(SHAPE[1], SHAPE[0], bias=False)


def build_module_with_control():
    module = torch.nn.Sequential(build_module())
    module.control = torch.nn.Parameter(torch.zeros(SHAPE))
    return module


def compute_loss(model, shard):
    """Return the cross-entropy and its gradient."""
    odds = np.exp(shard.features @ model.reshape(SHAPE).T)
    chances = odds / odds.sum(axis=1, keepdims=True)
    truth = np.eye(SHAPE[0])[shard.labels]
    return -np.log(chances[truth == 1]).mean(), ((chances - truth).T @ shard.features).ravel() / len(truth)


def descend(model, shard, correction=0):
    """Return the update of a local training, and its mean loss."""
    local = model
    losses = []
    for _ in range(STEPS):
        loss, gradient = compute_loss(local, shard)
        local = local - RATE * (gradient + correction)
        losses.append(loss)
    return local - model, np.mean(losses)


def cosine(first, second):
    return first @ second / np.linalg.norm(first) / np.linalg.norm(second)


class Chain:
    """A run that was stopped, resumed and verified, with what a plain loop needs of it."""

    def __init__(self, folder, task=None, **options):
        task = task or flobc.TorchTask("linear", build_module, load, SETTINGS)
        rules = {name: f"{FOLDER}/{value}" for name, value in options.items() if ".py:" in str(value)}
        common = {"preset": "fedavg", "weight_by": "equal", "trainers": TRAINERS, "partition": "dirichlet:0.5"}
        run = partial(flobc.run, task=task, validators=1, workers=1, task_noise="seeded", **common, **options | rules)

        run(rounds=ROUNDS // 2, directory=folder)
        self.result = run(rounds=ROUNDS, directory=folder)
        if "sync" not in options:  # otherwise a stop interrupts trainings, whose updates then arrive at other times
            assert self.result.state.head_digest == run(rounds=ROUNDS).state.head_digest
        assert flobc.verify(folder, full=True).recomputed == tuple(range(1, ROUNDS + 1))

        shards = build_shards(self.result.prepared.settings, task)
        self.shards = shards.trainers
        self.root = shards.validators[0]
        self.first = self.result.prepared.initial_model[-math.prod(SHAPE) :].astype(np.float64)
        self.numbers = {key: number for number, key in enumerate(self.result.trainer_keys)}

    def list_trainers(self, height):
        return sorted(row["trainer"] for row in self.result.updates if row["height"] == height)

    def assert_model(self, model):
        assert np.abs(model - self.first).max() > 0.1
        np.testing.assert_allclose(self.result.vector[-len(model) :], model, atol=1e-4, rtol=0)


def test_centered_clipping(tmp_path):
    """AGG-54."""
    chain = Chain(tmp_path, aggregator="centred_clipping.py:aggregate:radius=0.1,iterations=2")
    model = chain.first
    center = 0
    for _ in range(ROUNDS):
        updates = [descend(model, shard)[0] for shard in chain.shards]
        for _ in range(2):
            pulls = [(update - center) * min(1, 0.1 / np.linalg.norm(update - center)) for update in updates]
            center = center + sum(pulls) / TRAINERS
        model = model + center
    chain.assert_model(model)
    np.testing.assert_allclose(chain.result.rule_states["aggregator"]["center"], center, atol=1e-4)


def test_fltrust(tmp_path):
    """JOINT-11."""
    chain = Chain(tmp_path, scoring="fltrust.py:score", aggregator="fltrust.py:aggregate", attack="sign_flip@0.2")
    model = chain.first
    for _ in range(ROUNDS):
        own, _ = descend(model, chain.root)
        updates = [descend(model, shard)[0] for shard in chain.shards]
        updates[-1] *= -1
        trust = [max(0, cosine(update, own)) for update in updates]
        scaled = [np.linalg.norm(own) / np.linalg.norm(update) * update for update in updates]
        model = model + np.average(scaled, axis=0, weights=trust)
    chain.assert_model(model)


def test_foolsgold(tmp_path):
    """AGG-36: the blocks state the rule's weights."""
    chain = Chain(tmp_path, aggregator="foolsgold.py:aggregate")

    model = chain.first
    history = 0
    everyone = range(TRAINERS)
    for _ in range(ROUNDS):
        updates = np.array([descend(model, shard)[0] for shard in chain.shards])
        history = history + updates
        similar = [[cosine(history[i], history[j]) if i != j else 0 for j in everyone] for i in everyone]
        nearest = [max(row) for row in similar]
        for i, j in itertools.product(everyone, everyone):
            if nearest[j] > nearest[i]:
                similar[i][j] *= nearest[i] / nearest[j]
        rates = np.array([1 - max(row) for row in similar])
        rates = np.clip([1 if rate == 1 else math.log(rate / (1 - rate)) + 0.5 for rate in rates / max(rates)], 0, 1)
        model = model + rates @ updates / TRAINERS

    chain.assert_model(model)
    stated = {row["trainer"]: row["weight"] for row in chain.result.updates}
    assert min(rates) < 0.9
    assert stated == pytest.approx(dict(enumerate(rates / TRAINERS)), abs=1e-4)


def test_scaffold(tmp_path):
    task = runpy.run_path(str(FOLDER / "scaffold.py"))["Scaffold"]("linear", build_module_with_control, load, SETTINGS)
    chain = Chain(tmp_path, task, aggregator=f"scaffold.py:aggregate:trainers={TRAINERS}", participation=0.6)
    model = chain.first
    controls = np.zeros((TRAINERS, len(model)))
    for height in range(1, ROUNDS + 1):
        control = controls.mean(axis=0)
        updates = []
        for i in chain.list_trainers(height):
            updates.append(descend(model, chain.shards[i], control - controls[i])[0])
            controls[i] += -control - updates[-1] / (STEPS * RATE)
        model = model + sum(updates) / 3
    chain.assert_model(model)


def test_fedbuff(tmp_path):
    """SYNC-20."""
    late = {"late_at_full_weight": True, "max_staleness": "unbounded", "max_updates_per_round": 1}
    chain = Chain(tmp_path, sync="fedbuff.py:wait:size=3", aggregator="fedbuff.py:aggregate:size=3", **late)

    models = [chain.first]
    total = count = oldest = 0
    for block in chain.result.blocks:
        model = models[-1]
        for item in sorted(block.accepted, key=lambda item: item.trainer):
            staleness = len(models) - 1 - item.base_height
            update, _ = descend(models[item.base_height], chain.shards[chain.numbers[item.trainer]])
            total = total + update / math.sqrt(1 + staleness)
            count += 1
            oldest = max(oldest, staleness)
            if count == 3:
                model = model + total / 3
                total = count = 0
        models.append(model)

    chain.assert_model(models[-1])
    assert oldest > 0
    assert chain.result.rule_states["sync"] == {"buffered": count}


def test_power_of_choice(tmp_path):
    """SYNC-28, PRIV-20. With all trainers as candidates, only ties among those without a loss are random."""
    chain = Chain(tmp_path, selection="power_of_choice.py:select:candidates=5", participation=0.4, publish_loss=True)
    model = chain.first
    losses = [math.inf] * TRAINERS
    for height in range(1, ROUNDS + 1):
        drawn = chain.list_trainers(height)
        assert sorted(losses[i] for i in drawn) == sorted(losses)[-2:]
        step = 0
        for i in drawn:
            update, losses[i] = descend(model, chain.shards[i])
            step = step + update / 2
        model = model + step
    chain.assert_model(model)


def test_power_of_choice_draws_candidates_by_size():
    select = runpy.run_path(str(FOLDER / "power_of_choice.py"))["select"]
    trainers = {b"small": flobc.Trainer(1, examples=10), b"large": flobc.Trainer(1, examples=30)}
    build = partial(flobc.Context, trainers=trainers, active=list(trainers), updates=(), count=1, state={})
    assert 700 < sum(select(build(seed=seed), candidates=1) == [b"large"] for seed in range(1000)) < 800


def test_shapley_reward(tmp_path):
    """TRUST-24, CHAIN-49."""
    chain = Chain(tmp_path, scoring="shapley.py:score", trust="shapley.py:reward")
    model = chain.first
    rewards = np.zeros(TRAINERS)
    for _ in range(ROUNDS):
        updates = np.array([descend(model, shard)[0] for shard in chain.shards])
        step = np.average(updates, axis=0, weights=1 + rewards)
        for order in map(list, itertools.permutations(range(TRAINERS))):
            means = [0, *(updates[order[: size + 1]].mean(axis=0) for size in range(TRAINERS))]
            losses = [compute_loss(model + mean, chain.root)[0] for mean in means]
            rewards[order] -= np.diff(losses) / math.factorial(TRAINERS)
        model = model + step
    chain.assert_model(model)
    stated = chain.result.rule_states["trust"]
    assert [stated[key] for key in chain.result.trainer_keys] == pytest.approx(rewards, abs=1e-4)


def test_the_page_and_the_commands_in_the_examples_run(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert main(["init", "--example", "plugins"]) == 0
    monkeypatch.chdir("plugins")
    monkeypatch.syspath_prepend(Path.cwd())

    for path in FOLDER.glob("*.py"):
        monkeypatch.delitem(sys.modules, path.stem, raising=False)
        for command in re.findall(r"(?m)^flobc (.*)", path.read_text()):
            assert main([*command.split(), "--rounds", "2", "--workers", "1", "--quiet"]) == 0

    page = {"__name__": "__main__"}
    for block in re.findall(r"(?ms)^```python\n(.*?)^```", (ROOT / "docs/research/plugins.md").read_text()):
        exec(block, page)
    names = {"selection": "most_trusted", "sync": "all_but", "scoring": "gain", "aggregator": "mean", "trust": "halve"}
    result = flobc.run(task="digits:softmax", participation=0.6, **{kind: page[name] for kind, name in names.items()})
    assert result.test_accuracy > 0.8


def test_the_trial_of_subsets_leaves_out_an_attacker_from_the_first_round(tmp_path):
    rules = {"scoring": "trial_of_subsets.py:score", "aggregator": "trial_of_subsets.py:mean"}
    result = Chain(tmp_path, attack="sign_flip:factor=5@0.2", **rules).result
    first = {row["trainer"]: row["weight"] for row in result.updates if row["height"] == 1}
    assert first == pytest.approx({0: 0.25, 1: 0.25, 2: 0.25, 3: 0.25, 4: 0}, abs=1e-4)


def build_normalised():
    return torch.nn.Sequential(torch.nn.Linear(SHAPE[1], 6), torch.nn.BatchNorm1d(6), torch.nn.Linear(6, SHAPE[0]))


def build_normalised_with_control():
    module = build_normalised()
    module.control = torch.nn.Parameter(torch.zeros(sum(each.numel() for each in module.parameters())))
    return module


def add_momentum(context):
    context.state["step"] = 0.9 * context.state.get("step", 0) + context.weights @ context.vectors
    return context.state["step"]


def test_own_momentum_treats_running_statistics_as_the_shipped_one_does():
    """AGG-36, AGG-40."""
    task = flobc.TorchTask("normalised", build_normalised, load, SETTINGS)
    run = partial(flobc.run, task=task, preset="fedavg", trainers=TRAINERS, validators=1, rounds=ROUNDS, workers=1)
    shipped = run(server_optimizer="momentum", server_momentum=0.9)
    np.testing.assert_allclose(run(aggregator=add_momentum).vector, shipped.vector, atol=1e-4)


def test_scaffold_repeats_with_its_seed_also_with_batches_and_running_statistics():
    settings = flobc.TrainSettings(learning_rate=RATE, steps=STEPS, batch_size=8)
    scaffold = runpy.run_path(str(FOLDER / "scaffold.py"))
    task = scaffold["Scaffold"]("normalised", build_normalised_with_control, load, settings)
    rule = partial(scaffold["aggregate"], trainers=4)
    run = partial(flobc.run, task=task, preset="fedavg", trainers=4, participation=0.5, rounds=3, workers=1)
    assert np.array_equal(run(aggregator=rule).vector, run(aggregator=rule).vector)
