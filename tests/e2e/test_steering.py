"""A run can be steered, names its best model, and does what is asked or refuses it."""

import itertools
import json
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from torch import nn

from examples.numpy_task import SoftmaxRegression
from flobc import Examples, TorchTask, TrainSettings, run, split_three_ways
from flobc.chain.reconfiguration import load_plan_file, send_approvals
from flobc.chain.summary import read_header_metrics
from flobc.cli.main import main
from flobc.errors import DataError, FlobcError, UsageError
from flobc.learning.task_api.train_settings import decode_train_settings, encode_train_settings
from flobc.learning.tasks.registry import get_agreed_workload
from flobc.learning.user_code.task_code import compute_code_digest
from flobc.protocol.configuration import Plan
from flobc.protocol.consensus import round_decisions
from flobc.protocol.consensus.reports import CombinedReport

SMALL = {"trainers": 2, "validators": 1, "workers": 1, "task_noise": "seeded"}


def load(_source, noise=1.5):
    random = np.random.default_rng(0)
    features = random.normal(size=(200, 30))
    labels = (features[:, :3].sum(1) + noise * random.normal(size=200) > 0).astype(int)
    return split_three_ways(Examples(features, labels), validation=80, test=40)


def build(activation=nn.ReLU):
    return nn.Sequential(nn.Linear(30, 16), activation(), nn.Linear(16, 2))


def descend(model, batches, settings, mu=0.0):
    received = [weight.detach().clone() for weight in model.parameters()]
    for inputs, labels in batches:
        model.zero_grad()
        nn.functional.cross_entropy(model(inputs), labels).backward()
        with torch.no_grad():
            for weight, start in zip(model.parameters(), received, strict=True):
                weight.sub_(settings.learning_rate * (weight.grad + mu * (weight - start)))


TASK = TorchTask("noisy", build, load)


def build_recording(used):
    def loop(model, batches, settings):
        used[settings.round] = (settings.learning_rate, len(batches))
        descend(model, batches, settings)

    return replace(TASK, train_model=loop)


@pytest.mark.slow
def test_trainers_and_validators_follow_a_plan_from_the_next_block_on(tmp_path, caplog):
    """CHAIN-34. Validators train with the round 0, and for one epoch of their single batch (JOINT-3)."""
    used = {}
    task = build_recording(used)
    first = run(task=task, directory=tmp_path, rounds=1, **SMALL | {"validators": 4})
    with pytest.raises(UsageError, match="only from round 3 on"):
        run(task=task, directory=tmp_path, rounds=2, learning_rate=0.03)
    run(task=task, directory=tmp_path, rounds=3, learning_rate=0.03, steps=5)
    assert "Block 2 changes the training to --learning-rate 0.03 --steps 5" in caplog.text
    result = run(task=task, directory=tmp_path, rounds=4)
    assert used == {1: (0.1, 2), 2: (0.1, 2), 3: (0.03, 5), 4: (0.03, 5), 0: (0.03, 1)}
    assert (result.state.chain, result.state.configured_at) == (first.state.chain, 2)
    assert result.verify().complete


@pytest.mark.parametrize(
    ("end", "rates", "words"),
    [(None, [0.04, 0.02], "to --schedule-rounds 5"), (2, [0.05, 0.05], "schedule ends in round 2")],
)
def test_a_longer_run_says_what_becomes_of_its_schedule(tmp_path, caplog, end, rates, words):
    used = {}
    task = build_recording(used)
    run(task=task, directory=tmp_path, rounds=2, schedule="linear", schedule_rounds=end, **SMALL)
    run(task=task, directory=tmp_path, rounds=5)
    assert [used[4][0], used[5][0]] == pytest.approx(rates)
    assert words in caplog.text


def test_a_run_that_diverged_continues_with_a_lower_rate(tmp_path):
    with pytest.raises(FlobcError, match="lower the learning rate"):
        run(task=TASK, directory=tmp_path, rounds=3, learning_rate=1e30, **SMALL)
    assert run(task=TASK, directory=tmp_path, learning_rate=0.1).blocks[-1].accepted


def test_a_plan_holds_only_settings_that_have_an_effect(tmp_path, capsys):
    run(task="synthetic", directory=tmp_path / "run", rounds=2, schedule="cosine", **SMALL)
    propose = ["ops", "reconfigure", "propose", str(tmp_path / "run"), "--out", str(tmp_path / "plan")]
    for options, words in (("--learning-rate 1", "would have ended"), ("--epochs 2 --steps 2", "contradicts")):
        assert main([*propose, *options.split()]) == 2
        assert words in capsys.readouterr().err
    assert main([*propose, "--schedule-rounds", "9"]) == 0
    assert "schedule_rounds: 2 -> 9" in capsys.readouterr().out
    assert decode_train_settings(load_plan_file(tmp_path / "plan").configuration.training).schedule_rounds == 9


@pytest.mark.parametrize("text", ["", "[]", '{"rate":1}', '{"learning_rate":-1}'])
def test_invalid_training_settings_in_a_plan(text):
    with pytest.raises(DataError, match="training settings are invalid"):
        decode_train_settings(text)


@pytest.mark.parametrize(("monitor", "choose"), [("loss", min), ("accuracy", max)])
def test_the_best_model_is_named_kept_and_exported(tmp_path, capsys, monitor, choose):
    """CHAIN-35."""
    root = tmp_path / "run"
    result = run(task=TASK, directory=root, rounds=40, epochs=5, patience=3, monitor=monitor, preset="fedavg", **SMALL)
    metrics = {
        block.height - 1: read_header_metrics(result.state.genesis, block.header)[monitor] for block in result.blocks
    }
    best = choose(metrics, key=metrics.get)
    assert 0 < best == result.best_height == result.state.height - 4
    kept = result.stores.models.get(result.blocks[best - 1].header.model)
    assert np.array_equal(nn.utils.parameters_to_vector(result.best_model.parameters()).detach(), kept)
    assert main(["model", "export", str(root), "--height=best", f"--out={tmp_path}/best.safetensors", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["height"] == best
    assert np.array_equal(np.fromfile(tmp_path / "best.vector", "<f4"), kept)


def test_rounds_without_a_loss_use_up_no_patience(monkeypatch):
    """ROUND-18: only block 1 and block 4 state a loss, and the model never improves."""
    combine = round_decisions.combine_reports
    monkeypatch.setattr(
        round_decisions,
        "combine_reports",
        lambda state: combine(state) if state.core.height in (0, 3) else CombinedReport(),
    )
    result = run(task=TASK, rounds=9, learning_rate=1e-12, patience=1, preset="fedavg", **SMALL)
    assert result.state.height == 4


def test_invalid_an_edited_task_does_not_resume_the_old_run(tmp_path):
    run(task=TASK, directory=tmp_path, rounds=1, **SMALL)
    settings = (tmp_path / "settings.json").read_bytes()
    for edit in (
        {"build_model": lambda: build(nn.Sigmoid)},
        {"loss": nn.CrossEntropyLoss(weight=torch.tensor([20.0, 1.0]))},
        {"train_model": lambda *arguments: descend(*arguments, mu=1.0)},
        {"load_splits": lambda source: load(source, noise=0.1)},
        {"metrics": {"accuracy": "neg_log_loss"}},
    ):
        with pytest.raises(UsageError, match="differs from the one with which the run"):
            run(task=replace(TASK, **edit), directory=tmp_path, rounds=2)
    assert (tmp_path / "settings.json").read_bytes() == settings
    assert run(task=replace(TASK, build_model=lambda: build(nn.ReLU)), directory=tmp_path, rounds=2).state.height == 2


@pytest.mark.parametrize("asked", [{"proximal_mu": 5}, {"clip_norm": 1}, {"optimizer": "adam"}, {"weight_decay": 1}])
def test_invalid_a_setting_that_an_own_loop_does_not_read(asked):
    with pytest.raises(UsageError, match=f"does not read settings.{next(iter(asked))}"):
        run(task=replace(TASK, train_model=descend), rounds=1, **SMALL, **asked)


def test_a_loop_that_reads_fedprox_gives_the_model_of_the_built_in_loop():
    def pull(model, batches, settings):
        descend(model, batches, settings, settings.proximal_mu)

    task = replace(TASK, default_settings=TrainSettings(proximal_mu=5))
    own, built_in = (run(task=replace(task, train_model=loop), rounds=1, **SMALL).vector for loop in (pull, None))
    np.testing.assert_allclose(own, built_in, atol=1e-5)
    with pytest.raises(UsageError, match="--proximal-mu has no effect"):
        run(task=replace(task, train_model=descend), rounds=1, **SMALL)


def test_pinned_packages_are_compared_with_the_installed_ones(tmp_path, caplog):
    name = str(tmp_path / "task_with_pins.py")
    Path(name).write_text("from flobc import get_task\ntask = get_task('synthetic')\n")
    (tmp_path / "requirements.txt").write_text("numpy==1.0\ntorch>=2\nclick==1; python_version < '3'\n")
    run(task=name, rounds=1, **SMALL)
    get_agreed_workload(name, compute_code_digest(name))  # as services do
    assert caplog.text.count(f"requires numpy==1.0 ({np.__version__} installed), so") == 2


def test_a_run_that_stopped_early_says_that_steering_needs_more_patience(tmp_path, caplog):
    stopped = run(task=TASK, directory=tmp_path, rounds=9, learning_rate=1e-9, patience=1, monitor="accuracy", **SMALL)
    run(task=TASK, directory=tmp_path, rounds=9, learning_rate=0.1)
    assert "new training settings are not used" in caplog.text
    result = run(task=TASK, directory=tmp_path, rounds=9, learning_rate=0.1, patience=4)
    assert result.state.configured_at == stopped.state.height + 1


def test_invalid_a_plan_with_another_optimizer_or_privacy_budget():
    """CHAIN-34. Approvers are not shown a budget, but a model card would state it."""
    state = run(task=TASK, rounds=1, **SMALL).state

    def approve(*given):
        configuration = replace(state.configuration, training=encode_train_settings(*given))
        send_approvals(None, state, Plan(state.chain, 0, configuration), [])

    approve(TrainSettings(learning_rate=1))
    for given in ((TrainSettings(optimizer="adam"), 0), (TrainSettings(), 0.5)):
        with pytest.raises(UsageError, match="optimizer or the privacy budget"):
            approve(*given)


def test_a_resumed_run_says_that_the_task_has_other_metrics(tmp_path, caplog):
    run(task=TASK, directory=tmp_path, rounds=1, **SMALL)
    run(task=TASK, directory=tmp_path, rounds=1)
    assert "has changed" not in caplog.text
    run(task=replace(TASK, metrics=["f1_macro"]), directory=tmp_path, rounds=1)
    assert "has changed since the run" in caplog.text


def test_a_setting_of_the_task_that_its_loop_does_not_read_is_named(caplog):
    task = replace(TASK, name="clipped", train_model=descend, default_settings=TrainSettings(clip_norm=1))
    run(task=task, rounds=1, **SMALL)
    assert "--clip-norm has no effect on clipped" in caplog.text


class ShiftedLoss(SoftmaxRegression):
    def __init__(self, shifts):
        self._shifts = shifts

    def evaluate(self, vector, examples):
        found = super().evaluate(vector, examples)
        return replace(found, loss=found.loss + next(self._shifts))


def test_other_results_on_another_machine_only_cause_a_warning(tmp_path, caplog):
    run(task=SoftmaxRegression(), directory=tmp_path, rounds=1, **SMALL)
    stored = tmp_path / "task.json"
    stored.write_text(json.dumps(json.loads(stored.read_text()) | {"machine": "another"}))
    assert run(task=ShiftedLoss(itertools.repeat(1e-3)), directory=tmp_path, rounds=2).state.height == 2
    assert "another machine or other packages may be the cause" in caplog.text


def test_a_task_whose_results_vary_resumes_with_a_warning(tmp_path, caplog):
    task = ShiftedLoss(itertools.count(0, 1e-4))
    run(task=task, directory=tmp_path, rounds=1, **SMALL)
    assert run(task=task, directory=tmp_path, rounds=2).state.height == 2
    assert "results vary from call to call" in caplog.text


def test_the_command_says_why_a_run_ended_early(tmp_path, capsys):
    options = "--trainers 2 --validators 1 --workers 1 --rounds 9 --learning-rate 1e-7 --patience 1 --monitor accuracy"
    assert main(["run", "--task", "examples.numpy_task:task", "--dir", str(tmp_path / "run"), *options.split()]) == 0
    assert "The run ended early, because" in "".join(capsys.readouterr())
