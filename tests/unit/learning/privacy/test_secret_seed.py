"""PRIV-14: others cannot compute the noise that a task's own code draws, even if they know all settings of the run."""

import pickle
import random
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn

from examples.numpy_task import task as numpy_task
from flobc import run
from flobc.learning.frameworks.pytorch.determinism import own_randomness
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.privacy.default_generators import seed_generator
from flobc.learning.privacy.secret_seed import SecretSeed, get_public_seed
from flobc.learning.task_api.task import DataSource, Examples, Task, TrainResult, TrainSettings
from flobc.research.simulation.worker_learners import WorkerLearner, Workers
from tests.support.learners import bind

OPTIONS: dict[str, Any] = {"trainers": 2, "validators": 1, "workers": 1}
SETTINGS = TrainSettings(optimizer="sgd", learning_rate=0.1, batch_size=32, epochs=1)


class NoisyTask(type(numpy_task)):  # type: ignore[misc]
    """Adds noise from its seed to the trained vector."""

    def train(self, vector, examples, settings, seed):
        noise = 1e-2 * np.random.default_rng(seed).standard_normal(len(vector), np.float32)
        return TrainResult(super().train(vector, examples, settings, seed).vector + noise, len(examples), 0.0)


class NoisyInputs(nn.Linear):
    """Adds noise to its inputs, from torch's default generator or from a generator of its own."""

    def __init__(self, generator: torch.Generator | None) -> None:
        super().__init__(2, 3)
        self.generator = generator

    def forward(self, input):
        return super().forward(input + self.training * 0.3 * torch.randn(input.shape, generator=self.generator))


def train_with_noisy_gradients(model, batches, settings):
    for inputs, labels in batches:
        model.zero_grad()
        nn.functional.cross_entropy(model(inputs), labels).backward()
        for parameter in model.parameters():
            parameter.data -= settings.learning_rate * (parameter.grad + 0.1 * torch.randn_like(parameter))


def build_torch_task(build_model: Callable[[], nn.Module], **options: Any) -> TorchTask:
    return TorchTask("own", build_model, numpy_task.load, SETTINGS, **options)


NOISY: dict[str, Callable[[], Task]] = {
    "seed": NoisyTask,
    "forward": lambda: build_torch_task(lambda: NoisyInputs(None)),
    "own generator": lambda: build_torch_task(lambda: NoisyInputs(torch.Generator())),
    "own loop": lambda: build_torch_task(lambda: nn.Linear(2, 3), train_model=train_with_noisy_gradients),
}


def count_models(build_task: Callable[[], Task], **options: Any) -> int:
    """Return how many different models two runs with equal settings give."""
    return len({run(task=build_task(), rounds=1, **OPTIONS, **options).vector.tobytes() for _ in range(2)})


@pytest.mark.slow
@pytest.mark.parametrize("kind", NOISY)
def test_a_second_run_cannot_repeat_the_noise_unless_it_is_seeded(kind: str) -> None:
    assert count_models(NOISY[kind]) == 2
    assert count_models(NOISY[kind], task_noise="seeded") == 1


def test_batches_and_dropout_follow_from_the_runs_seed() -> None:
    assert count_models(lambda: build_torch_task(lambda: nn.Sequential(nn.Dropout(0.2), nn.Linear(2, 3)))) == 1
    assert count_models(lambda: numpy_task) == 1


def test_a_resumed_run_continues_with_its_own_secret(tmp_path: Path) -> None:
    first, copy = tmp_path / "first", tmp_path / "copy"
    run(task=NoisyTask(), rounds=1, directory=first, **OPTIONS)
    shutil.copytree(first, copy)
    one, other = (run(task=NoisyTask(), rounds=2, directory=root, **OPTIONS) for root in (first, copy))
    assert one.blocks[-1].header == other.blocks[-1].header
    assert len(one.blocks[-1].accepted) == 2


def test_a_seed_keeps_both_parts_in_another_process() -> None:
    seed = SecretSeed(7, b"a" * 32)
    sent = pickle.loads(pickle.dumps(seed))
    assert (sent, get_public_seed(sent), sent.derive("x")) == (seed, 7, seed.derive("x"))
    assert seed == SecretSeed(8, b"a" * 32) != SecretSeed(7, b"b" * 32)


def test_default_generators_get_more_than_the_32_bits_that_an_attacker_can_try() -> None:
    """The state of a Mersenne Twister that was seeded with 32 bits follows from its first word."""
    seed = SecretSeed(0, b"a" * 32)
    with own_randomness(seed):
        state = np.random.get_state(legacy=False)["state"]["key"]
        drawn = [random.random(), np.random.rand(), torch.rand(1).item()]
    assert not np.array_equal(state, np.random.RandomState(state[0]).get_state(legacy=False)["state"]["key"])
    with own_randomness(seed):
        assert drawn == [random.random(), np.random.rand(), torch.rand(1).item()]
    assert len({round(number, 5) for number in drawn}) == 3


def test_torch_draws_from_all_secret_words() -> None:
    seed, generator, reference = SecretSeed(0, b"a" * 32), torch.Generator(), np.random.MT19937()
    seed_generator(generator, seed)
    reference.state = {"bit_generator": "MT19937", "state": {"key": seed.generate_state(624), "pos": 624}}
    drawn = torch.randint(2**16, (1_000,), generator=generator)
    assert drawn.tolist() == (reference.random_raw(1_000) % 2**16).tolist()


class UnseededTask(NoisyTask):
    def train(self, vector, examples, settings, seed):
        return TrainResult(np.resize([np.random.rand(), torch.rand(1).item()], len(vector)), 1, 0.0)


@pytest.mark.slow
def test_worker_processes_do_not_draw_the_same_noise() -> None:
    """Even if the task's module seeds the default generators when it is loaded."""

    def build_workload():
        np.random.seed(0)
        torch.manual_seed(0)
        return as_workload(UnseededTask())

    task = UnseededTask()
    shard: Examples = task.load(DataSource()).train
    drawn = []
    for _ in range(2):
        with closing(Workers(build_workload, 1)) as workers:
            drawn.append(WorkerLearner(bind(task, shard), workers).fit(task.initial_vector(0), SETTINGS, 0))
    assert (drawn[0] != drawn[1]).all()
