"""Modules that draw, remember, cache or answer in their own way: each trains to the same bytes on any thread."""

import random
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import numpy as np
import pytest
import torch
from safetensors.torch import load as read_safetensors
from torch import nn
from torch.nn import functional
from torch.nn.utils import parametrizations, prune
from torch.utils.checkpoint import checkpoint

from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.pytorch.determinism import EVALUATION_SEED, own_randomness
from flobc.learning.frameworks.pytorch.model_factory import find_dtype
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.frameworks.thread_limits import limit_threads
from flobc.learning.task_api.model_spec import build_layout, build_model_spec
from flobc.learning.task_api.task import DataSource, Examples, Splits, TrainSettings

SETTINGS = TrainSettings(learning_rate=0.1, batch_size=8, epochs=1)


@pytest.fixture(autouse=True)
def _one_thread():
    limit_threads()


def build_examples(count=40):
    rng = np.random.default_rng(0)
    labels = np.arange(count) % 3
    rows = rng.standard_normal((3, 6))[labels] * 2 + rng.standard_normal((count, 6))
    return Examples(rows.astype(np.float32), labels)


def load(source):
    examples = build_examples()
    return Splits(examples, examples, examples)


class Head(nn.Module):
    """What the modules below have in common: six numbers in, three classes out."""

    def __init__(self):
        super().__init__()
        self.linear = nn.Linear(6, 3)

    def forward(self, x):
        return self.linear(x)


class CountsInABuffer(Head):
    def __init__(self):
        super().__init__()
        self.register_buffer("calls", torch.zeros((), dtype=torch.int64))

    def forward(self, x):
        self.calls += 1
        return super().forward(x) / self.calls


class CountsInAnAttribute(Head):
    calls = 0

    def forward(self, x):
        self.calls += 1
        return super().forward(x) / self.calls


class Average:
    """A plain object with numbers of its own."""

    def __init__(self):
        self.values = []
        self.total = torch.zeros(3)


class KeepsAnObject(Head):
    def __init__(self):
        super().__init__()
        self.average = Average()

    def forward(self, x):
        outputs = super().forward(x)
        self.average.values.append(len(x))
        self.average.total += outputs.detach().mean(0)
        return outputs + self.average.total / len(self.average.values)


class KeepsACache(Head):
    """As rotary embeddings do: a table made in the first call, and a buffer that is no part of the state dict."""

    def __init__(self):
        super().__init__()
        self.register_buffer("scale", torch.ones(1), persistent=False)
        self.table = None

    def forward(self, x):
        if self.table is None:
            self.table = x.detach().mean(0)
        if self.training:
            self.scale.mul_(1.1)
        return super().forward(x - self.table) * self.scale


class HasItsOwnGenerators(Head):
    def __init__(self):
        super().__init__()
        self.generators = torch.Generator(), np.random.default_rng(1), random.Random(1), np.random.RandomState(1)

    def forward(self, x):
        first, second, third, fourth = self.generators
        noise = torch.randn(x.shape, generator=first) + second.random() + third.random() + fourth.rand()
        return super().forward(x + noise * 0.1)


class DrawsEverywhere(Head):
    """Draws in evaluation too, as variational models do."""

    def forward(self, x):
        x = x + torch.randn_like(x) * 0.1 + float(np.random.rand()) * 0.1
        return super().forward(x if random.random() < 0.5 else -x)


class Attends(Head):
    def forward(self, x):
        tokens = x[:, None, :, None].expand(-1, 2, -1, 8)
        mixed = functional.scaled_dot_product_attention(tokens, tokens, tokens, dropout_p=0.3 * self.training)
        return super().forward(mixed.mean((1, 3)))


class Recurrent(nn.Module):
    def __init__(self):
        super().__init__()
        self.cells = nn.LSTM(1, 3, num_layers=2, dropout=0.4, batch_first=True)

    def forward(self, x):
        return self.cells(x[:, :, None])[0][:, -1]


class Recomputes(Head):
    """Activation checkpointing runs the block again for the gradient, with the same masks."""

    def __init__(self):
        super().__init__()
        self.block = nn.Sequential(nn.Linear(6, 6), nn.Dropout(0.5), nn.Tanh())

    def forward(self, x):
        return super().forward(checkpoint(self.block, x, use_reentrant=False))


class RecomputesAFunction(Recomputes):
    """Its dropout is a function, not a module."""

    def forward(self, x):
        def compute(x):
            return torch.tanh(functional.dropout(self.block[0](x), 0.5, self.training))

        return self.linear(checkpoint(compute, x, use_reentrant=False))


class RecomputesWithoutDrawing(Head):
    """As denoising models do: noise in front, and a checkpointed part that draws nothing."""

    def __init__(self):
        super().__init__()
        self.block = nn.Sequential(nn.Linear(6, 6), nn.Tanh())

    def forward(self, x):
        return super().forward(checkpoint(self.block, x + torch.randn_like(x), use_reentrant=False))


class DrawsLate(Head):
    """Only from the fourth step on, as a curriculum of noise does."""

    def __init__(self):
        super().__init__()
        self.register_buffer("step", torch.zeros((), dtype=torch.int64))

    def forward(self, x):
        self.step += self.training
        return super().forward(x + torch.randn_like(x) if self.step > 3 else x)


class FollowsItsWeights(Head):
    """A slow copy of the weights without gradient, as contrastive models have, written by assigning ``data``."""

    def __init__(self):
        super().__init__()
        self.slow = nn.Linear(6, 3).requires_grad_(requires_grad=False)
        self.slow.load_state_dict(self.linear.state_dict())

    def forward(self, x):
        if self.training:
            for slow, fast in zip(self.slow.parameters(), self.linear.parameters(), strict=True):
                slow.data = slow.data * 0.9 + fast.data * 0.1
        return super().forward(x) + self.slow(x)


class HasAnExpandedTensor(Head):
    def __init__(self):
        super().__init__()
        self.register_buffer("places", torch.arange(6).expand(4, 6), persistent=False)

    def forward(self, x):
        return super().forward(x + self.places[0])


class RollsAQueue(Head):
    """Its numbers only change places."""

    def __init__(self):
        super().__init__()
        self.register_buffer("queue", torch.arange(6.0))

    def forward(self, x):
        if self.training:
            self.queue.copy_(self.queue.roll(1))
        return super().forward(x + self.queue)


class KeepsATeacher(Head):
    """A large slow copy of a layer that the module does not list, moved through ``data``."""

    def __init__(self):
        super().__init__()
        self.wide = nn.Linear(6, 12_000)
        self.teacher = [nn.Linear(6, 12_000).requires_grad_(requires_grad=False)]
        for parameter in self.teacher[0].parameters():
            nn.init.zeros_(parameter)

    def forward(self, x):
        if self.training:
            for slow, fast in zip(self.teacher[0].parameters(), self.wide.parameters(), strict=True):
                slow.data.mul_(0.9).add_(fast.data, alpha=0.1)
        return super().forward(x) + (self.wide(x) - self.teacher[0](x))[:, :3]


class Normalises(Head):
    """Weights of length 1, written by assigning ``data``, as classifiers of faces do."""

    def forward(self, x):
        self.linear.weight.data = functional.normalize(self.linear.weight.data)
        return super().forward(x)


def build_complex():
    class Spectral(nn.Module):
        def __init__(self):
            super().__init__()
            self.weight = nn.Parameter(torch.randn(6, 3, dtype=torch.complex64))

        def forward(self, x):
            return (torch.fft.fft(x) @ self.weight).abs()

    return Spectral()


MODELS = {
    "counts_in_a_buffer": CountsInABuffer,
    "counts_in_an_attribute": CountsInAnAttribute,
    "keeps_an_object": KeepsAnObject,
    "keeps_a_cache": KeepsACache,
    "own_generators": HasItsOwnGenerators,
    "draws_everywhere": DrawsEverywhere,
    "attends": Attends,
    "recurrent": Recurrent,
    "recomputes": Recomputes,
    "recomputes_a_function": RecomputesAFunction,
    "recomputes_without_drawing": RecomputesWithoutDrawing,
    "draws_late": DrawsLate,
    "follows_its_weights": FollowsItsWeights,
    "has_an_expanded_tensor": HasAnExpandedTensor,
    "rolls_a_queue": RollsAQueue,
    "keeps_a_teacher": KeepsATeacher,
    "normalises": Normalises,
    "complex": build_complex,
    "bfloat16": lambda: nn.Sequential(nn.Linear(6, 8), nn.ReLU(), nn.Linear(8, 3)).bfloat16(),
    "float64": lambda: nn.Sequential(nn.Linear(6, 8), nn.BatchNorm1d(8), nn.Linear(8, 3)).double(),
    "lazy": lambda: nn.Sequential(nn.LazyLinear(8), nn.LazyBatchNorm1d(), nn.ReLU(), nn.LazyLinear(3)),
    "weight_norm": lambda: nn.Sequential(parametrizations.weight_norm(nn.Linear(6, 3))),
    "spectral_norm": lambda: nn.Sequential(parametrizations.spectral_norm(nn.Linear(6, 3))),
    "pruned": lambda: nn.Sequential(prune.random_unstructured(nn.Linear(6, 3), "weight", amount=0.5)),
    "transformer": lambda: nn.Sequential(
        nn.Unflatten(1, (3, 2)), nn.TransformerEncoderLayer(2, 1, 8, batch_first=True), nn.Flatten(), nn.Linear(6, 3)
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", MODELS)
def test_results_depend_on_no_earlier_call_and_no_thread(name):
    examples = build_examples()
    task, other = (TorchTask(name, MODELS[name], load) for _ in range(2))
    start = task.initial_vector(1)
    assert start.tobytes() == other.initial_vector(1).tobytes()

    def work(seed):
        trained = task.train(start, examples, SETTINGS, seed)
        return trained.vector.tobytes(), trained.loss, task.evaluate(trained.vector, examples)

    alone = [work(seed) for seed in range(6)]
    with ThreadPoolExecutor(3, initializer=limit_threads) as pool:
        assert list(pool.map(work, range(6))) == alone

    fresh = other.train(start, examples, SETTINGS, 5)
    assert fresh.vector.tobytes() == alone[5][0]
    assert np.isfinite(fresh.vector).all()
    assert fresh.vector.tobytes() != start.tobytes()


@pytest.mark.parametrize("name", MODELS)
def test_a_certified_model_loads_into_the_plain_module(name):
    """It loads strictly, with tied, frozen and integer tensors and their dtypes, and gives the task's loss."""
    examples = build_examples()
    task = TorchTask(name, MODELS[name], load)
    trained = task.train(task.initial_vector(1), examples, SETTINGS, 0).vector
    plain = MODELS[name]()

    actual = plain.load_state_dict(
        read_safetensors(task.encode_model(trained, build_model_spec(task.model_info(), 64)))
    )
    assert actual == ([], [])

    with own_randomness(EVALUATION_SEED), torch.no_grad():
        outputs = plain.eval()(torch.from_numpy(examples.features).to(find_dtype(plain)))
    loss = functional.cross_entropy(outputs, torch.from_numpy(examples.labels))
    if name != "own_generators":
        assert task.evaluate(trained, examples).loss == pytest.approx(float(loss), rel=1e-5)


def test_recomputed_blocks_get_the_same_masks():
    """The reference is the gradient of the same model without checkpointing."""

    class Plain(Recomputes):
        def forward(self, x):
            return self.linear(self.block(x))

    examples = build_examples()
    tasks = [TorchTask("recomputes", build, load) for build in (Recomputes, Plain)]

    actual = [task.train(task.initial_vector(0), examples, SETTINGS, 1) for task in tasks]
    tasks.append(TorchTask("function", RecomputesAFunction, load))
    tasks.append(TorchTask("quiet", RecomputesWithoutDrawing, load))
    assert [task.prepare_parts(examples).model.traits.recomputes for task in tasks] == [True, False, True, True]
    assert np.allclose(actual[0].vector, actual[1].vector, atol=1e-6)


@pytest.mark.parametrize("dtype", [torch.float64, torch.bfloat16])
def test_running_statistics_of_any_dtype_follow_the_data(dtype):
    """They used to stay 0 and 1 in every dtype but float32."""

    def build():
        return nn.Sequential(nn.BatchNorm1d(6), nn.Linear(6, 3)).to(dtype)

    task = TorchTask("own", build, load)
    reference = TorchTask("reference", lambda: build().float(), load)
    vector = task.initial_vector(0)
    examples = build_examples()
    actual, expected = (each.train(vector, examples, SETTINGS, 1).vector[-12:] for each in (task, reference))
    assert np.abs(expected[:6]).min() > 0
    assert np.allclose(actual, expected, rtol=0.05, atol=0.01)


def test_a_copy_that_follows_the_weights_is_part_of_the_vector():
    info = TorchTask("slow", FollowsItsWeights, load).model_info()
    assert {tensor.name: tensor.kind for tensor in info.tensors} == {
        "linear.weight": "train",
        "linear.bias": "train",
        "slow.weight": "train",
        "slow.bias": "train",
    }


def test_a_copy_that_follows_the_weights_is_scored_at_the_same_size_as_they():
    """AGG-4: validators score a part of an update. Half a step with a whole step of the copy would look harmful."""
    task = TorchTask("slow", FollowsItsWeights, load)
    start = task.initial_vector(0)
    weights, copy = np.split(start, 2)
    weights *= 2
    settings = replace(SETTINGS, weight_decay=0.5, epochs=None, steps=1)
    trained = task.train(start, build_examples(), settings, 1).vector
    assert np.allclose(np.split(trained, 2)[1], 0.9 * copy + 0.1 * weights, atol=1e-6)  # weight decay leaves it alone
    assert build_layout(build_model_spec(task.model_info(), 64)).trained == start.size
    with pytest.raises(UsageError, match=r"writes to the tensor slow.bias"):
        task.require_gradients()


def test_invalid_copy_that_follows_only_later():
    """The genesis holds it to its digest, and all threads share it."""

    class Target(FollowsItsWeights):
        step = 0

        def forward(self, x):
            self.step += 1
            if self.step == 5:
                self.slow.load_state_dict(self.linear.state_dict())
            return self.linear(x) + self.slow(x)

    task = TorchTask("target", Target, load)
    examples = build_examples()
    start = task.initial_vector(0)
    task.train(start, examples, TrainSettings(epochs=None, steps=4), 0)
    for _ in range(2):
        with pytest.raises(UsageError, match=r"changes the tensor slow.weight of target, but not in its first steps"):
            task.train(start, examples, TrainSettings(epochs=None, steps=5), 0)


class SetsItselfUp(Head):
    """Shifts by the mean of its first batch, as ActNorm does (Kingma and Dhariwal 2018, section 3.1)."""

    def __init__(self, flag, batch=None):
        super().__init__()
        self.shift = nn.Parameter(torch.zeros(6))
        self.register_buffer("ready", flag)
        if batch is not None:
            self(batch)

    def forward(self, x):
        if self.training and not self.ready:
            self.shift.data = -x.detach().mean(0)
            self.ready.fill_(1)
        return super().forward(x + self.shift)


def test_invalid_weights_that_every_training_would_set_up_again():
    with pytest.raises(UsageError, match=r"model of flow sets (ready|shift) when it sees its first batch"):
        TorchTask("flow", lambda: SetsItselfUp(torch.tensor(False)), load).model_info()


def test_invalid_a_buffer_that_gets_its_size_from_the_first_batch():
    class Observes(Head):
        """Records the largest input per column, as observers for quantisation do."""

        def __init__(self):
            super().__init__()
            self.register_buffer("largest", torch.empty(0))

        def forward(self, x):
            actual = x.detach().amax(0)
            if self.largest.numel():
                actual = torch.max(actual, self.largest)
            self.largest.resize_(actual.shape).copy_(actual)
            return super().forward(x)

    with pytest.raises(UsageError, match=r"sets largest when it sees its first batch.*Run the model on a batch"):
        TorchTask("observer", Observes, load).model_info()

    def build_observed():
        model = Observes()
        model(torch.ones(4, 6))
        return model

    kinds = {tensor.name: tensor.kind for tensor in TorchTask("observer", build_observed, load).model_info().tensors}
    assert kinds["largest"] == "buffer"


@pytest.mark.parametrize("options", [(torch.tensor(False), torch.ones(4, 6)), (torch.tensor(0.0),)])
def test_weights_that_are_set_up_once_stay(options):
    task = TorchTask("flow", lambda: SetsItselfUp(*(each.clone() for each in options)), load)
    examples = build_examples()
    first = task.train(task.initial_vector(0), examples, SETTINGS, 0).vector
    slowly = TrainSettings(learning_rate=1e-9)
    assert np.allclose(task.train(first, examples[:8], slowly, 0).vector, first, atol=1e-6)


def test_constants_are_frozen_whatever_their_values():
    class Masked(Head):
        def __init__(self):
            super().__init__()
            self.register_buffer("mask", torch.tensor([0.0, -torch.inf, torch.nan]))
            self.register_buffer("mean", torch.tensor(142.0))

        def forward(self, x):
            assert float(self.mean) == 142.0
            return super().forward(x - self.mean / 142.0)

    task = TorchTask("masked", Masked, load)
    frozen = {tensor.name: tensor for tensor in task.model_info().tensors if tensor.kind == "frozen"}
    assert set(frozen) == {"mask", "mean"}
    assert all(len(tensor.digest) == 32 for tensor in frozen.values())
    assert np.isfinite(task.train(task.initial_vector(0), build_examples(), SETTINGS, 1).vector).all()


def test_weights_that_a_module_assigns_are_the_ones_that_are_trained():
    examples = build_examples()
    task = TorchTask("normalises", Normalises, load)
    start = task.initial_vector(0)
    module = nn.Linear(6, 3)
    with torch.no_grad():
        module.weight.copy_(torch.from_numpy(start[:18].reshape(3, 6)))
        module.bias.copy_(torch.from_numpy(start[18:]))

    for _ in range(3):
        module.weight.data = functional.normalize(module.weight.data)
        module.zero_grad()
        functional.cross_entropy(
            module(torch.from_numpy(examples.features)), torch.from_numpy(examples.labels)
        ).backward()
        with torch.no_grad():
            for parameter in module.parameters():
                parameter.sub_(0.1 * parameter.grad)

    trained = task.train(start, examples, TrainSettings(batch_size=40, epochs=3), 0).vector
    assert np.allclose(trained[:18], module.weight.detach().numpy().reshape(-1), atol=1e-5)


def test_frozen_tensors_are_shared_by_all_threads():
    def build():
        return nn.Sequential(nn.Linear(6, 50).requires_grad_(requires_grad=False), nn.Linear(50, 3))

    task = TorchTask("frozen", build, load)
    start = task.initial_vector(0)
    examples = build_examples()
    here = task.prepare_parts(examples).model.load_replica(start).module
    there = []
    thread = threading.Thread(
        target=lambda: there.append(task.prepare_parts(examples).model.load_replica(start).module)
    )
    thread.start()
    thread.join()
    assert here[0].weight.data_ptr() == there[0][0].weight.data_ptr()
    assert here[1].weight.data_ptr() != there[0][1].weight.data_ptr()


def test_a_builder_may_return_one_module_each_time():
    kept = nn.Linear(6, 3)
    before = kept.weight.detach().clone()
    task = TorchTask("kept", lambda: kept, load)
    start = task.initial_vector(0)
    trained = task.train(start, build_examples(), SETTINGS, 1).vector
    assert not np.array_equal(trained, start)
    assert np.array_equal(task.initial_vector(5), start)
    assert torch.equal(kept.weight, before)


def test_bfloat16_learns_in_small_steps():
    """Steps far below the dtype's resolution add up, as the vector holds them in float32."""
    task = TorchTask("short", lambda: nn.Linear(6, 3).bfloat16(), load)
    settings = TrainSettings(learning_rate=1e-4, epochs=50)
    start = task.initial_vector(0)
    trained = task.train(start, build_examples(), settings, 1).vector
    assert np.abs(trained - start).max() > 1e-3
    assert task.evaluate(trained, build_examples()).loss < task.evaluate(start, build_examples()).loss


def raise_key_error(source):
    return {"diagnosis": 1}["label"]


def load_labels(convert):
    def load_converted(source):
        examples = build_examples()
        converted = Examples(examples.features, convert(examples.labels))
        return Splits(converted, converted, converted)

    return load_converted


class NeedsAMask(nn.Linear):
    def forward(self, x, mask):
        return super().forward(x * mask)


@pytest.mark.parametrize(
    ("build", "loader", "error", "message"),
    [
        (lambda: NeedsAMask(6, 3), load, DataError, "missing 1 required positional argument: 'mask'"),
        (lambda: nn.Linear(5, 3), load, DataError, r"cannot use examples of shape \(6,\)"),
        (lambda: nn.Linear(6, 2), load, DataError, "label 2, but the model has the classes 0 to 1"),
        (lambda: 3, load, UsageError, "should return a torch module, not int"),
        (lambda: 1 // 0, load, UsageError, "Building the model of wrong failed .ZeroDivisionError"),
        (lambda: nn.Linear(6, 3), raise_key_error, DataError, "failed .KeyError: 'label', .*test_any_module"),
        (lambda: nn.LazyLinear(3), raise_key_error, DataError, "failed .KeyError"),
        (lambda: nn.Linear(6, 3), lambda source: 3, DataError, "should return Splits, not int"),
        (
            lambda: nn.Linear(6, 3),
            load_labels(lambda labels: labels.astype(str)),
            DataError,
            "labels should be numbers",
        ),
        (lambda: nn.Linear(6, 3), load_labels(np.float32), UsageError, "needs class numbers"),
        (lambda: nn.Linear(6, 3), load_labels(lambda each: np.eye(3, dtype=int)[each]), UsageError, "yes-or-no"),
        (lambda: nn.LSTM(1, 3, batch_first=True), load, DataError, "cannot use examples"),
    ],
)
def test_invalid_tasks_say_what_is_wrong(build, loader, error, message):
    task = TorchTask("wrong", build, loader)
    with pytest.raises(error, match=message):
        task.train(task.initial_vector(0), task.load(DataSource()).train, SETTINGS, 0)


def test_what_another_thread_draws_is_not_the_models():
    """Kafka's client draws its pauses from Python's generator, whenever it likes."""
    disturbed = []

    class Disturbed(Head):
        def forward(self, x):
            if not disturbed:
                disturbed.append(threading.Thread(target=random.random))
                disturbed[0].start()
                disturbed[0].join()
            return super().forward(x)

    task = TorchTask("disturbed", Disturbed, load)
    assert task.prefers_many(load(None).test)
    assert disturbed
