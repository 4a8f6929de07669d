"""A tiny chat model in a folder, and chats for it."""

import json
from pathlib import Path

import pytest
import torch

from flobc import Splits, run
from flobc.learning.frameworks.huggingface import build_hugging_face_task, tokenize
from flobc.learning.frameworks.pytorch.determinism import own_randomness
from flobc.learning.learners.task_adapter import as_workload
from flobc.model_export.export import export_folder
from flobc.model_export.proof import verify_model
from flobc.model_export.weights import CONVERTED

WORDS = ("<unk>", "<end>", "system", "user", "assistant", "what", "says", "cat", "dog", "meow", "woof", "please")
TEMPLATE = (
    "{% for m in messages %}{{ m.role }} {{ m.content }} <end> {% endfor %}"
    "{% if add_generation_prompt %}assistant {% endif %}"
)


def build_chat(*texts):
    return [{"role": ("user", "assistant")[index % 2], "content": text} for index, text in enumerate(texts)]


CHATS = [build_chat("what says cat", "meow"), build_chat("please what says dog", "woof woof")]


def write_chats(path: Path, count: int = 60) -> Path:
    records = ({"messages": CHATS[index % 2], "site": "abc"[index % 3], "user": index // 6} for index in range(count))
    path.write_text("".join(json.dumps(record) + "\n" for record in records))
    return path


def write_chat_model(folder: Path) -> Path:
    tokenizers, transformers = map(pytest.importorskip, ("tokenizers", "transformers"))
    core = tokenizers.Tokenizer(tokenizers.models.WordLevel({word: at for at, word in enumerate(WORDS)}, "<unk>"))
    core.pre_tokenizer = tokenizers.pre_tokenizers.WhitespaceSplit()
    special = {"unk_token": "<unk>", "eos_token": "<end>", "chat_template": TEMPLATE}
    transformers.PreTrainedTokenizerFast(tokenizer_object=core, **special).save_pretrained(folder)

    sizes = {"hidden_size": 64, "intermediate_size": 64, "num_hidden_layers": 1, "num_attention_heads": 2}
    config = transformers.LlamaConfig(
        vocab_size=len(WORDS), eos_token_id=1, initializer_range=0.1, attention_bias=True, **sizes
    )
    with own_randomness(0):
        transformers.LlamaForCausalLM(config).save_pretrained(folder)
    return folder


def require_exported(base: Path, out: Path, build=None, **options):
    """Train and export a language model. The code in its card must give the chain's outputs."""
    peft, transformers = map(pytest.importorskip, ("peft", "transformers"))
    chats = tokenize(base, CHATS * 4)
    task = build_hugging_face_task(
        "t", build or base, lambda _: Splits(chats, chats, chats), kind="CausalLM", **options
    )
    result = run(task=task, trainers=1, validators=1, rounds=1, workers=1, steps=2, learning_rate=0.02, preset="fedavg")
    manifest = export_folder(result.open_chain(), out, workload=as_workload(task))

    names = {
        "PeftModel": peft.PeftModel,
        "LlamaForCausalLM": transformers.LlamaForCausalLM,
        "BitsAndBytesConfig": transformers.BitsAndBytesConfig,
    }
    code = (out / "README.md").read_text().partition("```python")[2].partition("```")[0]
    exec(code.replace('"folder', f'"{out}'), names)

    tokens = torch.from_numpy(chats.features["input_ids"]).long()
    with torch.no_grad():
        found, expected = (each.eval()(input_ids=tokens).logits for each in (names["model"], result.model))
    torch.testing.assert_close(found, expected, atol=1e-3, rtol=1e-3)
    return None if manifest.get(CONVERTED) else verify_model(out)
