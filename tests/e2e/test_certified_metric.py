"""A task's first metric is the chain's (CHAIN-39, ROUND-18)."""

import json
from contextlib import closing
from functools import partial

import numpy as np
import pytest
from sklearn import metrics as sk
from torch import nn

from flobc import ChainMetric, Examples, Splits, TorchTask, UsageError, run
from flobc.chain.readers import open_chain
from flobc.cli.main import main
from flobc.explorer.state import Explorer
from flobc.model_export.export import export_folder
from flobc.node.learning_engine import encode_metric
from flobc.protocol.chain_metric import NO_METRIC
from tests.support.monai import import_monai

ROWS = np.random.default_rng(0).standard_normal((200, 2), np.float32)
EXAMPLES = Examples(ROWS, 3 * ROWS[:, :1])
SPLITS = Splits(EXAMPLES[:100], EXAMPLES[100:140], EXAMPLES[140:])
run_briefly = partial(run, trainers=2, validators=1, rounds=3, workers=1, preset="fedavg")


def build_task(metrics, loss="mse"):
    return TorchTask("t", lambda: nn.Linear(2, 1), lambda _: SPLITS, loss=loss, metrics=metrics)


def own_error(outputs, labels):
    if len(labels) == len(SPLITS.validation):
        raise ValueError("a class is missing")
    return (outputs - labels).abs().mean()


@pytest.mark.parametrize(
    ("metrics", "expected"),
    [
        ((), ChainMetric("r2", True)),
        (["perplexity", "accuracy"], ChainMetric("perplexity", False)),
        (sk.d2_absolute_error_score, ChainMetric("d2_absolute_error_score", True)),
        (sk.brier_score_loss, ChainMetric("brier_score_loss", False)),
        (own_error, ChainMetric("own_error", None)),
        (["loss", "r2"], None),
    ],
)
def test_name_and_direction_need_no_data_and_are_not_guessed(metrics, expected):
    assert build_task(metrics).get_chain_metric() == expected


@pytest.mark.slow
def test_blocks_state_the_metric_and_readers_name_it(tmp_path, capsys):
    root = tmp_path / "run"
    result = run_briefly(task=build_task({"mae": sk.mean_absolute_error}), directory=root, monitor="mae", patience=2)
    assert result.best_height == 2
    vector = result.stores.models.get(result.blocks[1].header.model)
    errors = SPLITS.validation.features @ vector[:2] + vector[2] - SPLITS.validation.labels[:, 0]
    stated = result.blocks[2].header.metric / 1e6
    assert stated == pytest.approx(np.abs(errors).mean(), abs=1e-5)

    assert main(["status", str(root), "--json"]) == 0
    status = json.loads(capsys.readouterr().out)
    assert (status["validated_model"], status["validation_mae"], status["tested_model"]) == (2, stated, 3)
    assert main(["chain", "blocks", str(root)]) == 0
    assert "mae" in capsys.readouterr().out.splitlines()[0].split()
    with closing(open_chain(root)) as reader:
        export_folder(reader, tmp_path / "model", 2)
    assert f"mae {stated:.4f}" in (tmp_path / "model" / "README.md").read_text()
    with closing(Explorer(open_chain(root), is_trusted=True)) as explorer:
        assert "accuracy" not in explorer.render_live().lower()
        assert "mae" in explorer.render_live()


def test_a_validator_whose_metric_fails_still_votes(caplog):
    result = run_briefly(task=build_task(own_error))
    assert [(block.header.metric, len(block.accepted)) for block in result.blocks] == [(None, 2)] * 3
    assert caplog.text.count("a class is missing") == 1


def test_labels_without_a_positive_give_no_dice():
    task = build_task("dice", "binary_cross_entropy")
    shards = [Examples(ROWS, np.float32(ROWS[:, :1] > limit)) for limit in (0, 99)]
    values = [task.evaluate_with_metric(np.float32([1, 0, 0]), shard, "dice")[1] for shard in shards]
    assert list(map(encode_metric, values)) == [1_000_000, NO_METRIC]


@pytest.mark.parametrize(("monitor", "message"), [("dice", "loss or own_error"), ("own_error", "higher_is_better")])
def test_invalid_monitor(tmp_path, monitor, message):
    with pytest.raises(UsageError, match=message):
        run_briefly(task=build_task(own_error), directory=tmp_path / "run", monitor=monitor, patience=1)
    assert not (tmp_path / "run").exists()


@pytest.mark.parametrize(
    ("loss", "metrics", "stated"),
    [
        pytest.param("DiceCELoss", (), "dice", marks=pytest.mark.slow),
        ("binary_cross_entropy", (), None),
        ("binary_cross_entropy", "accuracy", "accuracy"),
    ],
)
def test_blocks_state_the_accuracy_of_pixels_only_if_it_is_named(loss, metrics, stated):
    if loss == "DiceCELoss":
        loss = import_monai().losses.DiceCELoss(sigmoid=True)
    images = ROWS.reshape(-1, 1, 4, 4)
    scans = Examples(images, np.float32(images > 1))
    splits = Splits(scans[:16], scans[16:], scans[16:])
    task = TorchTask("t", lambda: nn.Conv2d(1, 1, 1), lambda _: splits, loss=loss, metrics=metrics)
    result = run_briefly(task=task)
    expected = stated and pytest.approx(result.history[-2][stated] * 1e6, abs=1)
    assert result.blocks[-1].header.metric == expected
    assert any("metrics=['dice']" in sentence for sentence in result.advice) == (stated is None)
