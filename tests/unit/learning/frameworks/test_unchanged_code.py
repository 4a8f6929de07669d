"""FLoBC changes neither a user's modules nor the relation of their generators, and its shortcuts change no result."""

import random
from importlib import import_module

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.checkpoint import checkpoint

from flobc import DatasetExamples, Examples, FlobcError, PersonalizedTask, Splits, TorchTask, TrainSettings
from flobc.learning.privacy.secret_seed import SecretSeed
from flobc.text.warning_once import warn_once
from tests.support.monai import import_monai

ROWS = np.random.default_rng(0).standard_normal((8, 4), np.float32)
TABLE = Examples(ROWS, (ROWS[:, 0] > 0).astype(int))
SETTINGS = TrainSettings(batch_size=4)
GENERATORS = {
    "python": (random.Random, lambda generator: generator.random()),
    "numpy": (np.random.default_rng, lambda generator: generator.random()),
    "legacy": (np.random.RandomState, lambda generator: generator.rand()),
    "torch": (lambda seed: torch.Generator().manual_seed(seed), lambda each: torch.rand((), generator=each).item()),
}


def build():
    return nn.Sequential(nn.Linear(4, 8), nn.Dropout(0.5), nn.Linear(8, 2))


def build_loop(call=lambda model, inputs: model(inputs)):
    def loop(model, batches, settings):
        for inputs, labels in batches:
            cross_entropy(call(model, inputs), labels).backward()
            for weight in model.parameters():
                weight.data -= 0 if weight.grad is None else 0.1 * weight.grad
            model.zero_grad()

    return loop


def train(task, examples=TABLE, seed=0):
    return task.train(task.initial_vector(0), examples, SETTINGS, seed).vector


def test_checkpointing_that_only_the_loop_switches_on_changes_nothing():
    saving = build_loop(lambda model, inputs: checkpoint(model, inputs, use_reentrant=False))
    found, expected = (train(TorchTask("own", build, None, train_model=loop)) for loop in (saving, build_loop()))
    np.testing.assert_array_equal(found, expected)


@pytest.mark.parametrize("seed", [3, SecretSeed(3, bytes(32))])
@pytest.mark.parametrize("kind", GENERATORS)
def test_equal_seeds_stay_equal_and_others_different(kind, seed):
    create, draw = GENERATORS[kind]
    drawn = []

    class Drawing(nn.Linear):
        """Serves as a model and as a dataset."""

        def __init__(self):
            super().__init__(4, 2)
            self.image, self.mask, self.other = map(create, (7, 7, 8))

        def note(self, result):
            drawn.append([draw(each) for each in (self.image, self.mask, self.other)])
            return result

        def forward(self, rows):
            return self.note(super().forward(rows))

        def __len__(self):
            return len(ROWS)

        def __getitem__(self, index):
            return self.note((ROWS[index], TABLE.labels[index]))

    train(TorchTask("own", Drawing, None), DatasetExamples(Drawing()), seed)
    assert all(image == mask != other for image, mask, other in drawn)
    assert len({image for image, _, _ in drawn}) > len(ROWS)


@pytest.mark.slow
def test_masks_fit_images_that_have_further_transforms():
    kinds = import_monai().transforms
    pairs = []

    class Scans(list):
        images = masks = None

        def __getitem__(self, index):
            scan = torch.tensor([[[1.0, -1], [-1, -1]]])
            pairs.append([tuple((each(scan) > 0).flatten().tolist()) for each in (self.images, self.masks)])
            return ROWS[index], 0

    scans = Scans(range(8))
    scans.images = kinds.Compose([kinds.RandRotate90(0.75), kinds.RandGaussianNoise(1)]).set_random_state(7)
    scans.masks = kinds.Compose([kinds.RandRotate90(0.75)]).set_random_state(7)
    train(TorchTask("own", build, None), DatasetExamples(scans))
    assert all(image == mask for image, mask in pairs)
    assert len({image for image, _ in pairs}) > 2


@pytest.mark.slow
def test_invalid_dataset_that_shows_only_its_cache():
    cached = import_monai().data.SmartCacheDataset(list(range(8)), cache_num=4, progress=False)
    with pytest.raises(FlobcError, match="4 cached of its 8"):
        DatasetExamples(torch.utils.data.Subset(cached, [0, 1]))


def test_a_score_does_not_depend_on_an_earlier_loop():
    task = PersonalizedTask("own", build, None, train_model=build_loop(), local_layers=["2"])
    before = task.evaluate(task.initial_vector(0), TABLE)
    train(task)
    assert task.evaluate(task.initial_vector(0), TABLE) == before


def build_masked():
    model = nn.Linear(4, 2)
    model.weight.register_hook(lambda gradient: gradient * torch.eye(2, 4))
    return model


@pytest.mark.parametrize("build_model", [build_masked, lambda: nn.Linear(4, 2).bfloat16()])
def test_training_together_keeps_hooks_and_dtypes(build_model):
    task = TorchTask("own", build_model, None)
    together = task.train_many([task.initial_vector(0)] * 2, [TABLE] * 2, SETTINGS, [0, 0])
    np.testing.assert_allclose(together[0].vector, train(task), atol=1e-6)


def test_a_loop_on_bfloat16_is_warned_and_sends_no_rounding_error(caplog):
    warn_once.cache_clear()
    task = TorchTask("own", lambda: nn.Linear(4, 2).bfloat16(), None, train_model=lambda m, *_: m.bias.data.add_(1))
    start = np.full(10, 1.001, np.float32)
    np.testing.assert_allclose(task.train(start, TABLE, SETTINGS, 0).vector - start, [0] * 8 + [1] * 2, atol=1e-6)
    assert "bfloat16" in caplog.text


def test_invalid_unfreezing_in_a_later_round():
    def loop(model, batches, settings):
        build_loop()(model.requires_grad_() if settings.round == 2 else model, batches, settings)

    def build_frozen():
        return nn.Sequential(nn.Linear(4, 4).requires_grad_(False), nn.Linear(4, 2))

    task = TorchTask("own", build_frozen, lambda _: Splits(TABLE, TABLE, TABLE), train_model=loop)
    vector = train(task)
    with pytest.raises(FlobcError, match=r"0\.weight, which is frozen"):
        task.train(vector, TABLE, SETTINGS.at_round(1), 0)


class Rare(nn.Sequential):
    """Calls ``rarely`` in place of its layers, for examples unlike those of the trial step."""

    def __init__(self, rarely):
        super().__init__(*build())
        self.rarely = rarely

    def forward(self, rows):
        return self.rarely(super().forward, rows / 100) if rows.abs().max() > 10 else super().forward(rows)


def train_rare(rarely, secret):
    task = TorchTask("own", lambda: Rare(rarely), None)
    train(task)
    return train(task, Examples(100 * ROWS, TABLE.labels), SecretSeed(3, bytes([secret]) * 32)).tolist()


@pytest.mark.parametrize("draw", [lambda: torch.rand(()), random.random, np.random.rand])
def test_noise_for_rare_examples_is_secret_beside_dropout(draw):
    one, again, other = (train_rare(lambda layers, rows: layers(rows) * draw(), secret) for secret in (1, 1, 2))
    assert one == again != other


def test_checkpointing_for_rare_examples_repeats_the_masks():
    saving = train_rare(lambda layers, rows: checkpoint(layers, rows, use_reentrant=False), 1)
    assert saving == train_rare(lambda layers, rows: layers(rows), 2)


class Alternating(nn.Module):
    """Never uses its first head. The others take turns, as experts do, or else only the last is used."""

    def __init__(self, turns):
        super().__init__()
        self.heads = nn.ModuleList(nn.Linear(4, 2) for _ in range(3))
        self.turns = list(turns)

    def forward(self, rows):
        return sum(self.heads[index](rows) for index in (self.turns.pop() if self.turns else [2]))


@pytest.mark.parametrize("dtype", [torch.float32, torch.float64])
@pytest.mark.parametrize("turns", [[], [[1], [2], [1, 2]]])
@pytest.mark.parametrize(("name", "options"), [("SGD", {"momentum": 0.9}), ("Adam", {}), ("AdamW", {})])
def test_weights_without_a_gradient_rest_as_in_torch(name, options, turns, dtype):
    task = TorchTask("own", lambda: Alternating(turns).to(dtype), None)
    start = task.initial_vector(0)
    model = task.build_model()
    nn.utils.vector_to_parameters(torch.tensor(start, dtype=dtype), model.parameters())
    optimizer = getattr(torch.optim, name)(model.parameters(), 0.1, weight_decay=0.2, **options)

    for _ in range(5):
        optimizer.zero_grad()
        cross_entropy(model(torch.tensor(ROWS, dtype=dtype)), torch.tensor(TABLE.labels)).backward()
        optimizer.step()

    settings = TrainSettings(name.lower(), batch_size=8, epochs=5, weight_decay=0.2, **options)
    found = task.train_many([start] * 2, [TABLE] * 2, settings, [0, 0])[0].vector
    np.testing.assert_allclose(found, nn.utils.parameters_to_vector(model.parameters()).detach(), atol=1e-5)


@pytest.mark.parametrize(
    "change",
    [
        lambda layer: setattr(layer, "weight", nn.Parameter(layer.weight + 1)),
        lambda layer: layer.load_state_dict({"weight": layer.weight + 1}, strict=False, assign=True),
        lambda layer: import_module("torch.nn.utils.prune").l1_unstructured(layer, "weight", 0.5),
        nn.utils.parametrizations.spectral_norm,
    ],
)
def test_invalid_loop_that_replaces_a_weight(change):
    def loop(model, batches, settings):
        change(model[2])
        build_loop()(model, batches, settings)

    with pytest.raises(FlobcError, match=r"replaces the parameter 2\.weight"):
        train(TorchTask("own", build, None, train_model=loop))


def test_a_layer_that_the_loop_adds_is_named(caplog):
    def loop(model, batches, settings):
        build_loop()(model.append(nn.PReLU()), batches, settings)

    train(TorchTask("own", build, None, train_model=loop))
    assert "adds the parameter 3.weight" in caplog.text


def test_invalid_change_of_a_frozen_tensor_in_a_later_round():
    def loop(model, batches, settings):
        build_loop()(model, batches, settings)
        model.threshold += settings.round == 2

    def build_with_buffer():
        model = build()
        model.register_buffer("threshold", torch.zeros(2))
        return model

    task = TorchTask("own", build_with_buffer, lambda _: Splits(TABLE, TABLE, TABLE), train_model=loop)
    vector = train(task)
    with pytest.raises(FlobcError, match="changes the tensor threshold"):
        task.train(vector, TABLE, SETTINGS.at_round(1), 0)


@pytest.mark.parametrize("is_reentrant", [False, True])
def test_checkpointing_in_the_model_keeps_the_public_masks(is_reentrant):
    class Saving(nn.Sequential):
        def forward(self, rows):
            return checkpoint(self[1], self[0](rows), use_reentrant=is_reentrant and self.training)

    found = train(TorchTask("own", lambda: Saving(build()[:1], build()[1:]), None), seed=SecretSeed(3, b"one"))
    plain = TorchTask("own", lambda: nn.Sequential(build()[:1], build()[1:]), None)
    np.testing.assert_array_equal(found, train(plain, seed=SecretSeed(3, b"other")))
