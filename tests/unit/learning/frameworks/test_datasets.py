"""Datasets of other libraries become examples, and loaders divide them in the same way at every node."""

from typing import NamedTuple

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, Dataset, IterableDataset, TensorDataset, random_split

from flobc.errors import DataError
from flobc.learning.frameworks.pytorch.dataset_adapters import collect_examples
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.task_api.task import DataSource, Examples, Splits

PAIRS = [(torch.full((2, 3), float(number)), number % 2) for number in range(10)]


class Endless(Dataset):
    """Accepts every index, as data sets do that generate their examples."""

    def __len__(self):
        return len(PAIRS)

    def __getitem__(self, index):
        return PAIRS[index % len(PAIRS)]


class Stream(IterableDataset):
    def __iter__(self):
        return iter(PAIRS)


@pytest.mark.parametrize(
    "dataset",
    [
        PAIRS,
        Endless(),
        Stream(),
        TensorDataset(torch.stack([features for features, _ in PAIRS]), torch.arange(10) % 2),
        ({"image": features.numpy(), "label": label} for features, label in PAIRS),
        ({"__key__": "0001", "x.npy": features.numpy(), "label": label} for features, label in PAIRS),
    ],
    ids=["list", "map-style", "stream", "tensors", "dictionaries", "web dataset"],
)
def test_any_dataset_becomes_examples(dataset):
    actual = collect_examples(dataset)
    np.testing.assert_array_equal(actual.features, [features.numpy() for features, _ in PAIRS])
    np.testing.assert_array_equal(actual.labels, np.arange(10) % 2)


def test_a_named_pair_may_begin_with_its_label():
    class Review(NamedTuple):
        stars: int
        scores: list[float]

    actual = collect_examples([Review(4, [0.5, 1.5])] * 3, label="stars")
    assert actual.labels.tolist() == [4, 4, 4]
    assert actual.features.tolist() == [[0.5, 1.5]] * 3


def test_the_label_of_a_named_tuple_is_not_among_its_inputs():
    class Review(NamedTuple):
        tokens: list[int]
        stars: int
        mask: list[int]

    actual = collect_examples([Review([1, 2], 4, [1, 0])] * 3, label="stars")
    assert actual.features.keys() == {"tokens", "mask"}
    assert actual.labels.tolist() == [4, 4, 4]


def test_several_inputs_keep_their_names():
    actual = collect_examples([{"tokens": [1, 2], "mask": [1, 0], "stars": 4}] * 3, label="stars")
    assert {name: array.shape for name, array in actual.features.items()} == {"tokens": (3, 2), "mask": (3, 2)}
    assert actual.labels.tolist() == [4, 4, 4]


@pytest.mark.parametrize(
    ("dataset", "message"),
    [
        ([], "is empty"),
        ([{"image": 1, "class": 2}], "need the label 'label' .* names image, class"),
        ([(1, 2, 3)], "not a tuple of 3"),
        ([np.zeros(2)], "not a ndarray"),
        ([(np.zeros(2), {"boxes": np.zeros((3, 4)), "labels": np.zeros(3)})], "with boxes, labels; put all targets"),
        (DataLoader(Endless()), "give its dataset"),
        ([(np.zeros(2), 0), (np.zeros(3), 0)], "pad the shorter ones"),
    ],
)
def test_invalid_datasets(dataset, message):
    with pytest.raises(DataError, match=message):
        collect_examples(dataset)


def test_invalid_parts_and_arrays_say_how_to_convert_them():
    examples = collect_examples(PAIRS)
    with pytest.raises(
        DataError, match=r"should be Examples or a dataset with numbered items, but is a Stream.*collect_examples"
    ):
        Splits(examples, Stream(), examples)
    with pytest.raises(DataError, match=r"this Stream cannot become one.*collect_examples"):
        Examples(Stream(), np.zeros(10))
    with pytest.raises(DataError, match="all targets into one array"):
        Examples(np.zeros((2, 3)), {"boxes": np.zeros((2, 4)), "classes": np.zeros(2)})
    with pytest.raises(DataError, match="10 names, but have the shape"):
        Splits(examples, examples, examples, groups=["north", "south"])


def test_groups_may_be_a_list_of_numbers():
    examples = collect_examples(PAIRS)
    assert Splits(examples, examples, examples, groups=[1] * 10).groups.tolist() == ["1"] * 10


def test_a_loader_that_forgets_the_seed_divides_the_data_in_the_same_way_everywhere():
    def load(source):
        return Splits(*map(collect_examples, random_split(Endless(), [6, 2, 2])))

    task = TorchTask("random", lambda: nn.Linear(3, 2), load)
    first, again, other = (task.load(DataSource(seed=seed)).train.digest() for seed in (1, 1, 2))
    assert first == again != other
