"""Chat tuning without code, from JSON lines to a certified adapter that answers."""

import json
import shutil
from pathlib import Path

import numpy as np
import pytest
import torch
from safetensors.numpy import load_file, save_file

from flobc import DataSource, Examples, Splits, TrainSettings, get_task, run
from flobc.cli.main import main
from flobc.errors import DataError, UsageError, VerificationError
from flobc.learning.data.task_uri import TaskUri
from flobc.learning.frameworks.huggingface import build_hugging_face_task, tokenize
from flobc.learning.frameworks.pytorch.batches import load_batch
from flobc.learning.frameworks.pytorch.huggingface_files import load_tokenizer
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.model_spec import build_model_spec
from flobc.learning.task_api.validation_budget import sample_evenly
from flobc.learning.tasks.evaluate import evaluate_export
from flobc.model_export.loaded_model import load_model
from flobc.model_export.proof import hash_files, verify_model
from flobc.preparation.genesis_builder import validate_same_model
from flobc.studies.results.measuring import describe_site, measure_site
from flobc.studies.site.proposal_disclosure import Sample
from flobc.studies.site.proposing import Terms, build_proposal
from flobc.studies.site.requests import Approve
from tests.support.chats import CHATS, TEMPLATE, WORDS, build_chat, require_exported, write_chat_model, write_chats
from tests.support.memory_sites import memory_sites, run_job

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

TASK = "data:chats.jsonl?model=./base"


@pytest.fixture(autouse=True)
def base(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_chats(tmp_path / "chats.jsonl")
    return write_chat_model(tmp_path / "base")


@pytest.mark.parametrize("tune", ["lora", "lora:rank=4,base=4bit", "all:base=bfloat16"])
def test_parties_tune_a_model_that_answers_and_stops(tune, capsys):
    assert main(["data", "split", "chats.jsonl", "--parties", "2", "--group-by", "user", "--out", "parties"]) == 0
    users = [
        {json.loads(line)["user"] for line in file.read_text().splitlines()} for file in Path("parties").glob("p*")
    ]
    assert users[0] ^ users[1] == set(range(10))

    options = "--rounds 1 --steps 12 --batch-size 4 --learning-rate 0.01 --workers 1 --dir run"
    assert main(f"run parties --model base --tune {tune} {options}".split()) == 0
    assert main(["model", "export", "run", "--out", "out"]) == 0
    assert Path("out/model.safetensors").exists() == tune.startswith("all")
    assert set(verify_model(Path("out")).uncertified) <= {"README.md", "config.json", "generation_config.json"}

    Path("new.jsonl").write_text("\n".join(json.dumps({"messages": chat[:1]}) for chat in CHATS))
    if tune.startswith("all"):
        settings = json.loads((file := Path("out/generation_config.json")).read_text())
        file.write_text(json.dumps(settings | {"repetition_penalty": 1e6, "no_repeat_ngram_size": 1, "num_beams": 2}))
    model = load_model("out")
    chats = list(map(json.loads, Path("new.jsonl").read_text().splitlines()))
    with Path("new.jsonl").open("rb") as stream:
        for inputs in (Path("new.jsonl"), stream, chats):
            assert model.predict(inputs).values.tolist() == ["meow", "woof woof"]
    rows = evaluate_export(Path("out"), Path("chats.jsonl"), "site").rows
    assert [(row["examples"], row["accuracy"]) for row in rows] == [(60, 1), (20, 1), (20, 1), (20, 1)]

    long = {"messages": build_chat("cat " * 1100, "meow"), "site": "without-answers"}
    Path("long.jsonl").write_text(f"{json.dumps(long)}\n{Path('chats.jsonl').read_text()}")
    assert evaluate_export(Path("out"), Path("long.jsonl"), "site").rows == rows


def test_invalid_tokenizer_template_or_adapter_configuration(base):
    """CHAIN-19, CHAIN-38: a forger who also rewrites the manifest is found, and so is a party with another template."""
    assert main(f"run {TASK} --data-dir . --trainers 1 --validators 1 --rounds 1 --steps 2 --dir run".split()) == 0
    assert main(["model", "export", "run", "--out", "out"]) == 0

    changes = {
        "adapter_config.json": ('"lora_alpha": 16', '"lora_alpha": 61'),
        "chat_template.jinja": ("m.content", "m.role"),
        "tokenizer.json": ("meow", "purr"),
        "tokenizer_config.json": ("<end>", "<unk>"),
        "config.json": ("", "{}"),
        "added_tokens.json": ("", '{"cat": 8}'),
    }

    for name, change in changes.items():
        forged = shutil.copytree("out", Path(f"forged-{name}"))
        (forged / name).touch()
        (forged / name).write_text((forged / name).read_text().replace(*change))
        manifest = json.loads((forged / "flobc.json").read_text())
        (forged / "flobc.json").write_text(json.dumps(manifest | {"files": hash_files(forged)}))
        with pytest.raises(VerificationError, match=name):
            verify_model(forged)

    genesis = verify_model(Path("out")).genesis
    elsewhere = get_task(TASK)
    other = get_task(TASK)
    elsewhere.describe_with(DataSource(shutil.copytree(base, base.parent / "no-data" / "base").parent))
    validate_same_model(as_workload(elsewhere), genesis)
    (base / "chat_template.jinja").write_text(f"please {TEMPLATE}")
    with pytest.raises(UsageError, match=r"chat_template\.jinja is not that of the chain"):
        validate_same_model(as_workload(other), genesis)

    weights = {name: 2 * values for name, values in load_file(base / "model.safetensors").items()}
    base.rename("moved")
    with pytest.raises(UsageError, match=r"not on this machine; .* set base_model_name_or_path"):
        load_model(Path("out")).predict(Path("chats.jsonl"))
    save_file(weights, shutil.copytree("moved", base) / "model.safetensors")
    with pytest.raises(UsageError, match="differs from the chain's"):
        load_model(Path("out")).predict(Path("chats.jsonl"))


TURNS = build_chat("cat says meow", "meow", "dog", "woof")
THINKING = TEMPLATE.replace("{{ m.content }}", "{{ 'please ' if loop.last and m.role != 'user' }}{{ m.content }}")


@pytest.mark.parametrize(
    ("record", "template", "learnt"),
    [
        ({"messages": TURNS}, TEMPLATE, ". . . . . . meow <end> . . . . woof <end>"),
        ({"messages": TURNS}, THINKING, ". . . . . . meow <end> . . . . please woof <end>"),
        ({"prompt": TURNS[:3], "completion": TURNS[3:]}, TEMPLATE, ". . . . . . . . . . . . woof <end>"),
        ({"prompt": "cat says", "completion": " meow"}, None, ". . meow <end>"),
    ],
)
def test_only_answers_and_their_ends_are_labels(base, record, template, learnt):
    tokenizer = load_tokenizer(str(base))
    tokenizer.chat_template = template
    labels = tokenize(tokenizer, [record]).labels[0].tolist()
    assert " ".join("." if label < 0 else tokenizer.decode(label) for label in labels) == learnt


def test_accumulated_gradients_equal_those_of_one_batch():
    task = get_task(TASK)
    examples = task.load(DataSource()).train
    first = task.initial_vector(0)

    whole, parts = (
        task.train(first, examples, TrainSettings(steps=3, batch_size=8, micro_batch_size=size), 1) for size in (0, 3)
    )
    assert np.linalg.norm(parts.vector - whole.vector) < 1e-4 * np.linalg.norm(whole.vector - first)
    assert parts.loss == pytest.approx(whole.loss, rel=1e-5)

    module = task.restore_model(whole.vector, build_model_spec(task.model_info(), 64))
    loss = load_batch(examples, "cpu", None).feed(module, feeds_labels=True).loss.item()
    assert (
        task.measure(first, examples)["loss"]
        > task.measure(whole.vector, examples)["loss"]
        == pytest.approx(loss, 1e-5)
    )
    assert task.evaluate(whole.vector, examples).loss == pytest.approx(loss, 1e-5)


def test_the_chats_of_one_person_count_once():
    task = get_task(f"{TASK}&group_by=user&tune=lora:max_length=7")
    flow = measure_site(task, task.load(DataSource()), None, rows="test", min_patients=5).flow
    assert (flow.patients, flow.train, flow.validation, flow.test) == (10, 6, 2, 2)
    assert describe_site(TaskUri("chats.jsonl", model="./base", group_by="user"), Path(), 5).flow == flow


def test_chats_without_room_for_an_answer_are_counted(caplog):
    splits = get_task(f"{TASK}&partition_by=site&tune=lora:max_length=7").load(DataSource())
    assert len(splits.groups) + len(splits.validation) + len(splits.test) == 30
    assert "60 of 60 chats are cut after 7 tokens, and 30 are left out" in caplog.text


@pytest.mark.parametrize(
    ("line", "option", "message"),
    [
        ("{", "", "Line 61 of chats.jsonl is not valid JSON"),
        ('{"text": "cat"}', "", "Line 61 .* neither messages nor prompt"),
        ('{"messages": [{"from": "human"}]}', "", "each with a role"),
        ('{"messages": []}', "", "needs a list of messages"),
        ('{"prompt": "cat"}', "", "has no answer"),
        ('{"prompt": "cat", "completion": "woof", "label": false}', "", "Line 61 .* is rejected"),
        (json.dumps({"messages": TURNS, "chat_template_kwargs": {"chat_template": "cat"}}), "", "would override"),
        ("", "&partition_by=town", "60 of 60 chats have no field 'town'"),
        ("", "&label=site", "take no --label"),
        ("", "&tune=all:base=4bit", "must be one of float32, bfloat16, not"),
        ("", "&tune=lora:rank=0", "above 0"),
    ],
)
def test_invalid_chats_or_options(line, option, message):
    Path("chats.jsonl").write_text(Path("chats.jsonl").read_text() + line)
    with pytest.raises((DataError, UsageError), match=message):
        get_task(TASK + option).load(DataSource())


def test_the_tasks_own_tokenizer_is_exported_with_dora(base):
    peft, transformers = map(pytest.importorskip, ("peft", "transformers"))
    tokenizer = load_tokenizer(str(base))
    tokenizer.add_tokens(["cow"])

    def build():
        model = transformers.AutoModelForCausalLM.from_pretrained(base, rms_norm_eps=0.5)
        model.resize_token_embeddings(len(tokenizer), mean_resizing=False)
        return model

    require_exported(base, Path("out"), build, adapter=peft.LoraConfig(use_dora=True))
    assert load_tokenizer("out")("cow")["input_ids"] == [12]


def test_a_base_without_a_name_is_exported_beside_an_adapter_that_only_peft_reads(base):
    peft, transformers = map(pytest.importorskip, ("peft", "transformers"))
    config = transformers.LlamaConfig.from_json_file(base / "config.json")
    report = require_exported(
        base, Path("out"), lambda: transformers.LlamaForCausalLM(config), adapter=peft.VeraConfig()
    )
    assert not report.tensors.absent


@pytest.mark.parametrize("start", ["gaussian", "pissa"])
def test_the_rehearsal_says_what_verify_will_not_confirm(base, caplog, start):
    adapter = pytest.importorskip("peft").LoraConfig(init_lora_weights=start)
    task = build_hugging_face_task("t", base, None, kind="CausalLM", adapter=adapter)
    task.rehearse_export(build_model_spec(task.model_info(), 1024), None)
    assert ("will confirm only the vector" in caplog.text) == (start == "pissa")


def test_chats_that_share_a_pass_keep_their_own_scores(base):
    task = get_task(TASK)
    tokens = np.random.default_rng(0).integers(2, 9, (4, 100))
    mask = np.arange(100) < np.array([[5], [100], [9], [70]])
    labels = np.where(mask & (np.arange(100) > np.array([[1], [80], [6], [3]])), tokens, -100)
    chats = Examples({"input_ids": tokens, "attention_mask": mask.astype(int)}, labels)
    vector = task.initial_vector(0)

    task.measure(vector, chats)
    for chat in (chats[row : row + 1] for row in range(4)):
        assert task.measure(vector, chat)["loss"] == pytest.approx(task.evaluate(vector, chat).loss, rel=1e-5)


@pytest.mark.parametrize("tune", ["lora", "all"])
@pytest.mark.parametrize(("dropout", "computed"), [(0.0, 6 + 6 + 1 + 3), (0.5, 3 * 12)])
def test_a_common_beginning_is_computed_once_with_the_same_result(base, tune, dropout, computed):
    config = json.loads((base / "config.json").read_text())
    (base / "config.json").write_text(json.dumps(config | {"attention_dropout": dropout}))
    tokens = np.random.default_rng(0).integers(2, 9, (3, 12))
    tokens[:, :7] = tokens[0, :7]
    tokens[:, 6] = [2, 3, 4]
    mask = np.arange(12) < np.array([[12], [7], [9]])
    chats = Examples({"input_ids": tokens, "attention_mask": mask.astype(int)}, np.where(mask, tokens, -100))
    task = get_task(f"{TASK}&tune={tune}")
    first = task.initial_vector(0) + np.random.default_rng(0).normal(0, 0.05, task.model_info().size).astype("f4")

    rows = set()

    def count(layer, arguments, _):
        if isinstance(layer, torch.nn.Linear) and layer.out_features != len(WORDS):
            rows.add(arguments[0].shape[:-1].numel())

    with torch.nn.modules.module.register_module_forward_hook(count):
        result = task.train(first, chats, TrainSettings(learning_rate=1, steps=1, batch_size=3), 0)
    assert rows == {computed}

    module = task.restore_model(first, build_model_spec(task.model_info(), 64))
    loss = load_batch(chats, "cpu", None).feed(module, feeds_labels=True).loss
    assert task.measure(first, chats)["loss"] == pytest.approx(loss.item(), rel=1e-5)
    if not dropout:
        gradient = torch.autograd.grad(loss, [each for each in module.parameters() if each.requires_grad])
        np.testing.assert_allclose(first - result.vector, torch.cat([each.flatten() for each in gradient]), atol=1e-5)


def test_a_site_checks_a_study_on_chats(tmp_path):
    with memory_sites(tmp_path) as sites:
        sites["south"].runner.table = chats = write_chats(tmp_path / "own.jsonl", 120)
        terms = Terms("relapse", "Answer questions", "patients", sites.now_s + 1000)
        task = TaskUri("patients", model="./base", kind="chats")
        proposal = build_proposal(sites.federation.newest, terms, task, {}, Sample(chats))
        assert sites["north"].ask(proposal) == ""
        assert sites["south"].ask(Approve(sites["north"].get_view().digest)) == ""
        check = sites["south"].get_view().check
    assert (check.findings, check.trained, proposal.schema) == ((), 72, b"")


def test_a_sites_check_names_an_overlap_and_the_validators_sample(tmp_path, monkeypatch):
    checks = []  # a steward's view lacks the validator's count
    monkeypatch.setattr("tests.support.memory_sites.run_job", lambda *job: checks.append(run_job(*job)) or checks[-1])
    (chats := tmp_path / "own").mkdir()
    for part in ("train", "validation", "test"):
        users = [max(index, 10) if part == "validation" else index for index in range(30)]
        lines = (json.dumps({"messages": CHATS[at % 2], "user": f"{part} {user}"}) for at, user in enumerate(users))
        (chats / f"{part}.jsonl").write_text("\n".join(lines))

    with memory_sites(tmp_path) as sites:
        sites["south"].runner.table = chats
        terms = Terms("relapse", "Answer questions", "patients", sites.now_s + 1000)
        task = TaskUri("patients", model="./base", kind="chats", group_by="user")
        proposal = build_proposal(sites.federation.newest, terms, task, {"validation_examples": 24}, Sample(chats))
        assert sites["north"].ask(proposal) == ""
        sites["south"].ask(Approve(sites["north"].get_view().digest))
        check = sites["south"].get_view().check

    sentences = " ".join(each.sentence for each in check.findings)
    assert "30 test examples are also training examples" in sentences, check
    assert "a sample of 24" in sentences
    sample = sample_evenly(Examples(np.arange(30).clip(10), np.zeros((30, 2))), 24)
    assert checks[-1].validated == len(np.unique(sample.features)) < 20


def test_invalid_loader_with_a_tokenizer_from_elsewhere(base):
    (shutil.copytree(base, Path("other")) / "chat_template.jinja").write_text(f"please {TEMPLATE}")
    task = build_hugging_face_task("t", base, lambda _: Splits(*[tokenize("other", CHATS)] * 3), kind="CausalLM")
    with pytest.raises(UsageError, match="pass it to the task as tokenizer="):
        run(task=task, trainers=1, validators=1)


def test_chats_train_with_differential_privacy():
    result = run(task=TASK, trainers=1, validators=1, workers=1, rounds=1, dp_epsilon=8)
    assert result.history[0]["accepted"] == 1
