"""Models of transformers and adapters of peft, from a folder, as tasks of a few lines."""

import dataclasses
from dataclasses import replace

import numpy as np
import pytest
import torch

from flobc import run
from flobc.errors import UsageError
from flobc.learning.data.partitioning import split_three_ways
from flobc.learning.frameworks.huggingface import build_hugging_face_task, tokenize
from flobc.learning.frameworks.pytorch.computed_tensors import describe_computed
from flobc.learning.frameworks.pytorch.determinism import own_randomness
from flobc.learning.frameworks.pytorch.model_factory import describe_module
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.frameworks.tensor_files import compare_tensors
from flobc.learning.frameworks.thread_limits import limit_threads
from flobc.learning.task_api.model_spec import build_model_spec, find_difference
from flobc.learning.task_api.task import DataSource, Examples, Splits, TrainSettings
from tests.support.pretrained import SMALL, write_bert

pytestmark = pytest.mark.slow

SETTINGS = TrainSettings(optimizer="adamw", learning_rate=0.01, batch_size=16, clip_norm=1.0, epochs=4)
WORDS = ("good", "fine", "bad", "poor", "film", "plot", "scene", "story")


@pytest.fixture(autouse=True)
def _one_thread():
    limit_threads()


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """A model with its tokenizer, as a download leaves them."""
    tokenizers = pytest.importorskip("tokenizers")
    transformers = pytest.importorskip("transformers")  # not above: a run that leaves this out would wait for it
    path = tmp_path_factory.mktemp("model")
    words = {word: place for place, word in enumerate(("[UNK]", "[EOS]", *WORDS))}
    actual = tokenizers.Tokenizer(tokenizers.models.WordLevel(words, unk_token="[UNK]"))
    actual.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    transformers.PreTrainedTokenizerFast(tokenizer_object=actual, eos_token="[EOS]").save_pretrained(path)
    config = transformers.GPT2Config(
        vocab_size=len(words), n_positions=8, n_embd=16, n_layer=1, n_head=2, bos_token_id=1, eos_token_id=1
    )
    with own_randomness(0):
        transformers.GPT2LMHeadModel(config).save_pretrained(path)
    return path


def write_texts(count=120):
    rng = np.random.default_rng(0)
    labels = np.arange(count) % 2
    return [
        " ".join(rng.permutation([*rng.choice(WORDS[4:], 4), WORDS[2 * label + rng.integers(2)]])) for label in labels
    ], labels


def build_task(folder, **options):
    texts, labels = write_texts()

    def load(source):
        return split_three_ways(tokenize(folder, texts, labels, max_length=6), validation=20, test=20)

    return build_hugging_face_task("reviews", folder, load, settings=SETTINGS, num_labels=2, **options)


def require_proved(directory, task, vector):
    """CHAIN-38: the library's files have all of the chain's tensors, under names that the verifier knows."""
    report = compare_tensors(directory, build_model_spec(task.model_info(), 1024), vector)
    assert report.by_value == report.absent == ()


def test_a_classifier_learns_and_comes_back_as_a_folder(folder, tmp_path):
    task = build_task(folder)
    splits = task.load(DataSource())
    trained = task.train(task.initial_vector(0), splits.train, replace(SETTINGS, epochs=8), 1).vector
    assert task.evaluate(trained, splits.test).accuracy > 0.9

    task.save_folder(trained, build_model_spec(task.model_info(), 1024), tmp_path)
    require_proved(tmp_path, task, trained)

    transformers = pytest.importorskip("transformers")
    model = transformers.AutoModelForSequenceClassification.from_pretrained(tmp_path).eval()
    inputs = {name: torch.from_numpy(array) for name, array in splits.test.features.items()}
    answers = model(**inputs).logits.argmax(1).numpy()
    assert (answers == splits.test.labels).mean() == task.evaluate(trained, splits.test).accuracy


def test_only_adapters_are_sent(folder, tmp_path):
    peft = pytest.importorskip("peft")
    transformers = pytest.importorskip("transformers")
    adapter = peft.LoraConfig(task_type="SEQ_CLS", r=4, fan_in_fan_out=True)
    task = build_task(folder, adapter=adapter)
    info = task.model_info()
    sent = [tensor.name for tensor in info.tensors if tensor.kind != "frozen"]
    assert all("lora_" in name or "score.modules_to_save" in name for name in sent)
    assert info.size < sum(tensor.size for tensor in info.tensors) / 5

    splits = task.load(DataSource())
    trained = task.train(task.initial_vector(0), splits.train, SETTINGS, 1).vector

    task.save_folder(trained, build_model_spec(info, 1024), tmp_path)
    require_proved(tmp_path, task, trained)
    assert (tmp_path / "adapter_model.safetensors").stat().st_size < 10_000

    base = transformers.AutoModelForSequenceClassification.from_pretrained(folder, num_labels=2)
    base.config.pad_token_id = 1
    model = peft.PeftModel.from_pretrained(base, tmp_path).eval()
    inputs = {name: torch.from_numpy(array) for name, array in splits.test.features.items()}
    labels = torch.from_numpy(splits.test.labels)
    with torch.no_grad():
        loss = float(model(**inputs, labels=labels).loss)
    assert task.evaluate(trained, splits.test).loss == pytest.approx(loss, rel=1e-5)


def test_a_language_model_learns_its_texts(folder):
    texts = ["good film", "bad plot scene"] * 20
    examples = tokenize(folder, texts, max_length=4)
    assert examples.labels.tolist()[:2] == [[2, 6, 1, -100], [4, 7, 8, 1]]
    assert tokenize(folder, ["good [EOS]", "bad plot scene film"], max_length=3).labels.tolist() == [
        [2, 1, -100],
        [4, 7, 8],
    ]

    task = build_hugging_face_task("texts", folder, lambda source: None, kind="CausalLM", settings=SETTINGS)
    start = task.initial_vector(0)
    trained = task.train(start, examples, SETTINGS, 1).vector
    assert task.evaluate(trained, examples).accuracy > task.evaluate(start, examples).accuracy
    assert task.evaluate(trained, examples).accuracy == 1.0


def test_invalid_kind_and_missing_library(folder):
    task = build_hugging_face_task("wrong", folder, lambda source: None, kind="SequenceClasification")
    with pytest.raises(UsageError, match="did you mean 'SequenceClassification'"):
        task.initial_vector(0)


def load_tokens(source, is_language=False):
    tokens = np.random.default_rng(0).integers(3, 30, (48, 6))
    tokens[:, -1] = 1  # the end of a text
    examples = Examples({"input_ids": tokens}, tokens if is_language else tokens[:, 0] % 2)
    return Splits(examples[:32], examples[32:40], examples[40:])


def train_and_save(task, directory):
    """Export a trained model, and return its outputs for some tokens, with these tokens."""
    splits = task.load(DataSource())
    trained = task.train(task.initial_vector(5), splits.train, SETTINGS, 1).vector
    spec = build_model_spec(task.model_info(), 1024)
    task.save_folder(trained, spec, directory)
    tokens = torch.from_numpy(splits.test.features["input_ids"])
    return task.restore_model(trained, spec)(input_ids=tokens).logits, tokens


@pytest.mark.parametrize("architecture", ["bert", "t5"])
def test_the_adapter_holds_the_layers_that_the_checkpoint_lacks(tmp_path, architecture):
    peft = pytest.importorskip("peft")
    transformers = pytest.importorskip("transformers")
    base = tmp_path / "base"
    if architecture == "bert":
        write_bert(base)
    else:
        config = transformers.T5Config(
            vocab_size=30, d_model=16, d_kv=8, d_ff=16, num_layers=1, num_heads=2, decoder_start_token_id=0
        )
        transformers.T5ForConditionalGeneration(config).save_pretrained(base)

    task = build_hugging_face_task("t", base, load_tokens, adapter=peft.LoraConfig(task_type="SEQ_CLS"))
    expected, tokens = train_and_save(task, tmp_path / "out")
    loaded = peft.AutoPeftModelForSequenceClassification.from_pretrained(tmp_path / "out").eval()
    torch.testing.assert_close(loaded(input_ids=tokens).logits, expected)
    files = (file for file in (tmp_path / "out").rglob("*") if file.is_file())
    assert [file.name for file in files if bytes(tmp_path) in file.read_bytes()] == ["adapter_config.json"]
    assert "`adapter_config.json` has the base's absolute path" in (tmp_path / "out" / "README.md").read_text()


def test_invalid_export_that_loads_as_another_model(tmp_path):
    peft = pytest.importorskip("peft")
    transformers = pytest.importorskip("transformers")
    base = write_bert(tmp_path / "base")

    def build():
        model = transformers.AutoModelForSequenceClassification.from_pretrained(base)
        return peft.get_peft_model(model, peft.LoraConfig(task_type="SEQ_CLS"))

    with pytest.raises(UsageError, match=r"differ from those of the chain's model .* draws bert.pooler.dense.bias"):
        run(task=TorchTask("own", build, load_tokens), trainers=1, validators=1, directory=tmp_path / "run")
    assert not (tmp_path / "run" / "genesis").exists()


def test_pissa_starts_as_the_pretrained_model_and_is_exported_for_the_unchanged_base(tmp_path):
    peft = pytest.importorskip("peft")
    transformers = pytest.importorskip("transformers")
    pretrained = transformers.LlamaForCausalLM(
        transformers.LlamaConfig(vocab_size=30, **SMALL | {"hidden_size": 64})
    ).eval()
    pretrained.save_pretrained(tmp_path / "base")
    adapter = peft.LoraConfig(task_type="CAUSAL_LM", init_lora_weights="pissa_niter_1")
    task = build_hugging_face_task(
        "t", tmp_path / "base", lambda source: load_tokens(source, is_language=True), kind="CausalLM", adapter=adapter
    )
    expected, tokens = train_and_save(task, tmp_path / "out")
    first = task.restore_model(task.initial_vector(5), build_model_spec(task.model_info(), 1024))
    torch.testing.assert_close(first(input_ids=tokens).logits, pretrained(input_ids=tokens).logits)
    for loader in (peft.AutoPeftModelForCausalLM, transformers.AutoModelForCausalLM):
        torch.testing.assert_close(loader.from_pretrained(tmp_path / "out")(input_ids=tokens).logits, expected)


def test_an_export_needs_no_data(tmp_path):
    peft = pytest.importorskip("peft")
    base = write_bert(tmp_path / "base")
    task = build_hugging_face_task("t", base, load_tokens, adapter=peft.LoraConfig(task_type="SEQ_CLS"))
    spec = build_model_spec(task.model_info(), 1024)
    vector = task.initial_vector(1)
    assert not np.array_equal(vector, task.initial_vector(2))
    without_data = dataclasses.replace(task, load_splits=lambda source: (tmp_path / "absent").read_text())
    without_data.save_folder(vector, spec, tmp_path / "out")
    require_proved(tmp_path / "out", task, vector)
    assert (tmp_path / "out" / "tokenizer.json").exists()


@pytest.mark.parametrize("kind", ["lora", "pissa", "4 bits"])
def test_only_the_checkpoint_must_have_the_same_bytes_on_another_machine(tmp_path, kind):
    """CHAIN-19. The head is drawn at random, and PiSSA and quantisation compute their weights."""
    transformers = pytest.importorskip("transformers")
    peft = pytest.importorskip("peft")
    sizes = {
        "vocab_size": 9,
        "hidden_size": 64,
        "intermediate_size": 64,
        "num_hidden_layers": 1,
        "num_attention_heads": 2,
    }
    transformers.BertModel(transformers.BertConfig(**sizes), add_pooling_layer=False).save_pretrained(tmp_path)
    quantization = transformers.BitsAndBytesConfig(load_in_4bit=True, bnb_4bit_use_double_quant=True)
    options = {"quantization_config": quantization} if kind == "4 bits" else {}
    adapter = peft.LoraConfig(task_type="SEQ_CLS", init_lora_weights="pissa" if kind == "pissa" else True)
    model = peft.get_peft_model(
        transformers.BertForSequenceClassification.from_pretrained(tmp_path, **options), adapter
    )
    bert = model.get_base_model().bert
    query = bert.encoder.layer[0].attention.self.query.base_layer.weight

    def describe():
        return build_model_spec(describe_computed(model, describe_module(model)), 1024)

    def scale(tensor, factor):
        tensor.data *= factor

    agreed = describe()
    scale(model.get_base_model().classifier.original_module.weight, 1 + 1e-6)
    computed = (
        query.quant_state.state2.absmax if kind == "4 bits" else query if kind == "pissa" else bert.pooler.dense.weight
    )
    scale(computed, 1 + 1e-6)
    assert describe() != agreed
    assert find_difference(describe(), agreed) is None

    scale(computed, 1.5)
    assert find_difference(describe(), agreed) is not None
    scale(bert.embeddings.word_embeddings.weight, 1 + 1e-6)
    assert "word_embeddings" in find_difference(describe(), agreed)[0].name
