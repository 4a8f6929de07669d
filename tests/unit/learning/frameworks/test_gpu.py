"""What differs on a GPU. CI runs the tests with the marker ``gpu`` on the stand-in, in one process."""

import dataclasses
import os
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.utils import rnn

from flobc import Examples, Splits, TorchTask, TrainSettings, build_hugging_face_task, run
from flobc.errors import DataError, MachineError, UsageError
from flobc.learning.frameworks.pytorch import device
from flobc.learning.frameworks.pytorch.per_sample_gradients import clip_to_integers
from flobc.learning.frameworks.pytorch.trainer import ModelTrainer
from flobc.learning.privacy.dp_sgd import STEPS, add_clipped
from flobc.research.simulation import memory_budget
from tests.support.dialogue import build_genesis
from tests.support.machines import build_cuda_stand_in

SERIES = np.random.default_rng(0).standard_normal((12, 5, 3), np.float32)
EXAMPLES = Examples(SERIES, (SERIES[:, -1, 0] > 0).astype(int))
SETTINGS = TrainSettings(batch_size=4)


@pytest.fixture(autouse=True)
def _on_the_cpu_afterwards(monkeypatch):
    monkeypatch.setattr(device, "_chosen", "cpu")


def build_task(build, examples=EXAMPLES):
    return TorchTask("series", build, lambda _: Splits(examples, examples, examples), SETTINGS)


@pytest.mark.slow
def test_the_tests_of_gpus_pass_on_the_stand_in(tmp_path):
    files = [__file__, *(Path(__file__).with_name(f"test_{name}.py") for name in ("placement", "device_model"))]
    command = [sys.executable, "-m", "pytest", "-m", "gpu", "--allowed-skips", os.devnull, "-p", "no:cacheprovider"]
    environment = os.environ | build_cuda_stand_in(tmp_path)
    done = subprocess.run([*command, *files], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.gpu
def test_a_gpu_trains_models_in_one_pass_that_a_cpu_trains_one_by_one(monkeypatch):
    def build():
        return nn.Sequential(nn.Conv1d(5, 64, 2), nn.ReLU(), nn.Flatten(), nn.Linear(128, 512), nn.Linear(512, 2))

    assert not build_task(build).prefers_many(EXAMPLES)
    device.set_device("cuda")
    task = build_task(build)
    vectors = [task.initial_vector(seed) for seed in range(3)]
    expected = [task.train(vector, EXAMPLES, SETTINGS, seed).vector for seed, vector in enumerate(vectors)]

    monkeypatch.setattr(ModelTrainer, "train", None)
    found = task.train_many(vectors, [EXAMPLES] * 3, SETTINGS, range(3))
    np.testing.assert_allclose([each.vector for each in found], expected, atol=1e-3)


class Recurrent(nn.Module):
    def __init__(self):
        super().__init__()
        self.cells = nn.GRU(3, 4, num_layers=2, dropout=0.5, batch_first=True)
        self.head = nn.Linear(4, 2)

    def forward(self, series):
        return self.head(self.cells(series)[0][:, -1])


def build_dense():
    return nn.Sequential(nn.Flatten(), nn.Linear(15, 2))


@pytest.mark.gpu
@pytest.mark.parametrize("build", [Recurrent, build_dense])
def test_private_gradients_are_summed_on_the_gpu_as_on_the_cpu(build):
    task = build_task(build)
    vector = task.initial_vector(0)
    expected = task.sum_clipped_gradients(vector, EXAMPLES, clip=0.5)

    device.set_device("cuda")
    task.require_gradients()
    copied_bytes = getattr(sys.modules.get("sitecustomize"), "COPIED_BYTES", {})  # only the stand-in counts
    copied_bytes.clear()
    found = task.sum_clipped_gradients(vector, EXAMPLES, clip=0.5)

    np.testing.assert_allclose(found, expected, atol=1e-3 * STEPS)
    if build is build_dense:  # the stand-in itself computes recurrent layers on the host
        assert copied_bytes.get("cpu", 0) <= found.nbytes


def test_a_device_clips_to_the_same_whole_numbers_as_the_host():
    """PRIV-13."""
    lengths = np.geomspace(1e-3, 1e3, 40, dtype=np.float32)[:, None]
    gradients = np.random.default_rng(1).standard_normal((40, 3000), np.float32) * lengths / 55
    gradients[:3, 0] = (np.nan, np.inf, 3e38)
    gradients[3] = 0

    rows = clip_to_integers(torch.from_numpy(gradients), STEPS / 2).numpy()
    expected = np.zeros(3000, np.int64)
    add_clipped(gradients, STEPS / 2, expected)
    assert np.array_equal(rows.sum(axis=0), expected)
    assert (rows**2).sum(axis=1).max() <= STEPS**2


@dataclasses.dataclass
class Fields:
    values: torch.Tensor


class WithLengths:
    """A batch of which only a part belongs on the GPU."""

    def __init__(self, series):
        self.values = series
        self.lengths = torch.full((len(series),), 5)

    def to(self, target):
        return WithLengths(self.values.to(target))


WRAPPERS = {
    "packed": (lambda series: rnn.pack_sequence(list(series)), lambda batch: rnn.pad_packed_sequence(batch, True)[0]),
    "own to": (WithLengths, lambda batch: batch.values[:, : batch.lengths.numpy().max()]),
    "dataclass": (Fields, lambda batch: batch.values),
}


@pytest.mark.gpu
@pytest.mark.parametrize(("wrap", "unwrap"), WRAPPERS.values(), ids=WRAPPERS)
def test_batch_objects_train_on_the_gpu_as_on_the_cpu(wrap, unwrap):
    class Model(nn.Linear):
        def forward(self, batch):
            return super().forward(unwrap(batch).sum(1))

    def collate(items):
        series, labels = torch.utils.data.default_collate(items)
        return wrap(series), labels

    loader = torch.utils.data.DataLoader(list(zip(SERIES, EXAMPLES.labels, strict=True)), 4, collate_fn=collate)
    vectors = [
        run(task=build_task(lambda: Model(3, 2), loader), trainers=2, validators=1, rounds=1, device=name).vector
        for name in ("cpu", "cuda")
    ]
    np.testing.assert_allclose(*vectors, atol=1e-4)


@pytest.mark.gpu
def test_a_gpu_gets_one_worker_however_many_cores_there_are(monkeypatch):
    monkeypatch.setattr(memory_budget, "available_cores", lambda: 32)
    assert memory_budget.count_workers(build_genesis()) == 32
    device.set_device("auto")
    assert memory_budget.count_workers(build_genesis()) == 1


@pytest.mark.gpu
def test_invalid_gpu_that_is_too_old_for_this_torch(monkeypatch):
    monkeypatch.setattr(torch.cuda, "get_device_capability", lambda _: (3, 7))
    device._find_device.cache_clear()
    with pytest.raises(UsageError, match=r"compute capability 3\.7, but this torch needs"):
        device.set_device("cuda")


@pytest.mark.gpu
def test_a_transformer_trains_without_fetching_kernels(monkeypatch):
    transformers = pytest.importorskip("transformers")
    monkeypatch.delenv("USE_HUB_KERNELS", raising=False)
    monkeypatch.setattr("socket.getaddrinfo", lambda *_, **__: pytest.fail("The model has asked the network."))
    device.set_device("cuda")

    sizes = {
        "vocab_size": 9,
        "hidden_size": 8,
        "intermediate_size": 8,
        "num_hidden_layers": 1,
        "num_attention_heads": 2,
    }
    tokens = np.random.default_rng(0).integers(0, 9, (8, 4))
    examples = Examples({"input_ids": tokens}, tokens[:, 0] % 2)
    task = build_hugging_face_task(
        "texts",
        lambda: transformers.BertForSequenceClassification(transformers.BertConfig(**sizes)),
        lambda _: Splits(examples, examples, examples),
    )
    assert np.isfinite(task.train(task.initial_vector(0), examples, SETTINGS, 0).loss)


@pytest.mark.parametrize(
    ("error", "kind", "words"),
    [
        (torch.OutOfMemoryError("CUDA out of memory."), MachineError, "too little memory"),
        (RuntimeError("CUDA error: no kernel image is available"), MachineError, "the GPU has failed"),
        (ImportError("No module named 'flash_attn'"), MachineError, "a library is missing"),
        (ConnectionRefusedError(), MachineError, "tries to download"),
        (RuntimeError("CUDA error: device-side assert triggered"), DataError, "data, model, loss"),
    ],
)
def test_only_errors_that_data_can_cause_are_blamed_on_it(error, kind, words):
    class Failing(nn.Linear):
        def forward(self, _):
            raise error

    task = build_task(lambda: Failing(3, 2))
    with pytest.raises(kind, match=words):
        task.evaluate(np.zeros(8, np.float32), EXAMPLES)
