"""Fine-tune a language model together. Trainers send only small adapters, and all use the same base model.

    flobc run language_model.py --trainers 4 --rounds 3

It needs the extra ``huggingface``, but downloads no model or data. The model has the size of GPT-2 (124
million parameters) and random weights. Its texts are sequences of numbers.

To use a real model, give its name or folder instead of ``build_gpt2``. Convert your texts to tokens with
``flobc.tokenize``.
"""

import numpy as np
from peft import LoraConfig
from torch import nn
from transformers import GPT2Config, GPT2LMHeadModel

from flobc import DataSource, Examples, Splits, TrainSettings, build_hugging_face_task

LENGTH = 16
TOKENS = 500


def build_gpt2() -> nn.Module:
    """Build the model that ``GPT2LMHeadModel.from_pretrained("gpt2")`` loads, but with random weights."""
    return GPT2LMHeadModel(GPT2Config())


def load_texts(source: DataSource) -> Splits:
    """Generate texts. The tokens of each text count up in steps of 1, 2 or 3."""
    generator = np.random.default_rng(source.seed)
    texts = generator.integers(0, TOKENS, (192, 1)) + np.arange(LENGTH) * generator.integers(1, 4, (192, 1))
    examples = Examples({"input_ids": texts % TOKENS}, texts % TOKENS)
    return Splits(examples[:96], examples[96:144], examples[144:])


adapter = LoraConfig(r=8, lora_alpha=16, target_modules=["c_attn", "c_proj", "c_fc"], fan_in_fan_out=True)
settings = TrainSettings(
    optimizer="adamw", learning_rate=1e-3, weight_decay=0.01, batch_size=16, clip_norm=1.0, warmup_rounds=2
)
task = build_hugging_face_task(
    "gpt2-lora", build_gpt2, load_texts, adapter=adapter, settings=settings, metrics=["perplexity", "accuracy"]
)
