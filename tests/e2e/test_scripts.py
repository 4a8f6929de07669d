"""A script is a trainer: its library runs its own loop, and FLoBC only hands weights in and out."""

import json
import os
import re
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import numpy as np
import psutil
import pytest
from safetensors import safe_open

from flobc import DataSource, TrainSettings, UsageError, get_task, run
from flobc.chain.early_end import has_ended_early
from flobc.chain.readers import open_chain
from flobc.chain.run_directory import load_genesis
from flobc.cli.main import main
from flobc.learning.learners.port import DataPlan, OwnNode
from flobc.learning.task_api.model_constants import LOOP_LENGTH, digest_text, has_outputs, list_model_constants
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.learning.task_api.model_spec import build_model_spec
from flobc.learning.task_api.stopping import StopSignal, stoppable_by
from flobc.learning.user_code.task_code import validate_same_code
from flobc.ops.local.free_ports import find_free_port
from flobc.preparation.genesis_builder import validate_same_model
from tests.support.learners import train_on
from tests.support.waiting import wait_until
from tests.support.warm_python import warm_python

pytestmark = pytest.mark.slow

SCRIPTS = Path(__file__).parents[1] / "support" / "scripts"
EXAMPLE = Path(__file__).parents[2] / "examples" / "script" / "train.py"
ALONE = {"trainers": 1, "validators": 1, "preset": "fedavg", "codec": "int16"}
STEPS = TrainSettings(epochs=None, steps=4, round=1)
PLAIN = """
import os, pathlib, random, time, numpy, torch, flobc
from torch import nn
index, role = int(os.environ["FLOBC_SCRIPT_INDEX"]), os.environ["FLOBC_SCRIPT_ROLE"]
inputs = torch.randn(32 + 16 * index, 8)
labels = (inputs[:, 0] > 0).long()
model = nn.Sequential(nn.Linear(8, 8), nn.Tanh(), nn.Linear(8, 2))
optimizer = torch.optim.Adam(model.parameters(), 0.01)
options, steps = dict(training=inputs, validation=[(inputs, labels)], loss=nn.CrossEntropyLoss()), 1000
{before}
flobc.federate(model, optimizer, **options)
for step in range(steps):
    {each}
    optimizer.zero_grad()
    nn.functional.cross_entropy(model(inputs), labels).backward()
    optimizer.step()
print(role, index, model[2].bias[0].item(), file=open("endings", "a"), flush=True)
"""


@pytest.fixture(scope="module")
def python():
    libraries = ("transformers:Trainer", "transformers:LlamaForCausalLM", "lightning", "keras", "sklearn.datasets")
    with warm_python(
        *libraries, "peft", "torch.distributed.fsdp", "flobc.learning.frameworks.script.exchange"
    ) as command:
        yield command


@pytest.fixture(autouse=True)
def _launcher(python, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setenv("FLOBC_LAUNCHER", shlex.join(python))


@pytest.fixture
def open_task():
    def open_one(name, sites=1):
        stack.enter_context(closing(task := get_task(name)))
        learners = task.open(DataPlan(DataSource(), sites, runs_all_nodes=True))
        return task, learners, task.initial_vector(0)

    with ExitStack() as stack:
        yield open_one


def write(before="", each=""):
    Path("train.py").write_text(PLAIN.format(before=before, each=each))
    return "script:train.py"


def with_ranks(python):
    """Return a launcher of two ranks that does not import torch itself."""
    Path("ranks.sh").write_text(
        f"export MASTER_ADDR=127.0.0.1 WORLD_SIZE=2 LOCAL_WORLD_SIZE=2 GLOO_SOCKET_IFNAME=lo "
        f"MASTER_PORT={find_free_port()}\n"
        f'[ "$FLOBC_SCRIPT_ROLE" = trainer ] && MASTER_PORT={find_free_port()}\n'
        'RANK=1 LOCAL_RANK=1 "$@" &\nRANK=0 LOCAL_RANK=0 "$@"\n'
    )
    return ["sh", "ranks.sh", *python]


@pytest.mark.parametrize(
    ("library", "ranks"), [("accelerate", 1), ("transformers", 1), ("lightning", 1), ("keras", 1), ("lightning", 2)]
)
def test_three_rounds_give_the_weights_of_the_librarys_uninterrupted_training(library, ranks, python, monkeypatch):
    launcher = python if ranks == 1 else with_ranks(python)
    monkeypatch.setenv("FLOBC_LAUNCHER", shlex.join(launcher))
    subprocess.run([*launcher, SCRIPTS / "classifier.py", library], check=True)
    result = run(task=f"script:{SCRIPTS}/classifier.py {library}", rounds=3, steps=4, directory="run", **ALONE)
    assert main(["model", "export", "run", "--out", "model"]) == main(["verify", "model"]) == 0
    card = Path("model/README.md").read_text()
    assert ("only a state dict" in card) == (library != "keras")
    assert "not of any moving average" in card
    constants = list_model_constants(result.prepared.genesis.model)
    assert "last_loss" not in constants
    assert has_outputs(constants) == (ranks == 1)
    assert ("because the script has several ranks" in str(result.prepared.workload.list_notes())) == (ranks > 1)
    assert constants[LOOP_LENGTH] == digest_text({"accelerate": "6", "keras": "24"}.get(library, "12"))

    with safe_open("alone.safetensors", "np") as alone:
        for tensor, start, stop in result.prepared.workload.model_info().layout:
            expected = alone.get_tensor(tensor.name.split(".")[1] if library == "keras" else tensor.name)
            np.testing.assert_allclose(result.vector[start:stop], expected.ravel(), atol=2e-5, err_msg=tensor.name)
        if ranks == 1:  # otherwise Lightning states the loss of one rank
            assert result.history[-1]["loss"] == pytest.approx(float(alone.metadata()["loss"]), abs=1e-4)
    assert np.abs(result.vector - result.prepared.initial_model).max() > 0.05
    assert result.blocks[0].body.headers[0].num_examples == 48


@pytest.mark.parametrize("library", ["accelerate", "transformers", "lightning", "keras"])
def test_a_validator_scores_and_trains_the_model_that_it_is_given(library, open_task, caplog):
    _, learners, first = open_task(f"script:{SCRIPTS}/classifier.py {library}")
    before = learners.test.evaluate(first)
    trained = learners.validators[0].fit(first, STEPS, 0)

    assert learners.test.evaluate(np.zeros_like(first)).loss == pytest.approx(np.log(2))
    assert (learners.test.evaluate(first).loss, before.examples) == (before.loss, 21)
    assert np.dot(learners.validators[0].fit(first, STEPS, 0) - first, trained - first) > 0
    assert caplog.text.count("default seed 42") == (library == "transformers")


@pytest.mark.parametrize("site", [0, 1], ids=["DDP", "FSDP2"])
def test_a_validator_with_two_ranks_computes_what_one_process_does(site, python, open_task, monkeypatch):
    name = f"script:{SCRIPTS}/language_model.py {site}"
    single, learners, vector = open_task(name)
    monkeypatch.setenv("FLOBC_LAUNCHER", shlex.join(with_ranks(python)))
    double, doubled, _ = open_task(name)

    # Only a single process lists its outputs.
    constants = tuple(each for each in single.model_info().constants if not has_outputs(dict([each])))
    assert double.model_info() == replace(single.model_info(), constants=constants) != single.model_info()
    for _ in range(2):
        losses = [each.test.evaluate(vector).loss for each in (learners, doubled)]
        assert losses[1] == pytest.approx(losses[0], abs=1e-5)
        expected, found = (each.validators[0].fit(2 * vector, STEPS, 0) for each in (learners, doubled))
        assert np.linalg.norm(found - expected) < 1e-3 * np.linalg.norm(expected - 2 * vector)
        vector = expected

    spec = build_model_spec(single.model_info(), 1024)
    assert double.exporter.encode_model(vector, spec) == single.exporter.encode_model(vector, spec)
    for task, folder in ((single, "single"), (double, "double")):
        task.exporter.save_folder(vector, spec, Path(folder))
    for name in ("adapter_model.safetensors", "adapter_config.json", "model.safetensors"):
        assert Path("double", name).read_bytes() == Path("single", name).read_bytes()


def test_the_example_learns_despite_an_attacker_and_its_export_verifies():
    name = f"script:{EXAMPLE} --site {{index}} --sites {{count}}"
    result = run(task=name, trainers=4, rounds=6, attack="sign_flip@0.25", directory="run")

    assert result.test_accuracy > 0.88
    trust = result.trust
    assert trust.pop(*result.attacks) < min(trust.values()) / 2
    assert not list(Path().glob("flobc-script-*"))
    assert main(["model", "export", "run", "--out", "model"]) == 0
    assert main(["verify", "model"]) == 0
    assert "sgd" not in Path("model/README.md").read_text().lower()


@pytest.mark.parametrize("library", ["lightning", "keras"])
def test_the_example_of_a_library_learns(library, open_task, python):
    task, learners, first = open_task(f"script:{EXAMPLE.parents[1]}/{library}_script.py 0 2")
    vector = learners.validators[0].fit(first, replace(STEPS, steps=40), 0)
    accuracy = learners.test.evaluate(vector).accuracy
    assert accuracy > 0.7

    if library == "keras":
        assert {tensor.kind for tensor in task.model_info().tensors} == {"train", "buffer", "variance"}
        task.exporter.save_folder(vector, build_model_spec(task.model_info(), 1024), Path("model"))
        data = (EXAMPLE.parents[1] / "keras_script.py").read_text().partition("model =")[0]
        found = "(keras.saving.load_model('model/model.keras').predict(x_val).argmax(1) == y_val).mean()"
        Path("check.py").write_text(f"{data}assert abs({found} - {accuracy}) < 1e-6")
        subprocess.run([*python, "check.py", "0", "2"], check=True)


def test_a_run_reports_each_site_by_the_scripts_own_metric(capsys):
    before = """
loss = options.pop("loss")
options["evaluate"] = lambda _: dict(loss=loss(model(inputs), labels), dice=index + model[2].bias[0])
options["metric"], steps = flobc.ChainMetric("dice", True), 4
"""
    assert main(["run", write(before), "--rounds", "1", "--steps", "4", "--validators", "1", "--json"]) == 0
    bias = float(read_endings()[0][2])
    rows = [
        (row["site"], row["examples"], row["dice"])
        for row in json.loads(capsys.readouterr().out.splitlines()[-1])["sites"]
    ]
    assert rows == [("trainer-0", 32, pytest.approx(bias)), ("trainer-1", 48, pytest.approx(1 + bias))]
    assert not list(Path().glob("flobc-script-*"))


@pytest.mark.parametrize("samples", [None, 64])
def test_epochs_of_other_lengths_are_reported_in_a_run_and_by_a_service(samples, caplog):
    """CHAIN-19"""
    sampler = f"torch.utils.data.RandomSampler(inputs, num_samples={samples})"
    name = write(f"options['training'] = torch.utils.data.DataLoader(inputs, 8, sampler={sampler})")
    genesis = run(task=name, rounds=1, steps=2, validators=1).prepared.genesis
    with closing(task := get_task(name)):
        task.open(DataPlan(DataSource(), 2, node=OwnNode("trainer", 1, os.environ["FLOBC_LAUNCHER"])))
        validate_same_model(task, genesis)
    assert caplog.text.count("differ in length") == (0 if samples else 2)


def test_a_stopped_script_replies_after_its_step_on_all_ranks_and_then_continues(python, open_task, monkeypatch):
    """ROUND-31."""
    monkeypatch.setenv("FLOBC_LAUNCHER", shlex.join(with_ranks(python)))
    ranks = 'torch.distributed.init_process_group("gloo"); model = nn.parallel.DistributedDataParallel(model)'
    wait_for_stop = 'while step == 2 and not any(pathlib.Path(os.environ["FLOBC_SCRIPT_FOLDER"]).glob("stop")): pass'
    _, learners, vector = open_task(write(ranks, f'step == 2 and open("third", "w")\n    {wait_for_stop}'))

    signal = StopSignal()
    with ThreadPoolExecutor(1) as executor, stoppable_by([signal]):
        executor.submit(lambda: (wait_until(Path("third").exists, "the third step"), signal.set()))
        assert train_on(learners.trainers[0], vector, STEPS).steps == 3
    assert train_on(learners.trainers[0], vector, STEPS).steps == 4


def test_a_validator_that_has_run_out_of_batches_never_reaches_the_ending_again(open_task):
    _, learners, first = open_task(write("steps = 5"))
    for _ in range(3):
        learners.validators[0].fit(first, STEPS, 0)
    assert len(read_endings()) == 1


def test_a_validator_gets_a_direction_from_a_warm_up_that_begins_at_zero():
    name = write(each="optimizer.param_groups[0]['lr'] = 0.01 * (step // 6)")
    assert run(task=name, rounds=1, steps=12, trainers=1, validators=1).updates[0]["score"] > 0.5


def test_a_reference_does_not_depend_on_earlier_ones(open_task):
    _, learners, first = open_task(write())
    once, _, again = (learners.validators[0].fit(start, STEPS, 0) for start in (first, -first, first))
    np.testing.assert_array_equal(again, once)


@pytest.mark.parametrize(
    ("end", "cause"),
    [
        ("os.kill(os.getpid(), 9)", "killed by SIGKILL"),
        ("{}['age']", "KeyError: 'age'"),
    ],
)
def test_a_script_that_stops_gives_one_sentence_and_its_log_and_starts_again(end, cause, caplog):
    name = write(each=f"if role == 'trainer' and step == 9: print('last words'); {end}")
    result = run(task=name, rounds=4, steps=4, **ALONE)

    (sentence,) = (message for message in caplog.messages if "has stopped" in message)
    assert sentence.startswith("train.py on training shard 0 has stopped")
    assert cause in sentence
    assert "last words" in Path(re.search(r"its log is (\S+)\. ", sentence)[1]).read_text()
    assert [row["accepted"] for row in result.history] == [1] * 4


def read_endings():
    return [line.split() for line in Path("endings").read_text().splitlines()]


@pytest.mark.parametrize(("minimum", "updates"), [(1, [2, 2, 1, 1, 1, 1]), (2, [2, 2])])
def test_a_finished_site_only_validates_and_the_chain_ends_with_too_few_trainers(minimum, updates, caplog):
    """SYNC-27"""
    name = write("steps = (9, 24)[index]", "optimizer.param_groups[0]['lr'] = 0.01 * (1 - step / steps)")
    result = run(task=name, rounds=9, steps=4, min_updates=minimum, directory="run")

    assert [len(block.body.headers) for block in result.blocks] == updates
    assert len(result.blocks[-1].body.passes[-1].measurements) == 2
    assert [ending[:2] for ending in read_endings()] == [["trainer", "0"], ["trainer", "1"]][: 3 - minimum]
    assert [each.cause for each in result.list_notices() if each.kind == "absent"] == ["finished"] * (2 - minimum)
    assert caplog.text.count("learning rates differ") == caplog.text.count("differ in round 2") == 1
    assert re.search(r"differ in round 2 \(\S+ on shard 0, \S+ on shard 1\)", caplog.text)
    assert "starts again" not in caplog.text

    with closing(open_chain(Path("run"))) as reader:
        records = list(reader.records())
        assert has_ended_early(reader.genesis, records, len(updates))
        assert not has_ended_early(reader.genesis, records, len(updates) - 1)
        forged = [record[:-1] + bytes([record[-1] ^ 1]) for record in records]
        assert not has_ended_early(reader.genesis, forged, len(updates))


def test_a_finished_trainer_stays_finished_when_its_run_resumes():
    """SYNC-27"""
    name = write("steps = (4, 99)[index]")
    for rounds in (2, 3):
        result = run(task=name, rounds=rounds, steps=4, validators=1, preset="fedavg", directory="run")
    assert [len(block.body.headers) for block in result.blocks] == [2, 1, 1]


def test_a_loop_that_ends_with_the_last_round_ends_with_the_last_model():
    result = run(task=write("steps = 8 + index"), rounds=2, steps=4, validators=1)
    assert read_endings() == [["trainer", "0", str(float(result.vector[-2]))]]


@pytest.mark.parametrize("line", ["", "flobc.federate(model, optimizer, **options)"])
def test_a_new_optimizer_continues_the_federation(line, open_task):
    each = f"if step == 6: optimizer = torch.optim.SGD(model[2].parameters(), 0.1); {line}"
    _, learners, first = open_task(write("steps = 12", each))
    moved = [train_on(learners.trainers[0], first, STEPS).model != first for _ in range(3)]
    assert [(each[0], each[-1]) for each in moved] == [(True, True), (True, True), (False, True)]


def test_each_fit_of_keras_needs_the_line(open_task):
    Path("train.py").write_text("""
import keras, numpy, flobc
model = keras.Sequential([keras.layers.Embedding(2, 2), keras.layers.Flatten(), keras.layers.Dense(1)])
data = [numpy.ones((2, 1))] * 2
for stage in range(3):
    model.compile("adam", "mse")
    model.fit(*data, epochs=3, callbacks=[flobc.federate(model, training=2, validation=data)] * (stage < 2))
""")
    task, learners, first = open_task("script:train.py")
    assert task.model_info().embeddings == ("weights.0.embeddings",)
    train_on(learners.trainers[0], first, STEPS)
    with pytest.raises(UsageError, match="for that loop too"):
        train_on(learners.trainers[0], first, STEPS)


def test_a_site_recovers_from_a_bad_batch_and_one_with_only_bad_batches_is_not_called_late(caplog):
    """SYNC-26"""
    each = "inputs[0, 0] = numpy.nan if role == 'trainer' and (step == 1 or index) else 1"
    result = run(task=write(each=each), rounds=2, steps=4, validators=1)

    assert [row["accepted"] for row in result.history] == [1, 1]
    assert caplog.text.count("training shard 0 gave weights that are not finite") == 1
    assert [each.cause for each in result.list_notices() if each.kind == "absent"] == ["failed"]


def test_a_script_that_hangs_is_reported_and_starts_again(open_task, monkeypatch, caplog):
    monkeypatch.setattr("flobc.learning.frameworks.script.process._SILENT_S", 0.001)
    task, learners, first = open_task(write(each="while step == 4 or os.path.exists('held'): time.sleep(0.01)"))
    Path("held").touch()
    with ThreadPoolExecutor(1) as pool:
        training = pool.submit(train_on, learners.trainers[0], first, STEPS)
        try:
            wait_until(lambda: "training shard 0 has not answered" in " ".join(task.list_problems()))
        finally:
            Path("held").unlink()
    assert not task.list_problems()

    monkeypatch.setattr("flobc.learning.frameworks.script.process._HUNG_S", 0)
    monkeypatch.setattr("flobc.learning.frameworks.script.process._HUNG_FACTOR", 0)
    np.testing.assert_array_equal(train_on(learners.trainers[0], first, STEPS).model, training.result().model)
    assert caplog.text.count("because it hung") == 1


def test_a_loop_that_skips_failed_batches_cannot_hide_a_refusal():
    each = "model.load_state_dict(old)\n    with contextlib.suppress(Exception): optimizer.step()"
    name = write("import contextlib, copy; old = copy.deepcopy(model.state_dict())", f"if step == 1: {each}")
    with pytest.raises(UsageError, match="loads other weights"):
        run(task=name, rounds=1, steps=4, **ALONE)


def test_the_wrappers_of_compiled_modules_are_in_no_name(open_task):
    before = "model[0] = torch.compile(model[0], backend='eager'); model = torch.compile(model, backend='eager')"
    task, _, _ = open_task(write(before))
    assert [tensor.name for tensor in task.model_info().tensors] == ["0.weight", "0.bias", "2.weight", "2.bias"]


@pytest.mark.parametrize(
    ("before", "each", "sentence"),
    [
        ("steps = 3", "", "had taken the round's 4 steps"),
        ("open('patients.csv')", "", "FileNotFoundError.*patients.csv"),
        ("import threading; threading.Timer(9999, print).start()", "1 / 0", "ZeroDivisionError"),
        ("import copy; old = copy.deepcopy(model)", "model.load_state_dict(old.state_dict())", "loads other weights"),
        ("import types; optimizer = types.SimpleNamespace(optimizer=optimizer)", "", "wraps an optimizer"),
        ("if os.fork(): os.wait(); os._exit(1)", "", "starts its own ranks"),
        ("del options['loss']", "", "cannot compute the loss"),
        ("del options['validation']", "", "missing a required.*validation"),
        ("options['metric'] = flobc.ChainMetric('dice', True)", "", "names the metric dice"),
        ("optimizer.add_param_group({'params': nn.Parameter(torch.ones(1))})", "", "not part of the model"),
        ("model[0].requires_grad_(False)", "model.requires_grad_()", "changes 0.weight"),
        (
            "model[0].requires_grad_(False)",
            "model[0].bias.mul_(0.9 if step > 5 else 1)",
            "changes 0.bias, which was frozen",
        ),
        (
            "model[0].requires_grad_(False).bias.add_(role == 'trainer')",
            "",
            "tensor 0.bias in train.py on training shard 0",
        ),
        ("", "if step: optimizer.state[model[0].weight]['slow'] = model[0].weight.data + 0", "own copy.*slow"),
    ],
)
def test_what_would_give_a_wrong_model_is_refused(before, each, sentence):
    with pytest.raises(UsageError, match=sentence):
        run(task=write(before, each), rounds=2, steps=4, **ALONE)


MEASURING = """
average = torch.optim.swa_utils.AveragedModel(model)
loss = options.pop("loss")
options["evaluate"] = lambda batch: dict(
    loss=loss({}(inputs), labels), accuracy=({}(inputs).argmax(1) == labels).float().mean()
)
"""


@pytest.mark.parametrize(
    ("before", "sentence"),
    [
        (MEASURING.format("average", "average"), "The loss .* does not depend on the chain's weights"),
        (MEASURING.format("model", "average"), "The accuracy .* does not depend on the chain's weights"),
        (
            "rows = numpy.random.default_rng().permutation(32)[:16]\n"
            "options.update(training=16, validation=[(inputs[rows], labels[rows])])",
            "hold out different examples",
        ),
    ],
    ids=["loss", "metric", "split"],
)
def test_false_metrics_are_refused_before_a_chain_exists(before, sentence, capsys):
    with pytest.raises(UsageError, match=sentence):
        run(task=write(before), directory="chain", **ALONE)
    assert main(["ops", "genesis", "--task", write(before), "--dir", "chain"]) == 2
    assert re.search(sentence, capsys.readouterr().err)
    assert not Path("chain/genesis").exists()


@pytest.fixture
def _no_launcher(python, monkeypatch):
    Path("python").write_text(f'#!/bin/sh\nexec {shlex.join(python)} "$@"')
    Path("python").chmod(0o700)
    monkeypatch.setattr("sys.executable", str(Path("python").absolute()))
    monkeypatch.delenv("FLOBC_LAUNCHER")


@pytest.mark.usefixtures("_no_launcher")
def test_forks_of_one_server_have_their_own_noise_and_end_like_other_scripts(caplog):
    each = (
        "print(psutil.Process().parent().ppid(), random.random(), file=open('drawn', 'a'), flush=True)\n"
        "    if (role, index, step) == ('trainer', 1, 5): os.kill(os.getpid(), 9)"
    )
    result = run(task=write("import psutil; steps = (4, 99)[index]", each), rounds=2, steps=4, validators=1)
    servers, noise = np.loadtxt("drawn").T

    assert [len(block.body.headers) for block in result.blocks] == [2, 1]
    assert "killed by SIGKILL" in caplog.text
    assert len(set(noise)) == len(noise)
    (server,) = set(servers)
    wait_until(lambda: not psutil.pid_exists(int(server)))


@pytest.mark.usefixtures("_no_launcher")
@pytest.mark.parametrize(
    "before", ["assert 'RANK' not in os.environ, 'init_process_group'", "torch.distributed.init_process_group('gloo')"]
)
def test_only_a_script_that_fails_without_ranks_gets_them(before, open_task, caplog):
    open_task(write(before))
    assert ("with RANK=0" in caplog.text) == ("gloo" in before)


def test_a_random_constant_that_the_export_would_lack_is_named(caplog):
    before = "scale = random.random(); model[1].forward = lambda rows: scale * rows; model.log = str(os.getpid())"
    run(task=write(before), rounds=1, **ALONE)
    assert "with another seed, the same weights give other outputs, first in 1. Keep" in caplog.text
    assert "different outputs" not in caplog.text
    assert "32 validation examples of train.py at site 0 are also training examples" in caplog.text


def test_a_function_and_categories_that_follow_from_a_sites_data_are_named_once(open_task, caplog):
    """CHAIN-19"""
    before = """
size = len(inputs)
model[1].forward = lambda rows: rows / size
model.hparams = {"labels": {"kind": {"a": int(index > 0), "b": int(index == 0)}}, "series": list("abcde"[index:])}
"""
    _, learners, first = open_task(write(before), sites=3)
    learners.test.evaluate(first)
    assert caplog.text.count("compute different outputs, first in 1.") == 1
    assert caplog.text.count("or another order, in hparams.labels.kind, so") == 1


def test_a_run_notes_that_batches_of_different_shapes_are_not_compared(capsys):
    before = "options['validation'] = [(inputs, labels, torch.ones(len(inputs), 3 + index))]\n"
    before += "options['evaluate'] = lambda batch: {'loss': model(batch[0]).square().mean()}; del options['loss']"
    assert main(["run", write(before), "--rounds", "1", "--steps", "1", "--dir", "run"]) == 0
    assert "".join(capsys.readouterr()).count("because their batches have different shapes") == 1


@pytest.mark.parametrize(("dtype", "is_compared"), [("float32", True), ("bfloat16", False)])
def test_a_transformers_model_is_compared_or_its_card_says_why_not(dtype, is_compared, open_task, caplog):
    before = f"""
import transformers
sizes = dict(hidden_size=4, intermediate_size=4, num_hidden_layers=1, num_attention_heads=1, vocab_size=9)
config = transformers.LlamaConfig(**sizes, hidden_act=("silu", "tanh")[index // 2])
model = transformers.LlamaForCausalLM(config).to(torch.{dtype})
optimizer = torch.optim.SGD(model.parameters())
options['validation'] = [torch.ones(2, 3 + index, dtype=torch.long)]
options['evaluate'] = lambda batch: {{'loss': model(batch, labels=batch).loss}}; del options['loss']
"""
    task, learners, first = open_task(write(before), sites=3)
    for validator in learners.validators[:2]:
        validator.evaluate(first)
    assert "different outputs" not in caplog.text
    learners.test.evaluate(first)
    assert ("compute different outputs, first in the model" in caplog.text) == is_compared

    task.exporter.save_folder(first, build_model_spec(task.model_info(), 1024), Path("model"))
    for text in (" ".join(task.list_notes()), Path("model/README.md").read_text()):
        assert ("cannot compare the outputs" in text) != is_compared


def test_series_that_a_model_divides_itself_are_no_overlap(caplog):
    Path("series.py").write_text("""
import flobc, lightning, torch
class Forecaster(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(1, 1)
    def measure(self, part):
        return (self.layer(part[:, :-1]) - part[:, 1:]).square().mean()
    def training_step(self, series):
        return self.measure(series[:, :9])
    def validation_step(self, series, index, dataloader_idx=0):
        self.log("val_loss", self.measure(series[:, 9:]))
    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.1)
loader = torch.utils.data.DataLoader(torch.randn(6, 12, 1), 3)
trainer = lightning.Trainer(max_epochs=9, logger=False, enable_checkpointing=False)
flobc.federate(trainer, training=6 * 8)
trainer.fit(Forecaster(), loader, [loader])
""")
    result = run(task="script:series.py", rounds=1, steps=1, **ALONE)
    assert "also training examples" not in caplog.text
    assert has_outputs(list_model_constants(result.prepared.genesis.model))


def test_a_layer_that_sets_itself_up_in_its_first_call_does_so_before_round_1(caplog):
    before = """
def set_up(layer, _inputs):
    if not layer.is_ready:
        layer.bias.data.fill_(3)
        layer.is_ready.fill_(1)
model[0].register_buffer("is_ready", torch.tensor(0))
model[0].register_forward_pre_hook(set_up)
"""
    result = run(task=write(before), rounds=1, **ALONE)
    assert result.prepared.initial_model[64:72].tolist() == [3] * 8
    assert "sets itself up in its first call (0.is_ready)" in caplog.text


def test_an_export_says_that_the_script_now_builds_another_function():
    before = "scale = float(open('scale').read()); model[1].forward = lambda rows: rows * scale"
    Path("scale").write_text("1")
    run(task=write(before), rounds=1, directory="run", **ALONE)
    Path("scale").write_text("1.1")
    assert main(["model", "export", "run", "--out", "model"]) == 0
    assert "compute different outputs, first in 1." in Path("model/README.md").read_text()


def test_a_keras_model_without_a_configuration_trains_and_exports_its_weights(caplog):
    Path("train.py").write_text("""
import keras, numpy as np, flobc
class Wrapper(keras.Model):
    def __init__(self, inner):
        super().__init__()
        self.inner = inner
    def call(self, rows):
        return self.inner(rows)
rows = np.random.default_rng(0).normal(size=(48, 3)).astype("float32")
model = Wrapper(keras.Sequential([keras.Input((3,)), keras.layers.Dense(3)]))
model.compile("sgd", "mse")
join = flobc.federate(model, training=rows[:32], validation=(rows[32:], rows[32:]))
model.fit(rows[:32], rows[:32], epochs=9, verbose=0, callbacks=[join])
""")
    result = run(task="script:train.py", rounds=1, steps=2, directory="run", **ALONE)
    assert "cannot be written in its library's format" in caplog.text
    assert main(["model", "export", "run", "--out", "model"]) == main(["verify", "model"]) == 0
    assert not Path("model/model.keras").exists()
    with safe_open("model/model.safetensors", "np") as exported:
        assert exported.get_tensor("weights.0.kernel").ravel().tolist() == result.vector[:9].tolist()


@pytest.mark.parametrize(
    ("before", "sentence"),
    [
        (
            "model.register_buffer('saved', inputs.mean(0)); model.plain = float(inputs.std())\n"
            "model.register_buffer('unsaved', inputs.std(0), persistent=False)",
            "other values in saved, plain, unsaved than .*common_statistics",
        ),
        (
            "options['training'] = data = torch.utils.data.TensorDataset(inputs)\n"
            "data.class_to_idx = {'dog': 0} if index else {'cat': 0, 'dog': 1}",
            "the class 'dog'; add flobc.common_classes",
        ),
        ("import types; options['tokenizer'] = types.SimpleNamespace(get_vocab=lambda: {'a': index})", "vocabulary"),
    ],
    ids=["statistics", "classes", "tokenizer"],
)
def test_sites_that_disagree_are_refused_in_a_run_and_as_services(before, sentence):
    """CHAIN-19"""
    with pytest.raises(UsageError, match=sentence):
        run(task=write(before), directory="chain")
    assert main(["ops", "genesis", "--task", write(before), "--dir", "chain"]) == 0
    with closing(task := get_task(write(before))):
        task.open(DataPlan(DataSource(), 2, node=OwnNode("trainer", 1, os.environ["FLOBC_LAUNCHER"])))
        with pytest.raises(UsageError, match=sentence):
            validate_same_model(task, load_genesis(Path("chain")))


def test_common_values_are_pooled_certified_and_exported_and_a_moving_buffer_may_differ():
    """CHAIN-30"""
    before = """
mean, std = flobc.common_statistics("dose", torch.full([len(inputs)], 10.0 * index))
classes = flobc.common_classes("kinds", ["ab"[index]])
model.register_buffer("scale", torch.tensor([mean, std, len(classes)]))
model.register_buffer("moving", inputs.mean())
"""
    genesis = run(task=write(before, "model.moving += 1"), rounds=1, directory="run").prepared.genesis
    assert main(["model", "export", "run", "--out", "model"]) == main(["verify", "model"]) == 0
    with safe_open("model/model.safetensors", "np") as exported:
        assert exported.get_tensor("scale") == pytest.approx([6, 4.9, 2])
    common = Path("train.common.json")
    assert common.read_text() == Path("model", common).read_text()
    common.write_text("{}")
    with pytest.raises(UsageError, match="differ from the chain's"):
        validate_same_code(genesis.task, genesis.code)


def test_a_site_with_another_tokenizer_is_refused(open_task):
    before = """
import tokenizers, transformers
sizes = dict(hidden_size=4, intermediate_size=4, num_hidden_layers=0, num_attention_heads=1, vocab_size=4)
model = transformers.LlamaForCausalLM(transformers.LlamaConfig(**sizes))
optimizer = torch.optim.SGD(model.parameters())
words = tokenizers.Tokenizer(tokenizers.models.WordLevel({"?": 0, role: 1}, "?"))
options["tokenizer"] = transformers.PreTrainedTokenizerFast(tokenizer_object=words, pad_token="?")
"""
    _, learners, first = open_task(write(before))
    with pytest.raises(UsageError, match=r"file tokenizer\.json of train\.py on training shard 0 differs"):
        train_on(learners.trainers[0], first, STEPS)


@pytest.mark.gpu
@pytest.mark.parametrize("site", [0, 1, 2], ids=["DDP", "FSDP2", "Trainer"])
def test_two_gpus_give_the_update_of_one_cpu(site, open_task, monkeypatch):
    if pytest.importorskip("torch").cuda.device_count() < 2:
        pytest.skip("needs two GPUs")
    _, learners, first = open_task(f"script:{SCRIPTS}/language_model.py {site}")
    monkeypatch.setenv("FLOBC_LAUNCHER", "torchrun --standalone --nproc-per-node 2")
    _, doubled, _ = open_task(f"script:{SCRIPTS}/language_model.py {site} --gpu")
    expected, found = (train_on(each.trainers[0], first, STEPS).model - first for each in (learners, doubled))
    assert np.linalg.norm(found - expected) < 0.01 * np.linalg.norm(expected)


def test_a_script_sees_only_its_nodes_gpu_and_none_of_its_passwords(open_task, monkeypatch):
    monkeypatch.setattr("flobc.learning.frameworks.pytorch.device._chosen", "cuda:1")  # set_device would look for it
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "4,6")
    monkeypatch.setenv("FLOBC_KAFKA_PASSWORD", "secret")
    open_task(write("pathlib.Path('seen').write_text(repr(dict(os.environ)))"))
    assert "'CUDA_VISIBLE_DEVICES': '6'" in Path("seen").read_text()
    assert "KAFKA_PASSWORD" not in Path("seen").read_text()


def test_ranks_that_train_apart_are_refused(python, monkeypatch):
    monkeypatch.setenv("FLOBC_LAUNCHER", shlex.join(with_ranks(python)))
    name = write("torch.distributed.init_process_group('gloo'); inputs += torch.distributed.get_rank()")
    with pytest.raises(UsageError, match="ranks have trained different weights"):
        run(task=name, rounds=1, **ALONE)


@pytest.mark.parametrize(
    ("options", "sentence"),
    [
        ({"dp_epsilon": 3}, "differential privacy"),
        ({"learning_rate": 0.5}, "--learning-rate has no effect"),
        ({"epochs": 2}, "--steps"),
        ({"attack": "label_flip@0.5"}, "its data itself"),
        ({"task": "train.py"}, "name it as script:train.py"),
        ({"task": "script:torchrun train.py"}, "FLOBC_LAUNCHER"),
    ],
)
def test_what_a_script_cannot_honour_is_refused_by_name(options, sentence):
    with pytest.raises(UsageError, match=sentence):
        run(**{"task": write(), "rounds": 1} | options)


def test_a_task_with_a_function_of_the_same_name_is_no_script():
    Path("federating.py").write_text(
        "import flobc\ndef federate(): return flobc.get_task('synthetic')\ntask = federate()"
    )
    assert get_task("federating.py:task").name == get_task("synthetic").name


@pytest.mark.parametrize("is_seeded", [False, True])
def test_noise_is_unpredictable_unless_the_script_sets_a_seed(is_seeded, open_task):
    seeds = "torch.manual_seed(1); numpy.random.seed(1); random.seed(1)" if is_seeded else "random.randbytes(9999)"
    name = write(
        seeds, "pathlib.Path('noise').write_text(f'{torch.rand(1).item()} {numpy.random.rand()} {random.random()}')"
    )
    noises = []
    for _ in range(2):
        _, learners, first = open_task(name)
        train_on(learners.trainers[0], first, STEPS)
        noises.append(np.loadtxt("noise"))
    assert (noises[0] == noises[1]).tolist() == [is_seeded] * 3


def test_the_noise_of_keras_is_unpredictable_unless_a_layer_has_a_seed(open_task):
    Path("train.py").write_text("""
import keras, numpy, flobc
noises = [keras.layers.GaussianNoise(1.0), keras.layers.GaussianNoise(1.0, seed=1)]
model = keras.Sequential([keras.Input([1]), *noises, keras.layers.Dense(1)])
model.compile("sgd", "mse")
keras.random.normal([1])
def draw(batch, logs):
    drawn = [keras.random.normal([1]), *(layer(numpy.zeros(1), training=True) for layer in noises)]
    numpy.savetxt("noise", [numpy.random.rand(), *map(float, drawn)])
data = [numpy.ones((200, 1))] * 2
federation = flobc.federate(model, training=200, validation=data)
model.fit(*data, callbacks=[keras.callbacks.LambdaCallback(on_train_batch_end=draw), federation], verbose=0)
""")
    _, learners, first = open_task("script:train.py", sites=2)
    noises = []
    for site in range(2):
        learners.validators[site].fit(first, STEPS, 0)
        noises.append(np.loadtxt("noise"))
    assert (noises[0] == noises[1]).tolist() == [False, False, False, True]


def test_a_genesis_takes_three_starts_and_a_site_with_other_data_builds_its_first_model():
    name = write("model[1].fixed = torch.ones(8); print(file=open('starts', 'a'), flush=True)")
    assert main(["ops", "genesis", "--task", name, "--dir", "chain"]) == 0
    assert Path("starts").read_text() == "\n" * 3
    genesis = load_genesis(Path("chain"))

    task = get_task(name)
    task.open(DataPlan(DataSource(), 2, node=OwnNode("validator", 1, os.environ["FLOBC_LAUNCHER"])))
    first = task.initial_vector(0)
    assert compute_model_digest(first, genesis.model.chunk_size) == genesis.initial_model
    assert len(np.unique(first)) == len(first)


def test_rounding_to_bfloat16_is_no_part_of_an_update(open_task):
    _, learners, first = open_task(
        write("model.bfloat16(); inputs = inputs.bfloat16(); optimizer.param_groups[0]['lr'] = 0")
    )
    start = first + np.float32(1e-4)
    np.testing.assert_array_equal(train_on(learners.trainers[0], start, STEPS).model, start)


def test_a_script_ends_when_its_node_is_killed():
    name = write("pathlib.Path('pid').write_text(f'{os.getpid()} {os.environ[\"FLOBC_SCRIPT_FOLDER\"]}')")
    code = f"import flobc, os; task = flobc.get_task({name!r}); task.model_info(); os.kill(os.getpid(), 9)"
    subprocess.run([sys.executable, "-c", code], check=False)
    pid, folder = Path("pid").read_text().split()
    wait_until(lambda: not psutil.pid_exists(int(pid)))
    assert not Path(folder).exists()
