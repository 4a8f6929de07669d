"""Held-out examples must not train the model, whether they are rows, items or the nodes of a graph."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import ConcatDataset, DataLoader, Subset, TensorDataset

from flobc import DataSource, Examples, Splits, TorchTask, TrainSettings, run
from flobc.errors import DataError
from flobc.learning.task_api.graph_masks import find_mask
from flobc.learning.task_api.split_overlap import describe_overlap

X = np.random.default_rng(0).normal(size=(300, 4)).astype(np.float32)
Y = np.arange(300) % 2


class Augmented(TensorDataset):
    def __getitem__(self, index):
        features, label = super().__getitem__(index)
        return features + torch.rand(4), label


AUGMENTED = Augmented(torch.tensor(X), torch.tensor(Y))
FLAGS = Examples(X > 0, Y)
FORMS = {
    "slices of rows that repeat": lambda rows: FLAGS[rows[0] : rows[-1] + 1],
    "copies": lambda rows: Examples({"x": X[rows]}, Y[rows]),
    "subsets": lambda rows: DataLoader(ConcatDataset([Subset(AUGMENTED, rows)])),
    "datasets": lambda rows: TensorDataset(torch.tensor(X[rows]), torch.tensor(Y[rows])),
    "lists": lambda rows: [{"x": X[row].tolist(), "label": Y[row]} for row in rows],
}


@pytest.mark.parametrize("take", FORMS.values(), ids=FORMS)
def test_only_the_part_that_overlaps_is_named(take):
    [sentence] = describe_overlap(Splits(take(range(200)), take(range(250, 300)), take(range(180, 240))))
    assert sentence.startswith("At least 20 of the 60 test examples are also training examples")


@pytest.mark.parametrize("values", [2, 5, 12, 40])
def test_rows_that_repeat_by_nature_are_no_overlap(values):
    for seed in range(20):
        table = np.random.default_rng(seed).integers(values, size=(600, 3))
        rows = Examples(table, table[:, 0] % 2)
        assert not describe_overlap(Splits(rows[:400], rows[400:420], rows[420:]))


def test_a_run_that_tests_on_its_training_examples_has_no_results():
    rows = Examples(X, Y)
    task = TorchTask("same", lambda: nn.Linear(4, 2), lambda _: Splits(rows, rows, rows))
    result = run(task=task, trainers=2, validators=1, rounds=1)
    advice = " ".join(result.advice)
    assert result.test_accuracy is None
    assert "no test results, because test examples are also training examples" in advice
    assert "All 300 validation examples" in advice


class Nodes(nn.Linear):
    def forward(self, graph):
        return super().forward(graph.x)


def open_graph(**changed):
    parts = torch.arange(300) // 100
    masks = {"train_mask": parts == 0, "val_mask": parts == 1, "test_mask": parts == 2} | changed
    loader = DataLoader([SimpleNamespace(x=torch.tensor(X), y=torch.tensor(Y), **masks)], collate_fn=list.pop)
    task = TorchTask("nodes", lambda: Nodes(4, 2), lambda _: Splits(loader, loader, loader))
    return task, task.load(DataSource())


@pytest.mark.parametrize("changed", [{}, {"val_mask": None}])
def test_a_graph_gives_the_results_of_the_nodes_in_each_mask(changed):
    task, splits = open_graph(**changed)
    rows = Examples(X, Y)
    plain = TorchTask("rows", lambda: nn.Linear(4, 2), lambda _: Splits(rows[:100], rows[100:200], rows[200:]))
    start = task.initial_vector(0)
    settings = TrainSettings(batch_size=100)

    trained = task.train(start, splits.train, settings, 0).vector
    assert trained == pytest.approx(plain.train(start, rows[:100], settings, 0).vector, abs=1e-6)
    assert task.measure(trained, splits.validation) == pytest.approx(plain.measure(trained, rows[100:200]))
    assert task.measure(trained, splits.test) == pytest.approx(plain.measure(trained, rows[200:]))
    assert not describe_overlap(splits)


def test_masks_that_overlap_are_named():
    [sentence] = describe_overlap(open_graph(test_mask=torch.arange(300) >= 90)[1])
    assert "10 nodes of test_mask are also in train_mask" in sentence


@pytest.mark.parametrize("mask", [torch.ones(300, 10).bool(), torch.arange(5), torch.zeros(300).bool()])
def test_a_mask_that_chooses_no_nodes_is_refused(mask):
    task, splits = open_graph(test_mask=mask)
    with pytest.raises(DataError, match="test_mask"):
        task.measure(task.initial_vector(0), splits.test)


class Entries(nn.Linear):
    def forward(self, graph):
        return super().forward(graph["x"])


def test_a_dictionary_gives_the_results_of_a_graph():
    task, splits = open_graph()
    graph = vars(splits.train.dataset[0]).copy()
    items = [(graph, graph.pop("y"))]
    other = TorchTask("entries", lambda: Entries(4, 2), lambda _: Splits(items, items, items))
    parts = other.load(DataSource())

    start = task.initial_vector(0)
    trained = other.train(start, parts.train, TrainSettings(), 0).vector
    assert trained == pytest.approx(task.train(start, splits.train, TrainSettings(), 0).vector, abs=1e-6)
    assert other.measure(trained, parts.test) == pytest.approx(task.measure(trained, splits.test))
    assert not describe_overlap(parts)


@pytest.mark.parametrize(
    "nest",
    [
        lambda *masks: SimpleNamespace(node_stores=[{"train_mask": mask} for mask in masks]),
        lambda *masks: SimpleNamespace(ndata={"train_mask": dict(enumerate(masks))}),
        lambda *masks: [SimpleNamespace(train_mask=mask.numpy()) for mask in masks],
    ],
)
def test_of_nested_masks_the_one_that_fits_the_labels_counts(nest):
    mask = torch.arange(300) < 100
    assert find_mask(nest(mask[:7], mask), Y, "test").tolist() == (~mask).tolist()
    with pytest.raises(DataError, match="several train_mask"):
        find_mask(nest(mask, ~mask), Y, "test")


def test_a_single_example_in_all_parts_is_named():
    assert len(describe_overlap(Splits(*([({"x": X.copy()}, Y)] for _ in range(3))))) == 2
