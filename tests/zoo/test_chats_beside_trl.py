"""Tokens, masks and loss of chats equal those of trl's SFTTrainer."""

import pytest

from flobc.learning.data.task_uri import CHAT_MODEL
from flobc.learning.frameworks.huggingface import build_hugging_face_task, tokenize

pytestmark = [pytest.mark.zoo, pytest.mark.slow]

TEXTS = ("Say hello.", "hello", "And in Swedish, Zoë?", "Hej på dig!\n\nThat is all.")
CHAT = [{"role": ("user", "assistant")[index % 2], "content": text} for index, text in enumerate(TEXTS)]
# trl finds the answers among messages only with these marks.
MARKED = (
    "{% for m in messages %}<|im_start|>{{ m.role + '\n' }}{% if m.role == 'assistant' %}{% generation %}"
    "{{ m.content + '<|im_end|>\n' }}{% endgeneration %}{% else %}{{ m.content + '<|im_end|>\n' }}{% endif %}"
    "{% endfor %}{% if add_generation_prompt %}{{ '<|im_start|>assistant\n' }}{% endif %}"
)
RECORDS = {
    "messages": [{"messages": CHAT}, {"messages": CHAT[:2]}],
    "completion": [{"prompt": CHAT[:3], "completion": CHAT[3:]}, {"prompt": CHAT[:1], "completion": CHAT[1:2]}],
    "plain": [{"prompt": "The sky is", "completion": " blue."}, {"prompt": "Two and two: ", "completion": "four"}],
}


@pytest.mark.parametrize("form", RECORDS)
def test_the_same_tokens_count_in_the_same_loss(form, tmp_path):
    trl, datasets, transformers = map(pytest.importorskip, ("trl", "datasets", "transformers"))
    tokenizer = transformers.AutoTokenizer.from_pretrained(CHAT_MODEL)
    if form == "messages":
        tokenizer.chat_template = MARKED
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
    config = transformers.LlamaConfig(vocab_size=len(tokenizer), initializer_range=0.5, **sizes)
    transformers.LlamaForCausalLM(config).save_pretrained(tmp_path)
    data = datasets.Dataset.from_list(RECORDS[form])
    arguments = trl.SFTConfig(str(tmp_path / "out"), assistant_only_loss=form == "messages", use_cpu=True, bf16=False)
    trainer = trl.SFTTrainer(str(tmp_path), arguments, None, data, data, processing_class=tokenizer)
    batch = next(iter(trainer.get_eval_dataloader()))

    examples = tokenize(tokenizer, RECORDS[form])
    assert examples.features["input_ids"].tolist() == batch["input_ids"].tolist()
    assert examples.labels.tolist() == batch["labels"].tolist()
    task = build_hugging_face_task("chats", tmp_path, lambda _: None, kind="CausalLM")
    assert task.evaluate(task.initial_vector(0), examples).loss == pytest.approx(trainer.evaluate()["eval_loss"], 1e-5)
