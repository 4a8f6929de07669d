"""A model computes where its builder or the node puts it, and learns the same there as on the CPU."""

from importlib import import_module

import numpy as np
import pytest
import torch
from torch import distributed, nn

from flobc import DatasetExamples, Examples, Splits, TorchTask, TrainSettings
from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch import device
from flobc.learning.task_api.model_spec import build_model_spec

ROWS = np.random.default_rng(0).standard_normal((8, 4), np.float32)
TABLE = Examples(ROWS, (ROWS[:, 0] > 0).astype(int))
SETTINGS = TrainSettings(batch_size=4, momentum=0.5, clip_norm=0.5)


@pytest.fixture
def gpu(monkeypatch):
    """The last GPU. The node's device is the CPU."""
    monkeypatch.setattr(device, "_chosen", "cpu")
    return torch.device("cuda", torch.cuda.device_count() - 1)


def define_model(first, last, seen):
    class Model(nn.Module):
        def __init__(self):
            super().__init__()
            self.body = nn.Sequential(nn.Linear(4, 4).requires_grad_(False), nn.Linear(4, 4)).to(first)
            self.head = nn.Sequential(nn.BatchNorm1d(4), nn.Linear(4, 2)).to(last)

        def forward(self, rows):
            seen.add((rows.device, self.head[1].weight.device))
            return self.head(self.body(rows).to(self.head[1].weight.device))

    return Model


def train_model(model, batches, settings):
    for inputs, labels in batches:
        model.zero_grad()
        nn.functional.cross_entropy(model(inputs).to(labels.device), labels).backward()
        for weight in model.parameters():
            if weight.grad is not None:
                weight.detach().sub_(0.1 * weight.grad)


def learn(build, examples=TABLE, **options):
    """Return the weights and the test results of two rounds, as one array."""
    task = TorchTask("placed", build, lambda _: Splits(examples, examples, examples), SETTINGS, **options)
    vector = task.initial_vector(0)
    results = []
    for seed in range(2):
        vector = task.train(vector, examples, SETTINGS, seed).vector
        results += [each.loss for each in task.evaluate_many([vector, vector / 2], examples)]
        results += task.measure(vector, examples).values()
    task.list_advice(vector, examples)
    assert task.encode_model(vector, build_model_spec(task.model_info(), 1024))
    return np.append(vector, results)


@pytest.mark.gpu
@pytest.mark.parametrize("loop", [None, train_model])
@pytest.mark.parametrize("node", ["cpu", "gpu"])
@pytest.mark.parametrize("built", ["cpu cpu", "gpu gpu", "gpu cpu", "cpu gpu"])
def test_a_model_is_moved_only_if_its_builder_uses_no_gpu(gpu, built, node, loop):
    devices = {"cpu": torch.device("cpu"), "gpu": gpu}
    examples = DatasetExamples(list(zip(ROWS, TABLE.labels, strict=True))) if loop else TABLE
    expected = learn(define_model("cpu", "cpu", set()), examples, train_model=loop)
    device.set_device("cpu" if node == "cpu" else f"cuda:{gpu.index or 0}")
    places = tuple(map(devices.get, built.split()))
    seen = set()
    np.testing.assert_allclose(learn(define_model(*places, seen), examples, train_model=loop), expected, atol=1e-4)
    assert seen == {places if "gpu" in built else (devices[node],) * 2}


def test_invalid_gpu_number():
    with pytest.raises(UsageError, match="cuda:99 was requested, but torch finds no GPU"):
        device.set_device("cuda:99")


def build_sharded():
    shard = import_module("torch.distributed.fsdp").fully_shard
    mesh = distributed.init_device_mesh("cpu", (distributed.get_world_size(),))
    model = define_model("cpu", "cpu", set())()
    shard(model.body, mesh=mesh)
    return shard(model, mesh=mesh)


@pytest.mark.slow
@pytest.mark.parametrize("loop", [None, train_model])
def test_a_model_of_fsdp2_trains_with_one_rank(request, monkeypatch, loop):
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    distributed.init_process_group("gloo", store=distributed.HashStore(), rank=0, world_size=1)
    request.addfinalizer(distributed.destroy_process_group)
    expected = learn(define_model("cpu", "cpu", set()), train_model=loop)
    np.testing.assert_allclose(learn(build_sharded, train_model=loop), expected, atol=1e-5)


@pytest.mark.slow
def test_invalid_model_over_two_ranks(request):
    store = import_module("torch.testing._internal.distributed.fake_pg").FakeStore()
    distributed.init_process_group("fake", store=store, rank=0, world_size=2)
    request.addfinalizer(distributed.destroy_process_group)
    with pytest.raises(UsageError, match=r"2 ranks.*flobc docs scripts"):
        learn(build_sharded)
