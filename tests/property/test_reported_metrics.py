"""For each pair of loss and metric, the reported figure equals a computation in numpy on the exported weights."""

import itertools
from functools import cache, partial

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from safetensors.numpy import load
from scipy.special import expit, softmax
from sklearn import metrics as sk
from torch import nn
from torch.nn import functional as fn

from flobc import Examples, Objective, TorchTask
from flobc.learning.task_api.model_spec import build_model_spec
from tests.support.monai import import_monai

FEW = settings(max_examples=max(1, settings().max_examples // 50))
SEEDS = st.integers(0, 2**31)
COUNTS = st.sampled_from([257, 90, 300])  # a batch has 256 examples
WEIGHTS = torch.tensor([0.3, 2.0, 5.0])
SOFTMAX = partial(nn.Softmax, 1)
LOG_SOFTMAX = partial(nn.LogSoftmax, 1)


def own(function):
    """Hide a library's loss in a function that FLoBC cannot know."""
    return lambda outputs, labels: 1 * function(outputs, labels)


def check(loss, build, examples, table, seed):
    """Compare each metric of ``table``, a pair of metric and reference. References get the first layer's output."""
    task = TorchTask("t", build, None, loss=loss, metrics={f"m{at}": metric for at, (metric, _) in enumerate(table)})
    vector = task.train(task.initial_vector(seed), examples, task.default_settings, seed).vector
    weights = load(task.encode_model(vector, build_model_spec(task.model_info(), 1024)))
    matrix = weights["0.weight"].reshape(len(weights["0.weight"]), -1).astype(float)
    logits = np.moveaxis(np.moveaxis(examples.features, 1, -1) @ matrix.T + weights["0.bias"], -1, 1)
    reported = task.measure(vector, examples)
    for at, (metric, compute) in enumerate(table):
        assert reported[f"m{at}"] == pytest.approx(compute(logits), rel=1e-4, abs=2e-4), metric
    alone = task.evaluate(vector, examples)
    stacked = task.evaluate_many([vector, vector], examples)[1]  # as validators may compute it
    assert (stacked.loss, stacked.accuracy) == pytest.approx((alone.loss, alone.accuracy), rel=1e-4, nan_ok=True)
    if callable(loss):
        whole = loss(build()[1](torch.from_numpy(logits).float()), torch.from_numpy(examples.labels))
        divisor = len(examples) if getattr(loss, "reduction", "") == "sum" else 1
        assert reported["loss"] == pytest.approx(whole.mean().item() / divisor, rel=1e-4)


def draw(seed, *shape):
    """Return features, and noisy copies of them from which labels are made."""
    features, noise = np.random.default_rng(seed).standard_normal((2, *shape), np.float32)
    return features, features + noise


def linear(outputs, last=nn.Identity):
    return lambda: nn.Sequential(nn.Linear(3, outputs), last())


def auc(labels, scores):
    return (np.sign(scores[labels == 1, None] - scores[labels == 0]).mean() + 1) / 2


def dice(wanted, found):
    return 2 * (wanted * found).sum() / (wanted.sum() + found.sum())


@cache
def import_libraries():
    """Import them only in the process that runs these tests, because it takes seconds."""
    import torchmetrics.segmentation  # noqa: PLC0415

    return import_monai(), torchmetrics


@pytest.mark.slow
@pytest.mark.parametrize(
    ("loss", "last", "classes", "unknown"),
    [
        ("cross_entropy", nn.Identity, 2, None),
        ("cross_entropy", nn.Identity, 3, -100),
        (nn.CrossEntropyLoss(WEIGHTS, ignore_index=255, label_smoothing=0.1), nn.Identity, 3, 255),
        (nn.CrossEntropyLoss(reduction="sum"), nn.Identity, 3, None),
        (partial(fn.cross_entropy, ignore_index=-1), nn.Identity, 2, -1),
        (nn.NLLLoss(), LOG_SOFTMAX, 3, None),
        (Objective(nn.MultiMarginLoss(), answers="classes"), nn.Identity, 3, None),
        (Objective(lambda p, y: fn.nll_loss(p.log(), y), answers="class_probabilities"), SOFTMAX, 2, None),
    ],
)
@FEW
@given(seed=SEEDS, count=COUNTS)
def test_classes(loss, last, classes, unknown, seed, count):
    monai, tm = import_libraries()
    features, noisy = draw(seed, count, 3)
    labels = noisy[:, :classes].argmax(1)
    if unknown:
        labels[::8] = unknown  # of 257 examples, the last batch then has no known label
    known = labels != unknown
    y = labels[known]
    each = range(classes)

    groups = [
        (["accuracy", sk.accuracy_score], lambda p: np.mean(p.argmax(1) == y)),
        (
            ["f1_macro", partial(sk.f1_score, average="macro"), tm.classification.MulticlassF1Score(classes)],
            lambda p: np.mean([dice(y == c, p.argmax(1) == c) for c in each]),
        ),
        (
            [
                "roc_auc_ovr",
                monai.metrics.ROCAUCMetric(),
                tm.AUROC("binary" if classes == 2 else "multiclass", num_classes=classes),
            ],
            lambda p: np.mean([auc(y == c, p[:, c]) for c in each]),
        ),
        ([sk.log_loss], lambda p: -np.log(p[range(len(y)), y]).mean()),
        (["perplexity", tm.text.Perplexity()], lambda p: np.exp(-np.log(p[range(len(y)), y]).mean())),
    ]

    table = [(metric, lambda z, f=f: f(softmax(z[known], 1))) for metrics, f in groups for metric in metrics]
    check(loss, linear(classes, last), Examples(features, labels), table, seed)


@pytest.mark.slow
@pytest.mark.parametrize("width", [1, 3])
@pytest.mark.parametrize(
    ("loss", "last"),
    [
        ("binary_cross_entropy", nn.Identity),
        (nn.BCEWithLogitsLoss(pos_weight=torch.tensor(2.0)), nn.Identity),
        (nn.MultiLabelSoftMarginLoss(), nn.Identity),
        (nn.BCELoss(), nn.Sigmoid),
        (Objective(own(fn.binary_cross_entropy_with_logits), answers="flags"), nn.Identity),
        (Objective(fn.mse_loss, answers="flag_probabilities"), nn.Sigmoid),
    ],
)
@FEW
@given(seed=SEEDS, count=COUNTS)
def test_flags(loss, last, width, seed, count):
    monai, tm = import_libraries()
    features, noisy = draw(seed, count, 3)
    y = (noisy[:, :width] > 0.5).astype(np.float32)
    kind = {"task": "binary"} if width == 1 else {"task": "multilabel", "num_labels": width, "average": "macro"}

    groups = [
        (
            ["accuracy", tm.Accuracy(**kind), monai.metrics.ConfusionMatrixMetric(metric_name="accuracy")],
            lambda z: np.mean((z > 0) == y),
        ),
        (
            ["dice", "f1" if width == 1 else "f1_macro", partial(tm.functional.f1_score, **kind)],
            lambda z: np.mean(list(map(dice, y.T, z.T > 0, strict=True))),
        ),
        (
            ["roc_auc", sk.roc_auc_score, tm.AUROC(**kind), monai.metrics.ROCAUCMetric()],
            lambda z: np.mean(list(map(auc, y.T, z.T, strict=True))),
        ),
        ([lambda y_true, y_score: np.abs(y_true - y_score).mean()], lambda z: np.abs(y - expit(z)).mean()),
    ]

    table = [(metric, compute) for metrics, compute in groups for metric in metrics]
    check(loss, linear(width, last), Examples(features, y), table, seed)


@pytest.mark.slow
@pytest.mark.parametrize(
    "loss",
    [
        "mse",
        nn.MSELoss(reduction="none"),
        nn.L1Loss(),
        nn.SmoothL1Loss(),
        fn.huber_loss,
        Objective(own(fn.l1_loss), answers="numbers"),
    ],
)
@FEW
@given(seed=SEEDS, count=COUNTS, width=st.integers(1, 2))
def test_numbers(loss, seed, count, width):
    monai, tm = import_libraries()
    features, noisy = draw(seed, count, 3)
    y = noisy[:, :width].copy()
    groups = [
        (["r2", sk.r2_score, tm.R2Score()], lambda z: np.mean(1 - ((z - y) ** 2).mean(0) / y.var(0))),
        ([sk.mean_absolute_error, monai.metrics.MAEMetric(), nn.L1Loss()], lambda z: np.abs(z - y).mean()),
        ([tm.MeanSquaredError(squared=False)], lambda z: np.sqrt(((z - y) ** 2).mean())),
        ([lambda outputs, labels: (outputs - labels).max()], lambda z: (z - y).max()),
    ]
    table = [(metric, compute) for metrics, compute in groups for metric in metrics]
    check(loss, linear(width), Examples(features, y), table, seed)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("build_loss", "last", "channels"),
    [
        (lambda _: "binary_cross_entropy", nn.Identity, 1),
        (lambda _: "cross_entropy", nn.Identity, 3),
        (lambda _: nn.CrossEntropyLoss(), nn.Identity, 3),
        (lambda losses: losses.DiceLoss(sigmoid=True), nn.Identity, 1),
        (lambda losses: losses.FocalLoss(), nn.Identity, 1),
        (lambda losses: losses.TverskyLoss(), nn.Sigmoid, 1),
        (lambda losses: losses.DiceCELoss(softmax=True, to_onehot_y=True), nn.Identity, 3),
        (lambda losses: losses.DiceLoss(to_onehot_y=True), SOFTMAX, 3),
    ],
)
@FEW
@given(seed=SEEDS, count=COUNTS)
def test_masks(build_loss, last, channels, seed, count):
    monai, tm = import_libraries()
    loss = build_loss(monai.losses)
    features, noisy = draw(seed, count, 3, 2, 4)
    each = range(1, max(2, channels))

    def decide(z):
        return (z[:, 0] > 0).astype(int) if channels == 1 else z.argmax(1)

    def by_scan(found):
        scans = [[dice(a == c, b == c) for c in each if c in a] for a, b in zip(y, found, strict=True)]
        return np.mean([np.mean(scan) for scan in scans if scan])

    y = decide(noisy)
    y[::4] = 0  # healthy scans
    pooled = tm.segmentation.DiceScore(len(each) + 1, False, "macro", aggregation_level="global")
    binary_f1 = ["f1", "f1_micro", tm.F1Score("binary")]
    groups = [
        (["accuracy"], lambda found: np.mean(found == y)),
        (
            ["dice", pooled, *binary_f1] if channels == 1 else ["dice", pooled],
            lambda found: np.mean([dice(y == c, found == c) for c in each]),
        ),
        (["iou"], lambda found: np.mean([np.mean((y == found)[(y == c) | (found == c)]) for c in each])),
        ([monai.metrics.DiceMetric(False), partial(monai.metrics.compute_dice, include_background=False)], by_scan),
    ]
    table = [(metric, lambda z, f=f: f(decide(z))) for metrics, f in groups for metric in metrics]
    labels = y[:, None].astype(np.float32) if channels == 1 or "monai" in type(loss).__module__ else y
    check(loss, lambda: nn.Sequential(nn.Conv2d(3, channels, 1), last()), Examples(features, labels), table, seed)


@FEW
@given(seed=SEEDS)
def test_survival(seed):
    features, noisy = draw(seed, 60, 3)
    times = (2 * noisy[:, 0]).round() + 20  # with ties
    events = noisy[:, 1] > 0

    def cox(risks, labels):
        at_risk = (labels[:, 0] >= labels[:, :1]).log()
        return (((risks.T + at_risk).logsumexp(1) - risks[:, 0]) * labels[:, 1]).mean()

    def concordance(z):
        pairs = itertools.product(np.flatnonzero(events), range(60))
        return np.mean([z[a] > z[b] for a, b in pairs if (times[a], False) < (times[b], not events[b])])

    check(cox, linear(1), Examples(features, np.stack([times, events], 1)), [("concordance_index", concordance)], seed)


@pytest.mark.slow
def test_libraries_give_no_metric_for_masks_without_a_lesion():
    """Each of them returns 0, which would be the worst Dice, and the best distance."""
    monai, tm = import_libraries()
    metrics = ["dice", "f1", sk.recall_score, tm.MetricCollection([tm.AUROC("binary"), tm.JaccardIndex("binary")])]
    metrics += [monai.metrics.DiceMetric(), monai.metrics.HausdorffDistanceMetric(), "accuracy"]
    task = TorchTask("t", lambda: nn.Conv2d(1, 1, 1), None, loss=nn.BCEWithLogitsLoss(), metrics=metrics)
    features, _ = draw(0, 4, 1, 5, 5)
    for labels, count in ((features > 0, 9), (features > 99, 2)):
        assert np.isfinite([*task.measure(np.float32([1, 0]), Examples(features, labels)).values()]).sum() == count
