"""Models of transformers and adapters of peft, from a folder, as tasks of a few lines."""

import numpy as np
import pytest
import torch

from flobc.errors import UsageError
from flobc.learning.data.partitioning import split_three_ways
from flobc.learning.integrations.huggingface import build_hugging_face_task, import_library, tokenize
from flobc.learning.model_spec import build_model_spec
from flobc.learning.pytorch.determinism import own_randomness, single_threaded
from flobc.learning.task import DataSource, TrainSettings

pytestmark = pytest.mark.slow

SETTINGS = TrainSettings(optimizer="adamw", learning_rate=0.01, batch_size=16, clip_norm=1.0, epochs=4)
WORDS = ("good", "fine", "bad", "poor", "film", "plot", "scene", "story")


@pytest.fixture(autouse=True)
def _one_thread():
    single_threaded()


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


def test_a_classifier_learns_and_comes_back_as_a_folder(folder, tmp_path):
    task = build_task(folder)
    splits = task.load(DataSource())
    trained = task.train(task.initial_vector(0), splits.train, SETTINGS, 1).vector
    assert task.evaluate(trained, splits.test).accuracy > 0.9
    task.save_folder(trained, build_model_spec(task.model_info(), 1024), tmp_path)
    transformers = pytest.importorskip("transformers")
    model = transformers.AutoModelForSequenceClassification.from_pretrained(tmp_path).eval()
    inputs = {name: torch.from_numpy(array) for name, array in splits.test.features.items()}
    answers = model(**inputs).logits.argmax(1).numpy()
    assert (answers == splits.test.labels).mean() == task.evaluate(trained, splits.test).accuracy


def test_only_adapters_travel(folder, tmp_path):
    peft, transformers = pytest.importorskip("peft"), pytest.importorskip("transformers")
    adapter = peft.LoraConfig(task_type="SEQ_CLS", r=4, fan_in_fan_out=True)
    task = build_task(folder, adapter=adapter)
    info = task.model_info()
    travelling = [tensor.name for tensor in info.tensors if tensor.kind != "frozen"]
    assert all("lora_" in name or "score.modules_to_save" in name for name in travelling)
    assert info.size < sum(tensor.size for tensor in info.tensors) / 5
    splits = task.load(DataSource())
    trained = task.train(task.initial_vector(0), splits.train, SETTINGS, 1).vector
    task.save_folder(trained, build_model_spec(info, 1024), tmp_path)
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
    assert examples.labels.tolist()[:2] == [[2, 6, -100, -100], [4, 7, 8, -100]]
    task = build_hugging_face_task("texts", folder, lambda source: None, kind="CausalLM", settings=SETTINGS)
    start = task.initial_vector(0)
    trained = task.train(start, examples, SETTINGS, 1).vector
    assert task.evaluate(trained, examples).accuracy > task.evaluate(start, examples).accuracy
    assert task.evaluate(trained, examples).accuracy == 1.0


def test_invalid_kind_and_missing_library(folder):
    task = build_hugging_face_task("wrong", folder, lambda source: None, kind="SequenceClasification")
    with pytest.raises(UsageError, match="did you mean 'SequenceClassification'"):
        task.initial_vector(0)
    with pytest.raises(UsageError, match=r"pip install 'flobc\[huggingface\]'"):
        import_library("no_such_library")
