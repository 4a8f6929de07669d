"""Models that stay on the GPU. Their arithmetic is the same torch code on any device, so most tests use the CPU."""

import sys
import threading

import numpy as np
import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from torch import nn

from flobc import Examples, TorchTask, TrainSettings, run, split_three_ways
from flobc.errors import MachineError
from flobc.learning.frameworks.pytorch import device, device_arithmetic, device_model
from flobc.learning.frameworks.pytorch.device_model import TorchModel
from flobc.learning.learners.task_adapter import as_workload
from flobc.numerics.codecs.chunking import encode_update
from flobc.numerics.codecs.placed_updates import apply_placed, computes_like_host, encode_placed
from flobc.numerics.codecs.registry import get_codec
from flobc.numerics.codecs.signs import BLOCK, SignCodec
from flobc.numerics.codecs.steps import StepCoding
from flobc.numerics.directions import add_up, find_direction
from flobc.numerics.flat_vectors import Layout, check_model
from flobc.numerics.handles import read_vector


@pytest.fixture(autouse=True)
def _with_room_and_on_the_cpu_afterwards(monkeypatch, request):
    monkeypatch.setattr(device, "_chosen", "cpu")
    monkeypatch.setattr(device_model, "_is_full", threading.Event())
    monkeypatch.setattr(device_model, "_TILE", 1 << 19 if "gpu" in request.keywords else 4 * BLOCK)


def place(vector):
    return TorchModel(torch.tensor(vector, device=device.get_device()))


def draw(rng, size, lowest, highest):
    """Return blocks of any scale: normal, with zeros, of equal magnitudes, with an outlier, or all 0."""
    blocks = []
    for _ in range(-(-size // BLOCK)):
        normal = rng.standard_normal(BLOCK)
        outlier = np.where(np.arange(BLOCK) == rng.integers(BLOCK), 1, 1e-6 * normal)
        kinds = (normal, normal * (rng.random(BLOCK) < 0.5), np.sign(normal), outlier, normal**5, 0 * normal)
        blocks.append(kinds[rng.integers(len(kinds))] * 2.0 ** rng.integers(lowest, highest))
    return np.concatenate(blocks)[:size].astype(np.float32)


def require_the_hosts_bytes(seed, blocks_per_chunk, head, statistics):
    rng = np.random.default_rng(seed)
    trained_size = int(rng.integers(12, 20)) * BLOCK + int(rng.choice([0, 1, 100]))
    layout = Layout(trained_size, trained_size + statistics, trained_size + statistics, head)
    coding = StepCoding(layout, SignCodec(), blocks_per_chunk * BLOCK)
    base = check_model(draw(rng, layout.size, -135, 10), layout)

    residual, placed_residual = None, None
    for _ in range(3):
        trained = base + draw(rng, layout.size, -135, 10)
        expected = encode_update(trained, layout, coding.codec, coding.chunk_size, base=base, residual=residual)
        found = encode_placed(coding, place(trained), base, place(base), placed_residual)
        residual, placed_residual = expected.residual, found.residual
        assert (found.chunks, found.norm) == (expected.chunks, expected.norm)
        assert read_vector(placed_residual).tobytes() == residual.tobytes()

    base = check_model(draw(rng, layout.size, 100, 113) if seed % 2 else base, layout)
    step, _ = coding.encode(draw(rng, layout.size, -130, 113), base, None)
    model = coding.apply(base, step)
    assert read_vector(apply_placed(coding, place(base), step, model)).tobytes() == model.tobytes()


@given(st.integers(0, 2**32), st.integers(1, 5), st.sampled_from([0, 1, 300]), st.sampled_from([0, 7]))
def test_updates_residuals_and_steps_have_the_hosts_bytes(seed, blocks_per_chunk, head, statistics):
    """AGG-15 AGG-34 AGG-38 AGG-50"""
    require_the_hosts_bytes(seed, blocks_per_chunk, head, statistics)


@pytest.mark.gpu
def test_the_gpu_gives_the_hosts_bytes():
    device.set_device("cuda")
    assert computes_like_host(place)
    for seed in range(4):
        require_the_hosts_bytes(seed, 2, 300, 7)


CODING = StepCoding(Layout.uniform(8 * BLOCK), SignCodec(), BLOCK)
ZEROS = np.zeros(CODING.layout.size, np.float32)


@pytest.mark.parametrize("value", [np.nan, np.inf, -(2.0**127)])
def test_the_host_names_a_number_that_no_update_may_have(value):
    trained = ZEROS.copy()
    trained[5] = value
    assert encode_placed(CODING, place(trained), ZEROS, place(ZEROS), None) is None


@pytest.mark.parametrize(("codec", "chunk_size"), [("int16", BLOCK), ("sparse", BLOCK), ("sign", BLOCK + 8)])
def test_the_host_does_other_codecs_and_chunks_with_short_blocks(codec, chunk_size):
    coding = StepCoding(CODING.layout, get_codec(codec, 3), chunk_size)
    assert encode_placed(coding, place(ZEROS), ZEROS, place(ZEROS), None) is None
    assert apply_placed(coding, place(ZEROS), bytes(coding.size_bytes), ZEROS) is None


@pytest.mark.parametrize("adds_signs", [False, True])
@pytest.mark.parametrize("size", [100, 9 * BLOCK + 3])
def test_a_direction_is_the_hosts(size, adds_signs):
    rng = np.random.default_rng(size)
    origin, end = draw(rng, size, -2, 2), draw(rng, size, -2, 2) + np.float32(0.01)
    expected = find_direction(origin, end, adds_signs=adds_signs)
    found = find_direction(place(origin), place(end), adds_signs=adds_signs)

    assert add_up([found], 0, size) @ add_up([expected], 0, size) == pytest.approx(1, abs=1e-5)
    assert found.sign_size == pytest.approx(expected.sign_size, rel=1e-4)
    for useless in (origin, np.where(np.arange(size) == 1, np.float32("nan"), end)):
        assert find_direction(place(origin), place(useless), adds_signs=adds_signs).is_zero


@pytest.mark.parametrize("fault", ["flushes subnormal numbers", "rounds otherwise"])
def test_the_check_finds_a_device_with_other_bytes(fault, monkeypatch):
    assert computes_like_host(place)
    if fault == "rounds otherwise":
        monkeypatch.setattr(device_model, "DECAY", np.nextafter(np.float32(0.75), np.float32(1)))
    else:
        monkeypatch.setattr(device_arithmetic, "SMALLEST", 2.0**-120)
    assert not computes_like_host(place)


class Wide(nn.Sequential):
    """It has 1.05 million weights. A call lacks memory while ``failures`` is above 0."""

    failures = 0

    def __init__(self):
        super().__init__(nn.Linear(8, 1024), nn.ReLU(), nn.Linear(1024, 1024), nn.ReLU(), nn.Linear(1024, 2))

    def forward(self, inputs):
        if Wide.failures:
            Wide.failures -= 1
            raise torch.OutOfMemoryError("CUDA out of memory")
        return super().forward(inputs)


def build_task(kind=TorchTask):
    points = np.random.default_rng(0).standard_normal((96, 8), np.float32)
    splits = split_three_ways(Examples(points, (points[:, 0] > 0).astype(int)), validation=32, test=16)
    return kind("wide", Wide, lambda _: splits, TrainSettings("adam", learning_rate=1e-4, batch_size=16, steps=2))


def train(task, rounds, **options):
    return run(task=task, rounds=rounds, device="cuda", codec="sign", validation_examples=16, **options)


@pytest.mark.gpu
def test_a_round_moves_less_than_one_model_and_gives_the_model_of_the_host(monkeypatch):
    copied_bytes = getattr(sys.modules.get("sitecustomize"), "COPIED_BYTES", {})  # only the stand-in counts
    totals = []
    options = {"trainers": 2, "validators": 1, "callbacks": lambda _: totals.append(sum(copied_bytes.values()))}
    placed = train(build_task(), 3, **options)
    assert totals[2] - totals[1] < placed.vector.nbytes
    placed.verify(full=True)

    # Scores may differ in their last bits, so they must not decide the weights here.
    on_device = train(build_task(), 2, trainers=2, validators=1, scoring="none").vector
    monkeypatch.setattr(device_model, "_is_exact", lambda _: False)
    assert train(build_task(), 2, trainers=2, validators=1, scoring="none").vector.tobytes() == on_device.tobytes()


@pytest.mark.gpu
def test_a_gpu_without_room_moves_its_models_to_the_host_and_goes_on(monkeypatch, caplog):
    expected = train(build_task(), 3, trainers=1, validators=1, scoring="none").vector

    def fill_memory(row):
        monkeypatch.setattr(Wide, "failures", int(row["height"] == 1))

    found = train(build_task(), 3, trainers=1, validators=1, scoring="none", callbacks=fill_memory).vector
    assert found.tobytes() == expected.tobytes()
    assert caplog.text.count("too little memory to keep models") == 1

    monkeypatch.setattr(Wide, "failures", 100)
    with pytest.raises(MachineError, match=r"too little memory.*lower --micro-batch-size"):
        train(build_task(), 1, trainers=1, validators=1)


@pytest.mark.gpu
def test_a_large_model_is_built_once_for_each_seed():
    seeds = []
    task = build_task()
    counting = TorchTask("wide", lambda: seeds.append(torch.initial_seed()) or Wide(), task.load, task.default_settings)
    train(counting, 1, trainers=1, validators=1, scoring="none")
    assert len(seeds) == len(set(seeds)) == 3  # of the tensors' description, the export's rehearsal and the first model


@pytest.mark.gpu
def test_a_users_own_method_gets_arrays():
    class Clipping(TorchTask):
        def train(self, vector, examples, settings, seed):
            return super().train(vector.clip(-1, 1), examples, settings, seed)

    device.set_device("cuda")
    vector = build_task().initial_vector(0)
    assert isinstance(as_workload(build_task()).place(vector), TorchModel)
    assert as_workload(build_task(Clipping)).place(vector) is None
