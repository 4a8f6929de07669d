"""Labels and outputs that are not one row of numbers give the metrics of a plain computation."""

from functools import partial
from importlib import import_module

import numpy as np
import pytest
import torch
from sklearn.metrics import r2_score
from torch import nn
from torch.nn import functional
from torch.utils.data import DataLoader, default_collate

from flobc import DatasetExamples, FlobcError, Objective, Splits, TorchTask, TrainSettings, run, split_three_ways

ROWS = torch.randn(96, 4, generator=torch.Generator().manual_seed(0))
PRICED = [(row, {"kind": bool(row[0] > 0), "price": float(row[1]), "id": "a"}) for row in ROWS]
run_briefly = partial(run, trainers=2, validators=1, rounds=3, workers=1)


class Heads(nn.Linear):
    def __init__(self, arrange=lambda scores: {"kind": scores[:, :2], "price": scores[:, 2]}):
        super().__init__(4, 4)
        self.arrange = arrange

    def forward(self, rows):
        return self.arrange(super().forward(rows))


def price_error(outputs, labels):
    return functional.l1_loss(outputs["price"], labels["price"].float())


def add_losses(outputs, labels):
    return functional.cross_entropy(outputs["kind"], labels["kind"].long()) + price_error(outputs, labels)


def build_priced(loss, **options):
    splits = split_three_ways(DatasetExamples(PRICED), validation=16, test=19)
    return TorchTask("t", Heads, lambda _: splits, TrainSettings(batch_size=8, epochs=2), loss, **options)


def measure(arrange, labels, loss, metrics=(), batch_size=40):
    """Return the metrics and the advice for a model that only arranges its inputs."""
    task = TorchTask("t", partial(Heads, arrange), None, TrainSettings(batch_size=96), loss, metrics=metrics)
    examples = DatasetExamples(DataLoader(list(zip(ROWS, labels, strict=True)), batch_size))
    identity = np.eye(5, 4, dtype=np.float32).ravel()
    return task.measure(identity, examples), " ".join(task.list_advice(identity, examples))


@pytest.mark.parametrize("is_selected", [True, False])
def test_a_dictionary_of_targets(is_selected):
    selected = Objective(add_losses, answers="classes", select=lambda *both: [each["kind"] for each in both])
    task = build_priced(selected) if is_selected else build_priced(add_losses, metrics=price_error)
    result = run_briefly(task=task)

    rows, labels = default_collate([PRICED[index] for index in result.test_set.indices])
    outputs = result.model(rows)
    last = result.history[-1]
    assert last["loss"] == pytest.approx(add_losses(outputs, labels).item(), abs=1e-5)
    assert last["loss"] < result.history[0]["loss"] / 2

    accuracy = (outputs["kind"].argmax(1) == labels["kind"]).float().mean()
    name, value = ("accuracy", accuracy) if is_selected else ("price_error", price_error(outputs, labels))
    assert last[name] == pytest.approx(value.item(), abs=1e-5)
    assert result.blocks[-1].header.metric is not None


def test_the_gradients_of_examples_with_several_targets_add_up_to_a_step():
    task = build_priced(add_losses)
    examples = DatasetExamples(PRICED[:4])
    task.require_gradients()
    start = task.initial_vector(0)
    step = start - task.train(start, examples, TrainSettings(learning_rate=1), 0).vector
    np.testing.assert_allclose(np.concatenate(list(task.iterate_gradients(start, examples))).mean(0), step, atol=1e-5)


def test_invalid_partition_by_labels_that_are_dictionaries():
    with pytest.raises(FlobcError, match="use --partition groups"):
        run_briefly(task=build_priced(add_losses), partition="dirichlet:0.5")


@pytest.mark.parametrize("batch_size", [1, 5])
@pytest.mark.slow
def test_each_image_has_its_own_number_of_boxes(batch_size):
    def describe(row, count):
        box = row / 4 + torch.tensor([0, 0, 3, 3])
        return {"boxes": box.repeat(count, 1), "labels": torch.ones(count, dtype=torch.long)}

    class Detector(nn.Linear):
        def forward(self, images):
            return [describe(row, 1) for row in super().forward(torch.stack(images))]

    def distance(outputs, labels):
        pairs = zip(outputs, labels, strict=True)
        return sum((found["boxes"] - wanted["boxes"]).abs().sum() for found, wanted in pairs) / len(labels)

    def build_loader(rows):
        items = [(row, describe(row, 1 + index % 3)) for index, row in enumerate(rows)]
        return DataLoader(items, batch_size, collate_fn=lambda batch: tuple(zip(*batch, strict=True)))

    loader = build_loader(ROWS[:12])
    splits = Splits(build_loader(ROWS[12:24]), loader, loader)
    detection = import_module("torchmetrics.detection")  # the import takes seconds
    metrics = {"overlap": detection.IntersectionOverUnion(), "distance": distance}
    task = TorchTask("t", lambda: Detector(4, 4), lambda _: splits, loss=distance, metrics=metrics)
    result = run_briefly(task=task)

    images, labels = loader.collate_fn(loader.dataset)
    outputs = result.model(images)
    last = result.history[-1]
    assert [last["loss"], last["distance"]] == pytest.approx([distance(outputs, labels).item()] * 2, abs=1e-5)
    assert last["overlap"] == pytest.approx(detection.IntersectionOverUnion()(outputs, labels)["iou"].item(), abs=1e-5)
    assert result.blocks[-1].header.metric / 1e6 == pytest.approx(result.history[-2]["overlap"], abs=1e-5)


@pytest.mark.parametrize("shape", [(4,), (2, 2), (1, 2, 2)])
def test_a_loss_that_compares_examples_gets_them_together(shape):
    def cox(outputs, labels):
        events, times = labels
        order = times.argsort(descending=True)
        risks = outputs.flatten(1).mean(1)[order]
        return (risks.logcumsumexp(0) - risks)[events[order]].sum() / len(times)

    labels = [(row[0] > -1, row[1].exp()) for row in ROWS]
    metrics, _ = measure(lambda scores: scores.view(-1, *shape), labels, cox, batch_size=1)
    assert metrics["loss"] == pytest.approx(cox(ROWS, default_collate(labels)).item())


@pytest.mark.parametrize("column", [0, 3])
def test_a_mean_and_a_variance_are_compared_with_the_constant_answer(column):
    loss = nn.GaussianNLLLoss()
    labels = ROWS[:, column]
    metrics, advice = measure(lambda scores: (scores[:, :1], scores[:, 1:2].exp()), labels, loss)
    assert metrics["loss"] == pytest.approx(loss(ROWS[:, 0], labels, ROWS[:, 1].exp()).item(), abs=1e-5)
    assert ("constant answer" in advice) == (column == 3)


@pytest.mark.parametrize(("loss", "parts"), [(nn.CosineEmbeddingLoss(), 2), (functional.triplet_margin_loss, 3)])
def test_losses_of_pairs_and_triplets(loss, parts):
    signs = ROWS[:, 0].sign()
    metrics, _ = measure(lambda scores: scores.unfold(1, 2, 1).unbind(1)[:parts], signs, loss)
    third = signs if parts == 2 else ROWS[:, 2:]
    assert metrics["loss"] == pytest.approx(loss(ROWS[:, :2], ROWS[:, 1:3], third).item())


def test_counts_are_compared_with_rates_and_not_their_logarithms():
    counts = ROWS[:, 0].exp().round()
    metrics, _ = measure(lambda scores: scores[:, 0], counts, nn.PoissonNLLLoss())
    assert metrics["r2"] == pytest.approx(r2_score(counts, ROWS[:, 0].exp()))


@pytest.mark.parametrize(
    ("loss", "metrics", "message"),
    [
        (nn.SoftMarginLoss(), (), "takes 1 and -1"),
        ("mse", lambda gt, found: 0, "takes 'gt' first"),
        ("mse", lambda observed, predicted: 0, "takes 'observed' first"),
    ],
)
def test_invalid_loss_or_metric_that_would_misread_flags(loss, metrics, message):
    with pytest.raises(FlobcError, match=message):
        measure(lambda scores: scores[:, 0], (ROWS[:, 0] > 0).float(), loss, metrics)


@pytest.mark.slow
def test_invalid_metric_of_torchmetrics_that_would_misread_numbers():
    accuracy = import_module("torchmetrics.classification").BinaryAccuracy()
    with pytest.raises(FlobcError, match="the loss is one for numbers"):
        measure(lambda scores: scores[:, 0], (ROWS[:, 0] > 0).float(), "mse", accuracy)


def test_answers_that_are_nan_are_counted():
    _, advice = measure(lambda scores: scores[:, 0].sqrt(), ROWS[:, 0], "mse", "loss")
    assert f"NaN for {(ROWS[:, 0] < 0).sum()} of" in advice
