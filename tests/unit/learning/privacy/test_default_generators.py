"""PRIV-14: noise stays secret although a task, or a library that it calls, sets a global seed."""

import functools
import random
from collections import OrderedDict
from concurrent.futures import ThreadPoolExecutor
from random import seed as imported_seed

import numpy as np
import pytest
import torch
from torch import nn

from examples.numpy_task import task as numpy_task
from flobc import Splits, TorchTask, TrainSettings, UsageError, run
from flobc.learning.frameworks.pytorch.determinism import own_randomness
from flobc.learning.privacy import default_generators
from flobc.learning.privacy.secret_seed import SecretSeed
from flobc.learning.task_api import seed_calls

SECRETS = [SecretSeed(0, bytes([number]) * 32) for number in range(2)]
ONE_STEP = TrainSettings(optimizer="sgd", learning_rate=0.1, batch_size=4, epochs=None, steps=1)
OPTIONS = {"trainers": 2, "validators": 1, "workers": 1, "rounds": 2}


def draw(seed=None):
    if seed is not None:
        imported_seed(seed)
        np.random.seed(seed)
        torch.manual_seed(seed)
    return random.random(), np.random.rand(), torch.rand(1, dtype=torch.float64).item()


def in_loop(call):
    def loop(model, batches, settings):
        model.bias.data[0] += 1e-3
        call()

    return TorchTask("own", lambda: nn.Linear(2, 3), numpy_task.load, ONE_STEP, train_model=loop)


def in_forward(call):
    class Model(nn.Linear):
        def forward(self, input):
            call()
            return super().forward(input)

    return TorchTask("own", lambda: Model(2, 3), numpy_task.load, ONE_STEP)


def in_dataset(call):
    class Rows(torch.utils.data.Dataset):
        def __len__(self):
            return 8

        def __getitem__(self, index):
            call()
            return torch.full((2,), index / 8), index % 3

    return TorchTask("own", lambda: nn.Linear(2, 3), lambda _: Splits(Rows(), Rows(), Rows()), ONE_STEP)


def in_train(call):
    class Plain(type(numpy_task)):
        def train(self, *arguments):
            call()
            return super().train(*arguments)

    return Plain()


def in_train_many(call):
    class Batched(type(numpy_task)):
        def prefers_many(self, examples):
            return True

        def train_many(self, vectors, shards, settings, seeds):
            call()
            return list(map(self.train, vectors, shards, [settings] * len(seeds), seeds, strict=True))

        def evaluate_many(self, vectors, examples):
            return [self.evaluate(vector, examples) for vector in vectors]

    return Batched()


@pytest.mark.parametrize("place", [in_loop, in_forward, in_dataset, in_train])
def test_each_training_draws_its_own_numbers_after_the_same_seed(place):
    drawn = set()
    run(task=place(lambda: drawn.update(draw(42))), **OPTIONS)
    assert len(drawn - set(draw(42))) == 3 * OPTIONS["trainers"] * OPTIONS["rounds"]


@pytest.mark.parametrize("place", [in_train, in_train_many])
def test_a_seed_before_the_run_does_not_reach_a_training_and_is_kept(place):
    drawn = []
    draw(42)
    run(task=place(lambda: drawn.extend(draw())), scoring="none", **OPTIONS)
    after = draw()
    draw(42)
    assert after == draw()
    assert not set(after) & set(drawn)


@pytest.mark.slow
def test_the_noise_of_differential_privacy_ignores_global_seeds():
    runs = [run(task=in_dataset(lambda: draw(42)), dp_epsilon=8, scoring="none", **OPTIONS) for _ in range(2)]
    assert (runs[0].vector != runs[1].vector).any()


def test_equal_seeds_repeat_within_a_training_and_public_code_is_unchanged(caplog):
    default_generators._warn_once.cache_clear()
    public = draw(1)
    function = np.random.seed
    with own_randomness(SECRETS[0]):
        first = draw(1)
        assert not set(first) & {*public, *draw(2)}
        assert draw(1) == first
        with own_randomness(0):  # as when a model is built
            assert draw(1) == public
    assert np.random.seed is function
    assert "calls numpy.random.seed, random.seed, torch.manual_seed in training" in caplog.text


def test_the_initial_seed_of_torch_is_secret():
    seeds = set()
    for secret in SECRETS:
        with own_randomness(secret):
            seeds.add(torch.initial_seed() % 2**32)
    assert len(seeds) == 2


def test_a_seed_for_all_gpus_is_mixed_too(monkeypatch):
    """Transformers sets it last. A second generator of the CPU stands for that of a GPU."""
    second = torch.Generator()
    monkeypatch.setattr(default_generators, "list_torch_generators", lambda: (torch.default_generator, second))
    with default_generators.mixing_seeds(SECRETS[0]):
        second.manual_seed(42)
        torch.cuda.manual_seed_all(42)
    assert second.initial_seed() != 42


def test_a_seed_function_is_mixed_under_all_names_after_a_library_has_decorated_one(monkeypatch, request):
    """Torch's compiler does this, and every optimiser imports it."""
    inner = torch.manual_seed
    monkeypatch.setattr(torch, "manual_seed", functools.wraps(inner)(functools.partial(inner)))
    seed_calls._find_aliases.cache_clear()
    request.addfinalizer(seed_calls._find_aliases.cache_clear)
    with own_randomness(SECRETS[0]), torch.random.fork_rng():
        torch.random.manual_seed(42)
        assert torch.initial_seed() != 42


def seed_in_thread():
    with ThreadPoolExecutor() as pool:
        pool.submit(draw, 0).result()


@pytest.mark.parametrize(
    ("place", "replace_state"),
    [
        (in_loop, lambda: torch.default_generator.manual_seed(0)),
        (in_loop, seed_in_thread),
        (in_loop, lambda: random.setstate(random.Random(0).getstate())),
        (in_forward, lambda: torch.set_rng_state(torch.Generator().get_state())),
        (in_dataset, lambda: np.random.set_state(np.random.RandomState(0).get_state())),
    ],
)
def test_invalid_replaced_state(place, replace_state):
    with pytest.raises(UsageError, match="replaces the secret state"):
        run(task=place(replace_state), **OPTIONS)


def test_invalid_global_seed_for_several_trainers_at_once():
    with pytest.raises(UsageError, match="train_many sets a global seed"):
        run(task=in_train_many(lambda: draw(42)), scoring="none", **OPTIONS)


def test_only_the_newest_states_are_remembered_and_still_reveal_a_repetition(monkeypatch):
    monkeypatch.setattr(default_generators, "_REMEMBERED_STATES", 2)
    monkeypatch.setattr(default_generators, "_seeds_by_state", OrderedDict())
    run(task=in_loop(draw), **OPTIONS)
    assert len(default_generators._seeds_by_state) == 2
    with pytest.raises(UsageError, match="replaces the secret state"):
        run(task=in_loop(lambda: random.setstate(random.Random(0).getstate())), **OPTIONS)
