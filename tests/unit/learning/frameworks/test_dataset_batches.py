"""A dataset is read a batch at a time, with its transforms, its collate_fn and its workers."""

import random
import weakref
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from sklearn.datasets import load_digits
from torch import nn
from torch.nn.utils.rnn import pad_sequence
from torch.utils.data import (
    ConcatDataset,
    DataLoader,
    Dataset,
    RandomSampler,
    Subset,
    WeightedRandomSampler,
    random_split,
)

from flobc import (
    DataError,
    DatasetExamples,
    DataSource,
    Examples,
    Splits,
    TorchTask,
    TrainSettings,
    UsageError,
    collect_examples,
    run,
    split_three_ways,
)
from flobc.config.shard_assignment import ShardAssignment
from flobc.learning.data.party_files import find_nonfinite_value
from flobc.learning.frameworks.pytorch.batch_cache import BatchCache
from flobc.learning.frameworks.pytorch.batches import Batch
from flobc.learning.frameworks.pytorch.determinism import GeneratorStates
from tests.support.learners import load_training_shards, load_validation_shard
from tests.support.monai import import_monai

SETTINGS = TrainSettings(batch_size=4, epochs=2)
ROWS = torch.randn(24, 5, generator=torch.Generator().manual_seed(0))
LABELS = torch.arange(24) % 2


class Items(Dataset):
    def __init__(self, read, count=24):
        self.read = read
        self.count = count

    def __len__(self):
        return self.count

    def __getitem__(self, index):
        return self.read(index)


class Noisy(Dataset):
    """Draws from every kind of generator."""

    def __init__(self, first=0):
        self.first = first
        self.generator = np.random.default_rng()
        transforms = import_monai().transforms
        self.transform = transforms.Compose([transforms.RandGaussianNoise(prob=1)])

    def __len__(self):
        return 12 - self.first

    def __getitem__(self, index):
        noise = torch.rand(5) + np.random.rand() + random.random() + self.generator.random()
        return self.transform(ROWS[self.first + index] + noise), LABELS[self.first + index]


class Fusion(nn.Linear):
    def forward(self, scan, table):
        return super().forward(torch.cat([scan, table], 1))


class Whole(Fusion):
    def forward(self, batch):
        return super().forward(**(batch if isinstance(batch, dict) else batch.nodes))


class Summed(nn.Linear):
    def forward(self, tokens):
        return super().forward(tokens.sum(1))


def build(part, kind=nn.Linear, **options):
    task = TorchTask("items", lambda: kind(5, 2), lambda _: Splits(part, part, part), SETTINGS, **options)
    return task, task.load(DataSource()), task.initial_vector(0)


def train(part, kind=nn.Linear, seed=1):
    task, splits, first = build(part, kind)
    return task.train(first, splits.train, SETTINGS, seed).vector


def name(index):
    return {"table": ROWS[index, 3:], "scan": ROWS[index, :3]}


def pad(items):
    sequences, labels = zip(*items, strict=True)
    return pad_sequence(sequences, batch_first=True), torch.stack(labels)


RAGGED = Items(lambda i: (ROWS[i].expand(1 + i % 3, 5) / (1 + i % 3), LABELS[i]))
TUPLES = Items(lambda i: ((ROWS[i, :3], ROWS[i, 3:]), LABELS[i]))
NAMED = Items(lambda i: (name(i), LABELS[i]))
FORMS = {
    "float64": (Items(lambda i: (ROWS[i].double().numpy(), int(LABELS[i]))), nn.Linear),
    "lists and a text": (Items(lambda i: {"x": ROWS[i].tolist(), "file": "a", "labels": LABELS[i]}), nn.Linear),
    "flat dictionary": (Items(lambda i: name(i) | {"label": LABELS[i]}), Fusion),
    "dictionary and label": (NAMED, Fusion),
    "collected dictionary and label": (collect_examples(NAMED), Fusion),
    "one parameter": (NAMED, Whole),
    "tuple and label": (TUPLES, Fusion),
    "places": (DatasetExamples(Items(lambda i: (LABELS[i], ROWS[i, :3], ROWS[i, 3:], i)), 0, [1, 2]), Fusion),
    "padded": (DataLoader(RAGGED, 4, collate_fn=pad), Summed),
    "graph": (DataLoader(range(24), 4, collate_fn=lambda i: SimpleNamespace(nodes=name(i), y=LABELS[i])), Whole),
}


@pytest.mark.parametrize("form", FORMS)
def test_every_form_trains_scores_and_hides_examples_as_arrays_do(form):
    def compute(*given):
        task, splits, first = build(*given)
        trained = task.train(first, splits.train, SETTINGS, 1).vector
        task.require_gradients()
        gradients = np.concatenate(list(task.iterate_gradients(first, splits.train)))
        return [*trained, *task.measure(trained, splits.test).values(), *gradients.flat]

    np.testing.assert_allclose(compute(*FORMS[form]), compute(Examples(ROWS, LABELS)), atol=1e-5)


@pytest.mark.slow
def test_an_augmenting_dataset_reaches_what_augmentation_in_the_model_reaches():
    pixels, labels = load_digits(return_X_y=True)
    images = nn.functional.pad(torch.tensor(pixels / 16).float().view(-1, 8, 8), (0, 4, 0, 4))
    moved = Items(lambda i: (images[i].roll(torch.randint(5, (2,)).tolist(), (0, 1)).flatten(), labels[i]), 1200)
    task = TorchTask(
        "moved",
        lambda: nn.Sequential(nn.Linear(144, 128), nn.ReLU(), nn.Linear(128, 10)),
        lambda _: Splits(*random_split(moved, [300, 200, 300, 400])[:3]),
        TrainSettings(optimizer="adam", learning_rate=0.005, epochs=8),
    )
    result = run(task=task, trainers=3, rounds=15, seed=1, task_noise="seeded", workers=1)
    assert result.test_accuracy > 0.7  # 0.41 if each digit is moved only once
    assert "test set has random transforms" in result.advice[-1]


@pytest.mark.slow
def test_each_pass_of_an_own_loop_has_new_transforms():
    seen = []

    def train_model(model, batches, settings):
        seen.extend(float(inputs.sum()) for _ in range(2) for inputs, _ in batches)
        model.bias.data += 1

    task, splits, first = build(Noisy(), train_model=train_model)

    task.train(first, splits.train[:1], SETTINGS, 1)
    assert len(set(seen)) == 4


@pytest.mark.slow
def test_transforms_follow_from_the_seed_in_any_thread_or_worker():
    wanted = train(Noisy())
    assert not np.array_equal(train(Noisy(), seed=2), wanted)
    np.testing.assert_array_equal(train(DataLoader(Noisy(), 4, num_workers=1)), wanted)
    with ThreadPoolExecutor(3) as pool:
        np.testing.assert_array_equal(list(pool.map(train, [Noisy()] * 3)), [wanted] * 3)


@pytest.mark.slow
def test_a_validation_example_is_the_same_in_every_batch():
    task, splits, first = build(ConcatDataset([Noisy()]))
    alone = [task.evaluate(first, splits.validation[row : row + 1]).loss for row in range(12)]
    assert task.evaluate(first, splits.validation).loss == pytest.approx(np.mean(alone))


@pytest.mark.slow
def test_removing_an_example_changes_no_other_private_gradient():
    """PRIV-12"""

    def compute(dataset):
        task, splits, first = build(dataset)
        task.require_gradients()
        return np.concatenate(list(task.iterate_gradients(first, splits.train)))

    np.testing.assert_array_equal(compute(Noisy())[1:], compute(Noisy(first=1)))


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"partition": "dirichlet:0.5"}, {"dp_epsilon": 8}], ids=str)
def test_a_run_holds_a_batch_at_a_time(options, caplog):
    alive = weakref.WeakValueDictionary()
    counts = []

    def read(index):
        row = alive[len(counts)] = ROWS[index % 24].numpy().copy()
        counts.append(len(alive))
        return row, index % 2

    task = TorchTask("many", lambda: nn.Linear(5, 2), lambda _: split_three_ways(Items(read, 200), 40, 40), SETTINGS)
    run(task=task, trainers=2, rounds=2, workers=1, **options)
    assert max(counts) <= SETTINGS.batch_size + 1  # a single last example joins the batch before it
    assert "into memory" not in caplog.text


def test_services_read_nothing_to_find_their_shards():
    task, _, _ = build(Items(pytest.fail))
    assignment = ShardAssignment(1, 3, "iid", 0, None)
    assert len(load_training_shards(task, assignment, 1)[0]) == len(load_validation_shard(task, assignment, 3)) == 8


@pytest.mark.parametrize("workers", [0, 1])
@pytest.mark.slow
def test_an_unreadable_example_is_named(tmp_path, workers):
    files = [tmp_path / f"{number}.npy" for number in range(9)]
    for file in files:
        np.save(file, ROWS[0].numpy())
    files[7].write_bytes(b"")

    dataset = Subset(import_monai().data.Dataset(files, lambda file: (np.load(file), 0)), range(2, 9))
    with pytest.raises(DataError, match=r"^Cannot read example 7 of Dataset, from \S+7.npy \(.*EOFError.*remove it.$"):
        train(DataLoader(dataset, 4, num_workers=workers))


@pytest.mark.parametrize(
    ("dataset", "message"),
    [
        (Items(lambda i: (ROWS[i], 2 * (i == 1))), "has the label 2, .* See example 1 of Items.$"),
        (Items(lambda i: (ROWS[i], 2 * (i == 17))), "has the label 2, .* See example 17 of Items.$"),
        (Items(lambda i: (ROWS[i], "cat")), "should be tensors of numbers"),
        (Items(lambda i: (ROWS[i], 0, i)), "say where the label is"),
        (Items(lambda i: (ROWS[i, :3], 0)), "cannot use 24 examples of Items"),
        (RAGGED, "whose collate_fn joins them"),
        (DataLoader(NAMED, sampler=WeightedRandomSampler([1.0] * 24, 8, False)), "with replacement"),
        (DataLoader(NAMED, sampler=WeightedRandomSampler([0.1, 0.9], 24)), "a weight for each example"),
        (DataLoader(FORMS["float64"][0], sampler=WeightedRandomSampler([0.0] * 24, 24)), "range from 0 to 0"),
        (Items(lambda i: (ROWS[i], {"kind": 0, "price": 1.0})), "a loss that reads them"),
        (DataLoader(NAMED, sampler=RandomSampler(range(8))), "sampler RandomSampler"),
        ([], "is empty"),
    ],
)
def test_invalid_dataset(dataset, message):
    with pytest.raises(DataError, match=message):
        train(dataset)


def test_invalid_arrays_of_several_inputs_without_names():
    with pytest.raises(DataError, match="as a dictionary"):
        collect_examples(TUPLES)


def test_a_value_that_is_not_finite_is_found():
    assert "example 3 of Items" in find_nonfinite_value(DatasetExamples(Items(lambda i: (ROWS[i] / (i - 3), 0))))


@pytest.mark.slow
def test_a_model_sees_only_windows_of_volumes_that_differ_in_size(caplog):
    class Windowed(nn.Conv3d):
        def forward(self, images):
            assert images.shape[2:] == (4, 4, 4)
            return super().forward(images)

    images = [torch.randn(1, 5 + more, 7, 6, generator=torch.Generator().manual_seed(more)) for more in range(4)]
    scans = [{"image": image, "label": (image > 0).float()} for image in images]
    monai = import_monai()
    crops = monai.data.Dataset(
        scans, monai.transforms.RandCropByPosNegLabeld(["image", "label"], "label", [4] * 3, num_samples=2)
    )

    inferer = monai.inferers.SlidingWindowInferer(4)
    splits = Splits(crops, monai.data.DataLoader(scans), scans)
    task = TorchTask(
        "3d", lambda: Windowed(1, 1, 3, padding=1), None, SETTINGS, monai.losses.DiceLoss(sigmoid=True), inferer=inferer
    )

    vector = task.initial_vector(0)
    for part in (splits.validation, splits.train):  # validators train too
        before, vector = vector, task.train(vector, part, SETTINGS, 0).vector
        assert not np.array_equal(before, vector)

    model = task.build_model()
    nn.utils.vector_to_parameters(torch.tensor(vector), model.parameters())
    found = torch.cat([inferer(image[None], model).flatten() for image in images]) > 0
    wanted = torch.cat([image.flatten() for image in images]) > 0
    dice = 2 * (found & wanted).sum() / (found.sum() + wanted.sum())
    assert task.measure(vector, splits.test)["dice"] == pytest.approx(float(dice))
    assert not caplog.text  # MONAI logs the pixels of scans that it fails to collate


@pytest.mark.parametrize(
    ("first", "include_background", "dice"),
    [([1, 1, 1, 0], True, 0), ([1, 1, 1, 1], False, 0), ([1, 1, 1, 1], True, 0.5)],
    ids=["one-hot", "declared", "organ and lesion"],
)
@pytest.mark.slow
def test_dice_with_a_sigmoid_leaves_out_a_background_channel(first, include_background, dice):
    examples = Examples(np.zeros((1, 1, 2, 2)), np.array([first, [0, 0, 0, 1]], np.float32).reshape(1, 2, 2, 2))
    task = TorchTask(
        "masks", lambda: nn.Conv2d(1, 2, 1), None, loss=import_monai().losses.DiceLoss(include_background, sigmoid=True)
    )
    assert task.measure(np.array([0, 0, 5, -5], np.float32), examples)["dice"] == dice


def test_the_generator_of_a_collate_fn_follows_from_the_seed():
    class Masking:
        def __init__(self):
            self.generator = np.random.default_rng()

        def __call__(self, rows):
            return ROWS[rows].numpy() * self.generator.integers(2, size=5), LABELS[rows]

    loader = DataLoader(range(24), 4, collate_fn=Masking())
    np.testing.assert_array_equal(train(loader), train(loader))


@pytest.mark.parametrize("workers", [0, 1])
def test_invalid_privacy_with_a_generator_that_cannot_be_seeded(workers):
    """PRIV-12: without one example, all later ones would get other numbers."""
    generator = np.random.default_rng(0)
    task, _, _ = build(DataLoader(Items(lambda i: (ROWS[i] + generator.random(), LABELS[i])), 4, num_workers=workers))
    with pytest.raises(UsageError, match="cannot seed"):
        task.require_gradients()


def test_batch_norm_scores_an_odd_number_of_examples_in_pairs():
    task = TorchTask("pairs", lambda: nn.BatchNorm1d(5), None, TrainSettings(batch_size=2))
    examples = DatasetExamples(Items(lambda i: (ROWS[i], LABELS[i]), 7))
    assert np.isfinite(task.judge_many([task.initial_vector(0)], examples)[0].loss)


@pytest.mark.parametrize("is_seeded", [True, False])
def test_validation_examples_that_vary_are_reported_once(is_seeded, caplog):
    generator = np.random if is_seeded else np.random.default_rng(0)
    task, splits, first = build(Items(lambda i: (ROWS[i] + generator.random(), LABELS[i])))
    task.evaluate(first, splits.validation[:12])
    task.evaluate(first, splits.validation[12:])
    assert caplog.text.count("change from read to read") == (not is_seeded)


@pytest.mark.slow
def test_labels_and_features_are_those_that_an_evaluation_reads():
    class NoisyLabels(Noisy):
        def __getitem__(self, index):
            row, _ = super().__getitem__(index)
            return row, row[:2]

    task, splits, first = build(NoisyLabels(), loss="mse")
    before = GeneratorStates.read()
    arrays = Examples(DatasetExamples(NoisyLabels()).features, DatasetExamples(NoisyLabels()).labels)
    assert GeneratorStates.read().equals(before)
    assert task.evaluate(first, arrays).loss == pytest.approx(task.evaluate(first, splits.test).loss)


@pytest.mark.parametrize(("count", "wrong"), [(500, 321), (100_000, 99_999)])
def test_invalid_label_that_the_first_round_would_not_read(count, wrong):
    dataset = Items(lambda i: (ROWS[i % 24], 2 * (i == wrong)), count)
    others = Examples(ROWS, LABELS)
    task = TorchTask("late", lambda: nn.Linear(5, 2), lambda _: Splits(dataset, others, others), SETTINGS)
    with pytest.raises(DataError, match=f"training data has the label 2, .* See example {wrong} of"):
        run(task=task, trainers=2, rounds=1, steps=1, workers=1)


def test_a_validator_needs_no_files_of_the_trainers():
    others = Examples(ROWS, LABELS)
    task = TorchTask("absent", lambda: nn.Linear(5, 2), lambda _: Splits(Items([].pop), others, others))
    validation = task.load(DataSource()).validation
    assert task.evaluate(task.initial_vector(0), validation).examples == 24


def test_a_weighted_sampler_draws_from_the_shard_and_only_in_training():
    read = []
    dataset = Items(lambda i: read.append(i) or (ROWS[i], LABELS[i]))
    task, splits, first = build(DataLoader(dataset, 4, sampler=WeightedRandomSampler([1, 3, 0] * 8, 24)))
    assert task.evaluate(first, splits.test).loss == pytest.approx(task.evaluate(first, Examples(ROWS, LABELS)).loss)
    read.clear()
    task.train(first, splits.train[1:4], TrainSettings(batch_size=3, epochs=200), 1)
    assert np.bincount(read) / 600 == pytest.approx([0, 0.75, 0, 0.25], rel=0.2)
    with pytest.raises(UsageError, match="weighted sampler"):
        task.require_gradients()


def test_a_small_validation_set_is_read_once_even_if_the_model_changes_its_inputs():
    class Doubling(nn.Linear):
        def forward(self, rows):
            return super().forward(rows.mul_(2))

    read = []
    task, splits, first = build(Items(lambda i: read.append(i) or (ROWS[i], LABELS[i])), Doubling)
    task.evaluate(first, splits.validation[8:16])
    read.clear()
    losses = {task.evaluate(first, splits.validation).loss for _ in range(3)}
    assert read == [*range(8), *range(16, 24)]
    assert losses == {task.evaluate(first, splits.train).loss}
    _, other, _ = build(Items(lambda i: (-ROWS[i], LABELS[i])))
    assert task.evaluate(first, other.validation).loss not in losses


def test_the_cache_keeps_the_last_used_batches_that_fit():
    cache = BatchCache(limit_bytes=100_000)
    batch = Batch(torch.zeros(1, 10_000), LABELS[:1])
    for key in "abc":
        cache.put(key, [batch], count=2)
        cache.get("a")
    cache.put("d", [batch], count=3)
    cache.put("e", [Batch(SimpleNamespace(), LABELS[:1])], count=1)
    assert [key for key in "abcde" if cache.get(key)] == ["a", "c"]
