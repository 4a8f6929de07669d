"""Runs and simulations with secure aggregation, beside the same chains with readable updates (spec/MASK.md)."""

import json
import zipfile
from dataclasses import replace

import numpy as np
import pytest
import torch

import flobc
from examples.numpy_task import task as numpy_task
from flobc.cli.main import main
from flobc.errors import UsageError
from flobc.node.masked_updates import mask_update
from flobc.protocol.blocks import Backstop
from tests.support.simulations import simulate_text

pytestmark = pytest.mark.e2e
TASK = "synthetic:examples=600,features=2,classes=3"
MASKED = {"secure_aggregation": True, "trainers": 4, "validators": 4, "workers": 1}


def build_normalized_task():
    def load(source):
        inputs = np.random.default_rng(0).normal(30, 20, (400, 3)).astype(np.float32)
        return flobc.split_three_ways(flobc.Examples(inputs, (inputs[:, 0] > 30).astype(int)), validation=80, test=40)

    def build():
        return torch.nn.Sequential(torch.nn.Linear(3, 4), torch.nn.BatchNorm1d(4), torch.nn.Linear(4, 2))

    return flobc.TorchTask(
        "normalized", build, load, flobc.TrainSettings(steps=2, batch_size=10_000, learning_rate=0.05)
    )


@pytest.mark.parametrize("server_optimizer", ["none", "nesterov"])
def test_the_model_is_that_of_readable_updates_with_sizes_and_running_statistics(server_optimizer):
    """MASK-7, MASK-13. The first block has no step, so the masked chain needs one more."""
    task = build_normalized_task()
    shared = {"task": task, "server_optimizer": server_optimizer, "partition": "quantity:0.5", "sizes": "shards"}
    masked = flobc.run(rounds=4, max_regression="0%", **MASKED, **shared)
    plain = flobc.run(rounds=3, trainers=4, scoring="none", workers=1, **shared)
    np.testing.assert_allclose(masked.vector, plain.vector, rtol=2e-3, atol=5e-4)
    assert masked.vector[-4:].max() > 20, "the running variances have moved far beyond the trained tensors' range"


def test_the_status_counts_the_validators_of_a_later_configuration(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("flobc.chain.update_readers.has_seeded_keys", lambda _: False)  # as if the keys were secret
    scenario = {
        "run": {"task": TASK, "rounds": 6, "secure_aggregation": True, "trainers": 4, "validators": 5},
        "speeds": {"training": "1s"},
        "churn": {"events": [{"at": "2s", "what": "remove", "validators": [0]}]},
    }
    flobc.run(scenario=scenario, directory=tmp_path / "run", workers=1)
    capsys.readouterr()
    assert main(["status", "--json", str(tmp_path / "run")]) == 0
    assert "unless 2 validators collude" in json.loads(capsys.readouterr().out)["readers"], "of five, it takes 3"


def test_the_masks_are_known_even_if_the_first_validator_joins_later(tmp_path, capsys):
    scenario = {
        "run": {"task": TASK, "rounds": 2, "secure_aggregation": True, "trainers": 4, "validators": 5},
        "churn": {"events": [{"at": "1s", "what": "join", "validators": [0]}]},
    }
    flobc.run(scenario=scenario, directory=tmp_path / "run", workers=1)
    capsys.readouterr()
    assert main(["status", "--json", str(tmp_path / "run")]) == 0
    assert json.loads(capsys.readouterr().out)["readers"].endswith("anyone can remove them")


def test_anyone_recomputes_the_models_and_notices_a_changed_masked_update(tmp_path, capsys):
    """MASK-11, MASK-13."""
    flobc.run(task=TASK, rounds=3, directory=tmp_path / "run", **MASKED)
    export = tmp_path / "chain.flobc.zip"
    assert main(["chain", "export", str(tmp_path / "run"), "--out", str(export)]) == 0
    capsys.readouterr()
    assert main(["verify", "--full", "--json", str(export)]) == 0
    report = json.loads(capsys.readouterr().out)
    assert report["recomputed"] == [1, 2, 3]
    assert report["readers"].endswith("the masks follow from a run's seed, so anyone can remove them")
    with zipfile.ZipFile(export) as source, zipfile.ZipFile(tmp_path / "changed.flobc.zip", "w") as changed:
        assert "secrets.json" not in source.namelist()
        last = [name for name in source.namelist() if name.startswith("payloads/")][-1]
        for name in source.namelist():
            data = source.read(name)
            changed.writestr(name, data[:-1] + bytes([data[-1] ^ 1]) if name == last else data)
    assert main(["verify", "--full", str(tmp_path / "changed.flobc.zip")]) == 3

    assert main(["model", "export", str(tmp_path / "run"), "--out", str(tmp_path / "model")]) == 0
    assert f"The updates were {report['readers']}." in (tmp_path / "model" / "README.md").read_text()
    assert main(["chain", "contribution", str(tmp_path / "run")]) != 0
    assert "secure aggregation hides what each update did" in " ".join(capsys.readouterr().err.split())


def test_a_resumed_run_ends_with_the_same_head(tmp_path):
    whole = flobc.run(task=TASK, rounds=4, schedule="constant", **MASKED)
    flobc.run(task=TASK, rounds=2, schedule="constant", directory=tmp_path, **MASKED)
    assert flobc.run(rounds=4, directory=tmp_path).state.head_digest == whole.state.head_digest


def test_differential_privacy_stays_within_its_budget():
    result = flobc.run(task=TASK, rounds=5, dp_epsilon=4, **MASKED)
    assert 3 < result.verify().epsilon <= 4
    assert result.state.head.header.model != result.state.genesis.initial_model


def test_garbage_stays_out_of_the_model_and_the_notice_names_no_trainer():
    """MASK-12, MASK-14."""
    result = flobc.run(task=TASK, rounds=12, attack="gaussian:std=100@25%", server_optimizer="none", **MASKED)
    (notice,) = [notice for notice in result.list_notices() if notice.kind == "backstop"]
    assert notice.parties == ()
    assert {row["score"] for row in result.updates} == {None}
    assert "the chain cannot tell which trainer it is" in notice.sentences
    assert result.tests[12].loss <= 1.01 * result.tests[0].loss
    assert [block.header.backstop for block in result.blocks[-6:]] == [Backstop.NO_STEP] * 6


def send_random_bytes(masked):
    random = np.random.default_rng(list(masked.fields.share_digests[0]))
    return masked._replace(chunks=(masked.chunks[0], *(random.bytes(len(chunk)) for chunk in masked.chunks[1:])))


def ask_for_wider_ranges(masked):
    *peaks, zero = masked.fields.peaks
    return masked._replace(fields=replace(masked.fields, peaks=(*(peak ^ 2 for peak in peaks), zero)))


@pytest.mark.slow
@pytest.mark.parametrize("spoil", [send_random_bytes, ask_for_wider_ranges])
def test_a_trainer_that_breaks_the_rules_of_masking_leaves_the_model_and_causes_a_notice(spoil, monkeypatch):
    """MASK-12, MASK-14. It begins after three steps."""
    bases = []

    def mask_badly(coding, update, trainer, threshold):
        masked = mask_update(coding, update, trainer, threshold)
        if trainer.key != min(trainer.cohort.trainers):
            return masked
        bases.append(trainer.base)
        return spoil(masked) if len(bases) > 3 else masked

    monkeypatch.setattr("flobc.node.trainer.mask_update", mask_badly)
    result = flobc.run(task="digits:mlp", rounds=18, **MASKED)
    assert result.tests[18].loss <= 1.05 * result.tests[4].loss
    assert [notice.cause for notice in result.list_notices()] == ["masked_steps"]


def test_a_run_explains_its_first_round_and_why_it_learnt_nothing(tmp_path, capsys):
    """The attack ``nan`` has no invalid numbers to send, so it sends noise."""
    options = f"--task {TASK} --secure-aggregation --trainers 3 --rounds 2 --workers 1 --dir {tmp_path}"
    assert main(["run", *options.split(), "--attack", "nan@1"]) == 0
    printed = " ".join(capsys.readouterr().err.split())
    assert "round 1/2 masking keys recorded" in printed
    assert "The model took no step, because each sum of masked updates made it worse" in printed


def test_the_checks_of_a_first_training_also_happen_after_a_round_of_keys():
    def ignore_settings(model, batches, settings):
        model[0].bias.data += 0.1

    task = replace(build_normalized_task(), train_model=ignore_settings)
    with pytest.raises(UsageError, match=r"does not read settings\.clip_norm"):
        flobc.run(task=task, rounds=2, clip_norm=1, **MASKED)


def test_a_trainer_that_crashes_costs_one_deadline_and_returns():
    """MASK-3, MASK-4."""
    result = simulate_text(
        "run: {trainers: 4, validators: 4, rounds: 12, secure_aggregation: true, round_timeout: 10s}\n"
        "speeds: {training: 2s}\n"
        "churn: {events: [{at: 3s, what: crash, trainers: [0]}, {at: 20s, what: return, trainers: [0]}]}\n",
        task=numpy_task,
    )
    assert [row["closing"] for row in result.history].count("deadline") == 1
    assert len(result.state.head.accepted) == 4


@pytest.mark.parametrize(
    ("keywords", "problem"),
    [
        ({"aggregator": "median"}, "needs --aggregator weighted_mean, because nobody can read a single update"),
        ({"codec": "sparse"}, "needs --codec int16"),
        ({"sync": "bap"}, "needs --sync bsp"),
        ({"max_staleness": 2}, "--max-staleness has no effect with --secure-aggregation; leave it out.$"),
        ({"known_to_differ": "0"}, "--known-to-differ has no effect with --secure-aggregation; leave it out.$"),
        ({"scoring": "joint"}, "needs --scoring none"),
        ({"trainers": 2}, "needs at least 3 trainers"),
        ({"trainers": 65}, "needs at most 64 trainers"),
        ({"validators": 1}, "needs at least 2 validators"),
        ({"rounds": 1}, "the first round only records the masking keys"),
    ],
)
def test_what_needs_single_updates_is_refused_before_anything_is_written(keywords, problem, tmp_path):
    """MASK-1."""
    with pytest.raises(UsageError, match=problem):
        flobc.run(task=TASK, directory=tmp_path / "run", **MASKED | keywords)
    assert not (tmp_path / "run").exists()
