"""A metric is right or absent: outputs and labels are checked against the loss, and their meaning is never guessed."""

import math
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from sklearn.metrics import f1_score, r2_score
from torch import nn
from torch.nn import functional
from torch.utils.data import DataLoader

from flobc import DataSource, Evaluation, Examples, FlobcError, Objective, Splits, TorchTask, TrainSettings, run
from flobc.learning.frameworks.pytorch.objectives import OBJECTIVES
from flobc.learning.frameworks.pytorch.predictions import read_predictions

ROWS, NOISE = np.random.default_rng(0).standard_normal((2, 200, 2), np.float32)
CLASSES = (ROWS[:, 0] > 0).astype(int)
FLAGS = CLASSES[:, None].astype(np.float32)
FIRST_COLUMN = np.float32([1, 0, 0])
run_briefly = partial(run, trainers=2, validators=1, rounds=2, workers=1)


def squared(outputs, labels):
    return ((outputs - labels) ** 2).mean()


def share_right(outputs, labels):
    return ((outputs > 0) == labels).float().mean()


def build_task(loss, labels, outputs=1, last=nn.Identity, metrics=()):
    examples = Examples(ROWS, labels)
    splits = Splits(examples[100:], examples[:100], examples[:100])
    return TorchTask(
        "t", lambda: nn.Sequential(nn.Linear(2, outputs), last()), lambda _: splits, loss=loss, metrics=metrics
    )


def ending_in(labels, value):
    """Change a label that only the training data has."""
    return np.concatenate([labels[:-1], np.full_like(labels[-1:], value)])


class LateSigmoid(nn.Module):
    def forward(self, x):
        return x if self.training else x.sigmoid().squeeze(1)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("cross_entropy", FLAGS), "one score per label.*binary_cross_entropy"),
        ((nn.CrossEntropyLoss(), CLASSES), "one score per label"),
        (("cross_entropy", np.ones_like(ROWS), 2), "do not add up to 1"),
        (("binary_cross_entropy", FLAGS, 1, nn.Sigmoid), "ends in a sigmoid"),
        ((nn.BCEWithLogitsLoss(), FLAGS, 1, LateSigmoid), "ends in a sigmoid"),
        (("cross_entropy", CLASSES, 2, partial(nn.Softmax, 1)), "ends in a softmax"),
        ((nn.BCELoss(), FLAGS), "takes probabilities"),
        ((nn.NLLLoss(), CLASSES, 2), "LogSoftmax"),
        (("cross_entropy", ending_in(CLASSES, -1), 2), "training data has the label -1"),
        (("binary_cross_entropy", ending_in(FLAGS, 255)), "label 255"),
        (("binary_cross_entropy", ending_in(FLAGS, -100)), "1 of the labels are -100"),
        (("mse", ending_in(FLAGS, np.nan)), "1 of the labels are NaN"),
        ((squared, ROWS[:, 0]), "loss compares every output with every label"),
        ((Objective(nn.MSELoss(), torch.eq), CLASSES), "correct compares every output"),
        ((squared, ROWS, 2, partial(nn.Unflatten, 1, (1, 2))), "loss compares every output"),
        (("mse", ROWS[:, 0], 1, nn.Identity, squared), "metric compares every output"),
        (("binary_cross_entropy", CLASSES, 1, nn.Identity, share_right), "metric compares every output"),
        ((Objective(squared, lambda x, y: x.argmax(1) == y), FLAGS, 2), "correct compares every output"),
        ((Objective(squared, lambda x, y: ((x > 0) == y).sum()), FLAGS), "one boolean per answer"),
        ((nn.KLDivLoss(reduction="batchmean"), np.full_like(ROWS, 0.5), 2), "LogSoftmax"),
        ((lambda x, y: squared(x, y).detach().requires_grad_(), FLAGS), "no gradient reaches"),
        ((nn.MSELoss, FLAGS), "is the class MSELoss"),
        ((nn.Bilinear(1, 1, 1), FLAGS), "has parameters"),
        ((squared, FLAGS, 1, nn.Identity, "f1_macro"), "answers="),
        ((squared, FLAGS, 1, nn.Identity, "accuracy"), "answers="),
        (("mse", FLAGS, 1, nn.Identity, "accuracy"), "needs labels of classes"),
        (("mse", FLAGS, 1, nn.Identity, "perplexity"), "predicts numbers"),
        (("mse", FLAGS, 1, nn.Identity, "concordance_index"), "the time first"),
        (("mse", FLAGS, 1, nn.Identity, lambda labels, outputs: 0), "takes 'labels' first"),
        (("mse", FLAGS, 1, nn.Identity, {"loss": "r2"}), "Two results"),
    ],
)
def test_invalid_task_is_refused_before_the_first_round(arguments, message):
    with pytest.raises(FlobcError, match=message):
        run_briefly(task=build_task(*arguments), callbacks=lambda row: pytest.fail("a round ended"))


def test_a_metric_that_aligns_the_shapes_itself_is_accepted():
    metrics = {"right": lambda outputs, labels: share_right(outputs[:, 0], labels)}
    task = build_task("binary_cross_entropy", CLASSES, metrics=metrics)
    assert task.measure(FIRST_COLUMN, Examples(ROWS, CLASSES))["right"] == 1


def test_logits_between_0_and_1_are_accepted():
    task = build_task("binary_cross_entropy", FLAGS, last=partial(nn.Hardtanh, 0, 1))
    assert task.measure(FIRST_COLUMN, Examples(ROWS, FLAGS))["accuracy"] == 1


def test_an_unknown_loss_is_shown_alone_and_its_blocks_state_no_accuracy():
    result = run_briefly(task=build_task(squared, ROWS[:, :1]))
    assert list(result.tests[2].values) == ["loss"]
    assert result.state.genesis.metric is None
    assert [block.header.metric for block in result.blocks] == [None, None]
    assert "Only the loss is shown" in result.advice[-1]


@pytest.mark.parametrize("options", [{"scoring": "alone:metric=accuracy"}, {"monitor": "accuracy", "patience": 1}])
def test_invalid_use_of_an_accuracy_that_the_task_lacks(options):
    with pytest.raises(FlobcError, match="has no accuracy"):
        run_briefly(task=build_task("mse", FLAGS), **options)


def test_noise_is_reported_as_noise():
    loss = Objective(functional.huber_loss, lambda outputs, labels: (outputs - labels).abs() < 0.5)
    result = run_briefly(task=build_task(loss, NOISE[:, :1], metrics=["r2"]))
    outputs = result.model(torch.from_numpy(ROWS[:100])).detach()
    assert result.history[-1]["r2"] == pytest.approx(r2_score(NOISE[:100, :1], outputs), abs=1e-5)
    assert "no better than a constant answer" in result.advice[0]


@pytest.mark.parametrize("loss", ["mse", "binary_cross_entropy", squared])
def test_only_a_model_without_skill_is_compared_with_the_constant_answer(loss):
    labels = FLAGS if loss == "binary_cross_entropy" else ROWS[:, :1]
    task = build_task(loss, labels, metrics="loss")
    vectors = np.float32([FIRST_COLUMN, [0, 1, 0], [0, 0, -1]])
    assert [len(task.list_advice(vector, Examples(ROWS, labels))) for vector in vectors] == [0, 1, 1]


def test_metrics_leave_out_labels_that_the_loss_masks():
    loss = Objective(lambda outputs, labels: (outputs - labels).nanmean(), answers="flags")
    task = build_task(loss, np.where(NOISE[:, :1] > 0, np.nan, FLAGS), metrics=["accuracy", "f1", "iou"])
    assert list(task.measure(FIRST_COLUMN, task.load(DataSource()).test).values())[1:] == [1, 1, 1]


@pytest.mark.parametrize(
    ("loss", "shown"),
    [(squared, ["r2"]), (functional.binary_cross_entropy_with_logits, ["accuracy"]), (functional.poisson_nll_loss, [])],
)
def test_the_own_loss_of_a_model_shows_what_it_predicts(loss, shown):
    class Model(nn.Linear):
        def forward(self, x, labels):
            return {"logits": (logits := super().forward(x)), "loss": loss(logits, labels)}

    task = TorchTask("t", lambda: Model(2, 2), None, loss="model")
    assert list(task.measure(task.initial_vector(0), Examples(ROWS, np.float32(ROWS > 0)))) == ["loss", *shown]


def test_a_segmentation_shows_dice_and_a_healthy_site_has_none():
    scans = ROWS.reshape(20, 1, 4, 5)
    sites = np.array(["healthy", "ill"] * 10)
    examples = Examples(scans, (scans > 1) & (sites == "ill")[:, None, None, None])
    splits = Splits(Examples(scans + 1, examples.labels), examples, examples, test_groups=sites)
    task = TorchTask("t", lambda: nn.Conv2d(1, 1, 1), lambda _: splits, loss="binary_cross_entropy")
    assert [math.isnan(site["dice"]) for site in run_briefly(task=task).sites] == [True, False]
    blind = np.float32([0, -1])
    assert task.measure(blind, examples)["dice"] == 0
    assert "no better than a constant" in task.list_advice(blind, examples)[0]


@pytest.mark.parametrize(
    ("is_trained", "epsilon", "is_revealed"), [(True, 0, True), (False, 0, False), (True, 8, False)]
)
def test_a_run_warns_exactly_if_its_models_list_the_words(caplog, is_trained, epsilon, is_revealed):
    def build():
        return nn.Sequential(nn.Embedding.from_pretrained(torch.ones(9, 8), freeze=not is_trained), nn.Linear(8, 2))

    examples = Examples(3 + 4 * CLASSES, CLASSES)
    task = TorchTask("t", build, lambda _: Splits(examples, examples, examples))
    moved = (run_briefly(task=task, dp_epsilon=epsilon).model[0].weight != 1).any(1).nonzero().flatten().tolist()
    assert (moved == [3, 7]) == ("public models reveal which words" in caplog.text) == is_revealed


def test_a_cast_that_rounds_whole_numbers_is_counted(caplog):
    build_task("mse", ending_in(np.ones(200), 1_700_000_001)).load(DataSource())
    assert "rounds 1 large values in the train labels" in caplog.text


@pytest.mark.parametrize("frames", [3, 8])
def test_a_speech_model_with_the_ctc_loss_is_no_language_model(frames):
    from transformers.modeling_outputs import CausalLMOutput  # noqa: PLC0415 - slow to import

    logits = torch.arange(4.0 * frames).view(1, frames, 4)
    labels = torch.tensor([[1, 2, 3]])
    loss = functional.ctc_loss(logits.log_softmax(2).transpose(0, 1), labels, (frames,), (3,))
    assert read_predictions(OBJECTIVES["model"], CausalLMOutput(loss, logits), labels) is None


def cox(risks, times):
    risks = (risks["risk"] if isinstance(risks, dict) else risks).flatten()[times.argsort(descending=True)]
    return (risks.logcumsumexp(0) - risks).mean()


class Pooling(nn.Module):
    def forward(self, bags):
        return bags.sum(1)


class Naming(nn.Module):
    def forward(self, risks):
        return {"risk": risks.squeeze()}


BAGS = [(torch.from_numpy(ROWS[row : row + 1 + row % 3]), NOISE[row, 0]) for row in range(9)]


def pad(items):
    bags, labels = zip(*items, strict=True)
    return nn.utils.rnn.pad_sequence(bags, batch_first=True), torch.tensor(labels)


@pytest.mark.parametrize(("batch_size", "collate"), [(8, pad), (1, None)])
@pytest.mark.parametrize("last", [nn.Identity, Naming])
def test_a_loss_compares_examples_that_the_model_gets_singly(batch_size, collate, last, caplog):
    splits = Splits(*[DataLoader(BAGS, collate_fn=collate)] * 3)
    settings = TrainSettings(batch_size=batch_size)
    task = TorchTask("t", lambda: nn.Sequential(Pooling(), nn.Linear(2, 1), last()), None, settings, cox)
    bags, times = pad(BAGS)
    assert task.evaluate(FIRST_COLUMN, splits.test).loss == pytest.approx(cox(bags.sum(1)[:, 0], times).item())
    task.train(FIRST_COLUMN, splits.train, settings.at_round(0), 0)
    assert ("raise --batch-size" in caplog.text) == (batch_size == 1)


def test_a_loss_that_is_written_for_one_example_gets_one():
    task = build_task(lambda outputs, labels: (outputs - labels.item()) ** 2, FLAGS)
    test = Splits(*[list(zip(ROWS, NOISE[:, 0], strict=True))] * 3).test
    found = replace(task, default_settings=TrainSettings(batch_size=1)).evaluate(FIRST_COLUMN, test)
    assert found.loss == pytest.approx(squared(ROWS[:, 0], NOISE[:, 0]))


def test_validators_get_padded_batches_whatever_the_batch_size_of_their_loader():
    task = TorchTask("t", lambda: nn.Sequential(Pooling(), nn.BatchNorm1d(2), nn.Linear(2, 1)), None, loss=cox)
    start = task.initial_vector(0)
    shards = [Splits(*[DataLoader(BAGS, size, collate_fn=pad)] * 3).validation for size in (1, 32)]
    np.testing.assert_array_equal(*(task.train(start, shard, TrainSettings(), 0).vector for shard in shards))
    assert len({task.judge_many([start], shard)[0].loss for shard in shards}) == 1


def test_a_function_that_adds_up_its_examples_is_shown_per_example():
    task = build_task(lambda outputs, labels: ((outputs - labels) ** 2).sum(), FLAGS)
    examples = Examples(ROWS, FLAGS)
    found = [*task.evaluate_many([FIRST_COLUMN] * 2, examples), task.evaluate(FIRST_COLUMN, examples)]
    assert [each.loss for each in found] == pytest.approx([squared(ROWS[:, :1], FLAGS)] * 3, rel=1e-5)


def test_flags_per_step_are_not_read_as_a_mask():
    flags = np.array([-1, 1]) < ROWS
    examples = Examples(ROWS.reshape(20, 10, 2), flags.reshape(20, 10, 2))
    task = TorchTask("t", lambda: nn.Linear(2, 2), None, loss=nn.BCEWithLogitsLoss())
    same, constant = np.float32([[1, 0, 0, 1, 0, 0], [0, 0, 0, 0, 1.3, -1.3]])

    assert list(task.measure(same, examples)) == ["loss", "accuracy"]
    assert task.segment(same, examples) is None
    assert ["constant answer" in task.list_advice(each, examples)[0] for each in (same, constant)] == [False, True]

    for metric in ("dice", "f1_macro", "roc_auc"):
        with pytest.raises(FlobcError, match="unclear which of them holds the flags"):
            replace(task, metrics=metric).measure(same, examples)

    rows = Objective(task.loss, answers="flags", select=lambda *pair: [each.flatten(0, 1) for each in pair])
    for loss, average in ((task.loss, "micro"), (rows, "macro")):
        found = replace(task, loss=loss, metrics={"f1": f"f1_{average}"}).measure(same, examples)["f1"]
        assert found == pytest.approx(f1_score(flags, ROWS > 0, average=average))


def test_flags_of_the_size_of_an_image_are_its_mask():
    scans = ROWS.reshape(20, 1, 4, 5)
    task = TorchTask(
        "t", lambda: nn.Sequential(nn.Conv2d(1, 1, 1), nn.Flatten(0, 1)), None, loss=nn.BCEWithLogitsLoss()
    )
    assert task.measure(np.float32([1, 0]), Examples(scans, scans[:, 0] > 0))["dice"] == 1


@pytest.mark.parametrize(("labels", "reads_labels", "count"), [(ROWS, True, 0), (NOISE, True, 1), (NOISE, False, 0)])
def test_a_task_with_only_the_basic_methods_is_compared_with_the_constant_answer(labels, reads_labels, count):
    def evaluate(vector, examples):
        loss = squared(examples.features @ vector[:2], examples.labels * reads_labels)
        return Evaluation(float(loss), math.nan, len(examples))

    inner = build_task("mse", labels[:, 0])
    basic = ("name", "default_settings", "model_info", "initial_vector", "load", "train")
    task = SimpleNamespace(evaluate=evaluate, **{name: getattr(inner, name) for name in basic})
    assert ["constant answer" in each for each in run_briefly(task=task).advice] == [True] * count


def test_invalid_padding_that_only_the_loss_knows():
    def build(ignored):
        loss = Objective(lambda x, y: functional.cross_entropy(x.mT, y, ignore_index=ignored), answers="classes")
        return TorchTask("t", lambda: nn.Linear(2, 2), None, loss=loss)

    vector = np.float32([-1, 0, 1, 0, 0, 0])
    examples = Examples(ROWS.reshape(20, 10, 2), CLASSES.reshape(20, 10))
    assert build(-100).evaluate(vector, examples).accuracy == 1
    with pytest.raises(FlobcError, match="leaves out the label 0"):
        build(0).evaluate(vector, examples)


def test_a_perfect_accuracy_on_a_single_class_gets_a_warning():
    task = build_task("binary_cross_entropy", FLAGS)
    assert "the same label" in task.list_advice(np.float32([0, 0, -1]), Examples(ROWS, 0 * FLAGS))[0]


def test_advice_needs_no_second_pass_over_the_measured_examples():
    passes = []

    class Counting(nn.Module):
        def forward(self, x):
            passes.append(len(x))
            return x

    task = build_task("binary_cross_entropy", CLASSES, last=Counting)
    test = Examples(ROWS, CLASSES)
    task.measure(FIRST_COLUMN, test)
    task.measure(FIRST_COLUMN, test[:10])
    passes.clear()
    assert (task.list_advice(FIRST_COLUMN, test), passes) == ([], [])
    assert "constant answer" in task.list_advice(-FIRST_COLUMN, test)[0]
    assert "constant answer" in task.list_advice(FIRST_COLUMN, Examples(ROWS, 1 - CLASSES))[0]
